/** The manager's O_DIRECT reads: cached and dirty pages, EOF and offline data. */
import * as fs from 'node:fs';
import t from 'tap';
import { MOUNT_GONE } from '../../../host/archiver/stop.js';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import { flipBit } from '../../lib/image_faults.js';
import { skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';
import { until } from '../../lib/until.js';
import { SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';

const OPTIONS = { skip: skipWithoutFuse() || skipWithout('python3'), timeout: TIMEOUT_MS };
/** More than one chunk, and an odd length. */
const TEXT = numbers(400_000);
t.setTimeout(TIMEOUT_MS);

t.test('direct reads', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  for (const name of ['intact', 'mapped']) fs.writeFileSync(rig.file(name), TEXT);
  fs.writeFileSync(rig.file('corrupt'), `start-of-the-file\n${TEXT}`);
  rig.mustArchive('copy', rig.mnt);
  fs.readFileSync(rig.file('corrupt'));
  flipBit(rig.data, 'start-of-the-file');

  await using volume = await openMountedVolume(rig.mnt);
  const open = (name: string) => volume.open(fs.statSync(rig.file(name), { bigint: true }).ino);
  await using file = await open('intact');
  await using other = await open('mapped');
  if (file === null || other === null) throw new Error('a file is missing');
  t.equal(await file.readInto(Buffer.alloc(9000).subarray(1), TEXT.length - 5001), 5001, 'EOF');

  // Above the size of a batch call's data, and below that of read-ahead.
  const small = `start-of-the-small-file\n${numbers(30_000)}`;
  fs.writeFileSync(rig.file('small'), small);
  rig.sh('sync small; python3 -c "import mmap, os; mmap.mmap(os.open(\'small\', os.O_RDWR), 0)[:]"');
  flipBit(rig.data, 'start-of-the-small-file');
  await using cached = await open('small');
  t.ok(Buffer.from(await cached?.read(0, small.length) ?? []).toString() === `r${small.slice(1)}`,
    'a small read comes from the device too');

  const out = rig.sh(`python3 - ${process.execPath} ${programPath('scoutfs')} 2>&1 <<'END'
import mmap, os, subprocess, sys
pages = mmap.mmap(os.open('mapped', os.O_RDWR), 0)
pages[0:1] = b'X'
subprocess.run(sys.argv[1:] + ['archive', 'release', 'corrupt', 'intact', 'mapped'])
END`);
  t.match(out, /corrupt.*contents differ/, 'release compares the device, not cached pages');
  t.notMatch(out, /mapped.*contents differ/, 'a dirty page is not corruption');
  t.strictSame(['corrupt', 'intact', 'mapped'].filter((name) => rig.isOffline(name)), ['intact']);

  const pieces = Array.from({ length: 4 }, () => Buffer.alloc(100_000));
  const blocked = Promise.all(pieces.map((piece, i) => file.readInto(piece, i * piece.length)));
  let first = '';
  const read = other.read(0, 1).then((bytes) => { first = Buffer.from(bytes).toString(); });
  await t.resolves(until(() => first === 'X', 'another file', 10_000),
    'blocked read-ahead leaves a thread for other files');
  rig.mustArchive('stage', rig.file('intact'));
  await Promise.all([blocked, read]);
  t.ok(TEXT.startsWith(pieces.join('')), 'reads of a file that was released wait for the stage');

  await using unread = await open('small');
  await unread?.stat();
  rig.kill();
  await t.rejects(async () => unread?.read(0, 1), { code: MOUNT_GONE }, 'a dead mount is no EIO');
});
