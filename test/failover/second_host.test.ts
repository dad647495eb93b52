/**
 * Two hosts with the same devices and the only quorum slot at 127.0.0.1, on real mounts. Each has
 * its own network namespace, run directory and loop devices. Source: docs/reference/fencing.md.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { NetHosts, skipWithoutNetns } from '../lib/netns.js';
import { tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const skip = skipWithoutNetns() || (spawnSync('losetup', ['-f']).status !== 0 && 'no loop devices');
const SLOT = 'quorum_slot_nr=0';

t.test('only one of two hosts with one address has the volume', { skip }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-second-host-run');
  const net = new NetHosts(dir, 2);
  const hosts = net.hosts.map((host) => ({ ...host, addr: '127.0.0.1' }));
  const cluster = await ClusterMounts.make('second-host', { members: 1, clients: 1, hosts });
  const loops: string[] = [];
  t.teardown(async () => {
    await cluster.end();
    for (const loop of loops) spawnSync('losetup', ['-d', loop]);
    net.end();
    remove();
  });

  // With a size limit, loop devices share no locks through the file, like the hosts of a SAN.
  const attach = (image: string): string => {
    const args = ['-f', '--show', '--direct-io=on', '--sizelimit', `${fs.statSync(image).size}`];
    const loop = execFileSync('losetup', [...args, image], { encoding: 'utf8' }).trim();
    loops.push(loop);
    return loop;
  };
  const first = cluster.node(0);
  const second = cluster.node(1);
  second.devices = { meta: attach(cluster.meta), data: attach(cluster.data) };

  await first.mount();
  await t.rejects(second.mount(SLOT), /in use by another host/, 'a standby is refused');

  const record = join(second.host.runDir, '.mounts', first.ident);
  fs.cpSync(join(first.host.runDir, '.mounts', first.ident), record, { recursive: true });
  fs.writeFileSync(join(record, 'pid'), '1 gone\n');
  fs.writeFileSync(join(record, 'meta_device'), `${second.devices.meta}\n`);
  await t.rejects(second.mount(`${SLOT},ro`), /in use by another host/,
    'and so is a clone that has a copy of the run directory');

  fs.writeFileSync(first.p('first'), 'first', { flush: true });
  const file = await fs.promises.open(first.p('first'), 'r+');
  // A child process closes its copy of the descriptor, which needs a running daemon.
  const mounting = second.mount(SLOT);
  first.stop();
  await mounting;
  fs.writeFileSync(second.p('second'), 'second', { flush: true });

  const lateWrite = file.write('stale', 0);
  first.resume();
  await t.rejects(lateWrite, 'the paused host acknowledges no write after the takeover');
  await file.close().catch(() => undefined);
  await until(() => first.pid === 0, 'its daemon has exited');

  await second.remount(SLOT);
  for (const name of ['first', 'second']) t.equal(fs.readFileSync(second.p(name), 'utf8'), name);
  await second.umount();
  t.strictSame(await cluster.check(), []);
});
