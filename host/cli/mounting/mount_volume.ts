/**
 * Starts the daemon of a mount, or reattaches one that is still running.
 *
 * After an unmount, the daemon still commits and leaves the cluster. A new mount with the same
 * quorum slot waits for it, as a second mount of a kernel file system would. Spec: super.md 2.
 */
import * as fs from 'node:fs';
import { dirname, resolve } from 'node:path';
import { requireSupportedArch } from '../../env/arch.js';
import type { Clock } from '../../env/clock.js';
import { isReplacedFor, isSameDevice } from '../../env/device/writers.js';
import { FUSE_DEVICE_PATH, mountServed } from '../../env/fuse/mount.js';
import { CAP_SYS_ADMIN, hasOwnCapability } from '../../env/os/caps.js';
import { makeDefaultLog } from '../../env/os/log_dir.js';
import { isHeld, mountOn, mountTable } from '../../env/os/mount_table.js';
import { encodePath, realPath } from '../../env/os/path_bytes.js';
import { requireProcfs } from '../../env/os/proc.js';
import { isLeaving, isUnrestrictedMount, listMounts, mountAt, stagingDirOf }
  from '../../env/os/rundir.js';
import type { MountInfo } from '../../env/os/rundir.js';
import {
  joinElement, keyFileOf, mountFlags, parseOptions, splitElement, splitOptions,
} from '../../mount/options.js';
import type { MountOptions } from '../../mount/options.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import type { StartedMount } from './daemon.js';
import { startDaemon, waitForExit } from './daemon.js';
import { isUnderMountAll } from './mount8_watch.js';

/** A longer wait for the previous daemon is reported to the user. */
const PATIENCE_MS = 3000;

export interface MountRequest {
  dataDevice: string;
  dir: string;
  options: string;
  foreground: boolean;
  logPath: string | null;
  logLevel: string;
  /** See `DaemonConfig`. */
  deadRid?: string;
  isUnrestricted?: boolean;
  /** Reports progress to the user. */
  print?: (line: string) => void;
}

/**
 * The absolute form of a path that the daemon, whose working directory is /, will open. The target
 * is not stat'ed: on an automount point that would trigger the mount already in progress.
 */
function absolute(path: string): string {
  try {
    return realPath(path);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `${path}: ${strerror(errno)}`);
  }
}

/** Checks the prerequisites that do not depend on the user. @throws EOPNOTSUPP, ENODEV */
export function checkPlatform(): void {
  requireSupportedArch();
  if (!fs.existsSync(FUSE_DEVICE_PATH)) {
    throw errnoError('ENODEV', `${FUSE_DEVICE_PATH} is missing: load the fuse module ` +
      '(modprobe fuse), or pass the device to the container');
  }
  requireProcfs();
}

/** Checks the host's prerequisites for mounting. @throws EOPNOTSUPP, EPERM, ENODEV */
export function checkHost(): void {
  if (process.getuid?.() !== 0) {
    throw errnoError('EPERM', 'mounting needs root: run it with sudo');
  }

  checkPlatform();

  if (!hasOwnCapability(CAP_SYS_ADMIN)) {
    throw errnoError('EPERM', 'mounting needs CAP_SYS_ADMIN, which root lacks here: grant it to '
      + 'the container or service (docker run --cap-add SYS_ADMIN), or run it on the host');
  }
}

/** The option list with absolute paths. A key file may be a symlink that rotation replaces. */
export function absoluteOptions(options: string, devicePath = absolute): string {
  return splitOptions(options).map((o) => {
    const { name, value } = splitElement(o);
    const keyFile = name === 'cluster_key' ? keyFileOf(value) : null;
    if (keyFile !== null) return joinElement(name, resolve(keyFile));
    return name === 'metadev_path' && value !== null ? joinElement(name, devicePath(value)) : o;
  }).join(',');
}

/** The mount point's path. @throws ENOENT, ENOTDIR */
function mountPoint(dir: string): string {
  const path = absolute(dir);
  if (mountOn(path) === null && !fs.statSync(encodePath(path)).isDirectory()) {
    throw errnoError('ENOTDIR', `${dir}: not a directory`);
  }
  return path;
}

/** The daemon looks its log up before each line, and cannot serve that request to itself. */
function checkLogPath(logPath: string, dir: string): void {
  const paths = [dirname(logPath), logPath].map((path) => {
    try {
      return realPath(path);
    } catch {
      return resolve(path);
    }
  });
  if (paths.some((path) => `${path}/`.startsWith(`${dir}/`))) {
    throw errnoError('EINVAL', `the log ${logPath} is below the mount point, where the daemon `
      + 'cannot write: name another file with --log');
  }
}

