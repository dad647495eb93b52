/**
 * Finds the positions of many objects. The first word of a position names the medium, and
 * positions sort in tape order.
 *
 * Invariant: the order is only an optimisation, so a failure means that a position is unknown.
 */
import { forEachLimit } from '../../util/async.js';
import type { Target } from '../targets/target.js';

const LOOKUPS_PARALLEL = 4;

/** A `PooledTarget`. */
type Locating = Required<Pick<Target, 'features' | 'locateAll'>> & { io: Target };

/** @returns the known positions, by key. It does not throw. */
export async function locateAll(target: Locating, keys: readonly string[]):
Promise<Map<string, string>> {
  const positions = new Map<string, string>();
  if (keys.length > 1 && (await target.features()).locateAll) {
    return await target.locateAll(keys).catch(() => positions);
  }
  await forEachLimit(keys, LOOKUPS_PARALLEL, async (key) => {
    const position = await target.io.locate(key).catch(() => null);
    if (position !== null) positions.set(key, position);
  });
  return positions;
}
