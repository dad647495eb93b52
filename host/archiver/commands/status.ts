/**
 * The state of an archive as data, for `status`, metrics, `doctor` and the dashboard. It needs no
 * running agent and changes nothing.
 *
 * The cost is linear in what is wrong or pending, not in the size of the volume: files without a
 * copy lie ahead of the copy cursor or below a directory that has just moved, and failed files,
 * conflicts and corrupt containers are found by search. Only a probe of encrypted targets reads all
 * ledgers, for their keys, and so does one of a moved target until its copies have been read.
 * A backlog of more than `tuning.statusFiles` is estimated (`status_backlog.ts`).
 * A `StatusReader` remembers the pending files, so polling reads only what has changed since.
 */
import { asScoutfsError, assert } from '../../observe/errors.js';
import { hasMoreThan, inBatches, mapAhead } from '../../util/async.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { hex16 } from '../../util/text.js';
import { U64Set } from '../../util/u64_set.js';
import type { CatalogueStatus, Ownership } from '../catalogue/catalogue.js';
import { nameOfId } from '../catalogue/part.js';
import { UNRECORDED } from '../copy/copy_now.js';
import { Places, filesBelow, movesCursor } from '../copy/places.js';
import type { Delays } from '../policy/delays.js';
import { delaysOf, longestDelays, recoveryDelayMs, shortestDelays } from '../policy/delays.js';
import type { TargetProblem } from '../pool/target_pool.js';
import { despiteLease, isBusy } from '../state/busy.js';
import { START, earliest, endOf, later, readCursor, shareOf } from '../state/cursor.js';
import type { ClockJump } from '../state/elapsed.js';
import { readElapsed } from '../state/elapsed.js';
import type { FirstChange, FirstChanges } from '../state/first_changes.js';
import { changedGroups, firstChangeOf, groupStart, readFirstChanges, successorOf }
  from '../state/first_changes.js';
import { STATE } from '../state/keys.js';
import { lackingTargets } from '../state/ledger.js';
import { BUSY, CONFLICT, FAILED, QUEUED, readConflict } from '../state/record.js';
import { ignoreUnlessFatal, isFatal } from '../stop.js';
import { openTipsOf, readTenure } from '../state/tenure.js';
import type { Context } from '../store/context.js';
import { unservedProblems } from '../store/drives.js';
import type { Heartbeat } from '../store/heartbeat.js';
import { watchedAgents } from '../store/heartbeat.js';
import { LedgerCache, VIEW_PARTS, inspectRow, protectionOf, readFailure }
  from '../store/inspect.js';
import { keepInForce } from '../store/keep.js';
import type { TargetKeys } from '../store/key_needs.js';
import { keyNeeds } from '../store/key_needs.js';
import { countUnread, readMovedCatalogues, readMoves } from '../store/moved_targets.js';
import { filesWithoutData } from '../store/no_data.js';
import { MINUTE_MS, SECOND_MS } from '../tuning.js';
import { sampleIndex } from '../volume/index_sample.js';
import { currentMismatches } from '../volume/mismatches.js';
import type { Row } from '../volume/row.js';
import { RowLookup, readPosix, readRows, tasksAhead } from '../volume/row_pages.js';
import type { IndexSample, Position, Space } from '../volume/volume.js';
import { ROOT_INO, isBefore } from '../volume/volume.js';
import type { Backlog } from './status_backlog.js';
import { estimateBacklog, nextChangeMs } from './status_backlog.js';
import { CatalogueLag } from './status_catalogue.js';
import type { Degraded } from './status_containers.js';
import { DegradedContainers, countLostLedgers } from './status_containers.js';
import type { SampledCopy } from './status_objects.js';
import { expiryProblems, missingObjects } from './status_objects.js';
import type { Totals } from './status_totals.js';
import { TotalsReader } from './status_totals.js';

const EXAMPLES_DEFAULT = 10;
/** The most inodes that are inspected to count a small backlog, in `tuning.statusFiles`. */
const WALK_FACTOR = 25;
/** Beside an estimate, each list is read only this far, for the age of the oldest change. */
const OLDEST_INODES = 16;
/** The marked containers per reading of the totals, in `tuning.statusFiles`. */
const CONTAINERS_FACTOR = 10;
const FAILED_READ_MAX = 1000;
/** Without a probe, so many containers whose copies all have gaps are searched for their files. */
const PARTIAL_CONTAINERS_MAX = 16;
/** Of the files whose first change is known, so many of the oldest are read on every call. */
const CHANGED_READ_MAX = 1000;
/** So many of those are looked up by path if they are gone, as after a save by rename. */
const REPLACED_MAX = 100;

