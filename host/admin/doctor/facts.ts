/**
 * Gathers the input of doctor's checks, without side effects and in bounded time.
 *
 *   system         files in /proc, /sys and /etc, read on demand
 *   mounts         their control trees and the tail of their logs, read by child processes
 *   volumes        the first blocks of both devices, read by child processes
 *   setups         the units and health records of the volumes that `setup` has configured
 *
 * A timeout is recorded as a fact. Data that this user may not read stays empty.
 */
import { REPORT_FILE } from '../../observe/archive/agent_report.js';
import { probeDevice, ProbedDevice } from '../../env/device/probe.js';
import type { DeviceProbe } from '../../env/device/probe.js';
import { runBounded } from '../../env/os/run_with_timeout.js';
import { timeText } from '../../env/clock.js';
import { CONTROL_TIMEOUT_MS, readControl } from '../../env/os/control_access.js';
import { DENTRY_CACHE_FILE, mountsAtRisk } from '../../env/os/dependent_mounts.js';
import { describeProcess } from '../../env/device/users.js';
import { deviceId, deviceWriters } from '../../env/device/writers.js';
import type { Env } from '../../env/env.js';
import { mountEntry } from '../../env/fuse/mount.js';
import { defaultLogPaths } from '../../env/os/log_dir.js';
import { isVolume, mountTable } from '../../env/os/mount_table.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf, listMounts } from '../../env/os/rundir.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { realSystem } from '../../env/os/system_files.js';
import type { SuperBlock } from '../../core/format.js';
import { isShortDeviceError } from '../../disk/short_device.js';
import { checkIsMeta, readOfflineSuper, readSupers } from '../../disk/super.js';
import { presentSlots, readQuorumBlock } from '../../server/quorum/quorum_block.js';
import { CORRUPTION_FILE, isSmallBlock, parseCorruptions } from '../../observe/corruption_log.js';
import { DATA_MISMATCHES_FILE } from '../../observe/data_mismatches.js';
import { DROPPED_PAGES_FILE } from '../../observe/dropped_pages.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { CLUSTER_FILES, clustersOf } from '../cluster_view.js';
import { FILE_LOCK_FILES } from '../file_lock_view.js';
import { isPrivateMount } from '../recover/private_mount.js';
import { recentFailures } from './fence_devices.js';
import type { Facts, LogLine, LogFacts, MountFacts, VolumeFacts } from './finding.js';
import { unmountedEntries } from './host_checks.js';
import { probeLostVolume } from './lost_volumes.js';
import { findReadableFiles } from './readable_files.js';
import { probeRollback } from './rollback_check.js';
import { probeBlocks, syncLogStatus } from './scrub_probe.js';
import { probeSetup, setupEntries } from './setup_probe.js';
import {
  probeCluster, probeDamagedFiles, probeKitSec, probeMismatches, probeModuleMounts, probeStateDir,
  query,
} from './state_probe.js';
import { isStopped, pidPath } from '../../env/os/proc.js';

const DEVICE_TIMEOUT_MS = 5000;
/** For reading many control files; generous, so that a busy host is not reported as dead. */
const TREE_TIMEOUT_MS = 10_000;
const LOG_TAIL_BYTES = 4 * 1024 * 1024;
const LOG_END = `[ -f "$1" ] && stat -L -c %s "$1" && tail -c ${LOG_TAIL_BYTES} "$1"`;
const DAY_SEC = 86_400;
const SECTOR_BYTES = 512;
const STDERR = 2;
/** The prefix of Node's crash message. */
const FATAL = 'FATAL ERROR';

/** Files read from every control tree. */
const MOUNT_FILES = [
  ...CLUSTER_FILES, 'fence/*/*', 'debug/volume', 'debug/sync', 'log_level', 'cluster_key',
  'mount_options/quorum_heartbeat_timeout_ms', 'debug/trigger/*', 'debug/holds', 'options',
  'counters/net_recv_invalid_message', 'counters/quorum_recv_invalid', 'counters/corrupt_*',
  'counters/quorum_read_invalid_block', CORRUPTION_FILE, DENTRY_CACHE_FILE, DROPPED_PAGES_FILE,
  'counters/srch_compact_error', 'counters/quorum_fence_error', REPORT_FILE, ...FILE_LOCK_FILES,
  DATA_MISMATCHES_FILE,
] as const;

