/**
 * An open inode: archive attributes, data, xattrs and directory entries.
 *
 *   release   frees the blocks; size, names and attributes stay          online → offline
 *   stage     restores the same contents and wakes their waiters         offline → online
 *
 * Both take the data version of the archive copy, and fail with ESTALE if the file has changed
 * since. Reading offline data blocks until it is staged, so an agent must not read what it has yet
 * to stage. Spec: ioctl.md 3, data.md 3.
 */
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import * as calls from '../env/os/file_calls.js';
import type { Syscalls } from '../env/os/syscalls.js';
import { exactTimes } from '../env/os/syscalls.js';
import type { ArgOf } from '../fs/ioctl/table.js';
import { STAGE_VERIFIED_MAGIC } from '../fs/ioctl/table.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { Descriptor, FIRST_BUFFER_BYTES, failure, grown } from './descriptor.js';
import type { FileExtent } from './extents.js';
import { extentsOf } from './extents.js';
import type { Contents } from './staging.js';
import { PIECE_BYTES, Stager, piecesOf } from './staging.js';

const BLOCK = 4096n;
const NAMES_BYTES = 256 << 10;
const NS_PER_SEC = 1_000_000_000n;
const EXACT_NS_MAX = BigInt(Number.MAX_SAFE_INTEGER) * NS_PER_SEC;
const MOVE_STAGE = 1n;
const SIZE_OFFLINE = 1n;
const BIT_RETENTION = 1n;

const fstat = promisify(fs.fstat) as
  (fd: number, o: { bigint: true }) => Promise<fs.BigIntStats>;
const read = promisify(fs.read) as unknown as (fd: number, bytes: Uint8Array, at: number,
  length: number, position: bigint) => Promise<{ bytesRead: number }>;
const fsync = promisify(fs.fsync);

/**
 * - `r`: read-only.
 * - `scan`: read-only with O_NOATIME where permitted, so that reading does not count as a use.
 * - `r+`: read-write; also `release`, `stage` and `punchOffline`. Linux refuses it for a running
 *   program, and refuses to run a file that is open this way (ETXTBSY).
 * - `manage`: like `r+` without `write`, but the descriptor is read-only, so it never conflicts
 *   with execve(2). Falls back to `r+` on a mount without the MANAGE ioctl, and for a process
 *   without CAP_SYS_ADMIN and CAP_DAC_OVERRIDE.
 * - `path`: O_PATH, for any type of inode; does not follow a symlink or open a device. Supports
 *   `inode`, `readLink`, `entries` and the four xattr calls.
 */
export type OpenMode = 'r' | 'scan' | 'r+' | 'manage' | 'path';

export const TYPES = {
  [fs.constants.S_IFREG]: 'file', [fs.constants.S_IFDIR]: 'directory',
  [fs.constants.S_IFLNK]: 'symlink', [fs.constants.S_IFIFO]: 'fifo',
  [fs.constants.S_IFSOCK]: 'socket', [fs.constants.S_IFCHR]: 'character_device',
  [fs.constants.S_IFBLK]: 'block_device',
} as const;
export type InodeType = (typeof TYPES)[number] | 'unknown';

export interface Timestamp {
  sec: bigint;
  nsec: number;
}

/** The result of STAT_MORE for a file or directory. Blocks are 4 KiB. */
export interface FileStat {
  /** transaction of the last change of any kind */
  metaSeq: bigint;
  /** transaction of the last change of contents or size */
  dataSeq: bigint;
  /** version of the contents, which release and stage compare */
  dataVersion: bigint;
  onlineBlocks: bigint;
  offlineBlocks: bigint;
  crtime: Timestamp;
}

/** All attributes of GET_ATTR_X. The last two need format version 2. */
export interface Attributes extends FileStat {
  ctime: Timestamp;
  size: bigint;
  /** While set, the file's contents, names and attributes cannot be changed. */
  retention: boolean;
  projectId: bigint;
}

