/**
 * Files that others read while they are written anew: they see the old text or the new one.
 */
import * as fs from 'node:fs';

export function replaceFile(path: string, text: string): void {
  fs.writeFileSync(`${path}.new`, text, { mode: 0o644 });
  fs.renameSync(`${path}.new`, path);
}

/** Nothing happens when it is gone already. */
export function removeFile(path: string): void {
  fs.rmSync(path, { force: true });
}
