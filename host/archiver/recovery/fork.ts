/**
 * Examines a volume before `adopt` or `takeover` changes it: which tips its tree lacks, where its
 * history has left theirs, and whether its blocks can be trusted.
 *
 * Invariants
 *   - it changes nothing, and decides by timelines and part numbers, never by timestamps
 *   - a stored fork is used again, because a recovery erases the evidence for it
 */
import { LOAD_GAP } from '../../core/load_gap.js';
import { ownerRecords } from '../catalogue/owner_record.js';
import { ORIGINAL, numberOfId, timelineOf } from '../catalogue/part.js';
import type { ListedPart, PartStore } from '../catalogue/part_store.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import { StateFiles } from '../catalogue/state.js';
import type { Tips } from '../catalogue/tips.js';
import { inHistoryOrder, includes, lastOfEachTimeline } from '../catalogue/tips.js';
import {
  foreignParts, hasSameOrigin, positionOf, wholeOrigin,
} from '../catalogue/volume_origin.js';
import { TIMELINE_VERSION } from '../policy/agent_version.js';
import type { Recovery } from '../restore/recovery.js';
import { firstSeqOf, hasJumped } from '../state/counters.js';
import type { Origin } from '../state/origin.js';
import type { ForkPoint, RecoveryState } from '../state/recovery.js';
import { readAdopted, readRecovery } from '../state/recovery.js';
import type { Tenure } from '../state/tenure.js';
import { readTenure, volumeName } from '../state/tenure.js';
import type { Context } from '../store/context.js';
import type { Volume } from '../volume/volume.js';

/** A fork point, in relation to one catalogue. */
export interface Fork extends ForkPoint {
  /** A rebuild lies between them. It assigns new inode and sequence numbers. */
  isRenumbered: boolean;
}

export interface Examination {
  /** What the tree includes. `open` has all tips that it lacks, the current history first. */
  origin: Origin;
  /** To be stored while `adopt` runs. */
  state: RecoveryState & { fork: ForkPoint };
  /** The tips that the volume can become equal to, because it has published nothing since. */
  exact: readonly string[];
  /** The targets have parts that the volume has not entered. */
  hasForeignParts: boolean;
}

/** Whether an inode of the volume that the catalogue lacks was deleted, unless it is newer. */
export function provesDeletions(snapshot: Snapshot, fork: Fork): boolean {
  return snapshot.isWhole && !fork.isUnscanned;
}

/**
 * Whether a file can have blocks from before the load or rollback. A write since a load leaves its
 * other blocks.
 * @param recentIno was issued since the load
 */
export function predatesCheck(ino: bigint, dataSeq: bigint, lastSeq: bigint, recentIno: bigint):
boolean {
  return dataSeq <= lastSeq || hasJumped(ino, recentIno);
}

/** The listed parts whose changes the volume had before this run. */
export function ownParts({ store }: Recovery, { origin }: Examination): ListedPart[] {
  return inHistoryOrder(store.parts).filter(({ id }) => includes(origin, id));
}

export async function forkTo(volume: Volume, point: ForkPoint, snapshot: Snapshot | null):
Promise<Fork> {
  const isRenumbered = snapshot !== null && !await hasSameOrigin(volume, snapshot);
  return { ...point, isRenumbered, isUnscanned: isRenumbered && point.isUnscanned };
}

/**
 * For a diverged history. Both volumes have assigned the same inode and sequence numbers since, and
 * a file that the other one lacks need not have been deleted.
 */
export function divergedFork(sharedMs: number): Fork {
  return { coveredSeq: 0n, coveredMs: sharedMs, lastSharedSeq: 0n, isLoaded: false,
    isRenumbered: true, isUnscanned: true };
}

