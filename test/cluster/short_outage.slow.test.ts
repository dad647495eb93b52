/**
 * A leader that has lost only its network gets 10 s to stop before it is fenced. A dead leader gets
 * no time. Source: docs/spec/quorum.md 6.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { ClusterWorld } from './world.js';

async function startCluster() {
  const world = new ClusterWorld(1);
  const volume = await simVolume(world, { slots: 3 });
  const members = await world.run(Promise.all([0, 1, 2].map((slotNr) =>
    SimMount.start(world.host(slotNr + 1), volume, { slotNr, background: false }))));
  await world.clock.advance(15_000);
  const leader = members.find((m) => m.client.member?.isLeader === true);
  const others = members.filter((m) => m !== leader);
  const [follower] = others;
  if (leader === undefined || follower === undefined) throw new Error('no leader was elected');

  const fence = { requests: 0 };
  world.onFenceCheck = () => { fence.requests += 1; };
  const unplug = (): void => {
    for (const { process: { host } } of others) {
      world.wire.block(host.addr, leader.process.host.addr);
      world.wire.block(leader.process.host.addr, host.addr);
    }
  };
  return { world, leader, follower, fence, unplug };
}

t.test('a leader survives a network outage of 16 s', async (t) => {
  const { world, leader, follower, fence, unplug } = await startCluster();
  unplug();
  await world.clock.advance(16_000);
  world.wire.heal();
  await world.clock.advance(60_000);
  t.equal(fence.requests, 0);
  if (fence.requests > 0) return;

  t.equal(leader.client.member?.isLeader, false);
  const { ino } = await world.run(leader.kernel.create(ROOT_INO, 'file'));
  t.equal((await world.run(follower.kernel.lookup(ROOT_INO, 'file')))?.ino, ino);
});

t.test('a leader that stays unreachable is fenced after 10 s more', async (t) => {
  const { world, fence, unplug } = await startCluster();
  unplug();
  await world.clock.advance(21_500);
  t.ok(fence.requests > 0);
});

t.test('a dead leader is fenced as soon as another is elected', async (t) => {
  const { world, leader, fence } = await startCluster();
  leader.crash();
  await world.clock.advance(11_000);
  t.ok(fence.requests > 0);
});
