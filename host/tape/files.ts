/**
 * Durable files and locks in the index directory, which several nodes may share.
 *
 * The kernel releases a lock (flock) when its holder exits. The text of a lock file only describes
 * the holder to those who wait.
 */
import * as fs from 'node:fs';
import { hostname } from 'node:os';
import { dirname } from 'node:path';
import type { Clock } from '../env/clock.js';
import { timeText } from '../env/clock.js';
import { lazyBindings, restarting } from '../env/ffi.js';
import { syncPath } from '../env/os/whole_file.js';
import { ERRNO, asScoutfsError, errnoName } from '../observe/errors.js';
import { Failure, InUse } from './errors.js';

const LOCK_SH = 1;
const LOCK_EX = 2;
const LOCK_NB = 4;
const STALE_RETRIES_MAX = 5;
const POLL_MS = { min: 20, max: 1000 } as const;

const libc = lazyBindings((ffi) => ({
  flock: restarting(ffi, ffi.func('int flock(int fd, int operation)')),
  errno: () => ffi.errno(),
}));

/** Null if the file or directory does not exist, or another NFS client has removed it. */
export function ifPresent<T>(read: () => T): T | null {
  try {
    return read();
  } catch (e) {
    if (['ENOENT', 'ESTALE'].includes(asScoutfsError(e).errno)) return null;
    throw e;
  }
}

/**
 * Like `ifPresent`, for a path whose absence is evidence. NFS fails the read of a file that another
 * client has just replaced, and caches the absence of a name until its directory is opened.
 * @param root the highest directory in which another client may have created a part of `path`
 */
export function ifPresentNow<T>(root: string, path: string, read: (path: string) => T): T | null {
  const revalidate = (dir: string): void => {
    if (dir.length > root.length) revalidate(dirname(dir));
    fs.closeSync(fs.openSync(dir, 'r'));
  };
  for (let retries = 0; ; retries++) {
    try {
      if (retries > 0) revalidate(dirname(path));
      return read(path);
    } catch (e) {
      const { errno } = asScoutfsError(e);
      if (errno === 'ENOENT' && retries > 0) return null;
      if (!['ENOENT', 'ESTALE'].includes(errno) || retries === STALE_RETRIES_MAX) throw e;
    }
  }
}

export function namesIn(dir: string): string[] {
  return (ifPresent(() => fs.readdirSync(dir)) ?? []).filter((name) => !name.startsWith('.'));
}

/** Creates one level only: a deleted index must not come back in part. */
export function makeDirectory(path: string): void {
  try {
    fs.mkdirSync(path, 0o700);
  } catch (e) {
    if (asScoutfsError(e).errno === 'EEXIST') return;
    throw e;
  }
  syncPath(dirname(path));
}

/** Replaces a file atomically and durably. The caller holds a lock that covers `path`. */
export function saveFile(path: string, chunks: Iterable<Uint8Array | string>): void {
  const temporary = `${dirname(path)}/.new`;
  makeDirectory(dirname(path));
  const fd = fs.openSync(temporary, 'w', 0o600);
  try {
    for (const chunk of chunks) fs.writeFileSync(fd, chunk);
    fs.fsyncSync(fd);
  } finally {
    fs.closeSync(fd);
  }
  fs.renameSync(temporary, path);
  syncPath(dirname(path));
}

/** Replaces a file atomically, but not durably. It has one writer at a time. */
export function publishJson(path: string, value: object): void {
  fs.writeFileSync(`${path}.new`, JSON.stringify(value), { mode: 0o600 });
  // The files of a request can be removed at any time.
  ifPresent(() => { fs.renameSync(`${path}.new`, path); });
}

/** Null if the file is absent, or a power loss has left it incomplete. */
export function readJson(path: string): object | null {
  const text = fs.existsSync(path) ? ifPresent(() => fs.readFileSync(path, 'utf8')) : null;
  try {
    return JSON.parse(text ?? 'null') as object | null;
  } catch {
    return null;
  }
}