/** Earlier releases write a recovery in the original timeline, so other signs have to show one. */
async function hasEarlierHeir(volume: Volume, tenure: Tenure | null, store: PartStore,
  newest: Snapshot | null): Promise<boolean> {
  const [owner] = ownerRecords(store);
  const name = await volumeName(volume, tenure?.volume);
  const isOtherOwner = owner !== undefined && owner.agentMin < TIMELINE_VERSION &&
    (owner.epoch > (tenure?.epoch ?? 1) || owner.volume !== name);
  if (isOtherOwner) return true;

  // A rebuilt volume of release 0.3.0 leaves no owner record.
  return newest !== null && timelineOf(newest.chain.head.id) === ORIGINAL &&
    !await hasSameOrigin(volume, newest);
}

/** Whether a later state of this very volume has written parts, as before a snapshot rollback. */
async function isRolledBack(ctx: Context, tenure: Tenure | null, store: PartStore,
  foreign: readonly ListedPart[], newest: Snapshot | null): Promise<boolean> {
  const own = tenure?.timeline?.id ?? ORIGINAL;
  if (!foreign.some(({ id }) => timelineOf(id) === own)) return false;
  if (own !== ORIGINAL) return true;

  // A volume that has lost its state has no coverage, and its blocks are its own.
  const hasState = (await ctx.catalogue.coverage()).seq > 0n;
  return hasState && !await hasEarlierHeir(ctx.volume, tenure, store, newest);
}

/** The time of the last part that a later state of this very volume has written. */
function lastOwnPartMs(tenure: Tenure | null, foreign: readonly ListedPart[]): number {
  const own = tenure?.timeline?.id ?? ORIGINAL;
  return foreign.filter(({ id }) => timelineOf(id) === own)
    .reduce((lastMs, { timeMs }) => Math.max(lastMs, timeMs), 0);
}

/**
 * @param earlierSeqs that the volume has had at some time
 * @param rolledBackMs undefined unless the volume was rolled back
 */
async function findForkPoint(ctx: Context, seq: bigint, earlierSeqs: readonly bigint[],
  rolledBackMs?: number): Promise<ForkPoint> {
  const { partMs } = await ctx.catalogue.status();
  const { seq: coveredSeq, unscannedSeq } = await ctx.catalogue.coverage();

  const beforeLoad = [await firstSeqOf(ctx.state), ...earlierSeqs.filter((s) => hasJumped(s, seq))]
    .reduce((max, each) => (each > max ? each : max), coveredSeq);
  const isLoaded = hasJumped(beforeLoad, seq);
  // A former owner keeps all that it has written since its last part.
  const unloadedSeq = coveredSeq > 0n && rolledBackMs === undefined ? coveredSeq : seq;

  return {
    coveredSeq, coveredMs: partMs ?? 0, isLoaded,
    lastSharedSeq: isLoaded ? beforeLoad + BigInt(LOAD_GAP / 2) : unloadedSeq,
    isUnscanned: unscannedSeq > 0n || (isLoaded && partMs === null),
    rolledBackMs,
  };
}

/** The fork point of a volume that has no stored one, for a check before `adopt`. */
export async function presentForkPoint(ctx: Context): Promise<ForkPoint> {
  return await findForkPoint(ctx, await ctx.state.settle(ctx.clock), []);
}

/** Whether the history of a tip has all of the tree's. */
async function continues(tips: Tips, store: PartStore, { from }: Origin, tip: string):
Promise<boolean> {
  const theirs = await tips.originAt(tip);
  return Object.entries(from).every(([timeline, number]) => {
    const twins = store.parts.filter((p) => p.number === number && timelineOf(p.id) === timeline);
    return twins.length <= 1 && (theirs.from[timeline] ?? 0) >= number;
  });
}

