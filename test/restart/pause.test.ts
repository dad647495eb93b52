/**
 * Restarts of simulated mounts: the refusals of `Pause`, and work that crosses the cut.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { checkVolume } from '../../host/tools/check.js';
import { SIM_CHECK, SimMount, simVolume } from '../lib/simmount.js';
import { simRestart } from '../lib/simrestart.js';
import { SimWorld } from '../lib/simworld.js';

const BYTE = new Uint8Array(1);
/** Their deletion takes several steps. */
const EXTENTS = 3000;

/** A leader and another mount: a client with one slot, and a follower with three. */
async function pair(slots: number): Promise<[SimWorld, SimMount, SimMount]> {
  const w = new SimWorld(1);
  const volume = await simVolume(w, { slots });
  const [a, b] = await w.run(Promise.all([SimMount.start(w.host(1), volume),
    SimMount.start(w.host(2), volume, { slotNr: slots === 1 ? null : 1 })]));
  return a.client.client.isServerHere ? [w, a, b] : [w, b, a];
}

t.test('a refused restart leaves the mount serving', async (t) => {
  const [w, leader, m] = await pair(1);
  await w.run(leader.client.holds.begin(1));
  await t.rejects(w.run(simRestart(m)), /an online dump or check is running/);
  await w.run(leader.client.holds.end(1));

  const op = m.client.ops.begin(false);
  const parked = w.clock.sleep(50).then(() => m.kernel.writeFile(ROOT_INO, 'a', BYTE));
  await t.rejects(w.run(simRestart(m, { timeoutMs: 100 })), /still waiting for a deletion or/);
  await t.resolves(w.run(parked), 'a call at the gate continues');
  m.client.ops.end(op);

  const atCut = (): never => { throw new Error('cannot save'); };
  await t.rejects(w.run(simRestart(m, { atCut })), /cannot save/);
  await t.resolves(w.run(m.kernel.writeFile(ROOT_INO, 'b', BYTE)));

  const unmounted = m.unmount();
  await t.rejects(w.run(simRestart(m)), /being unmounted/);
  await w.run(unmounted);
});

t.test('a restart needs a leader', async (t) => {
  const [w, leader, m] = await pair(1);
  const list = m.client.holds.list.bind(m.client.holds);
  m.client.holds.list = () => {
    leader.crash();
    return list();
  };
  await t.rejects(w.run(simRestart(m)), /has no leader/, 'lost during the checks');
  await t.rejects(w.run(simRestart(m)), /has no leader/, 'lost before them');
});

t.test('a leader needs the votes for another election', async (t) => {
  const [w, leader, follower] = await pair(3);
  follower.crash();
  await w.clock.advance(1000);
  await t.rejects(w.run(simRestart(leader)), /has no connection/);
  await w.clock.advance(40_000);
  await t.rejects(w.run(simRestart(leader)), /too few quorum members/);
});

t.test('the next program finishes a long deletion', async (t) => {
  const w = new SimWorld(1, { latencyMaxMs: 1 });
  const volume = await simVolume(w);
  const m = await w.run(SimMount.start(w.host(1), volume, { background: false }));
  const { ino } = await w.run(m.kernel.tmpfile(ROOT_INO));
  const fill = async (): Promise<void> => {
    for (let i = 0; i < EXTENTS; i++) await m.kernel.fallocate(ino, 0, i * 8192, 1);
  };
  await w.run(fill());

  // The pause begins after the first step of the deletion.
  const { ops, fs: { deletes } } = m.client;
  const step = deletes['step'].bind(deletes);
  deletes['step'] = (...args) => {
    const result = step(...args);
    ops.pause();
    return result;
  };
  m.kernel.forgetAll();

  await w.run(simRestart(m, {
    timeoutMs: 1000,
    atCut: () => { t.ok(deletes.count === 1, 'it is unfinished at the cut'); },
  }));

  await w.run(m.unmount());
  const { findings, summary } = await w.run(checkVolume(volume.meta, volume.data, SIM_CHECK));
  t.strictSame([findings, summary.orphans], [[], 0]);
});