export interface TargetStatus {
  name: string;
  kind: string;
  /** null when it was not probed */
  reachable: boolean | null;
  /** from the probe, from live agents, or else from the last `run --once` */
  problems: TargetProblem[];
  /** Containers that should have a good copy here and do not, and their live bytes. */
  missingCopies: number;
  missingBytes: number;
  /** those of them whose copy is missing or corrupt on the target */
  badCopies: number;
  /** found by the last weekly audit */
  unknownObjects: number;
  /** Only with a probe, after a move: a minimum of the copies that have not been read since. */
  unreadCopies?: number;
  /** What is known of its catalogue since it has moved, unless that is intact. */
  movedCatalogue?: 'unread' | 'corrupt';
  /** Only for an encrypted target that was probed. */
  keys?: TargetKeys;
}

export interface ArchiveStatus {
  id: string;
  /** when this was read, in milliseconds since 1970, as are all times here */
  at: number;
  /** null when the targets were not probed */
  owner: Ownership | null;
  /** The last parts of the adopted histories that the tree lacks (`catalogue/tips.ts`). */
  openTips: { part: number; timeMs: number }[];
  /** The longer `keep` that is still in force after a change of the policy. */
  keepHold: { keepMs: number | null; leftMs: number } | null;
  space: Space & { high: number; low: number };
  /** What files refer to. A file counts once per segment. Up to 10 s old. */
  archived: { containers: number; segments: number; bytes: number };
  /** Files that need a copy and have none: exact if `complete`, else `estimated` or minimums. */
  uncopied:
  { files: number; bytes: number; oldestAgeMs: number; complete: boolean; estimated?: true };
  /**
   * The age of the oldest change that has no copy or is not in the catalogue; 0 without one. The
   * changes of a backlog that were not inspected count as having no copy.
   */
  unrecoverableAgeMs: number;
  /** The most by which a file's age exceeds the `after`, and the `max_delay`, of its own rule. */
  overdue: { copyMs: number; recoveryMs: number };
  /** Offline files without a good copy on any target of the policy. A minimum without a probe. */
  noData: { files: number; examples: { ino: bigint; path: Buffer }[] };
  /** Containers that files need and that have no good copy on any target. */
  lost: { containers: number; bytes: number };
  /** Marked for repair and not counted. If there are any, the counts of copies are minimums. */
  uninspectedContainers: number;
  failed: {
    files: number;
    examples: { ino: bigint; path: Buffer; step: string; reason: string }[];
  };
  /** Files whose bytes differed from a copy of the same version. Both sides are kept. */
  conflicts: { files: number; examples: { ino: bigint; path: Buffer; since: number }[] };
  /** Inodes that the catalogue lacks, or has without all their xattrs and names. */
  uncatalogued: { inodes: number; examples: { ino: bigint; path: Buffer }[] };
  /** Containers that files refer to and that have no ledger; null when it was not probed. */
  lostLedgers: number | null;
  clockJump: ClockJump | null;
  /** pending batch stage requests */
  queued: number;
  /** Blocks that processes on this mount are waiting for. */
  waiters: number;
  targets: TargetStatus[];
  /** `here`: on this mount. Counters and stage latency are in the heartbeats. */
  agents: (Heartbeat & { alive: boolean; here: boolean })[];
  lastOnce: Heartbeat | null;
  catalogue: CatalogueStatus;
}

export interface StatusOptions {
  /** Contact the targets. The context must have the mode `probe`. */
  probe?: boolean;
  /** The most inodes that this call reads ahead of the copy cursor, apart from a sample. */
  inodesMax?: number;
  /** Inspect all containers, and a large backlog as far as memory allows. */
  isThorough?: boolean;
  /** The most files that each list names. */
  examplesMax?: number;
  onProgress?: (inodes: number) => void;
}

interface Pending {
  at: Position;
  bytes: number;
  sinceMs: number;
  /** Unknown for a leased file. */
  delays?: Delays;
  /** Of its latest record. */
  version?: string;
  /** It is offline without a record, so it cannot get a copy. */
  isUnrecorded?: true;
}

