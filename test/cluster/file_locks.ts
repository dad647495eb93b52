/**
 * File locks in a simulated cluster: processes that lock, and the model that judges their results.
 *
 * A call takes effect at some time between its start and its return. So for every byte the model
 * keeps the mode that a process certainly has, and the mode that it may have:
 *
 *   - a grant must not conflict with a mode that another process certainly has
 *   - a refusal needs a conflicting mode that another process may have had during the call
 *   - a call that was interrupted without the leader's response may hold its lock until the undo
 *   - the processes of a dead mount certainly keep their locks until it has been fenced
 *   - every wait ends, because the run does not settle otherwise
 *
 * Spec: file-locks.md 1, 3 and 4.
 */
import { POS_MAX } from '../../host/core/bytepos.js';
import type { FileLockClient, LockCaller } from '../../host/mount/file_locks.js';
import type { FileLock } from '../../host/net/file_lock_messages.js';
import { FileLockMode } from '../../host/net/file_lock_messages.js';
import { asScoutfsError, assert } from '../../host/observe/errors.js';
import { FenceRequests } from '../../host/server/fence.js';
import type { SimMount } from '../lib/simmount.js';
import { patch } from './mutation_kit.js';

const { none, shared, exclusive } = FileLockMode;
/** Bytes of each file. The last one stands for the rest of the file. */
const BYTES = 4;
/** Two files with fcntl locks, and one with flock locks. */
const FILES = 3;
const FLOCK_FILE = 2;
const CALLS = 20;

export interface FileLockChecks {
  fileLockGrants: number;
  fileLockRefusals: number;
  /** Locks that a mount held when it died. */
  fileLocksFenced: number;
}

export function noFileLockChecks(): FileLockChecks {
  return { fileLockGrants: 0, fileLockRefusals: 0, fileLocksFenced: 0 };
}

export interface LockerDeps {
  below: (n: number) => number;
  checks: FileLockChecks;
  note(text: string): void;
  violated(what: string): void;
  leaves(m: SimMount): boolean;
  /** The mount is used until the function is called. */
  use(m: SimMount): () => void;
}

/** A mode for the model's bytes `first` to `last`, which all belong to one file. */
interface Wanted {
  first: number;
  last: number;
  mode: FileLockMode;
}

class Process {
  readonly certain = new Array<number>(FILES * BYTES).fill(none);
  readonly possible = new Array<number>(FILES * BYTES).fill(none);
  /** Its call in progress, and whether a conflict was possible at any time during that call. */
  wants: Wanted | null = null;
  mayBeRefused = false;
  /** The modes that its interrupted calls have asked for; see `hasAbandonedCall`. */
  readonly abandoned = new Array<number>(FILES * BYTES).fill(none);

  constructor(readonly mount: SimMount, readonly nr: number) {}

  get locks(): FileLockClient {
    const { fileLocks } = this.mount.client;
    assert(fileLocks !== null, 'the mount has file locks');
    return fileLocks;
  }

  get name(): string {
    return `${this.mount.process.name} process ${this.nr}`;
  }

  /** Whether the leader has yet to respond to an interrupted call, or to the undo of its grant. */
  get hasAbandonedCall(): boolean {
    return [...this.locks['calls']].some(({ lock, abandoned, owner }) =>
      lock.owner === BigInt(this.nr) && (abandoned || (owner?.undos ?? 0) > 0));
  }
}

function conflicts(modes: readonly number[], { first, last, mode }: Wanted): boolean {
  return mode !== none
    && modes.slice(first, last + 1).some((held) => held !== none && held + mode > 2 * shared);
}

function change(modes: number[], { first, last, mode }: Wanted, how: typeof Math.min): void {
  for (let i = first; i <= last; i++) modes[i] = how(modes[i] ?? none, mode);
}

function wholeFile(file: number, mode: FileLockMode): Wanted {
  return { first: file * BYTES, last: file * BYTES + BYTES - 1, mode };
}

function lockOf(p: Process, { first, last, mode }: Wanted): FileLock {
  const file = Math.floor(first / BYTES);
  return {
    ino: 1000 + file, isFlock: file === FLOCK_FILE, owner: BigInt(p.nr), mode, pid: p.nr, uid: 0,
    start: BigInt(first % BYTES), end: last % BYTES === BYTES - 1 ? POS_MAX : BigInt(last % BYTES),
  };
}

/** The model of the run in progress. */
let running: Lockers | null = null;

patch(FenceRequests, 'setFenced', (real) => function f(this: unknown, rid: bigint) {
  running?.fenced(rid);
  real.call(this as FenceRequests, rid);
});

export class Lockers {
  private readonly processes: Process[] = [];

  private constructor(private readonly d: LockerDeps) {}

  static begin(d: LockerDeps): Lockers {
    running = new Lockers(d);
    return running;
  }

  /** Starts a process with fcntl locks and one with flock locks. */
  start(mount: SimMount): void {
    const { fileLocks } = mount.client;
    for (const isFlock of [false, true]) {
      if (fileLocks === null) return;
      const p = new Process(mount, this.processes.length + 1);
      this.processes.push(p);
      this.run(p, isFlock).then(this.d.use(mount), (e: unknown) => {
        if (mount.process.alive()) this.d.violated(`${p.name}: ${asScoutfsError(e).message}`);
      });
    }
  }

