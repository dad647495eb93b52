/**
 * A host loses its network and its fence device, but keeps its daemon and its storage. Its mount
 * answers the probe of `fenced --confirm-off` however often the leader changes, and writes nothing
 * to the file system. Source: docs/reference/fencing.md.
 */
import t from 'tap';
import { answeringMounts, recordedMounts } from '../../host/admin/fencing/records.js';
import { ROOT_INO } from '../../host/core/constants.js';
import { MountProbe } from '../../host/disk/mount_probe.js';
import { hex16 } from '../../host/util/text.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { nothing } from './mutation_kit.js';
import { isStored } from './shared_address.js';
import { ClusterWorld, NO_FAULTS } from './world.js';

const SLOTS = 3;
/** With a probe between the steps, they span the partition's detection and several leaders. */
const STEPS = 8;
const STEP_MS = 15_000;

async function startCluster() {
  const world = new ClusterWorld(1);
  const volume = await simVolume(world, { slots: SLOTS });
  const start = (slotNr: number | null): Promise<SimMount> =>
    SimMount.start(world.host((slotNr ?? SLOTS) + 1), volume, { slotNr, background: false });

  const members = await world.run(Promise.all([0, 1, 2].map(start)));
  const isLeader = (m: SimMount): boolean => m.client.member?.isLeader === true;
  const mounts = {
    'a follower': members.find((m) => !isLeader(m)),
    'the leader': members.find(isLeader),
    'a mount without a slot': await world.run(start(null)),
  };
  return { world, mounts };
}

for (const role of ['a follower', 'the leader', 'a mount without a slot'] as const) {
  t.test(`${role} answers after the leader has changed`, async (t) => {
    const { world, mounts: { [role]: victim } } = await startCluster();
    if (victim === undefined) throw new Error(`the cluster lacks ${role}`);
    const { env } = world.host(SLOTS + 2).start('confirm-off');
    const rid = hex16(victim.rid);
    const probe = (): Promise<string[]> => world.run(answeringMounts(env, 'meta', [rid]));

    world.rates = { ...NO_FAULTS, fenceFail: 100 };
    for (let nr = 1; nr <= SLOTS + 1; nr++) {
      if (world.host(nr) === victim.process.host) continue;
      world.wire.block(world.host(nr).addr, victim.process.host.addr);
      world.wire.block(victim.process.host.addr, world.host(nr).addr);
    }

    const answers: string[] = [];
    for (let step = 0; step < STEPS; step++) {
      await world.clock.advance(STEP_MS);
      answers.push(...await probe());
    }
    t.ok(victim.client['lease'].isOutdated, 'a later leader has started');
    t.ok((await world.run(recordedMounts(env, 'meta'))).mounts.some((m) => m.rid === rid));
    t.strictSame(answers, Array<string>(STEPS).fill(rid), 'it has answered every probe');

    const writes: number[] = [];
    world.onWrite = (p, device, { offset }) => {
      if (p.host === victim.process.host && isStored(device, offset)) writes.push(offset);
    };
    victim.kernel.create(ROOT_INO, 'file').then(({ ino }) => victim.kernel.fsync(ino))
      .catch(nothing);
    const takeover = new MountProbe(env, await env.openDevice('meta'), [victim.rid]);
    t.ok(await world.run(takeover.staysSilent(5000)), 'it does not block a takeover');
    t.strictSame(writes, [], 'because it cannot write');

    victim.crash();
    t.strictSame(await probe(), [], 'it is silent after a power-off');
  });
}
