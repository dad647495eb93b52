/**
 * Tests whether access keys allow what an agent does on a target of its archive.
 *
 * Invariant: it writes and deletes only probes, and extends only the lock of the marker.
 */
import { nowMs } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import type { TargetSpec } from '../policy/policy.js';
import { probeAccess } from '../reclaim/write_probe.js';
import { MARKER_KEY, readMarker } from '../targets/marker.js';
import { collect, failureOf } from '../targets/target.js';
import type { TargetEffects } from './setup.js';
import { OBJECT_PREFIXES, checkLockable, firstKey, proveLocks, withTarget } from './setup.js';

/** Reads only. @throws unless the target has this archive, and its objects can be read */
export function testReading(effects: TargetEffects, spec: TargetSpec, archiveId: string):
Promise<void> {
  return withTarget(effects, spec, async (target) => {
    if (await readMarker(target) !== archiveId) {
      throw errnoError('EINVAL',
        `target ${spec.name}: it does not have the ${MARKER_KEY} of this archive`);
    }

    // A bucket's policy can treat each prefix differently.
    for (const prefix of OBJECT_PREFIXES) {
      const key = await firstKey(target, prefix);
      if (key === null) continue;

      // The object may be cold, or have expired since the listing.
      await collect(target.get(key, { offset: 0, length: 1 }), 1).catch((e: unknown) => {
        if (failureOf(e) !== 'cold' && failureOf(e) !== 'missing') throw e;
      });
    }
  });
}

/**
 * @returns the operations that are refused, of those that an append-only bucket refuses too
 * @throws if the agent could not store or lock objects
 */
export async function testWriting(effects: TargetEffects, spec: TargetSpec): Promise<string[]> {
  await checkLockable(effects, [spec]);
  const refused = await withTarget(effects, spec,
    (target) => probeAccess(target, nowMs(effects.clock), effects.random));
  await proveLocks(effects, [spec]);
  return refused;
}
