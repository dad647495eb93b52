/**
 * The flock(2) and fcntl(2) locks of this mount's processes.
 *
 * The leader decides (`host/server/file_locks.ts`). This table remembers what was granted, so that
 * it can be reported to the next leader. Under a leader without file locks nobody can decide, so
 * the locks that are held stay, and requests for more fail with ENOLCK.
 *
 * Every call is made of two steps that each change modes in one direction only:
 *
 *   raise   takes effect in the arbiter first, and here when its response arrives
 *   lower   takes effect here first, and in the arbiter when the request arrives
 *
 * Invariants
 *   - this table never has a lock that the arbiter does not have, so the reports of different
 *     mounts cannot conflict, whichever messages a failover loses
 *   - a raise returns within LEADER_WAIT_MS of a signal; if it is granted later, it is undone
 *   - a call whose process was killed starts no further step: its owner may have moved on
 *
 * Spec: file-locks.md.
 */
import type { Clock } from '../env/clock.js';
import { runSteps } from '../env/turns.js';
import type {
  FileLock, FileLockRequest, FileLockResponse, LockRange,
} from '../net/file_lock_messages.js';
import {
  FileLockMode, FileLockOp, FileLockStatus, REPORT_LOCKS_MAX,
} from '../net/file_lock_messages.js';
import { assert, errnoError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import { fileLockLines } from '../server/file_lock_lines.js';
import { LockRanges } from '../server/file_lock_ranges.js';
import type { Respond } from '../server/file_lock_table.js';
import { UNLOCK_ALL, ownerKey } from '../server/file_locks.js';

/** Limit on the ranges that one user holds or waits for through one mount. */
export const USER_LOCKS_MAX = 65_536;
/** The same for all users together. Root is exempt, so that others cannot lock it out. */
export const MOUNT_LOCKS_MAX = 4 * USER_LOCKS_MAX;
/** How long an interrupted lock call, or a close(2), waits for the leader's response. */
export const LEADER_WAIT_MS = 500;

const OK: FileLockResponse = { status: FileLockStatus.ok };
const CANCELLED: FileLockResponse = { status: FileLockStatus.cancelled };

export interface FileLockDeps {
  rid: bigint;
  log: Log;
  clock: Clock;
  /** Sends a request to the current leader. No later leader receives it. */
  send(request: FileLockRequest, respond: Respond): void;
  /** Makes all earlier changes of this mount durable. */
  sync(): Promise<void>;
  /** The same with the file's mapped pages; null if no other mount can depend on those. */
  publish?(ino: number): Promise<void> | null;
}

/** The system call that wants a lock. */
export interface LockCaller {
  readonly signalled: boolean;
  /** Its process was killed, and the system call has ended without waiting for the result. */
  readonly replied?: boolean;
  /** The caller's side calls this when a signal arrives. */
  onSignal: (() => void) | null;
}

/** An inode in which a process holds or wants a lock. */
interface File {
  /** By `ownerKey`. */
  readonly owners: Map<bigint, Owner>;
  /** The inverse of `Owner.handles`. */
  readonly ownersOfHandle: Map<number, Set<Owner>>;
  /** Includes every owner that has an exclusive lock and is not `synced`. */
  readonly unsynced: Set<Owner>;
  /** Closes that wait for a commit before they drop locks. They never reject. */
  readonly closing: Set<Promise<void>>;
}

/** A process or an open file, with its locks of one kind in one inode. */
interface Owner {
  readonly rid: bigint;
  readonly file: File;
  /** The latest lock of this owner; its range and mode do not apply. */
  lock: FileLock;
  readonly ranges: LockRanges;
  /** The user that its locks are counted for. */
  readonly uid: number;
  /** The open files through which it has locked since its locks were last dropped. */
  readonly handles: Set<number>;
  /** Its RAISE and WAIT requests without a response, and its LOWER requests. */
  readonly raises: Set<Call>;
  readonly lowers: Set<Call>;
  /** How many of `lowers` undo a grant, and the raises to send again when none is left. */
  undos: number;
  readonly retries: Set<Call>;
  /** Its `set` calls in progress. */
  users: number;
  /** Incremented when its locks are dropped, after which its number may belong to another. */
  epoch: number;
  /** The file was fsynced while this owner had an exclusive lock. */
  synced: boolean;
}

/** A request without a response. */
interface Call {
  readonly op: FileLockOp;
  readonly ticket: number;
  readonly lock: FileLock;
  readonly owner: Owner | null;
  cancelled: boolean;
  /** Its system call has returned EINTR. */
  abandoned: boolean;
  readonly resolve: (response: FileLockResponse) => void;
  readonly reject: (error: Error) => void;
}

interface FileLocksState {
  lastTicket: number;
  leaderHadLocks: boolean | null;
  owners: {
    lock: FileLock; uid: number; synced: boolean; handles: number[]; ranges: LockRange[];
  }[];
}

type NewCall = Omit<Call, 'ticket' | 'cancelled' | 'abandoned'>;

function raises({ op }: Call): boolean {
  return op === FileLockOp.raise || op === FileLockOp.wait;
}

function hasExclusive({ ranges }: Owner, { start, end } = UNLOCK_ALL): boolean {
  return ranges.find(start, end, FileLockMode.exclusive) !== null;
}

/**
 * A process that fsyncs under its lock expects the next holder to see everything that it did under
 * the lock, even if this mount crashes. SQLite deletes its journal after its last fsync, and the
 * next holder would roll the transaction back if the journal reappeared.
 */
function commitsBeforeUnlock(owner: Owner, range?: LockRange): boolean {
  return owner.synced && hasExclusive(owner, range);
}

/** Calls `fn` when the caller gets a signal, or now if it has had one. */
function whenSignalled(caller: LockCaller, fn: () => void): void {
  if (caller.signalled) fn();
  else caller.onSignal = fn;
}

/** @throws EINTR if the caller was killed */
function checkAlive(caller: LockCaller): void {
  if (caller.replied === true) throw errnoError('EINTR');
}

export class FileLockClient {
  private readonly files = new Map<number, File>();
  /** In the order in which they were sent. */
  private readonly calls = new Set<Call>();
  private readonly countOf = new Map<number, number>();
  private total = 0;
  private lastTicket = 0;
  /** Whether the last leader had file locks; null before the first. */
  private leaderHadLocks: boolean | null = null;
  private stopped = false;

  constructor(private readonly d: FileLockDeps) {}

  /** Whether a call lacks its response, or a close its commit. */
  get isBusy(): boolean {
    return this.calls.size > 0 || this.owners().some((owner) => owner.users > 0);
  }

  /** For a restart, while it is not busy. */
  save(): FileLocksState {
    const { lastTicket, leaderHadLocks } = this;
    const owners = this.owners().map(({ lock, uid, synced, handles, ranges }) =>
      ({ lock, uid, synced, handles: [...handles], ranges: [...ranges] }));
    return { lastTicket, leaderHadLocks, owners };
  }

  /** The leader still has the locks, and a new one gets the usual report. */
  restore(state: FileLocksState): void {
    this.lastTicket = state.lastTicket;
    this.leaderHadLocks = state.leaderHadLocks;

    for (const { lock, uid, synced, handles, ranges } of state.owners) {
      const owner = this.obtain({ ...lock, uid });
      owner.lock = lock;
      owner.synced = synced;
      owner.file.unsynced.add(owner);
      for (const handle of handles) this.addHandle(owner, handle);
      for (const range of ranges) this.change(owner, 'raise', range);
    }
  }

  /** Whether any process holds or wants a lock in the inode. */
  has(ino: number): boolean {
    return this.files.has(ino);
  }

  /** The user that the locks of this owner count for; undefined for a new owner. */
  uidOf(lock: FileLock): number | undefined {
    return this.files.get(lock.ino)?.owners.get(ownerKey(lock))?.uid;
  }

  /**
   * Locks, converts or unlocks a range through the open file `handle`.
   * @throws EAGAIN, EDEADLK, EINTR, ENOLCK
   */
  async set(lock: FileLock, handle: number, waits: boolean, caller: LockCaller): Promise<void> {
    const owner = this.obtain(lock);
    owner.users++;
    try {
      // A close that has returned must not block this call, nor drop its lock later.
      while (lock.mode !== FileLockMode.none && owner.file.closing.size > 0) {
        await this.untilClosed(owner.file, caller);
        checkAlive(caller);
      }
      const { epoch } = owner;
      if (lock.mode !== FileLockMode.none) {
        this.addHandle(owner, handle);
        await (lock.isFlock ? this.raiseFlock(owner, lock, waits, caller)
          : this.raise(owner, lock, waits, caller));
        // Another thread may have closed a descriptor of the file meanwhile.
        this.addHandle(owner, handle);
      }
      if (lock.mode === FileLockMode.exclusive || owner.epoch !== epoch) return;
      this.checkSplit(owner, lock);
      const publishing = this.publish(owner, lock);
      if (publishing !== null) await publishing;
      if (commitsBeforeUnlock(owner, lock)) await this.commit(owner);
      checkAlive(caller);
      if (owner.epoch === epoch) await this.lower(owner, lock);
    } finally {
      caller.onSignal = null;
      owner.users--;
      this.settle(owner);
    }
  }

  /**
   * A lock that conflicts with `lock`, or null. Its pid is 0 if it is held through another mount.
   * For the mode `none`, the owner's own lock in the range (F_OFD_GETLK with F_UNLCK).
   */
  async test(lock: FileLock): Promise<FileLock | null> {
    const file = this.files.get(lock.ino);
    if (file !== undefined && file.closing.size > 0) await Promise.all(file.closing);
    if (lock.mode === FileLockMode.none) {
      const owner = file?.owners.get(ownerKey(lock));
      const range = owner?.ranges.find(lock.start, lock.end, FileLockMode.shared) ?? null;
      return owner === undefined || range === null ? null
        : { ...owner.lock, start: range.start, end: range.end, mode: range.mode };
    }
    const response = await this.call(FileLockOp.test, lock, null);
    if (response.status !== FileLockStatus.conflict) return null;
    return response.rid === this.d.rid ? response.holder : { ...response.holder, pid: 0 };
  }

  /** Whether `closed` would commit. */
  commitsAtClose(ino: number, process: bigint, handle: number): boolean {
    const file = this.files.get(ino);
    return [file?.owners.get(process), ...file?.ownersOfHandle.get(handle) ?? []]
      .some((owner) => owner !== undefined && commitsBeforeUnlock(owner));
  }

  /**
   * A process has closed a descriptor of the open file `handle`, which drops its fcntl locks in the
   * inode. It may be the last descriptor, and close(2) does not wait for `released`, so the commit
   * for the open file's own locks is made here too.
   */
  async closed(ino: number, process: bigint, handle = 0): Promise<void> {
    const owner = this.files.get(ino)?.owners.get(process);
    await Promise.all([this.commitsAtClose(ino, process, handle) ? this.d.sync() : null,
      owner === undefined ? null : this.drop(owner)]);
  }

  /** An open file is gone. Drops the locks of every owner that has locked only through it. */
  async released(ino: number, handle: number): Promise<void> {
    const owners = [...this.files.get(ino)?.ownersOfHandle.get(handle) ?? []];
    for (const owner of owners) this.removeHandle(owner, handle);
    await Promise.all(owners.filter((o) => o.handles.size === 0).map((o) => this.drop(o)));
  }

  /** The inode is being fsynced. */
  noteFsync(ino: number): void {
    const unsynced = this.files.get(ino)?.unsynced;
    for (const owner of unsynced ?? []) owner.synced ||= hasExclusive(owner);
    unsynced?.clear();
  }

  /**
   * A new leader has accepted the greeting. The report is submitted here, before the response that
   * ends the recovery of cluster locks, so that response ends the recovery of file locks too.
   */
  newLeader(hasFileLocks: boolean): void {
    const { log } = this.d;
    if (this.stopped || (!hasFileLocks && this.leaderHadLocks === false)) return;
    if (!hasFileLocks) {
      log.warn('file locks fail with ENOLCK: the leader is upstream\'s module or an older release; '
        + 'mount with locks=local if they need not exclude processes on other mounts');
    } else if (this.leaderHadLocks === false) {
      log.info('file locks are cluster-wide again');
    }
    this.leaderHadLocks = hasFileLocks;
    if (hasFileLocks) this.report();
    for (const { owner } of this.calls) owner?.retries.clear();
    // The report already reflects every LOWER.
    for (const call of this.calls) if (call.op === FileLockOp.lower) this.finish(call, OK);
    for (const call of [...this.calls]) {
      if (call.cancelled) this.finish(call, CANCELLED);
      else this.transmit(call);
    }
  }

  /** The mount is going away. The leader frees its locks at the farewell or after fencing. */
  stop(): void {
    this.stopped = true;
    for (const call of this.calls) call.reject(errnoError('ENOLCK', 'the mount is going away'));
    this.calls.clear();
  }

  /** The lines of `debug/file_locks`. */
  describe(): string[] {
    const waiters = [...this.calls].filter(raises).map(({ lock }) => ({ rid: this.d.rid, lock }));
    const ownersOf = (ino: number): Iterable<Owner> => this.files.get(ino)?.owners.values() ?? [];
    return [`scope ${this.leaderHadLocks === false ? 'none reason leader' : 'cluster'}`,
      ...fileLockLines(this.files.keys(), ownersOf, waiters, this.total)];
  }

  // --- raising and lowering -----------------------------------------------------

  private async raise(owner: Owner, lock: FileLock, waits: boolean, caller: LockCaller):
  Promise<void> {
    if (owner.ranges.covers(lock)) return;
    this.checkRoom(owner.uid);
    const op = waits ? FileLockOp.wait : FileLockOp.raise;
    const { status } = await this.call(op, lock, owner, caller);
    if (status === FileLockStatus.conflict) throw errnoError('EAGAIN');
    if (status === FileLockStatus.deadlock) throw errnoError('EDEADLK');
    if (status === FileLockStatus.cancelled) throw errnoError('EINTR');
  }

  /** As on Linux, a flock that cannot be upgraded at once is dropped, even with LOCK_NB. */
  private async raiseFlock(owner: Owner, lock: FileLock, waits: boolean, caller: LockCaller):
  Promise<void> {
    const { epoch } = owner;
    if (owner.ranges.size > 0 && !owner.ranges.covers(lock)) {
      const { status } = await this.call(FileLockOp.raise, lock, owner, caller);
      if (status === FileLockStatus.ok) return;
      if (status === FileLockStatus.cancelled || owner.epoch !== epoch) throw errnoError('EINTR');
      checkAlive(caller);
      const lowered = this.lower(owner, UNLOCK_ALL);
      if (!waits) return lowered.then(() => { throw errnoError('EAGAIN'); });
      // A signal ends only the wait that follows, which fails too if the LOWER does.
      lowered.catch(() => undefined);
    }
    await this.raise(owner, lock, waits, caller);
  }

  private publish(owner: Owner, range?: LockRange): Promise<void> | null {
    return hasExclusive(owner, range) ? this.d.publish?.(owner.lock.ino) ?? null : null;
  }

  private async commit(owner: Owner): Promise<void> {
    await this.d.sync();
    owner.synced = false;
    owner.file.unsynced.add(owner);
  }

  private async lower(owner: Owner, { start, end, mode }: LockRange): Promise<void> {
    const holds = owner.ranges.find(start, end, mode + 1) !== null;
    // The arbiter may already have granted a raise whose response has not arrived.
    if (!holds && (mode !== FileLockMode.none || owner.raises.size === 0)) return;
    const lock = { ...owner.lock, start, end, mode };
    this.change(owner, 'lower', lock);
    await this.call(FileLockOp.lower, lock, owner);
  }

  private async drop(owner: Owner): Promise<void> {
    owner.epoch++;
    owner.users++;
    for (const handle of owner.handles) this.removeHandle(owner, handle);
    try {
      const commits = [this.publish(owner), commitsBeforeUnlock(owner) ? this.d.sync() : null]
        .filter((commit) => commit !== null);
      if (commits.length === 0) await this.unlock(owner);
      else await this.unlockAfter(owner, Promise.all(commits));
    } finally {
      owner.users--;
      this.settle(owner);
    }
  }

  private unlock(owner: Owner): Promise<void> {
    owner.synced = false;
    return this.lower(owner, UNLOCK_ALL);
  }

  /** If the commit fails, so does the mount. It keeps the locks until it is fenced. */
  private async unlockAfter(owner: Owner, committed: Promise<unknown>): Promise<void> {
    const { closing } = owner.file;
    const unlocked = committed.then(() => this.unlock(owner));
    const closed = committed.catch(() => undefined).then(() => { closing.delete(closed); });
    closing.add(closed);
    await unlocked;
  }

  /** @throws EINTR */
  private untilClosed(file: File, caller: LockCaller): Promise<unknown> {
    return new Promise((resolve, reject) => {
      void Promise.all(file.closing).then(resolve);
      whenSignalled(caller, () => {
        this.d.clock.after(LEADER_WAIT_MS, () => { reject(errnoError('EINTR')); });
      });
    });
  }

  private change(owner: Owner, how: 'raise' | 'lower', to: LockRange): void {
    const before = owner.ranges.size;
    runSteps<unknown>(owner.ranges[how](to));
    this.count(owner, owner.ranges.size - before);
  }

  // --- requests -----------------------------------------------------------------

  private call(op: FileLockOp, lock: FileLock, owner: Owner | null, caller?: LockCaller):
  Promise<FileLockResponse> {
    if (this.stopped) throw errnoError('ENOLCK', 'the mount is going away');
    return new Promise((resolve, reject) => {
      const call = this.submit({ op, lock, owner, resolve, reject });
      if (caller !== undefined) whenSignalled(caller, () => { this.cancel(call); });
    });
  }

  private submit({ op, lock, owner, resolve, reject }: NewCall): Call {
    const ticket = ++this.lastTicket;
    const call = { op, ticket, lock, owner, cancelled: false, abandoned: false, resolve, reject };
    this.calls.add(call);
    owner?.[raises(call) ? 'raises' : 'lowers'].add(call);
    if (owner !== null && raises(call)) this.count(owner, 1);
    this.transmit(call);
    return call;
  }

  /** The call then ends as cancelled, or with a response that was already on its way. */
  private cancel(call: Call): void {
    if (call.cancelled || !this.calls.has(call)) return;
    call.cancelled = true;
    if (call.owner?.retries.delete(call) === true) {
      this.finish(call, CANCELLED);
      return;
    }
    this.send({ op: FileLockOp.cancel, ticket: call.ticket, locks: [call.lock] });
    this.d.clock.after(LEADER_WAIT_MS, () => {
      call.abandoned = true;
      call.resolve(CANCELLED);
    });
  }

  private transmit(call: Call): void {
    if (this.leaderHadLocks === true) {
      this.send({ op: call.op, ticket: call.ticket, locks: [call.lock] },
        (response) => { this.finish(call, response); });
    } else if (call.op === FileLockOp.lower) {
      this.finish(call, OK);
    } else {
      call.reject(errnoError('ENOLCK', 'the leader has no file locks'));
      this.finish(call, CANCELLED);
    }
  }

  private send(request: FileLockRequest, respond: Respond = () => undefined): void {
    this.d.send(request, respond);
  }

  private finish(call: Call, response: FileLockResponse): void {
    if (!this.calls.has(call)) return;
    const { owner, lock } = call;
    if (owner !== null && raises(call) && response.status === FileLockStatus.ok) {
      // The arbiter applies a LOWER that has no response yet after this grant.
      if (call.abandoned || owner.undos > 0) {
        this.undo(owner, call);
        return;
      }
      owner.lock = lock;
      owner.file.unsynced.add(owner);
      this.change(owner, 'raise', lock);
      for (const later of owner.lowers) this.change(owner, 'lower', later.lock);
    }
    this.calls.delete(call);
    owner?.lowers.delete(call);
    if (owner?.raises.delete(call) === true) this.count(owner, -1);
    call.resolve(response);
    if (owner !== null) this.settle(owner);
  }

  /**
   * Returns the range of a grant to the modes in this table, because its system call has ended, or
   * because an earlier undo may take part of it away. In that case the request is sent again.
   */
  private undo(owner: Owner, call: Call): void {
    const done = (): void => {
      if (--owner.undos > 0) return;
      const retries = [...owner.retries];
      owner.retries.clear();
      for (const retry of retries) this.transmit(retry);
    };
    owner.undos++;
    for (const part of owner.ranges.weakerThan(call.lock)) {
      owner.undos++;
      const lock = { ...call.lock, ...part };
      this.submit({ op: FileLockOp.lower, lock, owner, resolve: done, reject: () => undefined });
    }
    if (call.cancelled) this.finish(call, CANCELLED);
    else owner.retries.add(call);
    done();
  }

  private report(): void {
    const locks = this.owners()
      .flatMap(({ lock, ranges }) => [...ranges].map((range) => ({ ...lock, ...range })));
    for (let i = 0; i < locks.length; i += REPORT_LOCKS_MAX) {
      this.send({ op: FileLockOp.report, ticket: 0, locks: locks.slice(i, i + REPORT_LOCKS_MAX) });
    }
  }

  // --- owners and limits --------------------------------------------------------

  private owners(): Owner[] {
    return [...this.files.values()].flatMap((file) => [...file.owners.values()]);
  }

  private obtain(lock: FileLock): Owner {
    const file: File = this.files.get(lock.ino)
      ?? { owners: new Map(), ownersOfHandle: new Map(), unsynced: new Set(), closing: new Set() };
    this.files.set(lock.ino, file);
    const owner = file.owners.get(ownerKey(lock)) ?? {
      rid: this.d.rid, file, lock, ranges: new LockRanges<object>(file), uid: lock.uid,
      handles: new Set(), raises: new Set(), lowers: new Set(), undos: 0, retries: new Set(),
      users: 0, epoch: 0, synced: false,
    };
    file.owners.set(ownerKey(lock), owner);
    return owner;
  }

  /** Forgets an owner that has no lock and nothing in progress. */
  private settle(owner: Owner): void {
    const { file, lock } = owner;
    if (owner.users + owner.raises.size + owner.lowers.size + owner.ranges.size > 0) return;
    if (file.owners.get(ownerKey(lock)) !== owner) return;
    for (const handle of owner.handles) this.removeHandle(owner, handle);
    file.unsynced.delete(owner);
    file.owners.delete(ownerKey(lock));
    if (file.owners.size === 0) this.files.delete(lock.ino);
  }

  private addHandle(owner: Owner, handle: number): void {
    const { ownersOfHandle } = owner.file;
    owner.handles.add(handle);
    ownersOfHandle.set(handle, (ownersOfHandle.get(handle) ?? new Set<Owner>()).add(owner));
  }

  private removeHandle(owner: Owner, handle: number): void {
    const { ownersOfHandle } = owner.file;
    const owners = ownersOfHandle.get(handle);
    owner.handles.delete(handle);
    if (owners?.delete(owner) === true && owners.size === 0) ownersOfHandle.delete(handle);
  }

  private checkRoom(uid: number): void {
    if ((this.countOf.get(uid) ?? 0) >= USER_LOCKS_MAX
      || (uid !== 0 && this.total >= MOUNT_LOCKS_MAX)) {
      throw errnoError('ENOLCK', `user ${uid} has too many file locks`);
    }
  }

  /** Unlocking or downgrading the middle of a range makes more ranges. @throws ENOLCK */
  private checkSplit(owner: Owner, { start, end, mode }: LockRange): void {
    const range = owner.ranges.find(start, end, mode + 1);
    if (range !== null && range.start < start && range.end > end) this.checkRoom(owner.uid);
  }

  private count({ uid }: Owner, change: number): void {
    const nr = (this.countOf.get(uid) ?? 0) + change;
    assert(nr >= 0, 'a user\'s lock count is not negative');
    if (nr === 0) this.countOf.delete(uid);
    else this.countOf.set(uid, nr);
    this.total += change;
  }
}
