/**
 * The life cycle of a container's objects: upload, confirmation, and marking as bad or old.
 * `ledger.ts` describes the facts that these functions set.
 *
 * Invariants
 *   - an object is in its ledger, durably, before its upload starts
 *   - a copy is recorded only after it was read back with the right SHA-256; on a cold target,
 *     after its size was compared
 */
import { createHash } from 'node:crypto';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import type { StoredCopy } from './container_repack.js';
import type { Context } from './context.js';
import type { Copy, CopyInfo, ObjectId } from './ledger.js';
import {
  REPAIR, createLedgerFile, encodeCopy, ledgerPath, moreName, newContainerId, newContainerKey,
  objectName, wantName,
} from './ledger.js';
import { encodeJson } from './stored.js';
import type { HeldTarget, PooledTarget } from './target_pool.js';
import { startPuts } from './targets/fan_out.js';
import { failureOf } from './targets/target.js';
import type { Inode } from './volume.js';

const MISMATCH = 'ARCHIVE_MISMATCH';

export type Verdict = 'good' | 'bad' | 'unreachable';

/** What the source of an upload reports about its stream. */
export type Written = StoredCopy & Pick<CopyInfo, 'packedFiles'>;

export function mismatch(o: ObjectId, what: string): ScoutfsError {
  return new ScoutfsError(MISMATCH, 'EUCLEAN', { message: `target ${o.target}: ${o.key} ${what}` });
}

/** Whether an error shows that an object is missing or corrupt, as opposed to unreachable. */
export function isBadObject(e: unknown): boolean {
  return failureOf(e) === 'missing' || asScoutfsError(e).code === MISMATCH;
}

export function setFact(ctx: Context, ledger: Inode, name: string, more: object = {}):
Promise<boolean> {
  return ledger.setXattr(name, encodeJson({ since: ctx.now(), ...more }), 'create');
}

/** Creates the ledger of a new container. @returns its ID */
export async function newLedger(ctx: Context): Promise<bigint> {
  for (;;) {
    const id = newContainerId(ctx.now(), ctx.random);
    if (await createLedgerFile(ctx.volume, id)) return id;
  }
}

/** A whole object. The stream throws at its end if size or SHA-256 are wrong. */
export async function* readChecked(target: HeldTarget, key: string, expected: StoredCopy):
AsyncGenerator<Uint8Array, StoredCopy, undefined> {
  const o = { target: target.name, key };
  const hash = createHash('sha256');
  let size = 0;
  for await (const chunk of target.io.get(key)) {
    size += chunk.length;
    if (size > expected.size) break;
    hash.update(chunk);
    yield chunk;
  }
  if (size !== expected.size) throw mismatch(o, 'has the wrong size');
  if (hash.digest('hex') !== expected.sha256) throw mismatch(o, 'has the wrong SHA-256');
  return expected;
}

/** Reads a warm object; compares only the size of a cold one. @returns whether it was read */
export async function checkObject(target: HeldTarget, key: string, expected: StoredCopy,
  cold: boolean): Promise<boolean> {
  if (!cold) {
    try {
      const chunks = readChecked(target, key, expected);
      while ((await chunks.next()).done !== true);
      return true;
    } catch (e) {
      // A lifecycle rule of the bucket can move an object to a cold class.
      if (failureOf(e) !== 'cold') throw e;
    }
  }
  const { size } = await target.io.stat(key);
  if (size !== expected.size) throw mismatch({ target: target.name, key }, 'has the wrong size');
  return false;
}

/** @param hasNoUpload saves the search for unfinished uploads */
export async function deleteObject(target: Pick<PooledTarget, 'io'>, key: string,
  hasNoUpload = false): Promise<void> {
  for await (const upload of hasNoUpload ? [] : target.io.unfinished(key)) {
    if (upload.key === key) await target.io.abort(upload);
  }
  await target.io.delete(key);
}

/** Ends an upload without a copy. @returns false when another agent has decided its outcome */
export async function abandon(ctx: Context, ledger: Inode, o: ObjectId): Promise<boolean> {
  if (!await ledger.removeXattr(objectName('put', o))) return false;
  await setFact(ctx, ledger, objectName('old', o));
  return true;
}

/** Nothing ever needed a failed upload, so its writer deletes it without waiting for `keep`. */
async function discard(ctx: Context, ledger: Inode, target: HeldTarget, key: string):
Promise<void> {
  const o = { target: target.name, key };
  const deleted = await deleteObject(target, key).then(() => true, () => false);
  if (deleted) await ledger.removeXattr(objectName('put', o));
  else await abandon(ctx, ledger, o);
}

/**
 * Writes one stream to several targets under a new key, and records the confirmed copies.
 * @param source returns the size, SHA-256 and gaps of what it has yielded
 * @returns the targets with a confirmed copy. In an agent, stalled ones may follow later.
 * @throws what the source throws
 */
