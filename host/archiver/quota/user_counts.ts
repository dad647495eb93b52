/**
 * Counts a user's pins and stage requests from the files, and derives that user's limits.
 */
import type { Capacity } from '../policy/users.js';
import { usersOf } from '../policy/users.js';
import { despiteLease, isBusy } from '../state/busy.js';
import type { FilePin } from '../state/file_pins.js';
import { PIN_REVOKED, pinIn, pinName, unexpired } from '../state/file_pins.js';
import { isRequestedIn, requestName } from '../state/stage_requests.js';
import type { Stop } from '../stop.js';
import { ignoreUnlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { SAM_FLAGS } from '../volume/gateway.js';
import { NO_STAT, Row } from '../volume/row.js';
import { mapRows, withOpen } from '../volume/row_pages.js';
import { hidesUnwritten, unwrittenIn } from '../volume/unwritten.js';
import type { Inode } from '../volume/volume.js';
import { BLOCK_BYTES, dataBytesOf } from '../volume/volume.js';
import type { Usage } from './user_usage.js';
import { NO_USAGE } from './user_usage.js';

export interface UserLimits extends Usage {
  /** For the pins of all users but root. */
  totalBytes: number;
}

export async function limitsOf(ctx: Context, uid: number): Promise<UserLimits> {
  const [{ totalBytes }, users] = [await ctx.volume.space(), usersOf(ctx.policy)];
  if (uid === 0) {
    return { files: Infinity, bytes: totalBytes, requests: Infinity, totalBytes: Infinity };
  }
  const bytesOf = (c: Capacity): number =>
    Math.min(totalBytes, 'bytes' in c ? c.bytes : Math.floor(c.fraction * totalBytes));
  return users === null ? { ...NO_USAGE, totalBytes: 0 } : { files: users.pinFiles,
    bytes: bytesOf(users.pinLimit), requests: users.queueFiles,
    totalBytes: bytesOf(users.pinTotal) };
}

export interface PinnedFile {
  ino: bigint;
  pin: FilePin;
  /** False once it has expired, or the file has another owner. */
  holds: boolean;
  /** What the file needs now when it is online. */
  bytes: number;
  isOffline: boolean;
  /** A user other than root owns it, or its mode or ACL may let one write to it. */
  isUserWritable: boolean;
}

/** Reads the rows for the functions below. `usageRowOf` fills those that have `needsOpen`. */
export const USAGE_ROWS = { batchOnly: true, extents: hidesUnwritten };

/** Unlike `rowOf`, it works under a lease, which must not hide a file from the count. */
export async function usageRowOf(file: Inode, uid: number): Promise<Row> {
  const { ino, posix } = file;
  const xattrs: Row['xattrs'] = new Map();
  for (const name of [pinName(uid), PIN_REVOKED, SAM_FLAGS, requestName(uid)]) {
    const value = await despiteLease(() => file.getXattr(name));
    if (value !== null) xattrs.set(name, { value, hidden: true });
  }

  const stat = posix.type !== 'file' ? null : await file.stat().catch((e: unknown) => {
    if (!isBusy(e)) throw e;
    return null;
  });
  const estimate = { ...NO_STAT, onlineBlocks: posix.size / BLOCK_BYTES };
  const row = new Row(ino, false, { posix, xattrs, stat: stat ?? estimate });
  if (stat !== null) row.extents = await file.extents();
  return row;
}

export function spaceIn(row: Row): Pick<PinnedFile, 'bytes' | 'isOffline'> {
  if (row.posix.type === 'directory') return { bytes: 0, isOffline: false };

  // A pin keeps every allocated block, also those that a quota does not charge.
  const { inside, pastEof } = unwrittenIn(row);
  return { bytes: dataBytesOf(row.stat) + inside + pastEof, isOffline: row.stat.offlineBlocks > 0 };
}

/** @returns null if the file or directory has no pin of this user */
export function pinnedIn(ctx: Context, row: Row, uid: number): PinnedFile | null {
  const pin = pinIn(row, uid);
  if (pin === null) return null;

  const { ino, posix } = row;
  const longestMs = usersOf(ctx.policy)?.pinMs ?? Infinity;
  const applies = uid === posix.uid || posix.type === 'directory';
  return { ino, pin, ...spaceIn(row),
    isUserWritable: posix.uid !== 0 || (posix.mode & 0o022) !== 0,
    holds: posix.nlink > 0 && unexpired([pin], ctx.now()).length > 0 &&
      (uid === 0 || (applies && ctx.now() - pin.since < longestMs)) };
}

/** Leaves out the inodes that cannot be read, which the copy cursor reports. */
async function* visit<T>(ctx: Context, uid: number, stop: Stop,
  inos: AsyncIterable<bigint> | bigint[], judge: (row: Row) => T | null): AsyncGenerator<T> {
  const results = mapRows(ctx, inos, USAGE_ROWS, async (read) => {
    const row = !read.needsOpen ? read.row : await withOpen(ctx.volume, read.ino,
      (file) => usageRowOf(file, uid)).catch(ignoreUnlessFatal);
    return row ? judge(row) : null;
  });
  for await (const result of results) {
    stop.check();
    if (result !== null) yield result;
  }
}

export function pinnedFiles(ctx: Context, uid: number, stop: Stop,
  inos: AsyncIterable<bigint> | bigint[] = ctx.volume.search(pinName(uid))):
AsyncIterable<PinnedFile> {
  return visit(ctx, uid, stop, inos, (row) => pinnedIn(ctx, row, uid));
}

export function hasRequest(row: Row, uid: number): boolean {
  return isRequestedIn(row) && row.xattrs.has(requestName(uid));
}

/** Root's requests have no limit, and are not counted. */
export async function countUsage(ctx: Context, uid: number, stop: Stop): Promise<Usage> {
  const usage = { ...NO_USAGE };
  for await (const { holds, bytes } of pinnedFiles(ctx, uid, stop)) {
    if (!holds) continue;
    usage.files++;
    usage.bytes += bytes;
  }
  const inos = uid === 0 ? [] : ctx.volume.search(requestName(uid));
  for await (const isPending of visit(ctx, uid, stop, inos, (row) => hasRequest(row, uid))) {
    if (isPending) usage.requests++;
  }
  return usage;
}
