/**
 * Gives an inode that a repair has kept its attributes and names from the catalogue.
 *
 * Invariants
 *   - it changes no contents, and removes no name
 *   - it changes only the inode that listed.ts has examined
 */
import { restoreConflict } from '../store/mender.js';
import { typeOf } from '../volume/file_type.js';
import type { Volume } from '../volume/volume.js';
import type { Attempt } from './attributes.js';
import { removeAcls, setPosixAttributes } from './attributes.js';
import { unless } from './directory.js';
import type { Existing } from './listed.js';
import { PinOwners, withOwnPosition } from './recovered_pins.js';
import type { Report } from './report.js';
import { placeOf, reasonOf } from './report.js';
import type { Path } from './selection.js';
import type { TreeDirectory, TreeFile } from './tree.js';
import { inParent, openAt } from './tree.js';

async function update(volume: Volume, top: TreeDirectory, file: TreeFile,
  { at, kinds, inode, paths, isMisplaced }: Existing, report: Report): Promise<boolean> {
  if (Number((await file.inode()).ino) !== inode.ino) return false;
  const attempt: Attempt = (what, step) => step.then(() => true, (e: unknown) => {
    report.problem(placeOf(at), 'attribute', `cannot set ${what}: ${reasonOf(e)}`);
    return false;
  });
  if (!isMisplaced && typeOf(inode) !== 'symlink') await removeAcls(file);
  if (!isMisplaced) {
    await new PinOwners(volume).noteLines(inode);
    await setPosixAttributes(file, await withOwnPosition(volume, file, inode), 'recovery', attempt);
  }
  if (!isMisplaced && kinds.has('xattrs') && typeOf(inode) === 'file') {
    await using own = await volume.open(BigInt(inode.ino));
    if (own !== null) await attempt('its conflict', restoreConflict(own, inode));
  }

  const lacksNames = kinds.has('names') || kinds.has('lost+found');
  if (!lacksNames) return true;
  if (typeOf(inode) === 'directory') return false;
  for (const path of paths) {
    await attempt('a name', inParent(top, path, async (parent, name) => {
      await using taken = await unless(parent.openEntry(name), 'ENOENT');
      if (taken !== null) return;
      await parent.link(file, name);
      report.counts.hard_links++;
    }));
  }
  return !isMisplaced;
}

/** @returns whether nothing of its losses is left */
export async function restoreInPlace(volume: Volume, top: TreeDirectory, existing: Existing,
  report: Report): Promise<boolean> {
  try {
    await using file = existing.at.length === 0 ? null : await openAt(top, existing.at);
    return await update(volume, top, file ?? top.file, existing, report);
  } catch (e) {
    report.problem(placeOf(existing.at), 'failed', reasonOf(e));
    return false;
  }
}

/** Gives a restored file its later name. It replaces nothing. */
export async function moveRestored(top: TreeDirectory, from: Path, to: Path, report: Report):
Promise<void> {
  await inParent(top, from, async (parent, name) => {
    await using file = await unless(parent.openEntry(name), 'ENOENT');
    if (file === null) return;
    await inParent(top, to, (target, newName) => target.link(file, newName));
    await parent.unlink(name);
  }).catch((e: unknown) => {
    report.problem(placeOf(from), 'attribute', `cannot set its later name: ${reasonOf(e)}`);
  });
}
