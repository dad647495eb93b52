/**
 * Creates or opens the directories of a `TreeWriter`, and gives them their attributes.
 *
 * Invariants
 *   - a directory is private until its entries are complete, and gets its attributes last
 *   - a second run recognizes the directories that an interrupted one has left unfinished
 */
import type { InodeLine } from '../catalogue/line.js';
import type { Entry } from '../catalogue/snapshot.js';
import {
  hasAttributes, hasOwnerOf, hasPermissionsOf, removeAcls, restoredXattrs, seal, setProject,
} from './attributes.js';
import type { Destination } from './destination.js';
import { unless } from './directory.js';
import { withOwnPosition } from './recovered_pins.js';
import type { Place } from './report.js';
import { Problem } from './report.js';
import type { Item } from './steps.js';
import type { TreeDirectory, TreeFile } from './tree.js';
import { hasUnfinishedMode } from './tree.js';
import type { Level } from './tree_rules.js';

/** @returns null after it has reported why the directory is left out */
export async function enterDirectory(dest: Destination, parent: Level, place: Place,
  { name, inode, role }: Entry & Pick<Item, 'role'>): Promise<Level | null> {
  let directory: TreeDirectory | null = null;
  try {
    const existed = role === 'existing' || !await makeDirectory(dest, parent, name, inode);
    directory = await unless(parent.directory.openDirectory(name), 'ENOTDIR', 'ELOOP');
    if (directory === null) {
      throw new Problem('exists', 'exists and is not a directory; its contents were left out');
    }
    const { dev, ino, mode, uid } = await directory.file.inode();
    const isUnfinished = role !== 'existing' && hasUnfinishedMode(Number(mode)) &&
      [directory.creatorUid, inode.uid].includes(Number(uid));
    const isWanted = role === undefined || role === 'named';
    const isDue = dest.canChange(uid) && (isUnfinished || (dest.correctsAttributes && isWanted));
    if (!isDue && existed && dest.o.isInPlace === true &&
      hasUnfinishedMode(Number(mode)) && Number(ino) !== inode.ino) {
      throw new Problem('exists', `exists with mode 1700, as an unfinished restore of uid ${
        uid}; let that user finish it, move it away, or use --to`);
    }

    const refusal = isDue && existed
      ? await dest.o.whyNotInPlace?.(inode, parent.directory, directory.file, true) : null;
    if (refusal != null) dest.failed(place, refusal);
    const isOurs = isDue && refusal == null;
    if (isOurs) await dest.makeWritable(directory.file, mode);
    if (isOurs && isUnfinished && parent.existed) await removeAcls(directory.file);
    if (isOurs && dest.isScoutfs) {
      await setProject(directory.file, inode, existed ? null : parent.project,
        dest.attempt(place));
    }
    const isModeless = !existed && !isUnfinished && !isOurs && !dest.isScoutfs;
    if (isOurs || isModeless) dest.o.report.counts.directories++;
    else if (isWanted) dest.o.report.counts.unchanged++;
    return { directory, ino: dev === dest.dev ? ino : null, place, isOurs, isModeless, existed,
      project: isOurs ? inode.project : null, parent, pending: new Set(),
      identity: `${dev} ${ino}` };
  } catch (e) {
    await directory?.file.close();
    dest.failed(place, e);
    return null;
  } finally {
    dest.advance();
  }
}

/** @returns false if the name exists @throws Problem */
async function makeDirectory(dest: Destination, { directory }: Level, name: Buffer,
  inode: InodeLine): Promise<boolean> {
  const refusal = await dest.o.whyNotInPlace?.(inode, directory, null, false);
  if (refusal == null) return await directory.makeDirectory(name);

  await using existing = await unless(directory.openEntry(name), 'ENOENT');
  if (existing === null) throw refusal;
  return false;
}

export async function finishDirectory(dest: Destination,
  { directory: { file }, isModeless, existed, place }: Level, inode: InodeLine): Promise<void> {
  const [attempt, { isReplica = false }] = [dest.attempt(place), dest.o];
  if (isModeless) {
    await finishModeless(dest, file, place, inode);
    return;
  }

  // Setting even the same mode or ACL clears the setgid bit if the user is not in the group.
  if (existed && dest.o.userUid !== undefined && await unless(hasAttributes(file,
    { ...await file.inode(), mtimeNs: inode.mtime }, inode, 'portable'), 'EACCES') === true) {
    await attempt('times', file.setTimes(inode.atime, inode.mtime));
    return;
  }
  if (existed) await (isReplica ? dest.removeExtraXattrs(file, place, inode) : removeAcls(file));
  const volume = dest.scope === 'recovery' ? dest.o.volume : undefined;
  const own = volume === undefined ? inode : await withOwnPosition(volume, file, inode);
  await dest.setPosixAttributes(file, own, attempt);
  if (dest.isScoutfs) await seal(file, inode, isReplica, attempt);
}

async function finishModeless(dest: Destination, file: TreeFile, place: Place | null,
  inode: InodeLine): Promise<void> {
  await dest.attempt(place)('times', file.setTimes(inode.atime, inode.mtime));

  const stat = await file.inode();
  const lost: string[] = [];
  if (dest.o.userUid === undefined && !hasOwnerOf(stat, inode)) lost.push('owner');
  if (!hasPermissionsOf(stat, inode)) lost.push('mode');
  if (restoredXattrs(inode, 'portable').size > 0) lost.push('xattrs');
  if (lost.length === 0) return;

  dest.o.report.problem(place, 'attribute',
    `cannot set ${lost.join(', ')}: the destination ignores the permissions of new directories`);
}
