/**
 * A copy of a volume on a host that can reach the original's cluster: its mount is rejected,
 * whatever has changed since the copy, and the original continues without fencing any host.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { NetHosts, skipWithoutNetns } from '../lib/netns.js';
import { tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

function store(path: string, text: string): void {
  const fd = fs.openSync(path, 'w');
  fs.writeSync(fd, text);
  fs.fsyncSync(fd);
  fs.closeSync(fd);
}

const how = { skip: skipWithoutNetns(), timeout: 600_000 };
void t.test('a copy on another host of the original\'s network', how, async (tt) => {
  const { dir, remove } = tempDir('scoutfs-copies');
  const net = new NetHosts(dir, 2);
  tt.teardown(() => {
    net.end();
    remove();
  });
  const cluster = await ClusterMounts.make('copies', { members: 1, clients: 1, hosts: net.hosts });
  tt.teardown(() => cluster.end());
  const [original, other] = [cluster.node(0), cluster.node(1)];
  await original.mount();
  store(original.p('file'), 'old');
  other.devices = { meta: join(dir, 'meta'), data: join(dir, 'data') };
  for (const [from, to] of [[cluster.meta, 'meta'], [cluster.data, 'data']] as const) {
    execFileSync('cp', ['--sparse=always', from, join(dir, to)]);
  }

  const known = (): string[] =>
    original.show('debug', 'mounts').match(/\b[0-9a-f]{16}\b/g) ?? [];
  for (const what of ['nothing', 'a file']) {
    if (what === 'a file') store(original.p('file'), 'new');
    const r = await other.scoutfs(...other.mountArgs());
    tt.not(r.status, 0, `${what} has changed`);
    tt.match(r.err, /^scoutfs: mount: .*\/meta: is a copy .* change-quorum-config .*\n$/);
    await until(() => known().join() === original.rid, 'the server has let the copy go');
  }
  tt.notMatch(original.logText(), /fenc/, 'and no mount had to be fenced');

  other.devices = null;
  await other.mount();
  tt.equal(fs.readFileSync(other.p('file'), 'utf8'), 'new', 'the original is welcome');
  tt.equal(known().length, 2);
  await cluster.umountAll();
  tt.strictSame(await cluster.check(), []);
});
