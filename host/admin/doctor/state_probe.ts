/**
 * Looks up the archive manager's state directory, on our mounts and on those of the kernel module.
 *
 * Invariant: a child process accesses the volume, so a hung mount cannot block `doctor`.
 */
import { constants } from 'node:fs';
import { CONTROL_TIMEOUT_MS, readControl } from '../../env/os/control_access.js';
import { mountOn, parseMountTable } from '../../env/os/mount_table.js';
import { runBounded } from '../../env/os/run_with_timeout.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf } from '../../env/os/rundir.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { reportIn } from '../../observe/archive/agent_report.js';
import type { StateDirStat } from '../../observe/archive/state_dir.js';
import { ARCHIVED_FILE, STATE_DIR } from '../../observe/archive/state_dir.js';
import { parsePending } from '../../observe/pending.js';
import type { ModuleMount, MountFacts, StateDirFacts } from './finding.js';

/** @returns null if the mount does not respond, or this user may not search its root */
async function statStateDir(dir: string): Promise<StateDirStat | 'absent' | null> {
  const out = await runBounded('LC_ALL=C stat -c "%u %f" "$1" 2>&1; true',
    [`${dir}/${STATE_DIR}`], CONTROL_TIMEOUT_MS);
  const text = out?.toString() ?? '';
  const [, uid, modeHex] = /^(\d+) ([0-9a-f]+)\n$/.exec(text) ?? [];
  if (modeHex === undefined) return text.includes('No such file') ? 'absent' : null;

  const mode = parseInt(modeHex, 16);
  return { isDirectory: (mode & constants.S_IFMT) === constants.S_IFDIR, uid: Number(uid), mode };
}

/** Skips a mount that does not respond, or that waits for anything but offline data and space. */
export async function probeStateDir(mount: MountInfo, files: MountFacts['files']):
Promise<StateDirFacts> {
  if (files === null || mount.connection === null) return null;
  if (mountOn(mount.mountPoint)?.minor !== mount.connection.minor) return null;
  const waits = parsePending(files.get('debug/pending') ?? '');
  if (waits.some(({ kind, secs }) => !['offline', 'space'].includes(kind) && secs >= 1)) {
    return null;
  }

  const stat = await statStateDir(mount.mountPoint);
  if (stat !== 'absent') return stat;
  if (reportIn(files) !== null) return 'lost';

  const archived = await readControl(controlDirOf(mount.ident), [ARCHIVED_FILE]);
  return archived?.get(ARCHIVED_FILE) === '1\n' ? 'lost' : null;
}

/** The module has no control file that tells a lost directory from one that never existed. */
export function probeModuleMounts(system: SystemFiles): Promise<ModuleMount[]> {
  const entries = parseMountTable(system.read('/proc/self/mountinfo'))
    .filter(({ type, root }) => type === 'scoutfs' && root === '/');

  return Promise.all(entries.map(async ({ dir }) => {
    const stat = await statStateDir(dir);
    return { dir, stateDir: stat === 'absent' ? null : stat };
  }));
}