export type AttributeName = keyof Attributes;

/** In the order of their bits in the mask. */
const ATTRIBUTES: readonly AttributeName[] = [
  'metaSeq', 'dataSeq', 'dataVersion', 'onlineBlocks', 'offlineBlocks', 'ctime', 'crtime', 'size',
  'retention', 'projectId',
];
const SINCE_V2: ReadonlySet<AttributeName> = new Set(['retention', 'projectId']);

/** The attributes of SET_ATTR_X. Size and data version can only be set on a new, empty file. */
export interface NewAttributes {
  ctime?: Timestamp;
  crtime?: Timestamp;
  retention?: boolean;
  projectId?: bigint;
  dataVersion?: bigint;
  size?: bigint;
  /** The contents are in the archive: the new size is offline, not a hole. */
  offline?: boolean;
}

/** A byte range and the expected data version. */
export interface DataRange {
  dataVersion: bigint;
  offset?: bigint | number;
  length?: bigint | number;
}

export interface MoveBlocks {
  fromOffset?: bigint | number;
  length: bigint | number;
  toOffset?: bigint | number;
  /** Stage into offline blocks; the value is the data version that the target must have. */
  stage?: bigint;
}

/** Conditions for `setXattr`; at most one may be set. */
export interface XattrFlags {
  /** Fail with EEXIST if the xattr exists. Atomic across mounts. */
  create?: boolean;
  /** Fail with ENODATA if it does not exist. */
  replace?: boolean;
}

export interface DirectoryEntry {
  name: Buffer;
  ino: bigint;
  type: InodeType;
  /** Pass it to `entries` to continue after this entry. */
  next: bigint;
}

/** By readdir's DT_ value. */
const ENTRY_TYPES: Readonly<Record<number, InodeType>> = {
  1: 'fifo', 2: 'character_device', 4: 'directory', 6: 'block_device', 8: 'file', 10: 'symlink',
  12: 'socket',
};

function maskOf(names: readonly AttributeName[]): bigint {
  return names.reduce((mask, name) => mask | (1n << BigInt(ATTRIBUTES.indexOf(name))), 0n);
}

function attributesOf(a: ArgOf<'GET_ATTR_X'>): Attributes {
  return {
    metaSeq: a.metaSeq, dataSeq: a.dataSeq, dataVersion: a.dataVersion,
    onlineBlocks: a.onlineBlocks, offlineBlocks: a.offlineBlocks,
    ctime: { sec: BigInt.asIntN(64, a.ctimeSec), nsec: a.ctimeNsec },
    crtime: { sec: BigInt.asIntN(64, a.crtimeSec), nsec: a.crtimeNsec },
    size: a.size, retention: (a.bits & BIT_RETENTION) !== 0n, projectId: a.projectId,
  };
}

export class ArchiveFile extends Descriptor {
  /** @param mode how `fd` was opened; `manage` only if the mount accepts MANAGE for it */
  constructor(sys: Syscalls, fd: number, readonly name: string, readonly mode: OpenMode = 'r') {
    super(sys, fd, mode === 'manage');
  }

  /** Sequence numbers, data version, and online and offline block counts. */
  async stat(): Promise<FileStat> {
    const { arg } = await this.call('STAT_MORE');
    const { metaSeq, dataSeq, dataVersion, onlineBlocks, offlineBlocks } = arg;
    return {
      metaSeq, dataSeq, dataVersion, onlineBlocks, offlineBlocks,
      crtime: { sec: BigInt.asIntN(64, arg.crtimeSec), nsec: arg.crtimeNsec },
    };
  }

  /** fstat(2): type, size, owner, times. */
  async inode(): Promise<fs.BigIntStats> {
    const stats = await fstat(this.fd, { bigint: true });
    const mayBeRounded = [stats.atimeNs, stats.mtimeNs, stats.ctimeNs]
      .some((ns) => ns > EXACT_NS_MAX || ns < -EXACT_NS_MAX);
    return mayBeRounded ? Object.assign(stats, await exactTimes(this.fd)) : stats;
  }

