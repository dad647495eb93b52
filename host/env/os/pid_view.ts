/**
 * What this process can see of the daemons that use a device.
 *
 * A pid means nothing in another PID namespace (pid_namespaces(7)): the daemons of other
 * containers are invisible, and those of containers below ours have other numbers here. /proc may
 * also hide the processes of other users. But the locks that mounts have on their devices
 * (locks.ts) are listed for the whole host: one that nobody visible holds is that of a
 * daemon that cannot be seen.
 */
import * as fs from 'node:fs';
import type { ListedUse } from '../device/locks.js';
import { listUses, usesIn } from '../device/locks.js';
import { descriptors } from '../device/users.js';
import { pidPath } from './proc.js';

/** The PID namespace that the kernel starts with. */
const INITIAL_PIDS = 'pid:[4026531836]';

/** Whether every process of this host is visible and can be looked at. */
function seesAll(): boolean {
  try {
    fs.readdirSync('/proc/1/fd');
    return fs.readlinkSync('/proc/self/ns/pid') === INITIAL_PIDS &&
      fs.readlinkSync('/proc/self') === `${process.pid}`;
  } catch {
    return false;
  }
}

/** How many mounts of the volume that this process uses are served by nobody visible. */
export function hiddenMounts(): number {
  if (seesAll()) return 0;
  const isMeta = (u: ListedUse): boolean => !u.data && !u.claim;
  // Listed first: a mount that begins meanwhile is not taken for a hidden one.
  const listed = listUses().filter(isMeta);
  const open = descriptors((name) => name.startsWith('/'))
    .map((d) => ({ pid: d.pid, uses: usesIn(d.info).filter(isMeta) }));
  const own = open.filter((d) => d.pid === process.pid).flatMap((d) => d.uses);
  // Without locks nothing can be told.
  if (own.length === 0) return Infinity;
  const isOurs = (u: ListedUse): boolean =>
    own.some((o) => o.file === u.file || (o.rdev !== 0 && o.rdev === u.rdev));
  const seen = open.flatMap((d) => d.uses).filter(isOurs).length;
  return Math.ceil((listed.filter(isOurs).length - seen) / own.length);
}

/** The number that a process has in its own PID namespace, which may lie below ours. */
export function innermostPid(pid: number): number | null {
  try {
    const status = fs.readFileSync(pidPath(pid, 'status'), 'utf8');
    return Number(/^NSpid:.*?(\d+)$/m.exec(status)?.[1] ?? pid);
  } catch {
    return null;
  }
}
