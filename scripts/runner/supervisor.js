/**
 * The parent of one test process: `supervisor.js PROGRAM [ARGUMENT...]`, with an IPC channel.
 *
 * It is a child subreaper (prctl(2)), so daemons that detach from the test remain its descendants.
 * That lets it count their CPU time, and kill those that outlive the test. It signals no other
 * process. A signal, or the death of the runner, stops the test.
 */
import { spawn } from 'node:child_process';
import { readFileSync, readdirSync, readlinkSync } from 'node:fs';
import { createRequire } from 'node:module';
import { constants } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';

const PR_SET_CHILD_SUBREAPER = 36;
const WNOHANG = 1;
const CLOCK_TICKS_PER_S = 100;
/** Field numbers of /proc/PID/stat, as in proc(5). */
const STAT = { state: 3, ppid: 4, cutime: 16, cstime: 17 };
/** How long processes get to exit by themselves. */
const GRACE_MS = 2000;
/** A process in uninterruptible sleep must not block the run. */
const KILL_TIMEOUT_MS = 5000;
const POLL_MS = 20;

const libc = createRequire(import.meta.url)('koffi').load('libc.so.6');
const prctl = libc.func('int prctl(int, long, long, long, long)');
const setpgid = libc.func('int setpgid(int, int)');
const waitpid = libc.func('int waitpid(int, _Out_ int *, int)');

function statField(pid, field) {
  const text = readFileSync(`/proc/${pid}/stat`, 'utf8');
  return Number(text.slice(text.lastIndexOf(')') + 2).split(' ')[field - STAT.state]);
}

function descendants() {
  // The numbers in the /proc of another PID namespace name other processes.
  if (readlinkSync('/proc/self') !== `${process.pid}`) return exit === null ? [test.pid] : [];

  const parents = new Map();
  for (const name of readdirSync('/proc').filter((entry) => /^\d+$/.test(entry))) {
    try {
      parents.set(Number(name), statField(name, STAT.ppid));
    } catch {
      // The process has exited.
    }
  }

  const found = new Set([process.pid]);
  for (const ancestor of found) {
    for (const [pid, parent] of parents) {
      if (parent === ancestor) found.add(pid);
    }
  }
  return [...found].slice(1);
}

function killDescendants() {
  for (const pid of descendants()) {
    try {
      process.kill(pid, 'SIGKILL');
    } catch {
      // The process has exited.
    }
  }
}

/** Reaps the children that have exited. @returns whether any child remains */
function reap() {
  for (;;) {
    const status = [0];
    const pid = waitpid(-1, status, WNOHANG);
    if (pid <= 0) return pid === 0;
    if (pid !== test.pid) continue;

    const { signals } = constants;
    const number = status[0] & 0x7f;
    const name = Object.keys(signals).find((key) => signals[key] === number) ?? `signal ${number}`;
    noteExit(status[0] >> 8, number === 0 ? null : name);
  }
}

/** Either Node or `reap` sees the test's exit. */
function noteExit(status, signal) {
  exit ??= signal ?? `status ${status}`;
  startCleanup();
}

function stop() {
  if (exit === null) test.kill('SIGTERM');
  startCleanup();
}

let exit = null;
let startCleanup;
const cleanupStarted = new Promise((resolve) => { startCleanup = resolve; });

if (prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) !== 0) throw new Error('cannot become a subreaper');
for (const event of ['SIGINT', 'SIGTERM', 'SIGHUP', 'disconnect']) process.on(event, stop);
process.on('SIGCHLD', reap);
const test = spawn(process.argv[2], process.argv.slice(3), { stdio: 'inherit' });
test.on('exit', noteExit);
// Like init, it is in another process group than its orphans. The mount helper relies on that.
setpgid(0, 0);
if (!process.connected) stop();
await cleanupStarted;

const killAtMs = performance.now() + GRACE_MS;
while (reap() && performance.now() < killAtMs + KILL_TIMEOUT_MS) {
  if (performance.now() >= killAtMs) killDescendants();
  await sleep(POLL_MS);
}

const cpuS = (statField('self', STAT.cutime) + statField('self', STAT.cstime)) / CLOCK_TICKS_PER_S;
process.send({ exit: exit ?? 'SIGKILL', cpuS, pid: test.pid }, () => process.exit(0));
