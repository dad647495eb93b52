/**
 * Finds the processes that still run the program or the Node from before an upgrade. It compares
 * files instead of versions, because a package that is rebuilt with a newer Node keeps its version.
 */
import { basename } from 'node:path';
import { CURRENT_INSTALLATION, installationOf } from '../../env/os/installations.js';
import { pidPath, procRoot } from '../../env/os/proc.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { shellWord } from '../../util/text.js';
import type { Check, Finding } from './finding.js';
import { warning } from './finding.js';

/** Helper processes are left out: they end with their parents. */
const PROGRAM = /\/(daemon_main|scoutfs(-\w+)?)\.js$/;

/** The program and its arguments; empty for other processes. */
function commandOf(system: SystemFiles, pid: number): string[] {
  const words = system.read(pidPath(pid, 'cmdline')).split('\0');
  const at = words.findIndex((word) => PROGRAM.test(word));
  return at < 0 ? [] : words.slice(at);
}

function hasOldInstallation(system: SystemFiles, pid: number): boolean {
  const dir = installationOf(commandOf(system, pid)[0] ?? '');
  // The installation of a container does not exist here.
  return dir !== null && system.exists(dir) &&
    ![CURRENT_INSTALLATION, system.link(CURRENT_INSTALLATION)].includes(dir);
}

/** npm replaces the native module koffi with the package. */
function hasReplacedFiles(system: SystemFiles, pid: number): boolean {
  return /\/(koffi\.)?node \(deleted\)$/m.test(system.read(pidPath(pid, 'maps')));
}

function otherProcess(system: SystemFiles, pid: number): Finding[] {
  const [program = '', command = ''] = commandOf(system, pid);
  if (program.endsWith('/daemon_main.js')) return [];

  const name = program.endsWith('/scoutfs.js') ? `scoutfs ${command}` : basename(program, '.js');
  const unit = /\/(scoutfs-(?:archive|history|supervisor|fenced)[^/\n]*\.service)$/m
    .exec(system.read(pidPath(pid, 'cgroup')))?.[1];
  return [warning('process', '', `${name} (process ${pid}) runs an outdated installation`,
    unit === undefined ? 'let it finish, or stop it and start it again'
      : `systemctl restart ${shellWord(unit)}`)];
}

export const OUTDATED_CHECK: Check = {
  name: 'upgrade',
  okText: () => '',
  find({ system, mounts }) {
    const daemons = mounts.map(({ mount }) => mount)
      .filter(({ pid }) => hasOldInstallation(system, pid) || hasReplacedFiles(system, pid));
    const pids = system.exists(CURRENT_INSTALLATION)
      ? system.names(procRoot()).map(Number).filter(Number.isInteger) : [];

    return [
      ...daemons.map(({ mountPoint, pid }) => warning('daemon', mountPoint,
        `its daemon (process ${pid}) runs an outdated installation`,
        `scoutfs restart ${shellWord(mountPoint)}`)),
      ...pids.filter((pid) => hasOldInstallation(system, pid))
        .flatMap((pid) => otherProcess(system, pid)),
    ];
  },
};
