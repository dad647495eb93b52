/**
 * A directory of one of our mounts, as an `Inode` that has no descriptor.
 *
 * Opening a directory by number looks it up in its ancestors, and listing it takes its own lock.
 * A rename can hold those locks while it waits, behind a writer, for this agent.
 *
 * Invariant: the directory is opened only for what the ioctls cannot do.
 */
import type { ByNumber } from '../../api/by_number.js';
import { XATTR_CREATE, XATTR_REPLACE } from '../../env/os/file_calls.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { namesOf } from './row.js';
import type { DirEntry, Inode, InodeStat, InodeState, PosixStat } from './volume.js';
import { METADATA_FULL } from './volume.js';

const DT_DIR = 4;
const DT_REG = 8;
const XATTR_FLAGS = { create: XATTR_CREATE, replace: XATTR_REPLACE } as const;
type Only = keyof typeof XATTR_FLAGS;

/** For a call that writes no file data, so that ENOSPC can only mean the metadata device. */
export function rethrowMetadataError(e: unknown): never {
  throw asScoutfsError(e).errno === 'ENOSPC' ? errnoError('ENOSPC', METADATA_FULL) : e;
}

export async function* entriesByNumber(calls: ByNumber, dir: bigint, from?: bigint):
AsyncGenerator<DirEntry> {
  for await (const { name, ino, type, next } of calls.entries(dir, from)) {
    yield { name, ino, isFile: type === DT_REG, isDirectory: type === DT_DIR, next };
  }
}

/**
 * As `Inode.setXattr`; a null value removes the xattr.
 * @returns null if the system call has to do it, or to show what is wrong
 */
export async function changeXattrByNumber(calls: ByNumber, ino: bigint, name: string,
  value: Uint8Array | null, only?: Only): Promise<boolean | null> {
  try {
    await calls.changeXattr(ino, Buffer.from(name, 'latin1'), value,
      only === undefined ? 0 : XATTR_FLAGS[only]);
    return true;
  } catch (e) {
    const { errno } = asScoutfsError(e);
    if (errno === 'EEXIST' || errno === 'ENODATA') return false;
    // Not a hidden name; an unlinked file; a value that the daemon cannot read from this process.
    if (errno === 'EINVAL' || errno === 'ENOENT' || errno === 'EFAULT') return null;
    return rethrowMetadataError(e);
  }
}

export interface DirectorySource {
  /** @returns null if it was deleted, or has too many xattrs */
  describe(): Promise<InodeState | null>;
  open(): Promise<Inode | null>;
  entries(from?: bigint): AsyncIterable<DirEntry>;
  changeXattr(name: string, value: Uint8Array | null, only?: Only): Promise<boolean | null>;
}

export class MountedDirectory implements Inode {
  readonly posix: PosixStat;

  constructor(readonly ino: bigint, private last: InodeState,
    private readonly source: DirectorySource) {
    this.posix = last.posix;
  }

  stat(): Promise<InodeStat> {
    return this.get((state) => state.stat, (dir) => dir.stat());
  }

  xattrNames(): Promise<string[]> {
    return this.get((state) => namesOf(state, 'visible'), (dir) => dir.xattrNames());
  }

  hiddenXattrNames(): Promise<string[]> {
    return this.get((state) => namesOf(state, 'hidden'), (dir) => dir.hiddenXattrNames());
  }

  async *eachHiddenXattrName(): AsyncGenerator<string> {
    yield* await this.hiddenXattrNames();
  }

  getXattr(name: string): Promise<Buffer | null> {
    return this.get((state) => state.xattrs.get(name)?.value ?? null, (dir) => dir.getXattr(name));
  }

  async setXattr(name: string, value: Uint8Array, only?: Only): Promise<boolean> {
    return await this.source.changeXattr(name, value, only)
      ?? await this.withOpen((dir) => dir.setXattr(name, value, only));
  }

  async removeXattr(name: string): Promise<boolean> {
    return await this.source.changeXattr(name, null, 'replace')
      ?? await this.withOpen((dir) => dir.removeXattr(name));
  }

  entries(from?: bigint): AsyncIterable<DirEntry> { return this.source.entries(from); }
  touch(): Promise<void> { return this.withOpen((dir) => dir.touch()); }
  sync(): Promise<void> { return this.withOpen((dir) => dir.sync()); }
  read(): Promise<never> { return this.refuse(); }
  readInto(): Promise<never> { return this.refuse(); }
  dropCache(): Promise<never> { return this.refuse(); }
  extents(): Promise<never> { return this.refuse(); }
  release(): Promise<never> { return this.refuse(); }
  punch(): Promise<never> { return this.refuse(); }
  stage(): Promise<never> { return this.refuse(); }
  readlink(): Promise<never> { return this.refuse(); }
  [Symbol.asyncDispose](): Promise<void> { return Promise.resolve(); }

  /** A deleted directory keeps its last state, as it does for a descriptor. */
  private async get<T>(described: (state: InodeState) => T, opened: (dir: Inode) => Promise<T>):
  Promise<T> {
    const state = await this.source.describe();
    await using dir = state === null ? await this.source.open() : null;
    this.last = state ?? this.last;
    return dir === null ? described(this.last) : await opened(dir);
  }

  private async withOpen<T>(fn: (dir: Inode) => Promise<T>): Promise<T> {
    await using dir = await this.source.open();
    if (dir === null) throw errnoError('ESTALE', `directory ${this.ino} was deleted`);
    return await fn(dir);
  }

  private refuse(): Promise<never> {
    return Promise.reject(errnoError('EISDIR', `inode ${this.ino} is a directory`));
  }
}
