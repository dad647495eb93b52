/**
 * The manager's `Inode` on a real mount, through the library.
 *
 * Invariants
 *   - user files are opened read-only and with O_NOATIME: a writable descriptor would make execve
 *     fail, and an ordinary open would count as a use of the file
 *   - calls that can block on an offline file never occupy the whole thread pool, because staging
 *     that file needs a thread too. Those are reads, and calls that wait for the inode lock of a
 *     blocked writer.
 *   - where the mount has the calls by inode number, listings and xattr changes use them, and so
 *     wait for no lock that a user holds
 *   - there, data is read with O_DIRECT: a cached page can be dirty or hide corruption, and the
 *     mount refuses every other read of data that differs from its record
 */
import type { BigIntStats } from 'node:fs';
import type { ByNumber } from '../../api/by_number.js';
import { failure } from '../../api/descriptor.js';
import type { ArchiveFile, OpenMode } from '../../api/file.js';
import { timestampOf } from '../../api/file.js';
import type { DirectFile } from '../../env/os/file_reads.js';
import { readFully, reopenDirect } from '../../env/os/file_reads.js';
import { dropCachedPages } from '../../env/os/directory_io.js';
import { realClock } from '../../env/clock.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import { Gate } from '../../util/async.js';
import { Semaphore } from '../../util/semaphore.js';
import { MOUNT_GONE } from '../stop.js';
import { LockWaits } from './lock_waits.js';
import { changeXattrByNumber, entriesByNumber, rethrowMetadataError } from './mounted_directory.js';
import type { DirEntry, Extent, Inode, InodeStat, PosixStat } from './volume.js';

const NS_PER_SEC = 1_000_000_000n;

export function isErrno(e: unknown, ...errnos: string[]): boolean {
  return errnos.includes(asScoutfsError(e).errno);
}

export function mountGone(cause?: unknown): ScoutfsError {
  return new ScoutfsError(MOUNT_GONE, 'ENOTCONN',
    { message: 'the file system is not mounted any more', cause });
}

export function rethrow(e: unknown): never {
  throw isErrno(e, 'ENOTCONN', 'ECONNABORTED') ? mountGone(e) : e;
}

export async function* mapped<T, R>(items: AsyncIterable<T>, fn: (item: T) => R):
AsyncGenerator<R> {
  try {
    for await (const item of items) yield fn(item);
  } catch (e) {
    rethrow(e);
  }
}

export async function listed<T, R>(items: AsyncIterable<T>, fn: (item: T) => R): Promise<R[]> {
  return await Array.fromAsync(mapped(items, fn));
}

export function bytesOf(name: string): Buffer {
  return Buffer.from(name, 'latin1');
}

function posixOf(s: BigIntStats): PosixStat {
  return {
    type: s.isFile() ? 'file' : s.isDirectory() ? 'directory'
      : s.isSymbolicLink() ? 'symlink' : 'other',
    mode: Number(s.mode), uid: Number(s.uid), gid: Number(s.gid), nlink: Number(s.nlink),
    rdev: s.rdev, size: Number(s.size), atimeNs: s.atimeNs, mtimeNs: s.mtimeNs, ctimeNs: s.ctimeNs,
  };
}

/** The calls that can block on a user's file. */
export class BlockingCalls extends Semaphore {
  readonly locks = new LockWaits(realClock);
  /** The slots left for read-ahead, so that a few blocked files cannot take them all. */
  aheadSlots: number;

  constructor(slots: number, readonly byNumber: ByNumber | null) {
    super(slots);
    this.aheadSlots = Math.floor((slots - 1) / 2);
  }
}

/** Opens further descriptors only when a call needs them. */
export class MountedInode implements Inode {
  readonly ino: bigint;
  readonly posix: PosixStat;
  private readonly files = new Map<OpenMode, Promise<ArchiveFile>>();
  private direct: Promise<DirectFile> | undefined;
  /** For the reads that get no slot for read-ahead. */
  private reads: Gate | undefined;
  private isClosed = false;
  /** Another process has a lease, so only the calls of an O_PATH descriptor work. */
  private isLeased = false;

  private constructor(private readonly first: ArchiveFile, stats: BigIntStats,
    private readonly reopen: (mode: OpenMode) => Promise<ArchiveFile>,
    private readonly blocking: BlockingCalls | null) {
    this.ino = stats.ino;
    this.posix = posixOf(stats);
    this.files.set(first.mode, Promise.resolve(first));
  }

