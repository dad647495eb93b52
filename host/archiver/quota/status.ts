/**
 * Whether anything maintains the quota totals, for `scoutfs quota`, `archive policy` and `doctor`.
 */
import { nullIfCode, nullIfErrno } from '../expected_errors.js';
import type { Policy } from '../policy/policy.js';
import { earliest, readCursor, shareOf } from '../state/cursor.js';
import { limitOf } from '../state/quota_accounts.js';
import { NOT_INITIALIZED } from '../state/state.js';
import type { Effects } from '../store/context.js';
import { Context } from '../store/context.js';
import { liveAgents } from '../store/heartbeat.js';
import type { Volume } from '../volume/volume.js';
import { isBefore } from '../volume/volume.js';
import { QUOTA_CURSOR } from './quota_pass.js';

/** A shorter backlog is normal, and is charged within seconds. */
export const BACKLOG_INODES = 5000;

/** `behind`: an agent is running, and at least BACKLOG_INODES changes are not charged yet. */
export type Accounting = 'no_policy' | 'off' | 'no_agent' | 'behind' | 'current';

/** The number of limits that nothing would maintain under a policy. */
export async function unmaintainedLimits(volume: Volume, policy: Policy): Promise<number> {
  if (policy.quotas === true) return 0;
  // A volume of format 1 has no quotas.
  const rules = await volume.quotaRules().catch(nullIfErrno('EOPNOTSUPP')) ?? [];
  return rules.filter((rule) => limitOf(rule)?.isExceeded === false).length;
}

export async function accountingState(effects: Effects): Promise<Accounting> {
  await using ctx = await Context.open(effects).catch(nullIfCode(NOT_INITIALIZED));
  if (ctx === null) return 'no_policy';
  if (ctx.policy.quotas !== true) return 'off';
  const agents = await liveAgents(ctx);
  if (agents.length === 0) return 'no_agent';
  const cursor = await readCursor(ctx.state, QUOTA_CURSOR);
  const { committedSeq } = await ctx.volume.stat();
  let backlog = 0;
  for await (const at of ctx.volume.inodes(earliest(cursor), committedSeq)) {
    if (isBefore(cursor[shareOf(at.ino)] ?? at, at)) backlog++;
    if (backlog === BACKLOG_INODES) return 'behind';
  }
  return 'current';
}
