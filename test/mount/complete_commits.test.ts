/**
 * Commits are complete: an internal error on the commit path aborts the mount, fsync covers earlier
 * deletions, and reads do not fail while the result of a commit is unknown.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { omapGroup } from '../../host/mount/omap.js';
import type { SimMountOptions, SimVolume } from '../lib/simmount.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const [OLD, NEW] = [Buffer.from('old'), Buffer.from('new')];
const FILE_BLOCKS = 1 << 18;

interface Rig {
  world: SimWorld;
  volume: SimVolume;
  leader: SimMount;
  follower: SimMount;
}

async function start(o: SimMountOptions = {}): Promise<Rig> {
  const world = new SimWorld(1, { latencyMaxMs: 1 });
  const volume = await simVolume(world);
  const leader =
    await world.run(SimMount.start(world.host(1), volume, { ...o, background: false }));
  const follower =
    await world.run(SimMount.start(world.host(2), volume, { background: false, slotNr: null }));
  return { world, volume, leader, follower };
}

function bug(): never {
  throw new TypeError('injected');
}

const HANDOVER_FAULTS: Record<string, (m: SimMount) => void> = {
  "the kernel's drain": (m) => { m.kernel.drain.drain = () => Promise.resolve().then(bug); },
  "dropping the file system's caches": (m) => { m.client.fs.lockLost = bug; },
  'the commit': (m) => { m.client.trans.commit = bug; },
  'opening the next transaction': (m) => { m.client.trans.tree.begin = bug; },
};

for (const [step, inject] of Object.entries(HANDOVER_FAULTS)) {
  t.test(`an exception in ${step} aborts the mount, which keeps its lock`, async (t) => {
    const { world, leader, follower } = await start();
    const ino = await world.run(follower.kernel.writeFile(ROOT_INO, 'file', OLD));
    await world.run(follower.kernel.fsync(ino));
    await world.run(follower.kernel.write(ino, 3, NEW));
    inject(follower);
    let isRead = false;
    const read = leader.kernel.read(ino, 0, 6).finally(() => { isRead = true; });
    await world.clock.advance(1000);
    t.match(follower.broken?.message, /injected/);
    t.notOk(isRead, 'the other mount waits');
    await t.rejects(world.run(follower.kernel.fsync(ino)), 'fsync does not report success');
    t.match(Buffer.from(await world.run(read)).toString(), /^old/, 'it reads after the fencing');
    t.notOk(follower.process.alive());
  });
}

t.test('an exception in a periodic commit aborts the mount', async (t) => {
  const { world, follower } = await start();
  await world.run(follower.kernel.writeFile(ROOT_INO, 'file', OLD));
  follower.client.trans.tree.begin = bug;
  await world.clock.advance(11_000);
  t.match(follower.broken?.message, /injected/);
});

/** Creates a committed, closed file. @returns whether its space is free, as committed */
async function bigFile({ world, leader, follower: { kernel } }: Rig):
Promise<{ ino: number; isFree: () => Promise<boolean> }> {
  const { ino } = await world.run(kernel.create(ROOT_INO, 'big'));
  await world.run(kernel.fallocate(ino, 0, 0, FILE_BLOCKS * 4096));
  await world.run(kernel.fsync(ino));
  kernel.forgetAll();
  const free = async (): Promise<number> => (await world.run(leader.kernel.statfs())).bfree;
  const before = await free();
  return { ino, isFree: async () => await free() - before >= FILE_BLOCKS };
}

t.test('fsync commits a deletion that has to ask the other mounts', async (t) => {
  const rig = await start();
  const { world, follower: { kernel } } = rig;
  const { isFree } = await bigFile(rig);
  await world.run(kernel.unlink(ROOT_INO, 'big').then(() => kernel.fsync(ROOT_INO)));
  t.ok(await isFree());
});

t.test('fsync commits a deletion whose FORGET it has overtaken', async (t) => {
  const rig = await start();
  const { world, follower: { kernel } } = rig;
  const { ino, isFree } = await bigFile(rig);
  await world.run(kernel.lookup(ROOT_INO, 'big'));
  await world.run(kernel.unlink(ROOT_INO, 'big'));
  kernel.drain.evictUnused = () => Promise.resolve().then(() => { kernel.forget(ino); });
  await world.run(kernel.fsync(ROOT_INO));
  t.ok(await isFree());
});

t.test('the deletion of a file that another mount uses follows the fsync', async (t) => {
  const rig = await start();
  const { world, leader, follower: { kernel } } = rig;
  const { ino, isFree } = await bigFile(rig);
  await world.run(leader.kernel.lookup(ROOT_INO, 'big'));
  await world.run(kernel.unlink(ROOT_INO, 'big').then(() => kernel.fsync(ROOT_INO)));
  t.notOk(await isFree(), 'fsync does not wait for that mount');
  leader.kernel.forget(ino);
  await world.clock.advance(1000);
  t.ok(await isFree(), 'the deletion does not wait for the periodic commit');
});

