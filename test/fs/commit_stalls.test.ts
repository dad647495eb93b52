/**
 * Scattered writes to a disk that does 100 per second do not stall creates (decision 65), and
 * survive the end of their daemon. The time is simulated.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { DISK, NVME, SeekDisk } from '../lib/seek_disk.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { simRestart } from '../lib/simrestart.js';
import { SimWorld } from '../lib/simworld.js';

const BLOCK = 4096;
const MIB = 1 << 20;
const WRITES = 1200;
const WRITERS = 100;
const COMMIT_PERIOD_MS = 10_000;
const STALL_MAX_MS = 3000;
/** Any fsync bounds the backlog for 30 s. */
const UNBOUNDED_AFTER_MS = 31_000;
/** Long enough for the periodic commit to flush what is left. */
const SETTLE_MS = 30_000;

interface Scene {
  w: SimWorld;
  v: SimVolume;
  m: SimMount;
  disk: SeekDisk;
  ino: number;
}

async function scene(): Promise<Scene> {
  const w = new SimWorld(1);
  const v = await simVolume(w);
  const m = await w.run(SimMount.start(w.host(1), v));
  const disk = new SeekDisk(w.clock, NVME);
  const [write, flush] = [v.data.writeFor.bind(v.data), v.data.flushFor.bind(v.data)];
  v.data.writeFor = (user, offset, ...parts) =>
    disk.write(offset, Buffer.concat(parts).length).then(() => write(user, offset, ...parts));
  v.data.flushFor = (user) => disk.flush().then(() => flush(user));

  const { ino } = await w.run(m.kernel.create(ROOT_INO, 'f'));
  await w.run(m.kernel.fallocate(ino, 0, 0, 4 * WRITES * BLOCK));
  return { w, v, m, disk, ino };
}

function offsetOf(i: number): number {
  return i * 617 % WRITES * 4 * BLOCK;
}

async function scatter({ m, ino }: Scene, byte: number): Promise<void> {
  const data = Buffer.alloc(BLOCK, byte);
  for (let i = 0; i < WRITES; i++) await m.kernel.write(ino, offsetOf(i), data);
}

async function writeBack({ w, m, ino }: Scene, byte: number, writeMs = 0): Promise<void> {
  for (let i = 0; i < WRITES; i++) {
    if (i % 100 === 0) await w.clock.sleep(100 * writeMs);

    const offset = offsetOf(i);
    await m.kernel.run((op, call) => m.client.fs.write(op, call, ino, {
      fh: 0, offset, data: Buffer.alloc(BLOCK, byte), append: false, cached: true,
      killSuidgid: false, writtenAt: offset,
    }));
  }
}

/** Runs `work` on the slow disk, and then checks that the file's blocks are filled with 2. */
async function longestCreateMs(s: Scene, work: () => Promise<void>): Promise<number> {
  const { w, m, m: { kernel: k }, ino } = s;
  await w.run(w.clock.sleep(UNBOUNDED_AFTER_MS));
  s.disk.model = DISK;

  let longestMs = 0;
  let endMs = Infinity;
  const creating = async (): Promise<void> => {
    for (let i = 0; w.clock.monotonicMs() < endMs; i++) {
      const beganMs = w.clock.monotonicMs();
      k.release((await k.create(ROOT_INO, `new${i}`)).ino);
      longestMs = Math.max(longestMs, w.clock.monotonicMs() - beganMs);
      await w.clock.sleep(600);
    }
  };
  const working = work().then(() => { endMs = w.clock.monotonicMs() + SETTLE_MS; });
  await w.run(Promise.all([working, creating()]));

  await w.run(k.fsync(ino));
  for (let i = 0; i < WRITES; i += 50) {
    const block = await w.run(k.readBy(ino, offsetOf(i), BLOCK, true));
    if (!Buffer.alloc(BLOCK, 2).equals(block)) throw new Error(`write ${i} is lost`);
  }
  await w.run(m.unmount());
  return Math.round(longestMs);
}

