/**
 * A writer on a full volume gets the space of removed files, whenever the kernel releases them. It
 * gets ENOSPC if no space is about to be freed.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { checkVolume } from '../../host/tools/check.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const MIB = 1 << 20;
const PIECE = new Uint8Array(MIB).fill(7);
const LARGE_MIB = 40;
/** Simulated time for the answer that nothing is left. */
const FULL_MAX_MS = 1500;
const SEED = 5;

t.setTimeout(240_000);

async function errnoOf(p: Promise<unknown>): Promise<string> {
  try {
    await p;
    return '';
  } catch (e) {
    return asScoutfsError(e).errno;
  }
}

interface Full {
  w: SimWorld;
  v: SimVolume;
  m: SimMount;
  /** Has most of the space; still open, and known to the kernel. */
  large: number;
  /** Took the rest; open. */
  rest: number;
}

/** A volume without free data blocks, and a mount that has just got ENOSPC. */
async function fullVolume(): Promise<Full> {
  const w = new SimWorld(SEED);
  const v = await simVolume(w, { dataBytes: 64 * MIB });
  const m = await w.run(SimMount.start(w.host(1), v));
  const { ino: large } = await w.run(m.kernel.create(ROOT_INO, 'large'));
  for (let i = 0; i < LARGE_MIB; i++) await w.run(m.kernel.write(large, i * MIB, PIECE));
  const { ino: rest } = await w.run(m.kernel.create(ROOT_INO, 'rest'));
  let error = '';
  for (let i = 0; error === ''; i++) {
    error = await errnoOf(w.run(m.kernel.write(rest, i * MIB, PIECE)));
  }
  t.equal(error, 'ENOSPC');
  return { w, v, m, large, rest };
}

async function end({ w, v, m }: Full): Promise<void> {
  m.kernel.forgetAll();
  await w.run(m.unmount());
  t.strictSame((await checkVolume(v.meta, v.data)).findings, []);
}

/** Writes where nothing was yet. */
function write(f: Full, ino = f.rest): Promise<unknown> {
  return f.m.kernel.write(ino, 1000 * MIB, PIECE);
}

for (const lateMs of [0, 20, 200, 450]) {
  t.test(`the kernel drops the inode ${lateMs} ms after the removal`, async (t) => {
    const f = await fullVolume();
    const { w, m, large } = f;
    m.kernel.release(large);
    await w.run(m.kernel.unlink(ROOT_INO, 'large'));
    w.clock.after(lateMs, () => { m.kernel.forget(large); });
    t.equal(await errnoOf(w.run(write(f))), '', 'the next write finds the space');
    const { ino } = await w.run(m.kernel.create(ROOT_INO, 'reserved'));
    const half = LARGE_MIB / 2 * MIB;
    t.equal(await errnoOf(w.run(m.kernel.fallocate(ino, 0, 0, half))), '', 'fallocate does');
    await end(f);
  });
}

t.test('fallocate is the first call that needs the space', async (t) => {
  const f = await fullVolume();
  const { w, m, large, rest } = f;
  m.kernel.release(large);
  await w.run(m.kernel.unlink(ROOT_INO, 'large'));
  w.clock.after(300, () => { m.kernel.forget(large); });
  const half = LARGE_MIB / 2 * MIB;
  t.equal(await errnoOf(w.run(m.kernel.fallocate(rest, 0, 1000 * MIB, half))), '');
  await end(f);
});

t.test('a removed file that is open keeps its space until it is closed', async (t) => {
  const f = await fullVolume();
  const { w, m, large } = f;
  await w.run(m.kernel.unlink(ROOT_INO, 'large'));
  for (const which of ['first', 'second']) {
    const startMs = w.clock.monotonicMs();
    t.equal(await errnoOf(w.run(write(f))), 'ENOSPC', `the ${which} write`);
    const tookMs = w.clock.monotonicMs() - startMs;
    t.ok(tookMs < FULL_MAX_MS, `fails after ${tookMs} ms`);
  }
  // at once: before the next periodic check
  m.client.fs.release(large, 0);
  m.kernel.release(large);
  w.clock.after(5, () => { m.kernel.forget(large); });
  t.equal(await errnoOf(w.run(write(f))), '', 'closed');
  await end(f);
});

t.test('another mount has the removed file in its cache', async (t) => {
  const f = await fullVolume();
  const { w, v, m, large } = f;
  const other = await w.run(SimMount.start(w.host(2), v, { slotNr: null }));
  await w.run(other.kernel.lookup(ROOT_INO, 'large'));
  m.kernel.release(large);
  m.kernel.forget(large);
  await w.run(m.kernel.unlink(ROOT_INO, 'large'));
  w.clock.after(600, () => { other.kernel.forget(large); });
  t.equal(await errnoOf(w.run(write(f))), '');
  await w.run(other.unmount());
  await end(f);
});

t.test('creating and removing empty files does not prolong a wait for space', async (t) => {
  const f = await fullVolume();
  const { w, m } = f;
  let going = true;
  const churn = (async () => {
    while (going) {
      const { ino } = await m.kernel.tmpfile(ROOT_INO);
      m.client.fs.release(ino, 0);
      m.kernel.release(ino);
      m.kernel.forget(ino);
      await w.clock.sleep(1);
    }
  })();
  t.equal(await errnoOf(w.run(write(f))), 'ENOSPC');
  going = false;
  await w.run(churn);
  await end(f);
});
