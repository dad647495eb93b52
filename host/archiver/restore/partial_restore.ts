/**
 * Compares a directory that a `restore` has created with the deleted one at its path. A user's
 * restore omits the entries of other users, a restore of one file omits all others, and an
 * interrupted one may have been used since.
 *
 * Nothing marks a restored directory. The evidence is a new inode with the path and the exact mtime
 * of a deleted one: the directory itself, or one of its entries.
 *
 * Invariant: an entry is not omitted if the catalogue has had its path since. It was then deleted
 * after the restore.
 */
import { nowMs } from '../../observe/archive/stored.js';
import { joinSorted } from '../../util/join.js';
import type { History, LastState } from '../catalogue/history.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import { recordsOf } from '../catalogue/records.js';
import { RemovedTree } from '../catalogue/removal.js';
import type { Entry, Namespace, SnapshotView } from '../catalogue/snapshot.js';
import { MINUTE_MS } from '../tuning.js';
import { typeOf } from '../volume/file_type.js';
import type { Recovery } from './recovery.js';
import { TEMPORARY_PREFIX, looksUnfinished } from './tree.js';

const CLOCK_SKEW_MS = 5 * MINUTE_MS;
const SETGID_AND_GROUP_WRITE = 0o2020;
const GROUP_OR_OTHER_WRITE = 0o022;
const STICKY = 0o1000;

/** A directory other than the root, with its contents. */
export interface TreeState extends LastState {
  tree: Namespace;
}

/** Its `tree` has only what the user may see of `removal`. */
export interface RemovedState extends TreeState {
  removal: RemovedTree;
}

type MayList = (state: LastState) => Promise<boolean>;

export const inodeOf = ({ entries }: LastState): InodeLine => (entries.at(-1) as Entry).inode;
export const namesAlong = ({ entries }: LastState): Buffer[] => entries.map(({ name }) => name);

const isDirectory = ({ inode }: Entry): boolean => typeOf(inode) === 'directory';
const isBackdated = ({ mtime, crtime }: InodeLine): boolean => mtime < crtime;
const childOf = (state: TreeState, entry: Entry): TreeState =>
  ({ ...state, entries: [...state.entries, entry] });

/**
 * A deleted directory as it was before its removal.
 * @param snapshot of its last part
 * @param onRestricted gets a warning if entries are hidden from the user
 */
export async function removedState({ access, effects: { clock } }: Recovery, history: History,
  snapshot: SnapshotView, { part, root, entries }: LastState,
  onRestricted: (warning: string) => void): Promise<RemovedState> {
  const inodes = entries.map(({ inode }) => inode);
  const tree = await RemovedTree.of(history, snapshot, inodes.map(({ ino }) => ino), nowMs(clock));
  const top = await tree.top(inodes.at(-2)?.ino ?? ROOT_INO, entries.at(-1) as Entry);
  const visible = access?.restrict(tree, snapshot, [snapshot.root ?? [], inodes].flat(),
    onRestricted);
  return { part, root, entries: entries.with(-1, top), tree: visible ?? tree, removal: tree };
}

/** The entries of `own`, each with the inode at its path in `other`, except common directories. */
async function* compare(own: TreeState, other: TreeState, mayList: MayList):
AsyncGenerator<{ state: TreeState; counterpart: InodeLine | undefined }> {
  if (!await mayList(own) || !await mayList(other)) return;

  const scans = [own, other].map((state) => state.tree.children(inodeOf(state).ino));
  for await (const groups of joinSorted(scans, ({ name }) => name.toString('hex'))) {
    const entry = groups[0]?.[0];
    const match = groups[1]?.[0];
    if (entry === undefined) continue;

    if (match !== undefined && isDirectory(entry) && isDirectory(match)) {
      yield* compare(childOf(own, entry), childOf(other, match), mayList);
    } else {
      yield { state: childOf(own, entry), counterpart: match?.inode };
    }
  }
}

/** Whether a file has the size and mtime of a line, or of one of its records. */
function isVersionOf({ mtime, size }: InodeLine, line: InodeLine): boolean {
  if (line.mtime === mtime && line.size === size) return true;
  return recordsOf(line).some((record) => record.mtimeNs === mtime && BigInt(record.size) === size);
}

/** Whether a file equals a version that its path has had up to that position. */
async function isArchivedVersion(history: History, file: LastState, lastPosition: number):
Promise<boolean> {
  const past = await history.lookup(namesAlong(file));
  return past !== null && past.spans
    .filter(({ from }) => (history.parts[from]?.position ?? Infinity) <= lastPosition)
    .map(({ from }) => past.entryAt(from).inode)
    .some((earlier) => isVersionOf(inodeOf(file), earlier));
}

