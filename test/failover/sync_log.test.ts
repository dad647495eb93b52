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
