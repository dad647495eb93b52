/**
 * Claims and runs the jobs that other agents offer (`job_board.ts`).
 *
 * Invariants
 *   - an agent claims a job only for a free slot, so its own work comes first
 *   - it claims only jobs of its own policy, for targets that it reaches
 *   - it gives up a claim whose target hangs, because its heartbeat would keep the claim alive
 */
import type { Fields } from '../../observe/archive/stored.js';
import { encodeJson, listOf, textOf } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { ForeignJob } from '../copy/job_queue.js';
import type { PooledTarget } from '../pool/target_pool.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { MISSED_BEATS_MAX } from '../store/heartbeat.js';
import { getJson } from '../volume/volume.js';
import type { BoardEntry, JobBoard } from './job_board.js';
import { entryName } from './job_board.js';
import type { Roster } from './roster.js';

/** By the `kind` of an offer. Other kinds are left to agents that know them. */
export type JobKinds = Partial<Record<string, (offer: Fields, targets: string[]) => ForeignJob>>;

export class Helping {
  /** The current offers by name; null for those that this agent cannot run. */
  private known = new Map<string, ForeignJob | null>();
  /** By name, with the last time at which no transfer was stalled. */
  private readonly claims = new Map<string, { targets: PooledTarget[]; movingMs: number }>();
  readonly running = new Set<Promise<void>>();
  private loggedMs = -Infinity;

  constructor(private readonly ctx: Context, private readonly roster: Roster,
    private readonly board: JobBoard, private readonly kinds: JobKinds) {}

  async poll(entries: readonly BoardEntry[]): Promise<void> {
    const { ctx, known: before, roster } = this;
    this.dropStalled();
    for (const { name, kind, agent } of entries) {
      if (kind !== 'claim' || agent !== roster.id || this.claims.has(name)) continue;
      await ctx.state.agentsFile.removeXattr(name);
    }
    this.known = new Map();
    for (const entry of entries) {
      const { name, kind, agent } = entry;
      if (kind !== 'offer' || agent === roster.id) continue;
      // The owner runs a job whose offer cannot be read.
      const job = (before.has(name) ? before.get(name) : await this.read(name).catch(() => null))
        ?? null;
      this.known.set(name, job);
      if (job?.queue.hasFreeSlot === true) await this.claim(entry, job);
    }
  }

  private dropStalled(): void {
    const { clock, tuning } = this.ctx;
    const nowMs = clock.monotonicMs();
    for (const [name, claim] of this.claims) {
      if (!claim.targets.some((target) => target.hasStalledTransfer)) claim.movingMs = nowMs;
      if (nowMs - claim.movingMs >= MISSED_BEATS_MAX * tuning.heartbeatMs) this.claims.delete(name);
    }
  }

  private async read(name: string): Promise<ForeignJob | null> {
    const { policyId, state } = this.ctx;
    const offer = await getJson(state.agentsFile, name);
    if (offer?.['policy'] !== policyId) return null;
    const targets = listOf(offer['targets'], name).map((target) => textOf(target, name));
    return this.kinds[textOf(offer['kind'], name)]?.(offer, targets) ?? null;
  }

  private async claim(offer: BoardEntry, job: ForeignJob): Promise<void> {
    const { ctx, ctx: { clock, state: { agentsFile } }, roster: { id, reach } } = this;
    const targets = reach.reachableOf(job.queue.options.targets).map((t) => ctx.targets.get(t));
    const isUsable = (target: PooledTarget): boolean => !reach.unreached.includes(target.name) &&
      target.isWorthTrying('write') && !target.hasStalledTransfer;
    if (targets.length === 0 || !targets.every(isUsable)) return;
    ctx.stop.check();
    const name = entryName('claim', offer.job, id);
    await agentsFile.setXattr(name, encodeJson({}));
    if (!await agentsFile.removeXattr(offer.name)) return;
    this.claims.set(name, { targets, movingMs: clock.monotonicMs() });
    if (clock.monotonicMs() - this.loggedMs >= ctx.tuning.retryMs) {
      this.loggedMs = clock.monotonicMs();
      ctx.log.info("helping with another agent's backlog");
    }
    const work: Promise<void> = this.run(offer, job).then(() => {
      this.running.delete(work);
      // The next poll removes the xattr.
      this.claims.delete(name);
      this.board.wake();
    });
    this.running.add(work);
  }

  private async run({ job }: BoardEntry, { queue, task }: ForeignJob): Promise<void> {
    const { log, state: { agentsFile }, stop } = this.ctx;
    try {
      const result = await queue.runHere(task);
      if (result !== null) await agentsFile.setXattr(entryName('result', job), encodeJson(result));
    } catch (e) {
      if (isFatal(e) || stop.stopped) return;
      log.warn(`returning a job to its agent: ${asScoutfsError(e).message}`);
    }
  }
}
