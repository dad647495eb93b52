/**
 * Compares a file's online data with the SHA-256 in its archive record, before the data is first
 * served and before a small file is first changed. Otherwise corruption on the data device would
 * reach readers, and become the next archived version.
 *
 * A unit is a whole segment of up to 8 MiB, or a piece of a larger one.
 *
 * Invariants
 *   - a check changes no data. Which side is right is for an administrator to decide
 *   - a verdict belongs to one data version and its checksums, and a new conflict ends it
 *   - EIO takes two mismatches, the second under a lock that was held throughout
 *   - missing or malformed checksums leave data unchecked, and never fail a read
 *   - no wait for offline data is widened
 *
 * Spec: data.md 14. Reasons: docs/decisions/0076.
 */
import { hash } from 'node:crypto';
import { blocksRoundUp } from '../core/bytepos.js';
import type { LockPtr } from '../core/items.js';
import type { U64 } from '../core/u64.js';
import type { Clock } from '../env/clock.js';
import type { Op } from '../mount/op.js';
import { Wait } from '../mount/op.js';
import { pieceOf } from '../observe/archive/pieces.js';
import type { Segment } from '../observe/archive/record.js';
import type { Counters } from '../observe/counters.js';
import { C } from '../observe/counters.js';
import { DATA_MISMATCH } from '../observe/data_mismatches.js';
import { ScoutfsError, errnoError } from '../observe/errors.js';
import { withTimeout } from '../util/async.js';
import { IntervalSet } from '../util/interval_set.js';
import { lowerBound } from '../util/lower_bound.js';
import { WeightedCache } from '../util/weighted_cache.js';
import type { CurrentRecord, CurrentRecords } from './current_records.js';
import type { DataMismatches } from './data_mismatches.js';
import type { BlockRange } from './exclusive.js';
import { BLOCK_BYTES } from './ext.js';
import type { InodeRec } from './inode_item.js';
import type { LedgerPieces } from './ledger_pieces.js';
import type { ReadMap } from './read_map.js';
import type { Unit, UnitRead, UnitReads } from './unit_reads.js';
import { UNIT_BYTES_MAX } from './unit_reads.js';

const WHOLE_SEGMENT_BYTES_MAX = 8 << 20;
/** A larger file would delay its first change for too long. */
const CHANGED_FILE_BYTES_MAX = 256 << 20;
/** Up to this size, hashing takes less time than a trip to another thread. */
const REPLY_HASH_BYTES_MAX = 64 << 10;
const GOOD_MS = 24 * 3600_000;
const MISMATCH_MS = 60_000;
/** An older error is from a read that nobody has waited for. */
const DEVICE_ERROR_MS = 1000;
const MISMATCHES_FOR_EIO = 2;
/** A file weighs 1, and so do this many separate ranges of good blocks. */
const INTERVALS_PER_WEIGHT = 32;
const CACHE_WEIGHT_MAX = 1 << 16;
/** A reader that has got more of one unit is sequential. No single request is larger. */
const SEQUENTIAL_BLOCKS = 256;
/** A READ that waits for a ledger runs again this often, so that a drain can admit it. */
const LEDGER_POLL_MS = 50;
const SHA256_DIGITS = 64;

export interface DataChecksDeps {
  records: CurrentRecords;
  ledgers: LedgerPieces;
  readMap: ReadMap;
  reads: UnitReads;
  mismatches: DataMismatches;
  counters: Counters;
  clock: Clock;
  /** How many units are hashed ahead of the one in use. */
  unitsAhead: number;
}

/** What is known about one version of a file. */
export interface CheckedFile {
  readonly ino: number;
  readonly dataVersion: U64;
  readonly sinceMs: number;
  /** Null until the first check. */
  record: CurrentRecord | null;
  readonly good: IntervalSet;
  /** By the unit's first block. */
  mismatches: Map<number, Mismatch> | null;
  reads: UnitRead[];
}

/** What a READ has to do with its blocks. */
export interface ReadCheck {
  readonly file: CheckedFile;
  /** If set, the READ covers exactly this unit, and must pass its bytes to `afterRead`. */
  readonly unit: Unit | null;
}

interface Mismatch {
  unit: Unit;
  count: number;
  atMs: number;
  isReported: boolean;
}

