/**
 * The interface of a place that stores archive objects, and its errors.
 *
 * Invariants of every implementation
 *   - an object is visible completely or not at all, and is durable when `put` resolves, unless a
 *     write cache hides its upload (`checkUploaded`)
 *   - `get` delivers exactly the requested number of bytes or throws; it does not vouch for them
 *   - every failure of the target is a TargetError; an error of the caller's stream passes through
 *   - a chunk belongs to its receiver: the sender never changes it afterwards
 *   - messages contain no credentials and no control characters
 *
 * A failed `put` may still have stored the object, for example when only the reply was lost.
 */
import type { TargetIo } from '../../env/archive_io.js';
import { isoDay } from '../../env/calendar.js';
import type { Clock } from '../../env/clock.js';
import type { Random } from '../../env/random.js';
import type { ErrnoName } from '../../observe/errors.js';
import { ScoutfsError, assert } from '../../observe/errors.js';
import type { TapeHealth } from '../../observe/archive/tape_health.js';
import type { Features } from './features.js';

/**
 * down     unreachable, unmounted, timed out or overloaded: retry later
 * missing  the target works, and the object does not exist or is shorter than the range
 * cold     the object must be thawed before it can be read
 * full     out of space or quota; reads and deletes still work
 * refused  wrong keys, permissions or configuration: an administrator must act
 */
export type TargetFailure = 'down' | 'missing' | 'cold' | 'full' | 'refused';

const ERRNOS: Readonly<Record<TargetFailure, ErrnoName>> = {
  down: 'EAGAIN', missing: 'ENOENT', cold: 'ENODATA', full: 'ENOSPC', refused: 'EACCES',
};
const DETAIL_CHARS_MAX = 500;

export class TargetError extends ScoutfsError {
  constructor(readonly kind: TargetFailure, readonly target: string, detail: string) {
    // The detail may quote a server or a program.
    const text = detail.slice(0, DETAIL_CHARS_MAX).replace(/[\p{Cc}\p{Cf}]+/gu, ' ').trim();
    super(`TARGET_${kind.toUpperCase()}`, ERRNOS[kind], { message: `target ${target}: ${text}` });
  }
}

/** Some objects are out of reach for now, for lack of a key or a cartridge. The target works. */
export class UnavailableError extends TargetError {
  constructor(target: string, detail: string) {
    super('refused', target, detail);
  }
}

/** The storage will delete archived objects by itself, the first of them at `atMs`. */
export class ExpiryError extends UnavailableError {
  /** @param unknown the element of the rule that is not understood */
  constructor(target: string, rule: string, readonly atMs: number, unknown?: string) {
    const subject = rule === '' ? "the bucket's lifecycle rule"
      : `the bucket's lifecycle rule "${rule}"`;
    const effect = unknown === undefined ? `deletes archived objects from ${isoDay(atMs)}`
      : `may delete archived objects, because its element ${unknown} is not understood`;
    super(target, `${subject} ${effect}, so its copies permit no release; remove the rule's `
      + `${unknown ?? 'expiration'}, limit it to a prefix outside the target's, or remove the `
      + "target from the policy's 'copies'");
  }
}

/** A network mount does not show an object. Its listing can be older than the object. */
export class UnlistedError extends TargetError {
  constructor(target: string, detail: string) {
    super('missing', target, detail);
  }
}

/** A network mount fails a read with EIO, which it does for outages as well as for media errors. */
export class NetworkReadError extends TargetError {
  constructor(target: string, detail: string) {
    super('down', target, detail);
  }
}

/** The class of a target's error; null for any other error. */
export function failureOf(e: unknown): TargetFailure | null {
  return e instanceof TargetError ? e.kind : null;
}

/** Whether an error concerns access to the target, such as a permission or a download quota. */
export function isRefusal(e: unknown): boolean {
  return failureOf(e) === 'refused' || failureOf(e) === 'full';
}

/** The message without the target's name. */
export function detailOf({ message, target }: TargetError): string {
  return message.slice(`target ${target}: `.length);
}

/** For `.catch`: null if the object is missing; rethrows every other error. */
export function unlessMissing(e: unknown): null {
  if (failureOf(e) !== 'missing') throw e;
  return null;
}

export interface TargetEnv {
  clock: Clock;
  random: Random;
  io: TargetIo;
}

export type Chunks = AsyncIterable<Uint8Array> | Iterable<Uint8Array>;

export interface Range {
  offset: number;
  length: number;
}

/** The bytes that the storage itself has verified against checksums, and has stored. */
export interface Receipt {
  size: number;
  /** In hex. */
  sha256: string;
}

export interface CallOptions {
  /**
   * An idle agent repeats the call all day, and destroys no data because of its result.
   * `withMarker` may then rely on a recent check of the marker.
   */
  isRoutine?: boolean;
}

export interface PutOptions extends CallOptions {
  /** Never use a cold storage class: for catalogue parts and the marker. */
  warm?: boolean;
  /** The approximate size. Required above 64 GiB, where S3 needs larger parts. */
  sizeHint?: number;
  /** A target that buffers much of the stream calls this whenever the upload advances. */
  onProgress?: () => void;
  /** Requests a receipt. It comes before `put` resolves, or never if the target has no evidence. */
  onReceipt?: (receipt: Receipt) => void;
}

export interface ObjectEntry {
  key: string;
  size: number;
}

export interface ObjectStat {
  size: number;
  /** Only a warm object can be read. A thawed object is warm until its restored copy expires. */
  state: 'warm' | 'cold' | 'thawing';
}

/** Selects the retrieval tier. */
export type ThawPurpose = 'read' | 'repair';

/** What an interrupted or still running `put` has left on the target. */
export interface Upload {
  key: string;
  id: string;
}