async function fsyncSec({ world, follower: { kernel } }: Rig): Promise<number> {
  const beganMs = world.clock.monotonicMs();
  await world.run(kernel.fsync(ROOT_INO));
  return Math.round((world.clock.monotonicMs() - beganMs) / 1000);
}

t.test('a stalled deletion delays one fsync, and blocks none', async (t) => {
  const rig = await start();
  const { world, follower: { kernel, client } } = rig;
  const { isFree } = await bigFile(rig);
  const request = client.client.openInoMap.bind(client.client);
  client.client.openInoMap = (group) => world.clock.sleep(12_000).then(() => request(group));
  await world.run(kernel.unlink(ROOT_INO, 'big'));
  t.strictSame([await fsyncSec(rig), await fsyncSec(rig)], [5, 0]);
  await world.clock.advance(8000);
  t.ok(await isFree(), 'it is committed when it has finished');
});

t.test('other deletions do not extend the wait for a stalled one', async (t) => {
  const rig = await start();
  const { world, follower: { kernel, client } } = rig;
  const { ino } = await bigFile(rig);
  const { ino: dir } = await world.run(kernel.mkdir(ROOT_INO, 'dir'));
  const request = client.client.openInoMap.bind(client.client);
  client.client.openInoMap = async (group) => {
    if (group === omapGroup(ino)) await world.clock.sleep(60_000);
    return request(group);
  };
  await world.run(kernel.unlink(ROOT_INO, 'big'));
  let isSynced = false;
  void kernel.fsync(ROOT_INO).then(() => { isSynced = true; });
  for (let sec = 0; sec < 7; sec++) {
    // The orphan scan's attempt on an inode of another group.
    t.equal(await world.run(client.fs.deletes.attempt(dir)), 'busy');
    await world.clock.advance(1000);
  }
  t.ok(isSynced);
});

t.test('a blocked kernel notification delays one fsync, and blocks none', async (t) => {
  const rig = await start();
  const { world, follower: { kernel } } = rig;
  await bigFile(rig);
  await world.run(kernel.lookup(ROOT_INO, 'big'));
  await world.run(kernel.unlink(ROOT_INO, 'big'));
  kernel.drain.evictUnused = () => world.clock.sleep(60_000);
  t.strictSame([await fsyncSec(rig), await fsyncSec(rig)], [5, 0]);
});

t.test('reads wait for a commit whose response is lost', async (t) => {
  const { world, volume, leader, follower } = await start({ options: 'meta_reuse=1' });
  const { client } = follower.client;
  const { ino: dir } = await world.run(leader.kernel.mkdir(ROOT_INO, 'dir'));
  // The server frees the blocks of the tree of freed extents when it opens the next transaction.
  const own = await world.run(follower.kernel.writeFile(ROOT_INO, 'own', OLD));
  await world.run(leader.kernel.getattr(ROOT_INO));
  await world.run(follower.kernel.setattr(own, { valid: SET_SIZE, size: 0 }));

  // The server commits and opens the next transaction, but the mount does not learn of either.
  let respond = (): void => undefined;
  const responded = new Promise<void>((go) => { respond = go; });
  const [commit, get] = [client.commitLogTrees.bind(client), client.getLogTrees.bind(client)];
  client.commitLogTrees = (lt) => commit(lt).finally(() => responded);
  client.getLogTrees = () => get().finally(() => responded);
  const synced = follower.kernel.fsync(ROOT_INO);
  await world.clock.advance(100);

  // The freed blocks reach the free extents, and a new mount gets the lowest of those first.
  const commitFile = async ({ kernel }: SimMount, name: string): Promise<void> =>
    kernel.fsync(await kernel.writeFile(dir, name, NEW));
  for (let i = 0; i < 4; i++) await world.run(commitFile(leader, `file${i}`));
  const third =
    await world.run(SimMount.start(world.host(3), volume, { background: false, slotNr: null }));
  let [read, outcome] = [Promise.resolve('read'), 'read'];
  for (let i = 0; i < 100 && outcome === 'read'; i++) {
    await world.run(commitFile(third, `third${i}`));
    read = follower.kernel.readdir(dir).then(() => 'read', String);
    outcome = await world.run(Promise.race([read, world.clock.sleep(1000).then(() => 'waits')]));
  }
  t.equal(outcome, 'waits');
  respond();
  await world.run(synced);
  t.equal(await world.run(read), 'read');
  t.strictSame(follower.client.corruption.blocks, [], 'no corruption is reported');
});
