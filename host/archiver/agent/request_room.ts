/**
 * Shares the data device among queued stage requests, and between them and everything else.
 *
 * No process is blocked on a request, so it never overrides `release.stay`. It fills the device up
 * to the high watermark, and then waits. Meanwhile the release pass frees idle files for it.
 *
 * A served file is marked as unread until it is used (`state/stage_requests.ts`). A request cannot
 * displace the files that were staged after it was made. So a request that is larger than the
 * device advances only as its files are used, and one that is forgotten holds up no later one.
 *
 * Invariant: all functions are pure.
 */
import { groupBy } from '../../util/async.js';
import type { Unread } from '../state/stage_requests.js';
import { MINUTE_MS } from '../tuning.js';
import type { Space } from '../volume/volume.js';

/** Bounds of the part of the device that requests leave free, for extreme watermarks. */
const SPARE_SHARE_MIN = 1 / 32;
const SPARE_SHARE_MAX = 1 / 4;
/** The part of the device that is freed for a request at once, so that it is read in batches. */
const STEP_SHARE = 1 / 10;
/** One command queues its files over some time, and a script can run a command for each file. */
export const SAME_REQUEST_MS = 10 * MINUTE_MS;

/** A requested file that has found no room. */
export interface Waiting {
  ino: bigint;
  offlineBytes: number;
  /** When it is wholly online. */
  totalBytes: number;
  isPinned: boolean;
}

/** The pending requests of one user. */
export interface Backlog {
  uid: number;
  /** When the oldest was made. */
  sinceMs: number;
  /** The free space that its next files wait for; 0 if none waits. */
  wantedBytes: number;
}

export interface Device extends Space {
  /** `release.high` */
  high: number;
}

/** The free space that a request leaves for writers and readers. */
export function spareBytesOf({ high, totalBytes }: Device): number {
  return totalBytes * Math.min(SPARE_SHARE_MAX, Math.max(SPARE_SHARE_MIN, 1 - high));
}

/**
 * The free space that must remain after a file is staged.
 * @param restBytes what all waiting files of its user need
 */
export function keptFreeFor(file: Waiting, restBytes: number, device: Device): number {
  const spareBytes = spareBytesOf(device);

  // Pins have limits of their own, and such a large file would wait indefinitely.
  if (file.isPinned || file.totalBytes > device.totalBytes - spareBytes) return 0;

  // A small request is served even on a device that stays above the high watermark.
  return restBytes <= device.freeBytes - spareBytes / 2 ? spareBytes / 2 : spareBytes;
}

export const offlineBytesOf = (files: readonly Waiting[]): number =>
  files.reduce((sum, { offlineBytes }) => sum + offlineBytes, 0);

/** @param files the waiting files of one user, oldest first */
export function wantedBytesOf(files: readonly Waiting[], device: Device): number {
  const [first] = files;
  if (first === undefined) return 0;

  const restBytes = offlineBytesOf(files);
  const stepBytes = Math.min(restBytes, STEP_SHARE * device.totalBytes);
  return keptFreeFor(first, restBytes, device) + Math.max(first.offlineBytes, stepBytes);
}

/** Combines the backlogs of several agents. @returns one for each user, the newest first */
export function merged(backlogs: readonly Backlog[]): Backlog[] {
  return [...groupBy(backlogs, ({ uid }) => uid)].map(([uid, own]) => ({
    uid,
    sinceMs: Math.min(...own.map(({ sinceMs }) => sinceMs)),
    wantedBytes: Math.max(...own.map(({ wantedBytes }) => wantedBytes)),
  })).sort((a, b) => b.sinceMs - a.sinceMs);
}

/** The backlog for which files are released: the newest that waits. It can displace the most. */
export function claimantOf(backlogs: readonly Backlog[]): Backlog | undefined {
  return backlogs.find(({ wantedBytes }) => wantedBytes > 0);
}

export function belongsTo(file: Unread, { uid, sinceMs }: Backlog): boolean {
  return file.uid === uid && file.atMs >= sinceMs - SAME_REQUEST_MS;
}

/** Whether an unread file stays online while no process waits for space. */
export function isProtected(file: Unread, backlogs: readonly Backlog[]): boolean {
  const claimant = claimantOf(backlogs);
  if (claimant === undefined) return backlogs.some((backlog) => belongsTo(file, backlog));
  return belongsTo(file, claimant) || file.atMs >= claimant.sinceMs;
}
