/**
 * Settles which blocks make up the file system, before any leaf is read.
 *
 * A walk of the parents and allocators gives the owner of every metadata block. The live leaves
 * below a lost parent or a lost `logs_root` are then exactly the valid leaves that are neither free
 * nor referenced. They need not be assigned to a tree, because the greatest seq wins in any tree.
 * That conclusion holds only if all free space is known; otherwise old copies look the same.
 */
import { BLOCK_MAGIC_ALLOC_LIST, FS_ZONE, LOG_TREES_FINALIZED, LogTrees, META_DEV_START_BLKNO }
  from '../../core/format.js';
import type { BtreeRoot, SuperBlock } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { assert } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import { DataMap } from '../check/data_map.js';
import type { MetaMap, Place } from '../check/accounting.js';
import { checkAllocRoot } from '../check/alloc.js';
import type { Block } from '../check/blocks.js';
import type { Context, ItemWalk } from '../check/context.js';
import { itemTree } from '../check/forest.js';
import type { LogTree } from '../check/logs.js';
import type { MemoryBudget } from '../check/memory.js';
import { Reporter } from '../check/report.js';
import type { Finding } from '../check/report.js';
import { BlockSet } from '../check/table.js';
import { walkContext, walkVolume } from '../check/walk.js';
import type { WalkOptions } from '../check/walk.js';
import { nextId, previousId, rangeOfChild, rangesOf } from './gaps.js';
import type { Gap } from './gaps.js';
import { Leaves } from './leaves.js';
import { ambiguous } from './losses.js';
import { RootFinder } from './roots.js';
import type { Roots } from './roots.js';
import type { Found, Scanner } from './scan.js';
import type { Replayed } from './sync_log/replayed.js';
import { zoneOfId } from './version.js';

const FINDINGS_MAX = 10000;
/** Below a bad block in one of these places, free blocks or merged leaves have no owner. */
const HIDES_FREE: readonly Place[] =
  ['a block list', 'the log merge tree', 'the srch tree', 'a log tree being freed'];

interface BadParent extends Gap {
  blkno: number;
}

/** The trees of a damaged volume. */
export class Trees {
  logs: LogTree[] = [];
  /** Live leaves without a parent, in chains of ascending keys. */
  readonly leaves: Leaves[] = [];
  /** The block numbers of `leaves`. */
  readonly adopted: BlockSet;
  /** What is still missing below bad parents. */
  gaps: Gap[] = [];
  /** The owners of the metadata blocks. */
  owners!: MetaMap;
  /** The data blocks that readable allocators list as free. */
  freeData!: DataMap;
  /** Set if roots were chosen by a scan: the greatest item seq in the fs tree. */
  scannedAtSeq: number | null = null;
  /** Some of the leaves that were written after the chosen roots cannot be read. */
  hasLateGaps = false;
  /** Damage in blocks that later walks no longer reach. */
  readonly bypassed: Finding[] = [];
  /** Set if `logs` includes sync logs. */
  replayed: Replayed | undefined;
  private badParents: BadParent[] = [];
  private isFreeKnown = false;
  private isAdopting = false;
  private readonly pool: Block[] = [];

  /** @param roots what a scan found, if `sb` was made from them */
  constructor(readonly meta: Device, public sb: SuperBlock, readonly scanner: Scanner,
    readonly memory: MemoryBudget, roots: Roots | null) {
    this.adopted = new BlockSet(memory);
    const lostLogs = this.walkParents(roots);
    if (lostLogs === null) {
      this.adoptChildren();
      return;
    }
    this.bypassed.push(...lostLogs);
    if (this.adoptLogs()) return;
    const found = new RootFinder(scanner, sb.totalMetaBlocks, memory).find(sb);
    this.sb = { ...sb, logsRoot: found.logsRoot };
    this.walkParents(found);
    this.adoptChildren();
    for (const root of found.lateRoots) this.addLateGaps(root);
  }

