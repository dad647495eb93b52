/**
 * Runs a command to completion from a process with a large address space.
 *
 * Node uses fork: the kernel copies the page tables, and then each page that either process writes.
 * For a daemon with a core, that costs several times as much as a small command like mount(8), and
 * it blocks the serving thread. posix_spawn(3) shares the memory until the exec.
 *
 * Invariant: waitpid(2) never blocks. A command can hang after the EOF of its standard error, and
 * its exit can wait for this daemon, as when it drops the last reference to the mount.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { Socket } from 'node:net';
import { ScoutfsError } from '../../observe/errors.js';
import { backoffMs } from '../../util/async.js';
import { O_CLOEXEC } from '../arch.js';
import { realClock } from '../clock.js';
import { lazyBindings, restarting } from '../ffi.js';
import { encodePath } from './path_bytes.js';
import { sendSignal } from './signal.js';

export interface Ended {
  /** -1 when a signal killed it. */
  status: number;
  /** Its standard error output. */
  stderr: string;
}

interface Libc {
  address(bytes: Uint8Array): bigint;
  pipe(ends: Uint8Array, flags: number): number;
  close(fd: number): number;
  init(actions: Uint8Array): number;
  dup2(actions: Uint8Array, from: number, to: number): number;
  open(actions: Uint8Array, fd: number, path: string, flags: number, mode: number): number;
  destroy(actions: Uint8Array): number;
  spawn(pid: Uint8Array, file: string, actions: Uint8Array, attributes: null, argv: Uint8Array,
    env: Uint8Array): number;
  wait(pid: number, status: Uint8Array, options: number): number;
}

/** Space for posix_spawn_file_actions_t of any C library. */
const ACTIONS_BYTES = 256;
const STDERR = 2;
const WNOHANG = 1;
const REAP_FIRST_MS = 1;
const REAP_MAX_MS = 50;
/** The number of the descriptor passed to a command. */
const GIVEN = 3;

const ACTIONS = 'int posix_spawn_file_actions_';

const libc = lazyBindings((ffi): Libc => ({
  address: (bytes) => ffi.address(bytes),
  pipe: ffi.func('int pipe2(void *ends, int flags)'),
  close: ffi.func('int close(int fd)'),
  init: ffi.func(`${ACTIONS}init(void *actions)`),
  dup2: ffi.func(`${ACTIONS}adddup2(void *actions, int from, int to)`),
  open: ffi.func(`${ACTIONS}addopen(void *actions, int fd, const char *path, int flags, int mode)`),
  destroy: ffi.func(`${ACTIONS}destroy(void *actions)`),
  spawn: ffi.func('int posix_spawnp(void *pid, const char *file, void *actions, ' +
    'void *attributes, void *argv, void *env)'),
  wait: restarting(ffi, ffi.func('int waitpid(int pid, void *status, int options)')),
}));

function failed(command: string): ScoutfsError {
  return new ScoutfsError('NO_COMMAND', 'ENOENT', { message: `cannot run ${command}` });
}

/** A NULL-terminated C array of strings, and the buffers that must stay alive with it. */
function strings(c: Libc, words: readonly string[]): { table: Uint8Array; memory: Buffer[] } {
  const memory = words.map((word) => encodePath(`${word}\0`));
  const table = new BigUint64Array([...memory.map((m) => c.address(m)), 0n]);
  return { table: new Uint8Array(table.buffer), memory };
}

/** Starts the command with `stderr` and optionally `given` as descriptors. @returns its pid */
function start(c: Libc, words: readonly string[], stderr: number, given?: number): number {
  const [command = ''] = words;
  const argv = strings(c, words);
  const env = strings(c, Object.entries(process.env).map(([name, value]) => `${name}=${value}`));
  const [actions, pid] = [new Uint8Array(ACTIONS_BYTES), new Int32Array(1)];
  c.init(actions);
  try {
    for (const fd of [0, 1]) c.open(actions, fd, '/dev/null', fs.constants.O_RDWR, 0);
    c.dup2(actions, stderr, STDERR);
    if (given !== undefined) c.dup2(actions, given, GIVEN);
    const errno = c.spawn(new Uint8Array(pid.buffer), command, actions, null,
      argv.table, env.table);
    if (errno !== 0 || argv.memory.length + env.memory.length === 0) throw failed(command);
    return pid[0] ?? 0;
  } finally {
    c.destroy(actions);
  }
}

/** Polls until the command has exited or `cancel` is aborted. @returns its `Ended.status` */
async function reap(c: Libc, pid: number, cancel?: AbortSignal): Promise<number> {
  const status = new Int32Array(1);
  for (let polls = 0; c.wait(pid, new Uint8Array(status.buffer), WNOHANG) === 0; polls++) {
    if (cancel?.aborted === true) return -1;
    await realClock.sleep(backoffMs(REAP_FIRST_MS, polls, REAP_MAX_MS));
  }

  const [code = 0] = status;
  // The low bits are the terminating signal.
  return (code & 0x7f) === 0 ? code >> 8 : -1;
}

/**
 * Runs a command with `given` as its descriptor 3. When `cancel` is aborted the command is killed,
 * and not waited for: it may hang in the kernel. @throws ENOENT if the command does not exist
 */
export async function runCommand(words: readonly string[], given?: number,
  cancel?: AbortSignal): Promise<Ended> {
  const c = libc();
  const ends = new Int32Array(2);
  if (c === null || c.pipe(new Uint8Array(ends.buffer), O_CLOEXEC) !== 0) {
    return forked(words, given, cancel);
  }
  const [reading = 0, writing = 0] = ends;
  const stderr = new Socket({ fd: reading, readable: true, writable: false });
  let pid: number;
  try {
    pid = start(c, words, writing, given);
  } catch (e) {
    stderr.destroy();
    throw e;
  } finally {
    // In a worker thread, Node warns when it closes a descriptor that it has not opened.
    c.close(writing);
  }
  const text: Buffer[] = [];
  const kill = (): void => {
    sendSignal(pid, 'SIGKILL');
    stderr.destroy();
  };
  cancel?.addEventListener('abort', kill);
  await new Promise<void>((done) => {
    stderr.on('data', (bytes: Buffer) => { text.push(bytes); }).on('error', () => undefined)
      .on('close', () => { done(); });
  });
  const status = await reap(c, pid, cancel);
  cancel?.removeEventListener('abort', kill);

  if (cancel?.aborted === true) return { status: -1, stderr: '' };
  return { status, stderr: Buffer.concat(text).toString().trim() };
}

/** The fallback that uses Node's spawn. */
function forked(words: readonly string[], given?: number, cancel?: AbortSignal): Promise<Ended> {
  const [command = '', ...args] = words;
  return new Promise((resolve, reject) => {
    const child = spawn(command, args, {
      stdio: ['ignore', 'ignore', 'pipe', ...given === undefined ? [] : [given]],
      ...cancel === undefined ? {} : { signal: cancel, killSignal: 'SIGKILL' as const },
    });
    let stderr = '';
    child.stderr?.setEncoding('utf8');
    child.stderr?.on('data', (s: string) => { stderr += s; });
    child.on('error', () => {
      if (cancel?.aborted === true) resolve({ status: -1, stderr: '' });
      else reject(failed(command));
    });
    child.on('close', (status) => { resolve({ status: status ?? -1, stderr: stderr.trim() }); });
  });
}
