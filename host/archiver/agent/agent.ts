/**
 * The agent: one process beside each mount, made of independent loops.
 *
 *   every agent   waiters, heartbeat, reads, state, clock, space, survey, staged
 *   per share     copy, moves, rescan, retry, busy, flags, requests, release, online, verify
 *   keeper        catalogue, index, heal, sweep
 *   with quotas   quota per share, limits on the keeper
 *
 * With a policy that has no target, only heartbeat and quota loops run. Offline files then belong
 * to another archive agent, so their waiters are left alone.
 *
 * A loop that fails logs the error, backs off and tries again; the others are not affected. The
 * agent exits only on request, or when its mount is gone. A policy change stops all loops
 * and starts them again with a new context.
 */
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { backoffMs, inBatches, withTimeout } from '../../util/async.js';
import { Healer } from '../keeper/heal.js';
import { verifyOnlineOf } from '../policy/policy.js';
import { updateExceededRules } from '../quota/exceeded.js';
import { QuotaPass } from '../quota/quota_pass.js';
import { Stager } from '../stage/stage.js';
import { BUSY } from '../state/record.js';
import { State } from '../state/state.js';
import { Stats } from '../stats.js';
import type { Stop } from '../stop.js';
import { isFatal, isMountGone } from '../stop.js';
import type { Effects } from '../store/context.js';
import { Context } from '../store/context.js';
import type { Heartbeat } from '../store/heartbeat.js';
import { MINUTE_MS } from '../tuning.js';
import { awaitLeases, retryBusy } from './busy_pass.js';
import { CopyPass } from './copy_pass.js';
import { Keeper } from './keeper.js';
import { MovesPass } from './moves_pass.js';
import { OnlinePass } from './online_pass.js';
import { Pressure } from './pressure.js';
import { ReleasePass, touchReadFiles } from './release_pass.js';
import { Requests } from './requests.js';
import type { Activity } from './roster.js';
import { Roster } from './roster.js';
import { releaseStaged } from './staged_pass.js';
import { Timeline } from './timeline.js';
import { verifyDueCopies } from './verify_pass.js';
import { WaiterService } from './waiters.js';

/** Intervals in units of `tuning.pollMs`. */
const CATALOGUE_POLLS_MIN = 2;
const QUOTA_POLLS = 2;
const KEEPER_POLLS = 10;
const STATE_POLLS = 30;
const BACKOFF_POLLS_MAX = 30;
const STOP_POLLS = 5;
/** With thousands of limits, the pause after checking them is this multiple of the duration. */
const LIMITS_PAUSE_FACTOR = 20;

export interface AgentOptions {
  /** Fail the waiters of this mount with ENODATA. */
  noStage?: boolean;
  stats?: Stats;
}

/** Runs `step` until the context stops. `step` returns the delay before its next run. */
async function loop(ctx: Context, name: string, step: () => Promise<number>): Promise<void> {
  const { stop, stats, tuning } = ctx;
  for (let failures = 0; !stop.stopped;) {
    let delayMs: number;
    try {
      delayMs = await step();
      failures = 0;
      stats.errors.delete(name);
    } catch (e) {
      if (isMountGone(e)) stop.stop();
      if (isFatal(e) || ctx.stop.stopped) return;
      const { message } = asScoutfsError(e);
      if (![...stats.errors.values()].includes(message)) ctx.log.error(`${name}: ${message}`);
      stats.errors.set(name, message);
      delayMs = backoffMs(tuning.pollMs, failures++, BACKOFF_POLLS_MAX * tuning.pollMs);
    }
    if (name === 'control') await keepAlive(stop, ctx, delayMs);
    else if (delayMs > 0) await stop.sleep(delayMs);
  }
}

/** Unlike `Stop.sleep`, this keeps the process alive. */
async function keepAlive(stop: Stop, { clock }: Context, delayMs: number): Promise<void> {
  const timer = new AbortController();
  const remove = stop.onStop(() => { timer.abort(); });
  await clock.sleep(delayMs, timer.signal);
  remove();
}

/**
 * Runs `work` while waiters are served. Any reader of files needs this: another agent can release
 * a file at any time, and the read then waits for a stage on this mount.
 */