/** One run of an operation that needs checked data. */
interface Access {
  op: Op;
  lock: LockPtr;
  inode: InodeRec;
  file: CheckedFile;
  record: CurrentRecord;
  /** Otherwise it precedes a change, and nobody needs the bytes. */
  isRead: boolean;
}

/** Blocks of a segment that have no usable checksum. */
interface Unchecked extends BlockRange {
  sha256: null;
}

export class DataChecks {
  private readonly files = new WeightedCache<number, CheckedFile>(CACHE_WEIGHT_MAX);

  constructor(private readonly d: DataChecksDeps) {}

  /**
   * Returns if online blocks may be read.
   * @param mayDefer the caller can leave the check of a small unit to `afterRead`
   * @returns null if there is nothing to check @throws Wait, EIO
   */
  beforeRead(op: Op, lock: LockPtr, inode: InodeRec, range: BlockRange, mayDefer: boolean):
  ReadCheck | null {
    if (this.isVerifiedStage(lock, inode, range)) return null;

    const access = this.accessOf(op, lock, inode, true);
    if (access === null) return null;

    const { file } = access;
    const unit = mayDefer ? this.smallUnitOf(access, range) : null;
    if (unit !== null) return { file, unit };

    if (!this.require(access, range)) this.d.counters.inc(C.data_unchecked_reads);
    this.d.mismatches.removeGood(inode.ino, access.record.name,
      (offset) => file.good.firstAbsent(offset / BLOCK_BYTES) > offset / BLOCK_BYTES);

    const read = readAt(file, range.last);
    if (read?.state === 'kept' && leadsOn(read, range)) this.startAhead(access, read.unit);
    return { file, unit: null };
  }

  /** Returns if a READ may reply with `image`. @throws Wait, and its next run checks first */
  afterRead({ file, unit }: ReadCheck, image: Uint8Array): void {
    if (unit === null) return;

    this.d.counters.add(C.data_checked_blocks, unit.last + 1 - unit.first);
    if (hash('sha256', image.subarray(0, unit.lenBytes)) !== unit.sha256) {
      this.noteMismatch(file, unit, true);
      throw new Wait(Promise.resolve());
    }
    this.noteGood(file, unit);
  }

  /** Returns if a change may keep the file's blocks up to `last`. @throws Wait, EIO */
  beforeChange(op: Op, lock: LockPtr, inode: InodeRec, last: number): void {
    // A drain would wait for the whole file.
    if (op.duringDrain === true) return;

    const isSmall = inode.size <= CHANGED_FILE_BYTES_MAX;
    if (!isSmall && !this.d.mismatches.has(inode.ino)) return;

    const access = this.accessOf(op, lock, inode, false);
    if (access === null) return;

    const ranges = isSmall ? [{ first: 0, last }] : this.knownMismatches(access, last);
    for (const range of ranges) this.require(access, range);
  }

  /** Fills `image` with blocks that were just checked. @returns false unless all are in memory */
  copy({ file }: ReadCheck, { first, last }: BlockRange, image: Uint8Array): boolean {
    const sources: UnitRead[] = [];
    for (let block = first; block <= last;) {
      const read = readAt(file, block);
      if (read?.state !== 'kept') return false;

      sources.push(read);
      block = read.unit.last + 1;
    }

    for (const read of sources) this.d.reads.copy(read, first, image);
    return true;
  }

  /** Call when blocks get other contents under the same data version. */
  forget(ino: number, { first, last }: BlockRange): void {
    const file = this.files.get(ino);
    if (file === undefined) return;

    const isTouched = (unit: Unit): boolean => unit.first <= last && first <= unit.last;
    file.good.delete(first, last + 1);
    for (const read of file.reads) if (isTouched(read.unit)) this.d.reads.drop(read);
    for (const { unit } of file.mismatches?.values() ?? []) {
      if (isTouched(unit)) file.mismatches?.delete(unit.first);
    }
  }

  /** `forget` for released blocks. */
  noteReleased(inode: InodeRec, range: BlockRange): void {
    this.forget(inode.ino, range);
    if (inode.onlineBlocks > 0) return;

    this.d.mismatches.noteReleased(inode.ino);
    // Without the record, the read after a verified stage is cheaper: see `isVerifiedStage`.
    if (this.files.get(inode.ino) !== undefined) this.reset(inode);
  }

