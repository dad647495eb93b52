/**
 * Replaces this process with a program that sees the run directory at /sys/fs/scoutfs.
 *
 * sysfs has no mkdir, so a private mount namespace gets a tmpfs on /sys/fs, with the original
 * entries and the run directory bound into it. The namespace is a slave: it follows the host's
 * mounts and unmounts, and nothing propagates back. unshare(2) affects only the calling thread, so
 * every call here is synchronous.
 *
 * The program keeps the pid, so a service manager signals it directly. What Node has changed about
 * signals and the standard descriptors is undone first.
 */
import * as fs from 'node:fs';
import { constants } from 'node:os';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import type { Ffi } from '../ffi.js';
import { loadFfi } from '../ffi.js';
import { encodePath } from './path_bytes.js';
import { makePublicDir } from './rundir.js';

const SYS_FS = '/sys/fs';
const CLONE_NEWNS = 0x20000;
const MS_RDONLY = 0x1;
const MS_REMOUNT = 0x20;
const MS_BIND = 0x1000;
const MS_REC = 0x4000;
const MS_SLAVE = 0x80000;
const F_SETFD = 2;
const F_GETFL = 3;
const F_SETFL = 4;
const SIG_DFL = 0;

/** The error code when the namespace is ready but the program cannot be run. */
export const EXEC_FAILED = 'EXEC';

function lastError(ffi: Ffi, what: string, code?: string): ScoutfsError {
  const { errno } = asScoutfsError({ errno: -ffi.errno(), syscall: what });
  return new ScoutfsError(code ?? errno, errno, { message: `${what}: ${strerror(errno)}` });
}

function overlaySysfs(ffi: Ffi, runDir: string): void {
  const call = ffi.func('int mount(const char *source, const char *dir, const char *type, ' +
    'unsigned long flags, const char *data)');
  const mount = (source: string, dir: string, flags: number, type: string | null = null): void => {
    if (call(source, dir, type, flags, type === null ? null : 'mode=755') !== 0) {
      throw lastError(ffi, `mounting on ${dir}`);
    }
  };
  const bind = (source: string, name: string): void => {
    fs.mkdirSync(`${SYS_FS}/${name}`);
    mount(source, `${SYS_FS}/${name}`, MS_BIND | MS_REC);
  };
  if (ffi.func('int unshare(int flags)')(CLONE_NEWNS) !== 0) {
    throw lastError(ffi, 'creating a mount namespace, which needs root');
  }
  mount('none', '/', MS_SLAVE | MS_REC);
  const original = fs.openSync(SYS_FS, 'r');
  const entries = fs.readdirSync(SYS_FS, { withFileTypes: true });
  mount('scoutfs-exec', SYS_FS, 0, 'tmpfs');
  for (const { name } of entries.filter((e) => e.isDirectory() && e.name !== 'scoutfs')) {
    bind(`/proc/self/fd/${original}/${name}`, name);
  }
  fs.closeSync(original);
  // It may not exist yet if the program starts before the first mount.
  makePublicDir(runDir);
  bind(runDir, 'scoutfs');
  mount('none', SYS_FS, MS_REMOUNT | MS_RDONLY);
}

function restoreInheritedState(ffi: Ffi): void {
  const fcntl = ffi.func('int fcntl(int fd, int cmd, int arg)');
  for (const fd of [0, 1, 2]) {
    fcntl(fd, F_SETFD, 0);
    fcntl(fd, F_SETFL, fcntl(fd, F_GETFL, 0) & ~fs.constants.O_NONBLOCK);
  }
  const signal = ffi.func('long signal(int signal, long handler)');
  for (const name of ['SIGPIPE', 'SIGXFSZ'] as const) signal(constants.signals[name], SIG_DFL);
}

/** Returns only if execvp(3) has failed. */
export function replaceProcess(ffi: Ffi, words: readonly string[]): void {
  const strings = words.map((word) => encodePath(`${word}\0`));
  const argv = new BigUint64Array([...strings.map((s) => ffi.address(s)), 0n]);
  const execvp = ffi.func('int execvp(const void *file, const void *argv)');
  restoreInheritedState(ffi);
  execvp(strings[0], new Uint8Array(argv.buffer));
}

/** Never returns. @throws a one-line error; its code is EXEC_FAILED if execvp(3) has failed */
export function execWithSysfs(runDir: string, words: readonly string[]): never {
  const ffi = loadFfi();
  if (ffi === null) throw errnoError('EOPNOTSUPP', 'the module koffi is not available here');
  overlaySysfs(ffi, runDir);
  replaceProcess(ffi, words);
  throw lastError(ffi, words[0] ?? '', EXEC_FAILED);
}
