/**
 * The life cycle of a container's objects: upload, confirmation, and marking as bad or old.
 * `state/ledger.ts` describes the facts that these functions set.
 *
 * Invariants
 *   - an object is in its ledger, durably, before its upload starts
 *   - a copy is recorded only after it was read back with the bytes that its SHA-256 was computed
 *     from, or its target has given a receipt for that SHA-256; at least after its size was
 *     compared on a cold target, and on a program whose checksums the policy trusts
 *   - only `readChecked`, `readRange` and `readUnknown` return a container's bytes, and they
 *     return those of the tar file on a target of any form
 */
import type { GmacCheck, Pipeline } from '../../env/pipeline.js';
import { recycle } from '../../env/pipeline.js';
import { encodeJson, isOlder } from '../../observe/archive/stored.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { isUndecodable } from '../codec/undecodable.js';
import type { Encoded } from '../codec/container_codec.js';
import type { StoredCopy } from '../format/container_repack.js';
import type { TargetSpec } from '../policy/policy.js';
import type { HeldTarget, PooledTarget } from '../pool/target_pool.js';
import { requestAudit } from '../state/audit_requests.js';
import type { Copy, CopyInfo, Encoding, ObjectId } from '../state/ledger.js';
import {
  REPAIR, createLedgerFile, encodeCopy, isReadable, ledgerPath, moreName, newContainerId,
  newContainerKey, objectName, openForChange, storedOf, wantName,
} from '../state/ledger.js';
import { startPuts } from '../targets/fan_out.js';
import { ListedNotFoundError } from '../targets/s3_errors.js';
import type { Range, Receipt, Target } from '../targets/target.js';
import {
  ExpiryError, NetworkReadError, TargetError, UnavailableError, UnlistedError, detailOf, failureOf,
} from '../targets/target.js';
import { MINUTE_MS } from '../tuning.js';
import type { Inode } from '../volume/volume.js';
import { isInConfirmSample } from './sampling.js';
import type { Store } from './store.js';
import type { Uploaded } from './upload_waits.js';
import { followUploads } from './upload_waits.js';

const MISMATCH = 'ARCHIVE_MISMATCH';
/** How old the listing of a network mount can be. rclone's default is 5 minutes, and NFS's 1. */
export const LISTING_AGE_MS_MAX = 10 * MINUTE_MS;

export type Health = 'good' | 'bad' | 'unreachable';

/** What the source of an upload reports about its stream. */
export type Written = StoredCopy & Pick<CopyInfo, 'packedFiles'> & { gmacCheck?: GmacCheck };

type Expected = Pick<CopyInfo, 'size' | 'sha256' | 'encoding'>;

export function mismatch(o: ObjectId, what: string): ScoutfsError {
  return new ScoutfsError(MISMATCH, 'EUCLEAN', { message: `target ${o.target}: ${o.key} ${what}` });
}

export function isMismatch(e: unknown): boolean {
  return asScoutfsError(e).code === MISMATCH;
}

/** Whether an error shows that an object is missing or corrupt, as opposed to unreachable. */
export function isBadObject(e: unknown): boolean {
  return failureOf(e) === 'missing' || isMismatch(e);
}

/**
 * The error of a request for a copy. An absence that a stale listing explains is no loss. An I/O
 * error is one once it has made the copy bad (`unreadable.ts`), so that readers stop waiting.
 */
export function copyErrorOf(ctx: Pick<Store, 'now'>, copy: Copy, e: unknown): unknown {
  if (e instanceof NetworkReadError && copy.failing !== undefined && !isReadable(copy)) {
    return new TargetError('missing', e.target, detailOf(e));
  }

  if (!(e instanceof UnlistedError) || isOlder(copy.written, ctx.now(), LISTING_AGE_MS_MAX)) {
    return e;
  }
  return new UnavailableError(e.target,
    `${detailOf(e)}; the object is new, and the mount's directory cache may not have it yet`);
}

export function setFact(ctx: Store, ledger: Inode, name: string, more: object = {}):
Promise<boolean> {
  return ledger.setXattr(name, encodeJson({ since: ctx.now(), ...more }), 'create');
}

/** Creates the ledger of a new container. @returns its ID */
export async function newLedger(ctx: Store): Promise<bigint> {
  for (;;) {
    const id = newContainerId(ctx.now(), ctx.random);
    if (await createLedgerFile(ctx.volume, id)) return id;
  }
}

