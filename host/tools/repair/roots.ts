/**
 * Finds the roots of the fs tree and of the log trees by a scan, when the super block or
 * `logs_root` is lost.
 *
 * Old roots verify completely too, so the newest is chosen by the seqs below it. An fs tree is
 * recognised by having no deletion items: every log tree replaces some index item. The choice may
 * be a few commits old; `late.ts` finds and reports whatever was written after it.
 */
import { CRC_INIT, crc32c } from '../../core/crc32c.js';
import { FS_ZONE, INODE_INDEX_META_SEQ_TYPE, INODE_INDEX_ZONE, INODE_TYPE, LOG_TREES_ZONE,
  LogTrees } from '../../core/format.js';
import type { BtreeRoot } from '../../core/format.js';
import { assert } from '../../observe/errors.js';
import { refAt, refOf } from '../check/blocks.js';
import type { Ref } from '../check/blocks.js';
import { ITEM_KEY, ITEM_SEQ, ITEM_VAL_LEN, ITEM_VAL_OFF } from '../check/btree.js';
import { NO_ROOT } from '../check/cursor.js';
import { ONES, num, typeOf, zoneOf } from '../check/keys.js';
import type { MemoryBudget } from '../check/memory.js';
import { isTagged, tagOf } from './scan.js';
import type { Found, Scanner } from './scan.js';
import { idAt } from './version.js';

/** Rough costs of a scanned block and of one of its children. */
const NODE_BYTES = 300;
const CHILD_BYTES = 60;
const LAST_ID = idAt(ONES, 0);

/** Sums over the leaves of a tree. */
interface Content {
  /** Zone of the tree's first item; 0 if its leaf is missing. */
  zone: number;
  minSeq: number;
  maxSeq: number;
  items: number;
  hasDeletion: boolean;
  /** A checksum that is 0 if the meta_seq index matches the inodes, as it does between merges. */
  imbalance: number;
  logs: LogTrees[];
  /** Children that are corrupt, and children whose block has been used again. */
  damaged: number;
  reused: number;
}

interface Node {
  ref: Ref;
  level: number;
  /** A leaf, or a parent that ends in the greatest key. */
  mayBeRoot: boolean;
  children: Ref[];
  content: Content | null;
}

export interface Roots {
  fsRoot: BtreeRoot | null;
  /** The greatest item seq in the fs tree. */
  fsMaxSeq: number;
  logsRoot: BtreeRoot;
  /** Those of `logsRoot` that have not been merged since. */
  logs: LogTrees[];
  /** Roots of log trees that are newer than all of these, and lack some of their leaves. */
  lateRoots: BtreeRoot[];
}

const noContent = (): Content => ({
  zone: 0, minSeq: Infinity, maxSeq: 0, items: 0, hasDeletion: false, imbalance: 0, logs: [],
  damaged: 0, reused: 0,
});
const seqOfLog = (lt: LogTrees): number => Math.max(lt.getTransSeq, lt.finalizeSeq);
const mix = (seq: number, ino: number): number => Math.imul(seq + 1, 0x9e3779b1) ^ ino;

function leafContent(found: Found): Content {
  const { view: v, order, zone, maxSeq, hasDeletion } = found;
  const c = { ...noContent(), zone, maxSeq, hasDeletion, items: order.length };
  for (const o of order) {
    const [k, val] = [o + ITEM_KEY, v.getUint16(o + ITEM_VAL_OFF, true)];
    c.minSeq = Math.min(c.minSeq, num(v, o + ITEM_SEQ));
    const [itemZone, type] = [zoneOf(v, k), typeOf(v, k)];
    if (itemZone === INODE_INDEX_ZONE && type === INODE_INDEX_META_SEQ_TYPE) {
      c.imbalance = (c.imbalance + mix(v.getInt32(k + 8, true), v.getInt32(k + 16, true))) | 0;
    } else if (itemZone === FS_ZONE && type === INODE_TYPE) {
      c.imbalance = (c.imbalance - mix(v.getInt32(val + 8, true), v.getInt32(k, true))) | 0;
    } else if (itemZone === LOG_TREES_ZONE
        && v.getUint16(o + ITEM_VAL_LEN, true) === LogTrees.size) {
      const lt = LogTrees.read(v, val);
      c.logs.push(lt);
      c.maxSeq = Math.max(c.maxSeq, seqOfLog(lt));
    }
  }
  return c;
}

