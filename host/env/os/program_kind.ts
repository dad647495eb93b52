/**
 * Recognizes the programs whose opens need special treatment, by their process names.
 */
import { AGENT_NAME } from './archive_agents.js';
import { pidPath, processOfThread, readSafe } from './proc.js';

/**
 * `manager`: upstream's utility, or an archive agent of any release. `backup`: a program that is
 * known to store zeros for data that it cannot read. `unknown`: a caller that cannot be identified,
 * such as one outside the daemon's PID namespace.
 */
export type ProgramKind = 'manager' | 'backup' | 'other' | 'unknown';

const BACKUP_PROGRAMS = ['rsync', 'tar', 'gtar'];

/** A process can choose its name, so the result must grant no access. */
export function programKindOf(tid: number, uid: number): ProgramKind {
  const caller = processOfThread(tid, uid);
  if (caller === null) return 'unknown';
  if (caller.command === 'scoutfs' || caller.command === AGENT_NAME) return 'manager';
  return BACKUP_PROGRAMS.includes(caller.command) ? 'backup' : 'other';
}

/** Like `programKindOf`, it trusts a name. */
export function isNfsServer(tid: number): boolean {
  return readSafe(pidPath(tid, 'comm')) === 'nfsd\n';
}
