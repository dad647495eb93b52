/**
 * Handling of a leader whose heartbeats arrive but which cannot be reached.
 *
 * A leader that can send but not receive still sends heartbeats, which prevents an election. The
 * other members notice that it accepts no connections. `reach` determines whether the fault is in
 * the leader's network or in ours: ours is healthy if as many other members respond, even with a
 * refusal, as an election needs. Fewer might be in the same partition as we are. Then the others
 * are polled (prevote.ts), and the leader stays if any of them can work with it.
 *
 * Upstream has no such rule. Spec: quorum.md 5.2.
 */
import type { Endpoint, Net } from '../../env/net.js';
import { asScoutfsError } from '../../observe/errors.js';

/** Minimum interval between attempts to depose an unreachable leader. */
export const DEPOSE_PAUSE_MS = 60_000;
/** Heartbeats must have arrived for this long, to rule out a partition that has just healed. */
export const STEADY_MS = 5000;
/** Time for the others to object that they have a working leader. */
export const OBJECTION_MS = 300;
const REACH_TIMEOUT_MS = 1000;

/** How many of these hosts respond to a connection attempt, even with a refusal. */
export async function reach(net: Net, hosts: readonly Endpoint[]): Promise<number> {
  const replies = await Promise.all(hosts.map(async (at) => {
    try {
      const socket = await net.connect(at,
        { timeoutMs: REACH_TIMEOUT_MS, silenceTimeoutMs: REACH_TIMEOUT_MS });
      socket.start({ data: () => undefined, closed: () => undefined });
      socket.destroy();
      return true;
    } catch (e) {
      return asScoutfsError(e).errno === 'ECONNREFUSED';
    }
  }));
  return replies.filter((replied) => replied).length;
}
