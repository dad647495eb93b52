/**
 * Durable unmount, for `scoutfs umount` and the umount(8) helpers.
 *
 *   commit if the mount may stay in use -> umount(2) -> once the kernel releases the mount, the
 *                                                       daemon commits, leaves and exits
 *
 * The kernel keeps the file system if it is also mounted elsewhere (bind mounts, containers' mount
 * namespaces), or if files are open after a lazy unmount. The daemon then keeps running. Everything
 * is committed first, so that durability does not depend on its exit. Only the state after the
 * unmount shows which case applies, because an unmount also removes the copies in other namespaces.
 */
import { spawn } from 'node:child_process';
import type { Clock } from '../../env/clock.js';
import { isDeadVolume, realMountPoint, unmountFuse } from '../../env/fuse/mount.js';
import { areAgents, isAgent, lineageOf, stopAgents } from '../../env/os/archive_agents.js';
import { listed, otherMounts, usersOf } from '../../env/os/mount_users.js';
import { isHeld, mountOn, mountTable, unescapePath } from '../../env/os/mount_table.js';
import { encodePath } from '../../env/os/path_bytes.js';
import { pidPath, readSafe } from '../../env/os/proc.js';
import { isUnderWay, lastRestart } from '../../env/os/restart_record.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf, daemonRuns, detachControl, listMounts, mountAt }
  from '../../env/os/rundir.js';
import { sendSignal } from '../../env/os/signal.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { waitForExit } from './daemon.js';
import { UnmountWait } from './unmount_wait.js';

/** A lazy or forced unmount is typically used on a mount that may be unresponsive. */
const HURRIED_COMMIT_MS = 10_000;
const CANCEL_WAIT_MS = 60_000;
const RETRY_MS = 100;
/** For a brief access, such as the supervisor's, and for the programs that an agent has killed. */
const RETRIES = 10;
const COMMITS = 'is committing changes';

export interface Unmounting {
  /** the mount point's real path */
  dir: string;
  /** as `umount -l` */
  lazy: boolean;
  /** as `umount -f`: in-flight requests fail */
  abort?: boolean;
  /** How long to wait for the daemon to exit; null for no limit. */
  timeoutMs: number | null;
  /** Also wait while the mount is still in use. */
  untilUnused: boolean;
  /** Reports progress to the user. */
  print(line: string): void;
}

/** The sync(1) of GNU and of uutils exits with 0 or 1. */
const NO_PATH_STATUS = 3;

/**
 * Syncs through the first directory among its arguments, or else the first regular file. A
 * bind-mounted socket, FIFO or device cannot be fsynced, and the fsync of a file would consume a
 * write error that its application has to see. The slash keeps a path's trailing newlines.
 */
const COMMIT_SCRIPT = `for type in -d -f; do for p; do
  d=$(printf "$p/"); d=\${d%/}; [ $type "$d" ] || continue
  sync -f "$d"; status=$?; sync -d "$d" && exit $status; exit 1
done; done
[ -e "$d" ] && exit ${NO_PATH_STATUS}; exit 1`;

/** The mount point, and the others of its file system that are not covered by another mount. */
function pathsTo(dir: string): string[] {
  const table = mountTable();
  const minor = mountOn(dir, table)?.minor;
  return [dir, ...table.filter((e) => e.minor === minor && mountOn(e.dir, table) === e)
    .map((e) => e.dir)];
}

/**
 * Writes back the kernel's dirty pages and commits: syncfs(2), then fdatasync(2). Without an
 * option, the sync(1) of uutils calls sync(2), which reports no error.
 * @param dir a mount point, which may be a file
 * @returns 'done' if both succeeded in time; 'no path' if only special files are mounted
 */
