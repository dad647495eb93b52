/**
 * Keeps `scoutfs release` from freeing the only copy of a file on a volume that `scoutfs archive`
 * manages. It judges a file by its record, and for root also by the ledgers and by the objects on
 * the targets (`archiver/commands/release_check.ts`).
 */
import { lstat, readlink } from 'node:fs/promises';
import { effectsOf } from '../../admin/archive/effects.js';
import { NO_TARGETS } from '../../admin/operations/no_targets.js';
import type { ArchiveFile } from '../../api/file.js';
import { openFile } from '../../api/open.js';
import type { Inode, Range } from '../../archiver.js';
import {
  Context, LedgerCache, MountedInode, NOT_INITIALIZED, ROOT_INO, STATE_DIR, inspect,
  openSubtreeVolume, protectionOf, readConflict, readPins, readRecords, recordName, whyNoObject,
  whyPinned,
} from '../../archiver.js';
import type { MountEntry } from '../../env/os/mount_table.js';
import { isScoutfs, mountOf, mountTable } from '../../env/os/mount_table.js';
import { encodePath } from '../../env/os/path_bytes.js';
import { nowMs } from '../../observe/archive/stored.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { printable, shellWord } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { userView } from './ls.js';
import { isRoot, messageOf, withArchive } from './session.js';

/** The caller keeps `file` open, and closes it. */
function inodeOf(file: ArchiveFile): Promise<Inode> {
  return MountedInode.of(file, () => Promise.resolve(file), null);
}

/** Where the volume's root is mounted; `own` may be a bind mount of a subdirectory. */
async function rootOf(own: MountEntry, dev: bigint): Promise<string | null> {
  for (const { dir, minor, source } of mountTable()) {
    if (minor !== own.minor || source !== own.source) continue;
    const stats = await lstat(encodePath(`${dir}/.`), { bigint: true }).catch(() => null);
    if (stats?.dev === dev && stats.ino === ROOT_INO) return dir;
  }
  return null;
}

/** @returns null without a state directory; one that a user has created does not count */
async function stateInoOf(root: string): Promise<bigint | null> {
  try {
    const stats = await lstat(encodePath(`${root}/${STATE_DIR}`), { bigint: true });
    return stats.isDirectory() && stats.uid === 0n ? stats.ino : null;
  } catch (e) {
    if (asScoutfsError(e).errno === 'ENOENT') return null;
    throw e;
  }
}

async function hasNoTargets(root: string, stateIno: bigint): Promise<boolean> {
  await using dir = await openFile(encodePath(root), 'r');
  return (await (await inodeOf(dir)).getXattr(NO_TARGETS))?.toString() === `${stateIno}`;
}

async function whyNoRecord(file: Inode): Promise<string | null> {
  const { record, failure } = await userView(file);
  if (record === null) return 'its current contents have no archive copy';
  const name = recordName(record);
  return failure?.invalid === name || (await readConflict(file))?.kept.includes(name) === true
    ? 'its contents differ from its archive copy' : null;
}

async function hasNoData(file: Inode): Promise<boolean> {
  const { size, onlineBlocks, offlineBlocks } = await file.stat();
  return size === 0 || (onlineBlocks === 0 && offlineBlocks > 0);
}

async function whyUnprotected(ctx: Context, file: Inode, range: Range): Promise<string | null> {
  if (ctx.policy.targets.length === 0) return null;
  const why = await whyNoRecord(file);
  const view = why === null ? await inspect(ctx, file) : null;
  if (view === null) return why;

  const { unusable, failingIn } = await protectionOf(ctx, view, new LedgerCache(ctx));
  return failingIn === undefined ? unusable ?? await whyNoObject(ctx, file, view, range)
    : `container ${failingIn} failed its last read ('scoutfs archive verify' reads it again)`;
}

async function whyNoCopy(args: Args, io: CommandIo, root: string, file: Inode, range: Range):
Promise<string | null> {
  const stateIno = await stateInoOf(root);
  if (stateIno === null || await hasNoData(file)) return null;
  if (!isRoot()) {
    return await hasNoTargets(root, stateIno).catch(() => false) ? null : whyNoRecord(file);
  }
  return withArchive(args, io, (ctx) => whyUnprotected(ctx, file, range),
    { path: root, mode: 'probe' });
}

/** `whyNoCopy` where the volume's root is not mounted, as in a container. */
async function whyNoCopyInSubtree(io: CommandIo, mountPoint: string, file: Inode, range: Range):
Promise<string | null> {
  // The mount can be of a single file.
  await using volume = isRoot() ? await openSubtreeVolume(mountPoint).catch(() => null) : null;
  if (volume === null || await volume.lookUp(ROOT_INO, Buffer.from(STATE_DIR)) === undefined) {
    // Only a record shows that there is an archive: the volume may have another manager.
    return (await readRecords(file)).length === 0 ? null : await whyNoRecord(file);
  }

  await using state = await volume.openPath(STATE_DIR);
  if (state?.posix.type !== 'directory' || state.posix.uid !== 0) return null;
  if (await hasNoData(file)) return null;
  await using ctx = await Context.open(effectsOf(volume, io), { mode: 'probe' });
  return await whyUnprotected(ctx, file, range);
}

/**
 * A later write changes the data version, so the ioctl then fails.
 * @throws EPERM if the volume is managed and the file is pinned, or not known to have a copy
 */
export async function checkHasCopy(args: Args, io: CommandIo, path: string, file: ArchiveFile,
  range: Range): Promise<void> {
  const stats = await file.inode();
  const mount = mountOf(await readlink(`/proc/self/fd/${file.fd}`), mountTable());
  // The ioctl reports these errors.
  if (!stats.isFile() || !isScoutfs(mount)) return;
  const inode = await inodeOf(file);
  const pinned = whyPinned(await readPins(inode), nowMs(io.env.clock));
  if (pinned !== null) throw errnoError('EPERM', `'${printable(path)}': not released: ${pinned}`);
  const root = await rootOf(mount, stats.dev);
  const check = root === null ? whyNoCopyInSubtree(io, mount.dir, inode, range)
    : whyNoCopy(args, io, root, inode, range);
  const why = await check.catch((e: unknown) => (asScoutfsError(e).code === NOT_INITIALIZED ? null
    : `its archive copies cannot be checked (${messageOf(e)})`));
  if (why === null) return;
  throw errnoError('EPERM', `'${printable(path)}': not released: ${printable(why)}; run `
    + `'scoutfs archive copy ${shellWord(path)}' as root first, or use --force if the data is `
    + 'stored elsewhere');
}
