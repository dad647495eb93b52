/**
 * Elapsed time, and the CPU time of a mount's daemon, which other load on the machine hardly
 * affects.
 */
import { readFileSync, readdirSync } from 'node:fs';
import type { Rig } from '../test/lib/mounted.js';

/** Of one operation. */
export interface Cost {
  elapsedUs: number;
  /** CPU time of all threads of the daemon. */
  daemonUs: number;
  /** FUSE requests. */
  requests: number;
}

/** CPU time of a thread in nanoseconds; by default the main thread, which serves requests. */
export function runNs(pid: number, thread = pid): number {
  const text = readFileSync(`/proc/${pid}/task/${thread}/schedstat`, 'utf8');
  return Number(text.split(' ')[0]);
}

export function allThreadsNs(pid: number): number {
  return readdirSync(`/proc/${pid}/task`)
    .reduce((sum, thread) => sum + runNs(pid, Number(thread)), 0);
}

export function durationMs(call: () => unknown): number {
  const startMs = performance.now();
  call();
  return performance.now() - startMs;
}

export async function asyncDurationMs(call: () => unknown): Promise<number> {
  const startMs = performance.now();
  await call();
  return performance.now() - startMs;
}

/** @param work performs `ops` operations on the rig's mount */
export function measure(rig: Rig, ops: number, work: () => void): Cost {
  const requests = (): number =>
    Object.values(rig.counters().requests).reduce((sum, n) => sum + n, 0);
  const pid = rig.daemonPid;
  const [requestsBefore, beforeNs] = [requests(), allThreadsNs(pid)];

  const elapsedMs = durationMs(work);

  return {
    elapsedUs: elapsedMs * 1000 / ops,
    daemonUs: (allThreadsNs(pid) - beforeNs) / 1000 / ops,
    requests: (requests() - requestsBefore) / ops,
  };
}
