/**
 * Finds what was written after roots that a scan has chosen.
 *
 * Such leaves belong to commits whose `logs_root` is lost, or to a transaction that was never
 * committed. In the second case their data may never have been written, so they are not used. The
 * files that they change are reported instead: as outdated if they exist, otherwise as removed.
 */
import { DATA_EXTENT_TYPE, FS_ZONE, INODE_INDEX_ZONE, INODE_TYPE, LINK_BACKREF_TYPE, QUOTA_ZONE }
  from '../../core/format.js';
import { assert } from '../../observe/errors.js';
import { ITEM_KEY, ITEM_SEQ } from '../check/btree.js';
import { itemTree, leafChains } from '../check/forest.js';
import { num, typeOf, zoneOf } from '../check/keys.js';
import { inodesIn, rangeOfChild, rangesOf } from './gaps.js';
import type { Span } from './gaps.js';
import { NO_INODE } from './history.js';
import type { Evidence } from './history.js';
import { extentOf, inodeId, inodeOf } from './inode.js';
import { ambiguous } from './losses.js';
import type { Plan } from './plan.js';
import type { Found } from './scan.js';
import type { Trees } from './trees.js';
import { VERSION_BYTES, firstOfId, isStored, linkOf, thirdOfId, typeOfId, versionAt } from
  './version.js';
import type { Version } from './version.js';

/** Data blocks that a late extent gives to an inode. */
export type Claim = Span<number> & { ino: number };

interface Newest {
  seq: number;
  exists: boolean;
  /** It also has a version that is too new for the fs tree and too old for the log trees. */
  isSkipped: boolean;
}

export interface Bounds {
  /** The greatest item seqs in the fs tree, and in all trees. */
  mergedSeq: number;
  committedSeq: number;
  /** The root of the fs tree was chosen by a scan too. */
  isFsScanned: boolean;
}

/** An abandoned transaction explains one skipped seq per crashed mount; a missed merge has more. */
const SKIPPED_SEQS_MAX = 2;

/** The least item seq in the log trees; 0 if some of their leaves cannot be read. */
function firstLoggedSeq(trees: Trees): number {
  let least = Infinity;
  const ctx = trees.context({ onGap: () => { least = 0; } });
  for (const log of trees.committedLogs) {
    for (const c = itemTree(ctx, log); c.next();) least = Math.min(least, c.seq);
  }
  return least;
}

/** Calls `visit` with each item above a seq in the leaves that the trees do not have. */
function eachLater(trees: Trees, seq: number, visit: (found: Found, o: number) => void): void {
  const { scanner } = trees;
  const isWanted = (b: number): boolean =>
    scanner.pinned.has(b) && !trees.isUsed(b) && !trees.adopted.has(b);
  for (const found of scanner.blocks(trees.sb.totalMetaBlocks, isWanted)) {
    if (!found.isItemLeaf || !found.verify()) continue;
    for (const o of found.order) if (num(found.view, o + ITEM_SEQ) > seq) visit(found, o);
  }
}

/** The newest late version of each inode. Reports late quota rules. */
function lateInodes(plan: Plan, { mergedSeq, committedSeq, isFsScanned }: Bounds):
    Map<number, Newest> {
  const { trees } = plan;
  const newest = new Map<number, Newest>();
  const loggedSeq = isFsScanned ? firstLoggedSeq(trees) : 0;
  const skipped = new Set<number>();
  const indexed: Version[] = [];
  eachLater(trees, mergedSeq, ({ view: v }, o) => {
    const [zone, seq] = [zoneOf(v, o + ITEM_KEY), num(v, o + ITEM_SEQ)];
    if (zone === QUOTA_ZONE && seq > committedSeq) plan.losses.add(NO_INODE, 'quota');
    const ino = num(v, o + ITEM_KEY);
    if (trees.hasLateGaps && zone === INODE_INDEX_ZONE && seq > committedSeq) {
      indexed.push(versionAt(v, o));
    }
    if (zone !== FS_ZONE || typeOf(v, o + ITEM_KEY) !== INODE_TYPE) return;
    const [known, inode] = [newest.get(ino), inodeOf(versionAt(v, o))];
    if (seq < loggedSeq && inode !== null) skipped.add(inode.metaSeq);
    if (known === undefined) trees.memory.charge(VERSION_BYTES / 4, 'the list of unmerged inodes');
    newest.set(ino, {
      ...known !== undefined && known.seq > seq ? known : { seq, exists: (inode?.nlink ?? 0) > 0 },
      isSkipped: seq < loggedSeq || known?.isSkipped === true,
    });
  });
  // The index also names the inodes in late leaves that cannot be read.
  for (const { id, seq, value } of indexed) {
    const known = newest.get(thirdOfId(id));
    if (known !== undefined && known.seq > seq) continue;
    const exists = value !== null || (known?.seq === seq && known.exists);
    newest.set(thirdOfId(id), { seq, exists, isSkipped: false });
  }
  if (skipped.size > SKIPPED_SEQS_MAX) {
    throw ambiguous(`${trees.meta.path}: both the super block and the root of the last fs tree are `
      + 'lost, and older roots lack changes');
  }
  return newest;
}

