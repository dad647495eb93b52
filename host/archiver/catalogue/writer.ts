/**
 * Writes the next part of the catalogue.
 *
 *   1. collect lines: changes from the meta index, then the next inodes of a base in progress
 *   2. add the new children to the known sets
 *   3. claim the part's number, enter its id, and commit
 *   4. put the part on every target and read it back
 *   5. confirm it, which moves the cursors; then remove the children that have left
 *   6. put the interim parts (`interim.ts`), and remove their batches from the journal
 *
 * The first base of a chain is the walk of the meta index from 0. Later bases scan by inode number,
 * which cannot miss an inode that keeps changing, and share their parts with the ongoing changes.
 *
 * Invariants
 *   - step 3 fails if another agent has changed the state since step 1, so a part with a higher
 *     number has later observations
 *   - the commit in step 3 makes everything that the part describes durable before it is visible
 *   - a target that has missed a part gets later ones only after it (`maintain.ts`), unless no
 *     other target accepts them: a gap would hide the older, complete catalogue that it has
 *   - a target gets interim parts after the regular one, so they are not its newest
 *   - the cursors move only after one target has returned the part intact
 */
import type { Clock } from '../../env/clock.js';
import type { Random } from '../../env/random.js';
import { isOlder, nowMs } from '../../observe/archive/stored.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { markBusy } from '../state/busy.js';
import type { Elapsed, Uptime } from '../state/elapsed.js';
import { recordElapsed } from '../state/elapsed.js';
import { BUSY } from '../state/record.js';
import type { Target } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import { InodeBatch } from '../volume/inode_batch.js';
import { QUARANTINE_NAME, SPARE_DIR, STATE_DIR } from '../volume/state_paths.js';
import type { Position, Volume } from '../volume/volume.js';
import { INO_MAX } from '../volume/volume.js';
import { Children } from './children.js';
import type { CollectorOptions, PartLimits } from './collector.js';
import { Collector, PART_LIMITS } from './collector.js';
import { markFull } from './coverage.js';
import { InoSet, firstOfGroup, groupOf } from './ino_set.js';
import type { Interim } from './interim.js';
import { planInterim, stampsOf } from './interim.js';
import { loadBatches, removeBatches } from './journal.js';
import { Part, numberOfId, partId, partKey } from './part.js';
import { readReplica } from './part_store.js';
import type { CatalogueState, StateFiles } from './state.js';
import { openStateFile } from './state.js';
import type { WriterQueue } from './writer_queue.js';

const BASE_INTERVAL_MS = 7 * 24 * 3600_000;
const BATCH_INODES = 256;
/** The inode number of a scan that has passed all inodes. */
const SCANNED = Number.MAX_SAFE_INTEGER;
/** Bounds the time that one part spends on a range of unused inode numbers. */
const GROUPS_PER_PART = 20_000;
/** More would not fit into the state's xattr. */
const FAILED_MAX = 1000;
const GROUP_RUNS_MAX = 1000;
const RECENT_INODES_MAX = 1000;
const BATCH_TUNING = { fileParallel: 4, callInodes: BATCH_INODES / 4, smallBytes: 0 };

export interface CatalogueDeps {
  /** Gets a line for each expired part that is deleted. */
  logDeletion?: (line: string) => void;
  volume: Volume;
  /** With their marker check (`withMarker`). */
  targets: readonly Target[];
  archiveId: string;
  clock: Pick<Clock, 'now'> & Partial<Pick<Clock, 'sleep'>>;
  random: Random;
  log: Pick<Log, 'warn' | 'info'>;
  uptime: () => Uptime;
  /** Without it, concurrent writers void each other's parts. */
  queue?: WriterQueue;
  limits?: Partial<PartLimits>;
  baseIntervalMs?: number;
}

/** `more`: another part is due at once. */
export interface PartOutcome {
  lines: number;
  more: boolean;
}

/** The highest sequence number whose changes the chain has completely. */
export function coveredSeq({ base, cursor }: Pick<CatalogueState, 'base' | 'cursor'>): bigint {
  if (base === null) return 0n;
  return cursor.ino === INO_MAX ? cursor.seq : cursor.seq - 1n;
}