/** Of one walk over changed inodes. */
interface Limits {
  inodes: number;
  files: number;
}

export class StatusReader {
  private readonly pending = new Map<bigint, Pending>();
  private readonly totals: TotalsReader;
  private walked = START;
  private readonly lag: CatalogueLag;
  /** The containers of the offline files without a good copy that this reader has seen. */
  private readonly withoutData = new U64Set();
  private readonly firstChanges = new BoundedCache<bigint, Promise<FirstChanges>>(CHANGED_READ_MAX);
  private watchedMs = 0;

  /** Make a new reader with a new context when `ctx.policyText` is no longer the stored one. */
  constructor(private readonly ctx: Context) {
    this.totals = new TotalsReader(ctx);
    this.lag = new CatalogueLag(ctx);
  }

  async read(options: StatusOptions = {}): Promise<ArchiveStatus> {
    const { ctx } = this;
    const { rid, committedSeq } = await ctx.volume.stat();
    const now = ctx.now();
    const agents = (await watchedAgents(ctx)).map(({ heartbeat, isAlive }) => ({
      ...heartbeat, alive: isAlive, here: heartbeat.id.startsWith(hex16(rid)),
    }));
    const lastOnce = await ctx.state.get(STATE.once);
    const alive = agents.filter((agent) => agent.alive);
    const reporters = alive.length > 0 || lastOnce === null ? alive : [lastOnce];
    const targets = await this.targets(reporters.flatMap((r) => r.problems), options);
    for (const { name, problems } of targets) {
      problems.push(...unservedProblems(alive, ctx.targets.get(name)));
    }
    this.firstChanges.clear();
    this.watchedMs = alive.length > 0 ? now - MINUTE_MS : lastOnce?.at ?? ctx.archive.created;
    const { examplesMax = EXAMPLES_DEFAULT } = options;
    const { failed, uncopied, overdue, uninspectedMs } =
      await this.files(committedSeq, now, options);
    // A user waits for a probe. The metrics can take longer, and must show every loss.
    const containersMax = options.probe === true && options.isThorough !== true
      ? ctx.tuning.statusContainers : Infinity;
    const { noData: lostFiles, ...containers } = await this.containers(targets, containersMax,
      options.probe === true ? Math.max(FAILED_READ_MAX, examplesMax) : null);
    if (options.probe === true) await this.addUnread(targets, containersMax);
    const catalogue = await ctx.catalogue.status();
    const flawed = [...new Set([...catalogue.failed, ...catalogue.incomplete])].map(BigInt);
    let queued = 0;
    for await (const inos of inBatches(ctx.volume.search(QUEUED), ctx.tuning.batchFiles)) {
      queued += inos.length;
    }
    const [{ high, low }, { hold }] = [ctx.policy.release, await keepInForce(ctx)];
    const uncataloguedAgeMs = now - await this.lag.sinceMs(committedSeq);
    const catalogueLateMs = uncataloguedAgeMs - recoveryDelayMs(shortestDelays(ctx.policy));

    const owner = options.probe === true ? await ctx.catalogue.ownership() : null;
    // Another owner may have deleted objects that this volume records.
    const absent = owner?.owned === true ? await this.addMissingObjects(targets) : [];
    const vanished = await filesWithoutData(ctx, absent.map(({ id }) => id), FAILED_READ_MAX,
      absent.map(({ copy }) => copy));
    const noData = [...new Set([...lostFiles, ...vanished])];

    return {
      id: ctx.archive.id, at: now, owner,
      openTips: openTipsOf(await readTenure(ctx.volume)).map(nameOfId)
        .map(({ number, timeMs }) => ({ part: number, timeMs })),
      keepHold: hold && { keepMs: hold.keepMs, leftMs: hold.leftMs },
      space: { ...await ctx.volume.space(), high, low },
      ...containers,
      uncopied,
      unrecoverableAgeMs: Math.max(uncopied.oldestAgeMs, now - uninspectedMs, uncataloguedAgeMs),
      overdue: { ...overdue, recoveryMs: Math.max(overdue.recoveryMs, catalogueLateMs) },
      noData: { files: noData.length, examples: await this.named(noData, examplesMax) },
      failed, queued, waiters: (await ctx.volume.waiters()).length, targets, agents, lastOnce,
      catalogue, conflicts: await this.conflicts(examplesMax),
      uncatalogued: { inodes: flawed.length, examples: await this.named(flawed, examplesMax) },
      lostLedgers: options.probe === true
        ? await countLostLedgers(ctx, containers.archived.containers > containersMax) : null,
      clockJump: (await readElapsed(ctx)).jump,
    };
  }

