/**
 * Locations of the package's own files.
 *
 * The code runs in two layouts: as compiled modules below `dist/host/`, and bundled into the flat
 * directory `dist/program/lib/` (scripts/bundle.js). This module is three directories below the
 * package root in both, and it is the only module that depends on its own location.
 */

const isBundled = new URL('.', import.meta.url).pathname.endsWith('/program/lib/');

/** A file of the package, by its path from the package root. */
export function packageUrl(path: string): URL {
  return new URL(`../../../${path}`, import.meta.url);
}

/** The entry point of a program or thread, by its compiled module's path below `host/`. */
export function programUrl(path: string): URL {
  return isBundled ? new URL(path.slice(path.lastIndexOf('/') + 1), import.meta.url)
    : new URL(`../${path}`, import.meta.url);
}
