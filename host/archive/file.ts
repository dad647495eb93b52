/**
 * An open file or directory: attributes that stat(2) does not know, and data that leaves and
 * comes back.
 *
 *   release   frees the blocks; the file keeps its size, names and attributes     online → offline
 *   stage     brings the same contents back; whoever waits for them goes on       offline → online
 *
 * Both name the data version that the archive's copy has, and are refused with ESTALE when the
 * file has been changed since. Reading offline data waits until somebody has staged it: a program
 * that stages must not wait for itself. Spec: ioctl.md 3, data.md 3.
 */
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import type { Syscalls } from '../env/os/syscalls.js';
import { realSyscalls } from '../env/os/syscalls.js';
import type { ArgOf } from '../fs/ioctl/table.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../observe/errors.js';
import { strerrorNr } from '../observe/strerror.js';
import { Descriptor, openPath } from './descriptor.js';
import type { FileExtent } from './extents.js';
import { extentsOf } from './extents.js';

const BLOCK = 4096n;
const PIECE_BYTES = 1 << 20;
const NAMES_BYTES = 256 << 10;
const NS_PER_SEC = 1_000_000_000n;
const MOVE_STAGE = 1n;
const SIZE_OFFLINE = 1n;
/** Node has no name for it; the same on x86-64 and arm64. */
const O_PATH = 0o10000000;
const BIT_RETENTION = 1n;

const fstat = promisify(fs.fstat) as
  (fd: number, o: { bigint: true }) => Promise<fs.BigIntStats>;
const read = promisify(fs.read) as unknown as (fd: number, bytes: Uint8Array, at: number,
  length: number, position: bigint) => Promise<{ bytesRead: number }>;

/** `r` reads and asks; `r+` may also release, stage and write. */
export type OpenMode = 'r' | 'r+';

export interface Timestamp {
  sec: bigint;
  nsec: number;
}

/** What STAT_MORE tells of any file or directory. Blocks have 4 KiB. */
export interface FileStat {
  /** transaction of the last change of any kind */
  metaSeq: bigint;
  /** transaction of the last change of contents or size */
  dataSeq: bigint;
  /** generation of the contents: what release and stage compare */
  dataVersion: bigint;
  onlineBlocks: bigint;
  offlineBlocks: bigint;
  crtime: Timestamp;
}

/** Everything that GET_ATTR_X knows. The last two need a volume of format version 2. */
export interface Attributes extends FileStat {
  ctime: Timestamp;
  size: bigint;
  /** Contents, name and attributes cannot be changed until it is taken away. */
  retention: boolean;
  projectId: bigint;
}

export type AttributeName = keyof Attributes;

/** In the order of their bits in the mask. */
export const ATTRIBUTES: readonly AttributeName[] = [
  'metaSeq', 'dataSeq', 'dataVersion', 'onlineBlocks', 'offlineBlocks', 'ctime', 'crtime', 'size',
  'retention', 'projectId',
];
const SINCE_V2: ReadonlySet<AttributeName> = new Set(['retention', 'projectId']);

/** What SET_ATTR_X can change; size and data version only of files that were never written. */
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

/** Byte range and the data version that the caller believes the file to have. */
export interface DataRange {
  dataVersion: bigint;
  offset?: bigint | number;
  length?: bigint | number;
}

export interface MoveBlocks {
  fromOffset?: bigint | number;
  length: bigint | number;
  toOffset?: bigint | number;
  /** Move into blocks that are offline, as staging does: the version that the file must have. */
  stage?: bigint;
}

/** What a source of bytes may be: a buffer, an array of them, a stream. */
export type Contents = Uint8Array | Iterable<Uint8Array> | AsyncIterable<Uint8Array>;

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

/** Cuts what comes into pieces of `PIECE_BYTES`, the last one excepted. */
export async function* piecesOf(contents: Contents): AsyncGenerator<Uint8Array, void, undefined> {
  // Memory of its own: the piece before may still be in use.
  let piece = new Uint8Array(PIECE_BYTES);
  let filled = 0;
  for await (const chunk of contents instanceof Uint8Array ? [contents] : contents) {
    for (let at = 0; at < chunk.length;) {
      const part = chunk.subarray(at, at + PIECE_BYTES - filled);
      piece.set(part, filled);
      at += part.length;
      filled += part.length;
      if (filled < PIECE_BYTES) continue;
      yield piece;
      piece = new Uint8Array(PIECE_BYTES);
      filled = 0;
    }
  }
  if (filled > 0) yield piece.subarray(0, filled);
}

export class ArchiveFile extends Descriptor {
  constructor(sys: Syscalls, fd: number, readonly name: string) {
    super(sys, fd);
  }

  /** Sequence numbers, data version and how much is on disk. */
  async stat(): Promise<FileStat> {
    const { arg } = await this.call('STAT_MORE');
    const { metaSeq, dataSeq, dataVersion, onlineBlocks, offlineBlocks } = arg;
    return {
      metaSeq, dataSeq, dataVersion, onlineBlocks, offlineBlocks,
      crtime: { sec: BigInt.asIntN(64, arg.crtimeSec), nsec: arg.crtimeNsec },
    };
  }

  /** What fstat(2) tells: type, size, owner, times. */
  async inode(): Promise<fs.BigIntStats> {
    return fstat(this.fd, { bigint: true });
  }

  /** The attributes asked for, all that the volume has if none is named. */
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

