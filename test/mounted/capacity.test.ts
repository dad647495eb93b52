/**
 * With the mount option `capacity`, a program that prunes by df(1) spares the archive, while the
 * agent and our own commands see the data device. The sums are in mount/capacity.test.ts.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { SafetyRig, TIMEOUT_MS } from '../archiver/safety_rig.js';
import { commit, skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';

const [MIB, GIB] = [2 ** 20, 2 ** 30];
const DATA_BYTES = 64 * MIB;
const [RELEASED_BYTES, ONLINE_BYTES] = [24 * MIB, 50 * MIB];

t.setTimeout(TIMEOUT_MS);
t.test('capacity', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.mounted(t, 6 * GIB, DATA_BYTES);
  const df = (): { size: number; used: number } => {
    const { blocks, bavail, bsize } = fs.statfsSync(rig.mnt);
    return { size: blocks * bsize, used: (blocks - bavail) * bsize };
  };
  const archive = (name: string, bytes: number): void => {
    fs.writeFileSync(rig.file(name), Buffer.alloc(bytes, name));
    rig.mustArchive('copy', rig.file(name));
  };
  const remount = (): string =>
    rig.scoutfs('mount', '-o', 'remount,capacity=100T', rig.data, rig.mnt).err;

  rig.mustArchive('init', rig.policyOf(['near'], 'release: {high: 70%, low: 60%, stay: 0s}'));
  archive('released', RELEASED_BYTES);
  rig.mustArchive('release', rig.file('released'));
  archive('online', ONLINE_BYTES);
  commit(rig.mnt);
  t.ok(df().used > 0.75 * df().size, 'without the option, a recorder would prune');
  t.match(rig.scoutfs('doctor', '--json', rig.mnt).out, 'add the option capacity=1P');
  t.match(remount(), 'keeps its size in df: unmount it');

  rig.umount();
  rig.mount('capacity=100T');
  const whole = { size: 100 * 2 ** 40, used: RELEASED_BYTES + ONLINE_BYTES };
  await until(() => df().used === whole.used, 'df counts released and online files once');
  t.strictSame(df(), whole);
  t.equal(remount(), '');
  const { devices: [, data] } = JSON.parse(rig.must('df', '--json', '-p', rig.mnt)) as
    { devices: { total: number; blockBytes: number }[] };
  t.equal(data && data.total * data.blockBytes, DATA_BYTES);

  await rig.withAgent(() => until(() => rig.isOffline('online'), 'the watermark of the device'));
  t.strictSame(df(), whole, 'after a release, and without an agent');
  rig.must('restart', rig.mnt);
  await until(() => df().used === whole.used, 'the figures after a restart');
  t.strictSame(df(), whole);
});
