/**
 * Lets one command at a time, on all hosts, compare and replace the policy.
 *
 * A command writes an xattr of its own, and holds the lock if it then finds no other. Otherwise it
 * withdraws and tries again. The holder keeps changing its xattr, so a waiter can recognize that of
 * a killed command without comparing clocks. Names are unique, so removing it harms no new holder.
 */
import { errnoError } from '../../observe/errors.js';
import { STATE } from '../state/keys.js';
import type { Context } from '../store/context.js';

const RENEW_MS = 1000;
const ABANDONED_MS = 15_000;
const WAIT_MS = 120_000;
const RETRY_MS = 50;

async function otherIds({ state }: Context, own: string): Promise<string[]> {
  const prefix = STATE.changing.xattr;
  return (await state.file.hiddenXattrNames()).filter((name) => name.startsWith(prefix))
    .map((name) => name.slice(prefix.length)).filter((id) => id !== own);
}

async function acquire(ctx: Context, own: string): Promise<void> {
  const { clock, state, effects: { random } } = ctx;
  const deadlineMs = clock.monotonicMs() + WAIT_MS;
  const seen = new Map<string, { serial: number | undefined; sinceMs: number }>();

  while (clock.monotonicMs() < deadlineMs) {
    await state.set(STATE.changing.of(own), { serial: 0 });
    const others = await otherIds(ctx, own);
    if (others.length === 0) return;
    await state.remove(STATE.changing.of(own));

    for (const id of others) {
      const serial = (await state.get(STATE.changing.of(id)))?.serial;
      const last = seen.get(id);
      if (last === undefined || last.serial !== serial) {
        seen.set(id, { serial, sinceMs: clock.monotonicMs() });
      } else if (clock.monotonicMs() - last.sinceMs > ABANDONED_MS) {
        await state.remove(STATE.changing.of(id));
      }
    }
    await clock.sleep(RETRY_MS + (random.bytes(1)[0] ?? 0));
  }
  throw errnoError('EBUSY', 'another command is still changing the policy: let it finish, and try '
    + 'again');
}

export async function withPolicyLock<T>(ctx: Context, change: () => Promise<T>): Promise<T> {
  const { clock, state, effects: { random } } = ctx;
  const own = Buffer.from(random.bytes(8)).toString('hex');
  const key = STATE.changing.of(own);
  await acquire(ctx, own);

  let serial = 0;
  const renew = (): void => {
    // The change itself reports a volume that fails.
    state.set(key, { serial: ++serial }, 'replace').catch(() => false);
    timer = clock.after(RENEW_MS, renew);
  };
  let timer = clock.after(RENEW_MS, renew);

  try {
    return await change();
  } finally {
    timer.cancel();
    await state.remove(key).catch(() => false);
  }
}
