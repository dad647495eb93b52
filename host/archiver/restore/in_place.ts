/**
 * Gives an inode that a repair has kept its attributes and names from the catalogue.
 *
 * Invariants
 *   - it changes no contents, and removes no name
 *   - the catalogue may be older than the inode, and so grant more access. It is used only if its
 *     ctime shows that it is current, if the inode has no attributes of its own, or if the user has
 *     asked to overwrite an outdated one
 */
import type { ArchiveFile } from '../../archive/file.js';
import { typeOf } from '../catalogue/line.js';
import type { Attempt } from './attributes.js';
import { removeAcls, setPosixAttributes } from './attributes.js';
import type { Directory } from './directory.js';
import { unless } from './directory.js';
import type { Existing } from './listed.js';
import type { Place, Report } from './report.js';
import { reasonOf } from './report.js';
import type { Path } from './selection.js';

/** The mode that a repair gives a directory whose inode is lost. */
const INVENTED_MODE = 0o040700;

const placeOf = (path: Path): Place | null => path.reduce<Place | null>((parent, name) =>
  ({ parent, name: name.toString('latin1') }), null);

/** Calls `use` with the directory and the last name of a path. It follows no symlink. */
async function inParent<T>(directory: Directory, [name, ...rest]: Path,
  use: (parent: Directory, name: Buffer) => Promise<T>): Promise<T> {
  if (rest.length === 0) return use(directory, name as Buffer);
  await using next = await directory.openDirectory(name as Buffer);
  return await inParent(next, rest, use);
}

async function update(top: Directory, file: ArchiveFile, { at, kinds, inode, paths }: Existing,
  report: Report): Promise<boolean> {
  const stat = await file.inode();
  const isUsable = kinds.has('attributes')
    ? Number(stat.mode) === INVENTED_MODE && Number(stat.uid) === 0
    : kinds.has('outdated') || stat.ctimeNs === inode.ctime;
  if (Number(stat.ino) !== inode.ino || !isUsable) return false;
  const attempt: Attempt = (what, step) => step.then(() => true, (e: unknown) => {
    report.problem(placeOf(at), 'attribute', `cannot set ${what}: ${reasonOf(e)}`);
    return false;
  });
  if (typeOf(inode) !== 'symlink') await removeAcls(file);
  await setPosixAttributes(file, inode, true, attempt);
  const lacksNames = kinds.has('names') || kinds.has('lost+found');
  if (!lacksNames || typeOf(inode) === 'directory') return !lacksNames;
  for (const path of paths) {
    await attempt('a name', inParent(top, path, async (parent, name) => {
      await using taken = await unless(parent.openEntry(name), 'ENOENT');
      if (taken !== null) return;
      await parent.link(file, name);
      report.counts.hard_links++;
    }));
  }
  return true;
}

/** @returns whether nothing of its losses is left */
export async function restoreInPlace(top: Directory, existing: Existing, report: Report):
Promise<boolean> {
  try {
    await using file = existing.at.length === 0 ? null
      : await inParent(top, existing.at, (parent, name) => parent.openEntry(name));
    return await update(top, file ?? top.file, existing, report);
  } catch (e) {
    report.problem(placeOf(existing.at), 'failed', reasonOf(e));
    return false;
  }
}