  /** Call after `forget` for staged blocks that the archive manager has checked. */
  noteVerified(inode: InodeRec, range: BlockRange): void {
    // The first block of a listed unit stands for all of it.
    if (this.d.mismatches.recordOf(inode.ino) !== null) return;

    // In a conflict, the agent stages the side that is in doubt.
    const file = this.fileOf(inode);
    if (file.record === null || file.record.keptNr === 0) this.noteGood(file, range);
  }

  lockLost(firstIno: number, nr: number): void {
    this.d.reads.lockLost(firstIno, nr);
  }

  /** Decoding the record would cost more than the rest of a small file's READ. @throws Wait */
  private isVerifiedStage(lock: LockPtr, inode: InodeRec, { first, last }: BlockRange): boolean {
    const file = this.files.get(inode.ino);
    if (file?.record !== null || !this.isCurrent(file, inode)) return false;
    if (file.good.firstAbsent(first) <= last) return false;

    return !this.d.mismatches.has(inode.ino) && !this.d.records.hasConflict(lock, inode.ino);
  }

  /**
   * The unit that a READ can hash in its own buffer, which saves a wait and a second run.
   * @returns null unless it is small, has exactly these blocks, and is unchecked and unsuspected
   */
  private smallUnitOf(access: Access, { first, last }: BlockRange): Unit | null {
    const { file, record } = access;
    if (file.good.firstAbsent(first) > last || file.mismatches !== null) return null;
    if (this.d.mismatches.has(file.ino)) return null;

    const segment = segmentFrom(record, first);
    if (segment === undefined || segment.length > REPLY_HASH_BYTES_MAX) return null;

    const unit = this.unitAt(access, segment, first);
    return unit?.sha256 != null && unit.first === first && unit.last === last ? unit : null;
  }

  /** A change would end the report, and the corruption would be archived without a conflict. */
  private knownMismatches({ file: { ino }, record }: Access, last: number): BlockRange[] {
    const { mismatches } = this.d;
    // An entry that is out of date stays, and must not slow down every later version.
    const unitsMax = mismatches.recordOf(ino) === record.name ? Infinity : 1;
    const blocks = mismatches.offsetsOf(ino).slice(0, unitsMax).map((at) => at / BLOCK_BYTES);
    return blocks.filter((block) => block <= last).map((block) => ({ first: block, last: block }));
  }

  /** @throws Wait */
  private accessOf(op: Op, lock: LockPtr, inode: InodeRec, isRead: boolean): Access | null {
    const record = this.d.records.of(op, lock, inode);
    if (record === null) return null;

    let file = this.fileOf(inode);
    if (file.record !== record && !keepsVerdicts(file.record, record)) file = this.reset(inode);
    // Another mount may have put the kept copy back, which makes a new generation.
    if (file.record?.name !== record.name) file.mismatches = null;
    file.record = record;
    return { op, lock, inode, file, record, isRead };
  }

  private fileOf(inode: InodeRec): CheckedFile {
    const file = this.files.get(inode.ino);
    return file !== undefined && this.isCurrent(file, inode) ? file : this.reset(inode);
  }

  private isCurrent({ dataVersion, sinceMs }: CheckedFile, inode: InodeRec): boolean {
    return dataVersion === inode.dataVersion && this.d.clock.monotonicMs() - sinceMs < GOOD_MS;
  }

  private reset({ ino, dataVersion }: InodeRec): CheckedFile {
    for (const read of this.files.get(ino)?.reads ?? []) this.d.reads.drop(read);
    return this.files.set(ino, { ino, dataVersion, sinceMs: this.d.clock.monotonicMs(),
      record: null, good: new IntervalSet(), mismatches: null, reads: [] });
  }

  private noteGood(file: CheckedFile, { first, last }: BlockRange): void {
    file.good.add(first, last + 1);
    if (file.good.intervals % INTERVALS_PER_WEIGHT === 0 && this.files.get(file.ino) === file) {
      this.files.set(file.ino, file, 1 + file.good.intervals / INTERVALS_PER_WEIGHT);
    }
  }