/** What to check. Empty means the host and all its mounts. */
export interface Target {
  dir?: string;
  devices?: readonly string[];
}

/** Errors and warnings logged since `sinceTime`, including Node's crash messages. */
export function problemLines(text: string, sinceTime: string): LogLine[] {
  const found: LogLine[] = [];
  let time = '';
  for (const line of text.split('\n')) {
    const m = /^(\d{4}-\d\d-\d\dT[\d:.]+Z) (\w+) (.*)$/.exec(line);
    time = m?.[1] ?? time;
    if (time < sinceTime) continue;
    const [level, message] = m === null && line.startsWith(FATAL) ? ['error', line]
      : [m?.[2] ?? '', m?.[3] ?? ''];
    if (level === 'error' || level === 'warn') found.push({ time, level, text: message });
  }
  return found;
}

async function readLog(path: string, openAt: string, nowSec: number): Promise<LogFacts | null> {
  const out = await runBounded(LOG_END, [openAt], CONTROL_TIMEOUT_MS);
  if (out === null) return null;
  const whole = out.toString('utf8');
  const end = whole.indexOf('\n');
  const text = whole.slice(end + 1);
  return { path, sizeBytes: Number(whole.slice(0, end)), text,
    lines: problemLines(text,
      timeText({ sec: nowSec - DAY_SEC, nsec: 0 }).replace(' ', 'T')) };
}

/**
 * Reads each log once, however many mounts write to it. When checking one mount, only its own lines
 * count. When checking the host, all lines count, including those logged before a mount succeeded.
 */
async function readLogs(mounts: readonly MountFacts[], isHost: boolean, nowSec: number):
Promise<LogFacts[]> {
  const logs = new Map<string, string>(mounts.flatMap((m) =>
    m.logPath === null ? [] : [[m.logPath, pidPath(m.mount.pid, `fd/${STDERR}`)] as const]));
  for (const path of isHost ? defaultLogPaths() : []) if (!logs.has(path)) logs.set(path, path);
  const probes = await Promise.all([...logs].map(([path, at]) => readLog(path, at, nowSec)));
  const isWanted = ({ text }: LogLine): boolean => isHost || text.startsWith(FATAL) ||
    mounts.some((m) => text.startsWith(`${m.mount.ident} `));
  return probes.filter((l) => l !== null).map((l) => ({ ...l, lines: l.lines.filter(isWanted) }));
}

/** Under /dev, only /dev/shm contains regular files with user-chosen names. */
export function isDevicePath(path: string): boolean {
  return path.startsWith('/dev/') && !path.startsWith('/dev/shm/');
}

async function probeMount(system: SystemFiles, mount: MountInfo): Promise<MountFacts> {
  // A stopped process cannot respond, so do not wait for it.
  const stopped = isStopped(mount.pid);
  const files = stopped ? null
    : await readControl(controlDirOf(mount.ident), MOUNT_FILES, TREE_TIMEOUT_MS);
  const log = system.link(pidPath(mount.pid, `fd/${STDERR}`));
  const stateDir = await probeStateDir(mount, files);
  return { mount, files, stopped, stateDir, kitSec: await probeKitSec(mount, files, stateDir),
    mountsAtRisk: files === null ? [] : await mountsAtRisk(mount, files),
    damagedFiles: await probeDamagedFiles(mount, files, stateDir),
    mismatches: await probeMismatches(mount, files, stateDir),
    logPath: log.startsWith('/') && !isDevicePath(log) ? log : null };
}

/** Device size in bytes; from sysfs for block devices. */
export function sizeOf(system: SystemFiles, probe: DeviceProbe): number {
  return probe.kind !== 'block' ? probe.sizeBytes
    : Number(system.read(`/sys/dev/block/${probe.majMin}/size`).trim()) * SECTOR_BYTES;
}

function writersOf(probe: DeviceProbe | null, mounts: readonly MountInfo[]):
VolumeFacts['writers'] {
  if (probe?.state !== 'read') return [];
  const known = new Set(mounts.map((m) => m.pid));
  return deviceWriters(probe.path).filter((pid) => !known.has(pid))
    .map(describeProcess)
    // Skip daemons in containers that have their own run directory.
    .filter(({ isMount }) => !isMount)
    .map(({ text, program }) => ({ path: probe.path, writer: text, program }));
}

