/**
 * Mounts and unmounts a FUSE descriptor.
 *
 * The mount is made by mount(8) with the open descriptor as its descriptor 3; the kernel does not
 * wait for INIT, so the caller serves right after. The subtype is an option, not part of the type,
 * which util-linux 2.39 and later would drop. An `x-` option is recorded in mount(8)'s own table:
 * only then does `umount /absolute/path` look for the helper of the whole type, which waits for the
 * last commit.
 *
 * A mount left behind by a dead daemon fails statfs with ENOTCONN; the new mount replaces it.
 * Any other existing mount is covered by the new one, as with every file system.
 *
 * Nothing here accesses the mounted tree synchronously, because the serving process would deadlock.
 * An automount point is not accessed either, which would trigger the mount already in progress.
 * Facts: fuse.md 7 and 4.8; mount(8); autofs(5).
 */
import { promises as fsp } from 'node:fs';
import * as fs from 'node:fs';
import { basename, dirname, join, resolve } from 'node:path';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import type { ErrnoName } from '../../observe/errors.js';
import { withTimeout } from '../../util/async.js';
import { realClock } from '../clock.js';
import { takeDescriptor } from '../os/descriptors.js';
import type { Connection, MountEntry } from '../os/mount_table.js';
import { isLinuxAtLeast } from './device.js';
import type { NotedMount } from './mount_notes.js';
import { isNoteDue } from './mount_notes.js';
import { NESTED_ROOT } from './nested_root.js';
import {
  bdiDirOf, connectionOf, deviceOf, isHeld, isVolume, mountOf, mountOn, mountTable,
} from '../os/mount_table.js';
import { encodePath, realPath } from '../os/path_bytes.js';
import { linkSafe } from '../os/proc.js';
import { replaceMount } from '../os/replace_mount.js';
import { runCommand } from '../os/run_command.js';
import { IO_MAX_BYTES, READAHEAD_BYTES } from './slots.js';
import { lifelongFds } from '../os/exec_self.js';

export const FUSE_DEVICE_PATH = '/dev/fuse';
const CONNECTIONS_DIR = '/sys/fs/fuse/connections';
/** A mount that has not replied to statfs by then is assumed to be alive but hung. */
const PROBE_TIMEOUT_MS = 3000;
/** Recorded by mount(8), so that umount(8) runs the helper for our type. */
const NOTED_OPTION = 'x-scoutfs';
/** The mount point in a staging directory. */
const STAGED = 'connection';

export interface FuseMountOptions {
  /** Shown as the source in /proc/mounts: the device's path. */
  source: string;
  dir: string;
  /** After the dot in `fuse.<subtype>`. */
  subtype: string;
  readOnly?: boolean;
  /** Mounts this loop device as `fuseblk`. The mount table shows it in place of `source`. */
  blockDevice?: string | undefined;
  /** For `nested_root.ts`: a directory to create and mount in until `bindNestedRoot`. */
  staging?: string | undefined;
  /** Generic options such as nosuid or noatime, passed on to mount(8). */
  extra?: readonly string[];
}

export interface FuseMount {
  /** The descriptor to serve; non-blocking is up to the device. */
  readonly fd: number;
  /** The mount point's absolute path. */
  readonly dir: string;
  /** Number of the connection under /sys/fs/fuse/connections; see `mount_table.ts`. */
  readonly connection: number;
  /** The same, distinguishable from later connections with that number. */
  readonly identity: Connection;
  /** What `bindNestedRoot` has to mount. Until then `dir` is the staging mount. */
  readonly toBind?: NotedMount;
}

function fail(code: string, errno: ErrnoName, message: string, cause?: unknown): ScoutfsError {
  return new ScoutfsError(code, errno, { message, cause });
}

/**
 * The mount point's real path. It does not access the mount point or its mount, so it works for
 * dead and hung mounts.
 */
export function realMountPoint(dir: string): string {
  try {
    return realPath(dir);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    if (errno === 'ENOENT') throw fail('NO_MOUNT_POINT', 'ENOENT', `${dir}: no such directory`, e);
    throw fail('MOUNT_POINT', errno, `${dir}: ${errno}`, e);
  }
}

