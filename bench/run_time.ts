/** CPU time of a mount's daemon, which other load on the machine hardly affects. */
import { readFileSync, readdirSync } from 'node:fs';

/** CPU time of a thread in nanoseconds; by default the main thread, which serves requests. */
export function runNs(pid: number, thread = pid): number {
  const text = readFileSync(`/proc/${pid}/task/${thread}/schedstat`, 'utf8');
  return Number(text.split(' ')[0]);
}

export function allThreadsNs(pid: number): number {
  return readdirSync(`/proc/${pid}/task`)
    .reduce((sum, thread) => sum + runNs(pid, Number(thread)), 0);
}
