/**
 * Collects everything that is known about the inodes in the gaps:
 *
 *   trees    every version that a readable leaf has, including deletions and the index items
 *   torn     the intact sectors of the bad leaves (torn.ts)
 *   copies   older versions of leaves in free space (scan.ts)
 *
 * Versions from trees and torn leaves are live: each is the current one of its tree. Copies may be
 * of any age, and recover.ts uses them only where live items confirm them.
 *
 * An inode can have millions of entries or xattrs. Outside the area of the bad blocks (area.ts),
 * nothing restores or replaces them, so no entries and only the first xattrs are kept there. In the
 * range of a log tree's leaf, a further xattr of the fs tree is kept if it has another version.
 */
import { BLOCK_LG_SIZE, BLOCK_MAGIC_BLOOM, DATA_EXTENT_TYPE, DIRENT_TYPE, Dirent, FS_ZONE,
  INODE_INDEX_META_SEQ_TYPE, INODE_INDEX_ZONE, INODE_TYPE, QUOTA_ZONE, READDIR_TYPE, XATTR_TYPE }
  from '../../core/format.js';
import { viewOf } from '../../util/bytes.js';
import { refOf } from '../check/blocks.js';
import { ITEM_FLAGS, ITEM_KEY, ITEM_SEQ, ITEM_VAL_LEN } from '../check/btree.js';
import { itemTree, leafChains } from '../check/forest.js';
import { itemProblem } from '../check/items.js';
import { lockStart, newKey, num, typeOf, zoneOf } from '../check/keys.js';
import { bloomHas } from '../check/logs.js';
import type { LogTree } from '../check/logs.js';
import { XattrIds } from '../check/table.js';
import { Area } from './area.js';
import type { BadRange } from './area.js';
import { RangeSet, inodesIn, rangeOfChild, rangesOf } from './gaps.js';
import type { Gap } from './gaps.js';
import { extentOf } from './inode.js';
import { Lineage, blockName } from './lineage.js';
import { KEPT_XATTR_ITEMS } from './node.js';
import type { Found } from './scan.js';
import type { BlockRange, Survey } from './survey.js';
import { readTorn } from './torn.js';
import type { Trees } from './trees.js';
import { VERSION_BYTES, firstOfId, isStored, keyOf, secondOfId, thirdOfId, typeOfId, typeRange,
  versionAt, zoneOfId, zoneRange } from './version.js';
import type { Id, IdRange, Version } from './version.js';

export const META_INDEX = typeRange(INODE_INDEX_ZONE, 0, INODE_INDEX_META_SEQ_TYPE);
export const QUOTA_RULES = zoneRange(QUOTA_ZONE);
/** Stands for the quota rules, which belong to no inode. */
export const NO_INODE = 0;

export interface Live extends Version {
  /** Null for the fs tree. */
  log: LogTree | null;
  isTorn: boolean;
  /** Its leaf has lost its parent, and may belong to a log tree although `log` is null. */
  isAdopted?: boolean;
}

/** The items of one inode in one old leaf. */
export interface Copy {
  /** From the least to the greatest key of the whole leaf. */
  span: IdRange;
  items: Version[];
  /** The leaf is proven to be from the fs tree, so it has the changes of all mounts. */
  isMerged: boolean;
}

export class History {
  /** The newest version of each item in the readable leaves. */
  readonly shown = new Map<Id, Live>();
  /** The same, including the torn leaves. */
  readonly live = new Map<Id, Live>();
  /** The inode item of each tree. */
  readonly inodes: Live[] = [];
  /** The newest live version of each index item. */
  readonly index = new Map<Id, Live>();
  /** The trees that have changed the inode, or may own a parentless leaf that has. */
  readonly changedBy = new Set<LogTree | null>();
  /** By meta_seq: the seq of the deletion of that index item, from any leaf. */
  readonly replacedAt = new Map<number, number>();
  readonly copies: Copy[] = [];
  /** The ids of the xattrs, also of deleted ones, whose items `shown` and `live` omit. */
  omittedXattrs: XattrIds | undefined;
  /** Some of those are in the range of a log tree's leaf, which may have replaced them. */
  omitsSuspectXattrs = false;

  constructor(readonly ino: number) {}
}

function keepNewest(map: Map<Id, Live>, item: Live): void {
  if ((map.get(item.id)?.seq ?? -1) < item.seq) map.set(item.id, item);
}

