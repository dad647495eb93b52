/**
 * Decides whether a policy file would undo a change that its author has not seen.
 *
 * A file has seen the policy that was last stored from it, or else the one that it was printed
 * from. It is current if that is the volume's policy. The record of stored files is an xattr of its
 * own, which a change by an earlier release leaves intact.
 *
 * Invariant: without its record, a file is judged by the policy that it was printed from.
 */
import type { Policy } from '../policy/policy.js';
import { digestOf } from '../policy/revision.js';
import type { Origin } from '../policy/revision_line.js';
import { STATE } from '../state/keys.js';
import type { State } from '../state/state.js';
import type { Context } from '../store/context.js';

const SOURCES_MAX = 100;

export async function isOutdated(ctx: Context, next: Policy, origin: Origin): Promise<boolean> {
  const present = digestOf(ctx.policy);
  if (digestOf(next) === present) return false;

  const sources = await ctx.state.get(STATE.sources);
  const seen = sources?.files.find(([copy]) => copy === origin.copy)?.[1] ?? origin.base;
  return seen !== present;
}

/** Records that the volume's policy comes from that file. */
export async function recordSource(state: State, policy: Policy, { copy }: Origin): Promise<void> {
  const others = (await state.get(STATE.sources))?.files.filter(([each]) => each !== copy) ?? [];
  const own: [string, string] = [copy, digestOf(policy)];
  await state.set(STATE.sources, { files: [own, ...others].slice(0, SOURCES_MAX) });
}