export async function whileServing<T>(ctx: Context, waiters: WaiterService,
  work: () => Promise<T>): Promise<T> {
  let isWorking = true as boolean;
  const serving = (async () => {
    // A blocked release can outlast its caller (`stage/release_turns.ts`).
    while (isWorking || (ctx.reading.size > 0 && !ctx.stop.stopped)) {
      await ctx.clock.sleep(await waiters.poll().catch(() => ctx.tuning.waiterIdlePollMs));
    }
  })();
  try {
    return await work();
  } finally {
    isWorking = false;
    await serving;
    await waiters.drain();
  }
}

class Agent {
  readonly stager: Stager;
  readonly waiters: WaiterService;
  private readonly timeline: Timeline;
  private readonly pressure: Pressure;
  private readonly requests: Requests;
  private readonly copy: CopyPass;
  private readonly moves: MovesPass;
  private readonly online: OnlinePass;
  private readonly release: ReleasePass;
  private readonly healer: Healer;
  private readonly keeper: Keeper;

  constructor(private readonly ctx: Context, private readonly roster: Roster,
    private readonly options: AgentOptions) {
    this.stager = new Stager(ctx, { remembersLines: true });
    this.waiters = new WaiterService(ctx, this.stager,
      options.noStage === true ? 'refuse' : 'serve',
      () => this.keeper.writeCatalogue(CATALOGUE_POLLS_MIN * ctx.tuning.pollMs));
    this.timeline = new Timeline(ctx);
    this.pressure = new Pressure(ctx, this.timeline, this.stager);
    this.requests = new Requests(ctx, this.stager);
    this.copy = new CopyPass(ctx, this.timeline, this.stager, this.requests, this.pressure);
    this.moves = new MovesPass(ctx);
    this.online = new OnlinePass(ctx, this.stager);
    this.release = new ReleasePass(ctx, this.timeline, this.stager, roster, this.pressure);
    this.healer = new Healer(ctx, this.stager);
    this.keeper = new Keeper(ctx);
  }

  get activity(): Activity {
    return {
      stages: this.options.noStage !== true, waiters: this.waiters.count,
      waitMs: this.waiters.longestWaitMs, wantedBytes: this.stager.wantedBytes,
    };
  }

  /** Returns when the context stops. @throws when the mount is gone */
  async run(): Promise<void> {
    const { ctx, timeline } = this;
    Object.assign(ctx.targets.skips, { silent: true, transfers: true });
    const isReadOnly = await this.join();
    const hasTargets = ctx.policy.targets.length > 0;
    const steps = {
      ...hasTargets ? { waiters: this.waiters.loopStep() } : {},
      control: async () => {
        await timeline.tick();
        await ctx.checkPolicy();
        return ctx.tuning.pollMs;
      },
      ...isReadOnly ? {} :
        { heartbeat: () => this.heartbeat(), state: () => this.checkState(), ...this.quotaSteps() },
      ...isReadOnly || !hasTargets ? {}
        : { reads: () => this.recordReads(), clock: () => this.countTime(), ...this.shareSteps(),
          ...this.keeperSteps() },
    };
    const loops = Object.entries(steps).map(([name, step]) => loop(ctx, name, step));
    const ended = Promise.allSettled(loops)
      .then(() => Promise.all([this.waiters.drain(), this.copy.queue.drain()]));
    await Promise.race(loops);
    // A call can be blocked on an offline file, until the next context or agent stages it.
    await withTimeout(ctx.clock, STOP_POLLS * ctx.tuning.pollMs, ended);
    // It also reports a mount that is gone.
    await timeline.tick();
    if (!isReadOnly) await timeline.save().catch(() => undefined);
    await this.pressure.leave().catch(() => undefined);
  }

  /** Takes a share of the work. @returns true on a read-only mount, which can only fail waiters */
  private async join(): Promise<boolean> {
    const { ctx, roster, timeline } = this;
    await timeline.tick();
    try {
      await roster.beat(ctx, this.activity);
      await timeline.load();
      await this.moves.start();
    } catch (e) {
      const { errno, message } = asScoutfsError(e);
      if (isMountGone(e)) throw e;
      // The policy has changed again, so the loops end at once.
      if (isFatal(e)) return false;
      if (errno === 'EROFS' && this.options.noStage === true) return true;
      if (errno === 'EROFS') {
        throw errnoError(errno, 'a read-only mount cannot stage: mount it read-write, or use '
          + '--no-stage to fail reads of released files');
      }
      // Staging must work even when, for example, the metadata device is full.
      ctx.log.error(`heartbeat: ${message}`);
    }
    return false;
  }

