/**
 * Compares what the targets hold with the volume's records, for the agent's report: the owner of
 * the archive, and the sample of `status_objects.ts`.
 *
 * Invariants
 *   - only a complete sample of a target shows that it has its objects, or ends a finding
 *   - a lack of ownership ends only when each target of the last such finding is listed again
 *   - a target is sampled again when it returns from an outage
 *   - it changes nothing in the volume or on a target
 */
import type { Contradiction } from '../catalogue/catalogue.js';
import type { PooledTarget, TargetProblem } from '../pool/target_pool.js';
import type { Context } from '../store/context.js';
import { HOUR_MS, MINUTE_MS } from '../tuning.js';
import { listingProblems, missingObjects } from './status_objects.js';

const POLL_MS = 10_000;
/** While a fault lasts, the pause doubles from a minute up to this. */
const RETRY_MAX_MS = 16 * MINUTE_MS;

export class ContentsWatch {
  /** A target has no entry while nothing is known about it. */
  readonly lacksObjects = new Map<PooledTarget, boolean>();
  /** Why the last sample of a target has failed. */
  private failures: TargetProblem[] = [];
  /** The targets that were listed when another owner was last found. Any of them may show it. */
  private contradicting: string[] = [];
  private hasReachedTarget = false;
  /** Until all parts of all targets have been listed. A target can come back with other ones. */
  private needsOldParts = true;

  constructor(private readonly ctx: Context, private readonly onError: (e: unknown) => void) {}

  /** The targets show that this volume may not write to them. */
  get lacksOwnership(): boolean {
    return this.contradicting.length > 0;
  }

  get isConfirmed(): boolean {
    return !this.lacksOwnership && !this.needsOldParts &&
      this.ctx.targets.all.every((target) => this.lacksObjects.get(target) === false);
  }

  failureOf({ name }: PooledTarget): TargetProblem | null {
    return this.failures.find(({ target }) => target === name) ?? null;
  }

  /** Whether the target has neither a result nor a problem that explains its lack. */
  isPending(target: PooledTarget): boolean {
    if (!this.hasReachedTarget) return true;

    const hasProblem = (target.problem('read') ?? this.failureOf(target)) !== null;
    return !this.lacksOwnership && !this.lacksObjects.has(target) && !hasProblem;
  }

  async run(): Promise<void> {
    const { stop } = this.ctx;
    let retryMs = MINUTE_MS;
    while (!stop.stopped) {
      const up = this.upTargets();
      await this.check().catch((e: unknown) => { this.fail(e); });

      const pauseMs = this.isConfirmed ? HOUR_MS : retryMs;
      retryMs = this.isConfirmed ? MINUTE_MS : Math.min(2 * retryMs, RETRY_MAX_MS);
      if (await this.awaitReturn(up, pauseMs)) this.needsOldParts = true;
    }
  }

  private upTargets(): PooledTarget[] {
    return this.ctx.targets.all.filter((target) => target.problem('read') === null);
  }

  /** @returns whether a target has returned from an outage within that time */
  private async awaitReturn(upAtFirst: readonly PooledTarget[], ms: number): Promise<boolean> {
    const { stop } = this.ctx;
    let before = upAtFirst;
    for (let leftMs = ms; leftMs > 0 && !stop.stopped; leftMs -= POLL_MS) {
      await stop.sleep(POLL_MS);

      const up = this.upTargets();
      if (up.some((target) => !before.includes(target))) return true;
      before = up;
    }
    return false;
  }

  /** A drill or a clone never owns the archive, and must not list all parts each time. */
  private async contradiction(): Promise<Contradiction> {
    const { catalogue } = this.ctx;
    const byNewestParts = await catalogue.contradiction(false);
    if (byNewestParts.isFound !== false || !this.needsOldParts) return byNewestParts;

    const byAllParts = await catalogue.contradiction(true);
    this.needsOldParts = byAllParts.isFound !== false || byAllParts.listErrors.length > 0;
    return byAllParts;
  }

  private async check(): Promise<void> {
    const { ctx } = this;
    const { isFound, listErrors } = await this.contradiction();
    // The probe reads only the marker, so it misses a target that cannot be listed.
    const unlisted = this.upTargets().flatMap(({ name }) => listingProblems(ctx, name, listErrors));
    if (isFound === null) {
      this.failures = unlisted;
      this.forgetConfirmations(ctx.targets.all);
      return;
    }

    const isListed = (name: string): boolean => !listErrors.some(({ target }) => target === name);
    const contradicting = isFound ? ctx.targets.all.map(({ name }) => name).filter(isListed)
      : this.contradicting.filter((name) => !isListed(name));
    const isContradicted = contradicting.length > 0;

    // Another owner may have deleted objects that this volume records.
    const up = isContradicted ? [] : this.upTargets();
    const problems = isContradicted ? unlisted : [...await missingObjects(ctx, up), ...unlisted];
    this.contradicting = contradicting;
    this.hasReachedTarget = true;
    this.failures = problems.filter(({ kind }) => kind !== 'unavailable');

    for (const target of ctx.targets.all) {
      const kinds = problems.filter((p) => p.target === target.name).map(({ kind }) => kind);
      if (kinds.includes('unavailable')) this.lacksObjects.set(target, true);
      else if (kinds.length === 0 && up.includes(target)) this.lacksObjects.set(target, false);
      else this.forgetConfirmations([target]);
    }
  }

  /** For targets that could not be sampled. An earlier finding stays. */
  private forgetConfirmations(targets: readonly PooledTarget[]): void {
    for (const target of targets) {
      if (this.lacksObjects.get(target) === false) this.lacksObjects.delete(target);
    }
  }

  private fail(e: unknown): void {
    this.forgetConfirmations(this.ctx.targets.all);
    this.onError(e);
  }
}