async function latestEvent(meta: ProbedDevice, sb: SuperBlock):
Promise<VolumeFacts['latestEvent']> {
  let latest: VolumeFacts['latestEvent'] = null;
  for (const { nr } of presentSlots(sb.qconf)) {
    const block = await readQuorumBlock(meta, nr, sb.hdr.fsid).catch(() => null);
    for (const e of block?.events ?? []) {
      if (Number(e.ts.sec) > (latest?.sec ?? 0)) latest = { sec: Number(e.ts.sec), slot: nr };
    }
  }
  return latest;
}

async function probeVolume(system: SystemFiles, pair: readonly string[],
  mounts: readonly MountFacts[], all: readonly MountInfo[]): Promise<VolumeFacts> {
  const [meta, data = null] = await Promise.all(pair.map((path) =>
    probeDevice(path, DEVICE_TIMEOUT_MS)));
  if (meta === undefined) throw errnoError('EINVAL', 'no device');
  const probe: VolumeFacts = { meta, data, sb: null, fault: null, mounts, latestEvent: null,
    writers: [...writersOf(meta, all), ...writersOf(data, all)] };
  if (meta.state !== 'read') return probe;
  const metaSeen = new ProbedDevice(meta, sizeOf(system, meta));
  try {
    const { sb } = await readOfflineSuper(metaSeen);
    checkIsMeta(metaSeen, sb);
    probe.sb = sb;
    probe.latestEvent = await latestEvent(metaSeen, sb);
    if (data?.state === 'read') {
      await readSupers(metaSeen, new ProbedDevice(data, sizeOf(system, data)));
      probe.rollback = await probeRollback(meta, data, DEVICE_TIMEOUT_MS);
    }
  } catch (e) {
    probe.fault = asScoutfsError(e).message;
    if (isShortDeviceError(e)) probe.shortDevice = String(e.data['shortDevice']);
  }
  return probe;
}

/** The mounts of this host; empty if this user may not list them. */
function visibleMounts(): MountInfo[] {
  try {
    return listMounts();
  } catch {
    return [];
  }
}

/** The mounts that the target selects. */
async function wantedOf({ dir, devices }: Target, all: readonly MountInfo[]): Promise<MountInfo[]> {
  if (dir !== undefined) {
    const minor = mountEntry(dir)?.minor;
    return all.filter((m) => m.alive && minor !== undefined && m.connection?.minor === minor);
  }
  const [path] = devices ?? [];
  if (path === undefined) return all.filter((m) => !isPrivateMount(m.mountPoint));
  // deviceId() accesses the image's backing file system, which may hang, so probe first.
  const { state } = await probeDevice(path, DEVICE_TIMEOUT_MS);
  const id = state === 'silent' ? null : deviceId(path);
  return id === null ? [] : all.filter((m) => deviceId(m.metaDevice) === id);
}

/**
 * Mount points whose daemon has exited. After local fencing, only the kernel's mount table still
 * lists such a mount. A live mount that merely uses another run directory responds to statfs.
 */
async function deadMounts({ dir, devices }: Target, all: readonly MountInfo[]): Promise<string[]> {
  if (devices !== undefined) return [];
  const only = dir === undefined ? null : mountEntry(dir)?.id;
  const entries = mountTable().filter((e) => isVolume(e) &&
    (only === null || e.id === only) &&
    !all.some((m) => m.alive && m.connection?.minor === e.minor));
  const results = await Promise.all(entries.map((e) =>
    runBounded('LC_ALL=C stat -f "$1" 2>&1; true', [e.dir], CONTROL_TIMEOUT_MS)));
  return entries.filter((_, i) => results[i]?.includes('not connected') === true).map((e) => e.dir);
}

/** Adds the bad blocks. Paths are names of users' files, so they are looked up only on request. */
async function probeMetadata(v: VolumeFacts, withPaths: boolean): Promise<void> {
  if (v.sb === null) return;
  const known = v.mounts.flatMap((m) => parseCorruptions(m.files?.get(CORRUPTION_FILE) ?? ''))
    .filter((c) => withPaths && !isSmallBlock(c));
  v.badBlocks = await probeBlocks(v.meta.path, known.map((c) => c.blkno));
  if (v.sb.syncLog !== true || v.data === null) return;
  v.syncLogs = await syncLogStatus(v.meta.path, v.data.path);
}