export class Evidence {
  readonly gaps: RangeSet<Id, Gap>;
  readonly histories = new Map<number, History>();
  private readonly area: Area;
  private readonly blooms = new Map<LogTree, DataView | null>();

  constructor(private readonly trees: Trees, private readonly survey: Survey) {
    const gaps = [...trees.gaps];
    const torn: Live[] = [];
    for (const { child, log } of survey.badLeaves) {
      const [first, last] = rangeOfChild(child);
      const leaf = readTorn(trees.meta, trees.sb, child);
      if (leaf?.hasAllKeys !== true) {
        trees.memory.charge(leaf === null ? 0 : 2 * BLOCK_LG_SIZE, 'the bad leaves');
        gaps.push({ first, last, log, mayLack: leaf?.mayLack, loose: leaf?.loose });
      }
      for (const { id, seq } of leaf?.withoutValue ?? []) {
        gaps.push({ first: id, last: id, log, seq });
      }
      for (const item of leaf?.items ?? []) torn.push({ ...item, log, isTorn: true });
    }
    this.gaps = new RangeSet<Id, Gap>(gaps);
    this.area = new Area(this.badRanges(torn), (log, id) => this.mayHave(log, id));
    if (!this.area.hasInodes && !this.area.overlaps(...QUOTA_RULES)) return;

    this.readTrees();
    this.readOmitted([...torn.map(({ id }) => id),
      ...gaps.flatMap(({ first, seq }) => (seq === undefined ? [] : first))]);
    for (const item of torn) this.addLive(item);
    if (gaps.some((g) => g.last >= QUOTA_RULES[0])) {
      this.readCopies(new Set(survey.badLeaves.map(({ child }) => child.ref.blkno)));
    }
    this.readOmitted([...this.histories.values()].filter((h) => h.omitsSuspectXattrs)
      .flatMap((h) => h.copies.flatMap((c) => c.items.map(({ id }) => id))));
  }

  /** The gaps in which a version of an item may be missing. */
  gapsAt(id: Id): Gap[] {
    return this.gaps.overlapping([id, id]).filter((g) => g.mayLack?.(id) !== false);
  }

  /** Whether an item of an inode may be missing. If so, the inode's live items are in a history. */
  mayLack(id: Id): boolean {
    return this.area.covers(firstOfId(id)) && this.gapsAt(id).length > 0;
  }

  /** False if the bloom filter shows that a log tree has no item under the lock of a key. */
  mayHave(log: LogTree, id: Id): boolean {
    if (!this.blooms.has(log)) {
      const ref = refOf(log.lt.bloomRef);
      const block = this.trees.context().reader.read(ref, BLOCK_MAGIC_BLOOM, log.name);
      this.blooms.set(log, block?.view ?? null);
    }
    const bloom = this.blooms.get(log) ?? null;
    return bloom === null || bloomHas(bloom, lockStart(newKey(), viewOf(keyOf(id)), 0));
  }

  /** The data blocks that extents from torn leaves and copies refer to. */
  claimedBlocks(): BlockRange[] {
    return [...this.histories.values()]
      .flatMap((h) => [...h.live.values(), ...h.copies.flatMap((c) => c.items)])
      .flatMap((item): BlockRange[] => {
        if (typeOfId(item.id) !== DATA_EXTENT_TYPE || !isStored(item)) return [];
        const { blkno, len } = extentOf(item);
        return blkno === 0 ? [] : [[blkno, blkno + len - 1]];
      });
  }

  private badRanges(torn: readonly Live[]): BadRange<Id>[] {
    const { survey, trees } = this;
    const ofLeaves = survey.badLeaves.map(({ child, log }) => {
      const [first, last] = rangeOfChild(child);
      return { first, last, log };
    });

    // Roots from a scan can be older than the last commit.
    const trustsBlooms = trees.scannedAtSeq === null
      && !survey.report.findings.some(({ id }) => id === 'CHK_BLOOM')
      && torn.every(({ id, log }) =>
        log === null || zoneOfId(id) !== FS_ZONE || this.mayHave(log, id));
    return [...trees.gaps, ...ofLeaves]
      .map(({ first, last, log }) => ({ first, last, log: trustsBlooms ? log : null }));
  }

