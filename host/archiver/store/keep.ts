/**
 * The `keep` that is in force. A policy can shorten it by mistake, so the longer one is *held*
 * until the administrator confirms, or for a week.
 *
 * Invariant: like `keep` itself, the week must pass both by the clock and by the hosts' uptime.
 */
import { readElapsed } from '../state/elapsed.js';
import type { KeepHold } from '../state/state.js';
import { DAY_MS } from '../tuning.js';
import type { Context } from './context.js';

export const HOLD_MS = 7 * DAY_MS;

export interface Keep {
  /** Null keeps everything. */
  keepMs: number | null;
  /** Null if the policy's own `keep` applies. */
  hold: (KeepHold & { leftMs: number }) | null;
}

export function isShorter(keepMs: number | null, thanMs: number | null): boolean {
  return (keepMs ?? Infinity) < (thanMs ?? Infinity);
}

export function longerOf(keepMs: number | null, otherMs: number | null = 0): number | null {
  return isShorter(keepMs, otherMs) ? otherMs : keepMs;
}

export async function keepInForce(ctx: Context): Promise<Keep> {
  const { text, hold } = await ctx.state.policy();
  // The policy that has replaced this one may be the correction.
  if (text !== ctx.policyText) return { keepMs: null, hold: null };
  const leftMs = hold === null ? 0 : HOLD_MS -
    Math.min(Math.abs(ctx.now() - hold.since), (await readElapsed(ctx)).ms - hold.elapsedMs);
  return hold !== null && leftMs > 0 ? { keepMs: hold.keepMs, hold: { ...hold, leftMs } }
    : { keepMs: ctx.policy.keepMs, hold: null };
}

export async function newHold(ctx: Context, keepMs: number | null): Promise<KeepHold> {
  return { keepMs, since: ctx.now(), elapsedMs: (await ctx.catalogue.tick()).ms };
}
