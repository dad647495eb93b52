/**
 * Finds out which agents can write to which targets. The marker does not show that: a host without
 * the tape drive reads it from the shared index. So an agent *probes* a target with a small object,
 * after an error of its own or when another agent's probe has failed. A program that announces
 * `drives 0` needs no probe, and causes none on the other hosts.
 *
 * An agent is on *standby* while another one reaches more targets. Its shares and roles then go to
 * the others (`roster.ts`). Among equally many targets, the earlier ones in the policy count: if
 * agents with different targets took turns at the catalogue, it would have gaps on every target.
 *
 * Invariants
 *   - an outage for all agents moves no work: a failed probe leads to standby only if it began
 *     after another agent had reported a successful one
 *   - that order is total, so the agents that come first in it are never on standby
 *   - a single agent never probes, and neither does a volume that does not own the archive
 */
import { backoffMs } from '../../util/async.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { ProbeResult } from '../reclaim/write_probe.js';
import { probeWrite } from '../reclaim/write_probe.js';
import type { Context } from '../store/context.js';
import type { Heartbeat } from '../store/heartbeat.js';

/**
 * The pause between probes grows up to so many `tuning.heartbeatMs`: while they fail, while they
 * succeed, if each keeps its space, and with each standby of an unsteady link.
 */
const PAUSE_BEATS_MAX = { failing: 6, working: 360, permanent: 4320, standby: 60 };
/** After this long without a probe that was due, the pauses start short again. */
const QUIET_BEATS = 360;
/** An agent that still has work for a failing target has tried it again by then. */
const STALE_BEATS = 60;

class Probes {
  /** `reached` is kept only while another agent fails. `cut off`: another agent has succeeded. */
  verdict: 'unknown' | 'reached' | 'failed' | 'cut off' = 'unknown';
  /** The target's errors up to the last probe. */
  errors = 0;
  /** When their number last changed. */
  lastError = { errors: 0, atMs: 0 };
  repeats = 0;
  cutOffs = 0;
  nextMs = -Infinity;
  isRunning = false;

  get isFailing(): boolean {
    return this.verdict === 'failed' || this.verdict === 'cut off';
  }
}

const errorsOf = (target: PooledTarget): number => target.errors + target.failedCalls;
const hasNoDrive = (target: PooledTarget): boolean => target.announced.drives === 0;

export class Reach {
  /** The other live agents that take jobs. */
  peers: readonly Heartbeat[] = [];
  private readonly targets = new Map<string, Probes>();
  /** In the order of the policy. */
  private names: string[] = [];
  private hasNews = false;
  private driveless = '';

  get reached(): string[] {
    return [...this.targets].flatMap(([name, { verdict }]) => (verdict === 'reached' ? name : []));
  }

  get unreached(): string[] {
    return [...this.targets].flatMap(([name, { isFailing }]) => (isFailing ? name : []));
  }

  /** The targets that only other agents reach. */
  get cutOff(): string[] {
    return this.unreached.filter((name) => this.targets.get(name)?.verdict === 'cut off');
  }

  get isStandby(): boolean {
    const { cutOff, unreached: own } = this;
    const isBetter = (other: readonly string[]): boolean => (other.length === own.length
      ? own.includes(this.names.find((name) => own.includes(name) !== other.includes(name)) ?? '')
      : other.length < own.length);
    return this.peers.some(({ reached = [], unreached = [] }) =>
      reached.some((name) => cutOff.includes(name)) && isBetter(unreached));
  }

  /** Whether no agent reaches all working targets, and this one keeps its shares. */
  get isSplit(): boolean {
    return this.cutOff.length > 0 && !this.isStandby;
  }

  /** Whether this agent reaches a target that the agents with shares do not. */
  get hasOwnTarget(): boolean {
    return this.reached.some((name) =>
      this.peers.every(({ standby, unreached }) => standby === true || unreached?.includes(name)));
  }

  /** Those of the targets that some agent may reach. */
  reachableOf(targets: readonly string[]): string[] {
    return targets.filter((name) =>
      [this, ...this.peers].some(({ unreached = [] }) => !unreached.includes(name)));
  }

  /** The other agents that reach all of those. */
  peersFor(targets: readonly string[]): Heartbeat[] {
    const needed = this.reachableOf(targets);
    return this.peers.filter(({ unreached = [] }) =>
      needed.length > 0 && !needed.some((name) => unreached.includes(name)));
  }

  /** Starts the probes that are due. @returns whether the next heartbeat is due at once */
  poll(ctx: Context): boolean {
    this.names = ctx.targets.all.map(({ name }) => name);
    for (const name of this.targets.keys()) {
      if (this.peers.length === 0 || !ctx.targets.find(name)) this.targets.delete(name);
    }
    if (this.peers.length > 0) for (const target of ctx.targets.all) this.check(ctx, target);
    for (const target of ctx.targets.all) void target.features();
    const driveless = ctx.targets.all.filter(hasNoDrive).map(({ name }) => name).join();
    const hasNews = this.hasNews || driveless !== this.driveless;
    [this.hasNews, this.driveless] = [false, driveless];
    return hasNews;
  }

