/**
 * Extends the Object Lock of what the archive needs. A lock is set for two periods, and a pass over
 * the target's listing starts every half period, at one request per object. A needed object is
 * therefore locked for at least one period, if a pass ends before the next is due.
 *
 * Catalogue parts and dumps count once they are listed, although their writer may have died before
 * it confirmed the lock. Between passes, the locks of the new ones are therefore confirmed.
 *
 *   state: arc.locks.TARGET   `Progress`
 *
 * Invariants
 *   - a lock is extended until this target may delete its object, whatever others have deleted
 *   - objects that the volume does not know are neither extended nor deleted
 *   - a restart or a failure repeats at most one batch, and the objects that have failed
 */
import { isOlder } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit, inBatches } from '../../util/async.js';
import { counted } from '../../util/text.js';
import { PART_PREFIX, parsePartKey } from '../catalogue/part.js';
import { StateFiles } from '../catalogue/state.js';
import { plainKey } from '../codec/sealed_catalogue.js';
import { hasGoodCopy } from '../keeper/allotment.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { ValueOf } from '../state/family.js';
import { STATE } from '../state/keys.js';
import type { ObjectId } from '../state/ledger.js';
import { containerOfKey, isRetained, lockOn, readLedger } from '../state/ledger.js';
import { unlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { DUMP_PREFIX } from '../store/dumps.js';
import { MARKER_KEY, README_KEY, checkMarker, formOf } from '../targets/marker.js';
import type { Locks, Original } from '../targets/object_lock.js';
import { unlessLocked } from '../targets/object_lock.js';
import { failureOf, unlessMissing } from '../targets/target.js';
import { HOUR_MS } from '../tuning.js';
import { keptDumps } from './dumps.js';

const PASSES_PER_PERIOD = 2;
/** The requests are small, and take no transfer slot. */
const REQUESTS_PER_SLOT = 4;
/** So many keys fit into the state's xattr. */
const FAILED_MAX = 100;
const CONFIRM_INTERVAL_MS = HOUR_MS;
/** Allows for the server's clock, and for uploads that were running during the last listing. */
const OVERLAP_MS = HOUR_MS;

type Progress = ValueOf<typeof STATE.locks>;

class LockPass {
  private error: string | null = null;
  private hidden = 0;

  constructor(private readonly ctx: Context, private readonly target: PooledTarget,
    private readonly locks: Locks, private readonly files: StateFiles,
    private readonly progress: Progress) {}

  /** @returns why some locks were not extended @throws TargetError */
  async run(): Promise<string | null> {
    const { ctx, locks, progress, progress: { after }, target: { io, name, spec } } = this;
    await checkMarker(io, ctx.archive.id, formOf(spec));
    await locks.checkBucket();
    await this.visit(progress.failed.splice(0).map((key) => ({ key })));
    const originals = after === null ? [] : locks.originals('', after || undefined);
    for await (const batch of inBatches(originals, ctx.tuning.batchFiles / 10)) {
      await this.visit(batch);
      progress.after = batch.at(-1)?.key ?? null;
      await ctx.state.set(STATE.locks.of(name), progress);
    }
    await ctx.state.set(STATE.locks.of(name), { ...progress, after: null });
    if (this.hidden > 0) {
      ctx.log.warn(`target ${name}: delete markers or later versions hide ${
        counted(this.hidden, 'object')}; the originals are used, but check the bucket's lifecycle `
        + 'rules and access log');
    }
    if (after !== null) await this.deleteExpiredParts();
    const count = progress.failed.length + progress.skipped;
    return count === 0 ? null
      : `${counted(count, 'object')}: ${this.error ?? `target ${name}: the next pass retries`}`;
  }

  /** @returns why a lock was not confirmed @throws TargetError */
  async confirmNew(): Promise<string | null> {
    const { ctx, locks, progress, progress: { at, confirmed = 0 }, target } = this;
    const startMs = ctx.now();
    await ctx.checkOwner();
    await checkMarker(target.io, ctx.archive.id, formOf(target.spec));
    await locks.checkBucket();

    // The pass has covered the earlier parts, but no dumps.
    await this.confirmSince(PART_PREFIX, Math.max(at, confirmed), ({ key }) => this.isNeeded(key));

    // A dump that was deleted before the target had `lock` remains behind a delete marker.
    const kept = await keptDumps(ctx, target);
    await this.confirmSince(DUMP_PREFIX, confirmed, (dump) => !dump.isHidden && kept.has(dump.key));
    if (this.error !== null) return `new objects: ${this.error}`;

    await ctx.state.set(STATE.locks.of(target.name), { ...progress, confirmed: startMs });
    return null;
  }

  private async confirmSince(prefix: string, sinceMs: number,
    isKept: (original: Original) => boolean | Promise<boolean>): Promise<void> {
    const { ctx, locks } = this;
    for await (const original of locks.originals(prefix)) {
      ctx.stop.check();
      if (original.storedMs < sinceMs - OVERLAP_MS) continue;
      if (!await isKept(original)) continue;

      await locks.confirm(original).catch(unlessMissing).catch((e: unknown) => {
        if (failureOf(e) !== 'refused') throw e;
        this.error = asScoutfsError(e).message;
      });
    }
  }

  private async visit(batch: readonly { key: string; id?: string; isHidden?: boolean }[]):
  Promise<void> {
    const { ctx, locks, progress, target: { spec } } = this;
    await ctx.checkOwner();
    await forEachLimit(batch, REQUESTS_PER_SLOT * spec.parallel, async ({ key, id, isHidden }) => {
      ctx.stop.check();
      if (!await this.isNeeded(key).catch(unlessFatal(true))) return;
      if (isHidden === true) this.hidden++;
      // The audit reports a missing object.
      await locks.extend(key, id).catch(unlessMissing).catch(async (e: unknown) => {
        ctx.stop.check();
        if (failureOf(e) === null) throw e;
        this.error = asScoutfsError(e).message;
        if (progress.failed.length < FAILED_MAX) {
          progress.failed.push(key);
          return;
        }
        // If the marker fails too, the cause is common to all objects, and the pass waits.
        await locks.extend(MARKER_KEY);
        progress.skipped++;
      });
    });
  }

  private async isNeeded(key: string): Promise<boolean> {
    const { ctx, files, target: { name, sealed } } = this;
    const part = parsePartKey(sealed === null ? key : plainKey(key) ?? '');
    if (part !== null) {
      const entry = await files.part(part.number);
      if (entry?.ids.includes(part.id) === false) return false;
      // The floor rises only when every target has a later base. A repair can drop an entry.
      return (entry !== null && entry.expired !== true) ||
        part.number >= (await files.read()).floor;
    }
    const id = containerOfKey(key);
    if (id === null) return key === MARKER_KEY || key === README_KEY;
    const ledger = await readLedger(ctx.volume, id);
    if (ledger === null) return false;
    const isThis = (o: ObjectId): boolean => o.target === name && o.key === key;
    const copy = ledger.copies.find(isThis);
    if (copy === undefined) return ledger.uploads.some(isThis);
    const attemptMs = lockOn(ledger, copy)?.since;
    if (attemptMs === undefined) return true;
    // `rebuild` renews the `old` mark, and can bring back files that need the replaced object.
    return isRetained(ledger) && (copy.old === null || attemptMs < copy.old.since ||
      !hasGoodCopy(ledger, name));
  }

  /** Expiry has left them, and would return to them only after the next base. */
  private async deleteExpiredParts(): Promise<void> {
    const { ctx, files, target: { io, name } } = this;
    if ((await ctx.catalogue.checkOwner()).tenure.inheritedMs > 0) return;
    const [{ floor }, store] = [await files.read(), await ctx.catalogue.list()];
    for (const { id, number, replicas } of store.parts.filter((part) => part.number < floor)) {
      const entry = await files.part(number);
      if (entry?.expired !== true || !entry.ids.includes(id)) continue;
      let left = replicas.length + store.unreachable.length + entry.ids.length - 1;
      for (const { key, size } of replicas.filter(({ target }) => target.name === name)) {
        await ctx.checkOwner();
        if (await io.delete(key).then(() => null, unlessLocked) !== null) continue;
        ctx.logDeletion(`target ${name}: deleted ${key} (${size} bytes): it has expired, and its `
          + 'lock has ended');
        left--;
      }
      if (left === 0) await files.removePart(number);
    }
  }
}

/** @returns null if nothing is due */
async function dueProgress(ctx: Context, { name, spec }: PooledTarget): Promise<Progress | null> {
  if (spec.kind !== 's3' || spec.lock === undefined) return null;
  // The last term starts a pass after a keeper of 0.4.0, whose uploads may have no lock.
  const terms = JSON.stringify([spec.url, spec.lock, 'confirmed']);
  const last = await ctx.state.get(STATE.locks.of(name));
  const next = { terms, at: ctx.now(), after: '', failed: [], skipped: 0 };
  if (last?.terms !== terms) return next;
  if (last.after !== null) return last;
  if (isOlder(last.at, ctx.now(), spec.lock.periodMs / PASSES_PER_PERIOD)) return next;
  return last.failed.length + last.skipped > 0 ? last : null;
}

/** @returns the result of the pass, if one is due */
async function extendIfDue(ctx: Context, target: PooledTarget): Promise<(string | null)[]> {
  const progress = await dueProgress(ctx, target);
  if (progress === null || target.locks === null) return [];
  await using files = await StateFiles.open(ctx.volume);
  return [await new LockPass(ctx, target, target.locks, files, progress).run()];
}

/** @returns the result of `confirmNew`, if that is due */
async function confirmIfDue(ctx: Context, target: PooledTarget): Promise<(string | null)[]> {
  const { locks, name } = target;
  const progress = await ctx.state.get(STATE.locks.of(name));
  if (locks === null || progress === null) return [];
  const isDue = isOlder(progress.confirmed ?? 0, ctx.now(), CONFIRM_INTERVAL_MS);
  if (!isDue && !locks.needsConfirmation) return [];

  await using files = await StateFiles.open(ctx.volume);
  // It is cleared first, because another upload can fail meanwhile.
  locks.needsConfirmation = false;
  try {
    const error = await new LockPass(ctx, target, locks, files, progress).confirmNew();
    if (error !== null) locks.needsConfirmation = true;
    return [error];
  } catch (e) {
    locks.needsConfirmation = true;
    throw e;
  }
}

/** @returns what has failed; null if no target was due */
export async function extendDueLocks(ctx: Context): Promise<string[] | null> {
  const results = await Promise.allSettled(ctx.targets.all.map(async (target) =>
    [...await extendIfDue(ctx, target), ...await confirmIfDue(ctx, target)]));
  ctx.stop.check();
  const errors = results.flatMap((result) => {
    if (result.status === 'fulfilled') return result.value;
    if (failureOf(result.reason) === null) throw result.reason;
    return asScoutfsError(result.reason).message;
  });
  return errors.length === 0 ? null
    : errors.flatMap((error) => (error === null ? [] : `cannot maintain the locks of ${error}`));
}
