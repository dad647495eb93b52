/**
 * Operations that wait for offline data to be brought back from the archive.
 *
 * A waiter is a place in a file (inode and block) and the kind of operation. It
 * holds no lock and no transaction. It is woken when it may be able to go on: its block
 * is offline no more, here or by another mount (`offline_watch.ts`), or an archive agent
 * reported an error, which then is the operation's error. The whole operation starts again;
 * it may find the next offline block and wait for that.
 * Source: data.md 4.
 */
import { Wait } from '../mount/op.js';
import type { ScoutfsError } from '../observe/errors.js';
import { errnoError } from '../observe/errors.js';

/** What waits; the values are those of the archive interface. */
export const WAIT_READ = 1;
export const WAIT_WRITE = 2;
export const WAIT_CHANGE_SIZE = 4;

/** Operations that may wait at a time. */
const WAITERS_MAX = 65536;

export interface DataWaiter {
  readonly ino: number;
  readonly block: number;
  readonly op: number;
  /** on the monotonic clock */
  readonly sinceMs: number;
  wake(error: ScoutfsError | null): void;
}

/** A place that operations wait for, with all their kinds. */
export interface WaitedFor {
  ino: number;
  block: number;
  op: number;
}

export class DataWaiters {
  private readonly byIno = new Map<number, Set<DataWaiter>>();
  private nr = 0;

  constructor(private readonly nowMs: () => number) {}

  /** Operations that wait now. */
  get count(): number {
    return this.nr;
  }

  /** Registers a waiter. @returns what the operation throws @throws EAGAIN with too many */
  wait(ino: number, block: number, op: number): Wait {
    if (this.nr >= WAITERS_MAX) throw errnoError('EAGAIN', 'too many operations wait for data');
    let wake: DataWaiter['wake'] = () => undefined;
    const ready = new Promise<void>((resolve, reject) => {
      wake = (error) => {
        this.remove(waiter);
        if (error === null) resolve();
        else reject(error);
      };
    });
    const waiter: DataWaiter = {
      ino, block, op, sinceMs: this.nowMs(), wake: (error) => { wake(error); },
    };
    const set = this.byIno.get(ino) ?? new Set();
    this.byIno.set(ino, set.add(waiter));
    this.nr += 1;
    return new Wait(ready, { unlock: true, abandon: () => { this.remove(waiter); } });
  }

  /** Wakes everyone who waits for data of `ino`. */
  changed(ino: number): void {
    for (const w of this.of(ino)) w.wake(null);
  }

  /** Blocks `first .. last` are offline no more: wakes those who wait for one of them. */
  online(ino: number, first: number, last: number): void {
    for (const w of this.of(ino)) if (w.block >= first && w.block <= last) w.wake(null);
  }

  /**
   * Ends operations of the kinds `ops` that wait for one of the blocks `first .. last`.
   * @returns how many
   */
  fail(ino: number, first: number, last: number, ops: number, error: ScoutfsError): number {
    const failed = this.of(ino).filter((w) =>
      w.block >= first && w.block <= last && (w.op & ops) !== 0);
    for (const w of failed) w.wake(error);
    return failed.length;
  }

  /** The first `max` places behind (`ino`, `block`) that somebody waits for, in order. */
  after(ino: bigint, block: bigint, max: number): WaitedFor[] {
    const places: WaitedFor[] = [];
    for (const at of this.inodes()) {
      if (places.length >= max) break;
      if (at < ino) continue;
      const ops = new Map<number, number>();
      for (const w of this.of(at)) {
        if (at > ino || w.block > block) ops.set(w.block, (ops.get(w.block) ?? 0) | w.op);
      }
      for (const [b, op] of [...ops].sort(([x], [y]) => x - y)) {
        places.push({ ino: at, block: b, op });
      }
    }
    return places.slice(0, max);
  }

  /** The waiters of an inode. */
  of(ino: number): DataWaiter[] {
    return [...this.byIno.get(ino) ?? []];
  }

  /** Inodes with waiters, ascending. */
  inodes(): number[] {
    return [...this.byIno.keys()].sort((a, b) => a - b);
  }

  private remove(w: DataWaiter): void {
    const set = this.byIno.get(w.ino);
    if (set?.delete(w) !== true) return;
    this.nr -= 1;
    if (set.size === 0) this.byIno.delete(w.ino);
  }
}