  private check(ctx: Context, target: PooledTarget): void {
    const { name } = target;
    const p = this.targets.getOrInsertComputed(name, () => new Probes());
    const failsElsewhere = this.peers.some(({ unreached }) => unreached?.includes(name));
    const worksElsewhere = this.peers.some(({ reached }) => reached?.includes(name));
    if (p.verdict === 'reached' && !failsElsewhere) p.verdict = 'unknown';
    if (p.verdict === 'cut off' && !worksElsewhere) {
      [p.verdict, p.nextMs] = ['failed', ctx.clock.monotonicMs()];
    }
    if (p.verdict === 'cut off' && target.spec.kind === 'command') target.noteCutOff();
    this.dropStaleProblem(ctx, target, p);
    const isDue = (p.verdict === 'unknown' && failsElsewhere) ||
      (p.verdict === 'failed' && worksElsewhere) || (hasNoDrive(target) && !p.isFailing) ||
      ((p.isFailing || errorsOf(target) !== p.errors) && ctx.clock.monotonicMs() >= p.nextMs);
    if (!isDue || p.isRunning) return;
    p.isRunning = true;
    void this.probe(ctx, target, p).then(({ error, isPermanent = false, isAssumed = false }) => {
      const [failure, success] =
        [worksElsewhere ? 'cut off' : 'failed', failsElsewhere ? 'reached' : 'unknown'] as const;
      if (error !== null && !p.isFailing && !isAssumed) ctx.log.warn(`write probe: ${error}`);
      const wasFailing = p.isFailing;
      this.record(ctx, target, p, error === null ? success : failure, isPermanent);
      // The other agents have done the work, so no copy may come that would end the report.
      const kind = error !== null || isAssumed ? undefined : target.problem('write')?.kind;
      if (kind === 'down' || (kind === 'refused' && wasFailing)) target.succeeded('write');
    // The tasks that write report such an error.
    }, () => ctx.stop.sleep(PAUSE_BEATS_MAX.failing * ctx.tuning.heartbeatMs))
      .then(() => { p.isRunning = false; });
  }

  /** A probe stays on a tape, so it is written only to compare hosts that may have a drive. */
  private async probe(ctx: Context, target: PooledTarget, p: Probes):
  Promise<ProbeResult & { isAssumed?: true }> {
    const { name, spec } = target;
    if (spec.sequential) await target.features();
    if (hasNoDrive(target)) return { error: 'this host has no drive', isAssumed: true };
    const rivals = this.peers.filter(({ driveless }) => !driveless?.includes(name));
    const isInDoubt = p.isFailing || errorsOf(target) !== p.errors ||
      rivals.some(({ unreached }) => unreached?.includes(name));
    return rivals.length > 0 && isInDoubt ? probeWrite(ctx, target)
      : { error: null, isAssumed: true };
  }

  /** Only a container ends such a report, and this agent may get none after another has helped. */
  private dropStaleProblem({ clock, tuning }: Context, target: PooledTarget, p: Probes): void {
    const [{ errors, name }, atMs] = [target, clock.monotonicMs()];
    if (errors !== p.lastError.errors) p.lastError = { errors, atMs };
    if (p.isFailing || atMs - p.lastError.atMs < STALE_BEATS * tuning.heartbeatMs ||
      target.problem('write') === null || target.hasStalledTransfer) return;
    if (this.peers.some(({ driveless, problems }) =>
      !driveless?.includes(name) && problems.every((each) => each.target !== name))) {
      target.succeeded('write');
    }
  }

  private record({ clock, tuning }: Context, target: PooledTarget, p: Probes,
    verdict: Probes['verdict'], isPermanent: boolean): void {
    const [isNew, nowMs] = [verdict !== p.verdict, clock.monotonicMs()];
    const wasQuiet = nowMs - p.nextMs > QUIET_BEATS * tuning.heartbeatMs;
    [p.verdict, p.errors] = [verdict, errorsOf(target)];
    p.repeats = isNew || wasQuiet ? 0 : p.repeats + 1;
    if (wasQuiet) p.cutOffs = 0;
    const beatsMax =
      PAUSE_BEATS_MAX[p.isFailing ? 'failing' : isPermanent ? 'permanent' : 'working'];
    p.nextMs = nowMs + tuning.heartbeatMs * (isNew && verdict === 'cut off'
      ? backoffMs(1, 2 * p.cutOffs++, PAUSE_BEATS_MAX.standby) : backoffMs(1, p.repeats, beatsMax));
    this.hasNews ||= isNew;
  }
}
