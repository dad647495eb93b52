/**
 * `mount -o remount,...`: changes the flags of an existing mount, mainly `ro` and `rw`.
 *
 * The kernel enforces the change: it rejects `ro` while files are open for writing, and afterwards
 * fails writes with EROFS. The daemon stays in its cluster. Remounting read-only also commits.
 * mount(8) passes the options from the mount table and fstab, so FUSE's options are accepted here.
 * Volume options can be changed only in the control tree. They are ignored here, as other file
 * systems ignore options that they cannot change. So is the atime mode. An ignored `cluster_key`,
 * `nostage`, `capacity` or `idmap` causes a warning, because the user would otherwise rely on it.
 */
import type { Clock } from '../../env/clock.js';
import { onlyReads } from '../../env/device/writers.js';
import { realMountPoint, remountFuse } from '../../env/fuse/mount.js';
import { readControl } from '../../env/os/control_access.js';
import { mountOn } from '../../env/os/mount_table.js';
import { listed, usersOf } from '../../env/os/mount_users.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf, mountAt } from '../../env/os/rundir.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { MountOptions } from '../../mount/options.js';
import {
  mountFlags, parseOptions, shownCapacity, showsNoStage, splitElement, splitOptions,
} from '../../mount/options.js';
import { commitAll } from './unmounting.js';

/** Options that the kernel lists for every FUSE mount, or on SELinux hosts. */
const SHOWN = new Set([
  'remount', 'fd', 'rootmode', 'user_id', 'group_id', 'max_read', 'blksize', 'subtype', 'seclabel',
]);

/** Whether an option list requests a remount. */
export function isRemount(options: string): boolean {
  return splitOptions(options).includes('remount');
}

async function ignoredOptions(ident: string, path: string, wanted: MountOptions):
Promise<string[]> {
  const { noStage, capacity, idmap, clusterKeyPath } = wanted;
  if (noStage !== true && capacity === undefined && idmap !== 1 && clusterKeyPath === null) {
    return [];
  }
  const shown = (await readControl(controlDirOf(ident), ['options']))?.get('options');
  if (shown === undefined) return [];

  const warnings: string[] = [];
  const warn = (state: string, option: string): void => {
    warnings.push(`${path} ${state}: unmount it, then mount with ${option}`);
  };
  if (noStage === true && !showsNoStage(shown)) warn('still stages released files', 'nostage');
  if (capacity !== undefined && capacity.sizeBytes !== shownCapacity(shown)?.sizeBytes) {
    warn('keeps its size in df', `capacity=${capacity.text}`);
  }
  if (idmap === 1 && !splitOptions(shown).includes('idmap=1')) {
    warn('still refuses idmapped mounts', 'idmap=1');
  }
  const hasKeyFile = splitOptions(shown).map(splitElement)
    .some(({ name, value }) => name === 'cluster_key' && value !== 'none');
  if (clusterKeyPath !== null && !hasKeyFile) {
    warnings.push(`${path} still has no cluster key file: unmount on all hosts, then mount with ` +
      'cluster_key');
  }
  return warnings;
}

/** A read-only mount is not refused for lack of a loop device. @throws EOPNOTSUPP */
async function checkCommits({ ident }: MountInfo, path: string): Promise<void> {
  const files = await readControl(controlDirOf(ident), ['options', 'debug/sync']);
  const why = /^sync no: (.*)/.exec(files?.get('debug/sync') ?? '')?.[1];
  if (why === undefined || files?.get('options')?.includes('nosyncfs') === true) return;

  throw errnoError('EOPNOTSUPP', `${path}: sync(2) would not commit: ${why}; unmount it and ` +
    'mount it again, or accept that with the option nosyncfs');
}

/**
 * @returns warnings
 * @throws EINVAL when no volume is mounted there; EBUSY listing the writers; EROFS
 */
export async function remount(clock: Clock, source: string, path: string, options: string,
  fake: boolean): Promise<string[]> {
  const wanted = parseOptions(splitOptions(options)
    .filter((o) => !SHOWN.has(splitElement(o).name)).join(','));
  const dir = realMountPoint(path);
  const m = mountAt(dir);
  if (m === undefined) throw errnoError('EINVAL', `${path}: no volume is mounted here`);
  if (!wanted.readOnly && onlyReads(m.pid, m.dataDevice)) {
    throw errnoError('EROFS', `${path}: the data device ${m.dataDevice} was write-protected when ` +
      'it was mounted, or norecovery is in effect; unmount it, make the device writable or ' +
      'repair the volume, and mount it again');
  }
  const there = mountOn(dir);
  if (!wanted.readOnly && wanted.syncfs && there?.isReadOnly === true) await checkCommits(m, path);
  if (fake) return [];
  try {
    const flags = mountFlags(wanted, there?.flags.includes('relatime'));
    await remountFuse(source, dir, [wanted.readOnly ? 'ro' : 'rw', ...flags]);
  } catch (e) {
    const users = asScoutfsError(e).errno === 'EBUSY' && m.connection !== null
      ? usersOf(m.connection, true).map((u) => u.text) : [];
    if (users.length === 0) throw e;
    throw errnoError('EBUSY', `${path} is open for writing: ${listed(users)}`);
  }
  const warnings = !wanted.readOnly || await commitAll(dir, null, clock) === 'done' ? []
    : [`${path} is read-only, but not everything could be committed: see the daemon's log`];
  return [...warnings, ...await ignoredOptions(m.ident, path, wanted)];
}
