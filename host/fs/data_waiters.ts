/**
 * Operations that wait for offline data to be staged from the archive.
 *
 * A waiter records an inode, a block and the kind of operation. It holds no lock and no
 * transaction. It is woken when its block comes online, on this mount or another
 * (`offline_watch.ts`), or when an archive agent reports an error, which the operation then
 * returns. A woken operation restarts from the beginning and may wait again for the next offline
 * block. Source: data.md 4.
 */
import { Wait } from '../mount/op.js';
import type { ScoutfsError } from '../observe/errors.js';
import { errnoError } from '../observe/errors.js';

/** The kinds of waiting operation. The values are those of the archive interface. */
export const WAIT_READ = 1;
export const WAIT_WRITE = 2;
export const WAIT_CHANGE_SIZE = 4;
/** Ours, with WAIT_WRITE: an O_RDWR open. It is never listed, and upstream ignores the bit. */
export const WAIT_OPEN_RDWR = 0x800;

/** Limit on concurrently waiting operations. */
const WAITERS_MAX = 65536;

export interface DataWaiter {
  readonly ino: number;
  readonly block: number;
  readonly op: number;
  /** Monotonic time. */
  readonly sinceMs: number;
  uid?: number;
  tid?: number;
  wake(error: ScoutfsError | null): void;
}

/** A line of the control file `waiting_threads`; empty for a waiter without a thread. */
export function threadLine(w: Pick<DataWaiter, 'ino' | 'sinceMs' | 'uid' | 'tid'>, op: string,
  block: number, nowMs: number): string {
  return w.uid === undefined ? ''
    : `${w.ino} ${op} ${block} ${w.uid} ${w.tid ?? 0} ${Math.round(nowMs - w.sinceMs)}\n`;
}

/** A block that operations wait for. `op` is the union of their WAIT_ bits. */
export interface WaitedFor {
  ino: number;
  block: number;
  op: number;
}

export class DataWaiters {
  private readonly byIno = new Map<number, Set<DataWaiter>>();
  /** The keys of `byIno`, ascending; null after a change. A listing asks for them per page. */
  private sorted: number[] | null = null;
  private nr = 0;
  /** Called for each new waiter. */
  onWait: (() => void) | null = null;
  /** The mount option `nostage`: operations fail instead of waiting. */
  isDisabled = false;
  /** Whether this mount's latest agent has `--no-stage`, even if it has exited. */
  agentRefuses = (): boolean => false;

  constructor(private readonly nowMs: () => number) {}

  /** The number of waiting operations. */
  get count(): number {
    return this.nr;
  }

  /**
   * Registers a waiter.
   * @returns the `Wait` to throw
   * @throws ENODATA if waiting is disabled; EAGAIN if there are too many
   */
  wait(ino: number, block: number, op: number): Wait {
    if (this.isDisabled) throw errnoError('ENODATA');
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
    if (set.size === 0) this.sorted = null;
    this.byIno.set(ino, set.add(waiter));
    this.nr += 1;
    this.onWait?.();
    return new Wait(ready, { unlock: true, abandon: () => { this.remove(waiter); },
      noteUser: (uid, tid) => { Object.assign(waiter, { uid, tid }); } });
  }

  /** Wakes all waiters of `ino`. */
  changed(ino: number): void {
    for (const w of this.of(ino)) w.wake(null);
  }

  /** Wakes the waiters for blocks `first .. last`, which are no longer offline. */
  online(ino: number, first: number, last: number): void {
    for (const w of this.of(ino)) if (w.block >= first && w.block <= last) w.wake(null);
  }

  /**
   * Fails the operations of the kinds `ops` that wait for one of the blocks `first .. last`.
   * @returns the number of failed operations
   */
  fail(ino: number, first: number, last: number, ops: number, error: ScoutfsError): number {
    const failed = this.of(ino).filter((w) =>
      w.block >= first && w.block <= last && (w.op & ops) !== 0);
    for (const w of failed) w.wake(error);
    return failed.length;
  }

  /** The first `max` blocks with waiters after (`ino`, `block`), in ascending order. */
  after(ino: bigint, block: bigint, max: number): WaitedFor[] {
    const places: WaitedFor[] = [];
    const first = Number(ino);
    for (const at of this.inodes()) {
      if (places.length >= max) break;
      if (at < first) continue;
      const ops = new Map<number, number>();
      for (const w of this.of(at)) {
        if (at > ino || w.block > block) ops.set(w.block, (ops.get(w.block) ?? 0) | w.op);
      }
      for (const [b, op] of [...ops].sort(([x], [y]) => x - y)) {
        places.push({ ino: at, block: b, op: op & ~WAIT_OPEN_RDWR });
      }
    }
    return places.slice(0, max);
  }

  /** The control file `waiting_users`: `INO UID` of the oldest waiter of each inode. */
  usersText(): string {
    return [...this.byIno].map(([ino, [oldest]]) =>
      (oldest?.uid === undefined ? '' : `${ino} ${oldest.uid}\n`)).join('');
  }

  threadsText(): string {
    const nowMs = this.nowMs();
    return [...this.byIno.values()].flatMap((set) => [...set])
      .map((w) => threadLine(w, w.op === WAIT_READ ? 'read' : 'write', w.block, nowMs)).join('');
  }

  /** The waiters of an inode. */
  of(ino: number): DataWaiter[] {
    return [...this.byIno.get(ino) ?? []];
  }

  /** Inodes with waiters, ascending. */
  inodes(): readonly number[] {
    return this.sorted ??= [...this.byIno.keys()].sort((a, b) => a - b);
  }

  private remove(w: DataWaiter): void {
    const set = this.byIno.get(w.ino);
    if (set?.delete(w) !== true) return;
    this.nr -= 1;
    if (set.size > 0) return;
    this.byIno.delete(w.ino);
    this.sorted = null;
  }
}
