/**
 * Atomic file replacement: readers see either the old contents or the new.
 */
import * as fs from 'node:fs';

export function replaceFile(path: string, text: string): void {
  fs.writeFileSync(`${path}.new`, text, { mode: 0o644 });
  fs.renameSync(`${path}.new`, path);
}

/** Does nothing if the file does not exist. */
export function removeFile(path: string): void {
  fs.rmSync(path, { force: true });
}
