/**
 * Verifies copies, and finds objects on a target that the volume does not know.
 *
 * Invariants
 *   - an unreachable target proves nothing about its objects: only a missing object or wrong bytes
 *     mark a copy bad
 *   - unknown objects are reported and never deleted
 */
import { asScoutfsError } from '../../observe/errors.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { Copy } from '../state/ledger.js';
import {
  containerOfKey, ledgerIds, ledgerPath, objectName, readLedger, storedOf,
} from '../state/ledger.js';
import { isFatal } from '../stop.js';
import { StallError } from '../targets/stall.js';
import type { ObjectEntry } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import type { Context } from './context.js';
import type { Health } from './objects.js';
import { checkObject, isBadObject, markBad, updateCopy } from './objects.js';

/**
 * The copies on these targets. Retired objects are left out: they only wait for their deletion.
 * @param errors receives the message of each ledger that cannot be read
 */
export async function* copiesOn(ctx: Context, targets: readonly PooledTarget[], errors: string[]):
AsyncGenerator<{ id: bigint; copy: Copy }> {
  for await (const id of ledgerIds(ctx.volume)) {
    const ledger = await readLedger(ctx.volume, id).catch((e: unknown) => {
      if (isFatal(e)) throw e;
      errors.push(asScoutfsError(e).message);
      return null;
    });
    for (const copy of ledger?.copies ?? []) {
      if (copy.old === null && targets.some((t) => t.name === copy.target)) yield { id, copy };
    }
  }
}

/** Reads a copy and records the result. A bad mark is removed when the copy reads correctly. */
export async function verifyCopy(ctx: Context, id: bigint, copy: Copy): Promise<Health> {
  const target = ctx.targets.get(copy.target);
  if (!target.isWorthTrying('read')) return 'unreachable';
  let wasRead: boolean;
  try {
    wasRead = await target.withSlot((held) => checkObject(held, copy.key, copy, held.io.cold),
      { hasAlternative: ctx.targets.skips.transfers });
  } catch (e) {
    ctx.stop.check();
    if (isBadObject(e)) {
      await markBad(ctx, id, copy, e);
      return 'bad';
    }
    if (failureOf(e) === null) throw e;
    if (!(e instanceof StallError)) target.failed('read', e);
    return 'unreachable';
  }
  target.succeeded('read');
  // The size of a cold object does not refute the wrong bytes that a reader has seen.
  if (!wasRead && copy.bad !== null) return 'bad';
  if (wasRead) ctx.stats.counters.verifiedBytes += storedOf(copy).size;
  // A lifecycle rule can move an object to a cold class, and back.
  await updateCopy(ctx, id, copy, { verified: ctx.now(), cold: !wasRead });
  if (copy.bad === null) return 'good';
  await using ledger = await ctx.volume.openPath(ledgerPath(id));
  await ledger?.removeXattr(objectName('bad', copy));
  return 'good';
}

/** The containers on a target that no ledger names. @throws TargetError */
export async function* unknownObjects(ctx: Context, target: PooledTarget):
AsyncGenerator<ObjectEntry, void, undefined> {
  for await (const entry of target.io.list('c/')) {
    ctx.stop.check();
    const id = containerOfKey(entry.key);
    const isKnown = async (): Promise<boolean> => {
      const ledger = id === null ? null : await readLedger(ctx.volume, id);
      return ledger !== null && [...ledger.copies, ...ledger.uploads, ...ledger.old]
        .some((o) => o.target === target.name && o.key === entry.key);
    };
    if (await isKnown()) continue;
    // It may have been deleted since the listing, or be between `put` and `copy`.
    const exists = await target.io.stat(entry.key).then(() => true, (e: unknown) => {
      if (failureOf(e) !== 'missing') throw e;
      return false;
    });
    if (exists && !await isKnown()) yield entry;
  }
}
