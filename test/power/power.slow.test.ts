/**
 * Power cuts of whole mounts (power.ts has the rules), and devices that fail.
 *
 * The default run verifies that the driver works, detects injected bugs, and finds nothing in some
 * seeds. The nightly run (SCOUTFS_NIGHTLY=1) covers 2,000 seeds and every write of 30 workloads.
 * `node dist/test/power/run.js` runs any part of it.
 */
import t from 'tap';
import { DataBuffer } from '../../host/disk/data_buffer.js';
import type { Mutation as Rule } from '../cluster/mutation_kit.js';
import { patch } from '../cluster/mutation_kit.js';
import { ARCHIVE_MUTATIONS, EARLY_REUSE } from '../cluster/mutations_archive.js';
import { nightly } from '../lib/mounted.js';
import { failingRun } from './failing.js';
import type { Figures } from './power.js';
import { MUTATIONS, Violation, newFigures } from './power.js';
import { everyEvent, figuresText, harmlessTooOften, randomCuts } from './suites.js';

const LONG = nightly();
const SEEDS = LONG ? 2000 : 10;
const WORKLOADS = LONG ? 30 : 1;
const FAILING = LONG ? 300 : 10;
/** A device that ignores a flush must be seen within so many seeds. */
const MUTATION_SEEDS = 40;
/** From here on the first that loses data with a flush is near. */
const LOSING_SEED = 20;

/**
 * Broken rules of data in an archive that a power cut, or the work before it, shows, with a seed
 * from which on the next that does is near.
 */
const ARCHIVE_RULES: readonly (readonly [Rule, number])[] = [
  ...ARCHIVE_MUTATIONS.filter((m) => m.name === 'release-stays-online').map((m) => [m, 1] as const),
  [EARLY_REUSE, 20],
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

t.test('random power failures', async (t) => {
  const figures = newFigures();
  for (let seed = 1; seed <= SEEDS; seed++) {
    t.strictSame(await violations(randomCuts({ seed, figures })), [], `seed ${seed}`);
  }
  t.comment(figuresText(figures));
  t.notOk(harmlessTooOften(figures), 'cuts put something at risk');
  t.equal(figures.cuts - figures.nested, SEEDS, 'every seed is cut');
  t.ok(figures.nested > 0 && figures.unitsLost > SEEDS);
});

t.test('a power failure at every write and flush', async (t) => {
  const figures = newFigures();
  for (let seed = 1; seed <= WORKLOADS; seed++) {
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

t.test('each missing flush is detected', async (t) => {
  for (const mutation of MUTATIONS) {
    let seen = 0;
    for (let seed = 1; seed <= MUTATION_SEEDS && seen === 0; seed++) {
      seen = (await violations(randomCuts({ seed, figures: newFigures(), mutation }))).length;
    }
    t.equal(seen, 1, mutation);
  }
});

t.test('archive mutations are detected', async (t) => {
  for (const [m, first] of ARCHIVE_RULES) {
    const { name } = m;
    const undo = m.apply();
    let seen = 0;
    try {
      for (let seed = first; seed < first + MUTATION_SEEDS && seen === 0; seed++) {
        seen = (await violations(randomCuts({ seed, figures: newFigures() }))).length;
        if (seen > 0) t.comment(`${name}: seed ${seed}`);
      }
    } finally {
      undo();
    }
    t.equal(seen, 1, name);
  }
});

t.test('an ignored flush error is detected', async (t) => {
  const undo = patch(DataBuffer, 'writeAgain', () => () => Promise.resolve());
  let seen = 0;
  try {
    for (let seed = LOSING_SEED; seed < LOSING_SEED + MUTATION_SEEDS && seen === 0; seed++) {
      seen = (await violations(failingRun(seed, { seeds: 0, failed: 0, calls: 0 }))).length;
    }
  } finally {
    undo();
  }
  t.equal(seen, 1);
});

t.test('devices that fail', async (t) => {
  const figures = { seeds: 0, failed: 0, calls: 0 };
  for (let seed = 1; seed <= FAILING; seed++) {
    t.strictSame(await violations(failingRun(seed, figures)), [], `seed ${seed}`);
  }
  t.comment(`${figures.failed} failed operations, ${figures.calls} calls that succeeded`);
  t.ok(figures.failed > FAILING && figures.calls > FAILING);
});
