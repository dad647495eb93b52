/**
 * Reads system information from /proc, /sys, /etc and /dev. This accesses no other file system and
 * no device, so it does not block.
 *
 * `systemWith` overlays a prepared directory, so that tests can simulate another kernel, a broken
 * disk or a full socket table.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { linkSafe, namesSafe, readSafe } from './proc.js';

/** Paths are absolute. A missing or unreadable file is empty. */
export interface SystemFiles {
  read(path: string): string;
  /** The names in a directory. */
  names(path: string): string[];
  /** The target of a symbolic link. */
  link(path: string): string;
  exists(path: string): boolean;
}

export const realSystem: SystemFiles = {
  read: readSafe, names: namesSafe, link: linkSafe, exists: existsSync,
};

/**
 * This system, overlaid with the files under `root`. A directory there contains only what was
 * prepared; an empty file counts as missing.
 */
export function systemWith(root: string): SystemFiles {
  const at = (path: string): string => existsSync(join(root, path)) ? join(root, path) : path;
  const isHidden = (path: string): boolean =>
    at(path) !== path && readSafe(at(path)) === '' && namesSafe(at(path)).length === 0;
  return {
    read: (path) => readSafe(at(path)),
    names: (path) => namesSafe(at(path)),
    link: (path) => linkSafe(at(path)),
    exists: (path) => existsSync(at(path)) && !isHidden(path),
  };
}