  /** The state for a walk of these trees. */
  context(items: ItemWalk = {}, o: WalkOptions = {}): Context {
    const { replayed } = this;
    return walkContext(replayed?.meta ?? this.meta, replayed?.sb ?? this.sb, {
      pool: this.pool, expectBlocks: this.owners.usedBlocks + this.adopted.size, ...o,
      items: { leaves: this.leaves, logs: this.logs, replayed, onGap: () => undefined, ...items },
    });
  }

  addReplayed(replayed: Replayed): void {
    this.replayed = replayed;
    this.logs = [...this.logs, ...replayed.logs];
    this.freeData = replayed.freeAfter(this.freeData);
  }

  get committedLogs(): LogTree[] {
    return this.logs.filter((log) => log.isSyncLog !== true);
  }

  /** Whether leaves without a parent may belong to a log tree. */
  hasLostParent(log: LogTree): boolean {
    return this.badParents.some((p) => p.log === log);
  }

  /** Whether a block is part of a tree or an allocator. */
  isUsed(blkno: number): boolean {
    return !this.owners.isFree(blkno) && !this.owners.isNowhere(blkno);
  }

  /** Whether writing a block leaves the damaged volume, and the next plan for it, as they are. */
  mayOverwrite(blkno: number): boolean {
    if (this.isUsed(blkno) || this.scanner.pinned.has(blkno)) return false;
    return this.owners.isFree(blkno) || !this.isFreeKnown || !this.isAdopting;
  }

  /** Verifies that a repair in place keeps the roots and the leaves without a parent. */
  assertProtected(): void {
    const { fsRoot, logsRoot } = this.sb;
    const roots = [fsRoot, logsRoot, ...this.logs.map(({ lt }) => lt.itemRoot)].map((r) => r.ref);
    for (const refs of [roots, ...this.leaves]) {
      for (const { blkno } of refs) {
        const isInRange = blkno >= META_DEV_START_BLKNO && blkno < this.sb.totalMetaBlocks;
        assert(!isInRange || !this.mayOverwrite(blkno) || this.scanner.at(blkno)?.verify() !== true,
          'the blocks of the damaged trees are not overwritten');
      }
    }
  }

  /** @returns the damage that hides log trees; null if all of them are known */
  private walkParents(roots: Roots | null): Finding[] | null {
    const report = new Reporter(FINDINGS_MAX);
    const { sb } = this;
    this.badParents = [];
    this.freeData = new DataMap(sb.totalDataBlocks, this.memory);
    const logs = roots?.logs.map((lt) => ({
      lt, name: `log tree ${lt.rid.toString(16)}.${lt.nr}`,
      finalized: (lt.flags & LOG_TREES_FINALIZED) !== 0,
    }));
    const ctx = walkContext(this.meta, sb, {
      report, data: this.freeData, pool: this.pool, items: {
        logs,
        wanted: ({ level }) => level > 0,
        onGap: (child, log) => {
          const [first, last] = rangeOfChild(child);
          if (child.level > 0) this.badParents.push({ first, last, log, blkno: child.ref.blkno });
        },
      },
    });
    this.logs = walkVolume(ctx).logs;
    this.owners = ctx.meta;
    this.scannedAtSeq = roots?.fsMaxSeq ?? null;
    const free = walkContext(this.meta, sb, { pool: this.pool });
    for (const root of sb.metaAlloc) checkAllocRoot(free, { root, name: '', unit: 'meta', id: 0 });
    this.isFreeKnown = roots === null && free.unreadBlocks === 0 && !report.findings.some((f) =>
      f.id.startsWith('CHK_META_') || HIDES_FREE.includes(ctx.meta.place(f.blkno ?? 0)));
    const hidesLog = (f: Finding): boolean => /^CHK_(ITEM|BTREE)_/.test(f.id)
      && ctx.meta.place(f.blkno ?? 0) === 'the tree of log trees';
    return roots === null && (ctx.gaps.length > 0 || report.findings.some(hidesLog))
      ? report.findings.filter((f) => f.id !== 'CHK_DIR_NO_ROOT') : null;
  }