  private async addUnread(targets: readonly TargetStatus[], ledgersMax: number): Promise<void> {
    const counts = await countUnread(this.ctx, await readMoves(this.ctx), ledgersMax);
    const catalogues = await readMovedCatalogues(this.ctx);
    for (const target of targets) {
      const move = catalogues.get(target.name);
      if (move !== undefined) target.movedCatalogue = move.isCorrupt ? 'corrupt' : 'unread';
      const count = counts.get(target.name);
      if (count !== undefined) target.unreadCopies = count;
    }
  }

  /** @returns the copies that the targets lack */
  private async addMissingObjects(targets: readonly TargetStatus[]): Promise<SampledCopy[]> {
    const { ctx } = this;
    const up = targets.filter(({ reachable }) => reachable === true);
    const absent: SampledCopy[] = [];
    const found = await missingObjects(ctx, up.map(({ name }) => ctx.targets.get(name)), absent);
    for (const { name, problems } of up) {
      problems.push(...found.filter(({ target }) => target === name),
        ...await expiryProblems(ctx, ctx.targets.get(name)));
    }
    return absent;
  }

  private async files(committedSeq: bigint, now: number, options: StatusOptions):
  Promise<Pick<ArchiveStatus, 'failed' | 'uncopied' | 'overdue'> & { uninspectedMs: number }> {
    const { limits, backlog } = await this.readPending(committedSeq, options);
    const moved = await this.movedFiles(committedSeq, limits);
    const { failed, uncopied } =
      await this.failedFiles(options, backlog?.files ?? []);
    const changing = await this.changingFiles(committedSeq, limits);
    const all = new Map([...this.pending, ...changing, ...moved.files, ...uncopied]);
    const needsCopy = (file: Pending): boolean => file.isUnrecorded !== true;
    const known = [...all.values()].filter(needsCopy);
    const sampled = (backlog?.files ?? []).filter((p) => needsCopy(p) && !all.has(p.at.ino));
    const total = (of: (file: Pending) => number): number =>
      known.reduce((sum, p) => sum + of(p), 0) +
      Math.round(sampled.reduce((sum, p) => sum + of(p), 0) * (backlog?.weight ?? 0));
    const uninspectedMs =
      backlog === null ? Infinity : await nextChangeMs(this.ctx, this.walked, committedSeq);
    const overdue = this.overdueOf([...known, ...sampled], now);
    return { failed, overdue, uninspectedMs, uncopied: {
      files: total(() => 1), bytes: total((p) => p.bytes),
      complete: backlog === null && moved.complete, ...sampled.length > 0 && { estimated: true },
      oldestAgeMs: [...known, ...sampled].reduce((age, p) => Math.max(age, now - p.sinceMs), 0),
    } };
  }

  private overdueOf(files: readonly Pending[], now: number): ArchiveStatus['overdue'] {
    const longest = longestDelays(this.ctx.policy);
    const overdue = { copyMs: 0, recoveryMs: 0 };
    for (const { sinceMs, delays = longest } of files) {
      overdue.copyMs = Math.max(overdue.copyMs, now - sinceMs - delays.afterMs);
      overdue.recoveryMs = Math.max(overdue.recoveryMs, now - sinceMs - recoveryDelayMs(delays));
    }
    return overdue;
  }

