/**
 * Gathers what the doctor's checks look at, without disturbing anybody and in bounded time.
 *
 *   the system     files of /proc, /sys and /etc, read when a check asks for them
 *   mounts         their control trees and the end of their logs, read by children
 *   volumes        the first blocks of both devices, read by children
 *
 * What does not answer is a fact too. What this user may not see stays empty.
 */
import { lookAtDevice, SeenDevice } from '../../env/device/probe.js';
import type { DeviceLook } from '../../env/device/probe.js';
import { runBounded } from '../../env/os/run_with_timeout.js';
import { timeText } from '../../env/clock.js';
import { CONTROL_TIMEOUT_MS, readControl } from '../../env/os/control_access.js';
import { processText } from '../../env/device/users.js';
import { deviceId, deviceWriters } from '../../env/device/writers.js';
import type { Env } from '../../env/env.js';
import { realMountPoint } from '../../env/fuse/mount.js';
import type { MountEntry } from '../../env/os/mount_table.js';
import { mountOf, mountTable } from '../../env/os/mount_table.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf, listMounts, runRoot } from '../../env/os/rundir.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { realSystem } from '../../env/os/system_files.js';
import { resolve } from 'node:path';
import type { SuperBlock } from '../../core/format.js';
import { checkIsMeta, readOfflineSuper, readSupers } from '../../disk/super.js';
import { presentSlots, readQuorumBlock } from '../../server/quorum/quorum_block.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { isStopped } from '../commands/cluster.js';
import { CLUSTER_FILES, clustersOf } from '../cluster_view.js';
import type { Facts, LogLine, LogLook, MountLook, VolumeLook } from './finding.js';
import { pidPath } from '../../env/os/proc.js';

const DEVICE_TIMEOUT_MS = 5000;
/** For many files of a control tree: a busy host is not to be taken for a dead one. */
const TREE_TIMEOUT_MS = 10_000;
const LOG_TAIL_BYTES = 4 * 1024 * 1024;
const LOG_END = `[ -f "$1" ] && stat -L -c %s "$1" && tail -c ${LOG_TAIL_BYTES} "$1"`;
const DAY_SEC = 86_400;
const SECTOR_BYTES = 512;
const STDERR = 2;
/** How Node begins when it dies. */
const FATAL = 'FATAL ERROR';

/** Of every control tree. */
export const MOUNT_FILES = [
  ...CLUSTER_FILES, 'fence/*/*', 'debug/volume', 'log_level',
  'mount_options/quorum_heartbeat_timeout_ms', 'debug/trigger/*',
  'counters/net_recv_invalid_message', 'counters/quorum_recv_invalid', 'counters/corrupt_*',
  'counters/srch_compact_error', 'counters/quorum_fence_error',
] as const;

/** What the doctor is asked about: nothing is the host with all its mounts. */
export interface Target {
  dir?: string;
  devices?: readonly string[];
}

/** Lines of the last day that complain; what Node says when it dies belongs to them. */
export function complaintsIn(text: string, sinceTime: string): LogLine[] {
  const found: LogLine[] = [];
  let time = '';
  for (const line of text.split('\n')) {
    const m = /^(\d{4}-\d\d-\d\dT[\d:.]+Z) (\w+) (.*)$/.exec(line);
    time = m?.[1] ?? time;
    if (time < sinceTime) continue;
    const [level, said] = m === null && line.startsWith(FATAL) ? ['error', line]
      : [m?.[2] ?? '', m?.[3] ?? ''];
    if (level === 'error' || level === 'warn') found.push({ time, level, text: said });
  }
  return found;
}

async function lookAtLog(path: string, openAt: string, nowSec: number): Promise<LogLook | null> {
  const out = await runBounded(LOG_END, [openAt], CONTROL_TIMEOUT_MS);
  if (out === null) return null;
  const whole = out.toString('utf8');
  const end = whole.indexOf('\n');
  const text = whole.slice(end + 1);
  return { path, sizeBytes: Number(whole.slice(0, end)), text,
    lines: complaintsIn(text,
      timeText({ sec: nowSec - DAY_SEC, nsec: 0 }).replace(' ', 'T')) };
}

