/**
 * The arbiter of flock(2) and fcntl(2) locks: holders and waiters of all mounts.
 *
 * The leader runs one for the cluster. Under a leader that has none, each mount runs its own.
 *
 * Invariants
 *   - a lock is granted only if no other owner holds a conflicting one
 *   - nothing is granted or tested while a mount of the previous server has yet to report
 *   - requests take effect one at a time in the order of arrival, even if one takes many turns
 *   - LOWER gets its response before any grant that it makes possible; the mount derives the order
 *     of its requests from the order of their responses
 *   - a mount's locks are removed only by its own requests, or by `reclaim`
 *
 * Nothing is stored: after a failover mounts report what they hold. Spec: file-locks.md 3 and 4.
 */
import { POS_MAX } from '../core/bytepos.js';
import type { Steps } from '../env/turns.js';
import { StepQueue } from '../env/turns.js';
import type {
  FileLock, FileLockRequest, FileLockResponse, LockRange,
} from '../net/file_lock_messages.js';
import { FileLockMode, FileLockOp, FileLockStatus } from '../net/file_lock_messages.js';
import { ScoutfsError, assert } from '../observe/errors.js';
import { hex16 } from '../util/text.js';
import { fileLockLines } from './file_lock_lines.js';
import type { Mount, Query, Respond, Wait } from './file_lock_table.js';
import { Holder, LockedFile, wouldDeadlock } from './file_lock_table.js';
import type { Span } from './range_tree.js';

/** Limit on one mount's ranges and open requests: over twice what its own limits allow. */
const ENTRIES_MAX = 1 << 20;
const OK: FileLockResponse = { status: FileLockStatus.ok };
const CANCELLED: FileLockResponse = { status: FileLockStatus.cancelled };
export const UNLOCK_ALL: LockRange = { start: 0n, end: POS_MAX, mode: FileLockMode.none };

function fileKey({ ino, isFlock }: FileLock): number {
  return isFlock ? -ino - 1 : ino;
}

/** Identifies an owner within its mount. */
export function ownerKey({ isFlock, owner }: Pick<FileLock, 'isFlock' | 'owner'>): bigint {
  return isFlock ? -owner - 1n : owner;
}

function violation(message: string): ScoutfsError {
  return new ScoutfsError('LOCK_PROTOCOL', 'EINVAL', { message });
}

export class FileLockServer {
  private readonly files = new Map<number, LockedFile>();
  private readonly mounts = new Map<bigint, Mount>();
  /** Mounts that do not take part. */
  private readonly outsiders = new Set<bigint>();
  /** Requests that wait for the end of recovery, in the order of arrival. */
  private readonly deferred = new Set<Query>();
  private lastId = 0;

  /** `recovering`: whether this mount, or without an argument any mount, has yet to report. */
  constructor(private readonly recovering: (rid?: bigint) => boolean,
    private readonly queue = new StepQueue()) {}

  /** A mount's first greeting. */
  greeted(rid: bigint, takesPart: boolean): void {
    if (!takesPart) {
      this.outsiders.add(rid);
    } else if (!this.mounts.has(rid)) {
      this.mounts.set(rid,
        { rid, owners: new Map(), waits: new Map(), deferred: new Map(), ranges: 0, queued: 0 });
    }
  }

  /** @throws EINVAL for a protocol violation, which changes nothing */
  request(rid: bigint, { op, ticket, locks }: FileLockRequest, respond: Respond): void {
    const mount = this.mounts.get(rid);
    if (mount === undefined) throw violation('FILE_LOCK request without its greeting flag');
    const entries = mount.ranges + mount.waits.size + mount.queued;
    if (entries > ENTRIES_MAX) throw violation('too many file locks');
    if (op === FileLockOp.report && !this.recovering(rid)) {
      throw violation('file lock report of a client not in recovery');
    }
    const [lock] = locks;
    assert(lock !== undefined, 'a FILE_LOCK request has a lock');
    mount.queued++;
    // Recovery may end while this request is queued, with reports behind it.
    this.queue.add(this.process({ mount, lock, op, ticket, respond }, locks, this.recovering()));
  }

  /** All mounts have reported or were reclaimed. */
  recoveryFinished(): void {
    this.queue.add(this.decideDeferred());
  }

  /** Frees the locks of a mount that is leaving or was fenced; may be repeated. */
  reclaim(rid: bigint): void {
    const mount = this.mounts.get(rid);
    this.mounts.delete(rid);
    this.outsiders.delete(rid);
    if (mount !== undefined) this.queue.add(this.free(mount));
  }

  /** The lines of `debug/server_file_locks`. */
  describe(): string[] {
    const { files } = this;
    const mounts = [...this.mounts.values()];
    function* inos(): Generator<number, void> {
      for (const key of files.keys()) {
        if (key >= 0) yield key;
        else if (!files.has(-key - 1)) yield -key - 1;
      }
    }
    function* holdersOf(ino: number): Generator<Holder, void> {
      for (const key of [-ino - 1, ino]) yield* files.get(key)?.holders ?? [];
    }
    function* waiters(): Generator<{ rid: bigint; lock: FileLock }, void> {
      for (const { rid, waits, deferred } of mounts) {
        for (const { lock } of waits.values()) yield { rid, lock };
        for (const { lock } of deferred.values()) yield { rid, lock };
      }
    }
    const total = mounts.reduce((n, m) => n + m.ranges + m.waits.size + m.deferred.size, 0);
    return [
      ...[...this.outsiders].map((rid) => `local ${hex16(rid)}`),
      ...fileLockLines(inos(), holdersOf, waiters(), total),
    ];
  }