/**
 * For storage that can keep the data of a deleted object, as a bucket with versioning does. The
 * calls also work if it keeps none. Keys are the stored ones, with `.age`.
 */
export interface Versions {
  /** The objects that have any version with data, also behind a delete marker. Each comes once. */
  list(prefix: string): AsyncIterable<ObjectEntry>;
  /**
   * Deletes an object with all its versions and delete markers. It resolves only after a listing
   * has shown that none remains. @throws LockedError while a version is locked
   */
  erase(key: string): Promise<void>;
}

export interface Target {
  readonly name: string;
  /** Whether objects that are put without `warm` cannot be read back until they are thawed. */
  readonly cold: boolean;
  /** Its `warn` is called if `delete` fails to free the space of a short-lived object. */
  readonly versions?: Versions & { warn?: (text: string) => void };
  /** Stores a stream of any length with bounded memory. If the stream throws, nothing is stored. */
  put(key: string, data: Chunks, options?: PutOptions): Promise<void>;
  /**
   * Stores a small, warm object with the requests that a large one needs, where they differ.
   * @returns a warning if the target ignores those requests
   */
  putAsLarge?(key: string, bytes: Uint8Array): Promise<string | null>;
  /** Tests whether `put` can give receipts. Stores nothing. */
  verifiesChecksums?(): Promise<boolean>;
  /**
   * The whole object, or a range of it. Errors are thrown by the iteration.
   * @param onProgress called while the request waits in a queue that advances
   * @param signal lets a target drop the request from its queue; the read then throws its reason
   */
  get(key: string, range?: Range, onProgress?: () => void, signal?: AbortSignal):
  AsyncIterable<Uint8Array>;
  /** Checks an encrypted catalogue part without a key. @throws missing if it is corrupt */
  checkStored?(key: string): Promise<void>;
  stat(key: string): Promise<ObjectStat>;
  /**
   * For an object that exists. This call and the next can write a temporary file.
   * @throws UnavailableError if the object may be only in a write cache, or its medium is lost
   */
  checkUploaded?(key: string): Promise<void>;
  /** Checks `key` and a sample of containers, catalogue and marker. @throws ExpiryError */
  checkExpiry?(key?: string, onProgress?: () => void): Promise<void>;
  /** The server's reply, if the last `checkExpiry` could not read the lifecycle rules. */
  readonly lifecycleDenial?: string | null;
  /** Whether `checkUploaded` fails for every object. */
  hidesUploads?(): Promise<boolean>;
  /** Whether a read of the object may succeed during an outage; null if no cache is visible. */
  isCached?(key: string): Promise<boolean | null>;
  /**
   * The objects whose keys begin with `prefix`, in no particular order.
   * @param after keys up to this one may be left out
   */
  list(prefix: string, after?: string, options?: CallOptions): AsyncIterable<ObjectEntry>;
  /** Succeeds if the object does not exist. */
  delete(key: string, options?: CallOptions): Promise<void>;
  /** Requests a readable copy of a cold object; may be repeated. Poll `stat` for the result. */
  thaw(key: string, purpose?: ThawPurpose): Promise<void>;
  /** The unfinished uploads whose keys begin with `prefix`. */
  unfinished(prefix: string): AsyncIterable<Upload>;
  /** Discards an unfinished upload. Succeeds if it does not exist. */
  abort(upload: Upload): Promise<void>;
  /** A sort key for reading objects in their physical order; null if the target has none. */
  locate(key: string): Promise<string | null>;
  /** The known positions, by key. Only for a target that announces it. */
  locateAll?(keys: readonly string[]): Promise<Map<string, string>>;
  /** Asks a sequential target what it supports. It does not throw. */
  features?(): Promise<Features>;
  /**
   * Reads an object from its medium, if `get` may use a cache.
   * @returns why it was deliberately not read, or '' @throws missing if it is corrupt
   */
  verifyMedium?(key: string): Promise<string>;
  /** Only for a target that announces it. Null after any failure. */
  health?(): Promise<TapeHealth | null>;
  /** Closes connections and stops programs. Calls in progress, and later ones, fail as `down`. */
  close(): void;
}

const KEY = /^\w[\w.-]*(?:\/\w[\w.-]*)*$/;
const KEY_CHARS_MAX = 200;

/** Keys need no quoting in a path, URL or argument list, and cannot leave the target's root. */
export function isKey(key: string): boolean {
  return key.length <= KEY_CHARS_MAX && KEY.test(key);
}

/** Keys also come from ledgers and catalogues, which may be corrupt. @throws refused */
export function checkKey(target: string, key: string): void {
  if (!isKey(key)) throw new TargetError('refused', target, `invalid key ${JSON.stringify(key)}`);
}

/** A prefix is empty or the beginning of a key. @throws refused */
export function checkPrefix(target: string, prefix: string): void {
  if (!isKey(prefix)) checkKey(target, `${prefix}x`);
}

export function checkRange({ offset, length }: Range): void {
  assert(Number.isSafeInteger(offset) && Number.isSafeInteger(length) && offset >= 0 && length >= 0,
    'a range has a non-negative integer offset and length');
}

/** False also if the target cannot tell. */
export async function isMissingOn(target: Target, key: string): Promise<boolean> {
  return await target.stat(key).then(() => null, failureOf) === 'missing';
}

/** Collects a stream that is known to be small. @throws EFBIG above `bytesMax` */
export async function collect(chunks: Chunks, bytesMax = Infinity): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  let bytes = 0;
  for await (const chunk of chunks) {
    bytes += chunk.length;
    if (bytes > bytesMax) {
      throw new ScoutfsError('TOO_LARGE', 'EFBIG', { message: `more than ${bytesMax} bytes` });
    }
    parts.push(chunk);
  }
  return Buffer.concat(parts, bytes);
}
