/**
 * Decides which farewell requests the server grants.
 *
 * An unmount must leave a working cluster behind. A member may leave only if enough others remain
 * to elect a leader, or if all remaining mounts are members that want to leave. Mounts without a
 * slot may always leave, and must do so before the last members.
 *
 * Unlike upstream, members that are recorded but not connected do not count as remaining voters.
 * They may be dead, and counting them could leave the last live member without a majority, waiting
 * for a leader indefinitely. They still have to be gone before the last members leave. The last
 * members also leave only when no mount still has to report its locks; otherwise that one would be
 * held back and left waiting alone. Source: server.md 8.2; vectors `farewell_decisions`.
 */

export interface MountedClient {
  rid: bigint;
  quorum: boolean;
}

/**
 * Selects from the waiting requests (in arrival order) those to reclaim and respond to now, in the
 * order in which to do so.
 *
 * @param mounted all mounted client items
 * @param needed  votes needed to elect a leader
 * @param recovering whether a client's locks are still being reported: it has to wait,
 *        and keeps its place in the count meanwhile
 * @param connected  whether a client has a socket now
 */
export function mayLeave(requests: readonly bigint[], mounted: readonly MountedClient[],
  needed: number, recovering: (rid: bigint) => boolean,
  connected: (rid: bigint) => boolean): bigint[] {
  const quorum = new Map(mounted.map((m) => [m.rid, m.quorum]));
  let members = mounted.filter((m) => m.quorum).length;
  let electors = mounted.filter((m) => m.quorum && connected(m.rid)).length;
  let others = mounted.length - members;
  const chosen: bigint[] = [];
  const waiting: bigint[] = [];
  for (const rid of requests) {
    const isMember = quorum.get(rid);
    if (isMember === true) {
      waiting.push(rid);
    } else {
      chosen.push(rid);
      if (isMember === false) others--;
    }
  }
  let left = waiting.length;
  // The last members leave together: a mount that had to stay to report its locks would be alone.
  const together = !mounted.some((m) => recovering(m.rid));
  for (const rid of waiting) {
    const remaining = electors - (connected(rid) ? 1 : 0);
    if (remaining >= needed || (together && left === members && others === 0)) {
      chosen.push(rid);
      electors = remaining;
      members--;
      left--;
    }
  }
  return chosen.filter((rid) => !recovering(rid));
}
