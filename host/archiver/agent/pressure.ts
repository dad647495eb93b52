/**
 * The agent's side of waiting for space (`../../observe/archive/space_protocol.ts`).
 *
 * Pressure begins when a writer on any mount, or a stager, waits for space; a queued request causes
 * none (`request_room.ts`). Release then ignores `stay` and aims at the low watermark, and files
 * that it needs are copied before their `after` (`copy_early.ts`). Every condition of a safe
 * release still applies. This file gathers the facts and publishes the results;
 * `pressure_decision.ts` has the states and the rules.
 *
 * Invariants
 *   - the promise is renewed by a loop that never waits for a target or a user's file
 *   - the agent gives up only if the files that could still be released are too few, or after
 *     `release.wait` without progress
 */
import type { SpaceDemand, SpacePromise } from '../../observe/archive/space_protocol.js';
import { DEMAND, Leases, PROMISE, demandOf } from '../../observe/archive/space_protocol.js';
import { countOf, encodeJson, isOlder } from '../../observe/archive/stored.js';
import { bytesText, hex16 } from '../../util/text.js';
import { spaceWaitMsOf } from '../policy/policy.js';
import type { StageService } from '../stage/stage.js';
import { PolledLease, readLeases } from '../state/lease.js';
import { Stop } from '../stop.js';
import type { Context } from '../store/context.js';
import { isAiling } from '../store/context.js';
import { describeFile } from '../store/inspect.js';
import { HOUR_MS, MINUTE_MS } from '../tuning.js';
import type { Position, Space } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import type { PressureFacts, PressureState } from './pressure_decision.js';
import {
  NO_SHORTFALL, goalBytesOf, hasStalled, neededBytesOf, nextState, promisedTerms, shortfallOf,
} from './pressure_decision.js';
import { ReleasableSpace } from './pressure_outlook.js';
import { PressureProgress } from './pressure_progress.js';
import type { SeqTimes } from './seq_times.js';

/** In units of `tuning.heartbeatMs`. A stopped agent leaves one interval for its restart. */
const VALID_BEATS = 3;
const POLLS_PER_INTERVAL = 4;
/** A commit or survey is followed by a pause of this multiple of its duration. */
const PAUSE_FACTOR = 3;
const NAMED_MAX = 3;

/** This agent's entries in the file `agents`. */
interface OwnLeases {
  promise: PolledLease;
  demand: PolledLease;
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
  state: PressureState = 'off';
  /** Files whose writers wait and hold their inode lock, or that `archive stage` needs online. */
  waitedFor: ReadonlySet<bigint> = new Set();
  /** Under pressure, the free space at which release stops. */
  goalBytes = 0;
  private readonly leases: Leases<SpaceDemand>;
  private readonly progress: PressureProgress;
  private readonly releasable: ReleasableSpace;
  /** null before `enter` or the first poll. */
  private own: OwnLeases | null = null;
  private space: Space = { totalBytes: 0, freeBytes: 0 };
  private demands: SpaceDemand[] = [];
  private shortfall = NO_SHORTFALL;
  /** The newest committed sequence number, and when it was first seen. */
  private feed = { seq: 0n, atMs: 0 };
  private updatedMs = 0;
  /** When the state last became `off`. */
  private endedMs = -Infinity;
  private refusedMs = -Infinity;
  private wakeup: Stop;

  constructor(private readonly ctx: Context, private readonly seqTimes: SeqTimes,
    private readonly stager: StageService) {
    this.leases = new Leases(ctx.clock, demandOf);
    this.progress = new PressureProgress(ctx, seqTimes, stager);
    this.releasable = new ReleasableSpace(ctx, this);
    this.wakeup = new Stop(ctx.clock);
    ctx.stop.onStop(() => { this.wakeup.stop(); });
  }

  get isOn(): boolean {
    return this.state !== 'off';
  }

  get neededBytes(): number {
    return neededBytesOf(this.facts());
  }

  /** Under pressure, the space that releases still have to free. */
  get missingBytes(): number {
    return Math.max(this.neededBytes, this.goalBytes - this.space.freeBytes);
  }

