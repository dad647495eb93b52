/**
 * Publishes the waiting jobs of this agent (`copy/job_queue.ts`), and follows those that another
 * agent has claimed (`helping.ts`). The xattrs are on the file `agents`:
 *
 *   arc.offer.OWNER.JOB         {policy,targets,kind,...}
 *   arc.claim.OWNER.JOB.AGENT   set before the agent removes the offer, and until the job has ended
 *   arc.result.OWNER.JOB        optional; set before the claim is removed
 *
 * Invariants
 *   - a job runs on the agent whose removal of the offer has succeeded
 *   - a claim expires with its agent's heartbeat, and an offer or result with its owner's
 */
import type { Fields } from '../../observe/archive/stored.js';
import { ARC, encodeJson } from '../../observe/archive/stored.js';
import type { JobQueue, Offer, Peers } from '../copy/job_queue.js';
import { shareOf } from '../state/cursor.js';
import { Stop } from '../stop.js';
import type { Context } from '../store/context.js';
import { AGENT } from '../store/heartbeat.js';
import { getJson } from '../volume/volume.js';
import type { Roster } from './roster.js';

const ENTRY = /^scoutfs\.hide\.arc\.(offer|claim|result)\.((\w+\.\w+)\.\w+)(?:\.(\w+\.\w+))?$/;
const OFFER_BYTES_MAX = 65_535;
/** Polls per `tuning.pollMs` while this agent has published offers. */
const BUSY_POLLS = 4;

type Kind = 'offer' | 'claim' | 'result';

export interface BoardEntry {
  name: string;
  kind: Kind;
  /** `OWNER.JOB` */
  job: string;
  /** The entry lasts as long as this agent's heartbeat. */
  agent: string;
}

export const entryName = (kind: Kind, ...ids: string[]): string => ARC + [kind, ...ids].join('.');

interface OwnOffer {
  queue: JobQueue;
  describe: () => Fields;
  end: (result: Fields | null) => void;
  published?: { job: string; stored: Promise<unknown> };
}

export class JobBoard implements Peers {
  /** Oldest first. Deleting an entry gives the right to end or to withdraw that offer. */
  private readonly offers = new Map<number, OwnOffer>();
  /** The published jobs that can still get a result. */
  private readonly jobs = new Set<string>();
  private lastNr = 0;
  private mayHaveEntries = true;
  private wakeup: Stop;

  constructor(private readonly ctx: Context, private readonly roster: Roster) {
    this.wakeup = new Stop(ctx.clock);
    ctx.stop.onStop(() => {
      for (const offer of this.offers.values()) offer.end(null);
      this.offers.clear();
      this.wake();
    });
  }

  isOwn(ino: bigint): boolean {
    return this.roster.shares.includes(shareOf(ino));
  }

  countFor(targets: readonly string[]): number {
    return this.roster.reach.peersFor(targets).length;
  }

  hasSubstitute(targets: readonly string[]): boolean {
    const { reach } = this.roster;
    const needed = reach.reachableOf(targets);
    return reach.peersFor(targets).some(({ problems }) =>
      problems.every(({ kind, target }) => kind === 'unavailable' || !needed.includes(target)));
  }

  offer(queue: JobQueue, describe: () => Fields): Offer {
    const nr = ++this.lastNr;
    const ended = new Promise<Fields | null>((end) => { this.keep(nr, { queue, describe, end }); });
    if (queue.sharedJobs > 0) this.wake();
    // A closure would keep the job's files in memory after its end.
    return { ended, withdraw: this.withdraw.bind(this, nr), abandon: this.abandon.bind(this, nr) };
  }

  /** Ends the current or next `pause`. */
  wake(): void {
    this.wakeup.stop();
  }

  /** Waits until the next poll is due. */
  async pause(): Promise<void> {
    const { clock, tuning } = this.ctx;
    await this.wakeup.sleep(tuning.pollMs / (this.jobs.size > 0 ? BUSY_POLLS : 1));
    this.wakeup = new Stop(clock);
  }

  /** Ends, expires and publishes offers. @returns the entries of live agents */
  async poll(): Promise<BoardEntry[]> {
    const { ctx: { state: { agentsFile } }, roster } = this;
    if (roster.liveAgents === 1 && this.jobs.size === 0 && !this.mayHaveEntries) return [];
    const names = new Set(await agentsFile.hiddenXattrNames());
    const entries = [...names].flatMap((name): BoardEntry[] => {
      const [, kind, job = '', owner = '', agent = owner] = ENTRY.exec(name) ?? [];
      return kind === undefined ? [] : [{ name, kind: kind as Kind, job, agent }];
    });
    this.mayHaveEntries = entries.length > 0;
    const isLive = ({ kind, job, agent }: BoardEntry): boolean => (agent === roster.id
      ? kind === 'claim' || this.jobs.has(job)
      : names.has(AGENT + agent) && !roster.dead.has(agent));
    await this.collect(entries.filter(isLive));
    for (const entry of entries) if (!isLive(entry)) await agentsFile.removeXattr(entry.name);
    await this.publish(names);
    return entries.filter(isLive);
  }

  private keep(nr: number, offer: OwnOffer): void {
    if (this.ctx.stop.stopped) offer.end(null);
    else this.offers.set(nr, offer);
  }

  private async withdraw(nr: number): Promise<boolean> {
    const offer = this.offers.get(nr);
    this.offers.delete(nr);
    if (offer?.published === undefined) return offer !== undefined;
    const { job, stored } = offer.published;
    // After an error the job may run twice, which is harmless.
    const isRemoved = await stored
      .then(() => this.ctx.state.agentsFile.removeXattr(entryName('offer', job))).catch(() => true);
    if (isRemoved) this.jobs.delete(job);
    else this.keep(nr, offer);
    return isRemoved;
  }

  private abandon(nr: number): void {
    this.jobs.delete(this.offers.get(nr)?.published?.job ?? '');
    this.offers.delete(nr);
  }

  /** Ends the published jobs that are neither on offer nor claimed. */
  private async collect(entries: readonly BoardEntry[]): Promise<void> {
    const open = new Set(entries.filter(({ kind }) => kind !== 'result').map(({ job }) => job));
    for (const [nr, { published, end }] of this.offers) {
      if (published === undefined || open.has(published.job)) continue;
      this.offers.delete(nr);
      this.jobs.delete(published.job);
      const name = entryName('result', published.job);
      end(await getJson(this.ctx.state.agentsFile, name).catch(() => null));
    }
  }

  /** This agent starts with its oldest jobs, so it offers the newest. */
  private async publish(names: ReadonlySet<string>): Promise<void> {
    const { ctx, ctx: { state: { agentsFile } }, roster } = this;
    for (const [queue, offers] of Map.groupBy(this.offers, ([, offer]) => offer.queue)) {
      let room = queue.sharedJobs - offers.filter(([, { published }]) =>
        published !== undefined && names.has(entryName('offer', published.job))).length;
      for (const [nr, offer] of offers.reverse()) {
        if (offer.published !== undefined || !this.offers.has(nr) || room-- <= 0) continue;
        const job = `${roster.id}.${Buffer.from(ctx.random.bytes(6)).toString('hex')}`;
        const value =
          encodeJson({ policy: ctx.policyId, targets: queue.options.targets, ...offer.describe() });
        // The next poll ends an offer that was not stored, and the job then runs here.
        offer.published = { job, stored: value.length > OFFER_BYTES_MAX ? Promise.resolve()
          : agentsFile.setXattr(entryName('offer', job), value) };
        this.jobs.add(job);
        await offer.published.stored;
      }
    }
  }
}
