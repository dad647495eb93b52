/**
 * What a host can tell about the owner of an archive: that its agent has ended here, or that a
 * daemon here serves its volume.
 *
 * Invariant: a process of another boot or PID namespace never counts as gone.
 */
import { createHash } from 'node:crypto';
import { readlinkSync } from 'node:fs';
import { listMounts } from './rundir.js';
import { hostUptime } from './uptime.js';

/** Within this scope, a pid means the same to every process. */
function pidScope(): string | null {
  try {
    return createHash('sha256').update(`${hostUptime().boot} ${readlinkSync('/proc/self/ns/pid')}`)
      .digest('hex').slice(0, 16);
  } catch {
    return null;
  }
}

export const hostProcesses = {
  get self(): string {
    return `${pidScope() ?? 'unknown'}-${process.pid}`;
  },

  isGone(id: string): boolean {
    const [, scope, pid] = /^([0-9a-f]+)-([1-9]\d{0,8})$/.exec(id) ?? [];
    try {
      return scope === pidScope() && !process.kill(Number(pid), 0);
    } catch (e) {
      return (e as NodeJS.ErrnoException).code === 'ESRCH';
    }
  },

  isMounted(fsid: bigint): boolean {
    return listMounts().some((mount) => mount.alive && mount.fsid === fsid);
  },
};