  /** The lost `logs_root` may have had this tree, so its bad leaves hide changes of any age. */
  private addLateGaps(itemRoot: BtreeRoot): void {
    const blank = LogTrees.read(viewOf(new Uint8Array(LogTrees.size)), 0);
    const lt = { ...blank, itemRoot, maxItemSeq: this.sb.seq };
    const log = { lt, name: 'a late log tree', finalized: false };
    const ctx = this.context({ onGap: (child) => {
      if (this.isUsed(child.ref.blkno)) return;
      const [first, last] = rangeOfChild(child);
      this.gaps.push({ first, last, log });
      this.scanner.pinned.add(child.ref.blkno);
      this.hasLateGaps = true;
    } });
    for (const c = itemTree(ctx, log); c.next();) this.scanner.pinned.add(c.blkno);
  }

  /** The leaves without an owner, and whether every other such block is known not to be one. */
  private unowned(): { leaves: Leaves; isComplete: boolean } {
    const { owners, scanner } = this;
    this.isAdopting = true;
    // An unfinished merge shares leaves with the fs tree, and has replaced others by newer ones.
    const isWanted = (b: number): boolean =>
      owners.isNowhere(b) || owners.place(b) === 'a merged subtree';
    const seen = new BlockSet(this.memory);
    function* itemLeaves(totalBlocks: number): Generator<Found> {
      for (const found of scanner.blocks(totalBlocks, isWanted)) {
        if (!found.isInPlace || !found.verify()) continue;
        seen.add(found.ref.blkno);
        if (!found.isItemLeaf) continue;
        scanner.pinned.add(found.ref.blkno);
        yield found;
      }
    }
    const leaves = Leaves.of(itemLeaves(this.sb.totalMetaBlocks), this.memory);
    let isComplete = this.isFreeKnown;
    for (const blkno of owners.lost()) {
      if (!isComplete) break;
      if (seen.has(blkno)) continue;
      const magic = scanner.magicAt(blkno);
      isComplete = magic !== null && magic !== BLOCK_MAGIC_ALLOC_LIST;
    }
    return { leaves, isComplete };
  }

  private adopt(chains: readonly Leaves[]): void {
    for (const chain of chains) {
      this.leaves.push(chain);
      for (const { blkno } of chain) this.adopted.add(blkno);
    }
  }

  /** Works if no log tree was open: an open one owns free blocks, which only it lists. */
  private adoptLogs(): boolean {
    if (!this.isFreeKnown) return false;
    const { leaves, isComplete } = this.unowned();
    if (isComplete) this.adopt(leaves.chains());
    return isComplete;
  }

  private adoptChildren(): void {
    const { badParents } = this;
    if (badParents.length === 0) return;
    const { leaves, isComplete } = this.unowned();
    const within = (gaps: Gap[]): Leaves => {
      const set = rangesOf(gaps.map((g) => [g.first, g.last] as const));
      return leaves.filter((l) => set.overlaps(l.first, l.last));
    };
    const all = within(badParents).chains();
    if (isComplete && all.length <= new Set(badParents.map((g) => g.log)).size) {
      this.adopt(all);
      return;
    }
    for (const gap of badParents) {
      const isAlone = badParents.every((g) => g.log === gap.log);
      const own = within([gap]).filter((l) => gap.log !== null || !l.hasDeletion);
      const chains = own.chains();
      if (chains.length <= 1 && (gap.log === null || (isAlone && this.isFreeKnown))) {
        this.adopt(chains);
        this.gaps = this.gaps.concat(seamsOf(gap, own));
      } else if (gap.log === null && zoneOfId(gap.first) < FS_ZONE) {
        // Without the inode index, nothing can confirm which copies are current.
        throw ambiguous(`${this.meta.path}: block ${gap.blkno} of the fs tree is lost, and further `
          + 'damage makes its children indistinguishable from older copies');
      } else {
        this.gaps.push(gap);
      }
    }
  }
}

/** The ranges between the leaves that were found, in any of which another leaf may be missing. */
function seamsOf({ first, last, log }: Gap, leaves: Leaves): Gap[] {
  const starts = [first, ...Array.from(leaves, (l) => nextId(l.last))];
  const ends = [...Array.from(leaves, (l) => previousId(l.first)), last];
  return starts.map((start, i) => ({ first: start, last: ends[i] ?? last, log }))
    .filter((g) => g.first <= g.last);
}