  /** A fence agent has confirmed `rid`. Its locks may still be refused until it is reclaimed. */
  fenced(rid: bigint): void {
    for (const p of this.processes) {
      if (p.mount.rid !== rid || p.mount.process.alive()) continue;
      if (p.certain.some((mode) => mode !== none)) this.d.checks.fileLocksFenced += 1;
      p.certain.fill(none);
    }
  }

  private async run(p: Process, isFlock: boolean): Promise<void> {
    const { below } = this.d;
    for (let i = 0; i < CALLS && !this.d.leaves(p.mount); i++) {
      await p.mount.process.env.clock.sleep(below(below(4) === 0 ? 1500 : 100));
      const file = isFlock ? FLOCK_FILE : below(FLOCK_FILE);
      const wanted = wholeFile(file, [none, shared, shared, exclusive][below(4)] ?? none);
      if (!isFlock) {
        wanted.first += below(BYTES);
        wanted.last -= below(wanted.last - wanted.first + 1);
      }
      const action = below(8);
      if (action === 0) await this.close(p, file);
      else if (action === 1 && wanted.mode !== none) await this.test(p, wanted);
      else await this.set(p, wanted, action > 4);
    }
    for (let file = 0; file < FILES; file++) await this.close(p, file);
  }

  private async close(p: Process, file: number): Promise<void> {
    const all = wholeFile(file, none);
    const { ino, owner, isFlock } = lockOf(p, all);
    change(p.certain, all, Math.min);
    await p.mount.kernel.gate.call(
      () => isFlock ? p.locks.released(ino, p.nr) : p.locks.closed(ino, owner));
    change(p.possible, all, Math.min);
  }

  private async test(p: Process, wanted: Wanted): Promise<void> {
    this.began(p, wanted);
    const holder = await p.mount.kernel.gate.call(() => p.locks.test(lockOf(p, wanted)));
    if (holder !== null) this.refused(p, 'F_GETLK reports a holder');
    p.wants = null;
  }

  private async set(p: Process, wanted: Wanted, waits: boolean): Promise<void> {
    const { below } = this.d;
    const lock = lockOf(p, wanted);
    const before = [...p.certain];
    const caller: LockCaller & { signalled: boolean } = { signalled: false, onSignal: null };
    if (below(4) === 0) {
      p.mount.process.env.clock.after(below(2) === 0 ? below(3) : below(3000), () => {
        caller.signalled = true;
        caller.onSignal?.();
      });
    }
    // A flock upgrade drops the shared lock if it has to wait, or fails.
    const mayDrop = lock.isFlock && wanted.mode > (before[wanted.first] ?? none);
    change(p.certain, mayDrop ? { ...wanted, mode: none } : wanted, Math.min);
    change(p.possible, wanted, Math.max);
    this.began(p, wanted);
    const { gate } = p.mount.kernel;
    const set = (): Promise<void> => p.locks.set(lock, p.nr, waits, caller);
    const outcome = await (waits ? gate.waitForLock(caller, set) : gate.call(set))
      .then(() => 'ok', (e: unknown) => asScoutfsError(e).errno);
    if (!p.mount.process.alive()) return;
    this.d.note(`${p.name} ${waits ? 'SETLKW' : 'SETLK'} mode ${wanted.mode} of bytes ${
      wanted.first} to ${wanted.last}: ${outcome}`);
    if (outcome === 'ok') this.granted(p, wanted);
    else if (outcome === (waits ? 'EDEADLK' : 'EAGAIN')) this.refused(p, outcome);
    else if (outcome !== 'EINTR' || !caller.signalled) this.d.violated(`${p.name} got ${outcome}`);
    p.wants = null;
    if (outcome === 'EINTR' && p.hasAbandonedCall) change(p.abandoned, wanted, Math.max);
    if (outcome === 'ok') p.possible.splice(0, Infinity, ...p.certain);
    else if (mayDrop) await this.close(p, FLOCK_FILE);
    else for (const modes of [p.certain, p.possible]) modes.splice(0, Infinity, ...before);
  }

  /** Possible modes grow only here, so this finds every conflict that a call can meet. */
  private began(p: Process, wanted: Wanted): void {
    p.wants = wanted;
    p.mayBeRefused = false;
    for (const other of this.processes) {
      if (other === p) continue;
      if (!other.hasAbandonedCall) other.abandoned.fill(none);
      p.mayBeRefused ||= conflicts(other.possible, wanted) || conflicts(other.abandoned, wanted);
      other.mayBeRefused ||= other.wants !== null && conflicts(p.possible, other.wants);
    }
  }

  private granted(p: Process, wanted: Wanted): void {
    this.d.checks.fileLockGrants += 1;
    change(p.certain, wanted, Math.max);
    for (const other of this.processes) {
      if (other === p || !conflicts(other.certain, wanted)) continue;
      this.d.violated(`${p.name} is granted a file lock that ${other.name} holds${
        other.mount.process.alive() ? '' : ', whose mount is dead but not fenced'}`);
    }
  }

  private refused(p: Process, how: string): void {
    this.d.checks.fileLockRefusals += 1;
    if (!p.mayBeRefused) this.d.violated(`${p.name}: ${how}, but no file lock conflicts`);
  }
}