  private *process(query: Query, locks: readonly FileLock[], defers: boolean): Steps {
    const { mount, op, respond } = query;
    if (op === FileLockOp.report) {
      // Locks that were local under the previous leader may conflict. They cannot be revoked.
      for (const lock of locks) {
        yield* this.hold(this.obtain(mount, lock), lock);
        yield;
      }
      respond(OK);
    } else if (op === FileLockOp.lower) {
      respond(OK);
      yield* this.lower(query);
    } else if (op === FileLockOp.cancel) {
      this.cancel(query);
      respond(OK);
    } else if (defers) {
      this.deferred.add(query);
      if (op !== FileLockOp.test) mount.deferred.set(query.ticket, query);
      // It stays counted as queued.
      return;
    } else {
      yield* this.decide(query);
    }
    mount.queued--;
  }

  private *decideDeferred(): Steps {
    for (const query of this.deferred) {
      const { mount } = query;
      this.deferred.delete(query);
      mount.deferred.delete(query.ticket);
      mount.queued--;
      if (this.mounts.get(mount.rid) === mount) yield* this.decide(query);
      yield;
    }
  }

  private *decide({ mount, lock, op, ticket, respond }: Query): Steps {
    const self = this.obtain(mount, lock);
    const [conflict] = self.file.conflicts(lock, self);
    if (conflict === undefined) {
      if (op !== FileLockOp.test) yield* this.hold(self, lock);
      respond(OK);
    } else if (op !== FileLockOp.wait) {
      const { start, end, mode, holder } = conflict;
      respond({
        status: FileLockStatus.conflict, rid: holder.rid,
        holder: { ...holder.lock, start, end, mode },
      });
    } else if (!lock.isFlock && (yield* wouldDeadlock(self, lock))) {
      respond({ status: FileLockStatus.deadlock });
    } else if (mount.waits.has(ticket)) {
      // No mount reuses a ticket. A second wait with it could never be removed.
      respond(CANCELLED);
    } else {
      const { start, end, mode } = lock;
      const wait = { start, end, mode, id: ++this.lastId, holder: self, lock, ticket, respond };
      mount.waits.set(ticket, wait);
      for (const waits of [self.waits, self.file.waits, self.owner.waits]) waits.add(wait);
    }
    this.settle(self);
  }

  private *hold(holder: Holder, lock: FileLock): Steps {
    const before = holder.ranges.size;
    holder.lock = lock;
    holder.file.holders.add(holder);
    yield* holder.ranges.raise(lock);
    holder.owner.mount.ranges += holder.ranges.size - before;
  }

  private *lower({ mount, lock }: Query): Steps {
    const holder = this.obtain(mount, lock);
    const before = holder.ranges.size;
    const freed = yield* holder.ranges.lower(lock);
    mount.ranges += holder.ranges.size - before;
    this.settle(holder);
    if (freed !== null) yield* this.wake(holder.file, freed);
  }

  /** Grants what can be granted now. A grant only adds conflicts, so one pass is enough. */
  private *wake(file: LockedFile, freed: Span): Steps {
    if (file.waits.size === 0) return;
    assert(!this.recovering(), 'no file lock is granted during recovery');
    const granted: Wait[] = [];
    yield* file.grantable(freed, (wait) => {
      granted.push(wait);
      return this.grant(wait);
    });
    for (const wait of granted) {
      this.remove(wait);
      yield;
    }
    assert(file.holders.size > 0, 'a waiter has a holder to wait for');
  }

  private *grant({ holder, lock, respond }: Wait): Steps {
    yield* this.hold(holder, lock);
    respond(OK);
  }

  private cancel({ mount, ticket }: Query): void {
    const [query, wait] = [mount.deferred.get(ticket), mount.waits.get(ticket)];
    mount.deferred.delete(ticket);
    if (query !== undefined && this.deferred.delete(query)) mount.queued--;
    if (wait !== undefined) this.remove(wait);
    (query ?? wait)?.respond(CANCELLED);
  }

  private *free(mount: Mount): Steps {
    for (const wait of mount.waits.values()) {
      this.remove(wait);
      yield;
    }
    const files = new Set<LockedFile>();
    for (const owner of mount.owners.values()) {
      for (const holder of owner.holders.values()) {
        yield* holder.ranges.lower(UNLOCK_ALL);
        this.settle(holder);
        if (holder.file.waits.size > 0) files.add(holder.file);
      }
    }
    for (const file of files) yield* this.wake(file, UNLOCK_ALL);
  }

  private remove(wait: Wait): void {
    const { holder, holder: { owner } } = wait;
    owner.mount.waits.delete(wait.ticket);
    for (const waits of [holder.waits, holder.file.waits, owner.waits]) waits.delete(wait);
    this.settle(holder);
  }

  /** The holder of the lock's owner in its file. `settle` must follow if it may stay empty. */
  private obtain(mount: Mount, lock: FileLock): Holder {
    const file = this.files.getOrInsertComputed(fileKey(lock), () => new LockedFile());
    const owner = mount.owners.get(ownerKey(lock))
      ?? { mount, holders: new Map<LockedFile, Holder>(), waits: new Set<Wait>() };
    mount.owners.set(ownerKey(lock), owner);
    const holder = owner.holders.get(file) ?? new Holder(owner, file, lock, ++this.lastId);
    owner.holders.set(file, holder);
    return holder;
  }

  /** Forgets a holder, an owner and a file that have no range and no wait. */
  private settle(holder: Holder): void {
    const { owner, file, lock } = holder;
    if (holder.ranges.size > 0) return;
    file.holders.delete(holder);
    if (holder.waits.size > 0) return;
    owner.holders.delete(file);
    if (owner.holders.size === 0) owner.mount.owners.delete(ownerKey(lock));
    if (file.holders.size + file.waits.size === 0) this.files.delete(fileKey(lock));
  }
}
