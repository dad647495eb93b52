/**
 * Decides which files keep their data.
 *
 * Invariant: a file keeps its extents only if they are complete, lie on the device, and no other
 * file has a better claim to their blocks. Data has no checksum, so a wrong extent would show one
 * user's data to another, and a missing one would read as zeros. A rival claim may be lost too, so
 * extents that nothing contradicts but nothing confirms are marked as unproven.
 */
import { BLOCK_SM_SIZE, DATA_DEV_START_BLKNO, DT_REG, SEF_OFFLINE, SEF_UNKNOWN, SEF_UNWRITTEN }
  from '../../core/format.js';
import type { Inode } from '../../core/format.js';
import { assert } from '../../observe/errors.js';
import type { DataMap } from '../check/data_map.js';
import { FILE_BLOCK_MAX } from '../check/inode.js';
import { parseTags } from '../check/xattr.js';
import { recordVersion } from './archived.js';
import { RangeSet } from './gaps.js';
import { extentOf, isFirstPart, xattrOf } from './inode.js';
import type { Extent } from './inode.js';
import type { Claim } from './late.js';
import type { Node } from './node.js';
import type { Plan, Trust } from './plan.js';

/** A claim to a block beats those of lower rank. Extents from readable leaves rank highest. */
const RANKS: Record<Trust, number> = { verified: 2, sameData: 1, suspect: 1, unverified: 1 };
const SOUND = 3;

type BlockRun = Pick<Extent, 'start' | 'len'>;

export interface DataFacts {
  /** Data blocks that readable leaves map or list as free. */
  accounted: DataMap;
  /** Blocks that changes which are lost have given to a file. */
  taken: RangeSet<number, Claim>;
  /** Blocks whose data was overwritten or cut off. */
  overwritten: RangeSet<number>;
  /** The user says that another archive agent has a copy of every file. */
  isAllArchived: boolean;
  /** Files may have vanished together with their index items. */
  mayHideFiles: boolean;
}

export function blocksOfSize({ size }: Inode): number {
  return Number((BigInt(size) + BigInt(BLOCK_SM_SIZE - 1)) / BigInt(BLOCK_SM_SIZE));
}

export function countBlocks(extents: readonly Extent[]): { online: number; offline: number } {
  const counts = { online: 0, offline: 0 };
  for (const { len, blkno, flags } of extents) {
    if (blkno !== 0 && (flags & SEF_UNWRITTEN) === 0) counts.online += len;
    else if ((flags & SEF_OFFLINE) !== 0) counts.offline += len;
  }
  return counts;
}

/** Whether an archive has the current contents. Only archived contents are ever released. */
export function isArchived(node: Node, inode: Inode, facts: DataFacts): boolean {
  return facts.isAllArchived || inode.offlineBlocks > 0 || node.xattrs.some(({ id, value }) =>
    isFirstPart(id) && recordVersion(xattrOf(value).name) === inode.dataVersion);
}

/** Whether some archive agent may have released the file. Agents keep records in hidden xattrs. */
function mayBeManaged(node: Node, inode: Inode, facts: DataFacts): boolean {
  if (isArchived(node, inode, facts) || node.omitted?.hasHidden === true) return true;
  return node.xattrs.some(({ id, value }) =>
    isFirstPart(id) && parseTags(xattrOf(value).name)?.hide === true);
}

function areValid(extents: readonly Extent[], totalBlocks: number): boolean {
  return extents.every(({ start, len, blkno, flags }, i) => {
    const before = extents[i - 1] ?? { start: 0, len: 0 };
    return len > 0 && start >= before.start + before.len && start + len - 1 <= FILE_BLOCK_MAX
      && (flags & SEF_UNKNOWN) === 0 && (blkno === 0 ? flags === SEF_OFFLINE
      : blkno >= DATA_DEV_START_BLKNO && blkno + len <= totalBlocks);
  });
}

/**
 * The runs of blocks that hold a file's data, online or offline. Unless its extents are certainly
 * current and complete, that is the whole file, because a wrong hole would read as zeros.
 */
