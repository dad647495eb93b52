/**
 * Power cuts of whole mounts (power.ts has the rules), and devices that fail.
 *
 * The default run verifies that the driver works, detects injected bugs, and finds nothing in some
 * seeds. The nightly run (SCOUTFS_NIGHTLY=1) covers 2,000 seeds and every write of 30 workloads.
 * `node dist/test/power/run.js` runs any part of it.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { DataBuffer } from '../../host/disk/data_buffer.js';
import type { Mutation as Rule } from '../cluster/mutation_kit.js';
import { patch } from '../cluster/mutation_kit.js';
import { ARCHIVE_MUTATIONS, EARLY_REUSE } from '../cluster/mutations_archive.js';
import { ZEROING_MUTATIONS } from '../cluster/mutations_zeroing.js';
import { nightly, skipUnlessNightly } from '../lib/mounted.js';
import { SEEDED, fractionOf, seedRange } from '../lib/seeds.js';
import { SimArchive } from '../lib/simarchive.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { failingRun } from './failing.js';
import type { Figures } from './power.js';
import { MUTATIONS, Violation, newFigures } from './power.js';
import { everyEvent, figuresText, harmlessTooOften, randomCuts } from './suites.js';

const LONG = nightly();
const SEEDS = seedRange(LONG ? 2000 : 10);
const WORKLOADS = fractionOf(SEEDS, 0.015);
const FAILING = fractionOf(SEEDS, LONG ? 0.15 : 0.5);
/** A mutation must be detected within so many seeds. */
const MUTATION_SEEDS = 200;

/** Few seeds detect `EARLY_REUSE`, so the default run has a scripted case for it. */
const ARCHIVE_RULES: readonly Rule[] = [
  ...ARCHIVE_MUTATIONS.filter((m) => m.name === 'release-stays-online'),
  ...ZEROING_MUTATIONS.filter((m) => LONG || m.name === 'punch-zeroes-whole-edges'),
  ...LONG ? [EARLY_REUSE] : [],
];

t.setTimeout(LONG ? 4 * 3600 * 1000 : 240_000);

async function violations(run: Promise<void>): Promise<string[]> {
  try {
    await run;
    return [];
  } catch (e) {
    if (e instanceof Violation) return [e.message];
    throw e;
  }
}

t.test('random power failures', SEEDED, async (t) => {
  const figures = newFigures();
  for (const seed of SEEDS) {
    t.strictSame(await violations(randomCuts({ seed, figures })), [], `seed ${seed}`);
  }
  t.comment(figuresText(figures));
  t.notOk(harmlessTooOften(figures), 'cuts put something at risk');
  t.equal(figures.cuts - figures.nested, SEEDS.length, 'every seed is cut');
  t.ok(figures.nested > 0 && figures.unitsLost > SEEDS.length);
});

t.test('a power failure at every write and flush', SEEDED, async (t) => {
  const figures = newFigures();
  for (const seed of WORKLOADS) {
    t.strictSame(await violations(everyEvent({ seed, figures })), [], `workload ${seed}`);
  }
  t.comment(figuresText(figures));
  t.notOk(harmlessTooOften(figures), 'cuts put something at risk');
});

t.test('a run is determined by its seed', async (t) => {
  const runs: Figures[] = [];
  for (let i = 0; i < 2; i++) {
    const figures = newFigures();
    await randomCuts({ seed: 4711, figures });
    runs.push(figures);
  }
  t.strictSame(runs[0], runs[1]);
  t.ok((runs[0]?.events ?? 0) > 0);
});

t.test('each missing flush is detected', { skip: skipUnlessNightly() }, async (t) => {
  for (const mutation of MUTATIONS) {
    let seen = 0;
    for (let seed = 1; seed <= MUTATION_SEEDS && seen === 0; seed++) {
      seen = (await violations(randomCuts({ seed, figures: newFigures(), mutation }))).length;
    }
    t.equal(seen, 1, mutation);
  }
});

t.test('archive mutations are detected', async (t) => {
  for (const m of ARCHIVE_RULES) {
    const { name } = m;
    const undo = m.apply();
    let seen = 0;
    try {
      for (let seed = 1; seed <= MUTATION_SEEDS && seen === 0; seed++) {
        seen = (await violations(randomCuts({ seed, figures: newFigures() }))).length;
        if (seen > 0) t.comment(`${name}: seed ${seed}`);
      }
    } finally {
      undo();
    }
    t.equal(seen, 1, name);
  }
});

/** Releases a file, writes another, and kills the mount before it commits either. */
async function survivesUncommittedRelease(): Promise<boolean> {
  const blocks = 16;
  const contents = Buffer.alloc(blocks * 4096, 'old');
  const w = new SimWorld(1);
  const v = await simVolume(w);
  const m = await w.run(SimMount.start(w.host(1), v));
  const { ino } = await w.run(m.kernel.create(ROOT_INO, 'old'));
  const other = await w.run(m.kernel.create(ROOT_INO, 'new'));
  await w.run(m.kernel.write(ino, 0, contents));
  await w.run(m.kernel.fsync(ROOT_INO));

  const archive = new SimArchive(m);
  const { dataVersion } = await w.run(archive.stat(ino));
  await w.run(archive.release(ino, 0, blocks, dataVersion));
  await w.run(m.kernel.write(other.ino, 0, Buffer.alloc(contents.length, 'new')));
  // The commit writes file data first, and the mount dies when it flushes that.
  v.data.begun = ({ kind }) => { if (kind === 'flush') m.crash(); };
  void m.kernel.fsync(ROOT_INO);
  await w.clock.advance(1000);
  v.data.begun = null;

  const again = await w.run(SimMount.start(w.host(1), v));
  await w.run(again.kernel.lookup(ROOT_INO, 'old'));
  await w.run(again.kernel.open(ino));
  const found = await w.run(again.kernel.read(ino, 0, contents.length));
  w.powerCut();
  return contents.equals(found);
}

t.test('released blocks keep their contents until the commit', async (t) => {
  t.ok(await survivesUncommittedRelease());
  t.teardown(EARLY_REUSE.apply());
  t.notOk(await survivesUncommittedRelease(), `the case detects ${EARLY_REUSE.name}`);
});

// Few seeds detect it. disk/data_buffer.test.ts has the scripted case.
t.test('an ignored flush error is detected', { skip: skipUnlessNightly() }, async (t) => {
  const undo = patch(DataBuffer, 'writeAgain', () => () => Promise.resolve());
  let seen = 0;
  try {
    for (let seed = 1; seed <= MUTATION_SEEDS && seen === 0; seed++) {
      seen = (await violations(failingRun(seed, { seeds: 0, failed: 0, calls: 0 }))).length;
    }
  } finally {
    undo();
  }
  t.equal(seen, 1);
});

t.test('devices that fail', SEEDED, async (t) => {
  const figures = { seeds: 0, failed: 0, calls: 0 };
  for (const seed of FAILING) {
    t.strictSame(await violations(failingRun(seed, figures)), [], `seed ${seed}`);
  }
  t.comment(`${figures.failed} failed operations, ${figures.calls} calls that succeeded`);
  t.ok(figures.failed > FAILING.length && figures.calls > FAILING.length);
});
