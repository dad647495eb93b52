/**
 * Replaces the README that an earlier release has stored on a target, whose recipe is outdated.
 *
 * Invariants
 *   - a target is asked once for each text, so an idle agent makes no further requests
 *   - a tape and a locked bucket, which keep what was written first, are left alone
 *   - it overwrites no foreign object, and a failure does not count against the target's health
 */
import { hash } from 'node:crypto';
import { asScoutfsError } from '../../observe/errors.js';
import type { TargetSpec } from '../policy/policy.js';
import type { Context } from '../store/context.js';
import { README_KEY, checkReadme, formOf, withMarker } from '../targets/marker.js';
import { TARGET_README } from '../targets/readme.js';
import { failureOf } from '../targets/target.js';

const TEXT = Buffer.from(TARGET_README);
const DIGEST = hash('sha256', TEXT).slice(0, 16);

/** @returns false if another attempt may succeed */
async function update(ctx: Context, spec: TargetSpec): Promise<boolean> {
  const target = withMarker(ctx.effects.openTarget(spec), ctx.archive.id, formOf(spec));
  try {
    if (await checkReadme(target) === TARGET_README) return true;

    await ctx.checkOwner();
    await target.put(README_KEY, [TEXT], { warm: true, sizeHint: TEXT.length });
    return true;
  } catch (e) {
    if (failureOf(e) === null) throw e;
    ctx.log.info(`cannot update ${README_KEY}: ${asScoutfsError(e).message}`);
    return failureOf(e) === 'refused';
  } finally {
    target.close();
  }
}

/**
 * @param reachable the targets that an audit has just listed
 * @param checked by target, the digest of the text for which nothing is left to do
 * @returns the new value of `checked`
 */
export async function updateReadmes(ctx: Context, reachable: readonly string[],
  checked?: Readonly<Record<string, string>> | null): Promise<Record<string, string>> {
  const done: Record<string, string> = {};
  for (const { name, spec } of ctx.targets.all) {
    if (spec.sequential === true || 'lock' in spec) continue;
    if (checked?.[name] === DIGEST || (reachable.includes(name) && await update(ctx, spec))) {
      done[name] = DIGEST;
    }
  }
  return done;
}
