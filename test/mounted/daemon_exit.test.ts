/** The daemon exits although one of its threads is blocked, and its log is complete. */
import { join } from 'node:path';
import t from 'tap';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { sh, skipWithoutFuse } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const PRELOAD = `--require "${join(repoDir, 'test/lib/blocked_thread.cjs')}"`;
const HOW = { skip: skipWithoutFuse(), timeout: 300_000 };

async function crash(node: ClusterNode): Promise<void> {
  node.signal('SIGALRM');
  await until(() => node.pid === 0, 'the daemon has exited');
}

const ENDINGS = [
  ['an unmount', (node: ClusterNode) => node.umount(), /server: down/],
  ['an uncaught exception', crash, /injected failure/],
] as const;

for (const [title, end, logged] of ENDINGS) {
  t.test(`after ${title}`, HOW, async (t) => {
    const cluster = await ClusterMounts.make('daemon-exit', { members: 1 });
    t.teardown(() => cluster.end());
    const node = cluster.node(0);

    sh('mkfifo fifo', cluster.dir);
    const env = { SCOUTFS_TEST_FIFO: join(cluster.dir, 'fifo'),
      NODE_OPTIONS: `${process.env['NODE_OPTIONS'] ?? ''} ${PRELOAD}` };
    t.equal(await node.start(node.mountArgs(), { env }).ended, 0, 'mounted');

    await t.resolves(end(node));
    t.match(node.logText(), logged);
  });
}
