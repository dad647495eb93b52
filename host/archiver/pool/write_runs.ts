/**
 * Groups the uploads to a program that queues into *runs*, so that a tape reverses once per run.
 *
 *   open      uploads are admitted, as many at a time as the queue takes
 *   closed    the run is full or old, or space is short: its last uploads await their flush
 *   reading   its objects are read back in tape order, on all drives at once
 *
 * A run also ends when no announced upload is left. A sample is the end of the run on each medium:
 * that needs the shortest reversal, and shows a drive that has failed during the run.
 *
 * Invariants
 *   - an object passes only after its own read-back, or after the whole sample of its run
 *   - a caller holds no slot while it waits for its read-back
 */
import type { Clock, TimerHandle } from '../../env/clock.js';
import { forEachLimit } from '../../util/async.js';
import type { Turn } from '../../util/semaphore.js';
import { Semaphore } from '../../util/semaphore.js';
import type { Features } from '../targets/features.js';
import { failureOf } from '../targets/target.js';

/** The length of a run, in queues. With a sample, the stops between runs weigh twice as much. */
const RUN_QUEUES = 4;
const SAMPLED_RUN_QUEUES = 8;
/** From the first acknowledgement. A closed run waits as long again for its last uploads. */
export const RUN_MS_MAX = 900_000;
/** The gets in flight for one medium. */
const READS_AHEAD = 6;

export interface RunDeps<Slot> {
  clock: Clock;
  /** The share of a run that is read back. */
  share: number;
  features(): Features;
  isSpaceShort(): boolean;
  locate(keys: readonly string[]): Promise<Map<string, string>>;
  withSlot(task: (slot: Slot) => Promise<unknown>): Promise<unknown>;
}

interface Entry<Slot> {
  key: string;
  read: (slot: Slot) => Promise<unknown>;
  resolve: () => void;
  reject: (error: unknown) => void;
}

export class WriteRuns<Slot> {
  private state: 'open' | 'closed' | 'reading' = 'open';
  private readonly places = new Semaphore(1);
  /** Uploads that have not sent all their data, including those that wait for admission. */
  private announced = 0;
  private admitted = 0;
  private inFlight = 0;
  private written: Entry<Slot>[] = [];
  private timer: TimerHandle | null = null;

  constructor(private readonly d: RunDeps<Slot>) {}

  /** How many containers must be in work to fill a run and to start the next one. */
  get window(): number {
    return this.length + this.d.features().queue;
  }

  /** Whether a drive is writing or reading back for this process, or is about to. */
  get isActive(): boolean {
    return this.inFlight > 0 || this.state !== 'open';
  }

  /** Keeps the run open for an upload. @returns the function to call when its data is sent */
  announce(): () => void {
    this.announced++;
    return () => {
      this.announced--;
      this.advance();
    };
  }

  /** Waits for a place in the queue. @returns the function to call when the put has ended */
  async admit(turn: Turn): Promise<() => void> {
    await this.places.acquire(turn);
    this.admitted++;
    this.inFlight++;
    this.advance();
    return () => {
      this.inFlight--;
      this.advance();
      this.places.release();
    };
  }

  turnAway(error: Error): void {
    this.places.turnAway(error);
  }

  /** Call it as soon as the put is acknowledged. @throws unless the object passes */
  run(read: Entry<Slot>['read'], key: string): Promise<void> {
    if (this.d.share === 0) return Promise.resolve();
    return new Promise((resolve, reject) => {
      this.written.push({ key, read, resolve, reject });
      this.advance();
    });
  }

  private get length(): number {
    return this.d.features().queue * (this.d.share < 1 ? SAMPLED_RUN_QUEUES : RUN_QUEUES);
  }

  private get isFull(): boolean {
    const { admitted, announced, d } = this;
    // One half of the backlog keeps the drive busy while the other is released and replaced.
    return d.share > 0 && (admitted >= this.length ||
      (d.isSpaceShort() && admitted >= Math.max(d.features().queue, announced)));
  }

  private advance(isLate = false): void {
    if (this.state === 'reading') return;
    const isDrained = this.inFlight === 0 || (isLate && this.state === 'closed');
    if (isLate || this.isFull) this.state = 'closed';
    if (this.written.length === 0) {
      if (isDrained) [this.state, this.admitted] = ['open', 0];
    } else if (isDrained && (this.state === 'closed' || this.announced === 0)) {
      void this.endRun();
    } else {
      this.timer ??= this.d.clock.after(RUN_MS_MAX, () => {
        this.timer = null;
        this.advance(true);
      });
    }
    // One place is left to the catalogue. Uploads enter one by one, as each can close the run.
    const places = Math.min(this.inFlight + 1, Math.max(1, this.d.features().queue - 1));
    this.places.resize(this.state === 'open' ? places : 0);
  }

  private async endRun(): Promise<void> {
    const run = this.written;
    this.timer?.cancel();
    [this.state, this.written, this.timer] = ['reading', [], null];
    const positions = await this.d.locate(run.map(({ key }) => key));
    const at = ({ key }: Entry<Slot>): string => positions.get(key) ?? '';
    run.sort((a, b) => Number(at(a) > at(b)) - Number(at(a) < at(b)));
    const media = [...Map.groupBy(run, (entry) => at(entry).split(' ')[0]).values()];
    // After a failed lookup, a sample could miss a whole medium and its drive.
    const share = this.d.features().locateAll && positions.size < run.length ? 1 : this.d.share;
    const samples = media.map((all) => all.splice(-Math.ceil(all.length * share)));
    if (await this.readBack(samples)) for (const { resolve } of media.flat()) resolve();
    else await this.readBack(media);
    [this.state, this.admitted] = ['open', 0];
    this.advance();
  }

  /** Settles the entries. @returns whether all have passed */
  private async readBack(media: readonly Entry<Slot>[][]): Promise<boolean> {
    let isGood = true;
    await forEachLimit(media, Math.max(1, this.d.features().drives ?? 1), async (entries) => {
      const outages: unknown[] = [];
      await forEachLimit(entries, READS_AHEAD, async ({ read, resolve, reject }) => {
        try {
          // One kill fails all gets in flight. After more, each could take a whole timeout.
          if (outages.length > READS_AHEAD) throw outages[0];
          await this.d.withSlot(read);
          outages.length = 0;
          resolve();
        } catch (e) {
          if (failureOf(e) === 'down') outages.push(e);
          isGood = false;
          reject(e);
        }
      });
    });
    return isGood;
  }
}
