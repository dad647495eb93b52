/**
 * Three of five hosts fail together, the leader among them, and each fence program takes longer
 * than the leader's timers. The next leader must fence them all without stepping down.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { Fencing } from '../lib/fencing.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { NetHosts, skipWithoutNetns } from '../lib/netns.js';
import { tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

/** Longer than the 30 s that a leader waits without progress. */
const SWITCH_DELAY_SEC = 35;
const LIMIT_MS = 200_000;

const skip = skipUnlessNightly() || skipWithoutNetns();

t.test('the leader waits for slow fence programs', { skip }, async (t) => {
  const { dir, remove } = tempDir('slow-fencing');
  const net = new NetHosts(dir, 5);
  const cluster = await ClusterMounts.start('slow-fencing',
    { members: 3, clients: 2, hosts: net.hosts });
  const fencing = await Fencing.start(join(dir, 'fencing'), net.hosts, SWITCH_DELAY_SEC);
  t.teardown(async () => {
    await fencing.stop();
    await cluster.end();
    net.end();
    remove();
  });
  const victims = cluster.nodes.filter((n) => n.isLeader || n.nr >= 3);
  const survivors = cluster.nodes.filter((n) => !victims.includes(n));
  for (const n of victims) fs.writeFileSync(n.p(`file${n.nr}`), 'synced', { flush: true });
  const killed = victims.map((n) => n.rid.slice(0, 6));
  await Promise.all(victims.map((n) => n.kill()));

  await until(() => fencing.calls.length >= 3, 'all programs have started', LIMIT_MS);
  t.equal(fencing.calls.filter((c) => c.done === null).length, 2, 'the clients\' run together');
  await until(() => fencing.calls.every((c) => c.done !== null), 'they have ended', LIMIT_MS);
  for (const n of survivors) {
    for (const { nr } of victims) {
      t.equal(await fs.promises.readFile(n.p(`file${nr}`), 'utf8'), 'synced');
    }
    t.notMatch(n.logText(), /our server failed/, `node ${n.nr} has not stepped down`);
  }
  // A kill can interrupt the fence daemon's query of that mount.
  const errors = fencing.loggedErrors
    .filter((line) => !killed.some((rid) => line.includes(`.r.${rid} is not responding`)));
  t.strictSame([fencing.calls.length, errors], [3, []]);
});
