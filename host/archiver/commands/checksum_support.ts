/**
 * Tests the targets with `confirm: checksum` when a policy is stored, so that an administrator
 * learns of unexpected downloads before the provider bills them.
 */
import { asScoutfsError } from '../../observe/errors.js';
import type { Policy } from '../policy/policy.js';
import type { Effects } from '../store/context.js';
import { noChecksumsText } from '../store/objects.js';

/** @returns warnings */
export async function checksumWarnings(effects: Effects, policy: Policy): Promise<string[]> {
  const warnings: string[] = [];
  for (const spec of policy.targets.filter(({ confirm }) => confirm === 'checksum')) {
    // The exit status of a program replaces the receipt.
    if (spec.kind === 'command') continue;
    const target = effects.openTarget(spec);
    try {
      if (await target.verifiesChecksums?.() !== true) warnings.push(noChecksumsText(target));
    } catch (e) {
      warnings.push(`${asScoutfsError(e).message}; its support for checksums was not tested`);
    } finally {
      target.close();
    }
  }
  return warnings;
}
