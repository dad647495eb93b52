/**
 * Detects daemons that use a device but are not visible to this process.
 *
 * A pid means nothing in another PID namespace (pid_namespaces(7)): the daemons of other containers
 * are invisible, and those of containers below ours have other numbers here. /proc may also hide
 * the processes of other users. But the locks that mounts have on their devices (locks.ts) are
 * listed for the whole host: a lock that no visible process holds belongs to a hidden daemon.
 */
import * as fs from 'node:fs';
import type { ListedUse } from '../device/locks.js';
import { listUses, usesIn } from '../device/locks.js';
import { descriptors } from '../device/users.js';
import { pidPath, statusField } from './proc.js';

/** The PID namespace that the kernel starts with. */
const INITIAL_PIDS = 'pid:[4026531836]';

/** Whether every process of this host is visible and can be inspected. */
function seesAll(): boolean {
  try {
    fs.readdirSync('/proc/1/fd');
    return fs.readlinkSync('/proc/self/ns/pid') === INITIAL_PIDS &&
      fs.readlinkSync('/proc/self') === `${process.pid}`;
  } catch {
    return false;
  }
}

/** The number of mounts of this process's volume whose daemons are not visible. */
export function hiddenMounts(): number {
  if (seesAll()) return 0;
  const isMeta = (u: ListedUse): boolean => !u.data && !u.claim;
  // Listed first, so that a mount that starts meanwhile is not mistaken for a hidden one.
  const listed = listUses().filter(isMeta);
  const open = descriptors((name) => name.startsWith('/'))
    .map((d) => ({ pid: d.pid, uses: usesIn(d.info).filter(isMeta) }));
  const own = open.filter((d) => d.pid === process.pid).flatMap((d) => d.uses);
  // Without working locks, the number is unknown.
  if (own.length === 0) return Infinity;
  const isOurs = (u: ListedUse): boolean =>
    own.some((o) => o.file === u.file || (o.rdev !== 0 && o.rdev === u.rdev));
  const seen = open.flatMap((d) => d.uses).filter(isOurs).length;
  return Math.ceil((listed.filter(isOurs).length - seen) / own.length);
}

/** A process's pid in its own PID namespace, which may be nested in ours. */
export function innermostPid(pid: number): number | null {
  try {
    const status = fs.readFileSync(pidPath(pid, 'status'), 'utf8');
    return Number(/\d+$/.exec(statusField(status, 'NSpid'))?.[0] ?? pid);
  } catch {
    return null;
  }
}