/** Drops the inodes whose live version is as new. @returns the others that have a live version */
function dropKnown(trees: Trees, late: Map<number, Newest>): Set<number> {
  const inos = rangesOf([...late.keys()].map((ino) => [ino, ino] as const));
  const ctx = trees.context({ wanted: (c) => inos.overlaps(...inodesIn(rangeOfChild(c))) });
  const existing = new Set<number>();
  for (const c of [...[null, ...trees.logs].map((log) => itemTree(ctx, log)), ...leafChains(ctx)]) {
    while (c.next()) {
      if (zoneOf(c.view, c.keyOff) !== FS_ZONE || typeOf(c.view, c.keyOff) !== INODE_TYPE) continue;
      const ino = num(c.view, c.keyOff);
      const newest = late.get(ino);
      if (newest === undefined) continue;
      if (newest.seq <= c.seq && (!newest.isSkipped || c.valLen === 0)) late.delete(ino);
      else existing.add(ino);
    }
  }
  return existing;
}

/** @throws REPAIR_AMBIGUOUS (EUCLEAN) if the chosen fs tree is not the last one */
export function reportLate(plan: Plan, evidence: Evidence, bounds: Bounds): Claim[] {
  const { trees } = plan;
  const { mergedSeq, committedSeq } = bounds;
  assert(trees.scannedAtSeq !== null && mergedSeq <= committedSeq,
    'late leaves follow roots that a scan has chosen');
  const late = lateInodes(plan, bounds);
  const existing = dropKnown(trees, late);
  for (const [ino, { seq, exists, isSkipped }] of late) {
    // In a gap, the copy of a committed item is evidence for recover.ts.
    const isInGap = evidence.histories.has(ino) || evidence.gapsAt(inodeId(ino)).length > 0;
    // The gap can be in another mount's log tree, so that an older live version has won.
    const isStale = existing.has(ino) && !plan.losses.recovered.has(ino);
    if (seq <= committedSeq && isInGap && !isSkipped && !isStale) {
      late.delete(ino);
    } else if (existing.has(ino) || isInGap) {
      if (exists && !existing.has(ino) && !plan.losses.recovered.has(ino)) {
        plan.losses.add(ino, 'removed');
      }
      plan.losses.add(ino, 'outdated');
      // Only complete late leaves show which blocks went to other files.
      if (trees.hasLateGaps) plan.trust.set(ino, 'suspect');
      else if (!plan.trust.has(ino)) plan.trust.set(ino, 'verified');
      plan.edits.dirty.add(ino);
    } else if (exists) {
      plan.losses.add(ino, 'removed');
    }
  }
  const claims: Claim[] = [];
  if (late.size === 0) return claims;
  eachLater(trees, mergedSeq, ({ view: v }, o) => {
    if (zoneOf(v, o + ITEM_KEY) !== FS_ZONE || !late.has(num(v, o + ITEM_KEY))) return;
    const item = versionAt(v, o);
    if (!isStored(item)) return;
    const link = typeOfId(item.id) === LINK_BACKREF_TYPE ? linkOf(item) : null;
    if (link !== null) plan.noteName(link);
    if (typeOfId(item.id) !== DATA_EXTENT_TYPE || (item.seq <= committedSeq
        && late.get(firstOfId(item.id))?.isSkipped !== true)) return;
    const { blkno, len } = extentOf(item);
    if (blkno !== 0) claims.push({ first: blkno, last: blkno + len - 1, ino: firstOfId(item.id) });
  });
  return claims;
}
