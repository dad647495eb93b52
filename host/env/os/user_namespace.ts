/**
 * Runs this program again as root of a new user and mount namespace, where it may mount FUSE, and
 * starts the user's shell there. Only the caller's own uid and gid are mapped.
 *
 * A process with threads cannot call unshare(CLONE_NEWUSER), so unshare(1) does it between two
 * execs. The pid stays, and so no signal has to be forwarded. Source: user_namespaces(7).
 */
import { spawn } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import * as fs from 'node:fs';
import { errnoError } from '../../observe/errors.js';
import { printable } from '../../util/text.js';
import { FUSE_DEVICE_PATH } from '../fuse/mount.js';
import { execSelf } from './exec_self.js';
import { readSafe } from './proc.js';
import { runCommand } from './run_command.js';

const UNSHARE = ['unshare', '--user', '--map-root-user', '--mount'];
/** Holds the pid of the process that has entered the namespaces. Its children have other pids. */
const ENTERED_VARIABLE = 'SCOUTFS_NAMESPACE_PID';

const RESTRICTIONS = [
  { sysctl: 'user.max_user_namespaces', denies: '0', allows: '10000',
    cause: 'user namespaces are disabled' },
  { sysctl: 'kernel.unprivileged_userns_clone', denies: '0', allows: '1',
    cause: 'user namespaces are disabled' },
  { sysctl: 'kernel.apparmor_restrict_unprivileged_userns', denies: '1', allows: '0',
    cause: 'AppArmor restricts user namespaces' },
];

function needsRoot(cause: string, remedy: string): Error {
  return errnoError('EPERM', `${cause}: run it with sudo, or ${remedy}`);
}

async function checkCanEnter(): Promise<void> {
  try {
    fs.closeSync(fs.openSync(FUSE_DEVICE_PATH, 'r+'));
  } catch {
    throw needsRoot(`this user cannot open ${FUSE_DEVICE_PATH}`,
      `ask root to run 'chmod 666 ${FUSE_DEVICE_PATH}'`);
  }

  // unshare(1) also changes the mount propagation, so this tests the permission to mount.
  const { status, stderr } = await runCommand([...UNSHARE, 'true']).catch(() => {
    throw needsRoot('unshare(1) is missing', 'install util-linux');
  });
  if (status === 0) return;

  for (const { sysctl, denies, allows, cause } of RESTRICTIONS) {
    if (readSafe(`/proc/sys/${sysctl.replace('.', '/')}`).trim() !== denies) continue;
    throw needsRoot(cause, `ask root to run 'sysctl ${sysctl}=${allows}'`);
  }
  throw needsRoot(`cannot create a user namespace (${printable(stderr)})`,
    'outside this container or sandbox');
}

/** @param variables added to the environment @throws EPERM with the cause and the way out */
export async function execInUserNamespace(variables: Record<string, string>): Promise<never> {
  await checkCanEnter();

  const assignments = Object.entries({ ...variables, [ENTERED_VARIABLE]: String(process.pid) })
    .map(([name, value]) => `${name}=${value}`);
  throw execSelf(['/usr/bin/env', ...assignments, ...UNSHARE, ...process.argv], []);
}

/** Whether this process has called `execInUserNamespace`. */
export function hasEnteredUserNamespace(): boolean {
  return process.env[ENTERED_VARIABLE] === String(process.pid);
}

/** Starts the user's shell on a terminal; otherwise sh(1), which reads standard input. */
export function startShell(isTerminal: boolean): ChildProcess {
  const preferred = process.env['SHELL'] ?? '';
  const isUsable = fs.existsSync(preferred) && !/\/(nologin|false)$/.test(preferred);
  return spawn(isTerminal && isUsable ? preferred : '/bin/sh', { stdio: 'inherit' });
}
