/**
 * Finds out whether a path leads into a given volume, through any of its mounts.
 *
 * Every mount has its own st_dev, so volumes are compared by fsid. The daemons' records in the run
 * directory have it, and reading them cannot hang. Only a mount without a record is asked: one of
 * the kernel module, or of a daemon with another run directory.
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';
import { openFilesystem } from '../../api/filesystem.js';
import type { MountPoint } from '../../archiver.js';
import { NESTED_ROOT } from '../../env/fuse/nested_root.js';
import type { MountEntry } from '../../env/os/mount_table.js';
import { isHeld, isScoutfs, mountOf, mountTable } from '../../env/os/mount_table.js';
import { decodePath, encodePath, realPath } from '../../env/os/path_bytes.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { listMounts } from '../../env/os/rundir.js';

/** As the kernel's limit. */
const SYMLINKS_MAX = 40;
const NESTED = new RegExp(`^/${NESTED_ROOT}(?:/|$)`);

function orNull<T>(call: () => T): T | null {
  try {
    return call();
  } catch {
    return null;
  }
}

/** The real path of `path` or of its nearest existing ancestor. Dangling symlinks are followed. */
function existingPart(path: string, symlinks = 0): string {
  const real = orNull(() => realPath(path));
  if (real !== null || path === dirname(path)) return real ?? path;
  const target = symlinks === SYMLINKS_MAX ? null
    : orNull(() => decodePath(fs.readlinkSync(encodePath(path), 'buffer')));
  if (target === null) return existingPart(dirname(path), symlinks);
  return existingPart(target.startsWith('/') ? target : `${dirname(path)}/${target}`, symlinks + 1);
}

function recordOf(mount: MountEntry): MountInfo | undefined {
  return listMounts().find(({ connection: c }) => c?.minor === mount.minor && isHeld(c));
}

/** @param path absolute; it need not exist @returns null outside scoutfs, or if the mount fails */
export async function fsidAt(path: string): Promise<bigint | null> {
  const real = existingPart(path);
  const mount = mountOf(real, mountTable());
  if (!isScoutfs(mount)) return null;
  try {
    const recorded = recordOf(mount)?.fsid;
    if (recorded !== undefined) return recorded;
    await using filesystem = await openFilesystem(mount.dir);
    return (await filesystem.stat()).fsid;
  } catch {
    return null;
  }
}

/** The scoutfs mounts that are not known to be of another volume. No mount is accessed. */
export function possibleMountsOf(fsid: bigint): MountPoint[] {
  return mountTable().filter(isScoutfs).flatMap((mount) => {
    const record = recordOf(mount);
    if (record !== undefined && record.fsid !== fsid) return [];
    // Most daemons serve the volume in a subdirectory of their FUSE connection.
    const isNested = record?.connection?.isNested ?? mount.type !== 'scoutfs';
    return [{ dir: mount.dir, root: isNested ? mount.root.replace(NESTED, '/') : mount.root }];
  });
}