  private historyOf(ino: number): History {
    let history = this.histories.get(ino);
    if (history === undefined) this.histories.set(ino, history = new History(ino));
    this.trees.memory.charge(VERSION_BYTES, 'the items around the damage');
    return history;
  }

  /** The inode whose history the item at offset `o` of a leaf belongs to; -1 for none. */
  private ownerAt(v: DataView, o: number): number {
    const k = o + ITEM_KEY;
    const zone = zoneOf(v, k);
    if (zone !== FS_ZONE && zone !== INODE_INDEX_ZONE && zone !== QUOTA_ZONE) return -1;
    const ino = zone === QUOTA_ZONE ? NO_INODE : num(v, zone === FS_ZONE ? k : k + 16);
    if (zone !== QUOTA_ZONE && (ino === NO_INODE || !this.area.covers(ino))) return -1;
    const problem = itemProblem(v, k, v.getUint16(o + ITEM_VAL_LEN, true),
      v.getUint8(o + ITEM_FLAGS) !== 0, this.trees.sb.fmtVers);
    return problem === null ? ino : -1;
  }

  /** Directories can be huge, so an entry is kept only if a bad block can have held it. */
  private isNeeded({ id, value }: Version): boolean {
    const type = typeOfId(id);
    if (type !== DIRENT_TYPE && type !== READDIR_TYPE) return true;
    if (value === null || value.length < Dirent.size) return this.area.overlaps(id);
    return this.area.coversEntry(id, num(viewOf(value), 0));
  }

  /** Records only the id of an xattr that no bad block has lost, if its inode has many items. */
  private omitXattr({ id, log }: Live): boolean {
    const h = this.histories.get(firstOfId(id));
    if (h === undefined || h.live.size < KEPT_XATTR_ITEMS || typeOfId(id) !== XATTR_TYPE
        || h.live.has(id)) return false;

    if (this.area.overlaps(id)) {
      const isOfFsTree = log === null && this.trees.leaves.length === 0;
      if (!isOfFsTree || this.area.overlapsWide(id)) return false;
      h.omitsSuspectXattrs = true;
    }
    h.omittedXattrs ??= new XattrIds(this.trees.memory);
    h.omittedXattrs.add(thirdOfId(id));
    return true;
  }

  /**
   * Adds the versions in the fs tree of those items that `omitXattr` has left out. Outside the area
   * it also leaves out those of the log trees, so the fs tree's version may not be the current one.
   */
  private readOmitted(ids: readonly Id[]): void {
    const isSuspect = (id: Id): boolean => typeOfId(id) === XATTR_TYPE && this.area.overlaps(id)
      && this.histories.get(firstOfId(id))?.omitsSuspectXattrs === true;
    const omitted = rangesOf(ids.filter(isSuspect).map((id) => [id, id]));
    if (omitted.all.length === 0) return;

    const ctx = this.trees.context({ wanted: (child) => omitted.overlaps(...rangeOfChild(child)) });
    for (const c = itemTree(ctx, null); c.next();) {
      const item = { ...versionAt(c.view, c.item), log: null, isTorn: false };
      if (!omitted.overlaps(item.id) || this.ownerAt(c.view, c.item) === -1) continue;

      const h = this.historyOf(firstOfId(item.id));
      keepNewest(h.live, item);
      keepNewest(h.shown, item);
    }
  }

  /** Whether an old leaf has only xattrs of one inode, and no bad block can have held them. */
  private hasOnlyDistantXattrs({ span, order, view }: Found): boolean {
    const [first, last] = span;
    const [from, to] = typeRange(FS_ZONE, firstOfId(first), XATTR_TYPE);
    if (first < from || last > to) return false;
    if (!this.area.overlaps(first, last)) return true;

    // A merged version fills a gap of a log tree only if that has exactly its seq.
    return !this.area.overlapsWide(first, last)
      && this.gaps.overlapping(span).every(({ seq }) => seq === undefined)
      && order.every((o) => num(view, o + ITEM_SEQ) <= this.survey.most.fsSeq);
  }

  private hasWanted(range: IdRange): boolean {
    const [first, last] = inodesIn(range);
    if (range[0] <= QUOTA_RULES[1]) return true;
    return first <= last && this.area.overlapsInodes(first, last);
  }

