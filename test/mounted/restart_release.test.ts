/**
 * A mount of the oldest supported release restarts into this build, or falls back to its own
 * program. Its applications see only a pause. failover/upgrade.test.ts upgrades a whole cluster.
 *
 * SCOUTFS_SAVE_STATE=FILE keeps the state of the last case, for test/fixtures/restart.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { FUSE_MINOR_VARIABLE } from '../../host/env/fuse/older_kernel.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { restartFaults, runsRelease, startUser } from '../lib/restarts.js';
import { OLDEST_RELEASE, buildRelease, skipWithoutCommit } from '../release/build.js';

const HOW = { skip: skipWithoutFuse() || skipWithoutCommit(OLDEST_RELEASE), timeout: 1_200_000 };
const OPTIONS = ['capacity=1P', 'orphan_scan_delay_ms=7000'];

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
