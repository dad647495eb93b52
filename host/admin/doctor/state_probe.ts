/**
 * Looks up the archive manager's state directory, on our mounts and on those of the kernel module.
 * For a cluster, it also reads what the volume stores about fencing. It finds the paths of files
 * that have lost data or failed a checksum.
 *
 * Invariant: a child process accesses the volume, so a hung mount cannot block `doctor`.
 */
import { constants } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { realMountPoint } from '../../env/fuse/mount.js';
import { mountOf, mountOn, parseMountTable } from '../../env/os/mount_table.js';
import { runBounded } from '../../env/os/run_with_timeout.js';
import type { MountInfo } from '../../env/os/rundir.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { programUrl } from '../../env/paths.js';
import { lacksCurrentKit, reportIn } from '../../observe/archive/agent_report.js';
import type { StateDirStat } from '../../observe/archive/state_dir.js';
import { STATE_DIR } from '../../observe/archive/state_dir.js';
import { DATA_MISMATCHES_FILE, parseDataMismatches } from '../../observe/data_mismatches.js';
import { DROPPED_PAGES_FILE, parseDroppedPages } from '../../observe/dropped_pages.js';
import { parsePending } from '../../observe/pending.js';
import { presentSlots } from '../../server/quorum/quorum_block.js';
import { isLoopback } from '../setup/members.js';
import type {
  DamagedFile, MismatchedFile, ModuleMount, MountFacts, SetupFacts, StateDirFacts, VolumeFacts,
} from './finding.js';
import type { StateQuery, StateReply } from './state_probe_main.js';

/** Includes the start of Node on a busy host. */
const QUERY_TIMEOUT_MS = 30_000;
const STAT_TIMEOUT_MS = 5000;

/** @returns null if the mount does not respond, or this user may not search its root */
async function statStateDir(dir: string): Promise<StateDirStat | 'absent' | null> {
  const out = await runBounded('LC_ALL=C stat -c "%u %f" "$1" 2>&1; true',
    [`${dir}/${STATE_DIR}`], STAT_TIMEOUT_MS);
  const text = out?.toString() ?? '';
  const [, uid, modeHex] = /^(\d+) ([0-9a-f]+)\n$/.exec(text) ?? [];
  if (modeHex === undefined) return text.includes('No such file') ? 'absent' : null;

  const mode = parseInt(modeHex, 16);
  return { isDirectory: (mode & constants.S_IFMT) === constants.S_IFDIR, uid: Number(uid), mode };
}

/** @returns null if the mount does not respond, or this user is not root */
export async function query<Q extends StateQuery>(name: Q, ...args: string[]):
Promise<StateReply<Q> | null> {
  const program = fileURLToPath(programUrl('admin/doctor/state_probe_main.js'));
  const out = await runBounded('unset NODE_OPTIONS NODE_EXTRA_CA_CERTS; exec "$@"',
    [process.execPath, program, name, ...args], QUERY_TIMEOUT_MS);
  return out === null || out.length === 0 ? null : JSON.parse(out.toString()) as StateReply<Q>;
}

/** @param agent the mount's latest agent, if it has had one */
export async function inspectStateDir(dir: string, agent: { running: boolean } | null = null):
Promise<StateDirFacts> {
  const stat = await statStateDir(dir);
  if (stat === null) return 'unknown';
  if (stat === 'absent') {
    const hasArchive = agent !== null || await query('hasArchivedFiles', dir);
    if (hasArchive === null) return 'unknown';
    return hasArchive ? 'lost' : null;
  }

  if (!stat.isDirectory) return stat;
  // A running agent restores the id and the policy itself.
  const isComplete = agent?.running === true || await query('hasIdAndPolicy', dir);
  return { ...stat, lacksIdOrPolicy: isComplete === null ? null : !isComplete };
}

function isReachable({ connection, mountPoint }: MountInfo): boolean {
  return connection !== null && mountOn(mountPoint)?.minor === connection.minor;
}

/** Skips a mount that does not respond, or that waits for anything but offline data and space. */
export async function probeStateDir(mount: MountInfo, files: MountFacts['files']):
Promise<StateDirFacts> {
  if (files === null || !isReachable(mount)) return null;
  const waits = parsePending(files.get('debug/pending') ?? '');
  if (waits.some(({ kind, secs }) => !['offline', 'space'].includes(kind) && secs >= 1)) {
    return 'busy';
  }

  return inspectStateDir(mount.mountPoint, reportIn(files));
}

/** An agent's report of a missing or outdated kit can predate the latest kit. */
export async function probeKitSec({ mountPoint }: MountInfo, files: MountFacts['files'],
  stateDir: StateDirFacts): Promise<number | null> {
  const isReadable = stateDir !== null && typeof stateDir === 'object';
  if (!isReadable || !lacksCurrentKit(reportIn(files) ?? {})) return null;

  return query('kitSec', mountPoint);
}

export async function probeDamagedFiles(mount: MountInfo, files: MountFacts['files'],
  stateDir: StateDirFacts): Promise<DamagedFile[]> {
  const dropped = parseDroppedPages(files?.get(DROPPED_PAGES_FILE) ?? '');
  if (dropped.length === 0 || stateDir === 'busy' || !isReachable(mount)) return dropped;

  const paths = await query('paths', mount.mountPoint, ...dropped.map(({ ino }) => String(ino)));
  if (paths === null) return dropped;
  return dropped.flatMap((file, i) => {
    const path = paths[i] ?? null;
    return path === null ? [] : [{ ...file, path }];
  });
}

export async function probeMismatches(mount: MountInfo, files: MountFacts['files'],
  stateDir: StateDirFacts): Promise<MismatchedFile[]> {
  const listed = parseDataMismatches(files?.get(DATA_MISMATCHES_FILE) ?? '');
  if (listed.length === 0 || stateDir === 'busy' || !isReachable(mount)) return listed;

  return await query('mismatches', mount.mountPoint) ?? listed;
}

/** The list of mounts comes from the device, so it is available while the cluster is blocked. */
export async function probeCluster({ dir, mount }: SetupFacts, volumes: readonly VolumeFacts[]):
Promise<Pick<SetupFacts, 'cluster'>> {
  const volume = volumes.find((v) => v.mounts.some((m) => m === mount));
  if (mount === null || volume?.sb == null) return {};

  const members = presentSlots(volume.sb.qconf).map(({ at }) => at.addr);
  if (members.every(isLoopback)) return {};

  const isReadable = mount.stateDir !== null && typeof mount.stateDir === 'object';
  const [withoutSlot, records] = await Promise.all([query('withoutSlot', volume.meta.path),
    isReadable ? query('fenceTests', dir, ...members.map(String)) : null]);
  return { cluster: { withoutSlot, records } };
}

/** @param path selects the mount that contains this directory; by default, all are probed */
export function probeModuleMounts(system: SystemFiles, path?: string): Promise<ModuleMount[]> {
  const table = parseMountTable(system.read('/proc/self/mountinfo'));
  const entries = table.filter((e) => e.type === 'scoutfs' && e.root === '/' &&
    (path === undefined || e === mountOf(realMountPoint(path), table)));

  return Promise.all(entries.map(async ({ dir }) =>
    ({ dir, stateDir: await inspectStateDir(dir) })));
}