/** The greatest of some candidates by a list of numbers, most significant first. */
function best<T>(candidates: readonly T[], score: (c: T) => number[]): T | undefined {
  const compare = (a: number[], b: number[]): number =>
    a.map((n, i) => (b[i] ?? 0) - n).find((d) => d !== 0) ?? 0;
  return candidates.map((c) => ({ c, s: score(c) })).sort((a, b) => compare(a.s, b.s))[0]?.c;
}

/** The newest of the roots that are those of an fs tree. */
function newestFs<R extends { node: Node; c: Content }>(roots: readonly R[]): R | undefined {
  const newest = (some: readonly R[]): R | undefined => best(some, ({ c }) =>
    [c.maxSeq, -c.reused, c.imbalance === 0 ? 1 : 0, -c.damaged, -c.items]);
  const plain = roots.filter(({ c }) => !c.hasDeletion && c.logs.length === 0 && c.items > 0);
  const certain = plain.filter(({ node, c }) =>
    c.zone === INODE_INDEX_ZONE && (node.level > 0 || c.imbalance === 0));
  // A log tree has its deletions in the first leaf, but no item that an fs tree already had.
  const mergedSeq = newest(certain)?.c.maxSeq ?? 0;
  return newest([...certain, ...plain.filter(({ c }) =>
    c.zone === 0 && (c.reused === 0 || c.minSeq <= mergedSeq))]);
}

export class RootFinder {
  /** The greatest block number found; 0 if the device has no block of this volume. */
  lastBlkno = 0;
  /** All blocks found are as mkfs wrote them, so the volume has never been mounted. */
  isPristine = true;
  private readonly nodes = new Map<number, Node>();
  /** Leaves with a valid structure and a wrong checksum. */
  private readonly corrupt = new Map<number, Node>();

  /** Scans the device. */
  constructor(private readonly scanner: Scanner, totalBlocks: number, memory: MemoryBudget) {
    for (const found of scanner.blocks(totalBlocks, () => true)) {
      const { ref, level, view: v, order } = found;
      const isOther = level === 0 && !found.isItemLeaf && found.zone !== LOG_TREES_ZONE;
      if (!found.isInPlace) continue;
      this.lastBlkno = ref.blkno;
      this.isPristine &&= tagOf(ref) !== null || (ref.seqLo === 1 && ref.seqHi === 0);
      if (isOther) continue;
      const isValid = found.verify();
      if (!isValid && level > 0) continue;
      memory.charge(NODE_BYTES + (level > 0 ? order.length * CHILD_BYTES : 0), 'the scan');
      (isValid ? this.nodes : this.corrupt).set(ref.blkno, {
        ref, level, mayBeRoot: level === 0 || found.span[1] === LAST_ID,
        children: level === 0 ? []
          : Array.from(order, (o) => refAt(v, v.getUint16(o + ITEM_VAL_OFF, true))),
        content: level === 0 ? leafContent(found) : null,
      });
    }
  }

  /** Derives the tag for a volume without a super block, and forgets the blocks that have it. */
  deriveTag(): number {
    const newest = best([...this.nodes.values()].filter((n) => tagOf(n.ref) === null),
      (n) => [n.content?.maxSeq ?? 0]);
    if (newest !== undefined) this.scanner.pinned.add(newest.ref.blkno);
    const tag = crc32c(CRC_INIT, Buffer.from(`${newest?.content?.maxSeq ?? 0}`));
    for (const nodes of [this.nodes, this.corrupt]) {
      for (const [blkno, node] of nodes) if (isTagged(node.ref, tag)) nodes.delete(blkno);
    }
    return tag;
  }

