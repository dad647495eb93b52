/**
 * Verifies copies, and finds objects on a target that the volume does not know.
 *
 * Invariants
 *   - an unreachable target proves nothing about its objects: only a missing object, wrong bytes
 *     or an object that keeps failing by itself (`unreadable.ts`) mark a copy bad
 *   - unknown objects are reported and never deleted
 */
import { asScoutfsError } from '../../observe/errors.js';
import { mapAhead } from '../../util/async.js';
import type { Maintained } from '../catalogue/maintain.js';
import type { MediumCheck } from '../catalogue/part_store.js';
import { verifyParts } from '../catalogue/verify_parts.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { Copy } from '../state/ledger.js';
import {
  containerOfKey, isAmong, isReadable, isRetained, ledgerIds, ledgerPath, objectName, readLedger,
  storedOf,
} from '../state/ledger.js';
import { isFatal } from '../stop.js';
import type { ObjectEntry } from '../targets/target.js';
import { UnavailableError, failureOf, unlessMissing } from '../targets/target.js';
import { resolveAssumedHash } from './assumed_hash.js';
import type { Context } from './context.js';
import { endMovesIfRead, hasMovedSinceOpen, isUnreadSinceMove, maintainAndRecord, readMoves }
  from './moved_targets.js';
import type { Health } from './objects.js';
import { checkObject, copyErrorOf, isBadObject, markBad, updateCopy } from './objects.js';
import { isInVerifySample } from './sampling.js';
import type { Medium } from './tape_order.js';
import { TapeOrder } from './tape_order.js';
import { trialTenure } from './trial_volume.js';

const COPIES_PARALLEL = 4;

interface VerifyOptions {
  /** Compare only the size, unless the copy is in doubt or in its target's sample. */
  isRoutine?: boolean;
  onUnavailable?: () => void;
  /** Can end the read by throwing. Such a read gives its slot up when processes wait for space. */
  checkWanted?: () => void;
  /** A good result is not recorded. */
  keepsLedger?: boolean;
}

/**
 * The copies on these targets. Expired ones are left out, and bad ones that were replaced.
 * @param errors receives the message of each ledger that cannot be read
 */
export async function* copiesOn(ctx: Context, targets: readonly PooledTarget[], errors: string[]):
AsyncGenerator<{ id: bigint; copy: Copy }> {
  for await (const id of ledgerIds(ctx.volume)) {
    for (const copy of await copiesOf(ctx, id, errors)) {
      if (targets.some((t) => t.name === copy.target)) yield { id, copy };
    }
  }
}

async function copiesOf(ctx: Context, id: bigint, errors: string[]): Promise<Copy[]> {
  const ledger = await readLedger(ctx.volume, id).catch((e: unknown) => {
    if (isFatal(e)) throw e;
    errors.push(asScoutfsError(e).message);
    return null;
  });
  return (ledger !== null && isRetained(ledger) ? ledger.copies : [])
    .filter((copy) => copy.old === null || isReadable(copy));
}

/** Verifies what `copiesOn` yields: those on sequential targets last, and in tape order. */
export async function verifyCopies(ctx: Context, targets: readonly PooledTarget[],
  errors: string[], onVerdict: (copy: Copy, verdict: Health) => Promise<void> | void):
Promise<void> {
  await using order = new TapeOrder(ctx, ctx.spill);
  async function* others(): ReturnType<typeof copiesOn> {
    for await (const { id, copy } of copiesOn(ctx, targets, errors)) {
      if (ctx.targets.get(copy.target).spec.sequential) await order.add(copy, String(id));
      else yield { id, copy };
    }
  }
  const verdicts = mapAhead(others(), COPIES_PARALLEL,
    async ({ id, copy }) => ({ copy, verdict: await verifyCopy(ctx, id, copy) }));
  for await (const { copy, verdict } of verdicts) await onVerdict(copy, verdict);
  await order.forEachMedium((medium) => {
    const verify = verifierOn(ctx, medium);
    return medium.read(async ({ target, key, items: [item = ''] }) => {
      const id = BigInt(item);
      for (const copy of await copiesOf(ctx, id, errors)) {
        if (copy.target !== target || copy.key !== key) continue;
        await onVerdict(copy, await verify(id, copy));
      }
    });
  });
  await endMovesIfRead(ctx);
}

/** `verifyCopy` for the copies on one medium. It stops asking for one that is absent. */
export function verifierOn(ctx: Context, { name, target }: Medium, options: VerifyOptions = {}):
(id: bigint, copy: Copy) => Promise<Health> {
  let isAbsent = false;
  // The positions of a program without features need not begin with the medium.
  const onUnavailable = (): void => { isAbsent = name !== '' && target.announced.queue > 0; };
  return async (id, copy) =>
    (isAbsent ? 'unreachable' : verifyCopy(ctx, id, copy, { ...options, onUnavailable }));
}

/** Reads a copy and records the result. A bad mark is removed when the copy reads correctly. */
export async function verifyCopy(ctx: Context, id: bigint, copy: Copy,
  { isRoutine = false, onUnavailable, checkWanted, keepsLedger = false }: VerifyOptions = {}):
