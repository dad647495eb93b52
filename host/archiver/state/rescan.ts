/**
 * The latest rescan, which applies the rules again to all files up to a seq.
 *
 *   state: arc.rescan   {policy, placement, started, endSeq, periodic, stagesByRule}
 *
 * It stays valid under every policy with the same placement id. One that an earlier release has
 * stored can have only `policy`.
 */
import type { Policy } from '../policy/policy.js';
import { idOf } from '../policy/revision.js';
import { STATE } from './keys.js';
import type { State } from './state.js';

export interface Rescan {
  /** The id of the policy under which it started. */
  policy: string;
  /** null if an earlier release started it */
  placement: string | null;
  started: number;
  endSeq: bigint;
  /** No change of the policy waits for it. */
  periodic: boolean;
  /**
   * Offline files under `release: never` are staged. Absent if an earlier release has applied the
   * present rules, so that an upgrade alone starts no download.
   */
  stagesByRule?: boolean | undefined;
}

/** Changes with the rules and the targets, apart from their delays, limits and schedules. */
export function placementIdOf({ rules, targets }: Policy): string {
  const places = targets.map((spec) =>
    ({ ...spec, parallel: 0, repack: false, verifyMs: 0, timeoutMs: 0, proxy: undefined,
      limit: undefined, thaw: undefined, ca: undefined, dumps: undefined,
      profile: undefined, sse: undefined, lock: undefined,
      confirm: undefined, confirmSample: undefined, verifySample: undefined }));
  const untimed = rules.map((rule) => ({ ...rule, afterMs: undefined }));
  return idOf([untimed, places]);
}

/** Of its cursor. */
export const epochOf = ({ policy, started }: Rescan): string => `${policy}.${started}`;

/** @returns null if none has started under the present rules and targets */
export async function readRescan(ctx: { state: State; policy: Policy; policyId: string }):
Promise<Rescan | null> {
  const stored = await ctx.state.get(STATE.rescan);
  if (stored === null) return null;

  const { policy, placement, started, endSeq, periodic = false, ...unknown } = stored;
  const isSamePlacement = placement === placementIdOf(ctx.policy);
  if (policy !== ctx.policyId && !isSamePlacement) return null;
  return { policy, placement: isSamePlacement ? placement : null, started, endSeq, periodic,
    ...unknown };
}