/** Whether the mount on `dir` belongs to a daemon that is gone. */
export async function isStale(dir: string): Promise<boolean> {
  const probe = fsp.statfs(encodePath(dir)).then(
    () => false,
    (e: unknown) => ['ENOTCONN', 'ECONNABORTED'].includes(asScoutfsError(e).errno));
  return await withTimeout(realClock, PROBE_TIMEOUT_MS, probe) ?? false;
}

/** Whether the topmost mount on a real path is a volume whose daemon has died or aborted. */
export async function isDeadVolume(dir: string): Promise<boolean> {
  return isVolume(mountOn(dir)) && await isStale(dir);
}

/** Checks the mount point and detaches any mount that a dead daemon left on it. */
async function prepare(dir: string): Promise<string> {
  const real = realMountPoint(dir);
  let there: MountEntry | null;
  for (there = mountOn(real); there?.type.startsWith('fuse') === true; there = mountOn(real)) {
    if (!await isStale(real)) break;
    await unmountFuse(real, true);
  }
  if (there === null && !(await fsp.stat(encodePath(real))).isDirectory()) {
    throw fail('NOT_A_DIRECTORY', 'ENOTDIR', `${dir}: not a directory`);
  }
  return real;
}

function openDevFuse(): number {
  try {
    return fs.openSync(FUSE_DEVICE_PATH, 'r+');
  } catch (e) {
    const { errno } = asScoutfsError(e);
    const why = errno === 'ENOENT' ? 'does not exist (is the fuse module loaded?)'
      : errno === 'ENODEV' || errno === 'ENXIO' ? 'exists but the kernel has no FUSE support'
        : errno === 'EACCES' || errno === 'EPERM' ? 'may not be opened: permission denied'
          : errno;
    throw fail('NO_FUSE', errno, `${FUSE_DEVICE_PATH} ${why}`, e);
  }
}

/**
 * Mounts and returns the descriptor to serve.
 *
 * @throws NO_FUSE, NO_MOUNT_POINT, NOT_A_DIRECTORY, MOUNT_FAILED, each with a message of one
 *         line
 */
export async function mountFuse(opts: FuseMountOptions): Promise<FuseMount> {
  const dir = realMountPoint(opts.dir);
  // `bindNestedRoot` replaces a dead volume without uncovering the directory.
  if (opts.staging === undefined || !await isDeadVolume(dir)) await prepare(opts.dir);
  const fd = openDevFuse();
  try {
    return await attach(opts, dir, fd);
  } catch (e) {
    fs.closeSync(fd);
    throw e;
  }
}

let ownNamespaceFd: number | undefined;

/**
 * Call before mounting `fuseblk`. If this process is killed as the last one of its mount namespace,
 * it unmounts while it exits, which waits for its own reply to DESTROY. With a descriptor of the
 * namespace, the kernel does that only after it has closed all files and so aborted the connection.
 */
export function holdMountNamespace(): void {
  ownNamespaceFd ??= fs.openSync('/proc/self/ns/mnt', 'r');
  lifelongFds.add(ownNamespaceFd);
}

/** Whether `fuseblk` mounts receive SYNCFS. No INIT flag shows that. */
export function hasFuseblkSyncfs(): boolean {
  return isLinuxAtLeast(6, 18);
}

/** The loop device of a connection; null if its type is `fuse`. */
export function loopDeviceOf(connection: number): string | null {
  const [major, minor] = deviceOf(connection);
  if (major === 0) return null;

  // With the module parameter max_part, the minor is not the device's number.
  return `/dev/${basename(linkSafe(`/sys/dev/block/${major}:${minor}`)) || `loop${minor}`}`;
}

/**
 * Mounts a connection that process `pid` serves, like mounting a device a second time.
 * @returns false if its descriptor is not accessible
 */
export async function mountServed(opts: FuseMountOptions, pid: number,
  served: Connection & { fd: number }): Promise<boolean> {
  const copy = takeDescriptor(pid, served.fd);
  if (copy === null) return false;
  const blockDevice = loopDeviceOf(served.minor) ?? undefined;
  let fuse: FuseMount;
  try {
    fuse = await attach({ ...opts, blockDevice }, await prepare(opts.dir), copy);
  } finally {
    fs.closeSync(copy);
  }
  await bindNestedRoot(fuse);
  return true;
}

