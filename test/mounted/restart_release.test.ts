/**
 * A mount of the oldest supported release restarts into this build, or falls back to its own
 * program. Its applications see only a pause. failover/upgrade.test.ts upgrades a whole cluster.
 *
 * SCOUTFS_SAVE_STATE=FILE keeps the state of the last case, for test/fixtures/restart.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { FUSE_MINOR_VARIABLE } from '../../host/env/fuse/older_kernel.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { restartFaults, runsRelease, startUser } from '../lib/restarts.js';
import { until } from '../lib/until.js';
import { OLDEST_RELEASE, buildRelease, skipWithoutCommit } from '../release/build.js';

const HOW = { skip: skipWithoutFuse() || skipWithoutCommit(OLDEST_RELEASE), timeout: 1_200_000 };
const OPTIONS = ['capacity=1P', 'orphan_scan_delay_ms=7000'];

/** The mount keeps the type `fuse`. blockdev(8) does to one device what sync(2) does to all. */
async function checkSync(t: Test, node: ClusterNode): Promise<void> {
  const loop = (): string => /^sync yes: through (.*)$/m.exec(node.show('debug/sync'))?.[1] ?? '';
  const commits = (): string => node.show('counters/trans_commit_sync_fs');
  await until(() => loop() !== '', 'the loop device');

  for (const name of ['first', 'second']) {
    const before = commits();
    // A periodic commit can come first.
    await until(() => {
      fs.writeFileSync(node.p(name), name);
      execFileSync('blockdev', ['--flushbufs', loop()]);
      return commits() !== before;
    }, `the ${name} sync(2) to commit`);
  }
  t.match(node.show('debug/sync'), /^syncfs no: /m);
}

/** @returns the state that the old daemon has passed on */
async function upgrade(t: Test): Promise<string> {
  const cluster = await ClusterMounts.make('restart-release', { members: 1 });
  t.teardown(() => cluster.end());
  const arm = restartFaults(cluster);
  const node = cluster.node(0);
  node.host.program = await buildRelease(OLDEST_RELEASE);
  await node.mount(OPTIONS.join());
  delete node.host.program;

  const { pid, rid } = node;
  const options = node.show('options');
  const endHolder = await startUser('holder', node.p('work'), node.control('rid'));
  const endNfsWriter = await startUser('nfs_writer', node.p('exported'));

  arm('restore', 'throw');
  t.match(await node.scoutfs('restart', node.mnt), { status: 1, err: 'the old one continues' });
  t.ok(runsRelease(node, OLDEST_RELEASE), 'a fallback returns to the release');
  t.equal(node.show('options'), options, 'a fallback keeps the options');

  const copy = `${arm('restore', 'copy')}.json`;
  await node.must('restart', node.mnt);
  t.notOk(runsRelease(node, OLDEST_RELEASE), 'the daemon is upgraded');
  t.strictSame([node.pid, node.rid], [pid, rid]);
  t.equal(node.show('cluster_key'), '', 'it ignores the stored key, as its peers would');
  for (const option of OPTIONS) t.match(node.show('options'), option);
  t.equal(await endHolder(), '');
  await checkSync(t, node);
  t.equal(await endNfsWriter(), '');

  await node.umount();
  t.strictSame(cluster.loggedErrors().filter((line) => !line.includes('injected failure')), []);
  t.strictSame(await cluster.check(), []);

  fs.copyFileSync(copy, process.env['SCOUTFS_SAVE_STATE'] ?? join(cluster.dir, 'state'));
  return fs.readFileSync(copy, 'utf8');
}

t.test('applications see only a pause', HOW, async (t) => {
  await upgrade(t);
});

t.test("so does the NFS server on Linux 6.12, which buffers its handles' writes", HOW, async (t) => {
  process.env[FUSE_MINOR_VARIABLE] = '41';
  t.teardown(() => { Reflect.deleteProperty(process.env, FUSE_MINOR_VARIABLE); });

  t.match(await upgrade(t), '"nfs_write_handles":true', 'the release has given it such a handle');
});