  /** Replaces `after` or `stay`. Files that are in use right now are still left alone. */
  restMs(policyMs: number): number {
    return this.isOn ? Math.min(policyMs, this.ctx.tuning.pollMs) : policyMs;
  }

  /** Sleeps, but under pressure only until the next poll. */
  async pause(delayMs: number): Promise<void> {
    if (!this.ctx.stop.stopped) await this.wakeup.sleep(delayMs);
  }

  /** A cursor that precedes the next release has come this far. */
  noteWalked(at: Position, cursor: 'walked' | 'early' = 'walked'): void {
    this.progress.backlog.noteCursor(cursor, at);
  }

  /** Makes the first promise. Until then, writers that fill the device get ENOSPC. */
  async enter(): Promise<void> {
    this.own ??= await this.start();
    this.space = await this.ctx.volume.space();
    await this.own.promise.publish(this.promised([]));
  }

  /** Reads the demands, and renews the promise. @returns the delay until the next poll */
  async poll(): Promise<number> {
    const { ctx, ctx: { tuning, volume }, progress } = this;
    this.own ??= await this.start();
    const { demand, promise } = this.own;

    await this.readDemands();
    const wantedBytes = this.stager.room.blockedBytes;
    if (this.isOn || this.demands.length > 0 || wantedBytes > 0 || promise.isDue) {
      this.space = await volume.space();
    }
    const isStarved = wantedBytes > this.space.freeBytes;
    await demand.publish(isStarved ? { seq: 0n, inos: [], stageBytes: wantedBytes } : null);

    if (this.isOn && await progress.backlog.hasShrunk()) progress.noteShrunkBacklog();
    this.update();

    const blockedOn = this.waitedFor.size === 0 ? [] : await volume.lockWaits?.(this.waitedFor);
    await promise.publish(this.promised(blockedOn ?? []));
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
    const { ctx: { clock, state, volume, tuning }, seqTimes } = this;
    await seqTimes.tick();
    const atMs = clock.monotonicMs();
    if (seqTimes.committedSeq > this.feed.seq) this.feed = { seq: seqTimes.committedSeq, atMs };
    if (atMs - this.feed.atMs < tuning.pollMs / 2) return 0;

    await state.agentsFile.touch();
    await volume.sync();
    await seqTimes.tick();
    return clock.monotonicMs() - atMs;
  }

  /** Renews the promise once more, for the last catalogue part or the next context. */
  async leave(): Promise<void> {
    if (this.own === null) return;
    await this.own.demand.publish(null);
    await this.own.promise.publishNow(this.promised([]));
  }

  /** Call it before a batch, to learn of the latest writers. */
  async readDemands(): Promise<void> {
    const { agentsFile } = this.ctx.state;
    this.xattrNames = await agentsFile.hiddenXattrNames();
    const values = await readLeases(agentsFile, DEMAND, this.xattrNames);
    const live = this.leases.live(values);
    this.demands = [...live.values()];
    this.waitedFor = new Set(this.demands.flatMap((demand) => demand.inos));

    // An owner that is alive after all writes its entry again.
    for (const name of values.keys()) if (!live.has(name)) await agentsFile.removeXattr(name);
  }

  /** Decides whether the demands can still be met. @returns the delay until the next survey */
  async survey(): Promise<number> {
    const { ctx: { clock, tuning: { pollMs }, volume }, demands, progress } = this;
    const startMs = clock.monotonicMs();
    const wasProgressing = startMs - progress.atMs < pollMs;

    if (wasProgressing && !this.shortfall.isStageBlocked) {
      this.shortfall = NO_SHORTFALL;
    } else if (this.isOn) {
      const { committedSeq } = await volume.stat();
      const outlook = await this.releasable.outlook(committedSeq);
      const idlePolls = (startMs - progress.atMs) / pollMs;
      this.shortfall =
        shortfallOf(this.facts(), { outlook, demands, committedSeq, wasProgressing, idlePolls });
      await this.logRefused(demands);
    }

    const intervalMs = this.isOn ? pollMs / 2 : pollMs;
    if (this.shortfall.exhaustedSeq > 0n) return intervalMs;
    return Math.max(intervalMs, PAUSE_FACTOR * (clock.monotonicMs() - startMs));
  }

