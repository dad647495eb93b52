/**
 * The promise of docs/reference/fencing.md for leaders: a server writes only after each earlier
 * leader has stopped or was confirmed as fenced.
 *
 * A leader that has merely died does not count as fenced, because no other host can know that. A
 * forgotten fence request is therefore detected even if its mount never writes again.
 */
import { QUORUM_EVENT_FENCE, QUORUM_EVENT_STOP } from '../../host/core/constants.js';
import { FenceRequests, slotRid } from '../../host/server/fence.js';
import { OwnQuorumBlock } from '../../host/server/quorum/own_block.js';
import { patch } from './mutation_kit.js';

/** By rid: the leaders that have neither stopped nor been fenced. `isUp` follows their FENCE. */
const leaders = new Map<bigint, { slot: number; term: number; isUp: boolean }>();

/** Call at the start of a run. */
export function forgetLeaders(): void {
  leaders.clear();
}

/** The terms of the leaders that the server of `term` in mount `rid` still has to fence. */
export function unfencedTerms(rid: bigint, term: number): number[] {
  return [...leaders].filter(([other, led]) => other !== rid && led.isUp && led.term < term)
    .map(([, led]) => led.term);
}

patch(OwnQuorumBlock, 'record', (real) => async function record(kind: number, term: number, time) {
  const { rid, slot } = this as { rid: bigint; slot: number };
  if (kind === QUORUM_EVENT_STOP) leaders.delete(rid);

  // A paused leader can be fenced before its write returns.
  const leader = { slot, term, isUp: false };
  if (kind === QUORUM_EVENT_FENCE) leaders.set(rid, leader);
  await real.call(this, kind, term, time);
  leader.isUp = true;
});

patch(FenceRequests, 'setFenced', (real) => function setFenced(fenced: bigint) {
  for (const [rid, { slot }] of leaders) {
    if (fenced === rid || fenced === slotRid(slot)) leaders.delete(rid);
  }
  real.call(this, fenced);
});
