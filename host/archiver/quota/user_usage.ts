/**
 * What each user has pinned and queued, as xattrs of the state file, so that a request need not
 * count all of that user's files. Totals would be simpler, but can be 10 s old.
 *
 *   arc.usage.UID        {files, bytes, requests, serial}
 *   arc.usage_lock.UID   exists while a process changes that entry; its value is renewed
 *
 * Invariants
 *   - an entry is raised before the files are changed, and they are committed before the unlock
 *   - an entry can be too high, so a user's own files are counted again before a refusal
 *   - it is too low only after growth or a broken lock, until the keeper's next review
 */
import { LeaseObserver } from '../../observe/archive/lease_observer.js';
import { backoffMs } from '../../util/async.js';
import type { ValueOf } from '../state/family.js';
import { STATE } from '../state/keys.js';
import type { HeldLease } from '../state/lease.js';
import { hold } from '../state/lease.js';
import { ON_STATE } from '../state/xattrs.js';
import type { Stop } from '../stop.js';
import type { Context } from '../store/context.js';

const POLL_FIRST_MS = 10;
/** A lock that has not been renewed for so many heartbeats is broken. */
export const LOCK_BEATS = 3;

export interface Usage {
  /** Pinned. */
  files: number;
  bytes: number;
  /** Pending stage requests. */
  requests: number;
}

export const NO_USAGE: Readonly<Usage> = { files: 0, bytes: 0, requests: 0 };

export function sumOf(a: Usage, b: Usage): Usage {
  return { files: a.files + b.files, bytes: a.bytes + b.bytes, requests: a.requests + b.requests };
}

const newSerial = ({ random }: Context): string => Buffer.from(random.bytes(8)).toString('hex');

/** The users that have an entry, ascending. */
export async function usageUids({ state }: Context): Promise<number[]> {
  const prefix = STATE.usage.xattr;
  return (await state.file.hiddenXattrNames()).filter((name) => name.startsWith(prefix))
    .map((name) => Number(name.slice(prefix.length))).sort((a, b) => a - b);
}

/** `serial` changes with every write. */
export function loadUsage({ state }: Context, uid: number):
Promise<ValueOf<typeof STATE.usage> | null> {
  return state.get(STATE.usage.of(uid));
}

/** The caller holds the lock. @param usage null removes the entry */
export async function saveUsage(ctx: Context, uid: number, usage: Usage | null): Promise<void> {
  await (usage === null ? ctx.state.remove(STATE.usage.of(uid))
    : ctx.state.set(STATE.usage.of(uid), { ...usage, serial: newSerial(ctx) }));
}

async function acquire(ctx: Context, name: string, stop: Stop): Promise<HeldLease> {
  const { clock, state: { file }, tuning } = ctx;
  const holder = newSerial(ctx);
  const value = (renewals: number): object =>
    (renewals === 0 ? { holder } : { holder, beat: renewals - 1 });
  const observer = new LeaseObserver(clock);

  for (let polls = 0; ; polls++) {
    const lock = await hold(file, name, { clock, renewMs: tuning.heartbeatMs, holder, value });
    if (lock !== null) return lock;

    const unchangedMs = observer.unchangedMs(name, await file.getXattr(name));
    if (unchangedMs >= LOCK_BEATS * tuning.heartbeatMs) await file.removeXattr(name);
    else await stop.sleep(backoffMs(POLL_FIRST_MS, polls, tuning.pollMs));
    stop.check();
  }
}

/** Excludes the same user's requests on all hosts. @param stop ends the wait for the lock */
export async function withUsageLock<T>(ctx: Context, uid: number, stop: Stop,
  work: () => Promise<T>): Promise<T> {
  const lock = await acquire(ctx, `${ON_STATE.usageLock.xattr}${uid}`, stop);
  try {
    return await work();
  } finally {
    await lock[Symbol.asyncDispose]();
  }
}
