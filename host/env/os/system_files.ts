/**
 * What the system tells of itself in files: /proc, /sys, /etc, /dev. Reading them asks no other
 * file system and no device, so it does not wait.
 *
 * `systemWith` puts a prepared folder in front: how a machine looks that has another kernel, a
 * broken disk or a full table of sockets.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { linkSafe, namesSafe, readSafe } from './proc.js';

/** Absolute paths; what is not there, or may not be read, is empty. */
export interface SystemFiles {
  read(path: string): string;
  /** The names in a folder. */
  names(path: string): string[];
  /** Where a symbolic link leads. */
  link(path: string): string;
  exists(path: string): boolean;
}

export const realSystem: SystemFiles = {
  read: readSafe, names: namesSafe, link: linkSafe, exists: existsSync,
};

/**
 * This system, except for what lies below `root`. A folder there has only what was prepared; an
 * empty file is not there.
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