  /** With `capacity`, df shows room, so nothing else explains a writer's ENOSPC. */
  private async logRefused(demands: readonly SpaceDemand[]): Promise<void> {
    const { ctx: { clock, log, volume }, shortfall: { exhaustedSeq }, space } = this;
    const inos = demands.filter(({ seq }) => seq > 0n && seq <= exhaustedSeq)
      .flatMap((demand) => demand.inos).slice(0, NAMED_MAX);
    if (inos.length === 0 || clock.monotonicMs() - this.refusedMs < MINUTE_MS) return;

    this.refusedMs = clock.monotonicMs();
    const names = await Promise.all(inos.map((ino) => describeFile(volume, ino)));
    log.warn(`no more space can be released, so writing ${names.join(', ')} fails with ENOSPC: a `
      + `file must fit on the data device (${bytesText(space.totalBytes)}), beside what `
      + "'scoutfs archive status' shows as staying online");
  }

  /** Also removes the promises of mounts that are long gone. */
  private async start(): Promise<OwnLeases> {
    const { ctx, ctx: { clock, state: { agentsFile }, tuning: { heartbeatMs } } } = this;
    for (const name of await agentsFile.hiddenXattrNames()) {
      if (!name.startsWith(PROMISE)) continue;
      const at = await getJson(agentsFile, name).then((f) => countOf(f?.['at'], name))
        .catch(() => 0);
      if (isOlder(at, ctx.now(), HOUR_MS)) await agentsFile.removeXattr(name);
    }

    const rid = hex16((await ctx.volume.stat()).rid);
    const terms = { clock, renewMs: heartbeatMs, validMs: VALID_BEATS * heartbeatMs };
    return {
      promise: new PolledLease(agentsFile, PROMISE + rid, terms),
      demand: new PolledLease(agentsFile, `${DEMAND}${rid}.stage`, terms),
    };
  }

  private facts(): PressureFacts {
    const { state, demands, space, shortfall } = this;
    const isStalled = this.isOn && hasStalled(this.progress.idleness);
    return { state, demands, space, shortfall, isStalled, watermarks: this.ctx.policy.release };
  }

  /** Moves to the next state, and accounts for the time since the last poll. */
  private update(): void {
    const facts = this.facts();
    const wasOn = this.isOn;
    this.state = nextState(facts);
    this.goalBytes = goalBytesOf(facts);
    this.ctx.targets.isSpaceShort = this.isOn;
    for (const target of this.isOn ? this.ctx.targets.all : []) target.preempt();

    const nowMs = this.ctx.clock.monotonicMs();
    const elapsedMs = nowMs - this.updatedMs;
    this.updatedMs = nowMs;
    this.progress.noteElapsed(elapsedMs);

    if (this.state === 'off') {
      if (wasOn) this.end(nowMs);
    } else if (wasOn) {
      this.progress.readCounters(false);
    } else {
      this.begin(nowMs);
    }
  }

  private begin(nowMs: number): void {
    const { ctx } = this;
    const isRepeated = nowMs - this.endedMs <= MINUTE_MS;
    if (!isRepeated) ctx.log.info('processes are waiting for space: ignoring after and stay');

    // While a failure lasts, further writers do not wait for `release.wait` again.
    const isNewWait = !isRepeated || !isAiling(ctx);
    this.progress.readCounters(isNewWait);
  }

  private end(nowMs: number): void {
    this.endedMs = nowMs;
    this.shortfall = NO_SHORTFALL;
    this.releasable.forgetFiles();
  }

  /** @returns null if the policy lets no writer wait */
  private promised(blockedOn: bigint[]): Omit<SpacePromise, 'at' | 'validMs'> | null {
    if (spaceWaitMsOf(this.ctx.policy) === 0) return null;
    return { ...promisedTerms(this.facts()), blockedOn };
  }
}