  /**
   * @param known the fs tree and the last seq according to the super block, if it is valid
   */
  find(known: { fsRoot: BtreeRoot; seq: number } | null): Roots {
    const children = new Set([...this.nodes.values()]
      .flatMap((n) => n.children.flatMap((ref) => this.nodeOf(ref) ?? [])));
    const tops = [...this.nodes.values()].filter((n) => n.mayBeRoot)
      .map((node) => ({ node, c: this.contentOf(node) }));
    const logRoots = new Set(tops.flatMap(({ c }) => c.logs)
      .map((lt) => this.nodeOf(refOf(lt.itemRoot.ref))));
    const roots = tops.filter(({ node }) => !children.has(node) && !logRoots.has(node));
    let fs = newestFs(roots);
    if (known === null && fs?.c.zone !== INODE_INDEX_ZONE) {
      // A corrupt leaf whose index matches its inodes is a whole tree, which torn.ts may read.
      fs = newestFs([...roots,
        ...[...this.corrupt.values()].map((node) => ({ node, c: this.contentOf(node) }))]);
      if (fs !== undefined) this.nodes.set(fs.node.ref.blkno, fs.node);
    }
    const fsRoot = known?.fsRoot ?? (fs === undefined ? null : rootOf(fs.node));
    const fsContent = this.treeContent(fsRoot ?? NO_ROOT);
    // Of equal versions, the one that still lists the inputs of a merge suits any state of it.
    const logs = best(roots.filter(({ c }) => c.logs.length > 0 && c.damaged + c.reused === 0
      && c.maxSeq >= fsContent.maxSeq && c.maxSeq <= (known?.seq ?? Infinity)),
    ({ c }) => [c.maxSeq, -c.logs.filter((lt) => lt.getTransSeq > lt.commitTransSeq).length,
      c.logs.length]);
    for (const [blkno, { level, content }] of this.nodes) {
      if (level > 0 || content?.zone === LOG_TREES_ZONE
          || (content?.maxSeq ?? 0) >= fsContent.maxSeq) this.scanner.pinned.add(blkno);
    }
    assert(logs === undefined || this.scanner.pinned.has(logs.node.ref.blkno),
      'the next attempt finds the same tree of log trees');
    const committedSeq = Math.max(fsContent.maxSeq, ...logs?.c.logs.map((l) => l.maxItemSeq) ?? []);
    const late = roots.filter(({ c }) => c.logs.length === 0 && c.maxSeq > committedSeq);
    // The leaves of all but the newest may simply have been freed and used again.
    const newest = best(late, ({ c }) => [c.maxSeq, -c.reused]);
    return {
      lateRoots: late.filter((r) => r.c.damaged > 0 || (r === newest && r.c.reused > 0))
        .map(({ node }) => rootOf(node)),
      fsRoot, fsMaxSeq: fsContent.maxSeq, logs: this.unmerged(logs?.c.logs ?? [], fsContent),
      logsRoot: logs === undefined ? NO_ROOT : rootOf(logs.node),
    };
  }

  /** Merged trees are dropped all together, because a later one has the deletions of an earlier. */
  private unmerged(logs: LogTrees[], fs: Content): LogTrees[] {
    const old = logs.filter((lt) => lt.maxItemSeq <= fs.maxSeq);
    const isFreed = old.some((lt) => {
      const c = this.treeContent(lt.itemRoot);
      return c.reused + c.damaged > 0;
    });
    return isFreed && fs.imbalance === 0 ? logs.filter((lt) => !old.includes(lt)) : logs;
  }

  private nodeOf(ref: Ref): Node | undefined {
    const node = this.nodes.get(ref.blkno);
    return node?.ref.seqLo === ref.seqLo && node.ref.seqHi === ref.seqHi ? node : undefined;
  }

  private treeContent({ ref, height }: BtreeRoot): Content {
    return height === 0 ? noContent() : this.childContent(refOf(ref), height - 1);
  }

  private childContent(ref: Ref, level: number): Content {
    const node = this.nodeOf(ref);
    if (node?.level === level) return this.contentOf(node);
    const isReused = this.nodes.has(ref.blkno) || this.scanner.magicAt(ref.blkno) !== null;
    return { ...noContent(), reused: isReused ? 1 : 0, damaged: isReused ? 0 : 1 };
  }

  private contentOf(node: Node): Content {
    node.content ??= node.children.map((ref) => this.childContent(ref, node.level - 1))
      .reduce((a, b) => ({
        zone: a.zone, items: a.items + b.items,
        minSeq: Math.min(a.minSeq, b.minSeq), maxSeq: Math.max(a.maxSeq, b.maxSeq),
        hasDeletion: a.hasDeletion || b.hasDeletion, imbalance: (a.imbalance + b.imbalance) | 0,
        logs: b.logs.length === 0 ? a.logs : [...a.logs, ...b.logs],
        damaged: a.damaged + b.damaged, reused: a.reused + b.reused,
      }));
    return node.content;
  }
}

function rootOf({ ref, level }: Node): BtreeRoot {
  return {
    ref: { blkno: ref.blkno, seq: (BigInt(ref.seqHi) << 32n) | BigInt(ref.seqLo) },
    height: level + 1,
  };
}