  private async heartbeat(): Promise<number> {
    const { ctx } = this;
    await ctx.stop.sleep(ctx.tuning.heartbeatMs);
    // Without this, a target that is back would show as down until its next use.
    for (const target of ctx.targets.all) {
      if (target.problem('read') !== null) void target.isReachable('read');
    }
    if (!ctx.stop.stopped) await this.roster.beat(ctx, this.activity);
    return 0;
  }

  /** This agent may have the last copy of id and policy. It starts again on the new files. */
  private async checkState(): Promise<number> {
    const { ctx } = this;
    if (!await ctx.state.isIntact()) {
      await using state = await State.create(ctx.volume);
      if (await state.get('id') === null) await state.initialize(ctx.archive, ctx.policyText);
      ctx.log.warn("the manager's state in the volume was removed; restored it");
      ctx.stop.stop();
    }
    return STATE_POLLS * ctx.tuning.pollMs;
  }

  /** Each host counts its own uptime, so that `keep` advances whichever of them is up. */
  private async countTime(): Promise<number> {
    await this.ctx.catalogue.tick();
    return this.ctx.tuning.catalogueMs;
  }

  private async recordReads(): Promise<number> {
    const { ctx, ctx: { tuning } } = this;
    await touchReadFiles(ctx);
    if (this.roster.isKeeper) await this.timeline.save();
    // Reads must be recorded well before `stay` or `idle` have passed.
    const { stayMs, idleMs } = ctx.policy.release;
    const periodMs = Math.min(stayMs === 0 ? Infinity : stayMs, idleMs ?? Infinity);
    return Math.max(KEEPER_POLLS * tuning.pollMs, Math.min(tuning.retryMs, periodMs / 4));
  }

  private quotaSteps(): Record<string, () => Promise<number>> {
    const { ctx, roster, timeline, pressure } = this;
    if (ctx.policy.quotas !== true) return {};
    const quota = new QuotaPass(ctx, (ino) => pressure.waitedFor.has(ino));
    const quotaMs = QUOTA_POLLS * ctx.tuning.pollMs;
    return {
      quota: async () => {
        if (ctx.policy.targets.length > 0) await pressure.readDemands();
        return await quota.run(roster.shares, timeline.committedSeq) ? 0 : quotaMs;
      },
      limits: async () => {
        const startMs = ctx.clock.monotonicMs();
        if (roster.isKeeper) await updateExceededRules(ctx.volume);
        const pauseMs = LIMITS_PAUSE_FACTOR * (ctx.clock.monotonicMs() - startMs);
        return Math.max(quotaMs, Math.min(KEEPER_POLLS * ctx.tuning.pollMs, pauseMs));
      },
    };
  }

  private shareSteps(): Record<string, () => Promise<number>> {
    const { ctx, roster, timeline, copy, requests, release, keeper, pressure } = this;
    const { pollMs, retryMs, catalogueMs } = ctx.tuning;
    // Waiting a fraction of `after` collects files into larger containers.
    const copyMs = Math.max(pollMs, Math.min(MINUTE_MS, ctx.policy.afterMs / 5));
    const onlineMs = Math.max(KEEPER_POLLS * pollMs,
      Math.min(retryMs, (verifyOnlineOf(ctx.policy).everyMs ?? Infinity) / 4));
    return {
      space: () => pressure.poll(),
      survey: () => pressure.survey(),
      staged: async () =>
        (await releaseStaged(ctx, this.stager, pressure) ? 0 : pressure.pause(pollMs)),
      copy: async () => (await copy.run(roster.shares) ? 0 : pressure.pause(copyMs)),
      moves: async () => {
        await this.moves.run(roster.shares, timeline.committedSeq);
        return pollMs;
      },
      online: async () => (await this.online.run(roster.shares) ? 0 : onlineMs),
      verify: async () => {
        await verifyDueCopies(ctx, roster.verifyShares);
        return KEEPER_POLLS * pollMs;
      },
      rescan: async () => (await copy.rescan(roster.shares) ? pollMs : KEEPER_POLLS * pollMs),
      retry: async () => {
        await copy.retryFailed(roster.shares, retryMs / 2);
        return retryMs;
      },
      busy: async () => {
        await retryBusy(ctx, roster.shares);
        return KEEPER_POLLS * pollMs;
      },
      flags: async () => {
        await requests.scan(roster.shares, timeline.committedSeq, copy.cursor);
        return pollMs;
      },
      requests: async () => {
        await requests.serve(roster.shares);
        return pollMs;
      },
      release: async () => {
        if (await release.run()) return 0;
        if (release.lagging.size > 0) await this.catchUpCatalogue();
        if (release.needsCatalogue === null) return pressure.pause(pollMs);
        const idleMs = release.needsCatalogue === 'idle' ? ctx.policy.release.idleMs ?? 0 : 0;
        await keeper.writeCatalogue(pressure.restMs(
          Math.max(CATALOGUE_POLLS_MIN * pollMs, Math.min(catalogueMs, idleMs / 4))));
        return pressure.pause(pollMs);
      },
    };
  }

