/**
 * The run directory: the mounts of this host and the processes that serve them.
 *
 *   <root>/f.<fsid>.r.<rid>/            the control tree of a mount, as upstream names it:
 *                                       a file system that its daemon serves
 *   <root>/.mounts/f.<fsid>.r.<rid>/    its record, plain files that outlive the daemon
 *       pid            "<pid> <start time>": the daemon; the start time detects a reused pid
 *       life           locked by the daemon as long as it lives, for other PID namespaces
 *       origin         "<boot id> <inode of the record>": a copy on a cloned host has others
 *       fsid, rid      16 hex digits
 *       mount_point, data_device, meta_device, quorum_slot_nr
 *       unrestricted   exists if the mount enforces neither retention nor quotas
 *       waiters        see waiter_signal.ts
 *       connection     "<minor> <mark> <descriptor>" of the FUSE connection, once it is mounted,
 *                      and "nested" if the volume is not the connection's root
 *   <root>/.staging.f.<fsid>.r.<rid>/   holds such a connection while it is being mounted
 *
 * The kernel's mount table, searched for the connection, determines where a mount is. The recorded
 * mount point is the requested one, and applies until the kernel lists the mount.
 *
 * The root is /run/scoutfs, or SCOUTFS_RUN_DIR if set. A record whose process is gone is left over
 * from a crash. It shows which rid ran here, which the local fence agent needs, and it is removed
 * once that rid is fenced. A control tree never exists without a record. Nothing here accesses a
 * control tree. Source: cli.md 3.1; super.md 1.
 */
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { mountIdent } from '../../observe/log.js';
import { asScoutfsError } from '../../observe/errors.js';
import { hex16 } from '../../util/text.js';
import type { FuseMount } from '../fuse/mount.js';
import { removeStaging, unmountFuse } from '../fuse/mount.js';
import type { Connection, MountEntry } from './mount_table.js';
import { isHeld, mountOn, mountTable } from './mount_table.js';
import { pidPath, readSafe, statFields } from './proc.js';
import { takeDevice } from '../device/locks.js';
import { lifelongFds } from './exec_self.js';
import { sendSignal } from './signal.js';
import { decodePath, encodePath } from './path_bytes.js';
import { PUBLIC_VOLATILE, replaceFile } from './whole_file.js';

const DEFAULT_ROOT = '/run/scoutfs';
/** The records' directory; hidden, so that scans for mounts skip it. */
const RECORDS = '.mounts';
/** A file of a record that its daemon keeps locked as long as it lives. */
const LIFE = 'life';
const UNRESTRICTED = 'unrestricted';
/** Where upstream's kernel module shows its mounts. */
export const KERNEL_ROOT = '/sys/fs/scoutfs';
const SYSFS_MAGIC = 0x62656572;
/** Field of /proc/<pid>/stat, counted after the command name, that is the start time. */
const STAT_START_FIELD = 19;
const KILL_POLL_MS = 10;
const KILL_WAIT_MS = 10_000;

export interface MountInfo {
  ident: string;
  /** The directory of its record. */
  dir: string;
  fsid: bigint;
  rid: bigint;
  pid: number;
  /** Start time of the process, to detect a reused pid. */
  startTime: string;
  /** The process that served the mount still runs. */
  alive: boolean;
  /** The current mount point; the requested one if it is not mounted anywhere. */
  mountPoint: string;
  /** Null before it is mounted. `fd` is the daemon's descriptor. */
  connection: Connection & { fd: number; isNested?: boolean } | null;
  dataDevice: string;
  metaDevice: string;
  quorumSlotNr: number | null;
}

export interface MountDescription {
  fsid: bigint;
  rid: bigint;
  mountPoint: string;
  dataDevice: string;
  metaDevice: string;
  quorumSlotNr: number | null;
  isUnrestricted?: boolean | undefined;
}

export function runRoot(): string {
  return process.env['SCOUTFS_RUN_DIR'] ?? DEFAULT_ROOT;
}

/** As `mkdir -p`. Users read the run directory, so root's umask does not apply. */
export function makePublicDir(dir: string): void {
  if (fs.existsSync(dir)) return;

  makePublicDir(dirname(dir));
  const isNew = fs.mkdirSync(dir, { recursive: true, mode: 0o755 }) !== undefined;
  if (isNew) fs.chmodSync(dir, 0o755);
}

