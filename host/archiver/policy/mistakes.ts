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
import { writtenKeep } from './parser.js';
import type { MountPoint } from './pattern_check.js';
import { patternFindings } from './pattern_check.js';
import type { Policy } from './policy.js';
import { quote } from './yaml.js';

/** Such as `6m` or `1y6m`. After hours, `m` can only mean minutes. */
const MAY_MEAN_MONTHS = /^[^hH]*\d ?m$/;

function checkKeepUnit({ keepMs }: Policy, text: string, stored: Policy | null): void {
  if (keepMs === null || keepMs === stored?.keepMs) return;
  const written = writtenKeep(text) ?? '';
  if (!MAY_MEAN_MONTHS.test(written)) return;

  throw errnoError('EINVAL', `keep: in ${quote(written)}, m is minutes, so deleted files could `
    + `expire too soon: write '${written}onths', or '${written}in' for minutes`);
}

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
  checkKeepUnit(policy, text, stored);
  checkDelays(policy, stored);

  const accepted = new Set(stored?.rules.flatMap(({ match = [] }) => match));
  const mistake = (await patternFindings(text, volume, mounts))
    .find(({ pattern, neverMatches }) => neverMatches && !accepted.has(pattern));
  if (mistake !== undefined) throw errnoError('EINVAL', mistake.text);
}
