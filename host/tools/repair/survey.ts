/**
 * Runs the walk of `check` over the settled trees, and keeps what a repair needs from it: the
 * unreadable leaves, the inodes with findings, and the items that lack their partners.
 *
 * Unlike in a check, the cross checks also run for inodes in unreadable leaves, because their
 * mismatches say what is missing. Memory grows with the damage, not with the volume: the ledger
 * has enough partitions that the second walk remembers little besides the mismatches.
 */
import { BTREE_VALUE_ALIGN, DATA_DEV_START_BLKNO, DATA_EXTENT_TYPE, FS_ZONE, INODE_TYPE,
  SEF_UNWRITTEN, XATTR_TYPE } from '../../core/format.js';
import { ScoutfsError } from '../../observe/errors.js';
import { DataMap } from '../check/data_map.js';
import { ITEM_BYTES } from '../check/btree.js';
import type { Context } from '../check/context.js';
import type { Child, TreeCursor } from '../check/cursor.js';
import { checkFs } from '../check/fs.js';
import { KEY_FOURTH, bytesAt, num, typeOf, zoneOf } from '../check/keys.js';
import { Ledger, partitionBitsFor } from '../check/ledger.js';
import type { Mismatch } from '../check/ledger.js';
import type { LogTree } from '../check/logs.js';
import { reportMismatches } from '../check/mismatch.js';
import { Reporter } from '../check/report.js';
import type { Finding, FindingId, Where } from '../check/report.js';
import { checkAccounting, walkVolume } from '../check/walk.js';
import type { Walk } from '../check/walk.js';
import type { Edits } from './edits.js';
import { rangesOf } from './gaps.js';
import type { Trees } from './trees.js';

const FINDINGS_MAX = 1000;

export type BlockRange = readonly [first: number, last: number];

/** Notes the inodes of all findings, including those that are not kept. */
class InodeReporter extends Reporter {
  /** Inodes with an xattr item that the walk had to skip. */
  readonly lostXattrs = new Set<number>();
  readonly badBlocks: Finding[] = [];

  constructor(private readonly dirty: Set<number>) {
    super(FINDINGS_MAX);
  }

  override finding(id: FindingId, message: string, where: Where = {}): void {
    super.finding(id, message, where);
    if (/^CHK_(BLOCK|REF)_/.test(id) && this.badBlocks.length < FINDINGS_MAX) {
      this.badBlocks.push({ id, message, ...where });
    }
    const [zone, first = 0, type] = where.key?.split('.').map(Number) ?? [];
    const ino = where.ino ?? (zone === FS_ZONE ? first : 0);
    if (ino === 0 || !Number.isSafeInteger(ino)) return;
    this.dirty.add(ino);
    if (where.blkno !== undefined && type === XATTR_TYPE) this.lostXattrs.add(ino);
  }
}

export class Survey {
  readonly badLeaves: { child: Child; log: LogTree | null }[] = [];
  readonly report: InodeReporter;
  readonly walk: Walk;
  /** Data blocks that hold file data, without those that a sync log is about to write. */
  readonly written: DataMap;
  /** The greatest numbers in the items. */
  readonly most = { seq: 0, fsSeq: 0, ino: 0, dataBlkno: 0 };
  /** Space that the items take in leaves. */
  itemBytes = 0;
  private readonly mapped: DataMap;
  private readonly clashes: BlockRange[] = [];
  private readonly ctx: Context;

  constructor(private readonly trees: Trees, private readonly edits: Edits,
    private readonly onProgress?: (done: number, total: number) => void,
    onItem?: (c: TreeCursor) => void) {
    const { sb, memory, owners } = trees;
    this.report = new InodeReporter(edits.dirty);
    this.mapped = new DataMap(sb.totalDataBlocks, memory);
    this.written = new DataMap(sb.totalDataBlocks, memory);
    const bits = partitionBitsFor(owners.usedBlocks + trees.adopted.size, memory);
    this.ctx = trees.context({
      onGap: (child, log) => { if (child.level === 0) this.badLeaves.push({ child, log }); },
      onItem: (c) => {
        this.item(c);
        onItem?.(c);
      },
    }, {
      report: this.report, memory, onProgress, ledger: new Ledger(memory, bits, Infinity),
      data: new DataMap(sb.totalDataBlocks, memory),
    });
    this.walk = walkVolume(this.ctx);
    checkAccounting(this.ctx, this.walk);
    for (const ino of this.walk.fs.leaked) edits.dirty.add(ino);
  }

