/**
 * Holds on commits on a nearly full metadata device: what they cost, and that they fail before any
 * write does. The cluster simulator covers faults.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { BLOCK_LG_SIZE } from '../../host/core/format.js';
import { checkVolume } from '../../host/tools/check.js';
import { reservedMetaBlocks } from '../../host/server/server.js';
import { HOLDS_MAX } from '../../host/server/snapshot_holds.js';
import { faultsOf } from '../cluster/holds.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const LIST_BLOCKS = 8185;
/** The reserve, the three lists in use, the hold's margin, and room for three more lists. */
const META_BLOCKS = reservedMetaBlocks(1) + 7 * LIST_BLOCKS;

async function start(reuse: number) {
  const world = new SimWorld(1);
  const volume = await simVolume(world, { metaBytes: META_BLOCKS * BLOCK_LG_SIZE });
  const mount = await world.run(
    SimMount.start(world.host(1), volume, { options: `meta_reuse=${reuse}` }));
  let files = 0;
  /** A merge frees the trees and the mount's whole list of blocks. */
  const merge = async (): Promise<void> => {
    mount.client.member?.armTrigger('log_merge_force_finalize_ours', true);
    await world.clock.advance(10);
    await world.run(mount.kernel.mkdir(ROOT_INO, `dir${files++}`));
    await world.run(mount.client.trans.sync());
    await world.clock.advance(3000);
  };
  await merge();
  return { world, volume, mount, holds: mount.client.holds, merge };
}

for (const reuse of [0, 1]) {
  void t.test(`a hold outlasts writes of several devices, meta_reuse=${reuse}`, async (t) => {
    const { world, volume, mount, holds, merge } = await start(reuse);
    const held = await world.run(holds.begin(1));
    for (let i = 0; i < 3 * META_BLOCKS / LIST_BLOCKS; i++) await merge();
    t.strictSame(await world.run(faultsOf(mount, volume.meta.copy({}), held)), []);
    await t.resolves(world.run(holds.end(1)));
  });

  void t.test(`holds fail before writes do, meta_reuse=${reuse}`, async (t) => {
    const { world, volume, mount, holds, merge } = await start(reuse);
    // Each further commit holds other blocks.
    let id = 0;
    do {
      await world.run(holds.begin(++id));
      await merge();
    } while ((await world.run(holds.list())).holds.length > 0);
    await t.rejects(world.run(holds.check(1)), /too little free metadata space/);
    await t.rejects(world.run(holds.end(1)), /too little free metadata space/);
    for (let i = 0; i < 5; i++) await merge();
    await t.resolves(world.run(holds.begin(++id)), 'the space is free again');
    await world.run(mount.unmount());
    t.strictSame((await checkVolume(volume.meta, volume.data)).findings, []);
  });
}

void t.test('the number of holds is limited', async (t) => {
  const { world, holds } = await start(1);
  for (let id = 1; id <= HOLDS_MAX; id++) await world.run(holds.begin(id));
  await t.rejects(world.run(holds.begin(HOLDS_MAX + 1)), /too many/);
  await world.run(holds.end(1));
  await t.resolves(world.run(holds.begin(HOLDS_MAX + 2)));
});

void t.test('a hold ends with its mount, before the mount is fenced', async (t) => {
  const world = new SimWorld(1);
  const volume = await simVolume(world);
  const leader = await world.run(SimMount.start(world.host(1), volume));
  const owner = await world.run(SimMount.start(world.host(2), volume, { slotNr: null }));
  const owners = async (): Promise<bigint[]> =>
    (await world.run(leader.client.holds.list())).holds.map((h) => h.rid);
  await world.run(owner.client.holds.begin(1));
  await t.rejects(world.run(leader.client.holds.end(1)), /lost/, 'only its mount can end it');
  t.strictSame(await owners(), [owner.rid]);
  owner.crash();
  await world.clock.advance(1000);
  t.strictSame(await owners(), []);
});
