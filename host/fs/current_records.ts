/**
 * Finds the archive manager's record of a file's current data version, with its checksums.
 *
 * Every read and write asks, and a record's name has an unknown generation, so answers are cached.
 * They need no invalidation when the lock is lost, because the inode shows every change.
 *
 * Invariants
 *   - a new xattr raises `nextXattrId`, so the cached ids include all records that the file has
 *   - a corrupt xattr, record or conflict mark gives no checksums, and never an error
 */
import type { LockPtr } from '../core/items.js';
import type { U64 } from '../core/u64.js';
import type { Op } from '../mount/op.js';
import { endStep } from '../mount/op.js';
import type { RecordId, Segment } from '../observe/archive/record.js';
import {
  CONFLICT, compareRecordIds, decodeConflict, decodeRecord, recordIds, recordName, recordToCheck,
} from '../observe/archive/record.js';
import { ScoutfsError } from '../observe/errors.js';
import { WeightedCache } from '../util/weighted_cache.js';
import type { InodeRec } from './inode_item.js';
import type { NamePos, Xattrs } from './xattr.js';
import { STEP_XATTRS } from './xattr.js';

/** A file with more is not searched. The largest records come with 1,600 other xattrs. */
const XATTRS_MAX = 4096;
/** A file weighs as much as it has segments, and at least 1. */
const CACHE_WEIGHT_MAX = 1 << 16;
const CORRUPTION_CODES = ['XATTR_ITEM', 'ARCHIVE_MALFORMED'];
const CONFLICT_NAME = Buffer.from(CONFLICT);

export interface CurrentRecord {
  /** Of its xattr. */
  readonly name: string;
  /** Null if the record is malformed or inconsistent. */
  readonly segments: readonly Segment[] | null;
  /** The records of this version that a conflict keeps. */
  readonly keptNr: number;
}

interface FileRecords {
  readonly nextXattrId: number;
  /** Latest first. */
  ids: RecordId[];
  /** Where the search for them continues. */
  next: NamePos | null;
  searchedNr: number;
  /** Of the latest record; null until it is needed. */
  latestDataSeq: number | null;
  /** The state of the inode for which `record` was chosen. */
  version: number;
  metaSeq: number;
  dataVersion: U64;
  record: CurrentRecord | null;
}

export class CurrentRecords {
  private readonly files = new WeightedCache<number, FileRecords>(CACHE_WEIGHT_MAX);

  constructor(private readonly xattrs: Xattrs) {}

  /**
   * Whether a record describes the contents, or has done so since the last new xattr. After an
   * fallocate, agents take that of an earlier version with the same data seq. @throws Wait
   */
  mayExist(op: Op, lock: LockPtr, inode: InodeRec): boolean {
    return inode.nextXattrId > 0 && unlessCorrupt(() => this.describes(op, lock, inode)) === true;
  }

  /** @throws Wait */
  of(op: Op, lock: LockPtr, inode: InodeRec): CurrentRecord | null {
    return inode.nextXattrId === 0 ? null : unlessCorrupt(() => this.find(op, lock, inode));
  }

  /** @throws Wait */
  hasConflict(lock: LockPtr, ino: number): boolean {
    return unlessCorrupt(() => this.xattrs.find(lock, ino, CONFLICT_NAME)) !== null;
  }

  private describes(op: Op, lock: LockPtr, inode: InodeRec): boolean {
    const file = this.search(op, lock, inode);
    if (hasVersion(file, inode)) return true;

    // A data seq of the open transaction cannot be raised.
    file.latestDataSeq ??= this.dataSeqOf(lock, inode.ino, file.ids[0]);
    return file.latestDataSeq === inode.dataSeq && inode.dataSeq !== op.transSeq();
  }

  private find(op: Op, lock: LockPtr, inode: InodeRec): CurrentRecord | null {
    const file = this.search(op, lock, inode);
    const { version, metaSeq, dataVersion } = inode;
    if (file.version === version && file.metaSeq === metaSeq && file.dataVersion === dataVersion) {
      return file.record;
    }

    const record = hasVersion(file, inode) ? this.choose(lock, inode, file.ids) : null;
    file.version = version;
    file.metaSeq = metaSeq;
    file.dataVersion = dataVersion;
    file.record = record;
    const segmentsNr = record?.segments?.length ?? 0;
    if (segmentsNr > 1) this.files.set(inode.ino, file, segmentsNr);
    return record;
  }

  /** @throws Wait */
  private search(op: Op, lock: LockPtr, { ino, nextXattrId }: InodeRec): FileRecords {
    let file = this.files.get(ino);
    if (file?.nextXattrId !== nextXattrId) {
      file = { nextXattrId, ids: [], next: { hash: 0, id: 0 }, searchedNr: 0, latestDataSeq: null,
        version: -1, metaSeq: -1, dataVersion: 0, record: null };
      this.files.set(ino, file);
    }

    while (file.next !== null) {
      const step = this.xattrs.names(lock, ino, true, file.next, Infinity, STEP_XATTRS);
      const found = recordIds(Buffer.from(step.bytes).toString('latin1').split('\0'));
      file.ids = [...file.ids, ...found].sort((a, b) => compareRecordIds(b, a));
      file.searchedNr += STEP_XATTRS;
      file.next = step.stoppedEarly === true ? step.next : null;
      if (file.next === null) break;

      if (file.searchedNr >= XATTRS_MAX) {
        file.ids = [];
        file.next = null;
      }
      endStep(op);
    }
    return file;
  }

  /** @returns NaN without a valid record @throws Wait */
  private dataSeqOf(lock: LockPtr, ino: number, id: RecordId | undefined): number {
    if (id === undefined) return NaN;

    const found = this.xattrs.find(lock, ino, Buffer.from(recordName(id)));
    const record = found && unlessCorrupt(() => decodeRecord(id, found.value));
    return Number(record?.dataSeq ?? NaN);
  }

  /** @throws Wait */
  private choose(lock: LockPtr, { ino, dataVersion }: InodeRec, ids: readonly RecordId[]):
  CurrentRecord | null {
    const version = BigInt(dataVersion);
    const values = new Map<RecordId, Uint8Array>();
    for (const id of ids.filter((each) => each.version === version)) {
      const found = this.xattrs.find(lock, ino, Buffer.from(recordName(id)));
      if (found !== null) values.set(id, found.value);
    }

    const existing = [...values.keys()];
    const conflict = this.xattrs.find(lock, ino, CONFLICT_NAME);
    const kept = conflict === null ? []
      : unlessCorrupt(() => decodeConflict(conflict.value).kept);
    const id = recordToCheck(existing, version, kept ?? []);
    const value = id && values.get(id);
    if (id === undefined || value === undefined) return null;

    const record = kept && unlessCorrupt(() => decodeRecord(id, value));
    return {
      name: recordName(id),
      segments: record === null || record.inconsistentMs !== undefined ? null : record.segments,
      keptNr: existing.filter((each) => kept?.includes(recordName(each))).length,
    };
  }
}

function hasVersion({ ids }: FileRecords, { dataVersion }: InodeRec): boolean {
  return ids.length > 0 && ids.some(({ version }) => version === BigInt(dataVersion));
}

function unlessCorrupt<T>(read: () => T): T | null {
  try {
    return read();
  } catch (e) {
    if (e instanceof ScoutfsError && CORRUPTION_CODES.includes(e.code)) return null;
    throw e;
  }
}
