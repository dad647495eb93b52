/**
 * Three stock Debian containers form a cluster as in docs/cluster.md. They reboot one by one while
 * all of them write, and then shut down together. No host is fenced, and no file is lost.
 */
import t from 'tap';
import { backgroundSetup, leaderOf, makeSite, skipWithoutSite } from '../lib/cluster_site.js';
import type { Machine } from '../lib/machines.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { skipWithoutFullStock, stockContainer } from '../lib/stock.js';
import { FAILURES, MOUNTED, compareSaved, saveFiles, startJob } from './stock_jobs.js';

const FIRST_HOST = `scoutfs setup --meta /dev/mapper/scoutfs-meta --data /dev/mapper/scoutfs-data \\
  --target /backup/near /mnt/archive
for i in 1 2 3; do
  echo 10.0.0.$i fence_ipmilan ip=10.0.1.$i lanplus=1 cipher=3 username=admin password=secret
done | install -m 600 /dev/stdin fence.conf
scoutfs setup --members 10.0.0.1,10.0.0.2,10.0.0.3 --fence fence.conf /mnt/archive || [ $? = 5 ]`;
const JOIN = `scp -p node1:/etc/scoutfs/mnt-archive/cluster.join .
scoutfs setup --join cluster.join`;

const startLoad = (m: Machine, boot: number): Promise<string> => m.run(`${MOUNTED}
  ${startJob('login', saveFiles(`saved.${m.name}.${boot}`),
    `echo $round >/mnt/archive/load.${m.name}.${boot}.$round`)}`);

async function compareLoad(reader: Machine, m: Machine, boot: number): Promise<void> {
  const rounds = Number(await m.run('cat login.done'));
  await reader.run(`${compareSaved(`saved.${m.name}.${boot}`)}
    cat /mnt/archive/load.${m.name}.${boot}.{1..${rounds}} | cmp - <(seq ${rounds})`);
}

const skip = skipUnlessNightly() || skipWithoutSite() || skipWithoutFullStock();

t.test('a rolling reboot under load', { skip }, async (t) => {
  const { machines, bmcs } = await makeSite(t, 3, stockContainer);
  const [node1, node2, node3] = machines as [Machine, Machine, Machine];
  await Promise.all(machines.map((m) => m.run('apt-get install -y ./scoutfs_*.deb')));
  await node1.run(FIRST_HOST);
  await node2.run(`${JOIN} || [ $? = 5 ]`);
  t.match(await node3.run(JOIN), '/mnt/archive is ready');
  await backgroundSetup(machines);

  await node3.run('umount /mnt/archive; mount /mnt/archive');
  await Promise.all(machines.map((m) => startLoad(m, 1)));

  // A follower comes first, and the leader second.
  const leader = await leaderOf(machines);
  const [first, last] = machines.filter((m) => m !== leader) as [Machine, Machine];
  for (const [m, reader] of [[first, leader], [leader, last], [last, first]] as const) {
    await m.shutDown();
    await t.resolves(reader.run(compareSaved(`saved.${m.name}.1`)),
      `the others have the last files of ${m.name} while it is off`);

    await m.boot();
    await t.resolves(compareLoad(reader, m, 1), `${m.name} has lost no file`);
    await startLoad(m, 2);
  }

  await Promise.all(machines.map((m) => m.shutDown()));
  await Promise.all(machines.map((m) => m.boot()));
  for (const m of machines) {
    await m.run(MOUNTED);
    await t.resolves(compareLoad(m, m, 2), `nor has ${m.name} in a shutdown of all hosts`);
    t.equal(await m.run(FAILURES), '', `${m.name} has logged no failure and no fence`);
  }
  t.ok(bmcs.every((bmc) => bmc.isOn()), 'no host was powered off');
});