  /** Changes all that is given or nothing. */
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
   * Frees the blocks of a range, of the whole file if none is given. Offset and length are
   * multiples of 4096.
   * @throws ESTALE when the file has another data version: it was changed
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
   * Brings contents back, from `offset`, a multiple of 4096, on. They end at a multiple of 4096
   * or at the end of the file.
   * @returns how many bytes were staged
   * @throws ESTALE when the file has another data version
   */
  async stage(contents: Contents, r: Omit<DataRange, 'length'>): Promise<bigint> {
    let at = BigInt(r.offset ?? 0);
    for await (const piece of piecesOf(contents)) {
      const staged = await this.stagePiece(piece, { dataVersion: r.dataVersion, offset: at });
      if (staged !== piece.length) {
        throw errnoError('EIO', `STAGE: ${staged} of ${piece.length} bytes: ${strerrorNr('EIO')}`);
      }
      at += BigInt(piece.length);
    }
    return at - BigInt(r.offset ?? 0);
  }

  /** STAGE, again for what a call leaves over. @returns how many bytes were staged */
  async stagePiece(piece: Uint8Array, r: Omit<DataRange, 'length'>): Promise<number> {
    let staged = 0;
    do {
      const rest = piece.subarray(staged);
      const { result } = await this.call('STAGE', {
        dataVersion: r.dataVersion, offset: BigInt(r.offset ?? 0) + BigInt(staged),
        length: rest.length, bufPtr: this.addressOf(rest),
      }, [rest]).catch((e: unknown) => {
        if (staged === 0) throw e;
        return { result: 0 };
      });
      if (result === 0) break;
      staged += result;
    } while (staged < piece.length);
    return staged;
  }

  /** The contents in pieces; waits for those that are offline. */
  async *read(from: bigint | number = 0): AsyncGenerator<Uint8Array, void, undefined> {
    for (let at = BigInt(from); ;) {
      const piece = new Uint8Array(PIECE_BYTES);
      const { bytesRead } = await read(this.fd, piece, 0, piece.length, at);
      if (bytesRead === 0) return;
      yield piece.subarray(0, bytesRead);
      at += BigInt(bytesRead);
    }
  }

  /** Where the data is on the device, in order; holes are left out. */
  extents(): AsyncGenerator<FileExtent, void, undefined> {
    return extentsOf(this.sys, this.fd);
  }

  /** Names of the xattrs with the tag `hide`, which listxattr(2) leaves out. */
  async *hiddenXattrs(): AsyncGenerator<Buffer, void, undefined> {
    const bytes = new Uint8Array(NAMES_BYTES);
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
    }
  }

  /** Moves blocks of another file here, without copying. */
  async moveFrom(from: ArchiveFile, m: MoveBlocks): Promise<void> {
    await this.call('MOVE_BLOCKS', {
      fromFd: BigInt(from.fd), fromOff: BigInt(m.fromOffset ?? 0), len: BigInt(m.length),
      toOff: BigInt(m.toOffset ?? 0), dataVersion: m.stage ?? 0n,
      flags: m.stage === undefined ? 0n : MOVE_STAGE,
    });
  }

  /** Makes offline blocks holes: their contents are given up. */
  async punchOffline(r: Required<DataRange>): Promise<void> {
    await this.call('PUNCH_OFFLINE',
      { offset: BigInt(r.offset), len: BigInt(r.length), dataVersion: r.dataVersion });
  }
}

/** `<seconds>.<9 digits>` */
export function timeText({ sec, nsec }: Timestamp): string {
  return `${sec}.${String(nsec).padStart(9, '0')}`;
}

/** Nanoseconds since 1970, as `fs.BigIntStats` has them. */
export function timestampOf(ns: bigint): Timestamp {
  const nsec = BigInt.asUintN(64, ((ns % NS_PER_SEC) + NS_PER_SEC) % NS_PER_SEC);
  return { sec: (ns - nsec) / NS_PER_SEC, nsec: Number(nsec) };
}

const flagsOf = (mode: OpenMode): number =>
  (mode === 'r' ? fs.constants.O_RDONLY : fs.constants.O_RDWR) | fs.constants.O_NONBLOCK;

/**
 * Opens a file or directory.
 *
 * ```ts
 * const file = await openFile('/mnt/projects/film.mov', 'r+');
 * const { dataVersion } = await file.stat();
 * await file.release({ dataVersion });
 * ```
 */
export async function openFile(path: string | Buffer, mode: OpenMode = 'r',
  sys: Syscalls = realSyscalls): Promise<ArchiveFile> {
  return new ArchiveFile(sys, await openPath(path, flagsOf(mode)), path.toString());
}

async function openIno(sys: Syscalls, mountFd: number, ino: bigint, flags: number):
Promise<ArchiveFile> {
  try {
    return new ArchiveFile(sys, await sys.openInode(mountFd, ino, flags), `inode ${ino}`);
  } catch (e) {
    const { code, errno, message } = asScoutfsError(e);
    throw new ScoutfsError(code, errno, { message: `inode ${ino}: ${message}`, cause: e });
  }
}

/** Opens an inode by number. Opening a device node can do things: know that it is none. */
export async function openInode(sys: Syscalls, mountFd: number, ino: bigint, mode: OpenMode,
): Promise<ArchiveFile> {
  return openIno(sys, mountFd, ino, flagsOf(mode));
}

/** What stat(2) tells of an inode, whatever it is. */
export async function statInode(sys: Syscalls, mountFd: number, ino: bigint):
Promise<fs.BigIntStats> {
  const node = await openIno(sys, mountFd, ino, O_PATH | fs.constants.O_NOFOLLOW);
  try {
    return await node.inode();
  } finally {
    await node.close();
  }
}
