/**
 * The targets of a drill, which has the identity of an archive's live owner.
 *
 * Invariants
 *   - only the calls that are listed here reach the target. None stores, deletes, locks or thaws
 *   - a frozen target keeps its first complete listing of catalogue parts and owner records
 */
import { PART_PREFIX } from '../catalogue/part.js';
import type { TargetSpec } from '../policy/policy.js';
import { locationOf } from '../policy/policy.js';
import type { ObjectEntry, Target } from '../targets/target.js';
import { TargetError } from '../targets/target.js';

export function readOnly(target: Target): Target {
  const { name, cold } = target;
  const refuse = (): Promise<never> =>
    Promise.reject(new TargetError('refused', name, 'a drill only reads'));

  return {
    name, cold, put: refuse, delete: refuse, thaw: refuse, abort: refuse,
    get: target.get.bind(target),
    stat: target.stat.bind(target),
    list: target.list.bind(target),
    unfinished: target.unfinished.bind(target),
    locate: target.locate.bind(target),
    close: target.close.bind(target),
    ...target.locateAll && { locateAll: target.locateAll.bind(target) },
    ...target.features && { features: target.features.bind(target) },
    ...target.verifyMedium && { verifyMedium: target.verifyMedium.bind(target) },
    ...target.checkExpiry && { checkExpiry: target.checkExpiry.bind(target) },
    ...target.isCached && { isCached: target.isCached.bind(target) },
  };
}

/**
 * Shows the catalogue as if its owner had stopped. The steps of a recovery list it repeatedly, and
 * refuse to continue once another volume has written to it.
 */
export class FrozenCatalogue {
  private readonly listings = new Map<string, ObjectEntry[]>();

  /** @param target from `readOnly` */
  wrap(target: Target, spec: TargetSpec): Target {
    const id = `${spec.name} ${locationOf(spec)}`;
    const list: Target['list'] = (prefix, ...rest) =>
      (prefix === PART_PREFIX ? this.list(target, id) : target.list(prefix, ...rest));

    return { ...target, list };
  }

  private async *list(target: Target, id: string): AsyncGenerator<ObjectEntry> {
    const frozen = this.listings.get(id);
    const entries: ObjectEntry[] = [];
    for await (const entry of frozen ?? target.list(PART_PREFIX)) {
      entries.push(entry);
      yield entry;
    }

    if (!this.listings.has(id)) this.listings.set(id, entries);
  }
}
