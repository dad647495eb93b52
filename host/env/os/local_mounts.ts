/**
 * The state of this host's own mounts, for the local fence agent.
 *
 * It is derived from the run directory and from the processes that have the metadata device open
 * for writing, so it needs no cooperation from processes that may be dead. Source: recovery.md 3.
 */
import type { Clock } from '../clock.js';
import { deviceWriters, mayBeSameDevice } from '../device/writers.js';
import { isLocalAddr } from '../host_addr.js';
import { hostIdOf } from './host_id.js';
import type { MountInfo } from './rundir.js';
import { hiddenMounts, innermostPid } from './pid_view.js';
import {
  daemonRuns, holdsLife, isCopiedRecord, isKernelMount, killMount, listMounts, removeMount,
} from './rundir.js';
import { realSystem } from './system_files.js';

/** Polling interval while the state is unclear. */
const UNCLEAR_PAUSE_MS = 250;

/** What the local agent knows of this host. */
export interface LocalMounts {
  /** Is this an IPv4 address of this host? */
  isLocal(ipv4Addr: number): boolean;
  /**
   * The state of mount `rid` on this host. `running`: a daemon serves it. `gone`: no process of
   * this host does. `foreign`: we must not kill what serves it. `unclear`: an unknown process
   * has the device open for writing, or a live daemon is not visible, as in another container;
   * either may be that mount.
   */
  stateOf(rid: bigint): 'running' | 'gone' | 'foreign' | 'unclear';
  /**
   * Whether the mount was started on this host since it booted. Only then does `gone` prove that it
   * is dead. Without this method, `stateOf` must answer for all hosts.
   */
  hasRecord?(rid: bigint): boolean;
  /** Identifies this host across reboots. Without this method, mounts record no host. */
  hostId?(): string;
  /**
   * The rids of the recorded mounts that use a quorum slot. Null, like the absence of this method,
   * means that they cannot be determined.
   */
  inSlot?(slotNr: number): bigint[] | null;
  /** Waits briefly for an unclear state to resolve. */
  pause(): Promise<void>;
  /** Kills the daemon of the mount and waits until it is gone; false when it is not. */
  kill(rid: bigint): Promise<boolean>;
  /** Removes what a dead daemon left behind. */
  forget(rid: bigint): void;
}

/** The mounts of this host, from the run directory and from the device's writers. */
export function hostMounts(clock: Clock, metaPath: string): LocalMounts {
  // A copy of a volume still lists the original's mounts; ignore mounts of other devices.
  const list = (): MountInfo[] =>
    listMounts().filter((m) => mayBeSameDevice(m.metaDevice, metaPath));
  const find = (rid: bigint): MountInfo | undefined => list().find((m) => m.rid === rid);
  return {
    isLocal: isLocalAddr,
    stateOf(rid) {
      const mount = find(rid);
      // Our own mount, and one that the kernel module serves, must be fenced by another agent.
      if ((mount !== undefined && isOwn(mount)) || isKernelMount(rid)) return 'foreign';
      return mount === undefined ? stateOfUnknown(list(), metaPath)
        : stateOfRecorded(mount, list(), metaPath);
    },
    hasRecord(rid) {
      const mount = find(rid);
      return mount !== undefined && !isCopiedRecord(mount);
    },
    hostId: () => hostIdOf(realSystem),
    inSlot: (slotNr) => isKernelMount() ? null
      : list().filter((m) => m.quorumSlotNr === slotNr).map((m) => m.rid),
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
  // Trust the locks only if our own record shows that they work.
  const locksWork = all.some((o) => isOwn(o) && holdsLife(o) === true);
  const lives = locksWork ? holdsLife(m) : null;
  if (lives === false) return 'gone';
  if (asSeenHere(m, metaPath) !== null) return 'running';
  return lives === null && hiddenMounts() === 0 ? 'gone' : 'unclear';
}

/** The state of a mount without a record: its daemon has another run directory, or is gone. */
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
