/**
 * Space that was freed on a small volume is immediately usable by any mount, and a full volume
 * returns ENOSPC promptly.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { checkVolume } from '../../host/tools/check.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const MIB = 1 << 20;
const PIECE = new Uint8Array(MIB).fill(7);
/** Simulated time for the answer that nothing is left. */
const FULL_MAX_MS = 1500;

t.setTimeout(240_000);

/** Writes `mib` at most. @returns how many MiB went in, and what ended it */
async function write(w: SimWorld, m: SimMount, name: string, mib: number):
Promise<{ mib: number; error: string }> {
  const { ino } = await w.run(m.kernel.create(ROOT_INO, name));
  let done = 0;
  try {
    for (; done < mib; done++) await w.run(m.kernel.write(ino, done * MIB, PIECE));
    return { mib: done, error: '' };
  } catch (e) {
    return { mib: done, error: asScoutfsError(e).errno };
  } finally {
    m.kernel.release(ino);
    m.kernel.forget(ino);
  }
}

t.test('a file is written and removed repeatedly', async (t) => {
  const w = new SimWorld(1);
  const v = await simVolume(w, { dataBytes: 64 * MIB });
  const m = await w.run(SimMount.start(w.host(1), v));
  for (let round = 0; round < 8; round++) {
    t.strictSame(await write(w, m, 'file', 40), { mib: 40, error: '' }, `round ${round}`);
    await w.run(m.kernel.unlink(ROOT_INO, 'file'));
  }
  t.equal((await write(w, m, 'all', 100)).error, 'ENOSPC');
  const startMs = w.clock.monotonicMs();
  t.equal((await write(w, m, 'more', 100)).error, 'ENOSPC');
  t.ok(w.clock.monotonicMs() - startMs < FULL_MAX_MS, 'a full volume fails promptly');
  await w.run(m.unmount());
  t.strictSame((await checkVolume(v.meta, v.data)).findings, []);
});

t.test('mounts share the free space', async (t) => {
  const w = new SimWorld(2);
  const v = await simVolume(w, { dataBytes: 128 * MIB });
  const a = await w.run(SimMount.start(w.host(1), v));
  const b = await w.run(SimMount.start(w.host(2), v, { slotNr: null }));
  t.strictSame(await write(w, b, 'b', 30), { mib: 30, error: '' }, 'the first mount has taken all');
  const rest = await write(w, a, 'rest', 200);
  t.equal(rest.error, 'ENOSPC');
  t.ok(rest.mib > 70, `${rest.mib} MiB`);
  await write(w, b, 'last', 200);
  await w.run(a.kernel.unlink(ROOT_INO, 'rest'));
  await w.clock.advance(100);
  t.strictSame(await write(w, b, 'new', 30), { mib: 30, error: '' },
    'what another mount has removed');
  await w.run(b.unmount());
  await w.run(a.unmount());
  t.strictSame((await checkVolume(v.meta, v.data)).findings, []);
});
