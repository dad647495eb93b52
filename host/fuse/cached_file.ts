/**
 * What the kernel believes about one file: its size, its pages and their writeback.
 *
 * This class only records. `page_cache.ts`, `size_growth.ts` and `eof_reads.ts` act on the record.
 * A reply takes effect when its caller next runs, so the kernel's size is known only as
 * `sizeMin` <= size <= `sizeMax`:
 *
 *   event                        sizeMin                         sizeMax
 *   attribute reply with s       at most s (it may be ignored)   at least s
 *   SETATTR reply with s         s                               at least s; s at the next WRITE
 *   WRITE reply, ending at s     at least s once it returned     at least s
 *   STORE or FALLOCATE up to s   at least s                      at least s
 *   READ reply with EOF at s     at most s                       unchanged
 *   probe that finds s           at most s                       s, or a size sent since
 *
 * A page is in one or more of these sets, which may be larger than the truth but never smaller:
 *
 *   set        the page                      enters when                 leaves when
 *   pages      is cached                     READ, STORE, buffered WRITE it is dropped
 *   padded     has zeros past an old EOF     filled across EOF           it is dropped
 *   mappable   can outlast a direct WRITE    cached while open O_RDWR    dropped by WRITE or drain
 *   refilled   may lack a buffered WRITE     READ after any drop         a buffered WRITE completes
 *   inTransit  may have writeback under way  dropped before Linux 6.16   it is filled again
 *
 * Before Linux 6.16 the kernel drops a dirty page once it has copied it, and the copy can arrive
 * after a write(2) to the same bytes. Such bytes (`newer`) are left out of it. Filling the page
 * again waits for all copies. Reasons: docs/decisions/0015 and 0024.
 */
import type { BytePos } from '../core/bytepos.js';
import { addPos, maxPos, minPos } from '../core/bytepos.js';
import type { Attr, WriteIn } from '../fs/vfs.js';
import { assert } from '../observe/errors.js';
import type { Caller } from './caller_returns.js';
import type { KernelFeatures } from './kernel_features.js';
import type { Range } from './ranges.js';
import {
  NONE, PAGE_BYTES, WHOLE_FILE, add, bytesOf, intersect, merge, overlaps, pagesOf, remove,
  subtract, touches,
} from './ranges.js';

/** Limit on ranges in a set of pages. Beyond it, ranges are merged across their gaps. */
const RANGES_MAX = 64;
/** The limit for late writeback, which is only briefly late; the lowest bytes are forgotten. */
const LATE_RANGES_MAX = 256;
/** Dropping the pages of one WRITE takes about as long as reading this much. */
const CLEAN_COST_BYTES = 256 << 10;
/** Bounds on such drops before all pages go. `pages` can be far larger than the host's memory. */
const CLEANS_MIN = 256;
const CLEANS_MAX = 65_536;
/** A fill shows that the cache is in use, and so cancels this many of them. */
const CLEANS_PER_FILL = 64;
/** Cache hits are invisible. If the pages return after a drop, the next one waits longer. */
const CLEANS_GROWTH = 8;

/** A truncate whose thread sends no further request is presumed to have returned after this. */
const TRUNCATE_RETURN_MS = 2000;

/** A notification that waits for the pages of its range. */
export interface InFlight extends Range {
  /** Ranges of the requests that ran because they blocked it. Their pages are cached again. */
  readonly noted: Range[];
  /** The notification has taken so long that a request must have locked one of its pages. */
  blocked: boolean;
}

/**
 * A change in progress. READs that would fill the pages of its range wait for it, and
 *   write     so do replies that would raise the size
 *   store     so do those replies, local changes and O_RDWR opens
 *   shrink    so do direct WRITEs
 *   buffered  nothing else: it is a parked buffered WRITE, whose data a process may have seen
 */
export interface Hold extends Range {
  readonly kind: 'write' | 'store' | 'shrink' | 'buffered';
  readonly done: Promise<void>;
  release(): void;
}

/** Most nodes have only these, and a mount can have very many. */
type SavedAttributes =
  [sizeMin: BytePos, sizeMax: BytePos, mode: number, uid: number, gid: number, nlink: number];