/**
 * Each log once, however many mounts write to it. Of one mount only what it said itself counts;
 * of the whole host also what was said before anything was mounted.
 */
async function lookAtLogs(mounts: readonly MountLook[], isHost: boolean, nowSec: number):
Promise<LogLook[]> {
  const logs = new Map<string, string>(mounts.flatMap((m) =>
    m.logPath === null ? [] : [[m.logPath, pidPath(m.mount.pid, `fd/${STDERR}`)] as const]));
  const usual = resolve(runRoot(), 'scoutfs.log');
  if (isHost && !logs.has(usual)) logs.set(usual, usual);
  const looks = await Promise.all([...logs].map(([path, at]) => lookAtLog(path, at, nowSec)));
  const isWanted = ({ text }: LogLine): boolean => isHost || text.startsWith(FATAL) ||
    mounts.some((m) => text.startsWith(`${m.mount.ident} `));
  return looks.filter((l) => l !== null).map((l) => ({ ...l, lines: l.lines.filter(isWanted) }));
}

/** Below /dev only /dev/shm has plain files, with names that users give. */
export function isDevicePath(path: string): boolean {
  return path.startsWith('/dev/') && !path.startsWith('/dev/shm/');
}

async function lookAtMount(system: SystemFiles, mount: MountInfo): Promise<MountLook> {
  // A stopped process answers nothing: it need not be waited for.
  const stopped = isStopped(mount.pid);
  const files = stopped ? null
    : await readControl(controlDirOf(mount.ident), MOUNT_FILES, TREE_TIMEOUT_MS);
  const log = system.link(pidPath(mount.pid, `fd/${STDERR}`));
  return { mount, files, stopped,
    logPath: log.startsWith('/') && !isDevicePath(log) ? log : null };
}

/** Bytes of a device, by what the system says of block devices. */
export function sizeOf(system: SystemFiles, look: DeviceLook): number {
  return look.kind !== 'block' ? look.sizeBytes
    : Number(system.read(`/sys/dev/block/${look.majMin}/size`).trim()) * SECTOR_BYTES;
}

function writersOf(look: DeviceLook | null, mounts: readonly MountInfo[]): VolumeLook['writers'] {
  if (look?.state !== 'read') return [];
  const known = new Set(mounts.map((m) => m.pid));
  return deviceWriters(look.path).filter((pid) => !known.has(pid))
    .map((pid) => ({ path: look.path, who: processText(pid) }))
    // Of a container with a run directory of its own.
    .filter(({ who }) => !who.startsWith('the mount at '));
}

async function latestEvent(meta: SeenDevice, sb: SuperBlock): Promise<VolumeLook['latestEvent']> {
  let latest: VolumeLook['latestEvent'] = null;
  for (const { nr } of presentSlots(sb.qconf)) {
    const block = await readQuorumBlock(meta, nr, sb.hdr.fsid).catch(() => null);
    for (const e of block?.events ?? []) {
      if (Number(e.ts.sec) > (latest?.sec ?? 0)) latest = { sec: Number(e.ts.sec), slot: nr };
    }
  }
  return latest;
}

async function lookAtVolume(system: SystemFiles, pair: readonly string[],
  mounts: readonly MountLook[], all: readonly MountInfo[]): Promise<VolumeLook> {
  const [meta, data = null] = await Promise.all(pair.map((path) =>
    lookAtDevice(path, DEVICE_TIMEOUT_MS)));
  if (meta === undefined) throw errnoError('EINVAL', 'no device');
  const look: VolumeLook = { meta, data, sb: null, fault: null, mounts, latestEvent: null,
    writers: [...writersOf(meta, all), ...writersOf(data, all)] };
  if (meta.state !== 'read') return look;
  const metaSeen = new SeenDevice(meta, sizeOf(system, meta));
  try {
    const { sb } = await readOfflineSuper(metaSeen);
    checkIsMeta(metaSeen, sb);
    look.sb = sb;
    look.latestEvent = await latestEvent(metaSeen, sb);
    if (data?.state === 'read') {
      await readSupers(metaSeen, new SeenDevice(data, sizeOf(system, data)));
    }
  } catch (e) {
    look.fault = asScoutfsError(e).message;
  }
  return look;
}

