/**
 * What a member makes of a leader that it hears and cannot reach.
 *
 * A leader that hears nobody but is heard keeps the others from electing another one. They
 * notice that it takes no connections; `reach` tells whether that is the leader's network or
 * one's own: ours is well when as many other members answer, if only by refusing, as an election
 * takes. Fewer may have been cut off together with us. Then the others are asked (prevote.ts): a
 * leader that any of them can work with stays.
 *
 * Upstream has no such rule. Spec: quorum.md 5.2.
 */
import type { Endpoint, Net } from '../../env/net.js';
import { asScoutfsError } from '../../observe/errors.js';

/** A member deposes a leader that it cannot reach so often at most. */
export const DEPOSE_PAUSE_MS = 60_000;
/** Its heartbeats have come for so long: who was cut off has just not found it again. */
export const STEADY_MS = 5000;
/** How long the others have to say that they have a leader. */
export const OBJECTION_MS = 300;
const REACH_TIMEOUT_MS = 1000;

/** How many of these hosts answer a connection attempt, if only with a refusal. */
export async function reach(net: Net, hosts: readonly Endpoint[]): Promise<number> {
  const answers = await Promise.all(hosts.map(async (at) => {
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
  return answers.filter((answered) => answered).length;
}
