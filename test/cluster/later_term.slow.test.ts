/**
 * What mounts do when a later term has a leader, although nothing has closed their connections.
 * The times are simulated. Source: docs/reference/fencing.md.
 */
import t from 'tap';
import { BLOCK_SM_SIZE, ROOT_INO, SUPER_BLKNO } from '../../host/core/constants.js';
import type { LocalMounts } from '../../host/env/os/local_mounts.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimProcess } from '../lib/simworld.js';
import { isStored } from './shared_address.js';
import { ClusterWorld } from './world.js';

/** Its administrator confirms every fence request, without stopping the mount. */
class MistakenWorld extends ClusterWorld {
  override localMountsOf(p: SimProcess): LocalMounts {
    return { ...super.localMountsOf(p), stateOf: () => 'gone' };
  }
}

/** Three members and a mount without a slot. */
async function start(world: ClusterWorld, options = '') {
  const volume = await simVolume(world, { slots: 3 });
  const mounts = await world.run(Promise.all([0, 1, 2, null].map((slotNr, i) =>
    SimMount.start(world.host(i + 1), volume, { slotNr, options }))));
  const leader = mounts.find((m) => m.client.member?.isLeader === true);
  if (leader === undefined) throw new Error('no leader');
  return { leader, others: mounts.filter((m) => m !== leader) };
}

async function write({ kernel, rid }: SimMount): Promise<void> {
  const { ino } = await kernel.create(ROOT_INO, `${rid}`);
  await kernel.fsync(ino);
}

for (const options of ['', 'tcp_keepalive_timeout_ms=600000']) {
  t.test(`the survivors of a power loss follow the new leader: '${options}'`, async (t) => {
    const world = new ClusterWorld(1);
    const { leader, others } = await start(world, options);
    world.wire.hostDown(leader.process.host.addr);
    leader.crash();

    const writes = Promise.all(others.map(write));
    const isUp = (): boolean => others.some((m) => m.client.member?.serverStatus === 'up');
    for (let n = 0; n < 200 && !isUp(); n++) await world.clock.advance(100);
    await t.resolves(world.clock.until(writes, 3000), 'within 3 s of the start of its server');

    await world.clock.advance(60_000);
    t.ok(others.every((m) => m.process.alive() && m.broken === null), 'none is fenced');
  });
}

for (const role of ['leader', 'follower']) {
  t.test(`a paused ${role} that was confirmed as dead stops when it resumes`, async (t) => {
    const world = new MistakenWorld(1);
    const { leader, others } = await start(world);
    const [follower = leader, survivor = leader] = others;
    const victim = role === 'leader' ? leader : follower;
    const { ino } = await world.run(victim.kernel.create(ROOT_INO, 'open'));
    const gate = world.gateOf(victim.process);
    gate.close();
    await world.run(write(survivor));

    let writes = 0;
    world.onWrite = (p, device, { offset }, isDone) => {
      if (p.host === victim.process.host && !isDone && isStored(device, offset)) writes += 1;
    };
    // Its first search for its mounted client item fails.
    const failsUntilMs = world.nowMs + 100;
    world.outage = (_, { user, offset }) => user === victim.process.name &&
      offset === SUPER_BLKNO * BLOCK_SM_SIZE && world.nowMs < failsUntilMs ? 'fail' : 'do';
    gate.open();
    await t.rejects(world.run(victim.kernel.write(ino, 0, Buffer.from('late'))));
    await world.clock.advance(20_000);
    t.match(victim.broken, { message: /has been fenced/ });
    t.equal(writes, 0);
  });
}
