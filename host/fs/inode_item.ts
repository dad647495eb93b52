/**
 * The decoded inode item that operations work on.
 *
 * The mount has no inode cache apart from the item cache. An operation decodes the item after
 * locking the inode and encodes it after changing it, in a single tick, so the record cannot be
 * stale. `loadedMetaSeq` and `loadedDataSeq` record which index items exist for it.
 *
 * Times are stored as 64-bit seconds and nanoseconds. The two block counters are signed, because a
 * corrupt counter wraps modulo 2^64 instead of being rejected. The project id uses all 64 bits and
 * is stored as two halves.
 *
 * Layout: format.md 14.1. Version 1 volumes store 160 bytes, version 2 volumes
 * 168 and accept both. Source: inode.md 3.
 */
import {
  INODE_FMT_V1_BYTES, INODE_FMT_V2_BYTES, INO_FLAG_RETENTION, INO_FLAG_TRUNCATE,
} from '../core/constants.js';
import type { BytePos } from '../core/bytepos.js';
import { readPos, setPos } from '../core/bytepos.js';
import type { Seconds } from '../core/seconds.js';
import { getSeconds, setSeconds } from '../core/seconds.js';
import type { U64 } from '../core/u64.js';
import { LOAD_GAP } from '../core/load_gap.js';
import { anyU64, nextU64, setAnyU64, setU64, toU64, u64 } from '../core/u64.js';
import { ScoutfsError } from '../observe/errors.js';
import { TWO32 } from '../util/bytes.js';

export const S_IFMT = 0o170000;
export const S_IFCHR = 0o020000;
export const S_IFDIR = 0o040000;
export const S_IFREG = 0o100000;
export const S_IFLNK = 0o120000;
const S_ISUID = 0o4000;
export const S_ISGID = 0o2000;
const S_IXGRP = 0o010;

/** Marks an index that has no item of this inode. */
export const NO_SEQ = -1;

/** An inode timestamp, from the clock or set by a caller. */
export interface InodeTime {
  sec: Seconds;
  nsec: number;
}

export class InodeRec {
  ino = 0;
  size: BytePos = 0;
  metaSeq = 0;
  dataSeq = 0;
  /** Version of the contents. Uses all 64 bits, because archive agents can set any value. */
  dataVersion: U64 = 0;
  onlineBlocks = 0;
  offlineBlocks = 0;
  nextReaddirPos = 0;
  nextXattrId = 0;
  version = 0;
  nlink = 0;
  uid = 0;
  gid = 0;
  mode = 0;
  /** (major << 20) | minor */
  rdev = 0;
  flags = 0;
  atimeSec: Seconds = 0;
  atimeNsec = 0;
  ctimeSec: Seconds = 0;
  ctimeNsec = 0;
  mtimeSec: Seconds = 0;
  mtimeNsec = 0;
  crtimeSec: Seconds = 0;
  crtimeNsec = 0;
  projLo = 0;
  projHi = 0;
  /** The majors under which index items exist; NO_SEQ for a new inode. */
  loadedMetaSeq = NO_SEQ;
  loadedDataSeq = NO_SEQ;

  get isDir(): boolean {
    return (this.mode & S_IFMT) === S_IFDIR;
  }

  get isReg(): boolean {
    return (this.mode & S_IFMT) === S_IFREG;
  }

  get isLnk(): boolean {
    return (this.mode & S_IFMT) === S_IFLNK;
  }

  get retained(): boolean {
    return (this.flags & INO_FLAG_RETENTION) !== 0;
  }

  get truncating(): boolean {
    return (this.flags & INO_FLAG_TRUNCATE) !== 0;
  }

  setCtime(t: InodeTime): void {
    this.ctimeSec = t.sec;
    this.ctimeNsec = t.nsec;
  }

  setMtime(t: InodeTime): void {
    this.mtimeSec = t.sec;
    this.mtimeNsec = t.nsec;
  }

  setAtime(t: InodeTime): void {
    this.atimeSec = t.sec;
    this.atimeNsec = t.nsec;
  }

  setCrtime(t: InodeTime): void {
    this.crtimeSec = t.sec;
    this.crtimeNsec = t.nsec;
  }

  /** Whether the data last changed before `load-metadata` restored the volume. */
  predatesLoad(transSeq: number): boolean {
    return transSeq - this.dataSeq >= LOAD_GAP;
  }

  /**
   * Advances the data version; call it before setting `dataSeq`. The version wraps to 1, because 0
   * is for files that never had contents. The first change after a load skips all versions that the
   * file may have had between the dump and the load (core/load_gap.ts).
   */
  newDataVersion(transSeq: number): void {
    const next = this.predatesLoad(transSeq)
      ? toU64(BigInt.asUintN(64, BigInt(this.dataVersion) + BigInt(transSeq - this.dataSeq)))
      : nextU64(this.dataVersion);
    this.dataVersion = next || 1;
  }

  /** Records a namespace or attribute change; also sets mtime if `contents` changed. */
  touch(t: InodeTime, contents: boolean): void {
    this.setCtime(t);
    if (contents) this.setMtime(t);
    this.version += 1;
  }