/** For a file that is open, or whose last change may not have returned. */
interface SavedUse {
  rdwrHandles: number;
  truncateTid: number | null;
  maxAfterTruncate: BytePos | null;
  minAfterWrite: BytePos;
  writerTid: number;
  mayHoldBack: boolean;
  ranges: [name: (typeof RANGE_SETS)[number], ranges: Range[]][];
}

const RANGE_SETS = ['pages', 'padded', 'mappable', 'refilled', 'inTransit', 'newer'] as const;

export class CachedFile {
  /** Infinity until the first reply, with which the kernel creates the inode. */
  sizeMin: BytePos = Infinity;
  sizeMax: BytePos = 0;
  /** Another mount or an ioctl may have changed the size since it was compared with `sizeMin`. */
  mayHaveGrown = false;
  rdwrHandles = 0;
  pages: readonly Range[] = NONE;
  /** Counts fills, except those that a notification in flight drops again. */
  fills = 0;
  /** Counts local changes of the contents or the size, other than writeback. */
  changes = 0;
  inFlight: readonly InFlight[] = NONE;
  holds: readonly Hold[] = NONE;
  /** Notifications that can outlive their request and its lock. A drain waits for them. */
  detached: readonly Promise<void>[] = NONE;
  /** The last truncate, until it is known to have returned. Invisible threads are 0. */
  truncate: { readonly tid: number; readonly repliedMs: number } | null = null;
  /** Writeback or a truncate has run since the last drain, so the kernel may hold back a copy. */
  mayHoldBack = false;
  /** The caller of the last reply with new permissions, until it has applied them. */
  permissionsCaller: Caller | null = null;
  /** The lowest size that a caller has applied since the kernel's size could last be larger. */
  lowestApplied: BytePos = Infinity;
  /** Writeback has run since the file's mapped pages were last made durable. */
  wasWrittenBack = false;
  /** `sizeMax` once the last truncate has returned, or the current probe; null without one. */
  private maxAfterTruncate: BytePos | null = null;
  private maxAfterProbe: BytePos | null = null;
  /** `sizeMin` once the last write(2) has returned, and its thread. */
  private minAfterWrite: BytePos = 0;
  private writerTid = 0;
  /** From the last attribute reply. */
  private mode = 0;
  private uid = 0;
  private gid = 0;
  private nlink = 0;
  private padded: readonly Range[] = NONE;
  private mappable: readonly Range[] = NONE;
  private refilled: readonly Range[] = NONE;
  private everDropped = false;
  /** WRITEs that have dropped their own pages, less those that fills have cancelled. */
  private cleans = 0;
  /** Grows with each drop of all pages, while the file stays open read-write. */
  private cleansMin = CLEANS_MIN;
  private inTransit: readonly Range[] = NONE;
  private newer: readonly Range[] = NONE;

  // --- restart ----------------------------------------------------------------

  save(isOpen: boolean): [SavedAttributes, SavedUse | null] {
    const attributes: SavedAttributes =
      [this.sizeMin, this.sizeMax, this.mode, this.uid, this.gid, this.nlink];
    if (!isOpen && this.truncate === null && this.pages.length === 0) return [attributes, null];

    // A range can be a hold, which has further properties.
    const ranges: SavedUse['ranges'] =
      RANGE_SETS.map((name) => [name, this[name].map(({ start, end }) => ({ start, end }))]);
    const { rdwrHandles, maxAfterTruncate, minAfterWrite, writerTid, mayHoldBack } = this;
    return [attributes, {
      rdwrHandles, maxAfterTruncate, minAfterWrite, writerTid, mayHoldBack, ranges,
      truncateTid: this.truncate?.tid ?? null,
    }];
  }

  /** The file's lock has been released, so other mounts may have changed it. */
  restore(attributes: SavedAttributes, use: SavedUse | null, nowMs: number): void {
    [this.sizeMin, this.sizeMax, this.mode, this.uid, this.gid, this.nlink] = attributes;
    this.mayHaveGrown = true;
    this.everDropped = true;
    if (use === null) return;

    this.rdwrHandles = use.rdwrHandles;
    this.truncate = use.truncateTid === null ? null : { tid: use.truncateTid, repliedMs: nowMs };
    this.maxAfterTruncate = use.maxAfterTruncate;
    this.minAfterWrite = use.minAfterWrite;
    this.writerTid = use.writerTid;
    this.mayHoldBack = use.mayHoldBack;
    for (const [name, ranges] of use.ranges) this[name] = ranges;
  }

