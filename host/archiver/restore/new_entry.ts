/**
 * Creates a file, a symlink, a special file or a hard link, also in place of an existing entry.
 *
 * Invariants
 *   - a regular file gets its name only after its contents and POSIX attributes are complete
 *   - an existing entry is replaced atomically, and never a directory
 */
import { timestampOf } from '../../api/file.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { InodeLine } from '../catalogue/line.js';
import { typeOf } from '../volume/file_type.js';
import { clearRetention, removeAcls, seal, setProject } from './attributes.js';
import type { Destination } from './destination.js';
import { unless } from './directory.js';
import type { Place } from './report.js';
import { Problem, reasonOf } from './report.js';
import type { TreeDirectory, TreeFile } from './tree.js';
import { LINK_UNSUPPORTED, openAt, temporaryName } from './tree.js';
import type { Level, LinkSource } from './tree_rules.js';
import { FillAgain } from './tree_rules.js';
import type { Leaf } from './versions.js';

/** A further name of an inode needs a copy of its own. */
class CannotLink extends Error {}

export async function makeOrReplace(dest: Destination, level: Level, place: Place, leaf: Leaf,
  replace: boolean): Promise<TreeFile> {
  if (leaf.refusal?.kind === 'exempt' && !replace) {
    dest.o.holdings.recovery.exempt?.count(leaf.newest.ino);
  }
  if (leaf.refusal !== null) throw leaf.refusal;
  return await install(level, leaf, replace, (name) => make(dest, level, place, name, leaf));
}

/** @returns null if the name needs a copy of its own */
export async function linkOrReplace(dest: Destination, level: Level, leaf: Leaf, source: LinkSource,
  replace: boolean): Promise<TreeFile | null> {
  try {
    return await install(level, leaf, replace,
      (name) => link(dest, level.directory, name, leaf.inode, source));
  } catch (e) {
    if (e instanceof CannotLink) return null;
    throw e;
  }
}

/** @param create makes the entry under the name that it gets, which may be a temporary one */
async function install({ directory }: Level, leaf: Leaf, replace: boolean,
  create: (name: Buffer) => Promise<TreeFile>): Promise<TreeFile> {
  const { name } = leaf;
  if (replace && leaf.awaitsTarget) {
    throw new Problem('exists', 'not replaced by an older version while the target with the '
      + 'newest one is unreachable; use --to for another destination');
  }
  const first = replace ? temporaryName(name) : name;
  if (replace) await directory.unlink(first);
  const file = await create(first);
  try {
    if (replace) await directory.rename(first, directory, name);
    return file;
  } catch (e) {
    await file.close();
    throw e;
  } finally {
    // rename(2) also leaves it if both names belong to one inode.
    if (replace) await directory.unlink(first);
  }
}

async function make(dest: Destination, level: Level, place: Place, name: Buffer, leaf: Leaf):
Promise<TreeFile> {
  const { inode } = leaf;
  const attempt = dest.attempt(place);
  const setAttributes = async (file: TreeFile): Promise<void> => {
    if (level.existed && typeOf(inode) !== 'symlink') await removeAcls(file);
    await dest.setPosixAttributes(file, inode, attempt);
  };
  if (typeOf(inode) === 'file') {
    let isReleased = false as boolean;
    const makeFile = (isRetry: boolean): Promise<TreeFile> =>
      level.directory.makeFile(name, async (file) => {
        if (dest.isScoutfs) await setProject(file, inode, level.project, attempt);
        isReleased = await (level.fill ?? dest.o.fill)(file, leaf, place, isRetry);
        await setAttributes(file);

        // After a kill, only this shows which removed inode the file stands for.
        if (dest.isScoutfs && dest.o.isRepair === true) {
          await attempt('crtime', file.setAttributes({ crtime: timestampOf(inode.crtime) }));
        }
      });
    const file = await makeFile(false).catch((e: unknown) => {
      if (!(e instanceof FillAgain)) throw e;
      return makeFile(true);
    });
    if (isReleased) dest.o.report.counts.released++;
    return file;
  }
  const node = await level.directory.makeNode(name, inode).catch((e: unknown) => {
    if (!['EPERM', 'EOPNOTSUPP', 'ENOSYS'].includes(asScoutfsError(e).errno)) throw e;
    const what = typeOf(inode) === 'symlink' ? 'a symlink' : 'a special file';
    throw new Problem('failed', `cannot create ${what} in the destination: ${reasonOf(e)}`);
  });
  await setAttributes(node);
  return node;
}

async function link(dest: Destination, directory: TreeDirectory, name: Buffer, inode: InodeLine,
  source: LinkSource): Promise<TreeFile> {
  const names = source.names.map((each) => Buffer.from(each, 'latin1'));
  const file = await openAt(dest.top, names);
  try {
    if ((await file.inode()).ino !== BigInt(source.ino)) {
      // FAT and many FUSE daemons have no stable inode numbers.
      if (!dest.isScoutfs) throw new CannotLink();
      throw new Problem('failed', 'its first name was replaced by another process');
    }
    if (inode.retention && dest.isScoutfs) {
      await using readable = await file.reopen();
      await clearRetention(readable);
    }
    const unsupported = dest.isScoutfs ? [] : LINK_UNSUPPORTED;
    if (await unless(directory.link(file, name), ...unsupported) === null) throw new CannotLink();
    return file;
  } catch (e) {
    await file.close();
    throw e;
  }
}

/** Each new name moves ctime, so this follows each of them. */
export async function finish(dest: Destination, file: TreeFile, place: Place, inode: InodeLine):
Promise<void> {
  const withTimes = dest.o.isReplica === true || dest.o.isRepair === true;
  if (!dest.isScoutfs || typeOf(inode) !== 'file' || !(withTimes || inode.retention)) return;
  await using readable = file.mode === 'path' ? await file.reopen() : null;
  // Only a replica loses a flag that its line lacks.
  const mayClear = inode.retention || dest.o.isReplica === true;
  if (readable !== null && mayClear) await clearRetention(readable);
  await seal(readable ?? file, inode, withTimes, dest.attempt(place));
}