  /**
   * Takes over `first`, and closes it on failure.
   * @param blocking limits the calls that can block; null for the manager's own files
   */
  static async of(first: ArchiveFile, reopen: (ino: bigint, mode: OpenMode) => Promise<ArchiveFile>,
    blocking: BlockingCalls | null): Promise<MountedInode> {
    try {
      const stats = await first.inode();
      return new MountedInode(first, stats, (mode) => reopen(stats.ino, mode), blocking);
    } catch (e) {
      await first.close();
      throw e;
    }
  }

  /** Runs `fn` with a descriptor of at least this mode. */
  async with<T>(mode: 'scan' | 'manage', fn: (file: ArchiveFile) => Promise<T>): Promise<T> {
    if (this.isClosed) throw errnoError('EBADF', `inode ${this.ino} was closed`);
    try {
      // Opening a device or a FIFO would have side effects.
      if (!['file', 'directory'].includes(this.posix.type) || this.isLeased) {
        return await fn(this.first);
      }
      let file = this.files.get(mode) ?? (mode === 'scan' ? this.files.get('r') : undefined);
      if (file === undefined) this.files.set(mode, file = this.upgrade(mode));
      return await fn(await file);
    } catch (e) {
      // An ioctl on the O_PATH descriptor.
      if (this.isLeased && isErrno(e, 'EBADF')) throw errnoError('EAGAIN');
      return rethrow(e);
    }
  }

  async stat(): Promise<InodeStat> {
    const a = await this.with('scan', (file) => file.attributes());
    return {
      metaSeq: a.metaSeq, dataSeq: a.dataSeq, dataVersion: a.dataVersion, size: Number(a.size),
      onlineBlocks: Number(a.onlineBlocks), offlineBlocks: Number(a.offlineBlocks),
      crtimeNs: a.crtime.sec * NS_PER_SEC + BigInt(a.crtime.nsec), retention: a.retention ?? false,
      projectId: a.projectId ?? 0n, exactSize: a.size,
    };
  }

  async xattrNames(): Promise<string[]> {
    return (await this.with('scan', (file) => file.listXattrs())).map((n) => n.toString('latin1'));
  }

  hiddenXattrNames(): Promise<string[]> {
    return this.with('scan', (file) => listed(file.hiddenXattrs(), (n) => n.toString('latin1')));
  }

  async *eachHiddenXattrName(): AsyncGenerator<string> {
    const file = await this.with('scan', (open) => Promise.resolve(open));
    yield* mapped(file.hiddenXattrs(), (name) => name.toString('latin1'));
  }

  getXattr(name: string): Promise<Buffer | null> {
    return this.with('scan', (file) => file.getXattr(bytesOf(name)));
  }

  async setXattr(name: string, value: Uint8Array, only?: 'create' | 'replace'): Promise<boolean> {
    const isSet = await this.changeByNumber(name, value, only);
    if (isSet !== null) return isSet;
    try {
      await this.locksInode((file) =>
        file.setXattr(bytesOf(name), value, only === undefined ? {} : { [only]: true }));
      return true;
    } catch (e) {
      if (only !== undefined && isErrno(e, only === 'create' ? 'EEXIST' : 'ENODATA')) return false;
      return rethrowMetadataError(e);
    }
  }

  async removeXattr(name: string): Promise<boolean> {
    return await this.changeByNumber(name, null, 'replace')
      ?? await this.locksInode((file) => file.removeXattr(bytesOf(name)))
        .catch(rethrowMetadataError);
  }

  async touch(): Promise<void> {
    const crtime = timestampOf((await this.stat()).crtimeNs);
    await this.with('scan', (file) => file.setAttributes({ crtime })).catch(rethrowMetadataError);
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    const buffer = new Uint8Array(length);
    return buffer.subarray(0, await this.fill(buffer, offset));
  }

  async readInto(buffer: Uint8Array, offset: number): Promise<number> {
    const read = (): Promise<number> => this.fill(buffer, offset);
    const { blocking } = this;
    if (!blocking?.aheadSlots) return (this.reads ??= new Gate(1)).run(read);
    blocking.aheadSlots--;
    return read().finally(() => { blocking.aheadSlots++; });
  }

  sync(): Promise<void> {
    return this.locksInode((file) => file.sync());
  }

  dropCache(): Promise<void> {
    return this.mayBlock((file) => dropCachedPages(file.fd));
  }

