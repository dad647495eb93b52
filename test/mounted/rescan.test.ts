/**
 * Growth with two hosts that each reach the volume through loop devices of their own, so that each
 * has to rescan. Covers the commands' messages; test/server/growth.slow.test.ts has the races.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { NetHosts, skipWithoutNetns } from '../lib/netns.js';
import { tempDir } from '../lib/shared.js';

const skip = skipWithoutNetns() || (spawnSync('losetup', ['-f']).status !== 0 && 'no loop devices');
const MIB = 2 ** 20;
const DATA_BYTES = 64 * MIB;

void t.test('growth waits for every host', { skip, timeout: 240_000 }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-rescan-hosts');
  const net = new NetHosts(dir, 2);
  const cluster = await ClusterMounts.make('rescan',
    { members: 1, clients: 1, dataBytes: DATA_BYTES, hosts: net.hosts });
  const loops: string[] = [];
  t.teardown(async () => {
    await cluster.end();
    for (const loop of loops) spawnSync('losetup', ['-d', loop]);
    net.end();
    remove();
  });

  const attach = (image: string): string => {
    const loop = execFileSync('losetup', ['-f', '--show', image], { encoding: 'utf8' }).trim();
    loops.push(loop);
    return loop;
  };
  const leader = cluster.node(0);
  const second = cluster.node(1);
  const ofLeader = leader.devices = { meta: attach(cluster.meta), data: attach(cluster.data) };
  const ofSecond = second.devices = { meta: attach(cluster.meta), data: attach(cluster.data) };
  const staleData = attach(cluster.data);
  await leader.mount();
  await second.mount();

  fs.truncateSync(cluster.data, 16 * 1024 * MIB);
  execFileSync('losetup', ['-c', ofLeader.data]);
  const refused = await leader.scoutfs('resize-devices', '-p', leader.mnt, '-d', '16G');
  t.match(refused, { status: 1, err: /the data device is smaller than 16.*losetup -c/ });
  t.match(refused.err, ` on ${second.host.addr} (64`, 'the refusal names the host');
  t.match(leader.show('debug', 'volume'), `data total ${DATA_BYTES / 4096} `, 'nothing has changed');

  execFileSync('losetup', ['-c', ofSecond.data]);
  const grown = await second.scoutfs('resize-devices', '-p', second.mnt, '-d', '16G');
  t.strictSame([grown.status, grown.err], [0, '']);

  const contents = randomBytes(DATA_BYTES + 16 * MIB);
  fs.writeFileSync(leader.p('large'), contents, { flush: true });
  t.ok(fs.readFileSync(second.p('large')).equals(contents), 'the second host reads the new space');
  await second.umount();
  await leader.umount();

  second.devices = { meta: ofSecond.meta, data: staleData };
  for (const args of [second.mountArgs(), ...['doctor', 'check', 'repair']
    .map((command) => [command, ofSecond.meta, staleData])]) {
    const { status, out, err } = await second.scoutfs(...args);
    const text = out + err;
    t.not(status, 0, `${args[0] ?? ''} of a device that lacks the rescan`);
    t.match(text, /rescan\s+the\s+device.*losetup\s+-c/s);
    t.notMatch(text.split(/rescan\s+the\s+device/)[0], /--data-truncated/);
    t.notMatch(text, /scoutfs repair |is corrupt/);
  }
  t.strictSame(await cluster.check(), []);
});
