/**
 * The archive never loses the last good copy of a file: not by releasing it, not by replacing
 * it with corrupt bytes, and not by deleting it after the volume has lost its record.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { SHORT_KEEP, SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';
import { SECTOR_BYTES, flipBit, uncheckedBytesOf, zeroMetadata } from '../../lib/image_faults.js';
import { skipUnlessNightly, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';

const OPTIONS = { skip: skipWithoutFuse() || skipWithout('setfattr'), timeout: TIMEOUT_MS };
const NIGHTLY = { ...OPTIONS, skip: OPTIONS.skip || skipUnlessNightly() };
t.setTimeout(TIMEOUT_MS);

t.test('release requires a copy that is currently available', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  rig.sh('seq 100000 >down');
  rig.mustArchive('run', '--once');
  t.equal(rig.without('near', () => rig.archive('release', rig.file('down'))).status, 1);
  t.equal(rig.isOffline('down'), false, 'the file stays online while its only target is down');
  rig.mustArchive('release', rig.file('down'));
  t.equal(rig.isOffline('down'), true, 'it is released once the target is back');

  const mark = JSON.stringify({ step: 'stage', reason: 'down', at: Date.now(), version: '1' });
  rig.sh(`setfattr -n scoutfs.hide.srch.arc.failed -v '${mark}' down`);
  rig.mustArchive('stage', rig.file('down'));
  t.match(rig.sh('getfattr -n scoutfs.hide.srch.arc.failed down 2>&1 || :'), 'No such attribute',
    'a stage clears an earlier stage failure');

  for (const name of ['deleted', 'truncated']) {
    rig.sh(`echo contents of ${name} >${name}`);
    rig.mustArchive('copy', rig.file(name));
    const [container = ''] = rig.containersWith('near', `contents of ${name}`);
    if (name === 'deleted') fs.unlinkSync(container);
    else fs.truncateSync(container, 512);
    t.strictSame([rig.archive('release', rig.file(name)).status, rig.isOffline(name)], [1, false],
      `a file whose container is ${name} stays online`);
  }
});

t.test('release waits until every target lists the file', NIGHTLY, async (t) => {
  const rig = await SafetyRig.start(t, ['near', 'far']);
  rig.sh('seq 1000 >older');
  rig.mustArchive('run', '--once');
  rig.sh('seq 100000 >file');
  rig.mustArchive('copy', rig.file('file'));
  rig.sh('chmod 600 file');
  t.equal(rig.without('far', () => rig.archive('release', rig.file('file'))).status, 1);
  t.equal(rig.isOffline('file'), false, 'it stays online while a target lacks its catalogue part');

  rig.mustArchive('release', rig.file('file'));
  rig.must('archive', 'restore', '--policy', rig.policyOf(['far']), '--to', rig.path('drill'), '/');
  t.equal(fs.readFileSync(rig.path('drill', 'file'), 'utf8'), numbers(100_000));
});

t.test('files keep their path if their directory has too many xattrs', NIGHTLY,
  async (t) => {
    const rig = await SafetyRig.start(t, ['near']);
    rig.sh(`mkdir shared; seq 1000 >shared/file
      value=0s$(head -c 65000 /dev/zero | tr '\\0' '\\1' | base64 -w0)
      for i in {1..90}; do setfattr -n user.x$i -v $value shared; done`);
    rig.archive('run', '--once');
    t.equal(rig.archive('release', rig.file('shared/file')).status, 1);
    t.equal(rig.isOffline('shared/file'), false, 'the file stays online');
    const drill = ['--policy', rig.policy, '--to', rig.path('drill'), '/'];
    t.match(rig.scoutfs('archive', 'restore', ...drill), { status: 1, err: /^shared: /m },
      'restore names the directory whose xattrs are missing');
    t.equal(fs.readFileSync(rig.path('drill', 'shared', 'file'), 'utf8'), numbers(1000));

    rig.sh('for i in {2..90}; do setfattr -x user.x$i shared; done');
    rig.mustArchive('release', rig.file('shared/file'));
    t.equal(rig.isOffline('shared/file'), true, 'it is released once the directory fits');
  });

t.test('corruption on the data device does not replace the good copy', NIGHTLY, async (t) => {
  const rig = await SafetyRig.start(t, ['near'], SHORT_KEEP);
  const original = `start-of-the-file\n${numbers(100_000)}`;
  fs.writeFileSync(rig.file('rotten'), original);
  rig.mustArchive('run', '--once');
  rig.umount();
  flipBit(rig.data, 'start-of-the-file');
  rig.mount();
  t.not(uncheckedBytesOf(rig.file('rotten')).toString(), original, 'the file is corrupt');

  t.equal(rig.archive('release', rig.file('rotten')).status, 1);
  await rig.passKeep();
  t.equal(rig.containersWith('near', original).length, 1, 'the good copy outlives keep');
  t.match(rig.problems().join('\n'), /rotten/, 'status names the file');
  const writer = fs.openSync(rig.file('rotten'), 'r+');
  rig.mustArchive('resolve', rig.file('rotten'), '--keep', 'copy');
  fs.closeSync(writer);
  t.ok(rig.read('rotten') === original, 'resolve brings the good bytes back');
  t.strictSame(rig.problems(), []);
});

t.test('a released file whose record is lost in a repair keeps its copy', NIGHTLY, async (t) => {
  const rig = await SafetyRig.start(t, ['near'], SHORT_KEEP);
  // The empty files put the ledger's inode in another leaf.
  rig.sh('{ echo the only copy; seq 5000; } >victim; touch empty{1..300}');
  const reference = rig.releaseWithIsolatedRecord('victim');
  rig.sh('echo not needed >deleted');
  rig.mustArchive('run', '--once');
  rig.sh('rm deleted');
  rig.umount();
  zeroMetadata(rig.meta, reference, SECTOR_BYTES);
  t.strictSame(rig.repair().filter(({ paths }) => paths.includes('/victim')).map((l) => l.kind),
    ['xattrs'], 'the file is still in the volume');
  rig.mount();

  await rig.passKeep();
  t.strictSame(rig.containersWith('near', 'not needed'), [], 'keep has passed');
  t.equal(rig.containersWith('near', 'the only copy').length, 1);
  t.equal(await rig.withAgent(() => fs.promises.readFile(rig.file('victim'), 'utf8')),
    `the only copy\n${numbers(5000)}`);
  t.strictSame(rig.problems(), []);
});

t.test("the manager's state survives a cleanup, and the targets can restore it", OPTIONS,
  async (t) => {
    const rig = await SafetyRig.start(t, ['near']);
    const [file, expected] = [rig.file('file'), numbers(100_000)];
    rig.sh('seq 100000 >file');
    rig.mustArchive('run', '--once');
    rig.mustArchive('release', file);
    // Under another name it is listed, as it is by upstream's module.
    t.equal(rig.sh(`mv .scoutfs-archive listed; find . -type f -empty -print -delete
      find . -empty -delete; mv listed .scoutfs-archive`), '');

    const removeLedgers = 'find .scoutfs-archive/containers -type f -delete';
    rig.sh(removeLedgers);
    rig.mustArchive('adopt');
    t.ok(rig.read('file') === expected, 'adopt brings back the ledgers');

    rig.mustArchive('release', file);
    rig.sh(removeLedgers);
    rig.mustArchive('run', '--once');
    t.ok(await rig.withAgent(() => fs.promises.readFile(file, 'utf8')) === expected,
      'so does the agent');

    rig.mustArchive('release', file);
    rig.sh('mv .scoutfs-archive listed; rm -r listed');
    rig.mustArchive('adopt', rig.policy);
    t.ok(rig.read('file') === expected, 'adopt with the policy brings back all state');
    rig.mustArchive('run', '--once');
    t.strictSame(rig.problems(), []);
  });

t.test('verify passes again after a catalogue part is repaired', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near', 'far']);
  rig.sh('seq 1000 >file');
  rig.mustArchive('run', '--once');
  rig.mustArchive('verify');
  rig.sh('truncate -s -10 "$(ls ../near/n/*.gz | head -n 1)"');
  t.match(rig.archive('verify'), { status: 1, json: { catalogue: { corrupt: 1 } } });
  rig.mustArchive('run', '--once');
  t.match(rig.archive('verify'), { status: 0, json: { catalogue: { corrupt: 0 } } });
  rig.must('archive', 'restore', '--policy', rig.policyOf(['near']), '--to', rig.path('out'), '/');
  t.equal(fs.readFileSync(rig.path('out', 'file'), 'utf8'), numbers(1000), 'near alone suffices');
});