export function commitAll(dir: string, limitMs: number | null, clock: Clock):
Promise<'done' | 'failed' | 'no path'> {
  // Node passes only UTF-8 as arguments, so printf restores the path from octal escapes.
  const escaped = pathsTo(dir)
    .map((path) => [...encodePath(path)].map((byte) => `\\${byte.toString(8)}`).join(''));
  // Runs in its own process group, which is abandoned if the mount does not respond.
  const child = spawn('sh', ['-c', COMMIT_SCRIPT, 'sh', ...escaped],
    { stdio: 'ignore', detached: true });
  return new Promise((resolve) => {
    const timer = limitMs === null ? null : clock.after(limitMs, () => {
      if (child.pid !== undefined) sendSignal(-child.pid, 'SIGKILL');
      child.unref();
      resolve('failed');
    });
    child.on('error', () => { resolve('failed'); });
    child.on('close', (status) => {
      timer?.cancel();
      if (status === NO_PATH_STATUS) resolve('no path');
      else resolve(status === 0 ? 'done' : 'failed');
    });
  });
}

async function detach(m: MountInfo, u: Unmounting, wait: UnmountWait): Promise<void> {
  const hurry = new AbortController();
  const doing = (): string => (mountOn(u.dir)?.minor === m.connection?.minor
    ? 'the kernel has not released the mount' : `process ${m.pid} ${COMMITS}`);
  try {
    await wait.during(unmountFuse(u.dir, u.lazy, u.abort, hurry.signal), doing,
      () => { hurry.abort(); });
  } catch (e) {
    const err = asScoutfsError(e);
    const users = err.errno === 'EBUSY' && m.connection !== null
      ? usersOf(m.connection).map((x) => x.text) : [];
    if (users.length === 0) throw e;
    throw errnoError('EBUSY', `${u.dir} is in use: ${listed(users)}`);
  }
}

/** The daemon's own sync(1), from `writeBackPages`. It has the mount open until a commit ends. */
function isWritebackOf(m: MountInfo, pid: number): boolean {
  return readSafe(pidPath(pid, 'comm')).trim() === 'sync' && lineageOf(pid).includes(m.pid);
}

async function detachStoppingAgents(clock: Clock, m: MountInfo, u: Unmounting, wait: UnmountWait):
Promise<void> {
  for (let retries = 0; ; retries++) {
    try {
      await detach(m, u, wait);
      return;
    } catch (e) {
      const isBusy = asScoutfsError(e).errno === 'EBUSY';
      if (!isBusy || m.connection === null || retries === RETRIES) throw e;
      const users = usersOf(m.connection).map((x) => x.pid);
      const syncs = users.filter((pid) => isWritebackOf(m, pid));
      const pids = users.filter((pid) => !syncs.includes(pid));
      if (areAgents(pids)) {
        const hasAgent = pids.some(isAgent);
        await stopAgents(clock, pids);
        if (hasAgent) u.print(`${u.dir}: stopped the archive agent`);
      } else if (retries === 0) {
        // Other users may still need the agent, and would make the unmount fail anyway.
        throw e;
      }
      await wait.until(() => !syncs.some((pid) => isWritebackOf(m, pid)),
        () => `process ${m.pid} ${COMMITS}`);
      if (retries > 0) await clock.sleep(RETRY_MS);
    }
  }
}

/** @returns what keeps the file system after an unmount; null if the caller waits for the daemon */
async function remainingUse(clock: Clock, { connection }: MountInfo, u: Unmounting):
Promise<string[] | null> {
  for (let retries = 0; connection !== null && isHeld(connection); retries++) {
    const others = otherMounts(connection.minor, null).map(({ text }) => text);
    // The number of a connection that has just ended can belong to another mount.
    if (others.length > 0 && isHeld(connection)) return others;

    if (u.untilUnused) break;
    if (u.lazy) return [];
    if (retries === RETRIES) return ['held by an overlay, a detached mount or a hidden namespace'];
    await clock.sleep(RETRY_MS);
  }
  return null;
}

/**
 * Unmounts `m` from one directory.
 * @returns whether the daemon has exited; if not, everything is committed and the mount is still in
 *   use elsewhere
 * @throws EBUSY naming the users; ETIMEDOUT; EIO after unmounting if the commit has failed
 */