  /** A ledger has changed since the last part, or a target has missed parts. */
  private async catchUpCatalogue(): Promise<void> {
    const names = [...this.release.lagging];
    this.release.lagging.clear();
    if ((await this.ctx.targets.writable(names)).length === 0) return;
    await this.keeper.writeCatalogue(0);
    await this.keeper.fillCatalogue();
  }

  private keeperSteps(): Record<string, () => Promise<number>> {
    const { ctx, roster, keeper, healer } = this;
    const { pollMs, catalogueMs } = ctx.tuning;
    const keeperMs = KEEPER_POLLS * pollMs;
    const asKeeper = (step: () => Promise<number>) => async (): Promise<number> =>
      (roster.isKeeper ? await step() : keeperMs);
    return {
      catalogue: asKeeper(async () => {
        await keeper.restoreLedgersIfDue();
        await keeper.writeCatalogue(0);
        await keeper.maintainCatalogue(false);
        // Removal waits for a part, so a short `keep` needs parts more often.
        return Math.max(keeperMs, Math.min(catalogueMs, (ctx.policy.keepMs ?? Infinity) / 4));
      }),
      index: asKeeper(() => keeper.updateIndex()),
      heal: asKeeper(async () => {
        await healer.run();
        return keeperMs;
      }),
      sweep: asKeeper(async () => {
        await keeper.sweepIfDue();
        await keeper.auditIfDue();
        return keeperMs;
      }),
    };
  }

  private async chargeAll(): Promise<void> {
    const { ctx, roster, timeline } = this;
    const quota = new QuotaPass(ctx);
    while (await quota.run(roster.shares, timeline.committedSeq));
    await updateExceededRules(ctx.volume);
    // Charging has moved the inodes beyond what the other steps would walk.
    if (ctx.policy.targets.length > 0) await this.settle();
    if (quota.pending > 0) throw errnoError('EAGAIN', `${quota.pending} inodes are not charged`);
  }

  private async settle(): Promise<void> {
    await this.ctx.state.settle(this.ctx.clock);
    await this.timeline.tick();
  }

  /** Copies the files that leases have held back. @returns how many still have a lease */
  private async copyLeased(): Promise<number> {
    const { ctx, roster: { shares } } = this;
    await ctx.volume.sync();
    for await (const inos of inBatches(ctx.volume.search(BUSY), ctx.tuning.batchFiles)) {
      await awaitLeases(ctx, inos);
    }
    const { freed, left } = await retryBusy(ctx, shares);
    if (freed > 0) await this.settle();
    while (freed > 0 && await this.copy.run(shares));
    return left;
  }