/** Whether an unfinished restore has contents that the deleted directory lacks. */
export async function hasNewContents(history: History, unfinished: TreeState, deleted: TreeState,
  mayList: MayList): Promise<boolean> {
  for await (const { state, counterpart } of compare(unfinished, deleted, mayList)) {
    const { name, inode } = state.entries.at(-1) as Entry;
    if (name.toString().startsWith(TEMPORARY_PREFIX)) continue;
    if (counterpart === undefined || typeOf(inode) !== typeOf(counterpart)) return true;

    // A file can have got an older version. Other types get their name before their mtime.
    const isRestored = typeOf(inode) === 'file'
      ? isVersionOf(inode, counterpart) ||
        await isArchivedVersion(history, state, deleted.part.position)
      : inode.target.equals(counterpart.target);
    if (!isRestored) return true;
  }
  return false;
}

/** Spares most directories a search of the history, which begins at `oldestMs`. */
export async function mayBeUserRestore(state: TreeState, oldestMs: number): Promise<boolean> {
  const top = inodeOf(state);
  if (Number(top.crtime / 1_000_000n) < oldestMs - CLOCK_SKEW_MS) return false;
  if ((top.mode & SETGID_AND_GROUP_WRITE) === SETGID_AND_GROUP_WRITE) return true;
  if (top.uid === 0) return false;
  if (isBackdated(top)) return true;

  for await (const { inode } of state.tree.children(top.ino)) if (isBackdated(inode)) return true;
  return false;
}

/** Whether it has had its path since before the history, which begins at `oldestMs`. */
export function predatesHistory({ entries }: LastState, oldestMs: number): boolean {
  // A rename changes the ctime.
  return entries.every(({ inode }) => Number(inode.ctime / 1_000_000n) < oldestMs - CLOCK_SKEW_MS);
}

/** The last states of the other directories that were deleted at its path, newest first. */
export async function deletedBefore(history: History, state: LastState): Promise<LastState[]> {
  const past = await history.lookup(namesAlong(state));
  if (past === null) return [];

  // A rebuild keeps the crtime, but not the inode number.
  const crtimes = new Set([inodeOf(state).crtime]);
  const states: LastState[] = [];
  for (const { to, directory, ending } of past.spans.toReversed()) {
    const part = history.parts[to - 1];
    if (directory === 0 || part === undefined || part.position >= state.part.position) continue;

    const { inode } = past.entryAt(to - 1);
    if (crtimes.has(inode.crtime)) continue;
    crtimes.add(inode.crtime);
    if (ending !== 'deleted' || looksUnfinished(inode)) continue;

    const [root, ...entries] = past.entriesAt(to - 1);
    states.push({ part, root: root?.inode ?? null, entries });
  }
  return states;
}

/** The inodes that have had a path since its state, outside unfinished restores. */
async function laterInodes(history: History, state: LastState): Promise<InodeLine[]> {
  const past = await history.lookup(namesAlong(state));
  if (past === null) return [];

  return past.spans
    .filter(({ to }) => (history.parts[to - 1]?.position ?? 0) > state.part.position)
    .filter(({ to }) => !past.entriesAt(to - 1).some(({ inode }) => looksUnfinished(inode)))
    .map(({ to }) => past.entryAt(to - 1).inode);
}

/** Whether a directory was deleted, not moved, and then restored in place. */
async function wasRestored(history: History, earlier: TreeState): Promise<boolean> {
  const past = await history.lookup(namesAlong(earlier));
  const last = past?.spans.find(({ to }) => history.parts[to - 1] === earlier.part);
  if (last?.ending !== 'deleted') return false;

  const hasReturned = async (state: LastState): Promise<boolean> => {
    const { mtime, crtime } = inodeOf(state);
    return (await laterInodes(history, state))
      .some((later) => later.mtime === mtime && later.crtime !== crtime && isBackdated(later));
  };
  if (await hasReturned(earlier)) return true;

  for await (const entry of earlier.tree.children(inodeOf(earlier).ino)) {
    if (await hasReturned(childOf(earlier, entry))) return true;
  }
  return false;
}

/** @returns the uid that restored a deleted directory in place, or null */
export async function restoringUid(history: History, earlier: TreeState): Promise<number | null> {
  const [first] = await laterInodes(history, earlier);
  if (first === undefined || first.uid === 0) return null;

  // `user/owner_rules.ts` refuses any other directory, so a program such as tar has made it.
  const { uid, mode } = inodeOf(earlier);
  const isShared = uid === 0 && (mode & STICKY) === 0 && (mode & GROUP_OR_OTHER_WRITE) !== 0;
  if (uid !== first.uid && !isShared) return null;
  return await wasRestored(history, earlier) ? first.uid : null;
}

/** What a later directory lacks of a deleted one. A directory stands for all its contents. */
export async function* omittedEntries(history: History, deleted: TreeState, restored: TreeState,
  mayList: MayList): AsyncGenerator<TreeState> {
  for await (const { state, counterpart } of compare(deleted, restored, mayList)) {
    if (counterpart !== undefined) continue;
    if ((await laterInodes(history, state)).length === 0) yield state;
  }
}
