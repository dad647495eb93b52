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
import type { Fields } from '../../observe/archive/stored.js';
import { decodeJson, encodeJson, u64Of } from '../../observe/archive/stored.js';
import { MINUTE_MS } from '../tuning.js';
import type { XattrEdit } from '../volume/change_all.js';
import { editOpen } from '../volume/change_all.js';
import { SAM_FLAGS, STAGE_FAILED, STAGE_REQUESTED, changeFlags, changedFlags, decodeFlags }
  from '../volume/gateway.js';
import type { Row, XattrRow } from '../volume/row.js';
import { xattrRowOf } from '../volume/row.js';
import type { Inode, InodeStat } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import { QUEUED } from './record.js';
import { ON_FILE } from './xattrs.js';

const REQUEST = ON_FILE.request.xattr;

/** An agent of an earlier release has failed the last request, because the file did not fit. */
export const NO_ROOM = ON_FILE.noRoom.xattr;

/** A served file has not been used while its `metaSeq` is the one in this xattr. */
export const UNREAD = ON_FILE.unread.xattr;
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

/** The xattrs that the functions of a row below need. */
export const isRequestXattr = (name: string): boolean =>
  name === SAM_FLAGS || name === QUEUED || name.startsWith(REQUEST);

/** A row for the functions below that need no attributes. */
export const requestRowOf = (file: Inode): Promise<XattrRow> => xattrRowOf(file, isRequestXattr);

export function isRequestedIn(row: XattrRow): boolean {
  return (decodeFlags(row.xattr(SAM_FLAGS)) & STAGE_REQUESTED) !== 0n;
}

/** A malformed value has none. */
function fieldsOf(value: Buffer | null): Fields {
  try {
    return value === null ? {} : decodeJson(value, REQUEST);
  } catch {
    return {};
  }
}

function sinceOf(value: Buffer | null): number | null {
  const { since } = fieldsOf(value);
  return typeof since === 'number' ? since : null;
}

/** @returns null unless `release: never` alone requests the file */
export function ruleRequestIn(row: Row): StageRequest | null {
  const queued = row.xattr(QUEUED);
  if (fieldsOf(queued)['rule'] !== true || isRequestedIn(row)) return null;
  return { uid: 0, since: sinceOf(queued) };
}

function uidsIn(names: readonly string[]): number[] {
  return names.filter((name) => name.startsWith(REQUEST))
    .map((name) => Number(name.slice(REQUEST.length))).filter(Number.isSafeInteger);
}

/** The pending requests for a file. */
export function requestsIn(row: XattrRow): StageRequest[] {
  if (!isRequestedIn(row)) return [];
  const requests = uidsIn(row.names('hidden'))
    .map((uid) => ({ uid, since: sinceOf(row.xattr(requestName(uid))) }));
  return requests.length > 0 ? requests : [{ uid: 0, since: sinceOf(row.xattr(QUEUED)) }];
}

