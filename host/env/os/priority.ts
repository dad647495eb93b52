/**
 * Lowers the CPU priority of a command that runs beside applications.
 */
import { readdirSync, readlinkSync } from 'node:fs';
import { getPriority, setPriority } from 'node:os';

const BACKGROUND_NICE = 10;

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