  private async targets(reported: readonly TargetProblem[], { probe }: StatusOptions):
  Promise<TargetStatus[]> {
    const unknown = (await this.ctx.state.get(STATE.audit))?.unknown;
    assert(probe !== true || this.ctx.mode === 'probe', 'a probe does not wait for a hung target');
    const needs = await keyNeeds(this.ctx, probe === true ? this.ctx.targets.all : [], true);
    return Promise.all(this.ctx.targets.all.map(async (target) => {
      const keys = needs.get(target.name);
      const reachable = probe === true ? await target.isReachable('read') : null;
      const problems = [
        ...reachable === false ? [target.problem('read') ?? []].flat() : [],
        // A successful probe shows that an outage is over.
        ...reported.filter((p) => p.target === target.name &&
          (reachable === null || p.kind !== 'down')),
      ];
      return {
        name: target.name, kind: target.spec.kind, reachable,
        problems: [...new Map(problems.map((p) => [p.message, p])).values()],
        missingCopies: 0, missingBytes: 0, badCopies: 0,
        unknownObjects: unknown?.[target.name] ?? 0, ...keys && { keys },
      };
    }));
  }

  /**
   * Also adds the copies that `targets` lack.
   * @param noDataMax null to find only whether a file has no data although no container is lost
   */
  private async containers(targets: readonly TargetStatus[], markedMax: number,
    noDataMax: number | null):
  Promise<Pick<ArchiveStatus, 'archived' | 'lost' | 'uninspectedContainers'> &
  { noData: bigint[] }> {
    const [{ ctx }, degraded] = [this, new DegradedContainers(this.ctx, markedMax)];
    const [lost, noData] = [{ containers: 0, bytes: 0 }, new Set<bigint>()];
    let read: Totals | undefined;
    let searchesLeft = noDataMax === null ? PARTIAL_CONTAINERS_MAX : Infinity;
    const idsMax = CONTAINERS_FACTOR * ctx.tuning.statusFiles;
    for await (const batch of inBatches(degraded.read(this.withoutData), idsMax)) {
      read = await this.totals.read(batch.map(({ id }) => id));
      this.countCorrupt(targets, batch, read.totals, lost);

      const suspects = batch.filter((c) => !c.hasWholeCopy && (c.hasCopy || noDataMax !== null));
      const ids = suspects.slice(0, Math.max(0, searchesLeft)).map(({ id }) => id);
      const filesMax = (noDataMax ?? 1) - noData.size;
      searchesLeft -= suspects.length;
      for (const ino of await filesWithoutData(ctx, ids, filesMax)) noData.add(ino);
    }
    return { archived: (read ?? await this.totals.read([])).archived, lost, noData: [...noData],
      uninspectedContainers: degraded.uninspected + Math.max(0, -searchesLeft) };
  }

  private countCorrupt(targets: readonly TargetStatus[], degraded: readonly Degraded[],
    totals: ReadonlyMap<bigint, number | null>, lost: ArchiveStatus['lost']): void {
    // A lost target that is being retired would stay incomplete, and hold up its own retirement.
    const fillable = targets.filter(({ name, reachable }) =>
      reachable !== false || this.ctx.policy.rules.some((rule) => rule.copies.includes(name)));
    for (const { id, lacking, bad, hasCopy } of degraded) {
      const bytes = totals.get(id) ?? 0;
      for (const target of fillable.filter(({ name }) => lacking.includes(name))) {
        target.missingCopies++;
        target.missingBytes += bytes;
        if (bad.includes(target.name)) target.badCopies++;
      }
      if (totals.get(id) !== null && !hasCopy) {
        lost.containers++;
        lost.bytes += bytes;
      }
    }
  }

  private async named(inos: readonly bigint[], max: number):
  Promise<{ ino: bigint; path: Buffer }[]> {
    const named = [];
    for (const ino of inos.slice(0, max)) {
      const [path] = await this.ctx.volume.paths(ino, 1).catch(() => []);
      named.push({ ino, path: path ?? Buffer.from(ino === ROOT_INO ? '.' : `inode ${ino}`) });
    }
    return named;
  }

  private async conflicts(examplesMax: number): Promise<ArchiveStatus['conflicts']> {
    const { volume } = this.ctx;
    const conflicts: ArchiveStatus['conflicts'] = { files: 0, examples: [] };
    const marked = new Set(await Array.fromAsync(volume.search(CONFLICT)));
    for (const ino of marked) {
      if (++conflicts.files > examplesMax) continue;
      await using file = await volume.open(ino);
      const conflict = file && await despiteLease(() => readConflict(file));
      const [path] = await volume.paths(ino, 1);
      if (conflict === null || path === undefined) conflicts.files--;
      else conflicts.examples.push({ ino, path, since: conflict.since });
    }

    // Without an agent, only this mount knows what it has refused to serve.
    const unmarked = (await currentMismatches(volume))
      .filter(({ ino }) => !marked.has(BigInt(ino)));
    for (const { ino, atSec } of unmarked) {
      if (++conflicts.files > examplesMax) continue;
      const named = await this.named([BigInt(ino)], 1);
      conflicts.examples.push(...named.map((file) => ({ ...file, since: atSec * SECOND_MS })));
    }
    return conflicts;
  }

