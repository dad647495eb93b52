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
import { ERRNO, asScoutfsError, errnoName } from '../observe/errors.js';
import { Failure } from './errors.js';

const LOCK_EX = 2;
const LOCK_NB = 4;
const POLL_MS = 50;

const libc = lazyBindings((ffi) => ({
  flock: restarting(ffi, ffi.func('int flock(int fd, int operation)')),
  errno: () => ffi.errno(),
}));

/** Null if the file or directory does not exist. */
export function ifPresent<T>(read: () => T): T | null {
  try {
    return read();
  } catch (e) {
    if (asScoutfsError(e).errno === 'ENOENT') return null;
    throw e;
  }
}

export function syncPath(path: string): void {
  const fd = fs.openSync(path, 'r');
  try {
    fs.fsyncSync(fd);
  } finally {
    fs.closeSync(fd);
  }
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

function tryLock(fd: number, path: string): boolean {
  const c = libc();
  if (c === null) throw new Failure('config', 'flock is unavailable; install the koffi package');
  if (c.flock(fd, LOCK_EX | LOCK_NB) === 0) return true;
  const errno = c.errno();
  if (errno === ERRNO.EAGAIN) return false;
  throw new Failure('down', `cannot lock ${path} (${errnoName(errno)}); the index needs a file ` +
    'system that supports flock');
}

export interface LockRequest {
  path: string;
  /** What the lock protects, and what the holder does, for the message of a waiter. */
  resource: string;
  purpose: string;
  clock: Clock;
  waitMs: number;
}

export async function withLock<T>({ path, resource, purpose, clock, waitMs }: LockRequest,
  action: () => T | Promise<T>): Promise<T> {
  const fd = fs.openSync(path, 'a+', 0o600);
  try {
    const deadlineMs = clock.monotonicMs() + waitMs;
    while (!tryLock(fd, path)) {
      if (clock.monotonicMs() >= deadlineMs) {
        throw new Failure('down', `${resource} is in use by ${
          fs.readFileSync(fd, 'utf8').trim() || 'another process'}; try again later`);
      }
      await clock.sleep(POLL_MS);
    }
    fs.ftruncateSync(fd);
    fs.writeSync(fd, `process ${process.pid} on ${hostname()} (${purpose}) since ${
      timeText(clock.now())} UTC\n`);
    return await action();
  } finally {
    fs.closeSync(fd);
  }
}