  /** @returns false if some of the blocks cannot be checked @throws Wait, EIO */
  private require(access: Access, { first, last }: BlockRange): boolean {
    let isChecked = access.record.segments !== null;
    for (let block = access.file.good.firstAbsent(first); block <= last;) {
      const segment = segmentFrom(access.record, block);
      if (segment === undefined || segment.offset > last * BLOCK_BYTES) break;

      const unit = this.unitAt(access, segment, block) ?? this.awaitLedger(access.op, segment);
      const isGood = access.file.good.firstAbsent(unit.first) > unit.last;
      if (!isGood) {
        if (unit.sha256 !== null) this.check(access, unit);
        isChecked = false;
      }
      block = access.file.good.firstAbsent(unit.last + 1);
    }
    return isChecked;
  }

  /** The first unit of a segment that ends at or after `block`. @returns null before `load` */
  private unitAt({ inode }: Access, segment: Segment, block: number): Unit | Unchecked | null {
    let part = segment;
    if (segment.length > WHOLE_SEGMENT_BYTES_MAX) {
      const pieces = this.d.ledgers.get(segment);
      if (pieces === undefined) return null;
      if (pieces === null || !isBlockMultiple(pieces.pieceBytes)) return unchecked(segment);

      const inSegment = Math.max(0, block * BLOCK_BYTES - segment.offset);
      part = pieceOf(segment, pieces, Math.floor(inSegment / pieces.pieceBytes));
    }

    const { offset, length, sha256 } = part;
    const isUsable = offset % BLOCK_BYTES === 0 && length > 0 && length <= UNIT_BYTES_MAX &&
      offset + length <= inode.size && sha256.length === SHA256_DIGITS;
    return isUsable ? { ...blocksOf(part), lenBytes: length, sha256 } : unchecked(part);
  }

  /** @throws Wait, unless a drain waits for the operation and may block the ledger's lock */
  private awaitLedger(op: Op, segment: Segment): Unchecked {
    if (op.duringDrain === true) return unchecked(segment);

    op.unlockAll();
    throw new Wait(withTimeout(this.d.clock, LEDGER_POLL_MS, this.d.ledgers.load(segment)));
  }

  /** Returns only if the unit is partly offline. @throws Wait for its verdict; EIO */
  private check(access: Access, unit: Unit): void {
    const { op, file, record } = access;
    if (this.isPartlyOffline(access, unit)) {
      // Staging has checked it, but in a conflict only against the side that is in doubt.
      const isListed = this.d.mismatches.recordOf(file.ino) === record.name;
      if (record.keptNr === 0 && !isListed) return;
      throw errnoError('EIO', 'it is in doubt, and partly offline; stage or resolve it');
    }

    const mismatch = this.mismatchOf(file, unit);
    if (mismatch !== undefined && mismatch.count >= MISMATCHES_FOR_EIO) {
      if (!mismatch.isReported) this.d.mismatches.note(file.ino, record.name, offsetOf(unit));
      mismatch.isReported = true;
      throw new ScoutfsError(DATA_MISMATCH, 'EIO');
    }

    this.throwDeviceError(file, unit);
    const read = readAt(file, unit.first) ?? this.start(access, unit, false);
    if (!access.isRead && mismatch === undefined) {
      this.startAhead(access, unit);
      // Other mounts get the lock between the units of a file.
      op.unlockAll();
    }
    throw new Wait(read.done);
  }

  /** It is thrown by the operation itself, which may be able to do without the data. */
  private throwDeviceError(file: CheckedFile, unit: Unit): void {
    const failed = file.reads.find((read) => read.error !== null && read.unit.first === unit.first);
    if (failed?.error == null) return;

    file.reads = file.reads.filter((read) => read !== failed);
    if (this.d.clock.monotonicMs() - failed.usedMs < DEVICE_ERROR_MS) throw failed.error;
  }

  private mismatchOf({ mismatches }: CheckedFile, unit: Unit): Mismatch | undefined {
    const mismatch = mismatches?.get(unit.first);
    if (mismatch === undefined || this.d.clock.monotonicMs() - mismatch.atMs < MISMATCH_MS) {
      return mismatch;
    }
    mismatches?.delete(unit.first);
    return undefined;
  }

  private isPartlyOffline({ lock, inode }: Access, unit: Unit): boolean {
    return inode.offlineBlocks > 0 && this.d.readMap.hasOffline(lock, inode.ino, unit);
  }

