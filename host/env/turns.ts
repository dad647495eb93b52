/**
 * Spreads long work over turns of the event loop, so that timers and sockets are served in between.
 *
 * Promises that resolve without I/O do not end a turn, so an async loop needs this too. Work is
 * counted in steps of O(log n) and not in time, which keeps simulations deterministic.
 */
import type { Clock } from './clock.js';

/** Steps that one budget allows in a turn: on the order of 10 ms. */
export const TURN_STEPS = 1024;

export class TurnBudget {
  private used = 0;
  private refill: Promise<void> | null = null;

  constructor(private readonly clock: Clock, private readonly stepsMax = TURN_STEPS) {}

  /** Counts a step. @returns null, or a promise to wait for because the budget is used up */
  spend(): Promise<void> | null {
    if (++this.used < this.stepsMax) return null;
    this.refill ??= (this.clock.nextTurn?.() ?? this.clock.sleep(0)).then(() => {
      this.used = 0;
      this.refill = null;
    });
    return this.refill;
  }
}

/** The first `count` values, without producing the others. */
export function firstOf<T>(all: Iterable<T>, count: number): T[] {
  const first: T[] = [];
  for (const one of all) if (first.push(one) === count) break;
  return first;
}

/** Work that yields after each step. */
export type Steps<Result = void> = Generator<void, Result, void>;

/** Runs all steps now. */
export function runSteps<Result>(steps: Steps<Result>): Result {
  for (;;) {
    const next = steps.next();
    if (next.done === true) return next.value;
  }
}

/** Runs jobs one after the other: within `add` while the budget lasts, and in later turns after. */
export class StepQueue {
  /** The jobs to run, the next one last, and those that arrived since it was filled. */
  private front: Steps[] = [];
  private back: Steps[] = [];
  private isBusy = false;
  private isStopped = false;

  /** Without a budget, every job completes at once. */
  constructor(private readonly budget: TurnBudget | null = null) {}

  add(job: Steps): void {
    if (this.isStopped) return;
    this.back.push(job);
    if (!this.isBusy) this.run();
  }

  /** Discards all jobs, including later ones. */
  stop(): void {
    this.isStopped = true;
    [this.front, this.back] = [[], []];
  }

  private run(): void {
    this.isBusy = true;
    let refill: Promise<void> | null = null;
    try {
      while (refill === null) {
        if (this.front.length === 0) [this.front, this.back] = [this.back.reverse(), this.front];
        const job = this.front.at(-1);
        if (job === undefined) return;
        if (job.next().done === true) this.front.pop();
        refill = this.budget?.spend() ?? null;
      }
      void refill.then(() => { this.run(); });
    } finally {
      this.isBusy = refill !== null;
    }
  }
}
