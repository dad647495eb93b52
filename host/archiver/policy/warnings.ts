/**
 * Finds what is valid in a policy but probably not what its author meant. `mistakes.ts` refuses a
 * part of that in a new policy; a stored or recovered one only gets these warnings.
 */
import type { Volume } from '../volume/volume.js';
import type { MountPoint } from './pattern_check.js';
import { patternFindings } from './pattern_check.js';
import type { Policy } from './policy.js';
import { downloadWarning } from './read_keys.js';
import { lockWarnings } from './s3_options.js';

const DAY_MS = 86_400_000;

/** @param text the text that `policy` was parsed from @param mounts of this volume */
export async function policyWarnings({ policy, text }: { policy: Policy; text: string },
  volume: Volume, mounts: readonly MountPoint[]): Promise<string[]> {
  const warnings = (await patternFindings(text, volume, mounts)).map((finding) => finding.text);
  if (policy.keepMs !== null && policy.keepMs < DAY_MS) {
    warnings.push('keep is less than a day, so the copies of deleted and overwritten files can be '
      + "gone before the mistake is noticed: write 'keep: 30d', or 'keep: forever' to delete "
      + 'nothing (m is minutes; months are written as month)');
  }
  return [...warnings, ...policy.targets.flatMap(lockWarnings),
    ...policy.targets.flatMap((spec) => downloadWarning(spec) ?? [])];
}
