/**
 * Aggregate write bandwidth of real mounts whose links to the storage are the bottleneck.
 *
 * Each mount reaches the shared images through its own rate-limited devices (10 MB/s of writes for
 * each device), so that two cores can serve four mounts. All mounts then write one file each at the
 * same time, followed by fsync. Needs root.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { ClusterMounts } from '../../test/lib/clustermounts.js';
import type { ClusterNode } from '../../test/lib/clustermounts.js';
import { FaultyDevices } from '../../test/lib/faulty_device.js';
import { NetHosts, skipWithoutNetns } from '../../test/lib/netns.js';
import { tempDir } from '../../test/lib/shared.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';

const CHUNK = new Uint8Array(2 ** 20).fill(1);

const opts = optionsOf('node dist/bench/scale/bandwidth.js [--mounts 1,2,4] [--mib 96]', {
  mounts: { type: 'string', default: '1,2,4' },
  mib: { type: 'string', default: '96' },
});

async function write(node: ClusterNode, name: string): Promise<void> {
  const file = await fs.promises.open(node.p(`d${node.nr}`, name), 'wx');
  for (let i = 0; i < Number(opts.mib); i++) await file.writeFile(CHUNK);
  await file.sync();
  await file.close();
}

async function mibPerSec(nodes: readonly ClusterNode[]): Promise<number> {
  const startMs = performance.now();
  await Promise.all(nodes.map((node) => write(node, `with${nodes.length}`)));
  return nodes.length * Number(opts.mib) * 1000 / (performance.now() - startMs);
}

const missing = skipWithoutNetns();
if (missing !== false) refuse(missing);
const counts = opts.mounts.split(',').map(Number);
// Mounts of one host would refuse each other's devices as copies of the volume.
const runDirs = tempDir('scoutfs-bench-hosts');
const net = new NetHosts(runDirs.dir, Math.max(...counts));
const { hosts } = net;
const cluster = await ClusterMounts.make('bench-bandwidth',
  { members: 1, clients: hosts.length - 1, hosts, usesStoredKey: true });
const links: FaultyDevices[] = [];
try {
  for (const node of cluster.nodes) {
    const link = await FaultyDevices.start(join(cluster.dir, `link${node.nr}`),
      { meta: cluster.meta, data: cluster.data });
    links.push(link);
    node.devices = { meta: link.path('meta'), data: link.path('data') };
    await node.mount();
    fs.mkdirSync(node.p(`d${node.nr}`));
    await link.set('meta', 'slow');
    await link.set('data', 'slow');
  }
  const rows = [['writing mounts', 'MiB/s', 'of linear']];
  let perMount = 0;
  for (const count of counts) {
    const rate = await mibPerSec(cluster.nodes.slice(0, count));
    perMount ||= rate / count;
    rows.push([String(count), rate.toFixed(1), (rate / count / perMount).toFixed(2)]);
  }
  process.stdout.write(`${columns(rows)}\n`);
} finally {
  await cluster.end();
  for (const link of links) await link.end();
  net.end();
  runDirs.remove();
}
