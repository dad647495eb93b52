/** After a restart, the successor continues the open transaction, and uses its sync log. */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { readDataStamp } from '../../host/disk/sync_log/data_stamp.js';
import { checkVolume } from '../../host/tools/check.js';
import { SIM_CHECK, SimMount, simVolume } from '../lib/simmount.js';
import { simRestart } from '../lib/simrestart.js';
import { SimWorld } from '../lib/simworld.js';

const block = (fill: number) => new Uint8Array(4096).fill(fill);

async function pair(logsData = false) {
  const w = new SimWorld(1, { latencyMaxMs: 1 });
  const volume = await simVolume(w, { syncLog: true, logsData });
  const leader = await w.run(SimMount.start(w.host(1), volume));
  const client = await w.run(SimMount.start(w.host(2), volume, { slotNr: null }));
  return { w, volume, leader, client };
}

async function overwrite({ kernel }: SimMount, ino: number, fills: number[]) {
  for (const fill of fills) {
    await kernel.write(ino, 0, block(fill));
    await kernel.fsync(ino);
  }
}

t.test('a restart does not lower the data stamp', async (t) => {
  const { w, volume, leader, client } = await pair();
  const stampSeq = async () =>
    (await w.run(readDataStamp(volume.data, leader.client.vol.metaSuper.hdr.fsid)))?.seq ?? 0;

  await w.run(leader.kernel.writeFile(ROOT_INO, 'file', block(1)));
  await w.run(leader.client.trans.commit());
  const before = await stampSeq();
  t.ok(before > client.client.trans.seq, 'the idle mount has an older transaction');

  await w.run(simRestart(client));
  t.equal(await stampSeq(), before);
});

t.test('the successor commits if the leader has requested that during the restart', async (t) => {
  const { w, client } = await pair();
  const { seq } = client.client.trans;

  await w.run(simRestart(client, { restored: () => { client.client['syncLogTrees'](); } }));
  await w.clock.advance(200);
  t.ok(client.client.trans.seq > seq);
});

for (const [role, logsData] of [['leader', false], ['leader', true], ['client', true]] as const) {
  t.test(`an fsync survives a restart and a crash of the ${role}; data: ${logsData}`, async (t) => {
    const { w, volume, ...mounts } = await pair(logsData);
    const m = mounts[role];
    const { ino } = await w.run(m.kernel.create(ROOT_INO, 'file'));
    await w.run(overwrite(m, ino, [1, 2, 3, 4]));

    await w.run(simRestart(m));
    await w.run(m.kernel.write(ino, 4096, block(6)));
    await w.run(overwrite(m, ino, [5]));
    t.ok(m.client.trans.syncLog?.hasRecords, 'the change is not committed');
    m.crash();

    const next = role === 'leader' ? await w.run(SimMount.start(w.host(1), volume)) : mounts.leader;
    await w.run(next.kernel.lookup(ROOT_INO, 'file'));
    const read = await w.run(next.kernel.read(ino, 0, 10_000));
    t.ok(Buffer.concat([block(5), block(6)]).equals(read));

    if (role === 'leader') await w.run(mounts.client.unmount());
    await w.run(next.unmount());
    t.strictSame((await w.run(checkVolume(volume.meta, volume.data, SIM_CHECK))).findings, []);
  });
}