/**
 * The mounted volume that a path leads into. By the kernel's table alone: whoever looks at a
 * path in a mount may never come back.
 */
function mountEntry(path: string): MountEntry | null {
  const table = mountTable();
  const leads = (to: string): MountEntry | null => {
    const at = mountOf(to, table);
    return at?.type === 'fuse.scoutfs' ? at : null;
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

/** The mounts of this host; none for somebody who may not see them. */
function visibleMounts(): MountInfo[] {
  try {
    return listMounts();
  } catch {
    return [];
  }
}

/** The mounts that are asked about. */
async function wantedOf({ dir, devices }: Target, all: readonly MountInfo[]): Promise<MountInfo[]> {
  if (dir !== undefined) {
    const minor = mountEntry(dir)?.minor;
    return all.filter((m) => m.alive && m.connection?.minor === minor);
  }
  const [path] = devices ?? [];
  if (path === undefined) return [...all];
  // Comparing asks the file system that an image lies on, which may hang.
  const { state } = await lookAtDevice(path, DEVICE_TIMEOUT_MS);
  const id = state === 'silent' ? null : deviceId(path);
  return id === null ? [] : all.filter((m) => deviceId(m.metaDevice) === id);
}

/**
 * Mount points whose daemon is gone. When it was fenced from this host, nothing but the kernel
 * remembers it; a mount that only has another run directory answers.
 */
async function deadMounts({ dir, devices }: Target, all: readonly MountInfo[]): Promise<string[]> {
  if (devices !== undefined) return [];
  const only = dir === undefined ? null : mountEntry(dir)?.id;
  const entries = mountTable().filter((e) => e.type === 'fuse.scoutfs' &&
    (only === null || e.id === only) &&
    !all.some((m) => m.alive && m.connection?.minor === e.minor));
  const answers = await Promise.all(entries.map((e) =>
    runBounded('LC_ALL=C stat -f "$1" 2>&1; true', [e.dir], CONTROL_TIMEOUT_MS)));
  return entries.filter((_, i) => answers[i]?.includes('not connected') === true).map((e) => e.dir);
}

/** @throws EINVAL for a folder without a mount */
export async function gather(env: Env, target: Target): Promise<Facts> {
  const system = env.system ?? realSystem;
  const all = visibleMounts();
  const wanted = await wantedOf(target, all);
  const nowSec = env.clock.now().sec;
  const mounts = await Promise.all(wanted.filter((m) => m.alive)
    .map((m) => lookAtMount(system, m)));
  const { devices } = target;
  const isHost = target.dir === undefined && devices === undefined;
  const volumes = devices !== undefined
    ? [await lookAtVolume(system, devices.length > 1 ? devices
      : [...devices, ...wanted.slice(0, 1).map((m) => m.dataDevice)], mounts, all)]
    : await Promise.all([...new Map(wanted.map((m) => [m.metaDevice, m.dataDevice]))]
      .map((pair) => lookAtVolume(system, pair,
        mounts.filter((m) => m.mount.metaDevice === pair[0]), all)));
  const folder = volumes.find((v) => v.meta.kind === 'folder')?.meta.path;
  if (folder !== undefined) {
    throw errnoError('EINVAL', (devices?.length ?? 0) < 2 ? `${folder}: no volume is mounted here`
      : `${folder}: is a folder; name one mount point, or the devices of a volume`);
  }
  return {
    nowSec, isRoot: process.getuid?.() === 0, system, mounts, volumes,
    dead: await deadMounts(target, all),
    clusters: clustersOf(mounts), logs: await lookAtLogs(mounts, isHost, nowSec),
  };
}
