/**
 * The priority of this process, for the CPU and for the OOM killer.
 */
import { readFileSync, readdirSync, readlinkSync, writeFileSync } from 'node:fs';
import { getPriority, setPriority } from 'node:os';

const BACKGROUND_NICE = 10;
const OOM_SCORE_FILE = '/proc/self/oom_score_adj';
/** With -1000, a daemon that is itself the cause could not be killed. */
const OOM_SCORE_LAST = -999;

/** Linux has a nice value per thread, and the threads that compress and read exist already. */
export function runInBackground(): void {
  try {
    const nice = Math.max(getPriority(), BACKGROUND_NICE);
    // The thread ids in the /proc of another PID namespace would name other processes.
    if (readlinkSync('/proc/self') !== String(process.pid)) return;
    for (const tid of readdirSync('/proc/self/task')) setPriority(Number(tid), nice);
  } catch {
    // The command works at any priority.
  }
}

/**
 * Makes this process the OOM killer's last choice. Its children inherit that, so it must start only
 * small helpers that it depends on, and no agent or program of the administrator.
 */
export function protectFromOomKill(): void {
  for (const score of [OOM_SCORE_LAST, 0]) {
    try {
      const current = Number(readFileSync(OOM_SCORE_FILE, 'utf8'));
      if (current > score) writeFileSync(OOM_SCORE_FILE, String(score));
    } catch {
      // Without CAP_SYS_RESOURCE, a process can at most drop a penalty that it has inherited.
    }
  }
}
