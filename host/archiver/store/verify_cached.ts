/**
 * Verifies the marker and the metadata dumps on their cartridges. A tape target serves them from a
 * cache, which is lost with its host, and a recovery needs them. The catalogue parts have their own
 * verification. No recovery reads README.txt or the body of an owner record.
 */
import type { PooledTarget } from '../pool/target_pool.js';
import { MARKER_KEY } from '../targets/marker.js';
import { TargetError, unlessMissing } from '../targets/target.js';
import type { Context } from './context.js';
import { dumpsOn } from './dumps.js';

/** No container has this key. */
const UNUSED_KEY = 'c/0.0.tar';

/** @returns the message of the target's failure, if any */
async function errorsOf(work: Promise<unknown>): Promise<string[]> {
  try {
    await work;
    return [];
  } catch (e) {
    if (!(e instanceof TargetError)) throw e;
    return [e.message];
  }
}

async function verifyOn({ log }: Context, target: PooledTarget, key: string): Promise<void> {
  const why = await target.verifyMedium(key).catch(async (e: unknown) => {
    // The owner can expire a dump after the listing.
    if (await target.io.stat(key).catch(unlessMissing) === null) return '';
    throw e;
  });
  if (why !== '') log.warn(`target ${target.name}: ${key} was not read: ${why}`);
}

/** Changes nothing. @returns the errors */
export async function verifyCachedObjects(ctx: Context, targets: readonly PooledTarget[]):
Promise<string[]> {
  const errors: string[] = [];
  for (const target of targets.filter(({ spec }) => spec.sequential)) {
    errors.push(...await errorsOf(verifyOn(ctx, target, MARKER_KEY)));
    errors.push(...await errorsOf(dumpsOn(target).then(async (dumps) => {
      for (const { key } of dumps) errors.push(...await errorsOf(verifyOn(ctx, target, key)));
    })));
  }
  return [...new Set(errors)];
}

/**
 * A stale tape index shows an earlier archive that is consistent. A request for an unknown
 * container makes the target compare its index with the cartridges.
 * @returns the errors
 */
export async function verifyTapeIndexes({ targets }: Context): Promise<string[]> {
  const errors = await Promise.all(targets.all.filter(({ spec }) => spec.sequential)
    .map(({ io }) => errorsOf(io.stat(UNUSED_KEY).catch(unlessMissing))));
  return errors.flat();
}
