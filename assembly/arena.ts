/**
 * Working memory for the job in progress: merge windows, or srch entries being sorted. Only one job
 * uses it at a time. Instances that neither merge nor sort have no arena.
 */

export let arenaAt: usize = 0;
export let arenaBytes: i32 = 0;

export function arenaSet(at: usize, bytes: i32): void {
  arenaAt = at;
  arenaBytes = bytes;
}
