/**
 * Makes the plan of a repair from the survey, by reading only.
 *
 *   evidence  ->  second walk  ->  indexes, links  ->  inodes in gaps  ->  late changes  ->  settle
 *             ->  names of vanished files
 */
import { INODE_INDEX_ZONE, LOCK_INODE_GROUP_NR, ROOT_INO } from '../../core/format.js';
import type { Timespec } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { viewOf } from '../../util/bytes.js';
import type { Mismatch } from '../check/ledger.js';
import { RangeSet, rangesOf } from './gaps.js';
import { History, NO_INODE, QUOTA_RULES } from './history.js';
import type { Evidence } from './history.js';
import { reportLate } from './late.js';
import type { Claim } from './late.js';
import { Links } from './links.js';
import type { Loss, NamedInode } from './losses.js';
import type { Plan } from './plan.js';
import { dropBadRules, recoverQuota } from './quota.js';
import { InodeRecovery } from './recover.js';
import { listLosses, separateDeleted } from './report.js';
import { Settler } from './settle.js';
import type { BlockRange, Survey } from './survey.js';
import { Suspicion } from './suspect.js';
import { reportDiscarded } from './sync_log/discarded.js';
import { nameTraces, vanishedRanges } from './traces.js';
import { idAt, secondOfId, thirdOfId, zoneOfId } from './version.js';
import type { Id, Version } from './version.js';

export interface PlanOptions {
  now: Timespec;
  isAllArchived: boolean;
  keepsUnverified: boolean;
  keepsPermissions: boolean;
  data: Device;
  isSuperLost: boolean;
  /** Items of discarded sync log records; null if none is discarded. */
  discarded: ReadonlyMap<Id, Version> | null;
  /** Data blocks that were overwritten or cut off. */
  overwritten: readonly BlockRange[];
  /** The first inode number that was never handed out. */
  nextIno: number;
}

export interface Outcome {
  losses: Loss[];
  /** Files without a loss that have items from older copies or from a bad block. */
  recovered: NamedInode[];
  notes: string[];
  nextIno: number;
}

/** Makes the index and orphan items match the inodes and xattrs in the readable leaves. */
function fixIndexes(plan: Plan, mismatches: readonly Mismatch[]): void {
  for (const { match, sign, bytes } of mismatches) {
    if (match !== 'index/inode' && match !== 'orphan/inode' && match !== 'indx/xattr') continue;
    const id = idAt(viewOf(bytes), 0);
    plan.edits.mark(id, sign < 0);
    if (sign > 0 && match === 'orphan/inode') plan.mayBeDeleted.add(secondOfId(id));
    if (sign > 0 && zoneOfId(id) === INODE_INDEX_ZONE) plan.leaked.delete(thirdOfId(id));
  }
}

/**
 * @param mismatches the result of the survey's second walk, given the blocks that `evidence` claims
 * @throws REPAIR_AMBIGUOUS (EUCLEAN), CHECK_MEMORY (ENOMEM)
 */
export function makePlan(plan: Plan, survey: Survey, evidence: Evidence,
  mismatches: Mismatch[], o: PlanOptions): Outcome {
  const { trees, losses } = plan;
  const suspicion = new Suspicion(trees, evidence);
  const mergedSeq = trees.scannedAtSeq ?? survey.most.fsSeq;
  const committedSeq = trees.scannedAtSeq === null ? trees.sb.seq
    : trees.committedLogs.reduce((most, { lt }) => Math.max(most, lt.maxItemSeq), mergedSeq);
  // Without the whole index, an inode without links may be a user's file.
  if (suspicion.lackIndex.size === 0) for (const ino of survey.walk.fs.leaked) plan.leaked.add(ino);
  fixIndexes(plan, mismatches);
  dropBadRules(plan, survey);
  for (const ino of survey.report.lostXattrs) plan.doubtXattrs(ino, () => true);
  const links = new Links(plan, evidence, suspicion, mismatches);
  for (const h of evidence.histories.values()) {
    if (h.ino === NO_INODE) continue;
    new InodeRecovery({ plan, suspicion, links, mergedSeq, committedSeq }, h).run();
  }
  recoverQuota(plan, evidence.histories.get(NO_INODE) ?? new History(NO_INODE),
    evidence.gaps.overlapping(QUOTA_RULES).filter(({ log }) =>
      trees.sb.fmtVers >= 2 && (log === null || evidence.mayHave(log, QUOTA_RULES[0]))));
  const taken: Claim[] = trees.scannedAtSeq === null ? []
    : reportLate(plan, evidence, { mergedSeq, committedSeq, isFsScanned: o.isSuperLost });
  if (o.discarded !== null) reportDiscarded(plan, o.discarded);
  const { parents } = survey.walk.fs;
  const { blindGaps } = suspicion;
  const settler = new Settler(plan, {
    parents, now: o.now, lostFoundIno: o.nextIno, accounted: survey.accounted,
    taken: new RangeSet<number, Claim>(taken), isAllArchived: o.isAllArchived,
    keepsUnverified: o.keepsUnverified, mayHideFiles: blindGaps.length > 0,
    keepsPermissions: o.keepsPermissions, data: o.data, overwritten: rangesOf(o.overwritten),
  });
  settler.run();
  // Roots from a scan may lack the leaf with the deletion of any inode, not only one in a gap.
  const isScanned = trees.scannedAtSeq !== null;
  for (const ino of isScanned && blindGaps.length > 0 ? losses.kinds.keys() : []) {
    if (losses.has(ino, 'removed') && !plan.damaged.has(ino)) plan.mayBeDeleted.add(ino);
  }
  // A vanished file had an entry in a directory that still exists, or an ancestor of it had.
  const incomplete = [...settler.dirs].filter((dir) =>
    plan.uncounted.has(dir) || losses.has(dir, 'names', 'outdated', 'attributes'));
  const lacking = blindGaps.length > 0 ? incomplete : [];
  // Lost files show that a tree without any known root was not the empty one of mkfs.
  if (trees.sb.fsRoot.height === 0 && lacking.length > 0 && trees.sb.fmtVers >= 2) {
    losses.add(NO_INODE, 'quota');
  }
  nameTraces(plan, survey, evidence, links, lacking);
  separateDeleted(plan, links, isScanned || incomplete.length > 0);
  for (const dir of lacking) {
    losses.add(dir, 'unknown');
    losses.recovered.delete(dir);
  }
  // Without the super block, a root with gaps may not be the right one.
  const inodeRanges: [number, number][] = o.isSuperLost ? [[ROOT_INO + 1, o.nextIno - 1]]
    : vanishedRanges(blindGaps, evidence, o.nextIno);
  return {
    ...listLosses(plan, parents, inodeRanges),
    nextIno: o.nextIno + (losses.newPaths.size > 0 ? LOCK_INODE_GROUP_NR : 0),
  };
}