  // --- size -------------------------------------------------------------------

  /** Records an attribute reply. */
  noteAttr(attr: Attr): void {
    ({ mode: this.mode, uid: this.uid, gid: this.gid, nlink: this.nlink } = attr);
    this.mayRaise(attr.size);
    this.mayLower(attr.size);
  }

  /** Call before `noteAttr`. @returns whether the reply brings new permissions */
  notePermissions(attr: Attr, { pid, unique }: Caller): boolean {
    if (this.hasPermissionsOf(attr)) return false;
    this.permissionsCaller = { pid, unique };
    return true;
  }

  /** The kernel may have ignored the last reply. */
  forgetPermissions(): void {
    this.mode = 0;
  }

  /** Whether the kernel can do without these attributes for permission checks and link(2). */
  hasAccessOf(attr: Attr): boolean {
    return this.hasPermissionsOf(attr) && this.nlink >= attr.nlink;
  }

  hasPermissionsOf({ mode, uid, gid }: Pick<Attr, 'mode' | 'uid' | 'gid'>): boolean {
    return this.mode === mode && this.uid === uid && this.gid === gid;
  }

  /** Whether the last truncate may not have returned. */
  isTruncating(nowMs: number): boolean {
    return this.truncate !== null && nowMs - this.truncate.repliedMs < TRUNCATE_RETURN_MS;
  }

  /** Records a SETATTR reply, which the kernel never ignores. */
  noteSetattr(size: BytePos, truncate: CachedFile['truncate']): void {
    this.truncate = truncate;
    if (truncate !== null) this.maxAfterTruncate = size;
    if (truncate !== null && this.rdwrHandles > 0) this.mayHoldBack = true;
    this.raise(size);
    this.mayLower(size);
  }

  /** Records that the kernel has at least this size before it applies any further reply. */
  raise(size: BytePos): void {
    this.mayRaise(size);
    this.sizeMin = maxPos(this.sizeMin, size);
  }

  mayRaise(size: BytePos): void {
    this.sizeMax = maxPos(this.sizeMax, size);
    if (this.maxAfterTruncate !== null) this.maxAfterTruncate = maxPos(this.maxAfterTruncate, size);
    if (this.maxAfterProbe !== null) this.maxAfterProbe = maxPos(this.maxAfterProbe, size);
  }

  mayLower(size: BytePos): void {
    this.sizeMin = minPos(this.sizeMin, size);
    this.minAfterWrite = minPos(this.minAfterWrite, size);
    this.assertBounds();
  }

  /** The kernel's inode lock serializes writes and truncates, so the last truncate has returned. */
  beginWrite(): void {
    this.sizeMax = this.maxAfterTruncate ?? this.sizeMax;
    this.maxAfterTruncate = this.truncate = null;
    this.assertBounds();
  }

  /** Records a WRITE reply. The kernel uses its own offset, even for an append. */
  endWrite(tid: number, { offset, buffered }: WriteIn, lenBytes: number): void {
    if (buffered === true) this.refilled = NONE;
    if (lenBytes === 0) return;
    this.minAfterWrite = maxPos(this.minAfterWrite, addPos(offset, lenBytes));
    this.mayRaise(this.minAfterWrite);
    this.writerTid = tid;
  }

  isRaisedByWrite(size: BytePos): boolean {
    return this.minAfterWrite >= size;
  }

  /** Records that a thread is outside write(2) and truncate(2); by default, that all are. */
  noteReturned(tid?: number): void {
    if (tid === 0) return;
    if (tid === undefined || tid === this.writerTid) this.raise(this.minAfterWrite);
    if (tid === undefined || tid === this.truncate?.tid) this.truncate = null;
  }

  beginProbe(fileSize: BytePos): void {
    assert(this.maxAfterProbe === null, 'one size probe per file');
    this.maxAfterProbe = fileSize;
  }

