/**
 * Recognizes the targets that have left the policy, so that one can be added again. Reads only.
 */
import { currentRecords, listOwnerRecords } from '../catalogue/owner_record.js';
import type { TargetSpec } from '../policy/policy.js';
import type { Context } from '../store/context.js';
import type { Form } from '../targets/marker.js';
import { readFields } from '../targets/marker.js';
import { targetsWithCopies } from './losses/evidence.js';
import type { TargetEffects } from './setup.js';
import { withTarget } from './setup.js';

/** The names that the policy lacks, but on which the volume still records copies. */
export async function formerTargets(ctx: Context): Promise<string[]> {
  const names = await targetsWithCopies(ctx);
  return [...names].filter((name) => ctx.targets.find(name) === undefined).sort();
}

/**
 * Only the mark of retirement tells a former target from another path to a present one.
 * @returns the form in which it was created; null unless it is a retired target of this archive
 */
export function retiredForm(effects: TargetEffects, spec: TargetSpec, archiveId: string):
Promise<Form | null> {
  return withTarget(effects, spec, async (target) => {
    const marker = await readFields(target);
    if (marker?.archive !== archiveId) return null;

    const records = currentRecords(await listOwnerRecords([target], archiveId));
    return records.some((each) => each.isRetired) ? marker.form : null;
  });
}
