/**
 * Commits that are sent together with the next get, when a flush fails or the server rejects them.
 *
 * A failed flush here loses the written blocks although readers still see them, so only a power cut
 * after the fsync shows the loss. Each safeguard is also disabled once, to show that it is needed.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { checkVolume } from '../../host/tools/check.js';
import { DeviceWrapper } from '../../host/env/device/device_wrapper.js';
import { Peer } from '../../host/net/peer.js';
import { errnoError } from '../../host/observe/errors.js';
import { LogTreesService } from '../../host/server/log_trees.js';
import { nothing, patch } from '../cluster/mutation_kit.js';
import type { Fate } from '../lib/sim_device.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const CONTENTS = new Uint8Array(100).fill(7);

interface Rig {
  world: SimWorld;
  volume: SimVolume;
  mount: SimMount;
}

async function start(onFollower: boolean): Promise<Rig> {
  const world = new SimWorld(1);
  const volume = await simVolume(world);
  const leader = await world.run(SimMount.start(world.host(1), volume, { background: false }));
  const mount = !onFollower ? leader
    : await world.run(SimMount.start(world.host(2), volume, { background: false, slotNr: null }));
  return { world, volume, mount };
}

/**
 * Syncs a file under `fault`, cuts the power and mounts again. `mountWrites` is how many times the
 * mount wrote its blocks.
 */
async function syncAndCut(fault: (rig: Rig) => void | Promise<void>, onFollower = false):
Promise<{ survives: boolean; mountWrites: number }> {
  const { world, volume, mount } = await start(onFollower);
  const ino = await world.run(mount.kernel.writeFile(ROOT_INO, 'file', CONTENTS));
  await fault({ world, volume, mount });
  const offsets: number[] = [];
  volume.meta.begun = ({ kind, user, offset }) => {
    if (kind === 'write' && user === mount.process.name) offsets.push(offset);
  };
  await world.run(mount.kernel.fsync(ino));
  volume.meta.begun = null;
  const mountWrites = offsets.length / new Set(offsets).size;
  world.powerCut();
  if ((await checkVolume(volume.meta, volume.data)).findings.length > 0) {
    return { survives: false, mountWrites };
  }
  const again = await world.run(SimMount.start(world.host(1), volume, { background: false }));
  const found = await world.run(again.kernel.lookup(ROOT_INO, 'file'));
  const read = found === null ? null : await world.run(again.kernel.read(found.ino, 0, 4096));
  return { survives: read !== null && Buffer.compare(read, CONTENTS) === 0, mountWrites };
}

/** Gives a flush of the metadata device a fate, after `skipped` successful ones. */
function failFlush({ meta }: SimVolume, fate: Fate, skipped = 0): void {
  let left = skipped;
  meta.faults = ({ kind }) => {
    if (kind !== 'flush' || left-- > 0) return 'do';
    meta.faults = null;
    return fate;
  };
}

function serverFlushFails({ volume }: Rig): void {
  failFlush(volume, 'hide');
}

/** Another user of the device in the process gets the error, while the file data is flushed. */
async function otherFlushFails({ world, volume, mount }: Rig): Promise<void> {
  const other = await mount.process.env.openDevice(volume.meta.path);
  const { dataDevice } = mount.client.vol;
  const flush = dataDevice.flush.bind(dataDevice);
  dataDevice.flush = async () => {
    await world.clock.sleep(1);
    failFlush(volume, 'hide');
    await other.flush().catch(nothing);
    await flush();
  };
}

async function survivesWith(undo: () => void, fault: Parameters<typeof syncAndCut>[0]):
Promise<boolean> {
  try {
    return (await syncAndCut(fault)).survives;
  } finally {
    undo();
  }
}

t.test("the server's flush loses the mount's blocks", async (t) => {
  t.strictSame(await syncAndCut(serverFlushFails), { survives: true, mountWrites: 2 });
  t.notOk(await survivesWith(patch(Peer, 'request', (real) => function f(cmd, payload, done) {
    return real.call(this, cmd, payload, done, false);
  }), serverFlushFails), 'lost if the commit is resent to the next server');
});

t.test("another flush loses the mount's blocks", async (t) => {
  t.strictSame(await syncAndCut(otherFlushFails), { survives: true, mountWrites: 2 });
  t.notOk(await survivesWith(patch(DeviceWrapper, 'adoptWrites', () => nothing), otherFlushFails),
    'lost if the server checks only its own writes');
});

t.test('the server stops after it has written the super block', async (t) => {
  t.strictSame(await syncAndCut(({ volume }) => { failFlush(volume, 'fail', 1); }),
    { survives: true, mountWrites: 1 }, 'committed blocks are not written again');
});

t.test("each flush of a follower's commit fails in turn", async (t) => {
  for (const [nr, flush] of ['its own', 'before the super block', 'after it'].entries()) {
    t.strictSame(await syncAndCut(({ volume }) => { failFlush(volume, 'hide', nr); }, true),
      { survives: true, mountWrites: nr === 0 ? 2 : 1 }, flush);
  }
});

t.test('a commit that the server keeps rejecting', async (t) => {
  const { world, mount: { kernel, client: { trans } } } = await start(true);
  const ino = await world.run(kernel.writeFile(ROOT_INO, 'file', CONTENTS));
  const undo = patch(LogTreesService, 'commit', () => () => Promise.reject(errnoError('EIO')));
  const sinceMs = world.clock.monotonicMs();
  let isSynced = false;
  const synced = kernel.fsync(ino).then(() => { isSynced = true; });
  await world.clock.advance(30_000).finally(undo);
  t.notOk(isSynced, 'blocks fsync');
  t.strictSame(trans.pending().map((p) => Math.round((p.sinceMs - sinceMs) / 1000)), [0],
    'is reported as failing since its first attempt');
  await world.run(synced);
  t.strictSame(trans.pending(), []);
});
