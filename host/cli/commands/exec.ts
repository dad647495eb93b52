/**
 * `scoutfs exec -- PROGRAM`: runs a program written for upstream's module, which looks for the
 * control trees in /sys/fs/scoutfs. The exit statuses are those of env(1). Spec: cli.md 3.1.
 */
import { runRoot } from '../../env/os/rundir.js';
import { EXEC_FAILED, execWithSysfs } from '../../env/os/sysfs_exec.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';

const OWN_FAILURE = 125;
const CANNOT_RUN = 126;
const NOT_FOUND = 127;

function run(args: Args, io: CommandIo): Promise<number> {
  try {
    execWithSysfs(runRoot(), args.rest());
  } catch (e) {
    const { code, errno, message } = asScoutfsError(e);
    if (code !== EXEC_FAILED) throw e;
    io.err(`scoutfs: exec: ${message}`);
    return Promise.resolve(errno === 'ENOENT' ? NOT_FOUND : CANNOT_RUN);
  }
}

export const execCommand: CommandSpec = {
  name: 'exec',
  group: 'Mounting',
  args: ['PROGRAM', '[ARGUMENT...]'],
  description: 'Run a program that needs /sys/fs/scoutfs; put -- before the program',
  options: [],
  usageStatus: 2,
  failureStatus: OWN_FAILURE,
  run,
};