Promise<Health> {
  const target = ctx.targets.get(copy.target);
  if (!target.isWorthTrying('read')) return 'unreachable';
  const startMs = ctx.now();
  const skipsRead = isRoutine && isReadable(copy) && copy.failing === undefined &&
    !isInVerifySample(target.spec, copy, startMs) &&
    !isUnreadSinceMove(await readMoves(ctx), copy);
  let wasRead: boolean;
  try {
    wasRead = await target.withSlot(async (held) => {
      checkWanted?.();
      // Only a read refutes a bad mark, and a cold object may have been thawed.
      const sizeOnly = (held.io.cold && isReadable(copy)) || skipsRead;
      if (copy.assumed === true && !sizeOnly) {
        copy = await resolveAssumedHash(ctx, held, id, copy).catch((e: unknown) => {
          if (failureOf(e) !== 'cold') throw e;
          return copy;
        });
      }
      const isWarm = await checkObject(held, copy.key, copy, sizeOnly || copy.assumed === true,
        undefined, checkWanted);
      // The size of an object on tape comes from a disk, and does not show that the drive works.
      if (!skipsRead) held.succeeded('read');
      return isWarm;
    }, { hasAlternative: ctx.targets.skips.transfers, isPreemptible: checkWanted !== undefined });
  } catch (thrown) {
    ctx.stop.check();
    const e = copyErrorOf(ctx, copy, thrown);
    if (isBadObject(e)) {
      await markBad(ctx, id, copy, e);
      return 'bad';
    }
    if (failureOf(e) === null) throw e;
    if (e instanceof UnavailableError) onUnavailable?.();
    return ctx.unreadable.note(id, copy, e);
  }
  // The size of a cold object does not refute the wrong bytes that a reader has seen.
  if (!wasRead && !isReadable(copy)) return 'bad';
  if (wasRead) ctx.stats.counters.verifiedBytes += storedOf(copy).size;
  if (keepsLedger || await hasMovedSinceOpen(ctx, copy.target)) return 'good';
  // A lifecycle rule can move an object to a cold class, and back.
  await updateCopy(ctx, id, copy, skipsRead ? { verified: startMs }
    : { verified: ctx.now(), cold: !wasRead, failing: undefined });
  if (isReadable(copy)) return 'good';
  await using ledger = await ctx.volume.openPath(ledgerPath(id));
  await ledger?.removeXattr(objectName('bad', copy));
  return 'good';
}

/** Reads every catalogue part. The owner also replaces the bad ones. @throws NOT_OWNER */
export async function verifyCatalogue(ctx: Context, onMedia = ctx.targets.all):
Promise<Maintained> {
  if (await trialTenure(ctx) !== null) return verifyCatalogueReadOnly(ctx, onMedia);
  const checkMedium = mediumCheckOf(ctx, onMedia);
  return maintainAndRecord(ctx, { keepMs: null, verify: true, checkMedium });
}

/** @param onMedia the targets whose cartridges may be loaded */
export async function verifyCatalogueReadOnly(ctx: Context, onMedia = ctx.targets.all):
Promise<Maintained> {
  return verifyParts(await ctx.catalogue.list(), mediumCheckOf(ctx, onMedia));
}

/** A tape target serves parts from a cache, which is lost with its host. */
function mediumCheckOf({ log }: Context, targets: readonly PooledTarget[]): MediumCheck {
  const reported = new Set(['']);
  return async ({ target: { name }, key }) => {
    try {
      const why = await targets.find((each) => each.name === name)?.verifyMedium(key) ?? '';
      if (!reported.has(why)) log.warn(`target ${name}: catalogue parts were not read: ${why}`);
      reported.add(why);
      return null;
    } catch (e) {
      if (failureOf(e) === null) throw e;
      return { corrupt: failureOf(e) === 'missing', message: asScoutfsError(e).message };
    }
  };
}

/** Whether a listed object exists now, and no ledger names it. @throws TargetError */
export async function isUnknown(ctx: Context, target: PooledTarget, key: string): Promise<boolean> {
  ctx.stop.check();
  const id = containerOfKey(key);
  const isKnown = async (): Promise<boolean> => {
    const ledger = id === null ? null : await readLedger(ctx.volume, id);
    return ledger !== null &&
      isAmong([...ledger.copies, ...ledger.uploads, ...ledger.old], { target: target.name, key });
  };
  if (await isKnown()) return false;
  // It may have been deleted since the listing, or be between `put` and `copy`.
  const exists = await target.io.stat(key).catch(unlessMissing) !== null;
  return exists && !await isKnown();
}

/** The containers on a target that no ledger names. @throws TargetError */
export async function* unknownObjects(ctx: Context, target: PooledTarget):
AsyncGenerator<ObjectEntry, void, undefined> {
  for await (const entry of target.io.list('c/')) {
    if (await isUnknown(ctx, target, entry.key)) yield entry;
  }
}