  /** Applies `keptBits`. @returns whether the mode changed */
  killSuidgid(inGroup: InGroup): boolean {
    const kept = keptBits(this, inGroup);
    if (kept === this.mode) return false;
    this.mode = kept;
    return true;
  }
}

/** Whether the caller is a member of a group. It may read procfs: call it only if needed. */
export type InGroup = (gid: number) => boolean;

/**
 * The mode after an unprivileged caller has modified the file, as from Linux 6.2. Set-uid is
 * cleared. Set-gid stays only if the file is not group-executable and the caller is in its group.
 * Directories keep both.
 */
export function keptBits({ mode, gid }: InodeRec, inGroup: InGroup): number {
  if ((mode & S_IFMT) === S_IFDIR) return mode;
  const keepsSgid = (mode & (S_ISGID | S_IXGRP)) === S_ISGID && inGroup(gid);
  return mode & ~S_ISUID & (keepsSgid ? ~0 : ~S_ISGID);
}

/** Size of inode items that this volume's format writes, in bytes. */
function inodeItemBytes(formatVersion: number): number {
  return formatVersion >= 2 ? INODE_FMT_V2_BYTES : INODE_FMT_V1_BYTES;
}

/**
 * Decodes an inode item at the start of `v`.
 *
 * @param lenBytes the item's value length
 * @throws EIO for lengths that the format version does not know
 */
export function decodeInode(
  v: DataView, lenBytes: number, formatVersion: number, ino: number, r: InodeRec,
): InodeRec {
  if (lenBytes !== INODE_FMT_V1_BYTES &&
      (lenBytes !== INODE_FMT_V2_BYTES || formatVersion < 2)) {
    throw new ScoutfsError('INODE_ITEM_BYTES', 'EIO', {
      message: `inode ${ino}: invalid inode item size of ${lenBytes} bytes`,
    });
  }
  r.ino = ino;
  r.size = readPos(v, 0);
  r.metaSeq = u64(v, 8);
  r.dataSeq = u64(v, 16);
  r.dataVersion = anyU64(v, 24);
  r.onlineBlocks = s64(v, 32);
  r.offlineBlocks = s64(v, 40);
  r.nextReaddirPos = u64(v, 48);
  r.nextXattrId = u64(v, 56);
  r.version = u64(v, 64);
  r.nlink = v.getUint32(72, true);
  r.uid = v.getUint32(76, true);
  r.gid = v.getUint32(80, true);
  r.mode = v.getUint32(84, true);
  r.rdev = v.getUint32(88, true);
  r.flags = v.getUint32(92, true);
  r.atimeSec = getSeconds(v, 96);
  r.atimeNsec = v.getUint32(104, true);
  r.ctimeSec = getSeconds(v, 112);
  r.ctimeNsec = v.getUint32(120, true);
  r.mtimeSec = getSeconds(v, 128);
  r.mtimeNsec = v.getUint32(136, true);
  r.crtimeSec = getSeconds(v, 144);
  r.crtimeNsec = v.getUint32(152, true);
  r.projLo = 0;
  r.projHi = 0;
  if (lenBytes === INODE_FMT_V2_BYTES) {
    r.projLo = v.getUint32(160, true);
    r.projHi = v.getUint32(164, true);
  }
  r.loadedMetaSeq = r.metaSeq;
  r.loadedDataSeq = r.isReg ? r.dataSeq : NO_SEQ;
  return r;
}

/** Encodes the item into the start of `v`. @returns its length in bytes */
export function encodeInode(v: DataView, formatVersion: number, r: InodeRec): number {
  setPos(v, 0, r.size);
  setU64(v, 8, r.metaSeq);
  setU64(v, 16, r.dataSeq);
  setAnyU64(v, 24, r.dataVersion);
  setS64(v, 32, r.onlineBlocks);
  setS64(v, 40, r.offlineBlocks);
  setU64(v, 48, r.nextReaddirPos);
  setU64(v, 56, r.nextXattrId);
  setU64(v, 64, r.version);
  v.setUint32(72, r.nlink, true);
  v.setUint32(76, r.uid, true);
  v.setUint32(80, r.gid, true);
  v.setUint32(84, r.mode, true);
  v.setUint32(88, r.rdev, true);
  v.setUint32(92, r.flags, true);
  setTime(v, 96, r.atimeSec, r.atimeNsec);
  setTime(v, 112, r.ctimeSec, r.ctimeNsec);
  setTime(v, 128, r.mtimeSec, r.mtimeNsec);
  setTime(v, 144, r.crtimeSec, r.crtimeNsec);
  if (formatVersion >= 2) {
    v.setUint32(160, r.projLo, true);
    v.setUint32(164, r.projHi, true);
  }
  return inodeItemBytes(formatVersion);
}

function setTime(v: DataView, o: number, sec: Seconds, nsec: number): void {
  setSeconds(v, o, sec);
  v.setUint32(o + 8, nsec, true);
  v.setUint32(o + 12, 0, true);
}

function s64(v: DataView, o: number): number {
  return v.getInt32(o + 4, true) * TWO32 + v.getUint32(o, true);
}

function setS64(v: DataView, o: number, n: number): void {
  v.setUint32(o, n >>> 0, true);
  v.setInt32(o + 4, Math.floor(n / TWO32), true);
}