  /** @returns null unless the inode is a file that needs a copy */
  private async pendingAt(at: Position, ledgers: LedgerCache,
    rows = new RowLookup(this.ctx, VIEW_PARTS)): Promise<Pending | null> {
    try {
      return await this.pendingOf(await rows.get(at.ino), at, ledgers);
    } catch (e) {
      if (isFatal(e)) throw e;
      // Nothing shows that a leased file has a copy.
      const posix = isBusy(e) ? await readPosix(this.ctx.volume, at.ino) : null;
      if (posix === null || posix.size === 0) return null;
      const first = (await this.firstChangesOf(at.ino)).get(at.ino);
      return { at, bytes: posix.size,
        sinceMs: first?.sinceMs ?? Number(posix.ctimeNs / 1_000_000n) };
    }
  }

  private async pendingOf(row: Row | null, at: Position, ledgers: LedgerCache):
  Promise<Pending | null> {
    const { ctx } = this;
    const view = inspectRow(ctx, row);
    if (view === null || view.stat.size === 0) return null;
    if (view.record === null && view.stat.offlineBlocks > 0) {
      return view.failure === null ? { at, bytes: 0, sinceMs: 0, isUnrecorded: true } : null;
    }
    const { unusable, lacking, lostIn } = await protectionOf(ctx, view, ledgers);
    if (lostIn !== undefined && view.stat.offlineBlocks > 0) this.withoutData.add(lostIn);
    if (view.placement.copies.length === 0) return null;
    if (view.record !== null) {
      // Copies that were requested count for their target instead.
      const isRequested = lacking.every(({ ledger, targets }) =>
        targets.every((name) => lackingTargets(ctx.policy, ledger).includes(name)));
      // Offline data without a good copy counts as lost instead.
      const isLost = view.failure === null && view.stat.offlineBlocks > 0;
      if (unusable === null ? isRequested : isLost) return null;
    }
    const { mtimeNs, ctimeNs } = view.posix;
    // A failure mark moves ctime, but mtime can be much older than the file's arrival.
    const sinceNs = view.failure === null ? ctimeNs
      : mtimeNs > view.stat.crtimeNs ? mtimeNs : view.stat.crtimeNs;
    const first =
      firstChangeOf(view, (await this.firstChangesOf(at.ino)).get(at.ino), this.watchedMs);
    return { at, bytes: view.stat.size, version: first.version,
      delays: delaysOf(ctx.policy, view.placement),
      sinceMs: Math.min(first.sinceMs, Number(sinceNs / 1_000_000n)) };
  }

  private firstChangesOf(ino: bigint): Promise<FirstChanges> {
    const group = groupStart(ino);
    return this.firstChanges.getOrCompute(group, () => readFirstChanges(this.ctx.volume, group));
  }

  /** A file that keeps changing can be behind the cursor, or beyond the committed changes. */
  private async changingFiles(committedSeq: bigint, limits: Limits): Promise<Map<bigint, Pending>> {
    const { ctx, ctx: { volume } } = this;
    const files = new Map<bigint, Pending>();
    if (ctx.policy.targets.length === 0) return files;
    let oldest: [bigint, FirstChange][] = [];
    const readMax = Math.min(CHANGED_READ_MAX, limits.inodes);
    let groups = 0;
    for await (const group of changedGroups(volume)) {
      if (++groups > limits.inodes) break;
      const more = [...await this.firstChangesOf(group)].filter(([ino]) => !this.pending.has(ino));
      oldest = [...oldest, ...more].sort(([, a], [, b]) => a.sinceMs - b.sinceMs).slice(0, readMax);
    }
    const inos = new Set(oldest.map(([ino]) => ino));
    for await (const { ino } of volume.recentInodes(committedSeq)) {
      if (inos.add(ino).size >= 2 * readMax) break;
    }
    const ledgers = new LedgerCache(ctx);
    const rows = new RowLookup(ctx, VIEW_PARTS);
    const visits = mapAhead([...inos], tasksAhead(ctx), (ino) =>
      this.pendingAt({ seq: 0n, ino }, ledgers, rows));
    for await (const found of visits) if (found !== null) files.set(found.at.ino, found);
    for (const [, change] of oldest.filter(([ino]) => !files.has(ino)).slice(0, REPLACED_MAX)) {
      const ino = await successorOf(volume, change);
      const found = ino === null ? null
        : files.get(ino) ?? await this.pendingAt({ seq: 0n, ino }, ledgers, rows);
      if (found?.version !== '') continue;
      files.set(found.at.ino, { ...found, sinceMs: Math.min(found.sinceMs, change.sinceMs) });
    }
    return files;
  }

