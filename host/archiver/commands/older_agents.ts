/**
 * Refuses a change that a running agent of an earlier release cannot follow. Such an agent exits
 * on a policy key that it does not know, and applies a shorter `keep` at once. A feature that is on
 * by default therefore waits until the key that turns it off can be set.
 */
import { errnoError } from '../../observe/errors.js';
import { printable } from '../../util/text.js';
import { agentWithoutPins } from '../agent/pin_pass.js';
import { GUARDED_VERSION, featuresOf } from '../policy/agent_version.js';
import type { Policy } from '../policy/policy.js';
import { STATE } from '../state/keys.js';
import type { Context } from '../store/context.js';
import { agentVersionOf, liveAgents } from '../store/heartbeat.js';
import { HOLD_MS, isShorter, keepInForce } from '../store/keep.js';
import { userError } from '../users/call.js';

/** @param confirm a shorter `keep` is meant to apply at once @throws EBUSY */
export async function checkAgentsFollow(ctx: Context, next: Policy, confirm: boolean):
Promise<void> {
  const isHeld = !confirm && isShorter(next.keepMs, (await keepInForce(ctx)).keepMs);
  const once = isHeld ? await ctx.state.get(STATE.once) : null;
  // It may be a cron job.
  if (once !== null && agentVersionOf(once) < GUARDED_VERSION && ctx.now() - once.at < HOLD_MS) {
    throw errnoError('EBUSY', `the last 'run --once', on ${printable(once.host)}, was of an `
      + "earlier release, which would apply the shorter 'keep' at once: upgrade it and run it "
      + 'again, or use --confirm');
  }
  for (const agent of await liveAgents(ctx)) {
    const version = agentVersionOf(agent);
    const unknown = featuresOf(next).find((feature) => feature.version > version);
    if (unknown === undefined && !(isHeld && version < GUARDED_VERSION)) continue;
    throw errnoError('EBUSY', `the agent on ${printable(agent.host)} (pid ${agent.pid}) is of an `
      + `earlier release, which ${unknown === undefined
        ? "would apply the shorter 'keep' at once: upgrade or stop it, or use --confirm"
        : `does not know '${unknown.name}': upgrade or stop it first`}`);
  }
}

/** Names a running agent that knows neither `users` nor `dumps`, which came with pins. */
export async function olderAgentText(ctx: Context): Promise<string | null> {
  const older = await agentWithoutPins(ctx);
  if (older === undefined) return null;
  return `the agent on ${printable(older.host)} is of an earlier release`;
}

/** @throws EBUSY while the default applies and `users: off` would be refused */
export async function checkUsersEnabled(ctx: Context): Promise<void> {
  const older = 'users' in ctx.policy ? null : await olderAgentText(ctx);
  if (older === null) return;
  throw userError('EBUSY', `this needs root while ${older}: ask root to upgrade or stop it`);
}
