/**
 * Checks the directory that `scoutfs archive mount` is to mount on.
 *
 * Invariants
 *   - the view is neither in a volume nor above one, so it keeps none from unmounting
 *   - it hides no control socket, without which no volume can be managed
 *   - it hides no file that it needs itself, because it would then wait for its own reply
 */
import * as fs from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { targetPaths } from '../../admin/archive/target_paths.js';
import type { Policy } from '../../archiver.js';
import type { Clock } from '../../env/clock.js';
import { isStale, realMountPoint } from '../../env/fuse/mount.js';
import { isBelow, isScoutfs, mountOf, mountOn, mountTable } from '../../env/os/mount_table.js';
import { decodePath, encodePath, escapePath } from '../../env/os/path_bytes.js';
import { runRoot } from '../../env/os/rundir.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { withTimeout } from '../../util/async.js';
import { shellWord } from '../../util/text.js';

/** No tool takes the type `fuse.scoutfs-history` for a volume. */
export const VIEW_SUBTYPE = 'scoutfs-history';

const RESOLVE_TIMEOUT_MS = 3000;
const ELSEWHERE = 'choose another directory, such as /mnt/history';

function realDirOf(given: string): string {
  try {
    // With a trailing slash, realpath(3) would access the dead mount of an earlier view.
    return realMountPoint(given.replace(/(?<=.)\/+$/s, ''));
  } catch (e) {
    if (asScoutfsError(e).errno !== 'ENOENT') throw e;
    throw errnoError('ENOENT', `${escapePath(given)} does not exist; create it with mkdir`);
  }
}

/** @returns its real path. The dead mount of a killed view is left for `mountFuse` to replace. */
export async function checkMountPoint(given: string): Promise<string> {
  const dir = realDirOf(given);
  const shown = escapePath(dir);
  const table = mountTable();

  const holder = mountOf(dir, table);
  if (isScoutfs(holder)) {
    throw errnoError('EINVAL', `${shown} is in the volume on ${escapePath(holder.dir)}, which `
      + `could not be unmounted any more; ${ELSEWHERE}`);
  }

  const covered = table.find((entry) => isScoutfs(entry) && isBelow(entry.dir, dir));
  if (covered !== undefined) {
    throw errnoError('EINVAL', `a mount on ${shown} would hide the volume on ${
      escapePath(covered.dir)}; ${ELSEWHERE}`);
  }

  const runDir = await fs.realpath(runRoot()).catch(() => runRoot());
  if (isBelow(runDir, dir) || isBelow(dir, runDir)) {
    throw errnoError('EINVAL', `a mount on ${shown} would hide the control sockets in ${
      escapePath(runDir)}; ${ELSEWHERE}`);
  }

  if (mountOn(dir, table)?.type === `fuse.${VIEW_SUBTYPE}`) {
    if (await isStale(dir)) return dir;
    throw errnoError('EBUSY', `${shown} already shows a history; run umount ${shellWord(dir)
    } first, or choose another directory`);
  }

  const stats = await fs.stat(encodePath(dir)).catch(() => null);
  if (stats?.isDirectory() === false) {
    throw errnoError('ENOTDIR', `${shown} is not a directory; ${ELSEWHERE}`);
  }
  return dir;
}

/** A path that is missing or on hung storage is left as it is: another target may still work. */
async function resolved(clock: Clock, path: string): Promise<string> {
  const real = fs.realpath(encodePath(path), 'buffer').then(decodePath, () => null);
  return await withTimeout(clock, RESOLVE_TIMEOUT_MS, real) ?? path;
}

/** @param dir a real path */
export async function checkOutsideTargets(clock: Clock, dir: string, policy: Policy):
Promise<void> {
  const shown = escapePath(dir);
  const checkVisible = (path: string, real: string): void => {
    if (!isBelow(path, dir) && !isBelow(real, dir)) return;
    throw errnoError('EINVAL', `a mount on ${shown} would hide ${escapePath(path)}, which the `
      + `view needs; ${ELSEWHERE}`);
  };

  for (const { name, folder } of policy.targets.filter((spec) => spec.kind === 'folder')) {
    const real = await resolved(clock, folder);
    if (isBelow(dir, real)) {
      throw errnoError('EINVAL', `${shown} is in the directory of target ${name}; ${ELSEWHERE}`);
    }
    checkVisible(folder, real);
  }

  const files = (await targetPaths(policy)).map(({ path }) => path);
  for (const path of [tmpdir(), ...files]) checkVisible(path, await resolved(clock, path));
}