/** @param newest the current history; null if the volume owns the archive */
export async function examine(ctx: Context, { store, tips }: Recovery, newest: Snapshot | null):
Promise<Examination> {
  const { volume } = ctx;
  await using files = await StateFiles.open(volume);
  const tenure = await readTenure(volume);
  const position = await positionOf(volume, files, tenure);
  const whole = wholeOrigin(position);
  const foreign = await foreignParts(files, store);

  // Only the entries show a twin's branch whose numbers this volume has used on another target.
  const beside = foreign.filter(({ id }) => includes(whole, id));
  const twinTips = lastOfEachTimeline(foreign)
    .filter(({ id }) => beside.some((part) => timelineOf(part.id) === timelineOf(id)));
  const known = [...position.origin.open, ...twinTips.map(({ id }) => id)];
  const open = await tips.openFor({ ...position.origin, open: known }, position.last);

  const seq = await ctx.state.settle(ctx.clock);
  const stored = await readRecovery(volume) ?? await earlierState(volume, seq);
  const isPending = stored !== null && stored.step !== 'done';
  const isPublished = tenure?.timeline !== undefined &&
    timelineOf(position.last ?? '') === position.timeline;
  const isSameFork = stored !== null && !hasJumped(stored.seq, seq) &&
    (isPending || !isPublished || newest === null);
  const storedFork = isSameFork ? stored.fork : null;

  const isRollback = await isRolledBack(ctx, tenure, store, foreign, newest);
  const earlierSeqs = [stored?.seq ?? 0n, tenure?.counters?.seq ?? 0n];
  const rolledBackMs = isRollback ? lastOwnPartMs(tenure, foreign) : undefined;
  const fork = storedFork ?? await findForkPoint(ctx, seq, earlierSeqs, rolledBackMs);

  let checkSeq = isRollback ? seq : 0n;
  // After several loads or rollbacks, it is the last one that may have changed a file's blocks.
  if (storedFork === null && fork.isLoaded) checkSeq = seq - BigInt(LOAD_GAP / 2);
  else if (storedFork !== null && isPending) checkSeq = stored.checkSeq;

  // A volume that knows nothing of its history is taken for the current one.
  const candidates = Object.keys(whole.from).length === 0 ? open.slice(0, 1) : open;
  const isRolling = stored?.step === 'rollForward' && storedFork !== null;
  const continued: string[] = [];
  const exact: string[] = [];
  for (const tip of candidates) {
    const isJudged = storedFork !== null && position.origin.open.includes(tip);
    const isContinued = isJudged ? stored?.continued.includes(tip) === true
      : beside.length === 0 && await continues(tips, store, whole, tip);
    if (isContinued) continued.push(tip);
    if (isContinued && (!isJudged || !isPublished || isRolling)) exact.push(tip);
  }

  return {
    origin: { from: whole.from, open }, exact, hasForeignParts: foreign.length > 0,
    state: { step: isRolling ? 'rollForward' : 'check', seq, checkSeq, fork, continued,
      ...isPending && storedFork !== null &&
        { hasLosses: stored.hasLosses === true, mismatchSeq: stored.mismatchSeq } },
  };
}

/** The state of a recovery that release 0.4.0 has begun. */
async function earlierState(volume: Volume, seq: bigint): Promise<RecoveryState | null> {
  const adopted = await readAdopted(volume);
  if (adopted === null) return null;

  // A dump can have been taken of a volume with that state.
  const knownSeq = (await readTenure(volume))?.counters?.seq ?? seq;
  return { step: 'done', seq: knownSeq, checkSeq: 0n, fork: adopted.fork,
    continued: [adopted.part] };
}

/**
 * The newest listed part that both the volume and a tip include.
 * @param fork if the tip continues the volume's history
 */
export async function lastCommonPart({ store, tips }: Recovery, ours: Origin, tip: string,
  fork: ForkPoint | null): Promise<ListedPart | undefined> {
  const covered = store.parts.find(({ timeMs }) => timeMs === fork?.coveredMs);
  if (covered !== undefined) return covered;

  const theirs = await tips.originAt(tip);
  const timeline = Object.keys(ours.from).filter((each) => each in theirs.from).sort().at(-1);
  if (timeline === undefined) return undefined;

  const lastNumber = Math.min(ours.from[timeline] ?? 0, theirs.from[timeline] ?? 0);
  let id: string | null | undefined = store.parts
    .findLast((part) => timelineOf(part.id) === timeline && part.number <= lastNumber)?.id;
  // The branches of twins have forked before their duplicate numbers.
  while (id != null && (id === tip || tips.hasTwin(id))) id = await tips.previousOf(id);
  return id == null || numberOfId(id) > lastNumber ? undefined : store.find(id);
}
