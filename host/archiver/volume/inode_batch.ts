/**
 * Works on many inodes at once: with the mount's batch calls where it accepts them, and with the
 * single calls for the other inodes and on mounts without batch calls.
 *
 * Callers run the code for one file in up to `parallel` tasks. A task first gets a snapshot
 * (`inode_snapshot.ts`). If that cannot do all that it asks, it runs again on an open inode, so it
 * must be safe to repeat, as every step that a kill can interrupt is. A batch serves one step,
 * because tasks that wait for each other must not share its slots.
 *
 * Invariants
 *   - at most `tuning.fileParallel` tasks have their inode open
 *   - a task with a snapshot never waits for one of those, which can take hours
 */
import { Gate } from '../../util/async.js';
import { Coalescer } from '../../util/coalescer.js';
import type { Tuning } from '../tuning.js';
import type { Described, SnapshotSource } from './inode_snapshot.js';
import { InodeSnapshot } from './inode_snapshot.js';
import { withOpen } from './row_pages.js';
import type { Expected, Inode, Volume, XattrChange } from './volume.js';
import { BATCH_DATA_BYTES_MAX } from './volume.js';

/** So many calls' worth of tasks keep both this process and the daemon busy. */
const CALLS_AHEAD = 4;

export interface BatchDeps {
  volume: Volume;
  tuning: Pick<Tuning, 'fileParallel' | 'callInodes' | 'smallBytes'>;
}

export type Task<T> = (file: Inode) => Promise<T>;

export interface UseOptions<T> {
  /** The task reads the file's online data. */
  readsData?: boolean;
  /** Runs the task on an open inode, in place of `withOpen`. */
  opener?: { use(ino: bigint, task: Task<T>): Promise<T | null> };
}

export { withOpen };

export class InodeBatch implements SnapshotSource {
  readonly volume: Volume;
  private readonly slots: Gate;
  private readonly lookups: Gate;
  private readonly dataBytesMax: number;
  private readonly descriptions: Coalescer<bigint, Described | null>;
  private readonly contents: Coalescer<bigint, Described | null>;
  private readonly changes: Coalescer<XattrChange, boolean>;
  private readonly releases: Coalescer<Expected, boolean>;
  private readonly stages: Coalescer<Expected & { data: Uint8Array }, boolean>;

  /** @param largestBytes of the files whose data is read. A call allocates it per inode. */
  constructor(private readonly d: BatchDeps, largestBytes = Infinity) {
    const { volume, tuning: { callInodes, fileParallel, smallBytes } } = d;
    this.volume = volume;
    this.slots = new Gate(fileParallel);
    this.lookups = new Gate(fileParallel);
    this.dataBytesMax = Math.min(BATCH_DATA_BYTES_MAX, smallBytes, largestBytes);
    this.descriptions = new Coalescer(callInodes, (inos) => this.describeAll(inos, 0));
    this.contents = new Coalescer(callInodes, (inos) => this.describeAll(inos, this.dataBytesMax));
    this.changes = new Coalescer(callInodes, async (all) => await volume.batch?.record(all) ?? []);
    this.releases =
      new Coalescer(callInodes, async (all) => await volume.batch?.release(all) ?? []);
    this.stages = new Coalescer(callInodes, async (all) => await volume.batch?.stage(all) ?? []);
  }

  /** How many tasks the caller should run. */
  get parallel(): number {
    const { callInodes, fileParallel } = this.d.tuning;
    return this.volume.batch === null ? fileParallel : CALLS_AHEAD * callInodes;
  }

  /** Runs a task on an inode. @returns null when the inode does not exist */
  async use<T>(ino: bigint, task: Task<T>,
    { readsData = false, opener }: UseOptions<NoInfer<T>> = {}): Promise<T | null> {
    const done = await this.tryUse(ino, task, readsData);
    return done !== null ? done.result
      : await this.single(() => opener?.use(ino, task) ?? withOpen(this.volume, ino, task));
  }

  /** Runs a task on a snapshot only. @returns null if the inode has to be opened */
  async tryUse<T>(ino: bigint, task: (file: InodeSnapshot) => Promise<T>, readsData = false):
  Promise<{ result: T } | null> {
    const found = await this.describe(ino, readsData);
    const lacksData = readsData && found?.state.data === null && found.state.stat.onlineBlocks > 0;
    if (found === null || lacksData) return null;
    const file = new InodeSnapshot(this, ino, found, readsData);
    try {
      const result = await task(file);
      if (!file.needsOpen) return { result };
    } catch (e) {
      if (!file.needsOpen) throw e;
    }
    return null;
  }

  /** `single`, unless a description shows that the work does not apply to the inode. */
  async singleIf<T>(ino: bigint, applies: Task<boolean>, work: () => Promise<T>):
  Promise<T | null> {
    return (await this.tryUse(ino, applies))?.result === false ? null : await this.single(work);
  }

  /** Runs work that opens an inode, and does not use this batch. */
  single<T>(work: () => Promise<T>): Promise<T> {
    return this.slots.run(work);
  }

  describe(ino: bigint, withData: boolean): Promise<Described | null> {
    if (this.volume.batch === null) return Promise.resolve(null);
    return (withData ? this.contents : this.descriptions).request(ino);
  }

  /** These three return false if the caller has to use single calls. */
  record(change: XattrChange): Promise<boolean> {
    return this.volume.batch === null ? Promise.resolve(false) : this.changes.request(change);
  }

  release(expected: Expected): Promise<boolean> {
    return this.volume.batch === null ? Promise.resolve(false) : this.releases.request(expected);
  }

  stage(expected: Expected, data: Uint8Array): Promise<boolean> {
    return this.volume.batch === null || data.length > this.dataBytesMax ? Promise.resolve(false)
      : this.stages.request({ data, ...expected });
  }

  private async describeAll(inos: bigint[], dataBytesMax: number): Promise<(Described | null)[]> {
    const states = await this.volume.batch?.describe(inos, dataBytesMax) ?? inos.map(() => null);
    // Shared only by the inodes of one call, so that no path is older than a file's own state.
    const paths = new Map<bigint, Promise<Buffer | undefined>>();
    const directoryPath = (ino: bigint): Promise<Buffer | undefined> => {
      const path = paths.get(ino) ??
        this.lookups.run(async () => (await this.volume.paths(ino, 1))[0]);
      paths.set(ino, path);
      return path;
    };
    return states.map((state) => state && { state, directoryPath });
  }
}
