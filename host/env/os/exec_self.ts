/**
 * Replaces the daemon's program with execve(2). The process keeps its pid, start time, control
 * group and namespaces, and the descriptors that are named.
 *
 * Invariant: those descriptors lack close-on-exec only during the call, so no child inherits them.
 */
import * as fs from 'node:fs';
import { errnoError, errnoName } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { lazyBindings } from '../ffi.js';
import { encodePath } from './path_bytes.js';

const F_SETFD = 2;
const FD_CLOEXEC = 1;
const MFD_CLOEXEC = 1;
const STANDARD_FDS = [0, 1, 2];

const load = lazyBindings((ffi) => ({
  ffi,
  fcntl: ffi.func('int fcntl(int fd, int cmd, int arg)'),
  memfdCreate: ffi.func('int memfd_create(const char *name, int flags)'),
  execv: ffi.func('int execv(const void *path, const void *argv)'),
}));

function libc(): NonNullable<ReturnType<typeof load>> {
  const c = load();
  if (c === null) throw errnoError('EOPNOTSUPP', 'the module koffi is not available');
  return c;
}

function lastError(what: string): Error {
  const errno = errnoName(libc().ffi.errno());
  return errnoError(errno, `${what}: ${strerror(errno)}`);
}

/** Descriptors that stay open for as long as the process lives, whichever program it runs. */
export const lifelongFds = new Set<number>();

export function setCloseOnExec(fds: readonly number[], isClosed = true): void {
  for (const fd of fds) libc().fcntl(fd, F_SETFD, isClosed ? FD_CLOEXEC : 0);
}

/**
 * Node sets close-on-exec only on inherited descriptors with low numbers. A child that cannot exit
 * would keep the others, such as that of a script's `flock 200`. Does nothing without koffi.
 */
export function closeInheritedOnExec(): void {
  if (load() === null) return;

  const fds = fs.readdirSync('/proc/self/fd').map(Number);
  setCloseOnExec(fds.filter((fd) => !STANDARD_FDS.includes(fd)));
}

/** @returns the descriptor of an unnamed file in memory */
export function writeMemoryFile(text: string): number {
  const fd = libc().memfdCreate('scoutfs-restart', MFD_CLOEXEC);
  if (fd < 0) throw lastError('memfd_create');

  try {
    fs.writeFileSync(fd, text);
    return fd;
  } catch (e) {
    fs.closeSync(fd);
    throw e;
  }
}

export function readMemoryFile(fd: number): string {
  return fs.readFileSync(`/proc/self/fd/${fd}`, 'utf8');
}

export function closeMemoryFile(fd: number): void {
  fs.closeSync(fd);
}

/** Returns only if the call has failed. @returns its error */
export function execSelf(words: readonly string[], fds: readonly number[]): Error {
  const { ffi, execv } = libc();
  const strings = words.map((word) => encodePath(`${word}\0`));
  const argv = new BigUint64Array([...strings.map((s) => ffi.address(s)), 0n]);

  setCloseOnExec([...STANDARD_FDS, ...fds], false);
  execv(strings[0], new Uint8Array(argv.buffer));
  const error = lastError(`cannot run ${words[0] ?? ''}`);

  setCloseOnExec(fds);
  return error;
}
