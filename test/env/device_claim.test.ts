/**
 * Claims on image files, between descriptors of one process; the kernel does not distinguish their
 * owners. test/mounted covers block devices and other processes.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { realClock } from '../../host/env/clock.js';
import { openDevice } from '../../host/env/device.js';
import { DeviceClaim, findTwin } from '../../host/env/device/claim.js';
import { hasLock, listUses, usesIn } from '../../host/env/device/locks.js';
import { tempDir } from '../lib/shared.js';

const { dir, remove } = tempDir('scoutfs-claim');
t.teardown(remove);

function image(name: string): string {
  const path = join(dir, name);
  fs.writeFileSync(path, Buffer.alloc(8192));
  return path;
}

/** Random, because all processes on this machine see it. */
const VOLUME = BigInt(Math.floor(Math.random() * 2 ** 40));
const use = { volume: (77n << 40n) + VOLUME, addresses: 0xfff12345, data: false };

t.test('mounts share an image, and commands claim it exclusively', async (t) => {
  const path = image('shared');
  const a = await DeviceClaim.make(realClock, path, use);
  const b = await DeviceClaim.make(realClock, path, use);
  const seen = listUses().filter((u) => u.volume === VOLUME);
  t.equal(seen.length, 2, 'the whole host sees both');
  t.match(seen[0], { addresses: 0x12345, data: false, claim: false, rdev: 0 });
  t.strictSame(a.uses(), [seen[0]]);
  const busy = { code: 'IN_USE', errno: 'EBUSY', message: /shared: in use by / };
  await t.rejects(openDevice(path, { exclusive: true }), busy);
  await t.rejects(openDevice(path, { exclusive: true, readOnly: true }), busy);
  await (await openDevice(path)).close();
  a.release();
  await t.rejects(openDevice(path, { exclusive: true }), busy);
  b.release();

  const alone = await openDevice(path, { exclusive: true });
  await t.rejects(DeviceClaim.make(realClock, path, use), busy, 'no mount during a command');
  await t.rejects(openDevice(path, { exclusive: true }), busy, 'no two commands');
  await alone.close();
  (await DeviceClaim.make(realClock, path, use)).release();
});

t.test('a copy of the volume on another image is detected', async (t) => {
  const [original, copy] = [image('original'), image('copy')];
  const a = await DeviceClaim.make(realClock, original, use);
  const data = await DeviceClaim.make(realClock, image('data'), { ...use, data: true });
  t.equal(findTwin(a), null, 'its own data device is no copy');
  const b = await DeviceClaim.make(realClock, copy, use);
  t.match(findTwin(b), /process \d+/);
  b.release();
  const apart = await DeviceClaim.make(realClock, copy, { ...use, addresses: 1 });
  t.equal(findTwin(apart), null, 'with other addresses it is a cluster of its own');
  const again = await DeviceClaim.make(realClock, original, use);
  t.equal(findTwin(again), null, 'a second mount of the original');
  for (const claim of [a, data, apart, again]) claim.release();
});

t.test('file locks of other applications are not claims', (t) => {
  const text = [
    '1: POSIX  ADVISORY  READ 12 fe:00:7 4611686018427387904 4611686018427387904',
    '2: OFDLCK ADVISORY  READ -1 fe:00:7 100 103',
    '3: OFDLCK ADVISORY  WRITE -1 fe:00:7 0 EOF',
    '4: FLOCK  ADVISORY  WRITE 12 00:06:3 0 EOF'].join('\n');
  t.strictSame(usesIn(text), []);
  t.equal(hasLock(text), false);
  t.equal(hasLock('lock:\t1: OFDLCK ADVISORY  WRITE -1 fe:00:7 4611686018427387904 EOF\n'), true);
  t.end();
});