  /** The named attributes; without names, all that the volume's format supports. */
  async attributes(): Promise<Omit<Attributes, 'retention' | 'projectId'> & Partial<Attributes>>;
  async attributes<K extends AttributeName>(...names: K[]): Promise<Pick<Attributes, K>>;
  async attributes(...names: AttributeName[]): Promise<Partial<Attributes>> {
    const wanted = names.length === 0 ? ATTRIBUTES : names;
    try {
      const { arg } = await this.call('GET_ATTR_X', { xMask: maskOf(wanted) });
      const all = attributesOf(arg);
      return Object.fromEntries(wanted.map((name) => [name, all[name]]));
    } catch (e) {
      if (names.length > 0 || asScoutfsError(e).errno !== 'EOPNOTSUPP') throw e;
      return this.attributes(...ATTRIBUTES.filter((name) => !SINCE_V2.has(name)));
    }
  }

  /** Sets the given attributes atomically. */
  async setAttributes(a: NewAttributes): Promise<void> {
    const { offline, ...given } = a;
    await this.call('SET_ATTR_X', {
      xMask: maskOf(Object.keys(given) as AttributeName[]),
      xFlags: offline === true ? SIZE_OFFLINE : 0n,
      dataVersion: a.dataVersion ?? 0n, size: a.size ?? 0n, projectId: a.projectId ?? 0n,
      bits: a.retention === true ? BIT_RETENTION : 0n,
      ctimeSec: a.ctime?.sec ?? 0n, ctimeNsec: a.ctime?.nsec ?? 0,
      crtimeSec: a.crtime?.sec ?? 0n, crtimeNsec: a.crtime?.nsec ?? 0,
    });
  }

  /** The older form of `setAttributes`: times that are not given become 0. */
  async setAttributesMore(a: Omit<NewAttributes, 'retention' | 'projectId'>): Promise<void> {
    await this.call('SETATTR_MORE', {
      dataVersion: a.dataVersion ?? 0n, iSize: a.size ?? 0n, flags: a.offline === true ? 1n : 0n,
      ctimeSec: a.ctime?.sec ?? 0n, ctimeNsec: a.ctime?.nsec ?? 0,
      crtimeSec: a.crtime?.sec ?? 0n, crtimeNsec: a.crtime?.nsec ?? 0,
    });
  }

  /**
   * Frees the blocks of a range; the default is the whole file. Offset and length must be multiples
   * of 4096.
   * @throws ESTALE when the file has another data version
   */
  async release(r: DataRange): Promise<void> {
    const length = r.length === undefined
      ? ((await this.inode()).size + BLOCK - 1n) / BLOCK * BLOCK - BigInt(r.offset ?? 0)
      : BigInt(r.length);
    if (r.length === undefined && length <= 0n) return;
    await this.call('RELEASE', { offset: BigInt(r.offset ?? 0), length,
      dataVersion: r.dataVersion });
  }

  /**
   * As `release`, but fails with EBUSY if the file is wholly online and open for writing on any
   * mount. Needs the mode `manage`. @throws EINVAL or ENOTTY on a mount without this extension
   */
  async releaseUnlessOpen(r: Required<DataRange>): Promise<void> {
    await this.call('RELEASE_UNLESS_OPEN',
      { offset: BigInt(r.offset), length: BigInt(r.length), dataVersion: r.dataVersion });
  }

  /**
   * Frees preallocated blocks past EOF, and leaves nothing offline. Needs the mode `manage`.
   * @throws EBUSY if the file is open for writing; EINVAL if the range begins before EOF;
   *   EINVAL or ENOTTY on a mount without this extension
   */
  async trimPastEof(r: Required<DataRange>): Promise<void> {
    await this.call('TRIM_PAST_EOF',
      { offset: BigInt(r.offset), length: BigInt(r.length), dataVersion: r.dataVersion });
  }