  /** The files that need a copy below the renamed directories that no agent has handled yet. */
  private async movedFiles(committedSeq: bigint, limits: Limits):
  Promise<{ files: Map<bigint, Pending>; complete: boolean }> {
    const { ctx, ctx: { volume } } = this;
    const found = { files: new Map<bigint, Pending>(), complete: true };
    await using places = await Places.open(ctx);
    if (places === null) return found;
    const { positions } = await movesCursor(ctx);
    const ledgers = new LedgerCache(ctx);
    const isAhead = (at: Position): boolean => isBefore(positions[shareOf(at.ino)] ?? START, at);
    let inodes = 0;
    const isOver = (): boolean => ++inodes > limits.inodes || found.files.size >= limits.files;
    for (const index of [volume.inodes(earliest(positions), committedSeq),
      volume.recentInodes(committedSeq)]) {
      for await (const { at, link } of places.moves(ctx, index, isAhead)) {
        if (isOver()) return { ...found, complete: false };
        await using dir = link && await volume.open(at.ino);
        if (dir === null) continue;
        const sinceMs = Number(dir.posix.ctimeNs / 1_000_000n);
        for await (const page of filesBelow(ctx, at.ino)) {
          for (const read of page) {
            if (isOver()) return { ...found, complete: false };
            const file = read.hasFailed ? null : await this
              .pendingOf(read.row, { ...at, ino: read.ino }, ledgers).catch(ignoreUnlessFatal);
            if (file) found.files.set(read.ino, { ...file, sinceMs });
          }
        }
      }
    }
    return found;
  }

  /** @returns the limits for the other walks, and the estimate of what `pending` lacks, if any */
  private async readPending(committedSeq: bigint, options: StatusOptions):
  Promise<{ limits: Limits; backlog: Backlog<Pending> | null }> {
    const { ctx, ctx: { volume, tuning: { statusFiles } }, pending } = this;
    const { isThorough = false, inodesMax = Infinity } = options;
    const walkMax = WALK_FACTOR * statusFiles;
    // Twice the threshold leaves room for the error of an estimate.
    const limits = { inodes: inodesMax, files: isThorough ? walkMax : 2 * statusFiles };
    if (ctx.policy.targets.length === 0) return { limits, backlog: null };
    const cursor = await readCursor(ctx.state, 'copy');
    const isAhead = (at: Position): boolean => isBefore(cursor[shareOf(at.ino)] ?? START, at);
    for (const [ino, { at }] of pending) if (!isAhead(at)) pending.delete(ino);
    this.walked = later(this.walked, earliest(cursor));
    const ledgers = new LedgerCache(ctx);
    const rows = new RowLookup(ctx, VIEW_PARTS);
    const visit = async (at: Position): Promise<Pending | null> =>
      (isAhead(at) ? await this.pendingAt(at, ledgers, rows) : null);
    const sampleRest = (): Promise<IndexSample> => sampleIndex(volume, this.walked, committedSeq);
    const estimate = async (sample: IndexSample): Promise<Backlog<Pending>> => {
      const found = await estimateBacklog(sample, isAhead, tasksAhead(ctx), visit);
      const isLarge = found.files.length * found.weight > statusFiles || sample.entries > walkMax;
      if (isLarge && !isThorough) limits.inodes = Math.min(inodesMax, OLDEST_INODES);
      return found;
    };
    const isLong = await hasMoreThan(volume.inodes(this.walked, committedSeq), OLDEST_INODES);
    const all = isLong && !isThorough ? await sampleRest() : null;
    const early = all !== null && all.entries > statusFiles ? await estimate(all) : null;
    if (await this.walk(committedSeq, limits, visit, options)) return { limits, backlog: null };
    const { files, weight } = early ?? await estimate(await sampleRest());
    const unwalked = files.filter(({ at }) => isBefore(this.walked, at));
    return { limits, backlog: { files: unwalked, weight } };
  }

