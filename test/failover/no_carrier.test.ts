/**
 * Members on one host whose addresses are on a bridge without a carrier, as when the last virtual
 * machine on that bridge has stopped. They still elect a leader and fence the dead one.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { readFileSync, readlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const BRIDGE = `ip link set lo up && ip link add br0 type bridge && ip link set br0 up &&
  ip link add port type veth peer name guest && ip link set port master br0 up &&
  ip link set guest up && for i in 1 2 3; do ip addr add 10.9.0.$i/24 dev br0; done`;
const skip = skipWithoutFuse() ||
  (spawnSync('unshare', ['-n', 'sh', '-c', BRIDGE]).status !== 0 && 'no bridges');

for (const members of [2, 3]) {
  t.test(`failover with ${members} members`, { skip }, async (t) => {
    const holder = spawn('unshare', ['-n', 'sleep', '3600'], { stdio: 'ignore' });
    const { dir, remove } = tempDir('no-carrier');
    t.teardown(() => {
      holder.kill('SIGKILL');
      remove();
    });
    const net = `/proc/${holder.pid}/ns/net`;
    await until(() => readlinkSync(net) !== readlinkSync('/proc/self/ns/net'), 'a namespace');
    const sh = (script: string): string =>
      execFileSync('nsenter', [`--net=${net}`, 'sh', '-c', script], { encoding: 'utf8' });
    sh(BRIDGE);
    const cluster = await ClusterMounts.start('no-carrier', {
      members, options: 'quorum_heartbeat_timeout_ms=2000',
      hosts: [1, 2, 3].slice(0, members).map((i) =>
        ({ prefix: ['nsenter', `--net=${net}`], addr: `10.9.0.${i}`, runDir: join(dir, 'run') })),
    });
    t.teardown(() => cluster.end());
    const old = await cluster.newLeader();
    writeFileSync(old.p('file'), 'before', { flush: true });

    sh('ip link set guest down');
    await until(() => sh('ip link show br0').includes('NO-CARRIER'), 'the carrier is lost');
    await old.kill();
    const leader = await cluster.newLeader(old);
    // The lock on the file is free only after the old leader has been fenced.
    await leader.must('stat', leader.p('file'));
    t.equal(readFileSync(leader.p('file'), 'utf8'), 'before');
  });
}