function writePublicFile(path: string, contents: string | Buffer): void {
  fs.writeFileSync(path, contents, { mode: 0o644 });
  fs.chmodSync(path, 0o644);
}

/** Start time of a running process, null when there is none. */
function startTime(pid: number): string | null {
  try {
    const fields = statFields(pid);
    // A zombie counts as gone, unless it still has other threads, which may have writes in flight.
    const ended = fields[0] === 'Z' || fields[0] === 'X';
    if (ended && fs.readdirSync(pidPath(pid, 'task')).length <= 1) return null;
    return fields[STAT_START_FIELD] ?? null;
  } catch {
    return null;
  }
}

/** The control tree of a mount. */
export function controlDirOf(ident: string): string {
  return join(runRoot(), ident);
}

export function stagingDirOf(ident: string): string {
  return join(runRoot(), `.staging.${ident}`);
}

/** The directory of a mount's record. */
export function recordOf(ident: string): string {
  return join(runRoot(), RECORDS, ident);
}

function originOf(recordDir: string): string {
  const bootId = readSafe('/proc/sys/kernel/random/boot_id').trim();
  const ino = fs.statSync(recordDir, { bigint: true, throwIfNoEntry: false })?.ino ?? 0n;
  return `${bootId} ${ino}\n`;
}

/** Whether a record may come from another host. A run directory on a disk is cloned with it. */
export function isCopiedRecord(m: MountInfo): boolean {
  const origin = readSafe(join(m.dir, 'origin'));
  // A daemon before 0.5.0 has left none.
  return origin !== '' && origin !== originOf(m.dir);
}

/** Announces this process as the daemon of a mount. @returns the record's directory */
export function createRunDir(d: MountDescription): string {
  const dir = recordOf(mountIdent(d.fsid, d.rid));
  makePublicDir(dir);
  const files: Record<string, string> = {
    pid: `${process.pid} ${startTime(process.pid) ?? ''}\n`,
    origin: originOf(dir),
    fsid: `${hex16(d.fsid)}\n`,
    rid: `${hex16(d.rid)}\n`,
    mount_point: `${d.mountPoint}\n`,
    data_device: `${d.dataDevice}\n`,
    meta_device: `${d.metaDevice}\n`,
    quorum_slot_nr: `${d.quorumSlotNr ?? -1}\n`,
    ...d.isUnrestricted === true && { [UNRESTRICTED]: '' },
  };
  for (const [name, text] of Object.entries(files)) {
    writePublicFile(join(dir, name), encodePath(text));
  }
  // Stays open: the kernel drops the lock when the last thread of this process has exited.
  const lifeFd = fs.openSync(join(dir, LIFE), 'w');
  takeDevice(lifeFd, true);
  lifelongFds.add(lifeFd);
  return dir;
}

/**
 * Whether the daemon of a mount holds its record's lock, which all PID namespaces can see.
 * @returns null if there is no lock file: locks do not work here, or the daemon is an older version
 */
export function holdsLife(m: MountInfo): boolean | null {
  try {
    const fd = fs.openSync(join(m.dir, LIFE), 'r');
    const isFree = takeDevice(fd, false);
    fs.closeSync(fd);
    return !isFree;
  } catch {
    return null;
  }
}

export const isUnrestrictedMount = (m: MountInfo): boolean =>
  fs.existsSync(join(m.dir, UNRESTRICTED));

/** Records a mount's FUSE connection. */
export function recordConnection(recordDir: string, fuse: FuseMount, isNested: boolean): void {
  const { identity: { minor, mark }, fd } = fuse;
  const text = `${minor} ${mark} ${fd}${isNested ? ' nested' : ''}\n`;
  replaceFile(join(recordDir, 'connection'), text, PUBLIC_VOLATILE);
}

/** Makes the directory that a control tree is mounted on. */
export function makeControlDir(dir: string): void {
  fs.mkdirSync(dir, { recursive: true, mode: 0o755 });
}

/** Detaches and removes a control tree, whether or not it is still served. Never rejects. */
export async function detachControl(dir: string): Promise<void> {
  try {
    // Resolve only the parent: the mount itself may have no daemon to respond.
    const real = join(fs.realpathSync(dirname(dir)), basename(dir));
    if (mountOn(real) !== null) await unmountFuse(real, true);
    fs.rmdirSync(real);
  } catch {
    // never created, or still mounted; a later cleanup detaches it
  }
}

async function detachAll(ident: string): Promise<void> {
  await removeStaging(stagingDirOf(ident));
  await detachControl(controlDirOf(ident));
}