  /** @returns whether the walk has reached the end of the index */
  private async walk(committedSeq: bigint, limits: Limits,
    visit: (at: Position) => Promise<Pending | null>, { onProgress }: StatusOptions):
  Promise<boolean> {
    const { ctx, pending } = this;
    const visits = mapAhead(ctx.volume.inodes(this.walked, committedSeq),
      Math.min(tasksAhead(ctx), limits.inodes), async (at) => ({ at, found: await visit(at) }));
    let inodes = 0;
    for await (const { at, found } of visits) {
      if (++inodes > limits.inodes || pending.size >= limits.files) return false;
      onProgress?.(inodes);
      this.walked = at;
      // A file that keeps changing has been without a copy since it was first seen.
      const before = pending.get(at.ino);
      const seenMs = before?.version === found?.version ? before?.sinceMs ?? Infinity : Infinity;
      if (found === null) pending.delete(at.ino);
      else pending.set(at.ino, { ...found, sinceMs: Math.min(seenMs, found.sinceMs) });
    }
    this.walked = endOf(committedSeq);
    return true;
  }

  /** The failed files that are offline without a record, wherever they are in the list. */
  private async failedWithoutRecord(): Promise<bigint[]> {
    const { ctx } = this;
    const inos = [];
    for await (const read of readRows(ctx, ctx.volume.search(FAILED), VIEW_PARTS)) {
      try {
        const view = inspectRow(ctx, read.row);
        if (view?.record === null && view.stat.offlineBlocks > 0) inos.push(read.ino);
      } catch (e) {
        // A leased or unreadable file is among the failed ones already.
        ignoreUnlessFatal(e);
      }
    }
    return inos;
  }

  /** The exit status depends on the files without a record, so they are the first examples. */
  private async failedFiles({ examplesMax = EXAMPLES_DEFAULT, probe }: StatusOptions,
    sampled: readonly Pending[]):
  Promise<{ failed: ArchiveStatus['failed']; uncopied: Map<bigint, Pending> }> {
    const { volume } = this.ctx;
    const failed: ArchiveStatus['failed'] = { files: 0, examples: [] };
    const uncopied = new Map<bigint, Pending>();
    const ledgers = new LedgerCache(this.ctx);
    for await (const ino of volume.search(FAILED)) {
      if (++failed.files > Math.max(FAILED_READ_MAX, examplesMax)) continue;
      const found = await this.pendingAt({ seq: 0n, ino }, ledgers);
      if (found !== null) uncopied.set(ino, found);
      if (failed.examples.length === examplesMax) continue;
      await using file = await volume.open(ino);
      const failure = file === null ? null : await despiteLease(() => readFailure(file))
        .catch((e: unknown) => ({ step: 'read', reason: asScoutfsError(e).message }));
      const [path] = await volume.paths(ino);
      if (failure === null || path === undefined) failed.files--;
      else failed.examples.push({ ino, path, step: failure.step, reason: failure.reason });
    }
    let leased = 0;
    for await (const ino of volume.search(BUSY)) {
      if (++leased > FAILED_READ_MAX) break;
      const found = await this.pendingAt({ seq: 0n, ino }, ledgers);
      if (found !== null) uncopied.set(ino, found);
    }
    // No agent has come to these yet.
    const unrecorded = [...this.pending.values(), ...sampled]
      .flatMap((file) => (file.isUnrecorded ? file.at.ino : []));
    const isCutShort = probe === true && failed.files > failed.examples.length;
    failed.files += unrecorded.length;
    const inos = [...isCutShort ? await this.failedWithoutRecord() : [], ...unrecorded];
    const first = (await this.named(inos, examplesMax))
      .map((file) => ({ ...file, step: 'stage', reason: UNRECORDED }));
    const listed = new Set(inos);
    const others = failed.examples.filter(({ ino }) => !listed.has(ino));
    failed.examples = [...first, ...others].slice(0, examplesMax);
    return { failed, uncopied };
  }
}