async function probeRecordedRids(v: VolumeFacts): Promise<void> {
  const records = v.sb === null ? null : await query('recordedMounts', v.meta.path);
  if (records !== null) v.recordedRids = records.mounts.map(({ rid }) => rid);
}

/** @throws EINVAL for a directory without a mount */
export async function gather(env: Env, target: Target, withPaths = false): Promise<Facts> {
  const system = env.system ?? realSystem;
  const all = visibleMounts();
  const wanted = await wantedOf(target, all);
  const nowSec = env.clock.now().sec;
  const mounts = await Promise.all(wanted.filter((m) => m.alive)
    .map((m) => probeMount(system, m)));
  const { devices } = target;
  const isHost = target.dir === undefined && devices === undefined;
  const probed = devices !== undefined
    ? [await probeVolume(system, devices.length > 1 ? devices
      : [...devices, ...wanted.slice(0, 1).map((m) => m.dataDevice)], mounts, all)]
    : await Promise.all([...new Map(wanted.map((m) => [m.metaDevice, m.dataDevice]))]
      .map((pair) => probeVolume(system, pair,
        mounts.filter((m) => m.mount.metaDevice === pair[0]), all)));
  const dirPath = probed.find((v) => v.meta.kind === 'folder')?.meta.path;
  if (dirPath !== undefined && (devices?.length ?? 0) > 1) {
    throw errnoError('EINVAL',
      `${dirPath}: is a directory; specify one mount point, or the devices of a volume`);
  }

  // A directory outside our mounts may be in a mount of the kernel module.
  const moduleMounts = isHost || dirPath !== undefined
    ? await probeModuleMounts(system, dirPath) : [];
  if (dirPath !== undefined && moduleMounts.length === 0) {
    throw errnoError('EINVAL', `${dirPath}: no volume is mounted here`);
  }

  const volumes = probed.filter((v) => v.meta.kind !== 'folder');
  await Promise.all(volumes.map((v) => probeMetadata(v, withPaths)));
  if (recentFailures({ system, nowSec }).length > 0) {
    await Promise.all(volumes.map(probeRecordedRids));
  }
  const setups = await Promise.all(setupEntries(system)
    .filter(({ dir }) => isHost || dir === target.dir || wanted.some((m) => m.mountPoint === dir))
    .map(async (entry) => {
      const setup = await probeSetup(system, entry, mounts);
      return { ...setup, ...await probeCluster(setup, volumes) };
    }));
  const lostVolumes = await Promise.all(unmountedEntries(system)
    .map((entry) => probeLostVolume(entry, DEVICE_TIMEOUT_MS)));
  const facts: Facts = {
    nowSec, isRoot: process.getuid?.() === 0, system, mounts, volumes, moduleMounts, setups,
    dead: await deadMounts(target, all), lostVolumes: lostVolumes.filter((v) => v !== null),
    clusters: clustersOf(mounts), logs: await readLogs(mounts, isHost, nowSec),
  };
  return { ...facts, readableFiles: await findReadableFiles(facts, isHost) };
}

/** Drops the facts about volumes other than those of the mounts `shown`. */
export async function restricted(f: Facts, shown: readonly MountInfo[]): Promise<Facts> {
  const isShown = ({ ident }: { ident: string }): boolean => shown.some((m) => m.ident === ident);
  const facts: Facts = {
    ...f, mounts: f.mounts.filter((m) => isShown(m.mount)), moduleMounts: [],
    clusters: f.clusters.filter((c) => c.here.some(isShown)),
    volumes: f.volumes.filter((v) => shown.some((m) => m.metaDevice === v.meta.path)),
    dead: f.dead.filter((dir) => shown.some((m) => m.mountPoint === dir)),
    setups: (f.setups ?? []).filter(({ dir }) => shown.some((m) => m.mountPoint === dir)),
  };

  const logs = f.logs.filter(({ path }) => facts.mounts.some((m) => m.logPath === path));
  return { ...facts, readableFiles: await findReadableFiles({ ...facts, logs }, false) };
}
