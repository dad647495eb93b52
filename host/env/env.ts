/**
 * All effects of one process in one object, passed in at construction, so that a
 * simulation can replace every one of them.
 */
import type { CallerFile } from './os/caller_file.js';
import type { CallerMemory } from './os/caller_mem.js';
import type { Clock } from './clock.js';
import { realClock } from './clock.js';
import type { Device, OpenDeviceOptions } from './device.js';
import { openDevice } from './device.js';
import { CAP_SYS_ADMIN, groupsOf, hasCapability } from './os/caps.js';
import { processLedger } from './device/flush_ledger.js';
import type { LocalMounts } from './os/local_mounts.js';
import { hostMounts } from './os/local_mounts.js';
import type { Net } from './net.js';
import { realNet } from './net.js';
import type { Random } from './random.js';
import { realRandom } from './random.js';
import type { StartThread } from './thread.js';
import { startThread } from './thread.js';
import type { SystemFiles } from './os/system_files.js';

/** A mount's access to the threads that make its requests. */
export interface CallerAccess {
  readonly memory: Pick<CallerMemory, 'read' | 'write'>;
  /** @throws EBADF when it is not open */
  fileOf(pid: number, fd: number): CallerFile;
}

export interface Env {
  readonly clock: Clock;
  readonly random: Random;
  readonly net: Net;
  /**
   * Each component that writes and flushes independently opens its own Device (flush_ledger.ts).
   */
  openDevice(path: string, opts?: OpenDeviceOptions): Promise<Device>;
  readonly startThread: StartThread;
  /** The mounts of this host that use the metadata device at `metaPath`. */
  localMounts(metaPath: string): LocalMounts;
  /**
   * Whether the thread behind a request has a capability, and its supplementary groups.
   * Default: procfs of this machine (caps.ts).
   */
  hasCapability?(pid: number, capability: number): boolean;
  groupsOf?(pid: number): readonly number[];
  /**
   * Whether that thread has CAP_SYS_ADMIN. An implementation other than `realEnv`'s takes
   * precedence over `hasCapability` for this one capability.
   */
  isAdmin?(pid: number): boolean;
  /** Default: procfs of this machine (caller_mem.ts, caller_file.ts). */
  readonly callers?: CallerAccess;
  /** Default: the files of this machine. */
  readonly system?: SystemFiles;
}

type CallerLookups = Required<Pick<Env, 'hasCapability' | 'groupsOf' | 'isAdmin'>>;

function isAdmin(pid: number): boolean {
  return hasCapability(pid, CAP_SYS_ADMIN);
}

/** The effects of this machine. */
export const realEnv: Env & CallerLookups & { readonly net: Required<Net> } = {
  clock: realClock, random: realRandom, net: realNet, startThread,
  openDevice: async (path, opts) => processLedger.watch(await openDevice(path, opts), realClock),
  localMounts: (metaPath) => hostMounts(realClock, metaPath),
  hasCapability: (pid, capability) => hasCapability(pid, capability),
  groupsOf: (pid) => groupsOf(pid),
  isAdmin,
};

/**
 * Whether thread `pid` has a capability, according to `env`. An Env is usually a copy of `realEnv`
 * with `isAdmin` or `hasCapability` replaced, so the replaced one has to decide.
 */
export function callerHasCapability(env: Env, pid: number, capability: number): boolean {
  if (capability === CAP_SYS_ADMIN && env.isAdmin !== undefined && env.isAdmin !== isAdmin) {
    return env.isAdmin(pid);
  }
  return env.hasCapability?.(pid, capability) ?? hasCapability(pid, capability);
}

/** The supplementary groups of thread `pid`, according to `env`. */
export function callerGroups(env: Env, pid: number): readonly number[] {
  return env.groupsOf?.(pid) ?? groupsOf(pid);
}
