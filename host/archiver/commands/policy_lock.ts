/**
 * Lets one command at a time, on all hosts, compare and replace the policy.
 *
 * A command writes an xattr of its own, and holds the lock if it then finds no other. Otherwise it
 * withdraws and tries again. The holder keeps changing its xattr, so a waiter can recognize that of
 * a killed command without comparing clocks. Names are unique, so removing it harms no new holder.
 */
import { LeaseObserver } from '../../observe/archive/lease_observer.js';
import { errnoError } from '../../observe/errors.js';
import { STATE } from '../state/keys.js';
import { hold } from '../state/lease.js';
import type { Context } from '../store/context.js';

const RENEW_MS = 1000;
const ABANDONED_MS = 15_000;
const WAIT_MS = 120_000;
const RETRY_MS = 50;

export async function withPolicyLock<T>(ctx: Context, change: () => Promise<T>): Promise<T> {
  const { clock, random, state: { file } } = ctx;
  const prefix = STATE.changing.xattr;
  const terms = { clock, renewMs: RENEW_MS, value: (serial: number) => ({ serial }) };
  const observer = new LeaseObserver(clock);
  const deadlineMs = clock.monotonicMs() + WAIT_MS;

  while (clock.monotonicMs() < deadlineMs) {
    const own = prefix + Buffer.from(random.bytes(8)).toString('hex');
    await using lease = await hold(file, own, terms);
    const others = (await file.hiddenXattrNames()).filter((n) => n.startsWith(prefix) && n !== own);
    if (lease !== null && others.length === 0) return await change();
    await lease?.[Symbol.asyncDispose]();

    observer.keep(others);
    for (const name of others) {
      const unchangedMs = observer.unchangedMs(name, await file.getXattr(name));
      if (unchangedMs > ABANDONED_MS) await file.removeXattr(name);
    }
    await clock.sleep(RETRY_MS + (random.bytes(1)[0] ?? 0));
  }
  throw errnoError('EBUSY', 'another command is still changing the policy: let it finish, and try '
    + 'again');
}
