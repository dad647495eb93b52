/**
 * A mount of an earlier release restarts into this build. Its applications see only a pause, and
 * its archive keeps its timelines. failover/restarts.test.ts upgrades a whole cluster.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { FUSE_MINOR_VARIABLE } from '../../host/env/fuse/older_kernel.js';
import { ArchiveRig } from '../archiver/catalogue/rig.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { sh, skipUnlessNightly, skipWithoutFuse } from '../lib/mounted.js';
import { runsRelease, startUser } from '../lib/restarts.js';
import { RELEASE_0_5_0, RELEASE_0_6_0, buildRelease, skipWithoutCommit } from '../release/build.js';

/** Like upstream's module, it has neither a marked rid nor cluster-wide file locks. */
const RELEASE_WITHOUT_LOCKS = 'c3a9274';
const HOW = { skip: skipWithoutFuse() || skipWithoutCommit(RELEASE_0_5_0), timeout: 1_200_000 };
const NIGHTLY = { ...HOW, skip: skipUnlessNightly() || HOW.skip };

for (const release of [RELEASE_0_5_0, RELEASE_0_6_0]) {
  t.test(`applications on ${release} see only a pause`, HOW, async (t) => {
    const cluster = await ClusterMounts.make('restart-release', { members: 1 });
    t.teardown(() => cluster.end());
    const node = cluster.node(0);
    node.host.program = await buildRelease(release);
    await node.mount();

    const { pid, rid } = node;
    const endUser = await startUser('holder', node.p('work'), node.control('rid'));
    t.ok(runsRelease(node, release));

    delete node.host.program;
    await node.must('restart', node.mnt);
    t.notOk(runsRelease(node, release));
    t.strictSame([node.pid, node.rid], [pid, rid]);
    t.equal(await endUser(), '');

    await node.umount();
    t.strictSame(cluster.loggedErrors(), []);
    t.strictSame(await cluster.check(), []);
  });
}

t.test('a restart into 0.5.0 is refused with options that it lacks', HOW, async (t) => {
  const cluster = await ClusterMounts.make('restart-release', { members: 1 });
  t.teardown(() => cluster.end());
  const node = cluster.node(0);

  for (const option of ['capacity=1P', 'idmap=1']) {
    await node.mount(option);
    node.host.program = await buildRelease(RELEASE_0_5_0);
    t.match(await node.scoutfs('restart', node.mnt), { status: 1, err: `"${option}": no such` });
    delete node.host.program;

    t.match(node.show('options'), option, 'the daemon continues');
    fs.writeFileSync(node.p('file'), option);
    await node.umount();
  }
});

t.test("a downgrade is refused after the NFS server's buffered handles", HOW, async (t) => {
  process.env[FUSE_MINOR_VARIABLE] = '41';
  t.teardown(() => { Reflect.deleteProperty(process.env, FUSE_MINOR_VARIABLE); });
  const cluster = await ClusterMounts.start('restart-release', { members: 1, clients: 0 });
  t.teardown(() => cluster.end());
  const node = cluster.node(0);

  // The daemon recognizes the server by its name.
  sh('touch file; printf nfsd >/proc/$$/comm; echo text >>file', node.mnt);
  await node.must('restart', node.mnt);

  node.host.program = await buildRelease(RELEASE_0_5_0);
  t.match(await node.scoutfs('restart', node.mnt),
    { status: 1, err: /nfs_write_handles.*needs an unmount/ });
  delete node.host.program;
  t.equal(fs.readFileSync(node.p('file'), 'utf8'), 'text\n', 'the daemon continues');
});

t.test('the command protects file locks, which that daemon does not', NIGHTLY, async (t) => {
  const cluster = await ClusterMounts.make('restart-release', { members: 2 });
  t.teardown(() => cluster.end());
  const [leader, foreign] = [cluster.node(0), cluster.node(1)];
  leader.host.program = await buildRelease(RELEASE_0_5_0);
  foreign.host.program = await buildRelease(RELEASE_WITHOUT_LOCKS);
  await leader.mount();
  await foreign.mount();
  delete leader.host.program;

  const endUser = await startUser('holder', leader.p('work'), leader.control('rid'));
  t.match(await leader.scoutfs('restart', leader.mnt),
    { status: 1, err: new RegExp(`not restarted: file locks are held.*${foreign.rid}`) });
  t.ok(leader.isLeader && runsRelease(leader, RELEASE_0_5_0));
  t.equal(await endUser(), '');

  t.match(await leader.scoutfs('restart', leader.mnt),
    { status: 0, err: new RegExp(`warning: .*file locks.*${foreign.rid}`) });
});

t.test('a forked archive keeps both timelines', NIGHTLY, async (t) => {
  const rig = new ArchiveRig('restart-release');
  t.teardown(() => { rig.end(); });
  const { program } = rig;
  /** @returns a time at which the catalogue has the file */
  const archive = (name: string): string => {
    fs.writeFileSync(join(rig.mnt, name), `${name}\n`);
    rig.mustArchive('run', '--once');
    return new Date().toISOString();
  };

  rig.program = await buildRelease(RELEASE_0_5_0);
  await rig.wipe();
  rig.writePolicy({ near: rig.folder('near') });
  rig.mustArchive('init', rig.policy);
  const forkTime = archive('common');
  const tipTime = archive('abandoned');

  await rig.wipe();
  rig.mustArchive('rebuild', '--at', forkTime, rig.policy);
  archive('forked');
  const tips = rig.archive('status').json['open_tips'] as object[];
  t.equal(tips.length, 1, 'the release has left an open tip');

  rig.program = program;
  t.equal(rig.scoutfs('restart', rig.mnt).status, 0);
  archive('upgraded');
  t.has(rig.archive('status').json['open_tips'], tips, 'the volume still knows the tip');

  await rig.wipe();
  t.has(rig.archive('rebuild', rig.policy), { status: 1, json: { open_tips: tips } });
  t.equal(sh('ls', rig.mnt).trim(), 'common\nforked\nupgraded', 'the newest history is rebuilt');

  rig.mustArchive('restore', '--at', tipTime, join(rig.mnt, 'abandoned'));
  rig.mustArchive('stage', rig.mnt);
  t.equal(sh('cat *', rig.mnt).trim(), 'abandoned\ncommon\nforked\nupgraded');
});
