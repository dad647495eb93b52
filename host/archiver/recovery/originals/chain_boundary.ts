/**
 * Finds the deletions that no catalogue part records. A new chain starts with a base, which has no
 * tombstones for what its volume has deleted until then. This compares the trees on both sides.
 *
 * Invariants
 *   - entries are matched by path, because the chains can have different inode numbers
 *   - a name counts only if its directory has a later mtime, so that a user has changed it
 *   - a file that the new base has under another name was moved, and is no deletion
 *   - both trees are in scratch space; memory holds bitmaps of inodes
 */
import { asScoutfsError } from '../../../observe/errors.js';
import { InoBitmap } from '../../catalogue/ino_set.js';
import type { InodeLine } from '../../catalogue/line.js';
import type { ListedPart } from '../../catalogue/part_store.js';
import { recordsOf } from '../../catalogue/records.js';
import type { Entry } from '../../catalogue/snapshot.js';
import { Snapshot } from '../../catalogue/snapshot.js';
import type { Recovery } from '../../restore/recovery.js';
import { SpillTable } from '../../spill/spill_table.js';
import { typeOf } from '../../volume/file_type.js';
import type { Unrecorded } from './recovered_tree.js';
import { msOf } from './rule.js';

const isDirectory = (inode: InodeLine): boolean => typeOf(inode) === 'directory';

/** A file keeps its crtime in another chain, but files that were created together share one. */
function identityOf({ name, inode }: Entry): string {
  return `${inode.crtime}:${recordsOf(inode)[0]?.segments[0]?.sha256 ?? name.toString('hex')}`;
}

async function loadIfUsable(recovery: Recovery, { id }: ListedPart): Promise<Snapshot | null> {
  try {
    return await Snapshot.load(recovery.store,
      { ...recovery.reading, headId: id, warn: recovery.warn });
  } catch (e) {
    if (asScoutfsError(e).code !== 'NO_CATALOGUE') throw e;
    return null;
  }
}

/** The inodes that have lost a name, and the earliest mtime of a directory that had one. */
async function compareNames(before: Snapshot, after: Snapshot):
Promise<{ unlinked: InoBitmap; earliestMs: number }> {
  const unlinked = new InoBitmap();
  const visited = new InoBitmap();
  let earliestMs = Infinity;

  /** @param later null if the directory is gone */
  async function compare(dir: InodeLine, later: InodeLine | null): Promise<void> {
    if (visited.has(dir.ino)) return;
    visited.add(dir.ino);

    const hasChanged = later === null || later.mtime > dir.mtime;
    for await (const { name, inode } of before.children(dir.ino)) {
      if (!hasChanged && !isDirectory(inode)) continue;

      const found = later && await after.lookup([name], later.ino);
      if (found !== null && typeOf(found.inode) === typeOf(inode)) {
        if (isDirectory(inode)) await compare(inode, found.inode);
      } else if (hasChanged) {
        unlinked.add(inode.ino);
        if (later !== null) earliestMs = Math.min(earliestMs, msOf(later.mtime));
        if (isDirectory(inode)) await compare(inode, null);
      }
    }
  }

  if (before.root !== null && after.root !== null) await compare(before.root, after.root);
  return { unlinked, earliestMs };
}

async function withoutMoved(recovery: Recovery, before: Snapshot, after: Snapshot,
  unlinked: InoBitmap): Promise<InoBitmap> {
  // The rows are `IDENTITY INODE`. Those of `after` have no inode number, and so sort first.
  await using table = new SpillTable(recovery.spill);
  for await (const entry of before.placed()) {
    if (!unlinked.has(entry.inode.ino) || isDirectory(entry.inode)) continue;
    await table.add(`${identityOf(entry)} ${entry.inode.ino}`);
  }
  for await (const entry of after.placed()) await table.add(`${identityOf(entry)} `);

  const moved = new InoBitmap();
  let present: string | undefined;
  for await (const [key, ino] of table.scanAs('', (row) => row.split(' '))) {
    if (ino === '') present = key;
    else if (key === present) moved.add(Number(ino));
  }

  const deleted = new InoBitmap();
  for (const ino of unlinked) {
    if (!moved.has(ino)) deleted.add(ino);
  }
  return deleted;
}

/** @param base completes the first base after `end` @returns undefined if there is no evidence */
export async function findUnrecorded(recovery: Recovery, end: ListedPart, base: ListedPart):
Promise<Unrecorded | undefined> {
  await using before = await loadIfUsable(recovery, end);
  await using after = before && await loadIfUsable(recovery, base);
  if (before === null || after?.isWhole !== true) return undefined;

  const { unlinked, earliestMs } = await compareNames(before, after);
  if (unlinked.size === 0) return undefined;

  // If another volume has written `end`, the deletions can be older than that part.
  return { inodes: await withoutMoved(recovery, before, after, unlinked),
    fromMs: Math.min(end.timeMs, earliestMs), untilMs: base.timeMs };
}