async function attach(opts: FuseMountOptions, dir: string, fd: number): Promise<FuseMount> {
  const { blockDevice, staging, extra = [] } = opts;
  const [type, source] = blockDevice === undefined ? ['fuse', opts.source]
    : ['fuseblk', blockDevice];
  const noted = [NOTED_OPTION, ...extra.filter((o) => o === '_netdev')];
  const options = ['fd=3', 'rootmode=40000', 'user_id=0', 'group_id=0', 'allow_other',
    'default_permissions', `max_read=${IO_MAX_BYTES}`, `subtype=${opts.subtype}`,
    ...(opts.readOnly === true ? ['ro'] : []), ...extra.filter((o) => !noted.includes(o))];
  let at = dir;
  if (staging === undefined) {
    await runMount(['-t', type], { source, root: '/', dir, noted, options, fd }, source);
  } else {
    at = makeStaging(staging);
    // Private, so that the bind mount's propagation depends only on where it is mounted.
    await runMount(['-t', type, '--make-private'],
      { source, root: '/', dir: at, noted: [], options, fd }, source).catch(async (e: unknown) => {
      await removeStaging(staging);
      const error = asScoutfsError(e);
      // The user knows only the mount point.
      error.message = error.message.replaceAll(at, () => dir);
      throw error;
    });
  }
  const mount = mountOn(at);
  if (mount === null) throw fail('MOUNT_FAILED', 'EIO', `${opts.dir}: vanished after mounting`);
  return { fd, dir: at, connection: mount.minor, identity: connectionOf(mount.minor),
    ...staging === undefined ? {} : { toBind: { source, root: `/${NESTED_ROOT}`, dir, noted } } };
}

async function noteMount(flags: readonly string[], m: NotedMount, from: string): Promise<void> {
  if (!isNoteDue(m)) return;
  await runCommand(['mount', '-f', '-i', ...flags, '-o', m.noted.join(','), from, m.dir]);
}

async function runMount(flags: readonly string[],
  m: NotedMount & { options?: readonly string[]; fd?: number }, from: string): Promise<void> {
  await noteMount(flags, m, from);
  const options = [...m.options ?? [], ...m.noted].join(',');
  const { status, stderr } =
    await runCommand(['mount', '-i', ...flags, '-o', options, from, m.dir], m.fd);
  // if /run is not writable, mount(8) mounts and then fails to record its options
  if (status === 0 || /was mounted, but/.test(stderr)) return;
  const denied = /permission|must be superuser|not permitted/i.test(stderr);
  throw fail('MOUNT_FAILED', denied ? 'EPERM' : 'EINVAL',
    `cannot mount on ${m.dir}: ${stderr.split('\n')[0] ?? `status ${status}`}`);
}

async function bind(from: string, to: NotedMount): Promise<void> {
  if (await isDeadVolume(to.dir)) {
    await noteMount(['--bind'], to, from);
    if (await replaceMount(from, to.dir)) return;
    await prepare(to.dir);
  }
  await runMount(['--bind'], to, from);
}

/**
 * Completes a mount that was made with `staging`, and returns any other unchanged. The connection
 * must be served meanwhile. The staging mount is removed even on failure.
 */
export async function bindNestedRoot({ toBind, ...fuse }: FuseMount): Promise<FuseMount> {
  if (toBind === undefined) return fuse;
  try {
    await bind(fuse.dir + toBind.root, toBind);
  } finally {
    await removeStaging(dirname(fuse.dir));
  }
  return { ...fuse, dir: toBind.dir };
}

/** @returns a mount point that other users cannot reach */
function makeStaging(staging: string): string {
  fs.mkdirSync(join(staging, STAGED), { recursive: true, mode: 0o700 });
  return join(realPath(staging), STAGED);
}

/** Removes a staging directory and its mount, if they exist. Never rejects. */
export async function removeStaging(staging: string): Promise<void> {
  try {
    const dir = join(realPath(staging), STAGED);
    if (mountOn(dir) !== null) await unmountFuse(dir, true);
    fs.rmdirSync(dir);
    fs.rmdirSync(staging);
  } catch {
    // never created, or still mounted; a later cleanup removes it
  }
}

/**
 * The kernel's default of 128 KiB splits sequential reads into small requests. Call this after the
 * INIT reply, which can only lower the current value.
 */