/** Puts a part and reads it back. @returns null on success, else the reason */
export async function putPart(d: CatalogueDeps, target: Target, key: string, id: string,
  bytes: Buffer): Promise<string | null> {
  try {
    await target.put(key, [bytes], { warm: true, sizeHint: bytes.length });
  } catch (e) {
    if (failureOf(e) === null) throw e;
    if (failureOf(e) === 'full') await markFull(d.volume, target.name, true);
    return asScoutfsError(e).message;
  }
  await markFull(d.volume, target.name, false);
  const result = await readReplica({ target, key }, d.archiveId, id);
  if (result instanceof Part) return null;
  // A listing cannot show corruption, so the object would count as this target's copy of the part.
  if (result.corrupt) {
    await target.delete(key).catch((e: unknown) => { if (failureOf(e) === null) throw e; });
  }
  return result.message;
}

interface Finished {
  id: string;
  bytes: Buffer;
}

/**
 * Tries each list of targets until one has a target that accepts the part.
 * @returns the targets that have it
 */
async function putOnAny(d: CatalogueDeps, { id, bytes }: Finished, errors: string[],
  ...lists: (readonly Target[])[]): Promise<Target[]> {
  const name = `catalogue part ${numberOfId(id)}`;
  for (const some of lists) {
    const outcomes = await Promise.all(some.map((t) => putPart(d, t, partKey(id), id, bytes)));
    errors.push(...outcomes.filter((outcome) => outcome !== null));
    if (!outcomes.includes(null)) continue;
    for (const error of new Set(errors)) d.log.warn(`${name}: ${error}`);
    return some.filter((_, i) => outcomes[i] === null);
  }
  throw new ScoutfsError('CATALOGUE_NOT_WRITTEN', 'EAGAIN',
    { message: `no target has accepted ${name}: ${[...new Set(errors)].join('; ')}` });
}

/** They get the numbers from `state.next` on, and stamps before `nextMs`. */
async function finishInterim(d: CatalogueDeps, options: CollectorOptions, state: CatalogueState,
  planned: readonly Interim[], nextMs: number): Promise<Finished[]> {
  const [stamps, parts] = [stampsOf(planned, state.timeMs, nextMs), [] as Finished[]];
  for (const [i, { lines }] of planned.entries()) {
    const collector = new Collector(options);
    await collector.addInterim(lines.values());
    const id = partId(state.next + i, stamps[i] ?? nextMs, d.random.bytes(8));
    parts.push({ id, bytes: collector.part.finish(
      { archive: d.archiveId, id, previous: parts.at(-1)?.id ?? state.head, base: state.base }) });
  }
  return parts;
}

async function managerFiles(volume: Volume): Promise<Set<number>> {
  const inos = new Set<number>();
  for (const path of [STATE_DIR, SPARE_DIR]) {
    await using dir = await volume.openPath(path);
    for await (const { name, ino } of dir?.entries() ?? []) {
      // Without a line for their directory, a rebuild would put its files into lost+found.
      if (!['containers', QUARANTINE_NAME].includes(name.toString())) inos.add(Number(ino));
    }
  }
  return inos;
}

async function collectChanges(volume: Volume, collector: Collector, from: Position,
  lastSeq: bigint, batchInodes: number): Promise<Position> {
  let batch: number[] = [];
  for await (const position of volume.inodes(from, lastSeq)) {
    if (batch.push(Number(position.ino)) < batchInodes) continue;
    await collector.add(batch);
    if (collector.isFull) return position;
    batch = [];
  }
  await collector.add(batch);
  return lastSeq < from.seq ? from : { seq: lastSeq, ino: INO_MAX };
}

/**
 * A file that is written in every transaction can stay beyond `lastSeq`. Without a line, nothing
 * would keep the last archived version of the file whose path it has taken.
 */
async function collectRecent(volume: Volume, collector: Collector, lastSeq: bigint): Promise<void> {
  const inos: number[] = [];
  for await (const { ino } of volume.recentInodes(lastSeq)) {
    if (inos.push(Number(ino)) === RECENT_INODES_MAX) break;
  }
  await collector.add(inos);
}

