/**
 * Reads system information from /proc, /sys, /etc and /dev. This accesses no other file system and
 * no device, so it does not block.
 *
 * `systemWith` overlays a prepared directory, so that tests can simulate another kernel, a broken
 * disk or a full socket table.
 */
import { existsSync } from 'node:fs';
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
