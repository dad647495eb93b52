/**
 * `scoutfs cluster`: shows members, the leader, mounts, pending waits, file locks and holds.
 *
 * It reads the control trees of this host's mounts, or of the mount at DIR, and sends nothing to
 * other hosts. Each tree is read by a child process that is killed if the daemon does not respond.
 * --json prints `{ "clusters": [Cluster, ...] }` (see cluster_view.ts), each with `fileLocks`
 * (file_lock_view.ts) and `holds` (hold_view.ts). Fields may be added, but not removed or changed.
 */
import { CONTROL_TIMEOUT_MS, readControl } from '../../env/os/control_access.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf, listMounts, mountAt, runRoot } from '../../env/os/rundir.js';
import { errnoError } from '../../observe/errors.js';
import { HOLDS_FILE } from '../../observe/hold_lines.js';
import type { MountReply } from '../../admin/cluster_view.js';
import { CLUSTER_FILES, clusterLines, clustersOf } from '../../admin/cluster_view.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { FILE_LOCK_FILES, fileLockSection, fileLocksOf } from '../../admin/file_lock_view.js';
import { holdSection, holdsOf } from '../../admin/hold_view.js';
import { pathOf } from '../mounting/unmounting.js';
import { isStopped } from '../../env/os/proc.js';

/** The live mounts to query. @throws ENOENT, EINVAL when there are none */
function mountsToQuery(dir: string | undefined): MountInfo[] {
  if (dir !== undefined) {
    const mount = mountAt(pathOf(dir));
    if (mount === undefined) throw errnoError('EINVAL', `${dir}: no volume is mounted here`);
    return [mount];
  }
  const mounts = listMounts().filter((m) => m.alive);
  if (mounts.length === 0) {
    throw errnoError('ENOENT', `no volume is mounted on this host (searched ${runRoot()})`);
  }
  return mounts;
}

async function query(mount: MountInfo): Promise<MountReply> {
  // A stopped process cannot respond, so do not wait for it.
  const stopped = isStopped(mount.pid);
  const files = stopped ? null
    : await readControl(controlDirOf(mount.ident),
      [...CLUSTER_FILES, ...FILE_LOCK_FILES, HOLDS_FILE], 2 * CONTROL_TIMEOUT_MS);
  return { mount, files, stopped };
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const replies = await Promise.all(mountsToQuery(args.optional(0)).map(query));
  const clusters = clustersOf(replies).map((c) =>
    ({ ...c, fileLocks: fileLocksOf(replies, c.fsid), holds: holdsOf(replies, c.fsid) }));
  clusters.forEach((c, i) => {
    if (i > 0) io.out('');
    for (const line of [...clusterLines(c), ...fileLockSection(c.fileLocks)]) io.out(line);
    for (const line of holdSection(c.holds)) io.out(line);
  });
  io.result({ clusters });
  return 0;
}

export const clusterCommand: CommandSpec = {
  name: 'cluster',
  group: 'Monitoring',
  args: ['[DIR]'],
  description: 'Show members, leader, mounts and waits for the mount at DIR or all local mounts',
  options: [],
  json: true,
  usageStatus: 2,
  run,
};