/** @returns the next inode number, or SCANNED */
async function collectBase(volume: Volume, collector: Collector, from: number, groups: InoSet,
  batchInodes: number): Promise<number> {
  let [groupCount, batchCount] = [0, 0];
  for (const group of groups.from(groupOf(from))) {
    const ino = Math.max(from, firstOfGroup(group));
    if (groupCount++ === GROUPS_PER_PART) return ino;
    const inos = (await volume.allocatedInos(BigInt(ino))).map(Number);
    for (let at = 0; at < inos.length; at += batchInodes) {
      // At least one batch, so that the scan advances however many changes there are.
      if (batchCount++ > 0 && collector.isFull) return inos[at] ?? ino;
      await collector.add(inos.slice(at, at + batchInodes));
    }
  }
  return SCANNED;
}

async function hasBusyFiles(volume: Volume): Promise<boolean> {
  const found = volume.search(BUSY)[Symbol.asyncIterator]();
  const { done } = await found.next();
  await found.return?.();
  return done !== true;
}

/**
 * Step 1.
 * @param firstKnown a deletion goes unnoticed if only parts before this one have the inode
 * @returns the state after the part
 */
async function collect(d: CatalogueDeps, state: CatalogueState, collector: Collector,
  lastSeq: bigint, firstKnown: number): Promise<CatalogueState> {
  const batch = Math.min(BATCH_INODES, d.limits?.inodes ?? BATCH_INODES);
  const timeMs = nowMs(d.clock);
  const isBaseDue = state.base === null || state.base < firstKnown ||
    isOlder(state.baseMs, timeMs, d.baseIntervalMs ?? BASE_INTERVAL_MS);
  const scan = state.scan ?? (isBaseDue ? { from: state.next, ino: 1 } : null);
  const cursor = await collectChanges(d.volume, collector, state.cursor, lastSeq, batch);
  const ino = scan !== null && state.base !== null
    ? await collectBase(d.volume, collector, scan.ino, state.groups, batch)
    : cursor.ino === INO_MAX ? SCANNED : 1;
  await collector.add(state.failed);
  if (collector.part.lines > 0 && !collector.isFull) {
    await collectRecent(d.volume, collector, lastSeq);
  }
  if (state.base !== null || ino === SCANNED) await collector.addJournalled();
  await collector.finish();

  for (const each of collector.busy) await markBusy(d.volume, BigInt(each));
  const failed = [...collector.failed.keys()];
  for (const [each, why] of collector.failed) {
    if (!state.failed.includes(each)) d.log.warn(`catalogue: cannot read inode ${each}: ${why}`);
  }
  if (failed.length > FAILED_MAX) {
    throw new ScoutfsError('CATALOGUE_FAILED', 'EIO', { message:
      `catalogue: ${failed.length} inodes cannot be read; run 'scoutfs doctor'` });
  }
  const groups = state.groups.union(InoSet.of([...collector.groups])).coarsened(GROUP_RUNS_MAX);
  const linesWith = (isIncomplete: boolean): InoSet =>
    InoSet.of([...collector.described].flatMap(([each, is]) => (is === isIncomplete ? each : [])));
  const incomplete =
    state.incomplete.minus(linesWith(false)).union(linesWith(true)).coarsened(GROUP_RUNS_MAX);
  const next = { ...state, scan, failed, groups, incomplete };
  if (collector.isUnfinished) return next;
  if (scan === null) return { ...next, cursor };
  // The older base may have the only line of an inode that cannot be read now.
  if (ino !== SCANNED || (state.base !== null &&
    (failed.length + collector.busy.size > 0 || await hasBusyFiles(d.volume)))) {
    return { ...next, cursor, scan: { from: scan.from, ino } };
  }
  return { ...next, cursor, scan: null, base: scan.from, baseMs: timeMs };
}

/** Counts the time that has passed. */
export function tick(d: CatalogueDeps, state: CatalogueState): Promise<Elapsed> {
  return recordElapsed(d, state.elapsedMs);
}

/** Completes the entry of the newest part. A kill can leave that to the next writer. */
export async function confirmHead(d: CatalogueDeps, files: StateFiles, state: CatalogueState):
Promise<void> {
  const { head, base, failed } = state;
  const entry = head === null ? null : await files.part(numberOfId(head));
  if (head === null || entry === null || entry.confirmed) return;
  // Its age counts from now: only now is it certain that a target has it.
  await files.setPart(numberOfId(head), {
    ...entry, timeMs: nowMs(d.clock), elapsedMs: (await tick(d, state)).ms, confirmed: true,
    ...base === null ? {} : { covers: { seq: coveredSeq(state), base, failed } },
  });
}

