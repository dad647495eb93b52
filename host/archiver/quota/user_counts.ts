/**
 * Counts a user's pins and stage requests from the files, and derives that user's limits.
 */
import { mapAhead } from '../../util/async.js';
import type { Capacity } from '../policy/users.js';
import { usersOf } from '../policy/users.js';
import { despiteLease, isBusy } from '../state/busy.js';
import type { FilePin } from '../state/file_pins.js';
import { pinName, readPin, unexpired } from '../state/file_pins.js';
import { isRequested, requestName } from '../state/stage_requests.js';
import type { Stop } from '../stop.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { InodeBatch } from '../volume/inode_batch.js';
import { unwrittenBytes } from '../volume/unwritten.js';
import type { Inode } from '../volume/volume.js';
import { BLOCK_BYTES } from '../volume/volume.js';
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

export async function spaceOf(file: Inode): Promise<Pick<PinnedFile, 'bytes' | 'isOffline'>> {
  if (file.posix.type === 'directory') return { bytes: 0, isOffline: false };
  const stat = await file.stat().catch((e: unknown) => {
    // A lease must not hide a file from the count.
    if (!isBusy(e)) throw e;
    return null;
  });
  if (stat === null) return { bytes: file.posix.size, isOffline: false };

  // A pin keeps every allocated block, also those that a quota does not charge.
  const { inside, pastEof } = await unwrittenBytes(file, stat.size);
  const dataBytes = (stat.onlineBlocks + stat.offlineBlocks) * BLOCK_BYTES;
  return { bytes: dataBytes + inside + pastEof, isOffline: stat.offlineBlocks > 0 };
}

/** @returns null if the file or directory has no pin of this user */
export async function pinnedFile(ctx: Context, file: Inode, uid: number):
Promise<PinnedFile | null> {
  const { ino, posix } = file;
  const pin = await despiteLease(() => readPin(file, uid));
  if (pin === null) return null;
  const longestMs = usersOf(ctx.policy)?.pinMs ?? Infinity;
  const applies = uid === posix.uid || posix.type === 'directory';
  return { ino, pin, ...await spaceOf(file),
    isUserWritable: posix.uid !== 0 || (posix.mode & 0o022) !== 0,
    holds: posix.nlink > 0 && unexpired([pin], ctx.now()).length > 0 &&
      (uid === 0 || (applies && ctx.now() - pin.since < longestMs)) };
}

/** Leaves out the inodes that cannot be read, which the copy cursor reports. */
async function* visit<T>(ctx: Context, stop: Stop, inos: AsyncIterable<bigint> | bigint[],
  task: (file: Inode) => Promise<T | null>): AsyncGenerator<T> {
  const inodes = new InodeBatch(ctx);
  const results = mapAhead(inos, inodes.parallel, (ino) =>
    inodes.use(ino, task).catch((e: unknown) => {
      if (isFatal(e)) throw e;
      return null;
    }));
  for await (const result of results) {
    stop.check();
    if (result !== null) yield result;
  }
}

export function pinnedFiles(ctx: Context, uid: number, stop: Stop,
  inos: AsyncIterable<bigint> | bigint[] = ctx.volume.search(pinName(uid))):
AsyncIterable<PinnedFile> {
  return visit(ctx, stop, inos, (file) => pinnedFile(ctx, file, uid));
}

export async function hasRequest(file: Inode, uid: number): Promise<boolean> {
  return await despiteLease(() => isRequested(file)) &&
    await file.getXattr(requestName(uid)) !== null;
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
  for await (const isPending of visit(ctx, stop, inos, (file) => hasRequest(file, uid))) {
    if (isPending) usage.requests++;
  }
  return usage;
}