/** Waits for an already unmounted daemon that still holds the quorum slot. */
async function waitForLeaving(clock: Clock, slotNr: number | null, metaDevice: string,
  print?: (line: string) => void): Promise<void> {
  if (slotNr === null) return;
  const isInTheWay = (m: MountInfo): boolean => m.quorumSlotNr === slotNr && isLeaving(m) &&
    isSameDevice(m.metaDevice, metaDevice);
  for (const m of listMounts().filter(isInTheWay)) {
    await waitForExit(clock, m, PATIENCE_MS).catch(async () => {
      print?.(`waiting for process ${m.pid} to finish unmounting ${m.mountPoint}`);
      await waitForExit(clock, m, Infinity);
    });
  }
}

/**
 * Reattaches a running daemon with this quorum slot that has no mount point here. That happens when
 * a container holds a copy of the mount, or a process holds a file after a lazy unmount.
 * @returns the mount, or null when there is no such daemon
 * @throws EBUSY if that is the daemon of a recovery, which no user may reach, or of replaced images
 */
async function mountKept(slotNr: number | null, metaDevice: string, dataDevice: string,
  dir: string, o: MountOptions): Promise<StartedMount | null> {
  const table = mountTable();
  const kept = slotNr === null ? undefined : listMounts().find((m) => m.alive &&
    m.quorumSlotNr === slotNr && m.connection !== null && isHeld(m.connection, table) &&
    !table.some((e) => e.minor === m.connection?.minor) && isSameDevice(m.metaDevice, metaDevice));
  if (kept?.connection === undefined || kept.connection === null) return null;
  if (isUnrestrictedMount(kept)) {
    throw errnoError('EBUSY', `process ${kept.pid} still serves the private mount of a recovery: `
      + 'end the processes and containers that use it');
  }

  const replaced = [kept.metaDevice, kept.dataDevice].find((path) => isReplacedFor(kept.pid, path));
  if (replaced !== undefined) {
    throw errnoError('EBUSY', `process ${kept.pid} still serves the former ${replaced}, which has `
      + 'been replaced: end the processes and containers that use its mount');
  }
  // A move to another file system leaves nothing at the recorded path.
  if (isReplacedFor(kept.pid, dataDevice)) {
    throw errnoError('EBUSY', `process ${kept.pid} still serves this volume from ${kept.dataDevice}`
      + `, not ${dataDevice}: end the processes and containers that use its mount`);
  }

  const opts = { source: kept.dataDevice, dir, subtype: 'scoutfs', readOnly: o.readOnly,
    extra: mountFlags(o),
    staging: kept.connection.isNested === true ? stagingDirOf(kept.ident) : undefined };
  const { connection } = kept;
  const isMounted = await mountServed(opts, kept.pid, connection).catch((e: unknown) => {
    // It was only kept by an umount(2) that waited for the commit.
    if (isHeld(connection)) throw e;
    return false;
  });
  return isMounted ? { ident: kept.ident, warnings: [] } : null;
}

/** Starts the daemon and waits until it serves requests. @throws a one-line error */
export async function mountVolume(clock: Clock, r: MountRequest): Promise<StartedMount> {
  // validate the options before starting anything
  if (parseOptions(r.options).metadevPath === null) {
    throw errnoError('EINVAL',
      'the option metadev_path=PATH is missing: it names the metadata device');
  }
  checkHost();
  const dataDevice = absolute(r.dataDevice);
  const options = absoluteOptions(r.options);
  const dir = mountPoint(r.dir);
  const there = mountAt(dir);
  if (there !== undefined && isSameDevice(there.dataDevice, dataDevice)) {
    // `mount -a` skips what is mounted, but does not recognize a nested root (nested_root.ts).
    if (isUnderMountAll()) return { ident: there.ident, warnings: [], wasMounted: true };
    throw errnoError('EBUSY', `${r.dir}: a volume is already mounted here (process ${there.pid})`);
  }
  const parsed = parseOptions(options);
  const { quorumSlotNr, metadevPath } = parsed;
  const kept = await mountKept(quorumSlotNr, metadevPath ?? '', dataDevice, dir, parsed);
  if (kept !== null) return kept;
  await waitForLeaving(clock, quorumSlotNr, metadevPath ?? '', r.print);
  // The daemon reopens its log from another working directory.
  const givenLog = r.logPath === null ? null : resolve(r.logPath);
  const logPath = givenLog ?? (r.foreground ? null : makeDefaultLog());
  if (logPath !== null) checkLogPath(logPath, dir);
  const { logLevel, deadRid, isUnrestricted } = r;
  return startDaemon(clock,
    { dataDevice, dir, options, logPath, logLevel, deadRid, isUnrestricted }, r.print);
}
