/**
 * Attaching a FUSE descriptor to a directory, and getting rid of it again.
 *
 * The mount is made by mount(8) with the open descriptor as its descriptor 3; the
 * kernel does not wait for INIT, so the caller serves right after. The subtype is an
 * option, not part of the type, which util-linux 2.39 and later would drop. An `x-` option
 * is noted in mount(8)'s own table: only then does `umount /absolute/path` look for the
 * helper of the whole type, which waits for the last commit.
 *
 * A mount point left behind by a dead daemon answers statfs with ENOTCONN; it is detached
 * lazily before mounting. On whatever else is mounted there the new mount is put on top, as
 * with every file system.
 *
 * Nothing here touches the mounted tree synchronously: the process that serves it
 * would wait for itself. Nor is an automount point looked at, which would ask for the very
 * mount that is under way. Facts: fuse.md 7 and 4.8; mount(8); autofs(5).
 */
import { promises as fsp } from 'node:fs';
import * as fs from 'node:fs';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import type { ErrnoName } from '../../observe/errors.js';
import { takeDescriptor } from '../os/descriptors.js';
import type { Connection, MountEntry } from '../os/mount_table.js';
import { isNoteDue } from './mount_notes.js';
import { connectionOf, isHeld, mountOn } from '../os/mount_table.js';
import { encodePath, realPath } from '../os/path_bytes.js';
import { runCommand } from '../os/run_command.js';
import { IO_MAX_BYTES } from './slots.js';

export const FUSE_DEVICE_PATH = '/dev/fuse';
const CONNECTIONS_DIR = '/sys/fs/fuse/connections';
/** A mount that has not answered statfs by then is taken to be alive but stuck. */
const PROBE_TIMEOUT_MS = 3000;
const READ_AHEAD_KB = 4096;
/** Noted by mount(8), so that umount(8) asks for the helper of our type. */
const NOTED_OPTION = 'x-scoutfs';

export interface FuseMountOptions {
  /** Shown as the source in /proc/mounts: the device's path. */
  source: string;
  dir: string;
  /** After the dot in `fuse.<subtype>`. */
  subtype: string;
  readOnly?: boolean;
  /** Generic options such as nosuid or noatime, passed on to mount(8). */
  extra?: readonly string[];
}

export interface FuseMount {
  /** The descriptor to serve; non-blocking is up to the device. */
  readonly fd: number;
  /** The mount point's absolute path. */
  readonly dir: string;
  /** Number of the connection under /sys/fs/fuse/connections (the minor of st_dev). */
  readonly connection: number;
  /** The same, told apart from later ones with that number. */
  readonly identity: Connection;
}

function fail(code: string, errno: ErrnoName, message: string, cause?: unknown): ScoutfsError {
  return new ScoutfsError(code, errno, { message, cause });
}

/**
 * The mount point's real path. Neither the mount point itself nor what is mounted there is
 * asked anything, so it works for dead and for stuck ones.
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
async function isStale(dir: string): Promise<boolean> {
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise<boolean>((done) => {
    timer = setTimeout(() => { done(false); }, PROBE_TIMEOUT_MS);
  });
  const probe = fsp.statfs(encodePath(dir)).then(
    () => false,
    (e: unknown) => ['ENOTCONN', 'ECONNABORTED'].includes(asScoutfsError(e).errno));
  const stale = await Promise.race([probe, timeout]);
  clearTimeout(timer);
  return stale;
}

/** Checks the mount point and clears away what a dead daemon left on it. */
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
      : errno === 'ENODEV' || errno === 'ENXIO' ? 'is there but the kernel has no FUSE'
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
  const dir = await prepare(opts.dir);
  const fd = openDevFuse();
  try {
    return await attach(opts, dir, fd);
  } catch (e) {
    fs.closeSync(fd);
    throw e;
  }
}

/**
 * Mounts once more what another process serves through its descriptor `fd`, as mounting a
 * device twice does. @returns false when the descriptor cannot be had
 */
export async function mountServed(opts: FuseMountOptions, pid: number, fd: number):
Promise<boolean> {
  const copy = takeDescriptor(pid, fd);
  if (copy === null) return false;
  try {
    await attach(opts, await prepare(opts.dir), copy);
    return true;
  } finally {
    fs.closeSync(copy);
  }
}