export async function unmountVolume(clock: Clock, m: MountInfo, u: Unmounting): Promise<boolean> {
  const { connection } = m;
  const wait = new UnmountWait(clock, m, u);
  if (!u.lazy && u.abort !== true) {
    await wait.until(() => !isUnderWay(lastRestart(m.ident)) || !daemonRuns(m),
      () => `process ${m.pid} is restarting`);
  }

  const others = connection === null ? [] : otherMounts(connection.minor, u.dir);
  // Users of the mount can be identified only before a lazy unmount.
  const users = connection === null || !u.lazy ? [] : usersOf(connection);
  // An overlay holds its layers through mounts that no table shows.
  const hasOverlay =
    mountTable().some((e) => e.type === 'overlay' && unescapePath(e.superOptions).includes(u.dir));
  const needsCommit = u.abort !== true && (others.length > 0 || users.length > 0 || hasOverlay);
  const commit = !needsCommit ? 'skipped' : await wait.during(
    commitAll(u.dir, u.lazy ? HURRIED_COMMIT_MS : u.timeoutMs, clock), () => COMMITS,
    () => undefined);
  // A lazy unmount is the way to detach an unresponsive mount, so it succeeds anyway.
  if (u.lazy && needsCommit && commit !== 'done') {
    u.print(`${u.dir}: not everything could be committed before unmounting`);
  }
  await detachStoppingAgents(clock, m, u, wait);

  // An overlay does not end by itself, so waiting for it would only reach the timeout.
  const remaining =
    await remainingUse(clock, m, { ...u, untilUnused: u.untilUnused && !hasOverlay });
  if (remaining === null) {
    await wait.until(() => !daemonRuns(m), () => {
      const names = connection === null || !isHeld(connection) ? []
        : users.filter((x) => isRunning(x.pid)).map((x) => x.text);
      return names.length === 0 ? `process ${m.pid} ${COMMITS}` : `in use: ${listed(names)}`;
    });
  }

  const rest = remaining?.length ? `the volume is still ${listed(remaining)}` : null;
  const isUncommitted = remaining === null ? commit === 'failed' : commit !== 'done';
  if (isUncommitted && !u.lazy && u.abort !== true) {
    throw errnoError('EIO', `${u.dir}: unmounted, but not everything could be committed: see the ` +
      `daemon's log${rest === null ? '' : `, and unmount the rest; ${rest}`}`);
  }
  const wasBindMount = u.dir !== m.mountPoint || mountOn(u.dir)?.minor === connection?.minor;
  if (rest !== null && !wasBindMount) u.print(`${u.dir}: unmounted here; ${rest}`);
  return remaining === null;
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}

/** The directory's canonical path, even if its mount is hung or dead. @throws ENOENT */
export function pathOf(dir: string): string {
  try {
    return realMountPoint(dir);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `${dir}: ${strerror(errno)}`);
  }
}

/** Stops a daemon that is still starting on `dir`, and waits for its exit. */
export async function cancelReplacement(clock: Clock, dir: string): Promise<void> {
  const m = mountAt(dir);
  if (m?.connection !== null) return;
  sendSignal(m.pid, 'SIGTERM');
  await waitForExit(clock, m, CANCEL_WAIT_MS);
}

/**
 * Detaches the mount of a daemon that died or aborted, and cancels its replacement.
 * @returns whether there was one
 */
export async function unmountDead(clock: Clock, dir: string): Promise<boolean> {
  if (mountAt(dir)?.connection != null) return false;
  const there = mountOn(dir);
  const dead = listMounts().find((m) => !m.alive && m.mountPoint === dir &&
    (m.connection === null ? mountAt(dir) === undefined : m.connection.minor === there?.minor));
  if (dead === undefined && !await isDeadVolume(dir)) return false;
  await unmountFuse(dir, true);
  await cancelReplacement(clock, dir);
  if (dead !== undefined) await detachControl(controlDirOf(dead.ident));
  return true;
}
