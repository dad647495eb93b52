/**
 * Reads from an open file. Commands that use no target import this without loading the HTTP client
 * and the rest of archive_io.ts.
 */
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import { OPEN_OFFLINE } from '../arch.js';

export type DirectFile = Pick<fs.promises.FileHandle, 'fd' | 'close'>;

/** Opens a file again, for reads with O_DIRECT. */
export function reopenDirect(fd: number): Promise<DirectFile> {
  const { O_DIRECT, O_NOATIME } = fs.constants;
  return fs.promises.open(`/proc/self/fd/${fd}`, O_DIRECT | O_NOATIME | OPEN_OFFLINE);
}

const read = promisify(fs.read);

/** @returns the bytes read, which fill the buffer except at EOF */
export async function readFully(fd: number, buffer: Uint8Array, offset: number): Promise<number> {
  let length = 0;
  for (let n = 1; n > 0 && length < buffer.length; length += n) {
    n = (await read(fd, buffer, length, buffer.length - length, offset + length)).bytesRead;
  }
  return length;
}
