/**
 * `verify --online` and `resolve` on a real mount, whose data device is corrupted while the file is
 * in the page cache.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';
import { flipBit } from '../../lib/image_faults.js';
import { skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';

const OPTIONS = { skip: skipWithoutFuse() || skipWithout('python3'), timeout: TIMEOUT_MS };
t.setTimeout(TIMEOUT_MS);

t.test('a corrupt file is found, compared and accepted', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  const original = `start-of-the-file\n${numbers(100_000)}`;
  for (const name of ['intact', 'mapped']) fs.writeFileSync(rig.file(name), numbers(10_000));
  fs.writeFileSync(rig.file('corrupt'), original);
  rig.mustArchive('run', '--once');
  t.ok(fs.readFileSync(rig.file('corrupt'), 'utf8') === original);
  flipBit(rig.data, 'start-of-the-file');

  // The mapping is dirty while the command runs.
  const out = rig.sh(`python3 - ${process.execPath} ${programPath('scoutfs')} <<'END'
import mmap, os, subprocess, sys
pages = mmap.mmap(os.open('mapped', os.O_RDWR), 0)
pages[0:1] = b'X'
subprocess.run(sys.argv[1:] + ['archive', 'verify', '--online', '--json'])
END`);
  t.match(JSON.parse(out), { good: 1, conflicts: 1, failed: 1, failures: [{ path: /corrupt$/ }] });
  t.equal(rig.archive('verify', '--online', rig.file('intact')).status, 0);

  const saved = rig.path('saved');
  rig.mustArchive('resolve', rig.file('corrupt'), '--to', saved);
  t.ok(fs.readFileSync(saved, 'utf8') === original, 'the earlier copy can be saved');
  t.equal(rig.archive('resolve', rig.file('corrupt'), '--to', saved).status, 1, 'as a new file');
  t.equal(rig.archive('verify', '--online').status, 1, 'which decides nothing');

  rig.mustArchive('resolve', rig.mnt, '--keep', 'disk');
  t.strictSame([rig.problems(), rig.archive('verify', '--online').status], [[], 0]);
  t.ok(rig.read('corrupt') !== original, 'the bytes on disk stay');

  rig.mustArchive('resolve', rig.file('corrupt'), '--to', `${saved}2`);
  t.ok(fs.readFileSync(`${saved}2`, 'utf8') === original, 'the losing copy can still be saved');
  t.match(rig.archive('resolve', rig.file('intact'), '--to', `${saved}3`),
    { status: 1, err: 'no conflict' });
});

t.test('a file is read once for all of its hard links', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  const text = numbers(10_000);
  fs.writeFileSync(rig.file('first'), text);
  for (const name of ['second', 'third']) fs.linkSync(rig.file('first'), rig.file(name));
  rig.mustArchive('run', '--once');

  t.has(rig.mustArchive('verify', '--online'), { good: 3, bytes: text.length });
});

t.test("a small file is compared with the device, not the daemon's cache", OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  fs.writeFileSync(rig.file('small'), `start-of-the-file\n${numbers(1000)}`);
  rig.mustArchive('run', '--once');
  flipBit(rig.data, 'start-of-the-file');
  t.equal(rig.archive('verify', '--online', rig.file('small')).status, 1);
  t.match(JSON.parse(rig.archive('status', '--json').out), { conflicts: { files: 1 } });
});
