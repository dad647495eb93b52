/**
 * Temporary files for data that does not fit in memory.
 *
 * A file has mode 0600 and loses its name as soon as it is open, so a kill leaves nothing behind.
 */
import { open, unlink } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { ScoutfsError, asScoutfsError, assert } from '../observe/errors.js';
import { strerrorNr } from '../observe/strerror.js';
import { realRandom } from './random.js';

export interface ScratchFile {
  append(bytes: Uint8Array): Promise<void>;
  /** Exactly these bytes, which must have been appended. */
  read(offset: number, length: number): Promise<Buffer>;
  close(): Promise<void>;
}

export interface Scratch {
  create(): Promise<ScratchFile>;
}

function failed(e: unknown): never {
  const { errno } = asScoutfsError(e);
  throw new ScoutfsError(errno, errno, { cause: e, message:
    `temporary file in ${tmpdir()}: ${strerrorNr(errno)}; set TMPDIR to another directory` });
}

/** Files in $TMPDIR. */
export const realScratch: Scratch = {
  async create() {
    const path = join(tmpdir(), `scoutfs-${realRandom.u64().toString(16)}`);
    const file = await open(path, 'ax+', 0o600).catch(failed);
    await unlink(path);
    return {
      append: (bytes) => file.appendFile(bytes).catch(failed),
      async read(offset, length) {
        const { buffer, bytesRead } =
          await file.read(Buffer.allocUnsafe(length), 0, length, offset).catch(failed);
        assert(bytesRead === length, 'a scratch file is read only where it was written');
        return buffer;
      },
      close: () => file.close(),
    };
  },
};