/**
 * @param gmacCheck replaces the comparison of the SHA-256. It shows that the target has the bytes
 * that were hashed; if a faulty CPU has miscalculated their SHA-256, `verify` finds that later.
 */
async function* compared(pipeline: Pipeline, o: ObjectId, chunks: AsyncIterable<Uint8Array>,
  expected: { size: number; sha256: string }, gmacCheck?: GmacCheck):
AsyncGenerator<Uint8Array, void> {
  const hash = gmacCheck?.() ?? pipeline.hash(expected.size);
  let size = 0;
  for await (const chunk of chunks) {
    size += chunk.length;
    if (size > expected.size) break;
    hash.update(chunk);
    yield chunk;
    await hash.ready();
  }
  if (size !== expected.size) throw mismatch(o, 'has the wrong size');

  // Other bytes than those that were hashed have another SHA-256, so one message serves both.
  const digest = await hash.digest();
  const isSame = typeof digest === 'boolean' ? digest : digest === expected.sha256;
  if (!isSame) throw mismatch(o, 'has the wrong SHA-256');
}

async function* decoding<T>(o: ObjectId, chunks: AsyncGenerator<Uint8Array, T>):
AsyncGenerator<Uint8Array, T> {
  try {
    return yield* chunks;
  } catch (e) {
    throw isUndecodable(e) ? mismatch(o, `is corrupt: ${e.message}`) : e;
  }
}

/** A whole tar file. The stream throws at its end if size or SHA-256 are wrong. */
export async function* readChecked({ name, io, codec, pipeline }: HeldTarget, key: string,
  expected: StoredCopy & Expected): AsyncGenerator<Uint8Array, StoredCopy, undefined> {
  const o = { target: name, key };
  yield* compared(pipeline, o,
    codec === null ? io.get(key) : decoding(o, codec.decode(io.get(key), expected.encoding)),
    expected);
  return expected;
}

/** A range of a tar file, with one request. The caller checks the bytes. */
export function readRange({ io, codec }: HeldTarget, copy: Copy, range: Range):
AsyncIterable<Uint8Array> {
  return codec === null ? io.get(copy.key, range)
    : decoding(copy, codec.read(io, copy.key, copy.encoding, range));
}

/** The tar file of an object that no ledger describes. @returns how it is encoded */
export async function* readUnknown({ name, io, codec }: HeldTarget, key: string):
AsyncGenerator<Uint8Array, Encoding | undefined> {
  if (codec !== null) return yield* decoding({ target: name, key }, codec.decode(io.get(key)));
  yield* io.get(key);
  return undefined;
}

/**
 * Reads an object; compares only the size of a cold one, or with `sizeOnly`. Needs no key.
 * @param onChunk can end the read by throwing
 * @returns whether it was read
 */
export async function checkObject(target: HeldTarget, key: string, expected: Expected,
  sizeOnly: boolean, gmacCheck?: GmacCheck, onChunk?: () => void): Promise<boolean> {
  const [o, stored] = [{ target: target.name, key }, storedOf(expected)];
  if (!sizeOnly) {
    try {
      const chunks = compared(target.pipeline, o, target.io.get(key), stored, gmacCheck);
      for await (const chunk of chunks) {
        recycle(chunk);
        onChunk?.();
      }
      return true;
    } catch (e) {
      // A lifecycle rule of the bucket can move an object to a cold class.
      if (failureOf(e) !== 'cold') throw e;
    }
  }
  if ((await target.io.stat(key)).size !== stored.size) throw mismatch(o, 'has the wrong size');
  return false;
}