  /** @throws Wait, EIO */
  private start({ lock, file, isRead }: Access, unit: Unit, isAhead: boolean): UnitRead {
    const { reads, readMap, counters } = this.d;
    const pieces = readMap.pieces(lock, file.ino, unit);
    const read = reads.start(file.ino, unit, pieces, isAhead, ({ hasLostLock }, matches) => {
      counters.add(C.data_checked_blocks, unit.last + 1 - unit.first);
      if (matches) {
        this.noteGood(file, unit);
        file.mismatches?.delete(unit.first);
      } else {
        this.noteMismatch(file, unit, hasLostLock);
      }
      return isRead;
    });
    const isNeeded = ({ state, error }: UnitRead): boolean => state !== 'dropped' || error !== null;
    file.reads = [...file.reads.filter(isNeeded), read];
    return read;
  }

  /**
   * A slow device can take longer than `MISMATCH_MS`, so the earlier one counts at any age.
   * @param isFirst a write may explain it, so it confirms no earlier one
   */
  private noteMismatch(file: CheckedFile, unit: Unit, isFirst: boolean): void {
    file.good.delete(unit.first, unit.last + 1);
    file.mismatches ??= new Map();
    const before = isFirst ? undefined : file.mismatches.get(unit.first);
    file.mismatches.set(unit.first, { unit, count: 1 + (before?.count ?? 0),
      atMs: this.d.clock.monotonicMs(), isReported: false });
  }

  /** Starts the units after `current`. The operation neither waits nor fails for them. */
  private startAhead(access: Access, current: Unit): void {
    const { file, record } = access;
    let block = current.last + 1;
    try {
      for (let left = this.d.unitsAhead; left > 0; left--) {
        const segment = segmentFrom(record, block);
        const unit = segment === undefined ? null : this.unitAt(access, segment, block);
        if (unit?.sha256 == null || this.isPartlyOffline(access, unit)) return;

        block = unit.last + 1;
        const isKnown = file.good.firstAbsent(unit.first) > unit.last ||
          file.mismatches?.has(unit.first) === true || readAt(file, unit.first) !== undefined;
        if (isKnown) continue;
        if (!this.d.reads.hasRoomAhead(unit)) return;

        this.start(access, unit, true);
      }
    } catch {
      // The unit's own read meets the same wait or error.
    }
  }
}

/** Staged blocks were noted without a record, and count unless it has a conflict. */
function keepsVerdicts(before: CurrentRecord | null, now: CurrentRecord): boolean {
  if (before === null) return now.keptNr === 0;

  const checksumsOf = ({ segments }: CurrentRecord): string | undefined =>
    segments?.map(({ offset, sha256 }) => `${offset} ${sha256}`).join();
  return before.keptNr === now.keptNr && checksumsOf(before) === checksumsOf(now);
}

/** Whether this READ shows that the units after its own will be needed. */
function leadsOn({ unit, isAhead, servedBlocks }: UnitRead, { first, last }: BlockRange): boolean {
  if (isAhead && first <= unit.first) return true;

  const isCrossing = Math.floor(servedBlocks / SEQUENTIAL_BLOCKS) !==
    Math.floor((servedBlocks + last + 1 - first) / SEQUENTIAL_BLOCKS);
  return servedBlocks > 0 && isCrossing;
}

function readAt({ reads }: CheckedFile, block: number): UnitRead | undefined {
  return reads.find(({ state, unit }) =>
    state !== 'dropped' && unit.first <= block && block <= unit.last);
}

/** The first segment that has bytes in or after a block. */
function segmentFrom({ segments }: CurrentRecord, block: number): Segment | undefined {
  return segments?.[lowerBound(segments, (s) => s.offset + s.length <= block * BLOCK_BYTES)];
}

function blocksOf({ offset, length }: Segment): BlockRange {
  return { first: Math.floor(offset / BLOCK_BYTES), last: blocksRoundUp(offset + length) - 1 };
}

const unchecked = (segment: Segment): Unchecked => ({ ...blocksOf(segment), sha256: null });
const offsetOf = ({ first }: Unit): number => first * BLOCK_BYTES;
const isBlockMultiple = (bytes: number): boolean => bytes > 0 && bytes % BLOCK_BYTES === 0;