  /**
   * Stages `contents` from `offset`, a multiple of 4096. They must end at a multiple of 4096 or
   * at EOF. A hole in the file stays a hole where the contents are zeros.
   * @returns the length of the contents
   * @throws ESTALE when the file has another data version
   */
  async stage(contents: Contents, r: Omit<DataRange, 'length'>): Promise<bigint> {
    const start = BigInt(r.offset ?? 0);
    const stager = new Stager(this, r.dataVersion, start);
    for await (const piece of piecesOf(contents)) await stager.stage(piece);
    return stager.offset - start;
  }

  /**
   * Calls STAGE, repeating after a partial result. Fills holes. `verified` is as for `stageInodes`,
   * and not for upstream's module. @returns the bytes staged
   */
  async stagePiece(piece: Uint8Array, r: Omit<DataRange, 'length'> & { verified?: boolean }):
  Promise<number> {
    let staged = 0;
    do {
      const rest = piece.subarray(staged);
      const { result } = await this.call('STAGE', {
        dataVersion: r.dataVersion, offset: BigInt(r.offset ?? 0) + BigInt(staged),
        length: rest.length, bufPtr: this.addressOf(rest),
        verified: r.verified === true ? STAGE_VERIFIED_MAGIC : 0,
      }, [rest]).catch((e: unknown) => {
        if (staged === 0) throw e;
        return { result: 0 };
      });
      if (result === 0) break;
      staged += result;
    } while (staged < piece.length);
    return staged;
  }

  /**
   * Reads up to `length` bytes (default: to EOF) in pieces of at most 1 MiB, each in a buffer of
   * its own. Waits for offline data.
   */
  async *read(from: bigint | number = 0, length?: bigint | number):
  AsyncGenerator<Uint8Array, void, undefined> {
    const end = length === undefined ? null : BigInt(from) + BigInt(length);
    let size = end ?? (await this.inode()).size;
    for (let at = BigInt(from); end === null || at < end;) {
      // The size only determines the buffer. The file may have grown, so only a read detects EOF.
      const piece = new Uint8Array(Math.min(PIECE_BYTES, Number(size > at ? size - at : BLOCK)));
      const { bytesRead } = await read(this.fd, piece, 0, piece.length, at)
        .catch(this.failed('read'));
      if (bytesRead === 0) return;
      yield piece.subarray(0, bytesRead);
      at += BigInt(bytesRead);
      if (at > size) ({ size } = await this.inode());
    }
  }

  /** Writes all of `bytes` at `offset`. Needs the mode `r+` or a temporary file. */
  async write(bytes: Uint8Array, offset: bigint | number): Promise<void> {
    await calls.writeAt(this.fd, bytes, BigInt(offset)).catch(this.failed('write'));
  }

  /**
   * fsync(2): commits this mount's transaction, with the changes to all other files. With the sync
   * log they become durable, but may not be committed until the next `Filesystem.stat`.
   */
  async sync(): Promise<void> {
    await fsync(this.fd).catch(this.failed('fsync'));
  }

  /** The extents that end after byte `from`, in order; holes are omitted. */
  extents(from: bigint | number = 0): AsyncGenerator<FileExtent, void, undefined> {
    return extentsOf(this.sys, this.fd, BigInt(from));
  }

  /** The entries of a directory, without `.` and `..`, in readdir order. */
  async *entries(from = 0n): AsyncGenerator<DirectoryEntry, void, undefined> {
    try {
      for await (const entry of calls.directoryEntries(this.fd, from)) {
        yield { ...entry, type: ENTRY_TYPES[entry.type] ?? 'unknown' };
      }
    } catch (e) {
      this.failed('readdir')(e);
    }
  }

  /** The target of a symlink that was opened with the mode `path`. */
  async readLink(): Promise<Buffer> {
    return calls.readLink(this.fd).catch(this.failed('readlink'));
  }