/** The request in whose turn a file is staged. An earlier requester may have a long backlog. */
export function latestRequestIn(row: Row): StageRequest {
  const [latest] = requestsIn(row).sort((a, b) => (b.since ?? 0) - (a.since ?? 0));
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

function unreadFrom(mark: Fields | null, { metaSeq }: InodeStat): Unread | null {
  const { uid, since, seq } = mark ?? {};
  if (typeof uid !== 'number' || typeof since !== 'number') return null;
  return u64Of(seq, UNREAD) === metaSeq ? { uid, sinceMs: since } : null;
}

/** @returns null unless a request has staged the file, and nothing has used it since */
export const unreadIn = (row: Row): Unread | null => unreadFrom(row.json(UNREAD), row.stat);

export async function readUnread(file: Inode): Promise<Unread | null> {
  const mark = await getJson(file, UNREAD);
  return mark && unreadFrom(mark, await file.stat());
}

type Edit = Required<XattrEdit>;

/** `changeFlags` as part of an edit. */
function flagsXattrs(row: XattrRow, set: bigint, clear: bigint): Edit['set'] {
  const value = changedFlags(row.xattr(SAM_FLAGS), set, clear);
  return value === null ? [] : [{ name: SAM_FLAGS, value, create: false }];
}

const sinceXattrs = (names: readonly string[], since: number): Edit['set'] =>
  names.map((name) => ({ name, value: encodeJson({ since }), create: false }));

/** The first half of a request: the user's xattr, in place of those of earlier requests. */
function requesterEdit(row: XattrRow, uid: number, since: number): Edit {
  const stored = uidsIn(row.names('hidden')).map(requestName);
  const hasRootRequest = isRequestedIn(row) && stored.length === 0 && uid !== 0;
  const wanted = (hasRootRequest ? [0, uid] : [uid]).map(requestName);

  // A recent one may belong to a request that is about to set the flag.
  const stale = isRequestedIn(row) ? []
    : stored.filter((name) => since - (sinceOf(row.xattr(name)) ?? 0) > MINUTE_MS);
  const lacking = wanted.filter((name) => stale.includes(name) || !stored.includes(name));
  return { set: sinceXattrs(lacking, since), remove: stale.filter((n) => !wanted.includes(n)) };
}

/** The second half, which makes the file's requests count. */
function pendingXattrs(row: XattrRow, since: number): Edit['set'] {
  const queued = sinceXattrs(row.xattrs.has(QUEUED) ? [] : [QUEUED], since);
  return [...flagsXattrs(row, STAGE_REQUESTED, STAGE_FAILED), ...queued];
}

/** A request as one conditional change. @returns null if there is nothing to change */
export function requestEdit(row: XattrRow, uid: number, since: number): XattrEdit | null {
  const own = requesterEdit(row, uid, since);
  const set = [...own.set, ...pendingXattrs(row, since)];
  return set.length === 0 ? null : { set, remove: own.remove };
}

/** A request with single calls. A withdrawal can clear the flag during the first half. */
export async function addRequest(file: Inode, uid: number, since: number): Promise<void> {
  await editOpen(file, requesterEdit(await requestRowOf(file), uid, since));
  await editOpen(file, { set: pendingXattrs(await requestRowOf(file), since) });
}

/** For a file whose requests have been served, or have failed. */
export async function removeRequests(file: Inode): Promise<void> {
  const names = await file.hiddenXattrNames();
  for (const uid of uidsIn(names)) await file.removeXattr(requestName(uid));
  if (names.includes(NO_ROOM)) await file.removeXattr(NO_ROOM);
}

/** @param uid null for all users @returns the xattrs of that user, and whether they are pending */
function ownRequests(row: XattrRow, uid: number | null): { own: string[]; wasPending: boolean } {
  const isOwn = (each: number): boolean => each === (uid ?? each);
  return { own: uidsIn(row.names('hidden')).filter(isOwn).map(requestName),
    wasPending: requestsIn(row).some((request) => isOwn(request.uid)) };
}

/** Removes these xattrs of a pending request, and the flag with the last one. */
function withdrawalEdit(row: XattrRow, own: readonly string[]): XattrEdit {
  if (own.length < uidsIn(row.names('hidden')).length) return { remove: own };
  return { set: flagsXattrs(row, 0n, STAGE_REQUESTED),
    remove: [...own, QUEUED].filter((name) => row.xattrs.has(name)) };
}

/** A withdrawal as one conditional change. @returns null if the user has not requested the file */
export function withdrawalIn(row: XattrRow, uid: number | null):
{ edit: XattrEdit; wasPending: boolean } | null {
  const { own, wasPending } = ownRequests(row, uid);
  if (!wasPending && own.length === 0) return null;
  return { edit: wasPending ? withdrawalEdit(row, own) : { remove: own }, wasPending };
}

/** A withdrawal with single calls. @returns whether there was such a request */
export async function withdrawRequest(file: Inode, uid: number | null): Promise<boolean> {
  const { own, wasPending } = ownRequests(await requestRowOf(file), uid);
  await editOpen(file, { remove: own });
  if (!wasPending) return false;

  // Other users can add and withdraw their requests between these calls.
  const edit = withdrawalEdit(await requestRowOf(file), []);
  await editOpen(file, edit);
  const mustRestore = edit.set !== undefined && uidsIn(await file.hiddenXattrNames()).length > 0;
  if (mustRestore) await changeFlags(file, STAGE_REQUESTED, 0n);
  return true;
}