/** Detaches the control trees of dead daemons; their records stay for the fence agent. */
export async function detachDead(): Promise<void> {
  for (const m of listMounts()) if (!m.alive) await detachAll(m.ident);
}

/** Removes all that a mount has in the run directory. */
export async function removeMount(ident: string): Promise<void> {
  await detachAll(ident);
  fs.rmSync(recordOf(ident), { recursive: true, force: true });
}

function readConnection(dir: string): MountInfo['connection'] {
  const text = readSafe(join(dir, 'connection')).trim();
  if (text === '') return null;
  const [minor = -1, mark = 0, fd = -1] = text.split(' ').map(Number);
  return { minor, mark, fd, isNested: text.endsWith('nested') };
}

function whereIs(c: Connection | null, given: string, table: readonly MountEntry[]): string {
  if (c === null || !isHeld(c, table)) return given;
  const dirs = table.filter((e) => e.minor === c.minor).map((e) => e.dir);
  return dirs.includes(given) ? given : dirs[0] ?? given;
}

function readMount(ident: string, table: readonly MountEntry[]): MountInfo | null {
  const dir = recordOf(ident);
  // Not trimmed: a path may end with white space.
  const file = (name: string): string =>
    decodePath(fs.readFileSync(join(dir, name))).replace(/\n$/, '');
  try {
    const [pidText, start] = file('pid').split(' ');
    const pid = Number(pidText);
    const slot = Number(file('quorum_slot_nr'));
    const connection = readConnection(dir);
    return {
      ident, dir, pid, startTime: start ?? '',
      fsid: BigInt(`0x${file('fsid')}`), rid: BigInt(`0x${file('rid')}`),
      alive: start !== undefined && startTime(pid) === start,
      connection, mountPoint: whereIs(connection, file('mount_point'), table),
      dataDevice: file('data_device'),
      metaDevice: file('meta_device'), quorumSlotNr: slot < 0 ? null : slot,
    };
  } catch {
    // partly created or removed: not a mount
    return null;
  }
}

/** All mounts of this host that have a record, dead ones included. */
export function listMounts(): MountInfo[] {
  try {
    const idents = fs.readdirSync(join(runRoot(), RECORDS));
    const table = idents.length === 0 ? [] : mountTable();
    return idents.map((ident) => readMount(ident, table)).filter((m) => m !== null);
  } catch (e) {
    if (asScoutfsError(e).errno === 'ENOENT') return [];
    throw e;
  }
}

/** The live mount that is the topmost one on a real path, if there is one. */
export function mountAt(dir: string): MountInfo | undefined {
  const there = mountOn(dir);
  return listMounts().find((m) => m.alive &&
    // No connection: it is still starting, or its daemon predates connection records.
    (m.connection === null ? m.mountPoint === dir
      : there?.minor === m.connection.minor && isHeld(m.connection)));
}

/** Whether a mount is unmounted while its daemon is still committing and exiting. */
export function isLeaving(m: MountInfo): boolean {
  return m.alive && m.connection !== null && !isHeld(m.connection);
}

/** Whether a kernel module of this host serves the mount; without a rid, any mount. */
export function isKernelMount(rid?: bigint): boolean {
  try {
    // Under `scoutfs exec` the directory shows our own mounts.
    if (fs.statfsSync(KERNEL_ROOT).type !== SYSFS_MAGIC) return false;
    return fs.readdirSync(KERNEL_ROOT).some((ident) => rid === undefined ||
      fs.readFileSync(join(KERNEL_ROOT, ident, 'rid'), 'utf8').trim() === hex16(rid));
  } catch {
    return false;
  }
}

/** Whether a mount's daemon still runs. It removes its record before it exits. */
export function daemonRuns(m: Pick<MountInfo, 'pid' | 'startTime'>): boolean {
  return startTime(m.pid) === m.startTime;
}

/** Kills the daemon of a mount and waits until it is gone. @returns whether it is gone */
export async function killMount(m: MountInfo): Promise<boolean> {
  if (m.alive) sendSignal(m.pid, 'SIGKILL');
  for (let waitedMs = 0; waitedMs < KILL_WAIT_MS; waitedMs += KILL_POLL_MS) {
    if (!daemonRuns(m)) return true;
    await new Promise((resolve) => { setTimeout(resolve, KILL_POLL_MS); });
  }
  return false;
}
