/**
 * Refuses a policy that an administrator has just written, if it would not protect the files as it
 * seems to.
 *
 * Invariant: what the stored policy has already is accepted, so that an upgrade prevents no other
 * change. Agents and recoveries do not make this check.
 */
import { errnoError } from '../../observe/errors.js';
import type { Volume } from '../volume/volume.js';
import { durationText } from './changes.js';
import { afterValuesMs } from './delays.js';
import type { MountPoint } from './pattern_check.js';
import { patternFindings } from './pattern_check.js';
import type { Policy } from './policy.js';

function aftersAboveKeep(policy: Policy): number[] {
  if (policy.rules.every(({ copies }) => copies.length === 0)) return [];
  return afterValuesMs(policy).filter((afterMs) => afterMs > (policy.keepMs ?? Infinity));
}

function checkDelays(policy: Policy, stored: Policy | null): void {
  const { keepMs } = policy;
  if (keepMs === null) return;
  const keepsAsLong = stored !== null && (stored.keepMs ?? Infinity) <= keepMs;
  const accepted = keepsAsLong ? aftersAboveKeep(stored) : [];
  const afterMs = aftersAboveKeep(policy).findLast((ms) => !accepted.includes(ms));
  if (afterMs === undefined) return;

  throw errnoError('EINVAL', `after (${durationText(afterMs)}) is longer than keep `
    + `(${durationText(keepMs)}), so the copy of a replaced file could be deleted before the new `
    + "file has one: shorten 'after', or lengthen 'keep'");
}

/**
 * @param stored the policy that it would replace
 * @param volume null for one that is yet to be created
 * @param mounts of this volume
 * @throws EINVAL
 */
export async function refuseNewMistakes({ policy, text }: { policy: Policy; text: string },
  stored: Policy | null, volume: Volume | null, mounts: readonly MountPoint[]): Promise<void> {
  checkDelays(policy, stored);

  const accepted = new Set(stored?.rules.flatMap(({ match = [] }) => match));
  const mistake = (await patternFindings(text, volume, mounts))
    .find(({ pattern, neverMatches }) => neverMatches && !accepted.has(pattern));
  if (mistake !== undefined) throw errnoError('EINVAL', mistake.text);
}
