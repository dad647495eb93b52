/**
 * Shares the data device among queued stage requests, and between them and everything else.
 *
 * No process is blocked on a request, so it never overrides `release.stay`. It fills the device up
 * to the high watermark, and then waits. Meanwhile the release pass frees idle files for it.
 *
 * A served file is marked as unread until it is used (`state/stage_requests.ts`). A request can
 * displace only the unread files of older requests. So a request that is larger than the device
 * advances only as its files are used, and one that is forgotten holds up no later one.
 *
 * Invariant: all functions are pure.
 */
import { offlineBytesOf } from '../stage/stage_plan.js';
import { MINUTE_MS } from '../tuning.js';
import type { Space } from '../volume/volume.js';

/** Bounds of the part of the device that requests leave free, for extreme watermarks. */
const SPARE_SHARE_MIN = 1 / 32;
const SPARE_SHARE_MAX = 1 / 4;
/** The part of the device that is freed for a request at once, so that it is read in batches. */
const STEP_SHARE = 1 / 10;
/** One command queues its files over some time, and a script can run a command for each file. */
export const SAME_REQUEST_MS = 10 * MINUTE_MS;

/** Who has made a request, and when. */
export interface Origin {
  uid: number;
  sinceMs: number;
}

export interface Requested extends Origin {
  ino: bigint;
  offlineBytes: number;
  /** When it is wholly online. */
  totalBytes: number;
  isPinned: boolean;
  /** Only `release: never` requests it. */
  isByRule?: boolean;
  /** A file that is `delayed` waits for something other than room, such as a target. */
  state: 'ready' | 'staging' | 'delayed';
}

/** The pending requests that one user has made within `SAME_REQUEST_MS` from `sinceMs`. */
export interface Backlog extends Origin {
  /** The free space that its next files wait for; 0 if none waits. */
  wantedBytes: number;
}

export interface Device extends Space {
  /** `release.high` */
  high: number;
}

/** The free space that a request leaves for writers and readers. */
export function spareBytesOf({ high, totalBytes }: Device): number {
  const share = Math.min(SPARE_SHARE_MAX, Math.max(SPARE_SHARE_MIN, 1 - high));

  // With a fraction, the space that is freed for a file can be too small by a rounding error.
  return Math.round(totalBytes * share);
}

/**
 * The free space that must remain after a file is staged.
 * @param restBytes what all waiting files of its backlog need
 */
export function keptFreeFor(file: Requested, restBytes: number, device: Device): number {
  const spareBytes = spareBytesOf(device);

  // No release could free the spare space again.
  if (file.isByRule === true) return spareBytes;

  // Pins have limits of their own, and such a large file would wait indefinitely.
  if (file.isPinned || file.totalBytes > device.totalBytes - spareBytes) return 0;

  // A small request is served even on a device that stays above the high watermark.
  return restBytes <= device.freeBytes - spareBytes / 2 ? spareBytes / 2 : spareBytes;
}

/** @param files the waiting files of one backlog, in their order */
export function wantedBytesOf(files: readonly Requested[], device: Device): number {
  const [first] = files;
  if (first === undefined) return 0;

  const restBytes = offlineBytesOf(files);
  const stepBytes = Math.min(restBytes, STEP_SHARE * device.totalBytes);
  return keptFreeFor(first, restBytes, device) + Math.max(first.offlineBytes, stepBytes);
}

export function isSameRequest(a: Origin, b: Origin): boolean {
  return a.uid === b.uid && Math.abs(a.sinceMs - b.sinceMs) <= SAME_REQUEST_MS;
}

/**
 * Divides requests into backlogs, the newest first. Each is measured from its oldest request, so
 * that a steady stream of requests does not join a forgotten one.
 */
export function groupRequests<T extends Origin>(all: readonly T[]): (Origin & { members: T[] })[] {
  const groups: (Origin & { members: T[] })[] = [];
  for (const [uid, own] of Map.groupBy(all, (each) => each.uid)) {
    for (const each of own.sort((a, b) => a.sinceMs - b.sinceMs)) {
      const last = groups.at(-1);
      if (last !== undefined && isSameRequest(last, each)) last.members.push(each);
      else groups.push({ uid, sinceMs: each.sinceMs, members: [each] });
    }
  }
  return groups.sort((a, b) => b.sinceMs - a.sinceMs);
}

/** Combines the backlogs of several agents, the newest first. */
export function merged(backlogs: readonly Backlog[]): Backlog[] {
  return groupRequests(backlogs).map(({ uid, sinceMs, members }) =>
    ({ uid, sinceMs, wantedBytes: Math.max(...members.map(({ wantedBytes }) => wantedBytes)) }));
}

/** The backlog for which files are released: the newest that waits. It can displace the most. */
export function claimantOf(backlogs: readonly Backlog[]): Backlog | undefined {
  return backlogs.find(({ wantedBytes }) => wantedBytes > 0);
}

/** Whether an unread file stays online while no process waits for space. */
export function isProtected(file: Origin, backlogs: readonly Backlog[]): boolean {
  const claimant = claimantOf(backlogs);
  if (claimant === undefined) return backlogs.some((backlog) => isSameRequest(file, backlog));
  return isSameRequest(file, claimant) || file.sinceMs >= claimant.sinceMs;
}