  private readTrees(): void {
    const ctx = this.trees.context({ wanted: (child) => this.hasWanted(rangeOfChild(child)) });
    const { logs } = this.trees;
    const parentless = logs.filter((log) => this.trees.hasLostParent(log));
    const cursors = [...[null, ...logs].map((log) => ({ log, c: itemTree(ctx, log), mayBe: [] })),
      ...leafChains(ctx).map((c) => ({ log: null, c, mayBe: parentless }))];
    for (const { log, c, mayBe } of cursors) {
      while (c.next()) {
        const ino = this.ownerAt(c.view, c.item);
        if (ino === -1) continue;
        this.addLive({ ...versionAt(c.view, c.item), log, isTorn: false,
          isAdopted: mayBe.length > 0 });
        for (const other of mayBe) this.histories.get(ino)?.changedBy.add(other);
      }
    }
  }

  private addLive(item: Live): void {
    const { id } = item;
    const zone = zoneOfId(id);
    if (zone === INODE_INDEX_ZONE && this.area.covers(thirdOfId(id))) {
      const h = this.historyOf(thirdOfId(id));
      keepNewest(h.index, item);
      h.changedBy.add(item.log);
      this.noteReplaced(h, item);
    } else if (zone === QUOTA_ZONE || (zone === FS_ZONE && this.isNeeded(item))) {
      if (this.omitXattr(item)) return;
      const h = this.historyOf(firstOfId(id));
      keepNewest(h.live, item);
      if (!item.isTorn) keepNewest(h.shown, item);
      if (zone !== FS_ZONE || typeOfId(id) !== INODE_TYPE) return;
      h.inodes.push(item);
      h.changedBy.add(item.log);
    }
  }

  private noteReplaced(h: History, { id, seq, value }: Version): void {
    if (value === null && typeOfId(id) === INODE_INDEX_META_SEQ_TYPE) {
      h.replacedAt.set(secondOfId(id), seq);
    }
  }

  private readCopies(bad: ReadonlySet<number>): void {
    const { trees } = this;
    // A lost write leaves an older version in the place of the bad block itself.
    const isWanted = (b: number): boolean =>
      !trees.adopted.has(b) && (!trees.isUsed(b) || bad.has(b));
    const lineage = new Lineage(trees, (range) => this.hasWanted(range));
    const copies: [block: DataView, copy: Copy][] = [];
    for (const found of trees.scanner.blocks(trees.sb.totalMetaBlocks, isWanted)) {
      if (found.level > 0 && found.zone <= FS_ZONE) lineage.addParent(found);
      if (!found.isItemLeaf || !this.hasWanted(found.span)) continue;
      if (this.hasOnlyDistantXattrs(found)) continue;
      const added = this.addCopy(found);
      if (added === null) continue;
      trees.scanner.pinned.add(found.ref.blkno);
      const block = blockName(found);
      for (const copy of added) copies.push([block, copy]);
    }
    const fsBlocks = lineage.fsBlocks();
    for (const [block, copy] of copies) copy.isMerged = fsBlocks.find(block, 0) !== -1;
  }

  /** @returns the copies, by inode; null if the leaf has no evidence */
  private addCopy(found: Found): Copy[] | null {
    const { view: v, span } = found;
    const offsets = found.order.filter((o) => this.ownerAt(v, o) !== -1
      && (zoneOf(v, o + ITEM_KEY) !== INODE_INDEX_ZONE || (v.getUint8(o + ITEM_FLAGS) !== 0
        && typeOf(v, o + ITEM_KEY) === INODE_INDEX_META_SEQ_TYPE)));
    if (offsets.length === 0 || !found.verify()) return null;
    const copies = new Map<History, Copy>();
    for (const o of offsets) {
      const item = versionAt(v, o);
      if (item.seq > this.trees.sb.seq || !this.isNeeded(item)) continue;
      const h = this.historyOf(this.ownerAt(v, o));
      if (zoneOfId(item.id) === INODE_INDEX_ZONE) {
        this.noteReplaced(h, item);
        continue;
      }
      // Of the same version, prefer the one that has a checksum.
      const live = h.live.get(item.id);
      if (live?.isTorn === true && live.seq === item.seq) live.value = item.value;
      const copy = copies.get(h) ?? { span, items: [], isMerged: false };
      if (copy.items.push(item) === 1) h.copies.push(copy);
      copies.set(h, copy);
    }
    return [...copies.values()];
  }
}
