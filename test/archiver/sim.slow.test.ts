/**
 * The archive manager in simulation (`sim/world.ts`): random faults, and kills at chosen steps.
 * `sim/progress.ts` adds targets with real delays. The nightly run has 500 seeds.
 */
import t from 'tap';
import type { Test } from 'tap';
import { nightly, skipUnlessNightly } from '../lib/mounted.js';
import { SEEDED, fractionOf, isFirstRange, seedRange } from '../lib/seeds.js';
import { leakOf } from './sim/forms.js';
import { HELPER_KILLED, VICTIMS } from './sim/hosts.js';
import { PROFILES } from './sim/profiles.js';
import { simulateProgress } from './sim/progress.js';
import { Tally } from './sim/runs.js';
import type { RunResult } from './sim/world.js';
import { simulate } from './sim/world.js';

const SEEDS = seedRange(nightly() ? 500 : 3);
const EXTRA_SEEDS_MAX = 30;
/** Enough to show how many of the runs kill a helping agent. */
const HELPING_SAMPLE = 30;

/**
 * Runs the seeds. The first range continues with the following ones until all `events` have
 * happened. No case therefore depends on the course of a particular seed.
 */
async function runSeeds(t: Test, seeds: number[], events: string[],
  run: (seed: number) => Promise<RunResult>): Promise<Tally> {
  const tally = new Tally();
  const missing = (): string[] => events.filter((what) => (tally.counts[what] ?? 0) === 0);
  const runSeed = async (seed: number): Promise<void> => {
    const reported = tally.failures.length;
    tally.add(`seed ${seed}`, await run(seed));
    t.strictSame(tally.failures.slice(reported), [], `seed ${seed}`);
  };

  for (const seed of seeds) await runSeed(seed);
  if (!isFirstRange()) return tally;

  const last = seeds.at(-1) ?? 0;
  for (let seed = last + 1; seed <= last + EXTRA_SEEDS_MAX; seed++) {
    if (missing().length === 0 || tally.failures.length > 0) break;
    await runSeed(seed);
  }

  t.strictSame(missing(), [], `${tally.runs} runs had every kind of event`);
  return tally;
}

void t.test('random faults keep all invariants', SEEDED, async (t) => {
  const events = ['releases', 'stages', 'deletes', 'promises checked', 'new copy', 'stalls',
    'killed agent', 'killed daemon', 'killed target', 'ctimes compared', 'plain containers',
    'compressed containers', 'encrypted containers', 'compressed and encrypted containers',
    'sequential containers', 'partly online files'];
  await runSeeds(t, SEEDS, events, (seed) => simulate({ seed }));
});

void t.test('with real delays, all work ends in time', SEEDED, async (t) => {
  const events = ['space waits', 'reads', 'thaws',
    ...Object.keys(PROFILES).map((name) => `rebuilds from ${name}`)];
  await runSeeds(t, fractionOf(SEEDS, 0.6), events, (seed) => simulateProgress({ seed }));
});

void t.test('a host without the tape drive is served in time', SEEDED, async (t) => {
  await runSeeds(t, fractionOf(SEEDS, 0.2), ['served calls'], (seed) =>
    simulateProgress({ seed, remote: true }));
});

void t.test('a kill of a helping agent keeps all invariants', SEEDED, async (t) => {
  const seeds = fractionOf(SEEDS, nightly() ? 0.6 : 0);
  await runSeeds(t, seeds, [HELPER_KILLED], (seed) => simulate({ seed, helping: true }));
});

void t.test('most runs kill a helping agent', { skip: skipUnlessNightly() }, async (t) => {
  const seeds = Array.from({ length: HELPING_SAMPLE }, (_, i) => 1 + i);
  const { counts, runs } =
    await runSeeds(t, seeds, [], (seed) => simulate({ seed, helping: true }));
  t.ok((counts[HELPER_KILLED] ?? 0) > runs / 2);
});

for (const [i, victim] of VICTIMS.entries()) {
  void t.test(`a single kill of the ${victim} keeps all invariants`, async (t) => {
    await runSeeds(t, SEEDS.slice(0, 1), [`killed ${victim}`], (seed) =>
      simulate({ seed, only: { step: 100 * (i + 1), victim } }));
  });
}

void t.test('the search of an encrypted target finds names and contents', async (t) => {
  const [key, noise] = ['c/1.ab.tar.gz.age', Buffer.alloc(100, 0xa5)];
  const tar = Buffer.alloc(1024);
  tar.write('one/f');
  tar.fill('17;', 512);
  t.equal(leakOf(key, noise, tar), undefined);
  t.match(leakOf(key, Buffer.concat([noise, tar.subarray(0, 100)]), tar), 'one/f');
  t.match(leakOf(key, Buffer.concat([noise, tar.subarray(512)]), tar), '17;17;');
  t.match(leakOf('c/1.one.tar.gz.age', noise, tar), 'one');
  t.equal(leakOf('README.txt', Buffer.from('see pin/g'), null), 'pin/g');
});