async function attach(opts: FuseMountOptions, dir: string, fd: number): Promise<FuseMount> {
  const { source, extra = [] } = opts;
  const noted = [NOTED_OPTION, ...extra.filter((o) => o === '_netdev')];
  const options = ['fd=3', 'rootmode=40000', 'user_id=0', 'group_id=0', 'allow_other',
    'default_permissions', `max_read=${IO_MAX_BYTES}`, `subtype=${opts.subtype}`, ...noted,
    ...(opts.readOnly === true ? ['ro'] : []), ...extra.filter((o) => !noted.includes(o))];
  if (isNoteDue(noted, source, dir)) {
    await runCommand(['mount', '-f', '-i', '-t', 'fuse', '-o', noted.join(','), source, dir]);
  }
  const { status, stderr } = await runCommand(
    ['mount', '-i', '-t', 'fuse', '-o', options.join(','), source, dir], fd);
  // where /run cannot be written mount(8) fails to note its options, after it has mounted
  if (status !== 0 && !/was mounted, but/.test(stderr)) {
    const denied = /permission|must be superuser|not permitted/i.test(stderr);
    throw fail('MOUNT_FAILED', denied ? 'EPERM' : 'EINVAL',
      `cannot mount on ${opts.dir}: ${stderr.split('\n')[0] ?? `status ${status}`}`);
  }
  const mount = mountOn(dir);
  if (mount === null) throw fail('MOUNT_FAILED', 'EIO', `${opts.dir}: vanished after mounting`);
  return { fd, dir, connection: mount.minor, identity: connectionOf(mount.minor) };
}

/**
 * The kernel's default of 128 KiB cuts sequential reads into small requests. To be called when
 * INIT is answered: the answer can only lower what there is.
 */
export async function setReadAhead(fuse: FuseMount): Promise<void> {
  try {
    await fsp.writeFile(`/sys/class/bdi/0:${fuse.connection}/read_ahead_kb`, `${READ_AHEAD_KB}`);
  } catch {
    // only slower
  }
}

/**
 * Gives a mount other flags; all that are not listed are off afterwards. mount(2) is asked for:
 * the newer interface refuses to reconfigure FUSE when anything is said beside flags.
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
 * Unmounts; lazily when asked, which detaches at once and ends when the last file is closed.
 * `abort` is `umount -f`: requests under way fail.
 */
export async function unmountFuse(dir: string, lazy = false, abort = false,
  giveUp?: AbortSignal): Promise<void> {
  const { status, stderr } = await runCommand(
    ['umount', '-i', ...(lazy ? ['-l'] : []), ...(abort ? ['-f'] : []), dir], undefined, giveUp);
  if (status === 0) return;
  const busy = /busy/i.test(stderr);
  throw fail('UMOUNT_FAILED', busy ? 'EBUSY' : 'EINVAL',
    `cannot unmount ${dir}: ${stderr.split('\n')[0] ?? `status ${status}`}`);
}

/**
 * Ends a connection by force: all callers fail at once, a blocked notification returns.
 * For the daemon itself and for a supervisor that outlives it. Of a connection that is gone
 * there is nothing to end.
 */
export async function abortFuse(connection: number): Promise<void> {
  if (await writeAbort(connection)) return;
  // either the connection is gone or the control file system is not mounted
  await runCommand(['mount', '-t', 'fusectl', 'fusectl', CONNECTIONS_DIR]);
  await writeAbort(connection);
}

/**
 * Ends the connection of a mount if the kernel still has it. Its number is given to the next
 * mount at once, which may be somebody else's.
 */
export async function abortMount(c: Connection): Promise<void> {
  if (isHeld(c)) await abortFuse(c.minor);
}

/** @returns false when there is no such connection to be seen */
async function writeAbort(connection: number): Promise<boolean> {
  try {
    await fsp.writeFile(`${CONNECTIONS_DIR}/${connection}/abort`, '1');
    return true;
  } catch (e) {
    if (asScoutfsError(e).errno !== 'ENOENT') throw asScoutfsError(e);
    return false;
  }
}

/** The administrator's limit on request time in seconds; all but 0 would abort waiting mounts. */
export async function forcedRequestTimeoutSec(): Promise<number> {
  try {
    return Number(await fsp.readFile('/proc/sys/fs/fuse/default_request_timeout', 'utf8'));
  } catch {
    return 0;
  }
}
