/**
 * The archive manager in simulation (`sim/world.ts`): random faults, and one kill at each step.
 * The nightly run has 500 seeds, and covers all steps in two weeks.
 * `sim/progress.ts` adds targets with real delays.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { leakOf } from './sim/forms.js';
import { HELPER_KILLED } from './sim/hosts.js';
import { PROFILES } from './sim/profiles.js';
import { simulateProgress } from './sim/progress.js';
import { Tally, everyStep } from './sim/runs.js';
import { simulate } from './sim/world.js';

/** Seeds 2, 31 and 47 together have every kind of target. */
const SEEDS = nightly() ? Array.from({ length: 500 }, (_, i) => i + 1) : [1, 2, 3, 4, 31, 47];
/** The first five have every profile. */
const PROGRESS_SEEDS = nightly() ? 300 : 5;
const HELPING_SEEDS = nightly() ? 300 : 1;
const REMOTE_SEEDS = nightly() ? 100 : 1;
/** All steps take about 7,000 runs, which would exceed the six hours of a nightly job. */
const STEPS = nightly() ? { stride: 14, offset: Math.floor(Date.now() / 86_400_000) % 14 }
  : { stride: 600, offset: 0 };
const STEPS_TEXT = `--every-step --stride ${STEPS.stride} --offset ${STEPS.offset}`;

void t.test('random faults keep all invariants', async (t) => {
  const tally = new Tally();
  for (const seed of SEEDS) {
    tally.add(`seed ${seed}`, await simulate({ seed }));
  }
  t.strictSame(tally.failures, []);
  for (const what of ['releases', 'stages', 'deletes', 'promises checked', 'new copy', 'stalls',
    'killed agent', 'killed daemon', 'killed target', 'ctimes compared', 'plain containers',
    'compressed containers', 'encrypted containers', 'compressed and encrypted containers',
    'sequential containers']) {
    t.ok((tally.counts[what] ?? 0) > 0, `the runs had ${what}`);
  }
});

void t.test('with real delays, all work ends in time', async (t) => {
  const tally = new Tally();
  for (let seed = 1; seed <= PROGRESS_SEEDS; seed++) {
    tally.add(`seed ${seed}`, await simulateProgress({ seed }));
  }
  t.strictSame(tally.failures, []);
  for (const what of ['space waits', 'reads', 'thaws',
    ...Object.keys(PROFILES).map((name) => `rebuilds from ${name}`)]) {
    t.ok((tally.counts[what] ?? 0) > 0, `the runs had ${what}`);
  }
});

void t.test('a host without the tape drive is served in time', async (t) => {
  const tally = new Tally();
  for (let seed = 4; seed < 4 + REMOTE_SEEDS; seed++) {
    tally.add(`seed ${seed}`, await simulateProgress({ seed, remote: true }));
  }
  t.strictSame(tally.failures, []);
  t.ok((tally.counts['served calls'] ?? 0) > 0);
});

void t.test('a kill at any step keeps all invariants', async (t) => {
  const tally = new Tally();
  await everyStep(1, STEPS, tally);
  t.strictSame(tally.failures, [], STEPS_TEXT);
  t.ok(tally.killedAt.size >= 3, 'agent, daemon and target were killed');
});

void t.test('a kill of a helping agent at any step keeps all invariants', async (t) => {
  const tally = new Tally();
  if (nightly()) await everyStep(1, STEPS, tally, true);
  for (let seed = 3; seed < 3 + HELPING_SEEDS; seed++) {
    tally.add(`seed ${seed}`, await simulate({ seed, helping: true }));
  }
  t.strictSame(tally.failures, []);
  t.ok((tally.counts[HELPER_KILLED] ?? 0) > tally.runs / 2);
});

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