  /** Does everything that is due, in an order that lets each step see the previous one's work. */
  async once(): Promise<string[]> {
    const { ctx, timeline, copy, requests, release, healer, keeper } = this;
    const { shares } = this.roster;
    const undone = new Set<string>();
    const attempt = async (name: string, work: () => Promise<unknown>): Promise<void> => {
      try {
        await work();
      } catch (e) {
        if (isFatal(e)) throw e;
        ctx.stop.check();
        undone.add(asScoutfsError(e).message);
        ctx.stats.errors.set(name, asScoutfsError(e).message);
      }
    };
    await timeline.load();
    await touchReadFiles(ctx);
    await this.settle();
    if (ctx.policy.quotas === true) await attempt('quota', () => this.chargeAll());
    if (ctx.policy.targets.length === 0) return [...undone];
    await ctx.catalogue.tick();
    await attempt('ledgers', async () => {
      const lost = await keeper.restoreLedgersIfDue();
      if (lost > 0) undone.add(`${lost} lost ledgers could not be restored`);
    });
    // A whole pass can take days, so copies and releases wait only for its first step.
    let isVerifying = false as boolean;
    await attempt('online', async () => { isVerifying = await this.online.run(shares); });
    await attempt('copy', async () => {
      await this.moves.start();
      const hasMoved = await this.moves.run(shares, timeline.committedSeq);
      if (hasMoved || ctx.stats.counters.failedFiles > 0) await this.settle();
      await copy.retryFailed(shares, 0);
      while (await copy.rescan(shares));
      while (await copy.run(shares));
    });
    await attempt('busy', async () => {
      const left = await this.copyLeased();
      if (left > 0) undone.add(`${left} files have a lease of another process`);
    });
    await attempt('requests', async () => {
      await requests.scan(shares, timeline.committedSeq, copy.cursor);
      await requests.serve(shares);
    });
    await attempt('sweep', async () => {
      const failures = await verifyDueCopies(ctx, shares) + await keeper.sweepIfDue();
      if (failures > 0) undone.add(`${failures} containers could not be verified or removed`);
    });
    await attempt('heal', async () => {
      await ctx.volume.sync();
      const left = await healer.run();
      if (left > 0) undone.add(`${left} containers lack a copy`);
    });
    await this.settle();
    await attempt('catalogue', async () => {
      await keeper.writeCatalogue(0);
      await keeper.maintainCatalogue(false);
      await keeper.auditIfDue();
    });
    await attempt('release', async () => {
      while (await release.run());
      if (release.lagging.size > 0) {
        await this.settle();
        await this.catchUpCatalogue();
        await release.rewind();
        while (await release.run());
      }
      for (const reason of release.postponed) undone.add(`a file was not released: ${reason}`);
    });
    await timeline.save();
    await attempt('online', async () => {
      while (isVerifying) isVerifying = await this.online.run(shares);
    });
    await keeper.updateIndex();
    const blocked = copy.blockedTargets;
    if (blocked.length > 0) undone.add(`files are waiting for a copy on ${blocked.join(', ')}`);
    if (requests.pending > 0) undone.add(`${requests.pending} stage requests are pending`);
    const { failedFiles } = ctx.stats.counters;
    if (failedFiles > 0) undone.add(`${failedFiles} files failed`);
    return [...ctx.targets.reports().map((problem) => problem.message), ...undone];
  }
}

/** Runs an agent until `stop`. @throws when the mount is gone, or the archive cannot be opened */
export async function runAgent(effects: Effects, stop: Stop, options: AgentOptions = {}):
Promise<void> {
  const stats = options.stats ?? new Stats();
  let roster: Roster | null = null;
  while (!stop.stopped) {
    await using ctx = await Context.open(effects, stats);
    const forget = stop.onStop(() => { ctx.stop.stop(); });
    ctx.volume.holdStateDirectory?.();
    roster ??= await Roster.create(ctx);
    ctx.log.info(`archive ${ctx.archive.id}, targets ${
      ctx.targets.all.map((target) => target.name).join(', ') || 'none'}${
      ctx.policy.quotas === true ? ', quotas on' : ''}`);
    stats.errors.clear();
    // Only for its warnings, so that a path on hung storage delays no reader.
    ctx.targetFiles.refresh().catch(() => undefined);
    await new Agent(ctx, roster, options).run().finally(forget);
    // A heartbeat that cannot be removed expires.
    if (stop.stopped as boolean) await roster.leave(ctx.state).catch(() => undefined);
  }
}

/**
 * Does all work that is due, for all shares, and stores a summary for `status`.
 * @returns that summary, and what could not be done
 */
export async function runOnce(ctx: Context, options: AgentOptions = {}):
Promise<{ summary: Heartbeat; undone: string[] }> {
  const roster = await Roster.create(ctx);
  const agent = new Agent(ctx, roster, options);
  const undone = ctx.policy.targets.length === 0 ? await agent.once()
    : await whileServing(ctx, agent.waiters, () => agent.once());
  const summary = roster.describe(ctx, agent.activity);
  await ctx.state.set('once', summary);
  await ctx.volume.sync();
  return { summary, undone: [...new Set(undone)] };
}
