/**
 * Short, bounded access to a volume that can be unmounted, restarted or unresponsive at any time.
 *
 * Invariants
 *   - the volume is open for at most `VISIT_MS`, and until the tasks that began by then have ended
 *   - at most `TASKS_MAX` tasks run, so an unresponsive volume cannot exhaust the thread pool
 *   - a caller waits for at most `TIMEOUT_MS`, and not at all while every running task is overdue
 */
import type { Clock } from '../../env/clock.js';
import type { Submounts } from '../../env/os/submounts.js';
import { errnoError } from '../../observe/errors.js';
import { Gate, withTimeout } from '../../util/async.js';
import type { Volume } from '../volume/volume.js';

const VISIT_MS = 50;
const TIMEOUT_MS = 5000;
const TASKS_MAX = 2;

export interface OpenVolume extends AsyncDisposable {
  volume: Volume;
  submounts: Submounts;
}

/** One period in which the volume is open. */
interface Visit {
  opening: Promise<OpenVolume>;
  tasks: number;
}

const unresponsive = (): Error =>
  errnoError('ETIMEDOUT', `the volume has not responded for ${TIMEOUT_MS / 1000} s`);

export class VolumeVisits implements AsyncDisposable {
  private readonly slots = new Gate(TASKS_MAX);
  /** When each running task began. */
  private readonly running = new Set<{ sinceMs: number }>();
  /** The visit that new tasks join. */
  private current: Visit | null = null;

  constructor(private readonly clock: Clock, private readonly open: () => Promise<OpenVolume>) {}

  /** @throws ETIMEDOUT, or the error of the open or the task */
  async run<T>(task: (opened: OpenVolume) => Promise<T>): Promise<T> {
    const startMs = this.clock.monotonicMs();
    const overdue = [...this.running].filter(({ sinceMs }) => startMs - sinceMs >= TIMEOUT_MS);
    if (overdue.length === TASKS_MAX) throw unresponsive();

    let isAwaited = true;
    const work = this.slots.run(async () => (isAwaited ? { result: await this.join(task) } : null));
    const done = await withTimeout(this.clock, TIMEOUT_MS, work);
    isAwaited = false;
    if (done === null) throw unresponsive();
    return done.result;
  }

  /** It does not wait for running tasks, which close the volume when they end. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.current !== null) await this.end(this.current);
  }

  private async join<T>(task: (opened: OpenVolume) => Promise<T>): Promise<T> {
    const visit = this.current ??= this.begin();
    const entry = { sinceMs: this.clock.monotonicMs() };
    visit.tasks++;
    this.running.add(entry);
    try {
      return await task(await visit.opening);
    } finally {
      visit.tasks--;
      if (visit !== this.current) await this.closeIfUnused(visit);
      this.running.delete(entry);
    }
  }

  private begin(): Visit {
    const visit = { opening: this.open(), tasks: 0 };

    // Counted from the open, so that on a slow volume the tasks still share a visit.
    const endLater = (): void => {
      this.clock.after(VISIT_MS, () => void this.end(visit));
    };
    visit.opening.then(endLater, endLater);
    return visit;
  }

  private async end(visit: Visit): Promise<void> {
    if (visit !== this.current) return;
    this.current = null;
    await this.closeIfUnused(visit);
  }

  private async closeIfUnused({ opening, tasks }: Visit): Promise<void> {
    if (tasks > 0) return;
    // The tasks have got the error of a failed open.
    await opening.then((opened) => opened[Symbol.asyncDispose]()).catch(() => undefined);
  }
}
