/**
 * Reads new objects of a sequential target back in batches. After each single object, a tape would
 * have to reverse and then find its end again.
 *
 * A batch starts when no announced write is left, or when it is full or old. It takes one transfer
 * slot, and reads its objects in the order in which they were written.
 *
 * Invariant: a caller holds no slot while it waits for its read-back.
 */
import type { Clock, TimerHandle } from '../../env/clock.js';

/** The containers that are written to a sequential target before they are read back. */
export const BATCH_CONTAINERS = 8;
/** An announced write can be held up by another target. */
const WAIT_MAX_MS = 600_000;

export class ReadBacks<Slot> {
  private announced = 0;
  private waiting: ((slot: Slot) => Promise<unknown>)[] = [];
  private isQueued = false;
  private timer: TimerHandle | null = null;

  constructor(private readonly clock: Clock,
    private readonly withSlot: (task: (slot: Slot) => Promise<void>) => Promise<void>) {}

  /** Makes read-backs wait for a write. @returns the function to call when it has ended */
  announce(): () => void {
    this.announced++;
    return () => {
      this.announced--;
      this.startIfDue();
    };
  }

  run<T>(task: (slot: Slot) => Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      this.waiting.push((slot) => task(slot).then(resolve, reject));
      this.timer ??= this.clock.after(WAIT_MAX_MS, () => { this.start(); });
      this.startIfDue();
    });
  }

  private startIfDue(): void {
    if (this.announced === 0 || this.waiting.length >= BATCH_CONTAINERS) this.start();
  }

  private start(): void {
    this.timer?.cancel();
    this.timer = null;
    if (this.isQueued || this.waiting.length === 0) return;
    this.isQueued = true;
    void this.withSlot(async (slot) => {
      const batch = this.waiting;
      [this.waiting, this.isQueued] = [[], false];
      for (const task of batch) await task(slot);
    });
  }
}

type Announced = Pick<ReadBacks<never>, 'announce'>;

/** Runs the part of an upload that writes, and keeps the read-backs of its targets waiting. */
export async function announcing<T>(
  targets: readonly { readBacks: Announced | null; runs: Announced }[],
  write: () => Promise<T>): Promise<T> {
  const ends = targets.flatMap(({ readBacks, runs }) =>
    (readBacks === null ? [] : [readBacks.announce(), runs.announce()]));
  try {
    return await write();
  } finally {
    for (const end of ends) end();
  }
}
