/**
 * The agent's side of waiting for space (`../../observe/archive/space_protocol.ts`).
 *
 * Pressure begins when a writer on any mount, or a stager, waits for space. Copy and release then
 * ignore `after` and `stay`, and aim at the low watermark. Every condition of a safe release still
 * applies. After a writer, pressure lasts until that watermark is reached. A stager's ends with its
 * demand, or it would release what was just staged.
 *
 * Invariants
 *   - the promise is renewed by a loop that never waits for a target or a user's file
 *   - the agent gives up only if the files that could still be released are too few, or after
 *     `release.wait` without progress
 *   - work that can repeat indefinitely without freeing space is no progress
 */
import type { SpaceDemand, SpacePromise } from '../../observe/archive/space_protocol.js';
import { ALL_SEQS, DEMAND, Leases, PROMISE, demandOf }
  from '../../observe/archive/space_protocol.js';
import { countOf, encodeJson, isOlder } from '../../observe/archive/stored.js';
import { hex16 } from '../../util/text.js';
import { spaceWaitMsOf } from '../policy/policy.js';
import { releasableUnwrittenBytes } from '../reclaim/prealloc.js';
import type { StageService } from '../stage/stage.js';
import { START, earliest, readCursor, shareOf } from '../state/cursor.js';
import { unexpired } from '../state/file_pins.js';
import { REPAIR } from '../state/ledger.js';
import { ReleaseGaps } from '../state/release_gaps.js';
import { Stop, isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { isAiling } from '../store/context.js';
import { inspect } from '../store/inspect.js';
import { HOUR_MS, MINUTE_MS } from '../tuning.js';
import { STAGE_REQUESTED } from '../volume/gateway.js';
import type { Position, Space } from '../volume/volume.js';
import { BLOCK_BYTES, getJson, isBefore } from '../volume/volume.js';
import { heldBytes } from './held_bytes.js';
import { Backlog } from './pressure_backlog.js';
import type { Timeline } from './seq_times.js';

const RESERVE_SHARE = 1 / 16;
const RESERVE_BYTES_MAX = 16 * 2 ** 30;
/** In units of `tuning.heartbeatMs`. A stopped agent leaves one interval for its restart. */
const VALID_BEATS = 3;
const POLLS_PER_INTERVAL = 4;
/** A commit or survey is followed by a pause of this multiple of its duration. */
const PAUSE_FACTOR = 3;
/** Before a release, healthy targets get the time to store a container and a catalogue part. */
const HEALTHY_STEPS = 2;
/** Reading for a copy stops counting as progress once this many polls have seen target errors. */
const FAILURES_MAX = 3;
/** In units of `tuning.pollMs`: how long writers wait, without progress, for a file's close. */
const CLOSE_POLLS = 30;
const COUNTED_MAX = 100_000;

type Outlook = 'enough' | 'after requests' | 'after close' | 'too little';

/** The space that writers leave for staging. It stays above the high watermark. */
function reserveBytesOf(totalBytes: number, high: number): number {
  return Math.floor(Math.min(RESERVE_BYTES_MAX,
    totalBytes * Math.min(RESERVE_SHARE, Math.max(RESERVE_SHARE / 4, (1 - high) / 2))));
}

/** The entries of one kind, by name. */
export async function readLeases({ state: { agentsFile } }: Context, kind: string,
  names?: readonly string[]): Promise<Map<string, Uint8Array>> {
  const values = new Map<string, Uint8Array>();
  for (const name of names ?? await agentsFile.hiddenXattrNames()) {
    const value = name.startsWith(kind) ? await agentsFile.getXattr(name) : null;
    if (value !== null) values.set(name, value);
  }
  return values;
}

/** For an agent that exits. A promise from after `stoppedMs` is that of its successor. */
export async function shortenPromise(ctx: Context, stoppedMs: number): Promise<void> {
  const { state: { agentsFile }, tuning, volume } = ctx;
  const name = PROMISE + hex16((await volume.stat()).rid);
  const last = await getJson(agentsFile, name);
  if (last === null || countOf(last['at'], name) > stoppedMs) return;
  await agentsFile.setXattr(name,
    encodeJson({ ...last, at: ctx.now(), validMs: tuning.heartbeatMs }));
}

export class Pressure {
  /** Of the file `agents`, at the last poll. */
  xattrNames: readonly string[] = [];
  isOn = false;
  /** Files whose writers wait and hold their inode lock, or that `archive stage` needs online. */
  waitedFor: ReadonlySet<bigint> = new Set();
  /** Under pressure, the free space at which release stops. */
  goalBytes = 0;
  /** The total time for which no release could meet a stager's demand. */
  stageBlockedMs = 0;
  /** The files whose stage requests this agent has begun to serve. */
  startedRequests = (): readonly bigint[] => [];
  private readonly leases: Leases<SpaceDemand>;
  private readonly published = new Map<string, { text: string; atMs: number }>();
  private rid = '';
  private space: Space = { totalBytes: 0, freeBytes: 0 };
  private demands: SpaceDemand[] = [];
  private hadWriters = false;
  private exhaustedSeq = 0n;
  /** No release can meet a stager's demand now. Writers must not wait with it for a close. */
  private isStageBlocked = false;
  private progress = { atMs: 0, freedBytes: 0, copiedBytes: 0 };
  /** The most that was hashed for releases, less what was staged, since the last success. */
  private hashedBytes = 0;
  private readonly backlog: Backlog;
  /** `failures` counts the polls that saw new errors, since a copy or release last succeeded. */
  private reading = { readBytes: 0, errors: 0, failures: 0 };
  /** For how long something has been failing since the last progress. */
  private ailing = { ms: 0, polledMs: 0 };
  private feed = { seq: 0n, atMs: 0 };
  private endedMs = -Infinity;
  /** The files that the last surveys counted. One that is rewritten in place never rests. */
  private readonly counted = new Map<bigint, { dataSeq: bigint; blocks: number; isHot: boolean }>();
  private wakeup: Stop;

  constructor(private readonly ctx: Context, private readonly timeline: Timeline,
    private readonly stager: StageService) {
    this.leases = new Leases(ctx.clock, demandOf);
    this.backlog = new Backlog(ctx);
    this.wakeup = new Stop(ctx.clock);
    ctx.stop.onStop(() => { this.wakeup.stop(); });
  }

  /** Replaces `after` or `stay`. Files that are in use right now are still left alone. */
  restMs(policyMs: number): number {
    return this.isOn ? Math.min(policyMs, this.ctx.tuning.pollMs) : policyMs;
  }

  /** Sleeps, but under pressure only until the next poll. */
  async pause(delayMs: number): Promise<void> {
    if (!this.ctx.stop.stopped) await this.wakeup.sleep(delayMs);
  }

  /** The release cursor has come this far. */
  noteWalked(at: Position): void {
    this.backlog.noteCursor('walked', at);
  }

  /** Reads the demands, and renews the promise. @returns the delay until the next poll */
  async poll(): Promise<number> {
    const { ctx, ctx: { tuning, volume } } = this;
    if (this.rid === '') await this.start();
    await this.readDemands();
    const { wantedBytes } = this.stager;
    if (this.isOn || this.demands.length > 0 || wantedBytes > 0 || this.isDue(PROMISE)) {
      this.space = await volume.space();
    }
    const isStarved = wantedBytes > this.space.freeBytes;
    await this.publish(DEMAND, isStarved ? { seq: 0n, inos: [], stageBytes: wantedBytes } : null);
    if (this.isOn && await this.backlog.hasShrunk()) this.ailing.ms = 0;
    this.update();
    const blockedOn = this.waitedFor.size === 0 ? [] : await volume.lockWaits?.(this.waitedFor);
    await this.publish(PROMISE, this.promise(blockedOn ?? []));
    if (!this.isOn) return tuning.pollMs;
    const commitMs = await this.advanceFeed();
    const { wakeup } = this;
    this.wakeup = new Stop(ctx.clock);
    wakeup.stop();
    return Math.min(2 * tuning.pollMs,
      Math.max(tuning.pollMs / POLLS_PER_INTERVAL, PAUSE_FACTOR * commitMs));
  }

  /**
   * Walks end below the oldest open transaction, which can be this mount's.
   * @returns how long the commit took
   */
  private async advanceFeed(): Promise<number> {
    const { ctx: { clock, state, volume, tuning }, timeline } = this;
    await timeline.tick();
    const atMs = clock.monotonicMs();
    if (timeline.committedSeq > this.feed.seq) this.feed = { seq: timeline.committedSeq, atMs };
    if (atMs - this.feed.atMs < tuning.pollMs / 2) return 0;
    await state.agentsFile.touch();
    await volume.sync();
    await timeline.tick();
    return clock.monotonicMs() - atMs;
  }

  /** Renews the promise once more, for the last catalogue part or the next context. */
  async leave(): Promise<void> {
    if (this.rid === '') return;
    await this.publish(DEMAND, null);
    this.published.delete(PROMISE);
    await this.publish(PROMISE, this.promise([]));
  }

  /** Call it before a batch, to learn of the latest writers. */
  async readDemands(): Promise<void> {
    const { agentsFile } = this.ctx.state;
    this.xattrNames = await agentsFile.hiddenXattrNames();
    const values = await readLeases(this.ctx, DEMAND, this.xattrNames);
    const live = this.leases.live(values);
    this.demands = [...live.values()];
    this.waitedFor = new Set(this.demands.flatMap((demand) => demand.inos));
    // An owner that is alive after all writes its entry again.
    for (const name of values.keys()) if (!live.has(name)) await agentsFile.removeXattr(name);
  }

  /** Decides whether the demands can still be met. @returns the delay until the next survey */
  async survey(): Promise<number> {
    const { ctx, demands } = this;
    const startMs = ctx.clock.monotonicMs();
    const isProgressing = startMs - this.progress.atMs < ctx.tuning.pollMs;
    if (isProgressing && !this.isStageBlocked) {
      this.exhaustedSeq = 0n;
    } else if (this.isOn) {
      const { committedSeq } = await ctx.volume.stat();
      const outlook = await this.outlook(committedSeq);
      const wasOff = !(this.isOn as boolean);
      this.isStageBlocked = !wasOff && this.stageBytes > 0 && outlook !== 'enough';
      const isPatient = startMs - this.progress.atMs <= CLOSE_POLLS * ctx.tuning.pollMs;
      const isHopeful = outlook === 'after close' ? isPatient : outlook !== 'too little';
      if (isHopeful || isProgressing || wasOff) this.exhaustedSeq = 0n;
      // Only the writers that this survey knew of: their files were not counted.
      else this.exhaustedSeq = demands.map((d) => d.seq).filter((seq) => seq <= committedSeq)
        .reduce((a, b) => (a > b ? a : b), 1n);
    }
    const pauseMs = this.exhaustedSeq > 0n ? 0 : PAUSE_FACTOR * (ctx.clock.monotonicMs() - startMs);
    return Math.max(ctx.tuning.pollMs / (this.isOn ? 2 : 1), pauseMs);
  }

  /** Removes the promises of mounts that are long gone. */
  private async start(): Promise<void> {
    const { ctx, ctx: { state: { agentsFile } } } = this;
    for (const name of await agentsFile.hiddenXattrNames()) {
      if (!name.startsWith(PROMISE)) continue;
      const at = await getJson(agentsFile, name).then((f) => countOf(f?.['at'], name))
        .catch(() => 0);
      if (isOlder(at, ctx.now(), HOUR_MS)) await agentsFile.removeXattr(name);
    }
    this.rid = hex16((await ctx.volume.stat()).rid);
  }

  private get reserveBytes(): number {
    return reserveBytesOf(this.space.totalBytes, this.ctx.policy.release.high);
  }

  private get stageBytes(): number {
    return Math.max(0, ...this.demands.map((demand) => demand.stageBytes));
  }

  private update(): void {
    const { ctx, space: { totalBytes, freeBytes } } = this;
    const nowMs = ctx.clock.monotonicMs();
    const wasOn = this.isOn;
    this.goalBytes = Math.max(totalBytes * (1 - ctx.policy.release.low),
      2 * this.reserveBytes + this.stageBytes);
    const isExhausted = this.exhaustedSeq > 0n || this.isStalled;
    this.hadWriters = (wasOn && this.hadWriters) || this.demands.some((d) => d.stageBytes === 0);
    this.isOn = this.demands.length > 0 ||
      (this.hadWriters && freeBytes < this.goalBytes && !isExhausted);
    ctx.targets.isSpaceShort = this.isOn;
    if (this.isStageBlocked) this.stageBlockedMs += nowMs - this.ailing.polledMs;
    const ailingMs = isAiling(ctx) ? nowMs - this.ailing.polledMs : 0;
    this.ailing = { ms: this.ailing.ms + ailingMs, polledMs: nowMs };
    const hasRested = nowMs - this.endedMs > MINUTE_MS;
    if (this.isOn) this.noteProgress(!wasOn && (hasRested || !isAiling(this.ctx)));
    if (this.isOn && !wasOn && hasRested) {
      ctx.log.info('processes are waiting for space: ignoring after and stay');
    }
    if (this.isOn || !wasOn) return;
    [this.endedMs, this.exhaustedSeq, this.isStageBlocked] = [nowMs, 0n, false];
    this.counted.clear();
  }

  private get targetErrors(): number {
    return this.ctx.targets.all.reduce((sum, target) => sum + target.errors, 0);
  }

  /** Hashing is progress too, and so is a long copy, unless targets fail and it is repeated. */
  private noteProgress(isNew: boolean): void {
    const { ctx: { clock, stats: { counters, readBytes } }, progress, reading } = this;
    const { releasedBytes, stagedBytes, copiedBytes } = counters;
    // Releasing what a reader has just staged gives the writers nothing.
    const freedBytes = releasedBytes - stagedBytes;
    const hashedBytes = this.stager.releases.hashedBytes - stagedBytes;
    const hasSucceeded = isNew || freedBytes > progress.freedBytes ||
      (copiedBytes > progress.copiedBytes && !isAiling(this.ctx));
    const errors = this.targetErrors;
    const failures = hasSucceeded ? 0 : reading.failures + (errors > reading.errors ? 1 : 0);
    this.reading = { readBytes, errors, failures };
    if (hasSucceeded || (readBytes > reading.readBytes && failures < FAILURES_MAX)) {
      this.progress = { atMs: clock.monotonicMs(), freedBytes, copiedBytes };
    } else if (hashedBytes > this.hashedBytes) {
      progress.atMs = clock.monotonicMs();
    } else {
      return;
    }
    [this.hashedBytes, this.ailing.ms] = [hashedBytes, 0];
    this.backlog.endSeq = this.timeline.committedSeq;
  }

  private get isStalled(): boolean {
    const { ctx, progress } = this;
    const waitMs = spaceWaitMsOf(ctx.policy) ?? Infinity;
    const idleMs = ctx.clock.monotonicMs() -
      Math.max(progress.atMs, this.backlog.shrunkMs, ctx.stats.thawAwaitedMs);
    return this.isOn && (isAiling(ctx) && this.ailing.ms >= waitMs ||
      idleMs - this.ailing.ms >= Math.max(waitMs, HEALTHY_STEPS * ctx.targets.stepLimitMs));
  }

  private promise(blockedOn: bigint[]): Omit<SpacePromise, 'at' | 'validMs'> | null {
    const { ctx } = this;
    if (spaceWaitMsOf(ctx.policy) === 0) return null;
    const exhaustedSeq = this.isStalled ? ALL_SEQS : this.exhaustedSeq;
    // When a reader cannot be served anyway, writers may finish: their files can then be released.
    const reserveBytes =
      this.reserveBytes + (exhaustedSeq > 0n || this.isStageBlocked ? 0 : this.stageBytes);
    return { reserveBytes, exhaustedSeq, blockedOn };
  }

  private isDue(kind: string): boolean {
    const { clock, tuning } = this.ctx;
    const atMs = this.published.get(kind)?.atMs ?? -Infinity;
    return clock.monotonicMs() - atMs >= tuning.heartbeatMs;
  }

  /** Writes this agent's entry if it has changed or is due for renewal. */
  private async publish(kind: string, value: object | null): Promise<void> {
    const { ctx, ctx: { state: { agentsFile } } } = this;
    const name = `${kind}${this.rid}${kind === DEMAND ? '.stage' : ''}`;
    const text = encodeJson(value).toString();
    const isSame = this.published.get(kind)?.text === text;
    if (isSame && !this.isDue(kind)) return;
    if (value !== null) {
      await agentsFile.setXattr(name,
        encodeJson({ at: ctx.now(), validMs: VALID_BEATS * ctx.tuning.heartbeatMs, ...value }));
    } else if (!isSame) {
      await agentsFile.removeXattr(name);
    }
    this.published.set(kind, { text, atMs: ctx.clock.monotonicMs() });
  }

  /**
   * Whether the files of all shares that the cursors have not settled could meet the demands. A
   * file that changes during the walk moves past `committedSeq`, where the second walk finds it.
   */
  private async outlook(committedSeq: bigint): Promise<Outlook> {
    const { volume, tuning } = this.ctx;
    const { freeBytes } = await volume.space();
    let missingBytes = Math.max(this.reserveBytes, this.stageBytes) - freeBytes;
    let [openBytes, visited] = [0, 0];
    // Before the walk, which skips the file of a request that may end during it.
    const requested = this.startedRequests();
    const cursors = await this.readCursors();
    const older = (await ReleaseGaps.read(this.ctx)).inodes(cursors.first, committedSeq);
    for (const walk of [older, volume.recentInodes(committedSeq)]) {
      // No walk sees this mount's open transaction, in which a request may have ended.
      if (walk !== older) await volume.sync();
      for await (const at of walk) {
        this.ctx.stop.check();
        // The cursors are faster than this walk. The next survey starts where they are.
        if (++visited % tuning.batchFiles === 0 && walk === older &&
          (!this.isOn || isBefore(at, (await this.readCursors()).first))) return 'enough';
        const bytes = await this.releasableBytes(at, cursors);
        if (bytes === 0) continue;
        if (await volume.openFor?.(at.ino) === 'writing') openBytes += bytes;
        else if ((missingBytes -= bytes) <= 0) return 'enough';
      }
    }
    // The files of a container that lacks a copy come before the cursor again once it is healed.
    for await (const ino of volume.search(REPAIR)) if (ino > 0n) return 'enough';
    // Space that was freed meanwhile is no longer in any file, and is counted after a commit.
    await volume.sync();
    if ((await volume.space()).freeBytes > freeBytes) return 'enough';
    if (await this.requestsHold(requested, missingBytes)) return 'after requests';
    return openBytes > 0 && openBytes >= missingBytes ? 'after close' : 'too little';
  }

  private async requestsHold(inos: readonly bigint[], missingBytes: number): Promise<boolean> {
    let bytes = 0;
    for (const ino of inos) {
      this.ctx.stop.check();
      if (this.waitedFor.has(ino)) continue;
      bytes += await heldBytes(this.ctx, ino).catch((e: unknown) => {
        // Staging meets the same error and reports it.
        if (isFatal(e)) throw e;
        return 0;
      });
      if (bytes > 0 && bytes >= missingBytes) return true;
    }
    return false;
  }

  private async readCursors(): Promise<{ copy: Position[]; release: Position[]; first: Position }> {
    const { state } = this.ctx;
    const [copy, release] = [await readCursor(state, 'copy'), await readCursor(state, 'release')];
    return { copy, release, first: earliest([...copy, ...release]) };
  }

  private async releasableBytes(at: Position,
    cursors: Record<'copy' | 'release', readonly Position[]>): Promise<number> {
    const { ctx } = this;
    if (this.waitedFor.has(at.ino) || ctx.state.isOwnInode(at.ino)) return 0;
    try {
      await using file = await ctx.volume.open(at.ino);
      if (file?.posix.type !== 'file' || file.posix.size === 0) return 0;
      const stat = await file.stat();
      const bytes = stat.onlineBlocks * BLOCK_BYTES + await releasableUnwrittenBytes(file, stat);
      const view = bytes === 0 ? null : await inspect(ctx, file, stat);
      if (view?.placement.release !== true || view.placement.copies.length === 0 ||
        (view.flags & STAGE_REQUESTED) !== 0n || stat.size === 0) return 0;
      if (unexpired(view.pins, ctx.now()).length > 0) return 0;
      const isCopied = view.record?.version === stat.dataVersion;
      if (view.failure?.step === (isCopied ? 'release' : 'copy') &&
        view.failure.version === String(stat.dataVersion)) return 0;
      const cursor = cursors[isCopied ? 'release' : 'copy'][shareOf(at.ino)] ?? START;
      // A record that is newer than `stat` has moved the file, in a transaction that no walk sees.
      const seq = isCopied ? (await file.stat()).metaSeq : stat.metaSeq;
      if (!isBefore(cursor, { seq, ino: at.ino }) ||
        (!isCopied && stat.offlineBlocks > 0)) return 0;
      const { dataSeq, onlineBlocks: blocks } = stat;
      const last = this.counted.get(at.ino);
      const isHot = last?.blocks === blocks && (last.isHot || last.dataSeq !== dataSeq);
      if (last !== undefined || this.counted.size < COUNTED_MAX) {
        this.counted.set(at.ino, { dataSeq, blocks, isHot });
      }
      return isHot && !isCopied ? 0 : bytes;
    } catch (e) {
      // The copy cursor reports such a file.
      if (isFatal(e)) throw e;
      return 0;
    }
  }
}