function tryLock(fd: number, path: string, mode: number): boolean {
  const c = libc();
  if (c === null) throw new Failure('config', 'flock is unavailable; install the koffi package');
  if (c.flock(fd, mode | LOCK_NB) === 0) return true;
  const errno = c.errno();
  if (errno === ERRNO.EAGAIN) return false;
  // On NFS, the file was removed after it was opened.
  if (errno === ERRNO.ESTALE) return false;
  throw new Failure('down', `cannot lock ${path} (${errnoName(errno)}); the index needs a file ` +
    'system that supports flock');
}

/** Whether a file is locked exclusively. The test can make a concurrent `take` fail. */
export function isLocked(path: string): boolean {
  const fd = fs.existsSync(path) ? ifPresent(() => fs.openSync(path, 'r')) : null;
  if (fd === null) return false;
  try {
    return !tryLock(fd, path, LOCK_SH);
  } finally {
    fs.closeSync(fd);
  }
}

export function holderOf(path: string): string {
  const text = ifPresent(() => fs.readFileSync(path, 'utf8').trim()) ?? '';
  return text === '' ? 'another process' : text;
}

export class Lock {
  constructor(readonly fd: number, private readonly path: string,
    private readonly held: Set<Lock>) {
    held.add(this);
  }

  describe(purpose: string, clock: Clock): void {
    fs.ftruncateSync(this.fd);
    fs.writeSync(this.fd, `process ${process.pid} on ${hostname()} (${purpose}) since ${
      timeText(clock.now())} UTC\n`);
  }

  isRemoved(): boolean {
    return ifPresent(() => fs.statSync(this.path).ino !== fs.fstatSync(this.fd).ino) ?? true;
  }

  /** Can be repeated. */
  release(): void {
    if (this.held.delete(this)) ifPresent(() => { fs.closeSync(this.fd); });
  }
}

/** The locks of one process. */
export class Locks {
  private readonly held = new Set<Lock>();

  /** Creates the file if necessary, and does not wait. */
  take(path: string, mode?: 'shared'): Lock | null {
    const fd = fs.openSync(path, 'a+', 0o600);
    let isTaken = false;
    try {
      isTaken = tryLock(fd, path, mode === 'shared' ? LOCK_SH : LOCK_EX);
    } finally {
      if (!isTaken) fs.closeSync(fd);
    }
    return isTaken ? new Lock(fd, path, this.held) : null;
  }

  releaseAll(): void {
    for (const lock of this.held) lock.release();
  }
}

/** An interval that adds at most a quarter to a wait. */
export function pollMs(waitedMs: number): number {
  return Math.min(POLL_MS.max, Math.max(POLL_MS.min, waitedMs / 4));
}

/** @returns false after `waitMs` */
export async function pollUntil(clock: Clock, waitMs: number, isDone: () => boolean):
Promise<boolean> {
  const startMs = clock.monotonicMs();
  while (!isDone()) {
    const waitedMs = clock.monotonicMs() - startMs;
    if (waitedMs >= waitMs) return false;
    await clock.sleep(pollMs(waitedMs));
  }
  return true;
}

export interface LockRequest {
  path: string;
  /** What the lock protects, and what the holder does, for the message of a waiter. */
  resource: string;
  purpose: string;
  clock: Clock;
  waitMs: number;
  locks?: Locks;
}

export async function withLock<T>(request: LockRequest, action: () => T | Promise<T>): Promise<T> {
  const { path, resource, purpose, clock, waitMs, locks = new Locks() } = request;
  let lock = locks.take(path);
  if (lock === null) await pollUntil(clock, waitMs, () => (lock = locks.take(path)) !== null);
  if (lock === null) throw new InUse(resource, holderOf(path));
  try {
    lock.describe(purpose, clock);
    return await action();
  } finally {
    lock.release();
  }
}