const CASES: Record<string, (s: Scene) => Promise<number>> = {
  'write(2) and fsync': (s) =>
    longestCreateMs(s, () => scatter(s, 2).then(() => s.m.kernel.fsync(s.ino))),
  'mmap writeback and msync': (s) =>
    longestCreateMs(s, () => writeBack(s, 2).then(() => s.m.kernel.fsync(s.ino))),
  'mmap writeback that continues while a commit is due': (s) => longestCreateMs(s, async () => {
    // It is faster than the disk, and outlasts the flushes that precede the commit.
    for (const byte of [1, 3, 1, 3, 1, 3, 2]) await writeBack(s, byte, 8);
  }),
  'write(2) to a device that was fast before': async (s) => {
    await s.w.run(scatter(s, 1));
    await s.w.run(scatter(s, 3));
    // The periodic commit follows soon.
    return longestCreateMs(s, () => s.w.clock.sleep(5000).then(() => scatter(s, 2)));
  },
};

for (const [name, run] of Object.entries(CASES)) {
  void t.test(name, async (t) => {
    const longestMs = await run(await scene());
    t.ok(longestMs <= STALL_MAX_MS, `the longest create took ${longestMs} ms`);
  });
}

void t.test('another file is synced beside a random writer', async (t) => {
  const s = await scene();
  const { w, m: { kernel: k } } = s;
  await w.run(w.clock.sleep(UNBOUNDED_AFTER_MS));
  s.disk.model = DISK;
  const writing = scatter(s, 1);
  await w.run(w.clock.sleep(2000));

  const beganMs = w.clock.monotonicMs();
  await w.run(k.writeFile(ROOT_INO, 'other', Buffer.alloc(10)).then((ino) => k.fsync(ino)));
  const tookMs = Math.round(w.clock.monotonicMs() - beganMs);
  t.ok(tookMs <= STALL_MAX_MS, `${tookMs} ms`);
  await w.run(writing.then(() => s.m.unmount()));
});

/** Each fills the scattered blocks with 2, and then ends the mount. */
const ENDINGS: Record<string, (s: Scene) => Promise<unknown>> = {
  'a restart with throttled writers': async ({ w, m, ino }) => {
    const data = Buffer.alloc(BLOCK, 2);
    let written = 0;
    const writing = Promise.all(Array.from({ length: WRITERS }, async (_, writer) => {
      for (let i = writer; i < WRITES; i += WRITERS, written++) {
        await m.kernel.write(ino, offsetOf(i), data);
      }
    }));
    await w.clock.sleep(2000);
    await simRestart(m);
    if (written === WRITES) throw new Error('the writers have finished before the restart');

    await writing;
    await m.unmount();
  },
  'a restart during the flush before a commit': async (s) => {
    await writeBack(s, 2);
    await Promise.all([s.m.kernel.fsync(s.ino), simRestart(s.m)]);
    await s.m.unmount();
  },
  'an unmount during the flush before a periodic commit': async (s) => {
    await writeBack(s, 2);
    await s.w.clock.sleep(COMMIT_PERIOD_MS);
    await s.m.unmount();
  },
  'a crash after an fsync that began with a flush': async (s) => {
    await writeBack(s, 2);
    await s.m.kernel.fsync(s.ino);
    s.m.crash();
  },
};

for (const [name, run] of Object.entries(ENDINGS)) {
  void t.test(`${name} loses no write`, async (t) => {
    const s = await scene();
    const { w, v, ino } = s;
    s.disk.model = DISK;
    await w.run(run(s));

    const next = await w.run(SimMount.start(w.host(1), v));
    const expected = Buffer.alloc(4 * WRITES * BLOCK);
    for (let i = 0; i < WRITES; i++) expected.fill(2, offsetOf(i), offsetOf(i) + BLOCK);
    const parts: Uint8Array[] = [];
    for (let at = 0; at < expected.length; at += MIB) {
      parts.push(await w.run(next.kernel.readBy(ino, at, MIB, true)));
    }
    t.ok(expected.equals(Buffer.concat(parts)));
    await w.run(next.unmount());
  });
}