export async function setReadAhead(fuse: FuseMount): Promise<void> {
  try {
    await fsp.writeFile(`${bdiDirOf(fuse.connection)}/read_ahead_kb`, `${READAHEAD_BYTES / 1024}`);
  } catch {
    // a failure only costs speed
  }
}

/**
 * Makes the kernel send a connection's dirty pages, by syncfs(2) in a child process. Does nothing
 * if no path leads to the mount. @throws ENOENT if sync(1) cannot be started
 */
export async function writeBackPages(connection: number): Promise<void> {
  const table = mountTable();
  const at = table.find((e) => e.minor === connection && mountOn(e.dir, table) === e);
  if (at !== undefined) await runCommand(['sync', '-f', at.dir]);
}

/**
 * Changes a mount's flags; any flag that is not listed is cleared. mount(2) is forced, because the
 * newer mount API refuses to reconfigure FUSE with any option other than flags.
 * @throws EBUSY for `ro` while files are open for writing
 */
export async function remountFuse(source: string, dir: string, flags: readonly string[]):
Promise<void> {
  const { status, stderr } = await runCommand(['env', 'LIBMOUNT_FORCE_MOUNT2=always', 'mount',
    '-i', '-t', 'fuse', '-o', ['remount', ...flags].join(','), source, dir]);
  if (status === 0) return;
  throw fail('REMOUNT_FAILED', /busy/i.test(stderr) ? 'EBUSY' : 'EINVAL',
    `cannot remount ${dir}: ${stderr.split('\n')[0] ?? `status ${status}`}`);
}

/**
 * Unmounts. A lazy unmount detaches at once and completes when the last file is closed. `abort` is
 * `umount -f`: in-flight requests fail. The unmount that releases a volume waits for its commit.
 */
export async function unmountFuse(dir: string, lazy = false, abort = false,
  cancel?: AbortSignal): Promise<void> {
  const { status, stderr } = await runCommand(
    ['umount', '-i', ...(lazy ? ['-l'] : []), ...(abort ? ['-f'] : []), dir], undefined, cancel);
  if (status === 0) return;
  const busy = /busy/i.test(stderr);
  throw fail('UMOUNT_FAILED', busy ? 'EBUSY' : 'EINVAL',
    `cannot unmount ${dir}: ${stderr.split('\n')[0] ?? `status ${status}`}`);
}

/**
 * Aborts a connection: all callers fail at once, and a blocked notification returns. Used by the
 * daemon itself and by a supervisor that outlives it. Does nothing if the connection is gone.
 */
export async function abortFuse(connection: number): Promise<void> {
  if (await writeAbort(connection)) return;
  // either the connection is gone or the control file system is not mounted
  await runCommand(['mount', '-t', 'fusectl', 'fusectl', CONNECTIONS_DIR]);
  await writeAbort(connection);
}

/**
 * Aborts a mount's connection if the kernel still has it. The check is needed because the number is
 * reused immediately, possibly by an unrelated mount.
 */
export async function abortMount(c: Connection): Promise<void> {
  if (isHeld(c)) await abortFuse(c.minor);
}

/** @returns false if no such connection is visible */
async function writeAbort(connection: number): Promise<boolean> {
  try {
    await fsp.writeFile(`${CONNECTIONS_DIR}/${connection}/abort`, '1');
    return true;
  } catch (e) {
    if (asScoutfsError(e).errno !== 'ENOENT') throw asScoutfsError(e);
    return false;
  }
}

/**
 * The administrator's limit on request time in seconds; any value but 0 would abort waiting mounts.
 */
export async function forcedRequestTimeoutSec(): Promise<number> {
  try {
    return Number(await fsp.readFile('/proc/sys/fs/fuse/default_request_timeout', 'utf8'));
  } catch {
    return 0;
  }
}

/**
 * The scoutfs mount that contains a path. Uses the mount table first, because accessing a path in a
 * hung mount can block indefinitely.
 */
export function mountEntry(path: string): MountEntry | null {
  const table = mountTable();
  const leads = (to: string): MountEntry | null => {
    const at = mountOf(to, table);
    return isVolume(at) ? at : null;
  };
  const direct = leads(resolve(path));
  if (direct !== null) return direct;
  try {
    return leads(realMountPoint(path));
  } catch {
    return null;
  }
}

export function isInMount(path: string): boolean {
  return mountEntry(path) !== null;
}
