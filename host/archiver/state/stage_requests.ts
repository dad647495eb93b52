/**
 * Which users have requested the stage of a file: one searchable xattr `arc.request.UID` each,
 * beside the gateway's flag. A flag without such an xattr counts as root's request. The agent's
 * own request for `release: never` has no flag, only `rule` in the xattr `queued`.
 *
 * Invariants
 *   - the xattrs count only while the flag is set: agents of earlier releases leave them behind
 *   - a request writes its xattr before the flag, and a withdrawal lists the xattrs again after it
 *     has cleared the flag, so that it does not lose another user's concurrent request
 */
import { encodeJson, u64Of } from '../../observe/archive/stored.js';
import { isFatal } from '../stop.js';
import { MINUTE_MS } from '../tuning.js';
import { SAM_FLAGS, STAGE_FAILED, STAGE_REQUESTED, changeFlags, readFlags }
  from '../volume/gateway.js';
import { InodeSnapshot } from '../volume/inode_snapshot.js';
import type { Inode } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import { QUEUED } from './record.js';
import { ON_FILE } from './xattrs.js';

const REQUEST = ON_FILE.request.xattr;

/** An agent of an earlier release has failed the last request, because the file did not fit. */
export const NO_ROOM = ON_FILE.noRoom.xattr;

/** A served file has not been used while its `metaSeq` is the one in this xattr. */
const UNREAD = ON_FILE.unread.xattr;
/** A commit can come between reading that number and storing it. */
const MARK_ATTEMPTS = 3;

export interface Unread {
  /** Who has requested the file, and when. */
  uid: number;
  sinceMs: number;
}

export interface StageRequest {
  uid: number;
  /** null until an agent has seen a request of the gateway */
  since: number | null;
}

export const requestName = (uid: number): string => `${REQUEST}${uid}`;

export async function isRequested(file: Inode): Promise<boolean> {
  return (await readFlags(file) & STAGE_REQUESTED) !== 0n;
}

/** @returns null unless `release: never` alone requests the file */
export async function ruleRequestOf(file: Inode): Promise<StageRequest | null> {
  const { rule, since } = await fieldsOf(file, QUEUED);
  if (rule !== true || await isRequested(file)) return null;
  return { uid: 0, since: typeof since === 'number' ? since : null };
}

function uidsIn(names: readonly string[]): number[] {
  return names.filter((name) => name.startsWith(REQUEST))
    .map((name) => Number(name.slice(REQUEST.length))).filter(Number.isSafeInteger);
}

async function storedUids(file: Inode): Promise<number[]> {
  return uidsIn(await file.hiddenXattrNames());
}

async function fieldsOf(file: Inode, name: string): Promise<Record<string, unknown>> {
  return await getJson(file, name).catch((e: unknown) => {
    if (isFatal(e)) throw e;
    return null;
  }) ?? {};
}

async function sinceOf(file: Inode, name: string): Promise<number | null> {
  const { since } = await fieldsOf(file, name);
  return typeof since === 'number' ? since : null;
}

/** The pending requests for a file. */
export async function requestsOf(file: Inode): Promise<StageRequest[]> {
  if (!await isRequested(file)) return [];
  const requests: StageRequest[] = [];
  for (const uid of await storedUids(file)) {
    requests.push({ uid, since: await sinceOf(file, requestName(uid)) });
  }
  return requests.length > 0 ? requests : [{ uid: 0, since: await sinceOf(file, QUEUED) }];
}

/** The request in whose turn a file is staged. An earlier requester may have a long backlog. */
export async function latestRequest(file: Inode): Promise<StageRequest> {
  const [latest] = (await requestsOf(file)).sort((a, b) => (b.since ?? 0) - (a.since ?? 0));
  return latest ?? { uid: 0, since: null };
}

/** A change of the file in a later transaction ends the mark. */
export async function markUnread(file: Inode, { uid, sinceMs }: Unread): Promise<void> {
  let stored = -1n;
  for (let attempt = 0; attempt < MARK_ATTEMPTS; attempt++) {
    const { metaSeq } = await file.stat();
    if (metaSeq === stored) return;
    await file.setXattr(UNREAD, encodeJson({ uid, since: sinceMs, seq: metaSeq }));
    stored = metaSeq;
  }
}

/** @returns null unless a request has staged the file, and nothing has used it since */
export async function readUnread(file: Inode): Promise<Unread | null> {
  const { uid, since, seq } = await getJson(file, UNREAD) ?? {};
  if (typeof uid !== 'number' || typeof since !== 'number') return null;
  return u64Of(seq, UNREAD) === (await file.stat()).metaSeq ? { uid, sinceMs: since } : null;
}

export async function addRequest(file: Inode, uid: number, since: number): Promise<void> {
  const [uids, value] = [await storedUids(file), encodeJson({ since })];
  if (!await isRequested(file)) {
    for (const name of uids.map(requestName)) {
      // A recent one may belong to a request that is about to set the flag.
      if (since - (await sinceOf(file, name) ?? 0) > MINUTE_MS) await file.removeXattr(name);
    }
  } else if (uids.length === 0) {
    await file.setXattr(requestName(0), value, 'create');
  }
  await file.setXattr(requestName(uid), value, 'create');
  await changeFlags(file, STAGE_REQUESTED, STAGE_FAILED);
  await file.setXattr(QUEUED, value, 'create');
}

/** For a file whose requests have been served, or have failed. */
export async function removeRequests(file: Inode): Promise<void> {
  const names = await file.hiddenXattrNames();
  for (const uid of uidsIn(names)) await file.removeXattr(requestName(uid));
  if (names.includes(NO_ROOM)) await file.removeXattr(NO_ROOM);
}

/**
 * Changes nothing in a file that the user has not requested.
 * @param uid null for all users
 * @returns whether there was such a request
 */
export async function withdrawRequest(file: Inode, uid: number | null): Promise<boolean> {
  const wasPending = (await requestsOf(file)).some((each) => each.uid === (uid ?? each.uid));
  const uids = await storedUids(file);
  const own = uids.filter((each) => each === (uid ?? each)).map(requestName);
  if (wasPending && own.length === uids.length && file instanceof InodeSnapshot) {
    // One transaction, because a repeated task would take the flag alone for root's request.
    const flags = Buffer.from(String(await readFlags(file) & ~STAGE_REQUESTED));
    await file.changeXattrs(new Map([[SAM_FLAGS, flags]]), [...own, QUEUED]);
  } else {
    for (const name of own) await file.removeXattr(name);
    if (!wasPending || (await storedUids(file)).length > 0) return wasPending;
    await changeFlags(file, 0n, STAGE_REQUESTED);
    await file.removeXattr(QUEUED);
  }
  if ((await storedUids(file)).length > 0) await changeFlags(file, STAGE_REQUESTED, 0n);
  return true;
}
