/**
 * The agent: one process beside each mount, which runs each row of `tasks.ts` in its own loop.
 *
 * A loop that fails logs the error, backs off and tries again; the others are not affected. The
 * agent exits only on request, or when its mount is gone. A policy change stops all loops
 * and starts them again with a new context. A requested stop ends with a catalogue part.
 */
import { PASS_NAMES } from '../../observe/archive/passes.js';
import type { TaskName } from '../../observe/archive/tasks.js';
import { TASK_NAMES } from '../../observe/archive/tasks.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { backoffMs, withTimeout } from '../../util/async.js';
import { isNotOwner } from '../catalogue/catalogue.js';
import { catalogueNow } from '../copy/catalogue_now.js';
import { recordOwner } from '../keeper/owner_renewal.js';
import { Stats } from '../stats.js';
import { Stop, isFatal, isMountGone } from '../stop.js';
import type { Effects } from '../store/context.js';
import { Context } from '../store/context.js';
import { mayReach, missingDrives } from '../store/drives.js';
import { AgentWatch, MISSED_BEATS_MAX, liveAgents } from '../store/heartbeat.js';
import type { MarkerCache } from '../targets/marker_cache.js';
import { POLLS } from '../tuning.js';
import { shortenPromise } from './pressure.js';
import { Roster } from './roster.js';
import { TASKS, isInPolicy, runStep } from './tasks.js';
import { Workers } from './workers.js';

/**
 * How long a stopping agent waits for its last part, in units of `pollMs`: longer than a silent
 * target delays the others, and with `POLLS.stop` shorter than `umount` waits for the agent.
 */
const LAST_PART_POLLS = 13;

export interface AgentOptions {
  /** Fail the waiters of this mount with ENODATA. */
  noStage?: boolean;
  stats?: Stats;
  agentWatch?: AgentWatch;
  markers?: MarkerCache;
  /** Called for each context, once the agent has joined the others. */
  onStart?: (w: Workers) => void;
}

/** Another agent is the keeper, and reports this task and its pass. */
function forgetTask(stats: Stats, name: TaskName): void {
  stats.tasks.delete(name);
  const pass = PASS_NAMES.find((each) => each === name);
  if (pass !== undefined) stats.passes.delete(pass);
}

/** Runs a task until the context stops. */
async function loop(w: Workers, name: TaskName): Promise<void> {
  const [task, { ctx, ctx: { stop, stats, tuning } }] = [TASKS[name], w];
  for (let failures = 0; !stop.stopped;) {
    let delayMs = POLLS.keeper * tuning.pollMs;
    try {
      if (task.scope === 'keeper' && !w.roster.isKeeper) forgetTask(stats, name);
      else ({ delayMs } = await runStep(w, name));
      failures = 0;
      stats.errors.delete(name);
    } catch (e) {
      if (isMountGone(e)) stop.stop();
      if (isFatal(e) || ctx.stop.stopped) return;
      const { message } = asScoutfsError(e);
      if (![...stats.errors.values()].includes(message)) ctx.log.error(`${name}: ${message}`);
      stats.errors.set(name, message);
      delayMs = backoffMs(tuning.pollMs, failures++, POLLS.backoffMax * tuning.pollMs);
    }
    if (name === 'control') await keepAlive(stop, ctx, delayMs);
    else if (delayMs === 0) continue;
    else if (task.isUrgent === true && failures === 0) await w.pressure.pause(delayMs);
    else await stop.sleep(delayMs);
  }
}

/** Unlike `Stop.sleep`, this keeps the process alive. */
async function keepAlive(stop: Stop, { clock }: Context, delayMs: number): Promise<void> {
  const timer = new AbortController();
  const remove = stop.onStop(() => { timer.abort(); });
  await clock.sleep(delayMs, timer.signal);
  remove();
}

/** Takes a share of the work. @returns true on a read-only mount, which can only fail waiters */
async function join(w: Workers): Promise<boolean> {
  const { ctx, moves, noStage, roster, seqTimes } = w;
  await seqTimes.tick();
  try {
    await roster.beat(ctx, w.activity);
    await seqTimes.load();
    await moves.start();
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (isMountGone(e)) throw e;
    // The policy has changed again, so the loops end at once.
    if (isFatal(e)) return false;
    if (errno === 'EROFS' && noStage) return true;
    if (errno === 'EROFS') {
      throw errnoError(errno, 'a read-only mount cannot stage: mount it read-write, or use '
        + '--no-stage to fail reads of released files');
    }
    // Staging must work even when, for example, the metadata device is full.
    ctx.log.error(`heartbeat: ${message}`);
  }
  return false;
}

/** Gives an agent with a drive the time to take over the work that would fail on this host. */
async function awaitStandby({ ctx, pressure, roster }: Workers): Promise<void> {
  const { clock, stop, targets, tuning } = ctx;
  if ((await missingDrives(targets, null)).length === 0) return;
  const endMs = clock.monotonicMs() + MISSED_BEATS_MAX * tuning.heartbeatMs;
  while (roster.shares.length > 0 && !pressure.isOn && !stop.stopped &&
    clock.monotonicMs() < endMs) await stop.sleep(tuning.pollMs);
}

