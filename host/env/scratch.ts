/**
 * Temporary files for data that does not fit in memory.
 *
 * A file has mode 0600 and loses its name as soon as it is open, so a kill leaves nothing behind.
 */
import {
  accessSync, appendFileSync, closeSync, constants, openSync, readSync, statfsSync, unlinkSync,
} from 'node:fs';
import { open, statfs, unlink } from 'node:fs/promises';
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

/** For code that cannot wait, such as the source of a btree that is being built. */
export interface SyncScratchFile {
  append(bytes: Uint8Array): void;
  /** Fills `into` with bytes that have been appended. */
  read(offset: number, into: Uint8Array): void;
  close(): void;
}

export interface SyncScratch {
  create(): SyncScratchFile;
  freeBytes(): Promise<number>;
}

/** The statfs types of tmpfs and ramfs. */
const MEMORY_TYPES = [0x01021994, 0x858458f6];

function isWritableDisk(dir: string): boolean {
  try {
    accessSync(dir, constants.W_OK);
    return !MEMORY_TYPES.includes(statfsSync(dir).type);
  } catch {
    return false;
  }
}

/** The directory for large temporary files. Many distributions keep /tmp in memory. */
export function scratchDir(): string {
  const isChosen = ['TMPDIR', 'TMP', 'TEMP'].some((name) => (process.env[name] ?? '') !== '');
  return !isChosen && isWritableDisk('/var/tmp') ? '/var/tmp' : tmpdir();
}

function failed(e: unknown): never {
  const { errno } = asScoutfsError(e);
  throw new ScoutfsError(errno, errno, { cause: e, message:
    `temporary file in ${scratchDir()}: ${strerrorNr(errno)}; set TMPDIR to another directory` });
}

const newPath = (): string => join(scratchDir(), `scoutfs-${realRandom.u64().toString(16)}`);

/** Files in `scratchDir()`. */
export const realScratch: Scratch = {
  async create() {
    const path = newPath();
    const file = await open(path, 'ax+', 0o600).catch(failed);
    await unlink(path).catch(async (e: unknown) => {
      await file.close();
      failed(e);
    });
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

export async function freeScratchBytes(): Promise<number> {
  const { bavail, frsize } = await statfs(scratchDir()).catch(failed);
  return bavail * frsize;
}

function orFailed<T>(call: () => T): T {
  try {
    return call();
  } catch (e) {
    return failed(e);
  }
}

export const realSyncScratch: SyncScratch = {
  freeBytes: freeScratchBytes,
  create() {
    const path = newPath();
    const fd = orFailed(() => openSync(path, 'ax+', 0o600));
    orFailed(() => { unlinkSync(path); });
    return {
      append(bytes) { orFailed(() => { appendFileSync(fd, bytes); }); },
      read(offset, into) {
        const length = orFailed(() => readSync(fd, into, 0, into.length, offset));
        assert(length === into.length, 'a scratch file is read only where it was written');
      },
      close() { closeSync(fd); },
    };
  },
};

/** @param error thrown by an append that would make the open files exceed the limit */
export function limitedScratch(scratch: Scratch, limitBytes: () => Promise<number>, error: Error):
Scratch {
  let usedBytes = 0;
  return {
    async create() {
      const file = await scratch.create();
      let size = 0;
      return {
        async append(bytes) {
          const limit = await limitBytes();
          if (usedBytes + bytes.length > limit) throw error;
          usedBytes += bytes.length;
          size += bytes.length;
          await file.append(bytes);
        },
        read: (offset, length) => file.read(offset, length),
        close() {
          usedBytes -= size;
          size = 0;
          return file.close();
        },
      };
    },
  };
}