/** @throws UnavailableError unless this node has a key for the copy */
export async function checkKeyFor({ codec }: Pick<PooledTarget, 'codec'>, copy: Expected):
Promise<void> {
  await codec?.checkKeyFor(copy.encoding);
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
export async function abandon(ctx: Store, ledger: Inode, o: ObjectId, started?: number):
Promise<boolean> {
  if (!await ledger.removeXattr(objectName('put', o))) return false;
  await setFact(ctx, ledger, objectName('old', o), { started });
  return true;
}

/** Nothing ever needed a failed upload, so its writer deletes it without waiting for `keep`. */
async function discard(ctx: Store, ledger: Inode, target: HeldTarget, key: string):
Promise<void> {
  const o = { target: target.name, key };
  const deleted = await deleteObject(target, key).then(() => true, () => false);
  if (!deleted) {
    await abandon(ctx, ledger, o);
  } else if (!await ledger.removeXattr(objectName('put', o))) {
    // A purge has cancelled it, and reports it for as long as this entry exists.
    await ledger.removeXattr(objectName('old', o));
  }
}

/** A purge can cancel an upload before its object arrives, with the purged data. */
async function discardUnlessKnown(ledger: Inode | null, target: HeldTarget, key: string):
Promise<void> {
  if (await ledger?.getXattr(objectName('copy', { target: target.name, key })) != null) return;
  // The audit reports an object that stays.
  const deleted = await deleteObject(target, key).then(() => true, () => false);
  if (deleted) await ledger?.removeXattr(objectName('old', { target: target.name, key }));
}

export function noChecksumsText({ name, cold }: Target): string {
  return `target ${name}: the server does not confirm SHA-256 checksums, so ${cold
    ? 'only the size of a new object is compared'
    : 'every new object is downloaded, which the provider may bill'}; upgrade the server, or set `
    + "'confirm: read'";
}

/** The targets for which `noChecksumsText` was logged, and that have given no receipt since. */
const withoutReceipts = new WeakSet<TargetSpec>();

/** One target's side of an upload. */
class Put {
  encoded: Encoded | undefined;
  private receipt: Receipt | null = null;

  constructor(readonly target: HeldTarget, private readonly spec: TargetSpec,
    readonly key: string) {}

  /** Stores what it is given in the target's form, and under this side's key. */
  get io(): Target {
    const { io, codec } = this.target;
    const onReceipt = (receipt: Receipt): void => { this.receipt = receipt; };
    // A cold object cannot be read back, so a receipt is the only check of its bytes.
    const { confirm = io.cold ? 'checksum' : 'read' } = this.spec;
    return { ...io, put: (_, data, options) =>
      io.put(this.key, codec === null ? data : this.noting(codec.encode(data, options?.sizeHint)),
        { ...options, ...confirm === 'checksum' && { onReceipt } }) };
  }

  /** A program gives no receipt. With `confirm: checksum`, its exit status replaces one. */
  get isTrusted(): boolean {
    return this.spec.kind === 'command' && this.spec.confirm === 'checksum';
  }

  /** @throws if the target's receipt is for other bytes */
  needsReadBack({ log }: Store, expected: Expected): boolean {
    const { spec, key, receipt } = this;
    // A run chooses its own sample.
    if (this.isTrusted) return this.target.sent !== undefined || isInConfirmSample(spec, key);
    if (receipt === null) {
      if (spec.confirm !== 'checksum') return true;
      if (!withoutReceipts.has(spec)) log.warn(noChecksumsText(this.target.io));
      withoutReceipts.add(spec);
      return true;
    }
    withoutReceipts.delete(spec);
    const [o, { size, sha256 }] = [{ target: spec.name, key }, storedOf(expected)];
    if (receipt.size !== size) throw mismatch(o, 'has the wrong size');
    if (receipt.sha256 !== sha256) throw mismatch(o, 'has the wrong SHA-256');
    return isInConfirmSample(spec, key);
  }

  private async *noting(stored: AsyncGenerator<Uint8Array, Encoded>): AsyncGenerator<Uint8Array> {
    this.encoded = yield* stored;
  }
}

/**
 * Writes one stream to several targets under a new key, and records the confirmed copies.
 * @param source returns the size, SHA-256 and gaps of what it has yielded
 * @throws what the source throws
 */
export async function upload(ctx: Store, ledger: Inode, id: bigint,
  targets: readonly HeldTarget[], source: AsyncGenerator<Uint8Array, Written>,
  sizeHint: number, putFields: { purge?: true } = {}): Promise<Uploaded> {
  const plainKey = newContainerKey(id, ctx.random);
  // Recovery takes objects with the same key for the same bytes, and encoded ones differ.
  const sides = targets.map((target) => new Put(target, ctx.targets.get(target.name).spec,
    target.codec === null ? plainKey : newContainerKey(id, ctx.random) + target.codec.suffix));
  for (const { target, key } of sides) {
    await setFact(ctx, ledger, objectName('put', { target: target.name, key }), putFields);
  }
  await ctx.volume.sync();
  let stored = null as Written | null;
  async function* chunks(): AsyncGenerator<Uint8Array> {
    stored = yield* source;
  }
  const watches = ctx.targets.skips.transfers ? targets.map((target) => target.watch) : [];
  const puts = await startPuts(sides.map((s) => s.io), plainKey, chunks(), { sizeHint }, watches)
    .catch(async (e: unknown) => {
      for (const { target, key } of sides) await discard(ctx, ledger, target, key);
      throw e;
    });
  const outcomes = sides.map((side, i) => confirm(ctx, id, side, puts[i] as Promise<void>, stored));
  return followUploads(ctx.targets, id, targets, puts, outcomes);
}

/** Waits for one target's upload, checks it and records the outcome. @returns whether it counts */
async function confirm(ctx: Store, id: bigint, side: Put, put: Promise<void>,
  stored: Written | null): Promise<boolean> {
  const { target, key } = side;
  const o = { target: target.name, key };
  let copy: (Written & Expected) | null = null;
  try {
    await put;
    if (stored === null || (target.codec !== null && side.encoded === undefined)) {
      throw mismatch(o, 'is incomplete');
    }
    // A source that is itself a copy has the encoding of its own target.
    const expected = { ...stored, encoding: side.encoded?.encoding };
    const { gmacCheck } = side.encoded ?? stored;
    const readBack = (held: HeldTarget): Promise<boolean> =>
      checkObject(held, key, expected, held.io.cold, gmacCheck);
    const check = (): Promise<unknown> => target.readBacks?.run(readBack, key) ?? readBack(target);
    await Promise.all([side.needsReadBack(ctx, expected) ? check() : null,
      side.isTrusted ? checkObject(target, key, expected, true) : null]);
    target.succeeded('write');
    copy = expected;
  } catch (e) {
    if (!ctx.stop.stopped) target.failed('write', e);
  }
  // The caller may have closed the ledger by now.
  await using ledger = await ctx.volume.openPath(ledgerPath(id));
  if (ledger !== null && copy === null) {
    await discard(ctx, ledger, target, key);
    return false;
  }
  if (copy === null || ledger === null || !await ledger.removeXattr(objectName('put', o))) {
    await discardUnlessKnown(ledger, target, key);
    return false;
  }
  const now = ctx.now();
  await ledger.setXattr(objectName('copy', o),
    encodeCopy({ ...copy, cold: target.io.cold, written: now, verified: now, failing: undefined }),
    'create');
  return true;
}

/** Requests that the keeper give each of these targets the members that belong there. */
export async function requestRepair(ctx: Store, id: bigint, targets: readonly string[]):
Promise<void> {
  await using ledger = await openForChange(ctx.volume, id);
  if (ledger === null) return;
  for (const name of targets) {
    await setFact(ctx, ledger, wantName(name));
    await setFact(ctx, ledger, moreName(name));
  }
  await setFact(ctx, ledger, REPAIR);
}

/** Marks the copies of a target that a new one has replaced. They stay readable until deleted. */
export async function retire(ctx: Store, ledger: Inode, copies: readonly Copy[]): Promise<void> {
  for (const copy of copies) await setFact(ctx, ledger, objectName('old', copy));
}

export async function markBad(ctx: Store, id: bigint, copy: Copy, why: unknown): Promise<void> {
  await using ledger = await openForChange(ctx.volume, id);
  if (ledger === null || await ledger.getXattr(objectName('copy', copy)) === null) return;
  const reason = asScoutfsError(why).message;
  if (await setFact(ctx, ledger, objectName('bad', copy), { reason })) {
    ctx.stats.counters.badCopies++;
    ctx.log.error(`bad copy: ${reason}`);
    if (failureOf(why) === 'missing') await requestAudit(ctx.volume, copy.target);
    // It may have had earlier versions that its replacement lacks.
    if (copy.old !== null) await setFact(ctx, ledger, moreName(copy.target));
  }
  await setFact(ctx, ledger, REPAIR);
  // The probe before a release finds a missing object again after a crash, but no wrong bytes.
  if (isReadable(copy) && failureOf(why) !== 'missing') await ctx.volume.sync();
}

/** The copy then permits no release, and the healer reads it again (`unreadable.ts`). */
export async function markFailing(ctx: Store, id: bigint, copy: Copy): Promise<void> {
  await updateCopy(ctx, id, copy, { failing: ctx.now() });
  await requestRepair(ctx, id, []);
  await ctx.volume.sync();
}

interface ProbeOptions {
  /** False accepts a copy that this node cannot decrypt. */
  needsKey?: boolean;
  marksBad?: boolean;
  /** By default, those of the stored policy. */
  targets?: Store['targets'];
  /** Other data will be given up for the copy, so its storage must not be going to delete it. */
  mustLast?: boolean;
  /**
   * Called if it expires, is listed but not found, or is new and missing on a network mount. It is
   * then `unreachable`.
   */
  onDoubt?: (reason: string) => void;
}

/** So many objects in a row more likely show a fault of the target. */
export const STREAK_MAX = 16;

/** Counts a listed object that is not found. @returns false if the key service may be down */
export function countNotFound(target: PooledTarget): boolean {
  target.failedObjects++;
  return target.failedObjects <= STREAK_MAX;
}

/**
 * Asks a target whether it has a copy with its size, and marks the copy if it has not. A copy that
 * this node cannot decrypt is unreachable, and so is one whose last read has failed.
 */
export async function probeCopy(ctx: Store, id: bigint, copy: Copy,
  { marksBad = true, targets = ctx.targets, mustLast = false, needsKey = true, onDoubt }:
  ProbeOptions = {}): Promise<Health> {
  const target = targets.find(copy.target);
  if (target?.isWorthTrying('read') !== true) return 'unreachable';
  try {
    const { size } = await target.io.stat(copy.key);
    if (size !== storedOf(copy).size) throw mismatch(copy, 'has the wrong size');
    if (needsKey) await checkKeyFor(target, copy);
    if (mustLast) await target.checkExpiry(copy.key);
    return copy.failing === undefined ? 'good' : 'unreachable';
  } catch (thrown) {
    ctx.stop.check();
    const e = copyErrorOf(ctx, copy, thrown);
    if (isBadObject(e)) {
      if (marksBad) await markBad(ctx, id, copy, e);
      return 'bad';
    }
    if (thrown instanceof UnlistedError) onDoubt?.(`${copy.target} does not show its new copy yet`);
    if (thrown instanceof ExpiryError) onDoubt?.(thrown.message);
    if (failureOf(e) === null) throw e;
    target.failed('read', e);

    if (e instanceof ListedNotFoundError && await target.probe('read')) {
      onDoubt?.(e.message);
      const isNew = copy.failing === undefined && copy.old === null;
      if (marksBad && isNew && countNotFound(target)) await markFailing(ctx, id, copy);
    }
    return 'unreachable';
  }
}

/**
 * For a good copy that is to replace other data. One that may be only in a write cache is
 * unreachable: it can be read, but is lost with the cache.
 */
export async function probeUpload(ctx: Store, copy: Copy): Promise<Health> {
  const target = ctx.targets.get(copy.target);
  try {
    await target.checkUploaded(copy.key);
    return 'good';
  } catch (e) {
    ctx.stop.check();
    if (failureOf(e) === null) throw e;
    // The first check writes to the target, whose reads may work although that fails.
    target.failed('read', new UnavailableError(target.name, detailOf(e as TargetError)));
    return 'unreachable';
  }
}

/** Those of `copies` that are readable, and that their targets show now. */
export async function confirmedCopies(ctx: Store, id: bigint, copies: readonly Copy[],
  options?: ProbeOptions): Promise<Copy[]> {
  const confirmed: Copy[] = [];
  for (const copy of copies.filter(isReadable)) {
    if (await probeCopy(ctx, id, copy, options) === 'good') confirmed.push(copy);
  }
  return confirmed;
}

/** Changes what a ledger states about a copy, unless the copy was removed meanwhile. */
export async function updateCopy(ctx: Store, id: bigint, copy: Copy, changes: Partial<CopyInfo>):
Promise<void> {
  await using ledger = await openForChange(ctx.volume, id);
  await ledger?.setXattr(objectName('copy', copy), encodeCopy({ ...copy, ...changes }), 'replace');
}