  extents({ offset, length } = { offset: 0, length: Infinity }): Promise<Extent[]> {
    return this.with('scan', async (file) => {
      const extents: Extent[] = [];
      for await (const e of file.extents(offset)) {
        if (e.offset >= offset + length) break;
        extents.push({ offset: Number(e.offset), length: Number(e.length),
          state: e.unknown ? 'offline' : e.unwritten ? 'unwritten' : 'online' });
      }
      return extents;
    });
  }

  release(offset: number, length: number, dataVersion: bigint, { evenIfOpen = false } = {}):
  Promise<void> {
    const range = { offset, length, dataVersion };
    const sparesOpen = this.byNumber !== null && !evenIfOpen;
    return this.with('manage', (file) => (sparesOpen && file.mode === 'manage'
      ? file.releaseUnlessOpen(range) : file.release(range)));
  }

  trim(offset: number, length: number, dataVersion: bigint): Promise<void> {
    return this.with('manage', async (file) => {
      if (this.byNumber === null || file.mode !== 'manage') return;
      await file.trimPastEof({ offset, length, dataVersion });
    });
  }

  punch(offset: number, length: number, dataVersion: bigint): Promise<void> {
    return this.with('manage', (file) => file.punchOffline({ offset, length, dataVersion }));
  }

  stage(bytes: Uint8Array, offset: number, dataVersion: bigint): Promise<void> {
    return this.with('manage', async (file) => {
      const verified = this.byNumber !== null;
      // After a partial result, the next call fails with the cause.
      for (let at = 0; at < bytes.length;) {
        const staged =
          await file.stagePiece(bytes.subarray(at), { dataVersion, offset: offset + at, verified });
        if (staged === 0) throw errnoError('EIO', `STAGE of inode ${this.ino} made no progress`);
        at += staged;
      }
    });
  }

  readlink(): Promise<Buffer> {
    return this.first.readLink().catch(rethrow);
  }

  entries(from?: bigint): AsyncIterable<DirEntry> {
    if (this.byNumber !== null) {
      return mapped(entriesByNumber(this.byNumber, this.ino, from), (entry) => entry);
    }
    const entries = mapped(this.first.entries(from),
      ({ name, ino, type, next }) => ({ name, ino, isFile: type === 'file', next }));
    const { blocking, ino } = this;
    return blocking === null ? entries : { [Symbol.asyncIterator]: () => ({
      next: () => blocking.locks.onDirectory(ino, entries.next()),
      return: () => entries.return(undefined),
    }) };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.isClosed = true;
    await Promise.allSettled([...this.files.values(), ...this.direct ? [this.direct] : []]
      .map(async (file) => (await file).close()));
  }

  private fill(buffer: Uint8Array, offset: number): Promise<number> {
    return this.mayBlock(async (file) => {
      // Only our own mounts are known to support O_DIRECT, and with any alignment.
      const isDirect = this.byNumber !== null && !this.isClosed && !this.isLeased;
      const source = !isDirect ? file : await (this.direct ??= reopenDirect(file.fd))
        .catch((e: unknown) => { throw failure(`cannot open '${file.name}' with O_DIRECT`, e); });
      return readFully(source.fd, buffer, offset)
        .catch((e: unknown) => { throw failure(`read failed on '${file.name}'`, e); });
    });
  }

  private async upgrade(mode: OpenMode): Promise<ArchiveFile> {
    const file = await this.reopen(mode).catch((e: unknown) => {
      this.isLeased = isErrno(e, 'EAGAIN') && this.first.mode === 'path' && this.files.size === 2;
      throw e;
    });
    // Thousands of files are open during a batch, so each keeps one descriptor only.
    if (this.posix.type === 'file' && this.first.mode === 'path') await this.first.close();
    return file;
  }

  private get byNumber(): ByNumber | null {
    return this.blocking?.byNumber ?? null;
  }

  /** The file is opened as for the system call, which breaks a lease. */
  private async changeByNumber(name: string, value: Uint8Array | null, only?: 'create' | 'replace'):
  Promise<boolean | null> {
    const { byNumber, ino } = this;
    if (byNumber === null) return null;
    return this.with('scan', () => changeXattrByNumber(byNumber, ino, name, value, only));
  }

  private locksInode<T>(fn: (file: ArchiveFile) => Promise<T>): Promise<T> {
    const result = this.mayBlock(fn);
    return this.blocking?.locks.onFile(this.ino, result) ?? result;
  }

  private mayBlock<T>(fn: (file: ArchiveFile) => Promise<T>): Promise<T> {
    return this.blocking?.run(() => this.with('scan', fn)) ?? this.with('scan', fn);
  }
}
