/**
 * What a host knows of its own mounts, for the agent that fences them.
 *
 * The answer comes from the run directory and from who has the metadata device open for
 * writing, so that it needs no cooperation of processes that may be dead.
 * Source: recovery.md 3.
 */
import type { Clock } from '../clock.js';
import { deviceWriters, isSameDevice } from '../device/writers.js';
import { isLocalAddr } from '../host_addr.js';
import type { MountInfo } from './rundir.js';
import { hiddenMounts, innermostPid } from './pid_view.js';
import {
  daemonRuns, holdsLife, isKernelMount, killMount, listMounts, removeMount,
} from './rundir.js';

/** Between two looks at an unclear state. */
const UNCLEAR_PAUSE_MS = 250;

/** What the local agent knows of this host. */
export interface LocalMounts {
  /** Is this an IPv4 address of this host? */
  isLocal(ipv4Addr: number): boolean;
  /**
   * What serves the mount `rid` on this host: a daemon, nothing (it died, or the host was
   * restarted since), or something that is not ours to end. `unclear` while a process
   * that nobody knows has the device open for writing, or one that lives cannot be seen, as
   * in another container: it may be that mount.
   */
  stateOf(rid: bigint): 'running' | 'gone' | 'foreign' | 'unclear';
  /** Waits a moment, for what is unclear to become clear. */
  pause(): Promise<void>;
  /** Kills the daemon of the mount and waits until it is gone; false when it is not. */
  kill(rid: bigint): Promise<boolean>;
  /** Removes what a dead daemon left behind. */
  forget(rid: bigint): void;
}

/** The mounts of this host, from the run directory and from who has the device open. */
export function hostMounts(clock: Clock, metaPath: string): LocalMounts {
  // A copy of a volume still lists the mounts of the original: those are none of its business.
  const list = (): MountInfo[] => listMounts().filter((m) => isSameDevice(m.metaDevice, metaPath));
  const find = (rid: bigint): MountInfo | undefined => list().find((m) => m.rid === rid);
  return {
    isLocal: isLocalAddr,
    stateOf(rid) {
      const mount = find(rid);
      // Of our own mount, and of one that a kernel module serves, somebody else has to judge.
      if ((mount !== undefined && isOwn(mount)) || isKernelMount(rid)) return 'foreign';
      return mount === undefined ? stateOfUnknown(list(), metaPath)
        : stateOfRecorded(mount, list(), metaPath);
    },
    pause: () => clock.sleep(UNCLEAR_PAUSE_MS),
    async kill(rid) {
      const mount = find(rid);
      const seen = mount === undefined ? null : asSeenHere(mount, metaPath);
      return seen !== null && await killMount(seen);
    },
    forget(rid) {
      const mount = find(rid);
      if (mount !== undefined && !mount.alive) void removeMount(mount.ident).catch(() => undefined);
    },
  };
}

function isOwn(m: MountInfo): boolean {
  return m.alive && m.pid === process.pid;
}

/** The mount with the pid that its daemon has here; null when it cannot be seen, or is gone. */
function asSeenHere(m: MountInfo, metaPath: string): MountInfo | null {
  if (m.alive) return m;
  const below = deviceWriters(metaPath)
    .find((pid) => innermostPid(pid) === m.pid && daemonRuns({ ...m, pid }));
  return below === undefined ? null : { ...m, pid: below, alive: true };
}

function stateOfRecorded(m: MountInfo, all: readonly MountInfo[], metaPath: string):
'running' | 'gone' | 'unclear' {
  // Locks say something where our own record shows that they work.
  const locksWork = all.some((o) => isOwn(o) && holdsLife(o) === true);
  const lives = locksWork ? holdsLife(m) : null;
  if (lives === false) return 'gone';
  if (asSeenHere(m, metaPath) !== null) return 'running';
  return lives === null && hiddenMounts() === 0 ? 'gone' : 'unclear';
}

/** Of a mount without a record: its daemon has another run directory, or is gone. */
function stateOfUnknown(all: readonly MountInfo[], metaPath: string): 'gone' | 'unclear' {
  const known = new Set<number>([process.pid]);
  let knownHidden = 0;
  for (const m of all) {
    const seen = asSeenHere(m, metaPath);
    if (seen !== null) known.add(seen.pid);
    else if (holdsLife(m) === true) knownHidden += 1;
  }
  if (!deviceWriters(metaPath).every((pid) => known.has(pid))) return 'unclear';
  return hiddenMounts() <= knownHidden ? 'gone' : 'unclear';
}
