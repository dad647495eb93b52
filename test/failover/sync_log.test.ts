/**
 * The leader replays the sync log of a killed follower, and its successor that of a killed leader.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { numbers } from '../archiver/safety_rig.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { commit, skipWithoutFuse } from '../lib/mounted.js';
import { SYNC_LOG_VARIABLE } from '../lib/sync_log_mode.js';
import { until } from '../lib/until.js';

process.env[SYNC_LOG_VARIABLE] = '1';

const skip = skipWithoutFuse();
const REPLAYED = /replayed [1-9]\d* records of the sync log/;
/** The first is too large for a record, so its fsync flushes the data device. */
const TEXTS = [100_000, 1, 1000, 5000].map(numbers);

t.test('fsynced files survive a kill of a follower and of the leader', { skip }, async (t) => {
  const cluster = await ClusterMounts.start('sync-log', { members: 3 });
  t.teardown(() => cluster.end());
  const crash = async (victim: ClusterNode, dir: string): Promise<void> => {
    fs.mkdirSync(victim.p(dir));
    // Restarts the commit timer.
    commit(victim.mnt);
    TEXTS.forEach((text, i) => { fs.writeFileSync(victim.p(dir, `${i}`), text, { flush: true }); });
    await victim.kill();
    const leader = await cluster.newLeader(victim);
    cluster.setHeartbeatTimeout();
    for (const [i, text] of TEXTS.entries()) {
      t.ok(await fs.promises.readFile(leader.p(dir, `${i}`), 'utf8') === text, `${dir}/${i}`);
    }
    await until(() => REPLAYED.test(leader.logText()), `records of the ${dir} were replayed`);
  };
  const leader = await cluster.newLeader();
  const follower = cluster.node((leader.nr + 1) % cluster.nodes.length);
  await crash(follower, 'follower');
  await follower.mount();
  cluster.setHeartbeatTimeout(2000);
  await crash(leader, 'leader');
  await cluster.umountAll();
  t.strictSame(await cluster.check(), []);
});

t.test('replay uses the mounted devices, whatever their paths name now', { skip }, async (t) => {
  const cluster = await ClusterMounts.start('sync-log', { members: 1, clients: 1 });
  t.teardown(() => cluster.end());
  const [leader, client] = [cluster.node(0), cluster.node(1)];
  fs.mkdirSync(client.p('dir'));
  commit(client.mnt);
  fs.writeFileSync(client.p('dir', 'file'), 'acknowledged', { flush: true });
  fs.renameSync(cluster.data, `${cluster.data}.moved`);
  fs.writeFileSync(cluster.data, '');
  fs.truncateSync(cluster.data, fs.statSync(`${cluster.data}.moved`).size);
  await client.kill();
  t.equal(await fs.promises.readFile(leader.p('dir', 'file'), 'utf8'), 'acknowledged');
  await until(() => REPLAYED.test(leader.logText()), 'records were replayed');
  t.equal(fs.statSync(cluster.data).blocks, 0, 'the unrelated file is untouched');
  fs.renameSync(`${cluster.data}.moved`, cluster.data);
  await cluster.umountAll();
  t.strictSame(await cluster.check(), []);
});