export async function upload(ctx: Context, ledger: Inode, id: bigint,
  targets: readonly HeldTarget[], source: AsyncGenerator<Uint8Array, Written>,
  sizeHint: number): Promise<HeldTarget[]> {
  const key = newContainerKey(id, ctx.random);
  for (const { name } of targets) {
    await setFact(ctx, ledger, objectName('put', { target: name, key }));
  }
  await ctx.volume.sync();
  let stored = null as Written | null;
  async function* chunks(): AsyncGenerator<Uint8Array> {
    stored = yield* source;
  }
  const watches = ctx.targets.skips.transfers ? targets.map((target) => target.watch) : [];
  const puts = await startPuts(targets.map((t) => t.io), key, chunks(), { sizeHint }, watches)
    .catch(async (e: unknown) => {
      for (const target of targets) await discard(ctx, ledger, target, key);
      throw e;
    });
  const confirmed = new Set<HeldTarget>();
  const running = new Set(targets);
  let check = (): void => undefined;
  const ends = targets.map(async (target, i) => {
    try {
      if (await confirm(ctx, id, target, key, puts[i] as Promise<void>, stored)) {
        confirmed.add(target);
      }
    } finally {
      running.delete(target);
      check();
    }
  });
  const ended = Promise.allSettled(ends);
  const isRestStalled = new Promise<void>((resolve) => {
    check = () => {
      if (confirmed.size > 0 && [...running].every(({ watch }) => watch.isStalled)) resolve();
    };
    for (const watch of watches) watch.onChange(check);
  });
  await (watches.length === 0 ? ended : Promise.race([ended, isRestStalled]));
  for (const [i, target] of targets.entries()) {
    if (running.has(target)) target.retain(ends[i] as Promise<void>);
  }
  if (running.size > 0) ctx.targets.leave(id, ended);
  else await Promise.all(ends);
  return targets.filter((target) => confirmed.has(target));
}

/** Waits for one target's upload, checks it and records the outcome. @returns whether it counts */
async function confirm(ctx: Context, id: bigint, target: HeldTarget, key: string,
  put: Promise<void>, stored: Written | null): Promise<boolean> {
  const o = { target: target.name, key };
  let copy: Written | null = null;
  try {
    await put;
    if (stored === null) throw mismatch(o, 'is incomplete');
    await checkObject(target, key, stored, target.io.cold);
    target.succeeded('write');
    copy = stored;
  } catch (e) {
    if (!ctx.stop.stopped) target.failed('write', e);
  }
  // The caller may have closed the ledger by now.
  await using ledger = await ctx.volume.openPath(ledgerPath(id));
  if (ledger === null) return false;
  if (copy === null) await discard(ctx, ledger, target, key);
  if (copy === null || !await ledger.removeXattr(objectName('put', o))) return false;
  const now = ctx.now();
  await ledger.setXattr(objectName('copy', o),
    encodeCopy({ ...copy, cold: target.io.cold, written: now, verified: now }), 'create');
  return true;
}

/** Requests that the keeper give each of these targets the members that belong there. */
export async function requestRepair(ctx: Context, id: bigint, targets: readonly string[]):
Promise<void> {
  await using ledger = await ctx.volume.openPath(ledgerPath(id));
  if (ledger === null) return;
  for (const name of targets) {
    await setFact(ctx, ledger, wantName(name));
    await setFact(ctx, ledger, moreName(name));
  }
  await setFact(ctx, ledger, REPAIR);
}

/** Marks the copies of a target that a new one has replaced. They stay readable until deleted. */
export async function retire(ctx: Context, ledger: Inode, copies: readonly Copy[]): Promise<void> {
  for (const copy of copies) await setFact(ctx, ledger, objectName('old', copy));
}

export async function markBad(ctx: Context, id: bigint, copy: Copy, why: unknown): Promise<void> {
  await using ledger = await ctx.volume.openPath(ledgerPath(id));
  if (ledger === null || await ledger.getXattr(objectName('copy', copy)) === null) return;
  const reason = asScoutfsError(why).message;
  if (await setFact(ctx, ledger, objectName('bad', copy), { reason })) {
    ctx.stats.counters.badCopies++;
    ctx.log.error(`bad copy: ${reason}`);
  }
  await setFact(ctx, ledger, REPAIR);
}

/** Asks a target whether it has a copy with its size, and marks the copy if it has not. */
export async function probeCopy(ctx: Context, id: bigint, copy: Copy): Promise<Verdict> {
  const target = ctx.targets.find(copy.target);
  if (target?.isWorthTrying('read') !== true) return 'unreachable';
  try {
    const { size } = await target.io.stat(copy.key);
    if (size !== copy.size) throw mismatch(copy, 'has the wrong size');
    return 'good';
  } catch (e) {
    ctx.stop.check();
    if (isBadObject(e)) {
      await markBad(ctx, id, copy, e);
      return 'bad';
    }
    if (failureOf(e) === null) throw e;
    target.failed('read', e);
    return 'unreachable';
  }
}

/** Changes what a ledger states about a copy, unless the copy was removed meanwhile. */
export async function updateCopy(ctx: Context, id: bigint, copy: Copy, changes: Partial<CopyInfo>):
Promise<void> {
  await using ledger = await ctx.volume.openPath(ledgerPath(id));
  await ledger?.setXattr(objectName('copy', copy), encodeCopy({ ...copy, ...changes }), 'replace');
}
