/**
 * Finds the devices, image files and logs that every local user can read. A device has the contents
 * of all files, and a log has their names.
 *
 * A file counts only if others may also search every directory above it. Child processes check
 * that, because its file system may hang.
 */
import { isAgent } from '../../env/os/archive_agents.js';
import { CONTROL_TIMEOUT_MS } from '../../env/os/control_access.js';
import { ownerOfRelay } from '../../env/os/log_relay.js';
import { usersOf } from '../../env/os/mount_users.js';
import { pidPath, processes } from '../../env/os/proc.js';
import { runBounded } from '../../env/os/run_with_timeout.js';
import { shellWord } from '../../util/text.js';
import type { Check, Facts, ReadableFile } from './finding.js';
import { warning } from './finding.js';

/** The manual's place for the log of an agent that runs without systemd. */
const AGENT_LOG = '/var/log/scoutfs-archive.log';
const IS_READABLE = `[ -f "$1" ] || [ -b "$1" ] || exit 1
path=$(realpath -- "$1") || exit 1
case $(stat -c %A "$path") in ???????r*) ;; *) exit 1 ;; esac
while path=\${path%/*}; [ -n "$path" ]; do
  case $(stat -c %A "$path") in ?????????[xt]*) ;; *) exit 1 ;; esac
done`;
const EXPOSED = { device: 'the contents and names of private files',
  log: 'the names of private files' } as const;

/** The logs of the agents of these mounts. */
function agentLogs({ mounts, system }: Facts, isHost: boolean): string[] {
  const pids = processes();
  const all = pids.filter(isAgent);
  const agents = mounts.flatMap(({ mount: { connection } }) =>
    connection === null ? [] : usersOf(connection, false, all).map((user) => user.pid));
  const relays = pids.filter((pid) => agents.includes(ownerOfRelay(pid) ?? 0));

  return [
    ...isHost ? [AGENT_LOG] : [],
    ...agents.map((pid) => system.link(pidPath(pid, 'fd/2'))),
    ...relays.map((pid) => system.link(pidPath(pid, 'fd/1'))),
  ].filter((path) => path.startsWith('/'));
}

/** The devices that respond, and the image files behind loop devices. */
function devicePaths({ volumes, system }: Facts): string[] {
  return volumes.flatMap(({ meta, data }) => [meta, data]).flatMap((device) => {
    if (device?.state !== 'read' && device?.state !== 'denied') return [];
    const image = system.read(`/sys/dev/block/${device.majMin}/loop/backing_file`).trim();
    return image === '' ? [device.path] : [device.path, image];
  });
}

export async function findReadableFiles(f: Facts, isHost: boolean): Promise<ReadableFile[]> {
  const logs = new Set([...f.logs.map((log) => log.path), ...agentLogs(f, isHost)]);
  const files: ReadableFile[] = [
    ...[...new Set(devicePaths(f))].map((path) => ({ path, kind: 'device' as const })),
    ...[...logs].map((path) => ({ path, kind: 'log' as const })),
  ];

  const results = await Promise.all(files.map(({ path }) =>
    runBounded(IS_READABLE, [path], CONTROL_TIMEOUT_MS)));
  return files.filter((_, i) => results[i] !== null);
}

export const PERMISSIONS_CHECK: Check = {
  name: 'permissions',
  okText: () => '',
  find: (f) => (f.readableFiles ?? []).map(({ path, kind }) =>
    warning('readable', path, `is readable by all users, which exposes ${EXPOSED[kind]}`,
      `chmod o= ${shellWord(path)}`)),
};