/**
 * Writes one part with changes up to `lastSeq`, unless there is nothing to write.
 * @param upToDate lists the targets that have all parts from a number on, and the errors of those
 *   that are unreachable; throws if the volume must not write to the targets
 * @throws CATALOGUE_NOT_WRITTEN if no target has the part
 */
export async function writePart(d: CatalogueDeps, files: StateFiles, lastSeq: bigint,
  upToDate: (from: number) => Promise<{ targets: Target[]; errors: string[] }>):
Promise<PartOutcome> {
  const state = await files.read();
  await confirmHead(d, files, state);
  await using childrenFile = await openStateFile(d.volume, 'children');
  const children = new Children(childrenFile, d.random);
  const firstKnown = await children.firstPart(state.next);
  const options: CollectorOptions = {
    volume: d.volume, batch: new InodeBatch({ volume: d.volume, tuning: BATCH_TUNING }),
    children, limits: { ...PART_LIMITS, ...d.limits }, cursor: state.cursor,
    ignored: await managerFiles(d.volume),
  };
  const journal = await loadBatches(d.volume, options.limits, nowMs(d.clock));
  const collector = new Collector({ ...options, journal: journal.batches.flatMap((b) => b.lines) });
  const after = await collect(d, state, collector, lastSeq, firstKnown);
  const { lines } = collector.part;
  const changesNothing = after.base === state.base && after.scan?.ino === state.scan?.ino &&
    after.failed.join() === state.failed.join();
  if (lines === 0 && changesNothing) return { lines, more: false };

  const { targets, errors } = await upToDate(after.base ?? after.scan?.from ?? state.next);
  await collector.storeAdditions();
  const missed = planInterim(journal.batches, collector.journalled);
  // An interim part continues a complete base.
  const planned = state.base === null ? [] : missed;
  const number = state.next + planned.length;
  // Each part needs a millisecond of its own, or `restore --at` could not select it.
  if (planned.length > 0) await d.clock.sleep?.(planned.length + 1);
  // Numbers give the order. A time that was forced to ascend would stay wrong after a clock jump.
  const [timeMs, elapsedMs] = [nowMs(d.clock), (await tick(d, state)).ms];
  const interim = await finishInterim(d, options, state, planned, timeMs);
  const id = partId(number, timeMs, d.random.bytes(8));
  const claimed = await files.swap(state, { next: number + 1, timeMs, elapsedMs });
  if (claimed === null) return { lines: 0, more: true };
  const { base } = after;
  const bytes = collector.part.finish({ archive: d.archiveId, id, previous: state.head, base });
  for (const [i, part] of [...interim, { id, bytes }].entries()) {
    const entry = { ids: [part.id], timeMs, elapsedMs, size: part.bytes.length, confirmed: false };
    // After a loss of the state, the swap also succeeds for an agent whose state is outdated.
    if (!await files.setPart(state.next + i, entry, 'create')) return { lines: 0, more: true };
  }
  await files.setLastEntered(id);
  await d.volume.sync();

  let holders = await putOnAny(d, { id, bytes }, errors,
    targets, d.targets.filter((target) => !targets.includes(target)));

  const { cursor, scan, baseMs, groups, failed, incomplete } = after;
  const confirmed =
    await files.swap(claimed, { head: id, base, baseMs, cursor, scan, groups, failed, incomplete });
  if (confirmed === null) {
    d.log.warn(`catalogue part ${number} is void, because another process has changed the `
      + 'catalogue during its upload; the next part repeats it');
    return { lines: 0, more: true };
  }
  await confirmHead(d, files, confirmed);
  await collector.storeRemovals();
  for (const part of interim) holders = await putOnAny(d, part, [], holders);
  const isPostponed = planned.length < missed.length;
  if (!isPostponed) await removeBatches(d.volume, journal.batches);
  await d.volume.sync();
  const isScanning = scan !== null && scan.ino !== SCANNED;
  return { lines, more: collector.isUnfinished || cursor.ino !== INO_MAX || isScanning ||
    isPostponed || journal.more };
}