  /** @param seen the kernel's size; null if it is unknown or about to change */
  endProbe(seen: BytePos | null): void {
    assert(this.maxAfterProbe !== null, 'a size probe is in progress');
    if (seen !== null) {
      this.sizeMax = maxPos(seen, this.maxAfterProbe);
      this.mayLower(seen);
    }
    this.maxAfterProbe = null;
  }

  private assertBounds(): void {
    assert(this.sizeMin <= this.sizeMax || this.sizeMin === Infinity, 'sizeMin <= sizeMax');
  }

  // --- pages ------------------------------------------------------------------

  /** Counts an O_RDWR handle. Pages can be dirty from the first open to the last close. */
  countRdwr(step: 1 | -1, kernel: KernelFeatures): void {
    this.rdwrHandles += step;
    assert(this.rdwrHandles >= 0, 'no more O_RDWR handles are released than were opened');
    if (this.rdwrHandles === 0) this.cleansMin = CLEANS_MIN;
    if (this.rdwrHandles !== (step > 0 ? 1 : 0) || !kernel.dropsPagesAfterDirectWrite) return;
    this.mappable = step > 0 && this.pages.length > 0 ? [WHOLE_FILE] : NONE;
  }

  /** Writes and writeback in transit keep their handle open, so none is left. */
  noteClosed(): void {
    this.noteReturned();
    this.inTransit = this.newer = NONE;
  }

  /**
   * Records that the kernel caches the pages of `range`, at the latest once it has read the reply.
   * @param dataBytes the amount of file data in the range, if it contains EOF
   * @param admitted the request runs for a notification, which drops these pages again
   */
  fill(range: Range, kernel: KernelFeatures, dataBytes = Infinity, admitted = false): void {
    assert(range.start % PAGE_BYTES === 0, 'whole pages are filled');
    if (range.end <= range.start) return;
    const start = range.start + Math.floor(dataBytes / PAGE_BYTES) * PAGE_BYTES;
    if (start < range.end) this.padded = add(this.padded, { ...range, start }, RANGES_MAX);
    this.pages = add(this.pages, range, RANGES_MAX);
    if (!admitted) this.fills += 1;
    this.cleans = Math.max(0, this.cleans - CLEANS_PER_FILL);
    if (this.mayOutlast(kernel)) this.mappable = add(this.mappable, range, RANGES_MAX);
    if (!overlaps(this.inTransit, range)) return;
    this.inTransit = remove(this.inTransit, range, LATE_RANGES_MAX);
    this.newer = subtract(this.newer, [range]);
  }

  /** Records a READ that may replace a page into which a buffered write(2) has just copied. */
  noteRefill(range: Range): void {
    if (this.everDropped) this.refilled = add(this.refilled, range, RANGES_MAX);
  }

  /** The pages that the kernel cannot be relied on to drop for this write(2); null if none. */
  outdatedBy({ append, offset, data }: WriteIn, kernel: KernelFeatures): Range | null {
    if (this.mayOutlast(kernel)) return append ? WHOLE_FILE : pagesOf(offset, data.length);
    return this.padded.find((p) => append || touches(p, pagesOf(offset, data.length))) ?? null;
  }

  /** Whether no page of `range` can overwrite a direct WRITE or hide it behind padding. */
  isClean(range: Range): boolean {
    return !this.isMappable(range) && !overlaps(this.padded, range);
  }

  isMappable(range: Range): boolean {
    return overlaps(this.mappable, range);
  }

  /**
   * Counts a WRITE that must drop the pages of `range`.
   * @returns what it drops: all pages, once single drops have cost as much as reading them again
   */
  countClean(range: Range): Range {
    const cachedBytes = this.pages.reduce((sum, { start, end }) => sum + end - start, 0);
    const cleansMax = Math.max(cachedBytes / CLEAN_COST_BYTES, this.cleansMin);
    this.cleans += 1;
    if (this.cleans < Math.min(cleansMax, CLEANS_MAX)) return range;

    this.cleansMin = this.cleans * CLEANS_GROWTH;
    this.cleans = 0;
    return WHOLE_FILE;
  }

  /** Records that the pages of a hold were dropped. */
  noteCleaned(hold: Hold): void {
    assert(this.holds.includes(hold), 'no READ has filled the cleaned pages');
    this.mappable = remove(this.mappable, hold, RANGES_MAX);
    this.padded = remove(this.padded, hold, RANGES_MAX);
  }

