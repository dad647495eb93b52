/**
 * A leader does not restart while file locks are held and upstream's module could succeed it.
 * The module is a member whose rid lacks our mark.
 */
import t from 'tap';
import { FileLockMode } from '../../host/net/file_lock_messages.js';
import { errnoOf } from '../lib/server.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { simRestart } from '../lib/simrestart.js';
import { SimWorld } from '../lib/simworld.js';

const REFUSED = { errno: 'EBUSY', message: /file locks are held.*upstream's module.*unmount/ };

async function mixedCluster(moduleSlotNr: number | null) {
  const w = new SimWorld(1);
  const volume = await simVolume(w, { slots: 3 });
  const [a, b] = await w.run(
    Promise.all([SimMount.start(w.host(1), volume), SimMount.start(w.host(2), volume)]));
  const module = await w.run(SimMount.start(w.host(3), volume,
    { isOld: true, slotNr: moduleSlotNr, options: 'locks=local' }));

  const [leader, follower] = a.client.client.isServerHere ? [a, b] : [b, a];
  return { w, leader, follower, module };
}

async function flock({ client }: SimMount, mode: FileLockMode = FileLockMode.exclusive) {
  const lock = { ino: 5, isFlock: true, owner: 1n, pid: 1, uid: 0, start: 0n, end: 9n, mode };
  await client.fileLocks?.set(lock, 1, false, { signalled: false, onSignal: null });
}

t.test('the lock of any mount stops a restart of the leader, until it is released', async (t) => {
  const { w, leader, follower } = await mixedCluster(2);

  for (const [holder, other] of [[leader, follower], [follower, leader]] as const) {
    await w.run(flock(holder));
    await t.rejects(w.run(simRestart(leader)), REFUSED);
    t.equal(await w.run(errnoOf(flock(other))), 'EAGAIN', 'the lock still excludes');
    await w.run(flock(holder, FileLockMode.none));
  }
  await t.resolves(w.run(simRestart(leader)));
});

t.test('so does a lock that is taken during the pause', async (t) => {
  const { w, leader, follower } = await mixedCluster(2);
  const { ops } = leader.client;
  const op = ops.begin(false);
  void w.clock.sleep(2000).then(() => flock(follower)).then(() => { ops.end(op); });

  await t.rejects(w.run(simRestart(leader)), REFUSED);
});

t.test('a follower restarts, and so does the leader once the module has unmounted', async (t) => {
  const { w, leader, follower, module } = await mixedCluster(2);
  await w.run(flock(follower));
  await w.run(simRestart(follower));

  await w.run(module.unmount());
  await w.run(simRestart(leader));
  t.equal(await w.run(errnoOf(flock(leader))), 'EAGAIN');
});

t.test('the module is no obstacle without a quorum slot', async (t) => {
  const { w, leader, follower } = await mixedCluster(null);
  await w.run(flock(follower));
  await w.run(simRestart(leader));
  t.equal(await w.run(errnoOf(flock(leader))), 'EAGAIN');
});
