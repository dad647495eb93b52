/**
 * Tells the handles of archive agents from those of applications.
 *
 * An agent's read-only handle does not keep a file online, and its unnamed staging file may use the
 * reserves. Agents open both with `O_NOATIME | OPEN_OFFLINE`. O_NOATIME alone proves nothing,
 * because overlayfs adds it to every open.
 *
 * Invariant: a handle is classified once, when it is opened. Its `fh` keeps the result, and also
 * has the right meaning if a daemon of an earlier release has opened it. Spec: fuse.md 6.2.
 */
import { OPEN_OFFLINE, O_NOATIME, O_NOFOLLOW, O_NONBLOCK } from '../env/arch.js';
import type { Op } from '../mount/op.js';
import type { SystemCalls } from './system_calls.js';
import type { Caller } from './vfs.js';

const O_ACCMODE = 3;
/** In `fh`: an application's handle, although it has O_NOATIME. No open flag has this bit. */
const FH_APPLICATION = 0o4;

/** The `fh` for these open flags. @throws Wait */
export function handleOf(calls: SystemCalls, op: Op, caller: Caller, flags: number,
  isTmpfile = false): number {
  if ((flags & O_NOATIME) === 0 || (flags & OPEN_OFFLINE) === OPEN_OFFLINE) return flags;

  // Programs that are built on earlier releases omit OPEN_OFFLINE, but pass O_NOATIME themselves.
  const mayBeAgent = isTmpfile || (flags & (O_ACCMODE | O_NONBLOCK | O_NOFOLLOW)) === O_NONBLOCK;
  const isAgent = mayBeAgent &&
    ['openNoAtime', 'openByHandle', 'unknown'].includes(calls.of(op, caller));
  return isAgent ? flags : flags | FH_APPLICATION;
}

/** Through an overlay or an idmapped mount, any user can create a file as uid 0. @throws Wait */
export function tmpfileHandleOf(calls: SystemCalls, op: Op, caller: Caller, flags: number,
  isAdmin: () => boolean): number {
  if ((flags & O_NOATIME) === 0) return flags;
  return isAdmin() ? handleOf(calls, op, caller, flags, true) : flags | FH_APPLICATION;
}

export function isAgentHandle(fh: number): boolean {
  return (fh & (O_ACCMODE | O_NOATIME | FH_APPLICATION)) === O_NOATIME;
}

/** Whether an unnamed file is the one through which an agent stages. It may use both reserves. */
export function isStagingFile(uid: number, fh: number): boolean {
  return uid === 0 && (fh & (O_NOATIME | FH_APPLICATION)) === O_NOATIME;
}
