/**
 * Runs a limited number of *jobs* at a time, and offers the waiting ones to other agents
 * (`agent/job_board.ts`). A job is one container, or the release of a few files.
 *
 * Invariant: a job counts as done only if it ran here, or the volume shows its effect. A lost,
 * late or repeated claim therefore costs only time, and the owner can take back any job.
 */
import type { Fields } from '../../observe/archive/stored.js';
import type { Turn } from '../../util/semaphore.js';
import { Semaphore } from '../../util/semaphore.js';
import type { Context } from '../store/context.js';

/** Each slot of another agent has one job running and one on offer. */
const JOBS_PER_SLOT = 2;
const SHARED_JOBS_MAX = 64;

/** It may free its slot before it ends. */
export type SlotTask<T> = (freeSlot: () => void) => Promise<T>;

export interface Job {
  /** What another agent needs to run it. */
  describe: () => Fields;
  /** Returns false if no target has accepted the data. */
  run: SlotTask<boolean>;
  /** Called once per step limit while another agent has the job. A live agent can hang too. */
  isOverdue(waitedMs: number): boolean | Promise<boolean>;
  /** Checks what is left after an offer. @returns whether nothing is */
  review(result: Fields | null): Promise<boolean>;
}

/** The job of another agent, as this one would run it. The task returns the result, if any. */
export interface ForeignJob {
  queue: JobQueue;
  task: SlotTask<Fields | null>;
}

export interface Offer {
  /** Resolves when a claim has ended or expired, and never after a withdrawal. */
  readonly ended: Promise<Fields | null>;
  /** @returns false if it is too late. It does not throw. */
  withdraw(): Promise<boolean>;
  /** Stops following its claim. */
  abandon(): void;
}

/** The other agents of the volume. */
export interface Peers {
  /** Whether the inode is still in a share of this agent. */
  isOwn(ino: bigint): boolean;
  /** How many of them take jobs for these targets. */
  countFor(targets: readonly string[]): number;
  /** Whether one of those also reports no problem with the targets. */
  hasSubstitute(targets: readonly string[]): boolean;
  offer(queue: JobQueue, describe: () => Fields): Offer;
}

export interface JobQueueOptions {
  targets: readonly string[];
  /** How many jobs run here at once. */
  width: number;
  /** Offer only the jobs that the targets do not accept from this agent. */
  isExclusive?: boolean;
}

export class JobQueue {
  /** How long the last job has taken here. */
  lastRunMs = 0;
  private readonly slots: Semaphore;
  /** The jobs that hold a slot or wait for one. */
  private load = 0;

  constructor(private readonly ctx: Context, private readonly peers: Peers | undefined,
    readonly options: JobQueueOptions) {
    this.slots = new Semaphore(options.width);
  }

  resize(width: number): void {
    this.options.width = width;
    this.slots.resize(width);
  }

  get hasFreeSlot(): boolean {
    return this.load < this.options.width;
  }

  /** How many jobs keep the other agents busy. */
  get sharedJobs(): number {
    const { targets, width } = this.options;
    return Math.min(SHARED_JOBS_MAX, JOBS_PER_SLOT * width * (this.peers?.countFor(targets) ?? 0));
  }

  /**
   * @param user users take turns
   * @returns false if no target accepts the data from any agent
   */
  async run(job: Job, user = ''): Promise<boolean> {
    const { ctx: { stop, tuning }, options: { targets }, peers } = this;
    if (await this.runAnywhere(job, user)) return true;
    while (peers?.hasSubstitute(targets) === true) {
      const offer = peers.offer(this, job.describe);
      await stop.waitFor(offer.ended, tuning.heartbeatMs);
      const result = await offer.withdraw() ? null : await this.resultOf(job, offer);
      if (await this.review(job, result)) return true;
      await stop.sleep(tuning.pollMs);
      if (await this.runHere(job.run, { user })) return true;
    }
    return false;
  }

  async runHere<T>(task: SlotTask<T>, turn?: Turn): Promise<T> {
    await this.acquire(turn);
    return this.runInSlot(task);
  }

  private async runAnywhere(job: Job, user: string): Promise<boolean> {
    if (this.peers === undefined || this.hasFreeSlot || this.options.isExclusive === true) {
      return this.runHere(job.run, { user });
    }
    const offer = this.peers.offer(this, job.describe);
    if (await Promise.race([this.takeBack(offer, user), offer.ended.then(() => false)])) {
      return this.runInSlot(job.run);
    }
    return await this.review(job, await this.resultOf(job, offer)) ||
      this.runHere(job.run, { urgent: true });
  }

  /** Waits until a claim has ended, or its job is overdue. */
  private async resultOf(job: Job, offer: Offer): Promise<Fields | null> {
    const { clock, log, stop, targets, tuning } = this.ctx;
    const startMs = clock.monotonicMs();
    let hasEnded = false as boolean;
    const ended = offer.ended.then(() => { hasEnded = true; });
    do {
      await stop.waitFor(ended, tuning.claimSteps * targets.stepLimitMs);
      if (hasEnded) return offer.ended;
    } while (!await job.isOverdue(clock.monotonicMs() - startMs));
    log.warn('taking back a job that another agent has not finished in time');
    offer.abandon();
    return null;
  }

  private review(job: Job, result: Fields | null): Promise<boolean> {
    this.ctx.stop.check();
    return job.review(result);
  }

  /** Waits for a slot. @returns true if the offer is withdrawn; the caller then holds the slot */
  private async takeBack(offer: Offer, user: string): Promise<boolean> {
    await this.acquire({ user });
    if (await offer.withdraw()) return true;
    this.freeSlot();
    return false;
  }

  private async runInSlot<T>(task: SlotTask<T>): Promise<T> {
    const startMs = this.ctx.clock.monotonicMs();
    let isHeld = true;
    const freeSlot = (): void => {
      if (isHeld) this.freeSlot();
      isHeld = false;
    };
    try {
      return await task(freeSlot);
    } finally {
      this.lastRunMs = this.ctx.clock.monotonicMs() - startMs;
      freeSlot();
    }
  }

  private acquire(turn?: Turn): Promise<void> | null {
    this.load++;
    return this.slots.acquire(turn);
  }

  private freeSlot(): void {
    this.load--;
    this.slots.release();
  }
}
