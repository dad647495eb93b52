/**
 * A read-only Device backed by a function: for reading data stored elsewhere, or tracking reads.
 */
import type { Device } from '../env/device.js';
import { ScoutfsError } from '../observe/errors.js';

/** @param readSync fills a buffer from a byte offset */
export function readOnlyDevice(path: string, sizeBytes: number,
  readSync: (offset: number, buf: Uint8Array) => void): Device {
  const refuse = (): never => {
    throw new ScoutfsError('READ_ONLY', 'EROFS', { message: `${path}: device is read-only` });
  };
  return {
    path, sizeBytes, isBlockDevice: false, majMin: [0, 0], readSync,
    read: (offset, buf) => Promise.resolve().then(() => { readSync(offset, buf); }),
    write: () => Promise.resolve().then(refuse), writeSync: refuse,
    flush: () => Promise.resolve(), flushSync: () => undefined, close: () => Promise.resolve(),
  };
}