  /** Data blocks that are mapped or free. */
  get accounted(): DataMap {
    return this.ctx.data;
  }

  /** What to show the user: where blocks are unreadable, the rest only follows from that. */
  get damage(): Finding[] {
    const { bypassed, scannedAtSeq } = this.trees;
    const causes = [...bypassed, ...this.report.badBlocks.filter((f) =>
      !bypassed.some((b) => b.message === f.message))];
    return causes.length > 0 || scannedAtSeq !== null ? causes : this.report.findings;
  }

  /**
   * Walks the items a second time, if there is something to identify. Marks the owners of
   * `contested` data blocks, and of those that are mapped twice, as dirty.
   * @throws CHECK_MEMORY (ENOMEM)
   */
  identify(contested: readonly BlockRange[]): Mismatch[] {
    const { ledger } = this.ctx;
    const ranges = rangesOf([...this.clashes,
      ...contested.filter(([first, last]) => this.mapped.hasAny(first, last - first + 1))]);
    if (!ledger.uneven && ranges.all.length === 0) return [];
    const onItem = ({ view: v, keyOff: k, valOff }: TreeCursor): void => {
      if (zoneOf(v, k) !== FS_ZONE || typeOf(v, k) !== DATA_EXTENT_TYPE) return;
      const blkno = num(v, valOff);
      if (blkno !== 0 && ranges.overlaps(blkno, blkno + num(v, k + 16) - 1)) {
        this.edits.dirty.add(num(v, k));
      }
    };
    // The items alone are faster, but mismatches elsewhere must be named if they are all there is.
    const isOnlyEvidence = this.report.findings.length === 0;
    // The repair rewrites all srch entries.
    ledger.startCollecting(!isOnlyEvidence);
    const ctx = this.trees.context({ onItem }, { ledger, onProgress: this.onProgress });
    if (isOnlyEvidence) walkVolume(ctx);
    else checkFs(ctx, this.trees.logs, this.walk.inputSeq);
    if (isOnlyEvidence) reportMismatches(this.ctx, ledger, new Set(this.walk.fs.leaked));
    if (ledger.truncated) {
      throw new ScoutfsError('CHECK_MEMORY', 'ENOMEM', {
        message: 'the damage is too extensive for the memory of this host; use a larger host',
      });
    }
    return ledger.mismatches();
  }

  private item(c: TreeCursor): void {
    const { view: v, keyOff: k, valOff: o, valLen, seq } = c;
    const { most } = this;
    this.itemBytes += ITEM_BYTES + Math.ceil(valLen / BTREE_VALUE_ALIGN) * BTREE_VALUE_ALIGN;
    if (seq > most.seq) most.seq = seq;
    if (seq > most.fsSeq && c.spec.root === this.trees.sb.fsRoot) most.fsSeq = seq;
    if (zoneOf(v, k) !== FS_ZONE) return;
    const type = typeOf(v, k);
    most.ino = num(v, k);
    if (type === INODE_TYPE) most.seq = Math.max(most.seq, num(v, o + 8), num(v, o + 16));
    else if (type === DATA_EXTENT_TYPE) this.extent(num(v, o), num(v, k + 16), v.getUint8(o + 8));
    else if (type === XATTR_TYPE && v.getUint8(k + KEY_FOURTH) === 0) {
      this.edits.count(bytesAt(v, o, valLen), 1n);
    }
  }

  private extent(blkno: number, len: number, flags: number): void {
    if (blkno < DATA_DEV_START_BLKNO || blkno + len > this.mapped.totalBlocks) return;
    this.most.dataBlkno = Math.max(this.most.dataBlkno, blkno + len - 1);
    if (this.mapped.mark(blkno, len) !== -1) this.clashes.push([blkno, blkno + len - 1]);
    if ((flags & SEF_UNWRITTEN) !== 0) return;
    this.written.markExcept(blkno, len, this.trees.replayed?.pending);
  }
}
