/**
 * A restarted member resumes its slot without the wait of a takeover, although the device is slow.
 * A second host with the same slot still never serves beside it. All times are simulated.
 */
import t from 'tap';
import { BLOCK_SM_SIZE, QUORUM_BLKNO, ROOT_INO } from '../../host/core/constants.js';
import { errnoError } from '../../host/observe/errors.js';
import { TAKEOVER_WAIT_MS } from '../../host/server/quorum/write_lease.js';
import { MountedLookup } from '../../host/super/lookup.js';
import { TwinHosts } from '../cluster/shared_address.js';
import type { SimDevice } from '../lib/sim_device.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { simRestart } from '../lib/simrestart.js';
import { SimWorld } from '../lib/simworld.js';

const WRITE_MS = 120;
const SLOT_OFFSET = QUORUM_BLKNO * BLOCK_SM_SIZE;

function delayWrites(device: SimDevice, delay: (offset: number) => Promise<void>): void {
  const writeFor = device.writeFor.bind(device);
  device.writeFor = async (user, offset, ...parts) => {
    await delay(offset);
    return writeFor(user, offset, ...parts);
  };
}

for (const [role, slots] of [['only member', 1], ['leader', 3], ['follower', 3]] as const) {
  t.test(`slow writes add no takeover wait to a restart of the ${role}`, async (t) => {
    const w = new SimWorld(1);
    const volume = await simVolume(w, { slots });
    const mounts = await w.run(Promise.all(
      Array.from({ length: slots }, (_, nr) => SimMount.start(w.host(nr + 1), volume))));
    const m = mounts.find(({ client }) => client.client.isServerHere === (role !== 'follower'));
    if (m === undefined) throw new Error(`no ${role}`);

    delayWrites(volume.meta, () => w.clock.sleep(WRITE_MS));
    const startMs = w.clock.monotonicMs();
    await w.run(simRestart(m));

    const pauseMs = w.clock.monotonicMs() - startMs;
    t.ok(pauseMs < TAKEOVER_WAIT_MS, `the restart takes ${Math.round(pauseMs)} ms`);
    await t.resolves(w.run(m.kernel.writeFile(ROOT_INO, 'file', new Uint8Array(1))));
  });
}

// The standby's probe ends while no program answers. Its BEGIN then falls between the successor's
// read and write.
for (const writeMs of [1000, 3500, 7000]) {
  t.test(`a standby mounts while the successor's BEGIN takes ${writeMs} ms`, async (t) => {
    const hosts = await TwinHosts.make(1);
    const { world, world: { clock } } = hosts;
    const first = await world.run(hosts.mount(1));
    await world.run(hosts.writeFile(first));

    const served: number[] = [];
    const serve = async (mount: SimMount): Promise<void> => {
      await hosts.writeFile(mount);
      served.push(mount.process.host.nr);
      for (;;) await clock.sleep(500).then(() => hosts.writeFile(mount));
    };

    let isDelayed = false;
    delayWrites(hosts.volume.meta, async (offset) => {
      if (!isDelayed || offset !== SLOT_OFFSET) return;
      isDelayed = false;
      await clock.sleep(writeMs);
    });

    const ignore = (): void => undefined;
    simRestart(first, { execMs: 5900, restored: () => { isDelayed = true; } })
      .then(() => serve(first)).catch(ignore);
    clock.sleep(1000).then(() => hosts.mount(2)).then(serve).catch(ignore);
    await clock.advance(20_000);

    if (writeMs < TAKEOVER_WAIT_MS) t.strictSame(served, [1], 'the restarted mount keeps its slot');
    else for (const nr of [1, 2]) hosts.mayBeReplaced(nr);
    t.strictSame(await hosts.finish(), []);
  });
}

t.test('a standby that cannot read the list of mounts probes for the successor', async (t) => {
  const hosts = await TwinHosts.make(1);
  const { world } = hosts;
  const first = await world.run(hosts.mount(1));

  const restarted = t.resolves(simRestart(first, { execMs: 2000 }), 'the mount keeps its slot');
  await world.clock.advance(1000);

  const list = t.capture(MountedLookup.prototype, 'list', () => {
    list.restore();
    return Promise.reject(errnoError('EIO'));
  });
  t.has(await world.run(hosts.mount(2)).catch((e: unknown) => e), { errno: 'EBUSY' });

  await world.run(restarted);
  t.strictSame(await hosts.finish(), []);
});