  /** Records that the pages of `range` were dropped and not filled again. */
  noteDropped(range: Range): void {
    this.pages = remove(this.pages, range, RANGES_MAX);
    this.padded = remove(this.padded, range, RANGES_MAX);
  }

  /** After a drain, a reply may bring another mount's size, and the kernel then drops all pages. */
  beginDrain(): void {
    this.lowestApplied = Infinity;
    this.everDropped = true;
  }

  /** Records that a drain has written back and dropped all pages. */
  noteUnmapped(): void {
    this.mappable = NONE;
  }

  /** Records that no page is left, and that none can arrive under the old lock. */
  noteDrained(): void {
    assert(this.detached.length === 0, 'no notification outlasts a drain');
    this.pages = this.padded = this.mappable = NONE;
  }

  beginNotification({ start, end }: Range): InFlight {
    // A new object, because the same range can be in flight twice.
    const mine: InFlight = { start, end, noted: [], blocked: false };
    this.inFlight = [...this.inFlight, mine];
    this.everDropped = true;
    return mine;
  }

  /** An admitted READ has filled nothing. Dropping its pages would admit READs further ahead. */
  noteFailedRead({ start, end }: Range): void {
    for (const { noted } of this.inFlight) {
      const at = noted.findLastIndex((range) => range.start === start && range.end === end);
      if (at >= 0) noted.splice(at, 1);
    }
  }

  endNotification(mine: InFlight): void {
    assert(this.inFlight.includes(mine), 'a notification ends once');
    this.inFlight = this.inFlight.filter((f) => f !== mine);
  }

  hold(kind: Hold['kind'], range: Range = { start: 0, end: 0 }): Hold {
    assert(kind !== 'store' || this.heldBy('store') === null, 'one STORE at a time');
    const { promise: done, resolve }: PromiseWithResolvers<void> = Promise.withResolvers();
    const hold: Hold = { start: range.start, end: range.end, kind, done, release: () => {
      this.holds = this.holds.filter((h) => h !== hold);
      resolve();
    } };
    this.holds = [...this.holds, hold];
    return hold;
  }

  /** The end of a hold of this kind; null if there is none. */
  heldBy(kind: Hold['kind']): Promise<void> | null {
    return this.holds.length === 0 ? null : this.holds.find((h) => h.kind === kind)?.done ?? null;
  }

  /** Mapped pages survive a direct WRITE, and all do if the kernel drops none after it. */
  private mayOutlast(kernel: KernelFeatures): boolean {
    return this.rdwrHandles > 0 || !kernel.dropsPagesAfterDirectWrite;
  }

  // --- writeback --------------------------------------------------------------

  /** Records that copies of these pages may still arrive. `replaced`: the bytes that change. */
  noteInTransit(pages: Range, replaced?: Range): void {
    this.inTransit = add(this.inTransit, pages, LATE_RANGES_MAX);
    if (replaced !== undefined) this.noteNewer(replaced);
  }

  /** The pages of `range` that may lack a buffered WRITE's data. Their writeback cannot undo it. */
  markStale(range: Range): readonly Range[] {
    const stale = intersect(this.refilled, range).flatMap((r) => intersect(this.mappable, r));
    for (const pages of stale) this.noteInTransit(pages);
    return stale;
  }

  /** Call in the tick of a write(2). Offsets above 2^53 are inexact and are not tracked. */
  noteWritten(offset: BytePos, lenBytes: number): void {
    this.changes += 1;
    if (this.inTransit.length === 0) return;
    const bytes = bytesOf(offset, lenBytes);
    if (!overlaps(this.inTransit, bytes) || bytes.end > Number.MAX_SAFE_INTEGER) return;
    this.noteNewer(bytes);
  }

  private noteNewer(bytes: Range): void {
    this.newer = merge([...this.newer, bytes]).slice(-LATE_RANGES_MAX);
  }

  /** The parts of a writeback that may still be applied; null if all of it may. */
  partsOf(copy: Range): readonly Range[] | null {
    return overlaps(this.newer, copy) ? subtract([copy], this.newer) : null;
  }
}
