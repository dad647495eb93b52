/**
 * Archive agents as processes. An agent keeps its mount busy, so an unmount has to stop it first.
 * An agent is a process that runs one of our commands, and has given itself the agents' name.
 */
import * as fs from 'node:fs';
import { basename } from 'node:path';
import type { Clock } from '../clock.js';
import { ownerOfRelay } from './log_relay.js';
import { namesSafe, pidPath, readSafe, statFields } from './proc.js';
import { sendSignal } from './signal.js';

/** At most 15 bytes. */
export const AGENT_NAME = 'scoutfs-archive';
const AGENT_COMMANDS = ['archive', 'supervise', '--history-worker'];
const POLL_MS = 20;
const TERM_WAIT_MS = 20_000;
const KILL_WAIT_MS = 10_000;

/** Unlike `process.title`, this leaves the command line visible. */
export function nameThisProcessAgent(): void {
  fs.writeFileSync('/proc/self/comm', AGENT_NAME);
}

/** Not for the daemon: it waits for the process's mmap_lock, whose holder may wait for a reply. */
export function isAgent(pid: number): boolean {
  if (readSafe(pidPath(pid, 'comm')).trim() !== AGENT_NAME) return false;

  // A program such as scoutfs-archive-import has that name from its file, before any command.
  const words = readSafe(pidPath(pid, 'cmdline')).split('\0');
  const first = words.find((w) => AGENT_COMMANDS.includes(w) || basename(w).startsWith(AGENT_NAME));
  // An exiting process loses its command line before it closes its files.
  return words.join('') === '' || AGENT_COMMANDS.includes(first ?? '');
}

/** The process and its ancestors; none if it has exited. */
export function lineageOf(pid: number): number[] {
  const parent = statFields(pid)[1];
  return parent === undefined ? [] : [pid, ...lineageOf(Number(parent))];
}

/**
 * Whether stopping the agents among these processes ends them all. That includes their log relays
 * and their targets' programs, and what has exited since the list was made.
 */
export function areAgents(pids: readonly number[]): boolean {
  return pids.every((pid) => {
    const owner = ownerOfRelay(pid);
    if (owner !== null) return pids.includes(owner) || !isAgent(owner);
    const lineage = lineageOf(pid);
    return lineage.length === 0 || lineage.some((p) => pids.includes(p) && isAgent(p));
  });
}

/** A zombie keeps its files until its last thread has exited. */
function holdsFiles(pid: number): boolean {
  return (isAgent(pid) || ownerOfRelay(pid) !== null) && namesSafe(pidPath(pid, 'task'))
    .some((tid) => namesSafe(pidPath(pid, `task/${tid}/fd`)).length > 0);
}

/** Sends SIGTERM, then SIGKILL, which is safe for an agent at any step. Waits for the exit. */
export async function stopAgents(clock: Clock, pids: readonly number[]): Promise<void> {
  for (const [signal, waitMs] of [['SIGTERM', TERM_WAIT_MS], ['SIGKILL', KILL_WAIT_MS]] as const) {
    for (const pid of pids.filter(holdsFiles)) sendSignal(pid, signal);
    const deadlineMs = clock.monotonicMs() + waitMs;
    while (pids.some(holdsFiles) && clock.monotonicMs() < deadlineMs) await clock.sleep(POLL_MS);
  }
}
