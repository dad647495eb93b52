/**
 * A view of /proc, /sys and /etc with prepared files, for the checks of `doctor`.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { linkSafe, namesSafe, readSafe } from '../../host/env/os/proc.js';
import type { SystemFiles } from '../../host/env/os/system_files.js';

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
