/**
 * Hands a log file on a FUSE mount over to a child process, and logs to a pipe instead.
 *
 * A write that waits for the archive agent holds the kernel's inode lock, and every close(2) of the
 * file needs that lock. Starting a target's program closes the inherited descriptors while the main
 * thread waits, so the agent itself must not have the file open.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { openPipe, redirectOutput } from './descriptors.js';
import { pidPath, readSafe } from './proc.js';

const [STDOUT, STDERR] = [1, 2];
const FUSE_SUPER_MAGIC = 0x65735546;
/** It ends at EOF, after the last line of its parent. A write error loses what `cat` had read. */
const RELAY = 'trap "" HUP INT TERM; ' +
  'until cat; do IFS= read -r line || exit; printf "%s\\n" "$line"; done';
const MARKER = 'SCOUTFS_LOG_RELAY';

/** @returns the pid of the agent, if a process is its relay's shell or `cat` */
export function ownerOfRelay(pid: number): number | null {
  // Reading the environment of any other process could wait for its page fault.
  if (!['sh', 'cat'].includes(readSafe(pidPath(pid, 'comm')).trim())) return null;
  const entry = readSafe(pidPath(pid, 'environ')).split('\0').find((e) => e.startsWith(MARKER));
  return entry === undefined ? null : Number(entry.slice(MARKER.length + 1));
}

/** Call it before the first message. It does nothing for any other log. */
export function relayLogOnFuse(): void {
  let fds: number[];
  try {
    const [out, err] = [fs.fstatSync(STDOUT), fs.fstatSync(STDERR)];
    if (!err.isFile() || fs.statfsSync(`/proc/self/fd/${STDERR}`).type !== FUSE_SUPER_MAGIC) return;
    fds = out.dev === err.dev && out.ino === err.ino ? [STDOUT, STDERR] : [STDERR];
  } catch {
    // The log's file system has failed, so its writes do not wait.
    return;
  }
  const pipe = openPipe();
  if (pipe === null) return;
  const child = spawn('/bin/sh', ['-c', RELAY], { cwd: '/', stdio: [pipe.read, STDERR, 'ignore'],
    env: { PATH: process.env['PATH'], [MARKER]: String(process.pid) } });
  child.on('error', () => undefined).unref();
  if (child.pid !== undefined) redirectOutput(pipe.write, fds);
  for (const fd of [pipe.read, pipe.write]) fs.closeSync(fd);
}
