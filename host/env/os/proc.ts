/**
 * Looks into /proc at processes that may end at any moment: what is gone is empty.
 */
import * as fs from 'node:fs';

/** The text of a file; empty when it cannot be read. */
export function readSafe(path: string): string {
  try {
    return fs.readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}

/** Where a symbolic link leads; empty when it cannot be read. The target is not looked at. */
export function linkSafe(path: string): string {
  try {
    return fs.readlinkSync(path);
  } catch {
    return '';
  }
}

/** The names in a directory; none when it cannot be read. */
export function namesSafe(path: string): string[] {
  try {
    return fs.readdirSync(path);
  } catch {
    return [];
  }
}

/** All processes that this one can see. */
export function processes(): number[] {
  return namesSafe('/proc').filter((n) => /^[0-9]+$/.test(n)).map(Number);
}
