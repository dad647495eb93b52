/**
 * A sample of the mounted suites with the sync log: the archive manager and POSIX.
 * `node scripts/test.js sync-log` runs the whole suites.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { State } from '../../host/archiver/state/state.js';
import { openMountedVolume } from '../../host/archiver/volume/mounted_volume.js';
import { realClock } from '../../host/env/clock.js';
import { SafetyRig, numbers } from '../archiver/safety_rig.js';
import { copy } from '../fuse/posix/copy.js';
import { fields } from '../fuse/posix/fields.js';
import { runAreas } from '../fuse/posix/kit.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { Rig, commit, sh, skipWithoutFuse } from '../lib/mounted.js';
import { skipWithoutZstd, unpackFixture } from '../lib/shared.js';
import { SYNC_LOG_VARIABLE } from '../lib/sync_log_mode.js';

process.env[SYNC_LOG_VARIABLE] = '1';

const skip = skipWithoutFuse();

t.test('the agent\'s barrier covers a later transaction of another mount', { skip }, async (t) => {
  const cluster = await ClusterMounts.start('sync-log-barrier', { members: 1, clients: 1 });
  t.teardown(() => cluster.end());
  const [own, other] = [cluster.node(0), cluster.node(1)];
  const policy = join(cluster.dir, 'policy');
  fs.writeFileSync(policy, `targets: {near: {folder: ${join(cluster.dir, 'near')}}}`);
  await own.must('archive', 'init', '-p', own.mnt, policy);
  fs.mkdirSync(other.p('dir'));
  await using volume = await openMountedVolume(own.mnt);
  // As for a caller that may not use O_NOATIME.
  const openFile = volume.fs.openFile.bind(volume.fs);
  volume.fs.openFile = (what, mode) => openFile(what, mode === 'scan' ? 'r' : mode);
  await using state = await State.open(volume);
  await volume.sync();
  for (const name of ['first', 'file']) {
    commit(other.mnt);
    fs.writeFileSync(other.p('dir', name), 'text', { flush: true });
  }
  const changeSeq = BigInt(await other.must('stat', '-s', 'meta_seq', other.p('dir', 'file')));
  // Saves the wait for the other mount's commit timer.
  const timer = setInterval(() => {
    fs.appendFileSync(other.p('dir', 'first'), 'more');
    commit(other.mnt);
  }, 500);
  const settledSeq = await state.settle(realClock).finally(() => { clearInterval(timer); });
  t.ok(settledSeq >= changeSeq, `seq ${settledSeq} covers ${changeSeq}`);

  fs.writeFileSync(own.p('anchor'), 'text');
  await using anchor = await openFile(own.p('anchor'), 'scan');
  const commits = own.counter('trans_commit_fsync');
  await anchor.sync();
  t.equal(own.counter('trans_commit_fsync'), commits + 1, 'an fsync with O_NOATIME commits');
});

t.test('archive, release, crash and stage', { skip }, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  const [old, changed] = [numbers(5000), numbers(6000)];
  for (const name of ['released', 'changed']) fs.writeFileSync(rig.file(name), old, { flush: true });
  rig.mustArchive('copy', rig.file('released'), rig.file('changed'));
  rig.mustArchive('release', rig.file('released'));
  fs.writeFileSync(rig.file('changed'), changed, { flag: 'r+', flush: true });
  rig.kill();
  t.match(rig.must('sync-log', 'status', rig.meta, rig.data), /since the last commit: [1-9]/);
  rig.mount();
  t.ok(rig.isOffline('released'));
  t.ok(rig.read('released') === old);
  t.equal(rig.archive('release', rig.file('changed')).status, 1, 'the copy is outdated');
  rig.mustArchive('run', '--once');
  rig.mustArchive('release', rig.file('changed'));
  t.ok(rig.read('changed') === changed, 'the change feed has listed the replayed write');
  rig.umount();
  t.strictSame(rig.check(), []);
});

t.test('a log in the released format is replayed', { skip: skip || skipWithoutZstd() }, async (t) => {
  const rig = new Rig('sync-log-1');
  t.teardown(() => { rig.end(); });
  unpackFixture('sync-log-1', rig.dir);
  const contents = () => Object.fromEntries(sh('find * -type f', rig.mnt).trim().split('\n')
    .map((name) => [name, fs.readFileSync(join(rig.mnt, name), 'utf8')]));
  const old = numbers(3000);
  const showsFsyncs = (): void => {
    t.strictSame(contents(), { 'dir/renamed': old, 'dir/small': numbers(10),
      'large': numbers(300_000), 'overwritten': `X${old.slice(1)}` });
    t.equal(sh('getfattr --only-values -n user.note dir/small', rig.mnt), 'logged');
    rig.umount();
  };
  sh(`cp --sparse=always ${rig.meta} snapshot`, rig.dir);

  for (const options of ['ro,norecovery', '']) {
    rig.mount(options);
    showsFsyncs();
  }

  const mountSnapshot = (mode: string) =>
    rig.scoutfs(...rig.mountArgs(`${mode},metadev_path=${join(rig.dir, 'snapshot')}`));
  t.match(mountSnapshot('rw').err, /could overwrite newer file data/);
  t.match(mountSnapshot('ro'), { status: 1, err: /-o norecovery/ });
  t.equal(mountSnapshot('norecovery').status, 0);
  showsFsyncs();
  t.strictSame(rig.check(), []);
});

runAreas('sync-log', { copy, fields });
