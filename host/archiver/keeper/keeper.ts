/**
 * The schedule of the work that only one agent needs to do. The times of the last sweep and audit
 * are in the volume, so that restarts, takeovers and `run --once` keep to the schedule.
 */
import { asScoutfsError } from '../../observe/errors.js';
import type { Context } from '../context.js';
import { DAY_MS } from '../context.js';
import { countOf } from '../stored.js';
import { failureOf } from '../targets/target.js';
import { Semaphore } from '../tasks.js';
import { sweep } from './sweep.js';
import { unknownObjects } from './verify.js';

const UNKNOWN_LOGGED_MAX = 10;

export class Keeper {
  private readonly writing = new Semaphore(1);
  private wroteMs = -Infinity;

  constructor(private readonly ctx: Context) {}

  /** Writes the catalogue's changes, unless the last write is more recent than `intervalMs`. */
  writeCatalogue(intervalMs: number): Promise<void> {
    const { ctx } = this;
    return this.writing.run(async () => {
      if (ctx.clock.monotonicMs() - this.wroteMs < intervalMs) return;
      await ctx.volume.sync();
      do ctx.stop.check();
      while ((await ctx.catalogue.write()).more);
      this.wroteMs = ctx.clock.monotonicMs();
    });
  }

  /** Often enough that removal and verification are at most a quarter late. */
  get sweepIntervalMs(): number {
    const { keepMs, targets } = this.ctx.policy;
    const periods = [keepMs, ...targets.map((target) => target.verifyMs)];
    return Math.min(DAY_MS, ...periods.map((ms) => (ms ?? Infinity) / 4));
  }

  /** @returns the number of containers with work that could not be done */
  async sweepIfDue(): Promise<number> {
    const { ctx } = this;
    if (!await this.isDue('swept', this.sweepIntervalMs)) return 0;
    const at = ctx.now();
    const failures = await sweep(ctx);
    // After a failure, the next sweep comes as early as the retry of a file.
    const earlyMs = failures > 0 ? Math.max(0, this.sweepIntervalMs - ctx.tuning.retryMs) : 0;
    await ctx.state.set('swept', { at: at - earlyMs, policy: ctx.policyId });
    return failures;
  }

  /** Fills lagging targets with catalogue parts and deletes expired parts. */
  async maintainCatalogue(verify: boolean): Promise<void> {
    await this.writing.run(() =>
      this.ctx.catalogue.maintain({ keepMs: this.ctx.policy.keepMs, verify }));
  }

  /** Weekly: verifies the catalogue and reports unknown objects. */
  async auditIfDue(): Promise<void> {
    const { ctx } = this;
    if (!await this.isDue('audit', ctx.tuning.rescanMs)) return;
    await this.maintainCatalogue(true);
    const unknown: Record<string, number> = {};
    for (const target of ctx.targets.all) {
      let count = 0;
      try {
        for await (const { key } of unknownObjects(ctx, target)) {
          if (++count > UNKNOWN_LOGGED_MAX) continue;
          ctx.log.warn(`target ${target.name}: ${JSON.stringify(key)} is unknown to this volume`);
        }
        unknown[target.name] = count;
      } catch (e) {
        if (failureOf(e) === null) throw e;
        ctx.log.warn(`cannot list the containers: ${asScoutfsError(e).message}`);
      }
    }
    await ctx.state.set('audit', { at: ctx.now(), policy: ctx.policyId, unknown });
  }

  private async isDue(name: string, intervalMs: number): Promise<boolean> {
    const last = await this.ctx.state.get(name);
    return last?.['policy'] !== this.ctx.policyId ||
      Math.abs(this.ctx.now() - countOf(last['at'], `arc.${name}`)) >= intervalMs;
  }
}
