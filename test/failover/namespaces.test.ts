/**
 * Loss of cluster hosts (lost_hosts.ts). The default run covers some faults of the leader, a
 * follower that receives nothing, and a follower that returns. scripts/nightly covers all faults of
 * leaders and followers several times, and short outages that must not cause fencing.
 */
import t from 'tap';
import { nightly, skipWithout } from '../lib/mounted.js';
import { havePacketFilter, skipWithoutNetns } from '../lib/netns.js';
import type { Fault, Loss } from './lost_hosts.js';
import { FAULTS, loseHosts } from './lost_hosts.js';

const LIMIT_MS = 7_200_000;
const ROUNDS = 3;

function shortForm(): Loss[] {
  return [...(['kill', 'stop', 'cable', 'in'] as const).map((fault): Loss =>
    ({ role: 'leader', fault })), { role: 'follower', fault: 'in' },
  { role: 'follower', fault: 'cable', short: true }];
}

function longForm(): Loss[] {
  const round = FAULTS.flatMap((fault): Loss[] => [
    { role: 'leader', fault }, { role: 'follower', fault },
    ...fault === 'kill' ? [] : [{ role: 'leader' as const, fault, short: true },
      { role: 'follower' as const, fault, short: true }],
  ]);
  return Array.from({ length: ROUNDS }, () => round).flat();
}

t.setTimeout(LIMIT_MS);
const how = { skip: skipWithoutNetns(), timeout: LIMIT_MS };
void t.test('one of three hosts fails', how, async (tt) => {
  const filters = havePacketFilter();
  if (!filters) {
    tt.pass('one-way partitions', { skip: skipWithout('nft') || 'no nftables in this kernel' });
  }
  const possible = (fault: Fault): Fault =>
    fault === 'kill' || fault === 'stop' || filters ? fault : 'cable';
  const losses = (nightly() ? longForm() : shortForm())
    .map((l) => ({ ...l, fault: possible(l.fault) }));
  const r = await loseHosts(losses, (note) => { tt.comment(note); });
  tt.strictSame(r.problems, [], 'no other host was fenced, nothing failed, nothing synced is lost');
  tt.ok(r.notes.length >= losses.length, 'all were lost');
});
