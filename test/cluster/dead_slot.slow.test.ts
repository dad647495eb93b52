/**
 * The leader's host is lost permanently; the others fence it, continue, and unmount. Its slot can
 * then be removed from the configuration, and the volume works without it.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { changeQuorumConfig } from '../../host/tools/change_quorum_config.js';
import { configuredSlots } from '../../host/disk/quorum_slots.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

t.test('the slot of a dead leader can be removed', async (t) => {
  const w = new SimWorld(1, { latencyMaxMs: 1 });
  const v = await simVolume(w, { slots: 3 });
  const mount = (nr: number): Promise<SimMount> => SimMount.start(w.host(nr), v);
  const all = await w.run(Promise.all([1, 2, 3].map(mount)));
  const dead = all.findIndex((m) => m.client.member?.isLeader === true);
  const rest = all.filter((_, i) => i !== dead);
  all[dead]?.process.kill();
  for (const m of rest) await w.run(m.kernel.create(ROOT_INO, `of-${m.rid}`));
  const { sb } = await w.run(readOfflineSuper(v.meta));
  const slots = configuredSlots(sb.qconf.slots).filter((s) => s.nr !== dead);
  await t.rejects(w.run(changeQuorumConfig(v.meta, slots)), { code: 'IN_USE' }, 'while mounted');
  await w.run(Promise.all(rest.map((m) => {
    m.kernel.forgetAll();
    return m.unmount();
  })));
  await w.run(changeQuorumConfig(v.meta, slots));
  const again = await w.run(mount((slots[0]?.nr ?? 0) + 1));
  t.equal((await w.run(again.kernel.readdir(ROOT_INO))).length, 2);
  await w.run(again.unmount());
});