export function dataRuns({ trust }: Plan, node: Node, inode: Inode): BlockRun[] {
  const fileBlocks = blocksOfSize(inode);
  const extents = node.extents.map(extentOf);
  const { online, offline } = countBlocks(extents);
  const isKnown = !trust.has(node.ino) && areValid(extents, Infinity)
    && online === inode.onlineBlocks && offline === inode.offlineBlocks;
  if (!isKnown) return [{ start: 0, len: fileBlocks }];

  const runs: BlockRun[] = [];
  for (const { start, len: fullLen, flags } of extents) {
    const len = Math.min(fullLen, fileBlocks - start);
    if (len <= 0 || flags === SEF_UNWRITTEN) continue;

    const last = runs.at(-1);
    if (last !== undefined && last.start + last.len === start) last.len += len;
    else runs.push({ start, len });
  }
  return runs;
}

/** Whether other evidence shows that the blocks of a mapped extent lack this file's data. */
function isLost(extent: Extent, ino: number, { trees, trust }: Plan, facts: DataFacts): boolean {
  const { blkno, len, flags } = extent;
  if (trust.has(ino) && trees.freeData.hasAny(blkno, len)) return true;

  const last = blkno + len - 1;
  const isWritten = (flags & SEF_UNWRITTEN) === 0;
  if (isWritten && facts.overwritten.overlaps(blkno, last)) return true;

  return facts.taken.overlapping([blkno, last]).some((claim) => claim.ino !== ino);
}

function rankOf({ nlink }: Inode, doubt: Trust | undefined): number {
  if (nlink === 0) return 0;
  return doubt === undefined ? SOUND : RANKS[doubt];
}

/**
 * Adds the files that cannot keep their extents to `plan.withoutData` or `plan.unproven`.
 * @returns two files with equally good claims to one block, if there are any
 */
export function judgeData(plan: Plan, nodes: readonly Node[], facts: DataFacts):
    [number, number] | null {
  const { withoutData, trust, trees } = plan;
  const files = nodes.flatMap((node) => (node.inode === null || node.dt !== DT_REG ? []
    : [{ node, ino: node.ino, inode: node.inode, extents: node.extents.map(extentOf) }]));
  const claims: (Claim & { rank: number })[] = [];
  for (const { ino, inode, extents } of files) {
    const mapped = extents.filter((e) => e.blkno !== 0);
    if (!areValid(extents, trees.sb.totalDataBlocks)
        || mapped.some((extent) => isLost(extent, ino, plan, facts))) {
      withoutData.add(ino);
      continue;
    }
    const rank = rankOf(inode, trust.get(ino));
    for (const { blkno, len } of mapped) {
      claims.push({ first: blkno, last: blkno + len - 1, ino, rank });
      facts.accounted.mark(blkno, len);
    }
  }

  const claimed = new RangeSet<number, (typeof claims)[number]>(claims);
  for (const c of claims) {
    const rival = claimed.overlapping([c.first, c.last]).find((o) => o !== c && o.rank >= c.rank);
    if (rival !== undefined && c.rank === SOUND) return [c.ino, rival.ino];
    if (rival !== undefined) withoutData.add(c.ino);
  }

  const isAllOwned = facts.accounted.unmarked().next().done === true;
  for (const { ino, inode, extents } of files) {
    const { online, offline } = countBlocks(extents);
    const doubt = trust.get(ino);
    // With all leaves readable, a wrong count hides no extent unless there is a hole it could fill.
    const isOnlyCount = doubt === undefined && (online + offline >= blocksOfSize(inode)
      || (offline >= inode.offlineBlocks && (online >= inode.onlineBlocks || isAllOwned)));
    const isComplete = online === inode.onlineBlocks && offline === inode.offlineBlocks;
    if (!(isComplete || isOnlyCount)) withoutData.add(ino);
  }

  // Whether a file whose extents are unknown may own blocks that older extents still map.
  const hasRival = !isAllOwned || facts.mayHideFiles || withoutData.size > 0
    || [...trust.values()].includes('suspect')
    || nodes.some((n) => n.inode === null && n.links.some((l) => l.dt === DT_REG))
    || [...plan.losses.kinds.values()].some((kinds) => kinds.has('removed'));
  for (const { node, ino, inode } of files) {
    if (!hasRival || inode.onlineBlocks === 0) continue;

    const doubt = trust.get(ino);
    const isUnconfirmed = doubt === 'suspect' || doubt === 'unverified'
      || (doubt === 'sameData' && mayBeManaged(node, inode, facts));
    if (isUnconfirmed) plan.unproven.add(ino);
  }

  for (const c of claims) {
    assert(withoutData.has(c.ino) || claimed.overlapping([c.first, c.last])
      .every((o) => o === c || withoutData.has(o.ino)), 'no two files keep the same data block');
  }
  return null;
}