/** Returns when the context stops. @throws when the mount is gone */
async function runLoops(w: Workers, { onStart }: AgentOptions): Promise<void> {
  const { ctx, seqTimes } = w;
  const isReadOnly = await join(w);
  onStart?.(w);
  const names = TASK_NAMES.filter((name) =>
    isInPolicy(TASKS[name], ctx) && (!isReadOnly || TASKS[name].isReadOnly === true));
  const ready = ctx.policy.targets.some((spec) => spec.sequential) ? awaitStandby(w) : null;
  const loops = names.map((name) => {
    const { needs, scope } = TASKS[name];
    const isDivided = needs === 'targets' && (scope !== 'agent' || name === 'lease');
    return ready !== null && isDivided ? ready.then(() => loop(w, name)) : loop(w, name);
  });
  const ended = Promise.allSettled(loops).then(() => Promise.all(
    [w.waiters.drain(), ...w.helping.running, w.copy.queue.drain(), w.copy.overdue.queue.drain(),
      ...w.calls.running, w.filling]));
  await Promise.race(loops);
  // A call can be blocked on an offline file, until the next context or agent stages it.
  await withTimeout(ctx.clock, POLLS.stop * ctx.tuning.pollMs, ended);
  // It also reports a mount that is gone.
  await seqTimes.tick();
  if (!isReadOnly) await seqTimes.save().catch(() => undefined);
  await w.pressure.leave().catch(() => undefined);
}

/** Lets a rebuilt volume continue at once. A lease that cannot be ended runs out. */
async function endLease(ctx: Context): Promise<void> {
  await liveAgents(ctx)
    .then((others) => (others.length > 0 ? null : recordOwner(ctx, 'end'))).catch(() => undefined);
}

/** Lists the deferred directories until `limitMs` after `startMs`. @throws ETIMEDOUT */
async function writeDeletions({ catalogue, clock }: Context, startMs: number, limitMs: number):
Promise<void> {
  const timeout = new Stop(clock);
  await catalogue.writeDeferred(() => {
    if (clock.monotonicMs() - startMs > limitMs) timeout.stop();
    timeout.check();
  }).catch((e: unknown) => {
    if (timeout.stopped) throw timedOut(limitMs);
    throw e;
  });
}

function timedOut(limitMs: number): Error {
  return errnoError('ETIMEDOUT', `it took more than ${limitMs / 1000} s`);
}

/** Whether this host has no drive, and another agent can write the last part to all targets. */
async function isLeftToOthers(ctx: Context): Promise<boolean> {
  return (await missingDrives(ctx.targets, null)).length > 0 &&
    (await liveAgents(ctx))
      .some((agent) => ctx.targets.all.every(({ name }) => mayReach(agent, name)));
}

/** After a failure the journal keeps the copies for the next writer. */
async function writeLastPart(effects: Effects, agentWatch: AgentWatch): Promise<void> {
  let step = 'part' as 'part' | 'deletions' | 'lease';
  try {
    await using ctx = await Context.open(effects, { mode: 'agent', agentWatch });
    if (ctx.policy.targets.length === 0) return;
    const limitMs = LAST_PART_POLLS * ctx.tuning.pollMs;
    const [startMs, stoppedMs] = [ctx.clock.monotonicMs(), ctx.now()];
    const part = isLeftToOthers(ctx).then(async (isLeft) => {
      if (!isLeft) await catalogueNow(ctx);
      step = 'deletions';
      // The other half is for the part that is then under way, and for ending the lease.
      if (!isLeft) await writeDeletions(ctx, startMs, limitMs / 2);
      step = 'lease';
    });
    await withTimeout(ctx.clock, limitMs, part.finally(() => endLease(ctx)))
      .finally(() => shortenPromise(ctx, stoppedMs).catch(() => undefined));
    if (step !== 'lease') throw timedOut(limitMs);
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno === 'EROFS' || isNotOwner(e)) return;
    const [what, risk] = step === 'deletions'
      ? ['all deletions to the catalogue', 'a rebuild would restore deleted files']
      : ['the last catalogue part', 'recent copies may not be recoverable'];
    effects.log.warn(`cannot write ${what}: ${message}; ${risk} `
      + "until an agent or 'scoutfs archive run --once' runs");
  }
}

/** Runs an agent until `stop`. @throws when the mount is gone, or the archive cannot be opened */
export async function runAgent(effects: Effects, stop: Stop, options: AgentOptions = {}):
Promise<void> {
  const stats = options.stats ?? new Stats();
  const agentWatch = options.agentWatch ?? new AgentWatch(effects.clock);
  const { markers } = options;
  let roster: Roster | null = null;
  while (!stop.stopped) {
    await using ctx = await Context.open(effects, { stats, mode: 'agent', agentWatch, markers });
    const forget = stop.onStop(() => { ctx.stop.stop(); });
    ctx.volume.holdStateDirectory?.();
    roster ??= await Roster.create(ctx);
    const w = new Workers(ctx, roster, options.noStage === true);
    // Writers must wait once the log or a heartbeat shows this agent. The task reports an error.
    if (isInPolicy(TASKS.space, ctx)) await w.pressure.enter().catch(() => undefined);
    ctx.log.info(`archive ${ctx.archive.id}, targets ${
      ctx.targets.all.map((target) => target.name).join(', ') || 'none'}${
      ctx.policy.quotas === true ? ', quotas on' : ''}`);
    // A new policy can drop what a task owed.
    stats.tasks.clear();
    stats.passes.clear();
    stats.errors.clear();
    // Only for its warnings, so that a path on hung storage delays no reader.
    ctx.targetFiles.refresh().catch(() => undefined);
    await runLoops(w, options).finally(forget);
    // A heartbeat that cannot be removed expires.
    if (stop.stopped as boolean) await roster.leave(ctx.state).catch(() => undefined);
  }
  await writeLastPart(effects, agentWatch);
}
