/**
 * A released file that is larger than the data device, and then a whole volume, are read through
 * the device with the default `stay`. The volume is rebuilt from the archive of a larger one. The
 * device is smaller than a segment; test/archiver/streaming.slow.test.ts has the other cases.
 */
import t from 'tap';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { nightly, skipWithoutFuse } from '../../lib/mounted.js';

const MIB = 1 << 20;
const META_BYTES = 9 * 1024 * MIB;
const DEVICE_MIB = nightly() ? 512 : 64;
const LARGE_MIB = (nightly() ? 4 : 1.5) * DEVICE_MIB;
const FILES = 24;

t.setTimeout(TIMEOUT_MS);
void t.test('streaming reads', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = new SafetyRig('streaming');
  t.teardown(() => { rig.end(); });
  await rig.mkfs(META_BYTES, 8 * DEVICE_MIB * MIB);
  rig.mount();
  rig.mustArchive('init', rig.policyOf(['near'], ''));
  rig.sh(`mkdir all; head -c ${LARGE_MIB}M /dev/urandom > large
    for i in $(seq ${FILES}); do head -c ${DEVICE_MIB / 16}M /dev/urandom > all/$i; done`);
  const sum = (what: string): string =>
    rig.sh(`timeout -s KILL 600 tar c --sort=name --mtime=@0 ${what} | cksum`);
  const expected = [sum('large'), sum('all')];
  rig.mustArchive('copy', rig.mnt);
  rig.mustArchive('run', '--once');
  rig.umount();
  await rig.mkfs(META_BYTES, DEVICE_MIB * MIB);
  rig.mount();
  rig.mustArchive('rebuild', rig.policy);

  t.match(rig.archive('stage', 'large'), { status: 1, err: /larger than the data device/ });
  await rig.withAgent(() => {
    t.equal(sum('large'), expected[0], 'a file that is larger than the device');
    t.match(rig.sh('timeout -s KILL 120 dd if=/dev/zero of=large count=1 conv=notrunc 2>&1 || :'),
      /No space left/, 'which cannot be written');
    t.equal(sum('all'), expected[1], 'files of one and a half times the device');
    return Promise.resolve();
  });
  t.strictSame(rig.problems().filter((text) => !text.includes('agent')), []);
});