  /** The value of an xattr, hidden or not; null if it does not exist. */
  async getXattr(name: string | Uint8Array): Promise<Buffer | null> {
    return calls.getXattr(this.xattrTarget, name).catch(this.failed('getxattr', name));
  }

  async setXattr(name: string | Uint8Array, value: string | Uint8Array, flags: XattrFlags = {}):
  Promise<void> {
    if (flags.create === true && flags.replace === true) {
      throw errnoError('EINVAL', 'setXattr: create and replace exclude each other');
    }
    const bits = (flags.create === true ? calls.XATTR_CREATE : 0)
      | (flags.replace === true ? calls.XATTR_REPLACE : 0);
    await calls.setXattr(this.xattrTarget, name, value, bits).catch(this.failed('setxattr', name));
  }

  /** @returns whether the xattr existed */
  async removeXattr(name: string | Uint8Array): Promise<boolean> {
    return calls.removeXattr(this.xattrTarget, name).catch(this.failed('removexattr', name));
  }

  /** The names that listxattr(2) returns; `hiddenXattrs` has the others. */
  async listXattrs(): Promise<Buffer[]> {
    return calls.listXattrs(this.xattrTarget).catch(this.failed('listxattr'));
  }

  private get xattrTarget(): calls.XattrTarget {
    return { fd: this.fd, isPath: this.mode === 'path' };
  }

  /** A rejection handler that names the call, the xattr if any, and this file. */
  private failed(call: string, xattr?: string | Uint8Array): (e: unknown) => never {
    return (e) => {
      const what = xattr === undefined ? '' : ` ${JSON.stringify(Buffer.from(xattr).toString())}`;
      throw failure(`${call}${what} failed on '${this.name}'`, e);
    };
  }

  /** Names of the xattrs with the tag `hide`, which listxattr(2) leaves out. */
  async *hiddenXattrs(): AsyncGenerator<Buffer, void, undefined> {
    let bytes: Uint8Array = new Uint8Array(FIRST_BUFFER_BYTES);
    for (let [idPos, hashPos] = [0n, 0]; ;) {
      const { result, arg } = await this.call('LISTXATTR_HIDDEN', { idPos, hashPos,
        bufPtr: this.addressOf(bytes), bufBytes: bytes.length }, [bytes]);
      if (result === 0) return;
      for (let start = 0; start < result;) {
        const end = bytes.indexOf(0, start);
        yield Buffer.from(bytes.slice(start, end));
        start = end + 1;
      }
      ({ idPos, hashPos } = arg);
      if (result > bytes.length / 2) bytes = grown(bytes, NAMES_BYTES);
    }
  }

  /** Moves blocks from another file into this one without copying. */
  async moveFrom(from: ArchiveFile, m: MoveBlocks): Promise<void> {
    await this.call('MOVE_BLOCKS', {
      fromFd: BigInt(from.fd), fromOff: BigInt(m.fromOffset ?? 0), len: BigInt(m.length),
      toOff: BigInt(m.toOffset ?? 0), dataVersion: m.stage ?? 0n,
      flags: m.stage === undefined ? 0n : MOVE_STAGE,
    });
  }

  /** Turns offline blocks into holes, discarding their contents. */
  async punchOffline(r: Required<DataRange>): Promise<void> {
    await this.call('PUNCH_OFFLINE',
      { offset: BigInt(r.offset), len: BigInt(r.length), dataVersion: r.dataVersion });
  }
}

/** `<seconds>.<9 digits>` */
export function timeText({ sec, nsec }: Timestamp): string {
  return `${sec}.${String(nsec).padStart(9, '0')}`;
}

/** Converts nanoseconds since 1970, as in `fs.BigIntStats`. */
export function timestampOf(ns: bigint): Timestamp {
  const nsec = BigInt.asUintN(64, ((ns % NS_PER_SEC) + NS_PER_SEC) % NS_PER_SEC);
  return { sec: (ns - nsec) / NS_PER_SEC, nsec: Number(nsec) };
}
