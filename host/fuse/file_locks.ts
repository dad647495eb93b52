/**
 * Handlers for GETLK, SETLK and SETLKW, and the release of file locks at FLUSH and RELEASE.
 *
 * With POSIX_LOCKS and FLOCK_LOCKS the kernel keeps no locks, and sends no unlock at close(2):
 *
 *   kind    owner in the request        dropped at
 *   flock   the open file               RELEASE
 *   OFD     the open file               RELEASE
 *   POSIX   the descriptor table        FLUSH of any descriptor of the inode, with that owner
 *
 * OFD and POSIX requests look the same, and RELEASE names no owner for either. Every open file
 * therefore has a number, in bits 32 to 52 of its `fh`, and a lock remembers through which it was
 * taken. These requests need no cluster lock and no item. Spec: file-locks.md 5.
 */
import { O_NOATIME } from '../env/arch.js';
import type { Clock } from '../env/clock.js';
import { NO_ID } from '../env/os/caller_ids.js';
import type { FileLockClient } from '../mount/file_locks.js';
import { LEADER_WAIT_MS } from '../mount/file_locks.js';
import type { FileLock } from '../net/file_lock_messages.js';
import { FileLockMode } from '../net/file_lock_messages.js';
import { errnoError } from '../observe/errors.js';
import type { Done } from './arguments.js';
import type { Channel } from './channel.js';
import { OP, O_ACCMODE, O_RDONLY, OUT_HEADER_BYTES as BODY } from './protocol.js';
import type { Request } from './request.js';
import type { Saved } from '../util/saved.js';

/** fuse_lk_in; its fuse_file_lock starts at START, and is also the reply to GETLK. */
const LK_IN = { FH: 0, OWNER: 8, START: 16, END: 24, TYPE: 32, PID: 36, FLAGS: 40 } as const;
const LK_OUT_BYTES = 24;
const FLUSH_IN = { FH: 0, LOCK_OWNER: 16 } as const;
const LK_FLOCK = 1;
/** Indexed by F_RDLCK, F_WRLCK and F_UNLCK. */
const MODE_OF_TYPE: readonly FileLockMode[] =
  [FileLockMode.shared, FileLockMode.exclusive, FileLockMode.none];

const HANDLE_UNIT = 2 ** 32;
/** Keeps `fh` below 2^53. Further open files get the number 0, and cannot lock. */
const HANDLES_MAX = 2 ** 21 - 1;

/**
 * Whether closing a read-only handle has to send FLUSH. FLUSH takes the kernel's inode lock, which
 * a writer holds while it waits for offline data, so no handle of an archive agent may send it
 * (fuse.md 5.8). Agents open with O_NOATIME.
 */
export function flushesReader(flags: number, isOffline: boolean): boolean {
  return !isOffline && (flags & O_NOATIME) === 0;
}

/** Whether a FLUSH is for a handle that can have written. */
export function flushesWriter(r: Request): boolean {
  return (r.u32(FLUSH_IN.FH) & O_ACCMODE) !== O_RDONLY;
}

export interface FileLockParts {
  locks: FileLockClient;
  clock: Clock;
  /** Whether the thread has begun to exit. */
  isExiting: (pid: number) => boolean;
}

export class FileLockRequests {
  private readonly locks: FileLockClient;
  /** Processes with a close that has returned and still lacks its response or commit. */
  private readonly overdue = new Set<bigint>();
  private lastHandle = 0;
  private freeHandles: number[] = [];

  constructor(private readonly channel: Channel, private readonly parts: FileLockParts) {
    this.locks = parts.locks;
  }

  save(): { lastHandle: number; freeHandles: number[] } {
    return { lastHandle: this.lastHandle, freeHandles: this.freeHandles };
  }

  restore({ lastHandle, freeHandles }: Saved<FileLockRequests>): void {
    this.lastHandle = lastHandle;
    this.freeHandles = [...freeHandles];
  }

  /** @returns `fh` with the number of a new open file, which `released` must get back */
  opened(fh: number): number {
    const handle =
      this.freeHandles.pop() ?? (this.lastHandle < HANDLES_MAX ? ++this.lastHandle : 0);
    return fh + handle * HANDLE_UNIT;
  }

  getlk(r: Request): Done {
    return this.locks.test(lockOf(r)).then((holder) => {
      const { view } = this.channel;
      view.setBigUint64(BODY, holder?.start ?? 0n, true);
      view.setBigUint64(BODY + 8, holder?.end ?? 0n, true);
      view.setUint32(BODY + 16, MODE_OF_TYPE.indexOf(holder?.mode ?? FileLockMode.none), true);
      view.setUint32(BODY + 20, holder?.pid ?? 0, true);
      this.channel.reply(r, LK_OUT_BYTES);
    });
  }

  setlk(r: Request): Done {
    const handle = r.u32(LK_IN.FH + 4);
    if (handle === 0) throw errnoError('ENOLCK', 'too many open files');

    // The caller's uid can cost a read of procfs, and only an owner's first lock needs it.
    const lock = lockOf(r);
    const uid = this.locks.uidOf(lock) ?? r.uid;
    return this.locks.set({ ...lock, uid }, handle, r.opcode === OP.SETLKW, r)
      .then(() => { this.channel.reply(r, 0); });
  }

  /**
   * Drops the caller's POSIX locks. close(2) waits for a leader that responds promptly, so that
   * they are free everywhere on its return. It waits longer only for a commit, and not at exit,
   * where no signal could end the wait.
   */
  flush(r: Request): Done {
    const { locks, parts: { clock, isExiting } } = this;
    const { nodeid: ino, pid } = r;
    if (!locks.has(ino)) return undefined;
    const process = r.view.getBigUint64(r.off + FLUSH_IN.LOCK_OWNER, true);
    const handle = r.u32(FLUSH_IN.FH + 4);
    const commits = locks.commitsAtClose(ino, process, handle);
    return new Promise((resolve, reject) => {
      let isOverdue = false;
      // An exit closes its files one after the other, and waits once for all of them.
      const timer = clock.after(this.overdue.has(process) ? 0 : LEADER_WAIT_MS, () => {
        if (commits && !isExiting(pid)) return;
        isOverdue = true;
        this.overdue.add(process);
        resolve();
      });
      locks.closed(ino, process, handle).finally(() => {
        timer.cancel();
        if (isOverdue) this.overdue.delete(process);
      }).then(resolve, reject);
    });
  }

  released(ino: number, fh: number): void {
    const handle = Math.floor(fh / HANDLE_UNIT);
    if (handle === 0) return;
    // It fails only when the mount is going away, which frees the locks too.
    if (this.locks.has(ino)) this.locks.released(ino, handle).catch(() => undefined);
    this.freeHandles.push(handle);
  }

  noteFsync(ino: number): void {
    this.locks.noteFsync(ino);
  }
}

function lockOf(r: Request): FileLock {
  const big = (o: number): bigint => r.view.getBigUint64(r.off + o, true);
  const mode = MODE_OF_TYPE[r.u32(LK_IN.TYPE)];
  if (mode === undefined) throw errnoError('EINVAL');
  const isFlock = (r.u32(LK_IN.FLAGS) & LK_FLOCK) !== 0;
  return {
    ino: r.nodeid, isFlock, mode, start: big(LK_IN.START), end: big(LK_IN.END),
    // The kernel can reuse an open file's owner before its RELEASE is sent, but not our number.
    owner: isFlock ? BigInt(r.u32(LK_IN.FH + 4)) : big(LK_IN.OWNER),
    pid: r.u32(LK_IN.PID), uid: NO_ID,
  };
}
