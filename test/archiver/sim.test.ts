/**
 * The archive manager in simulation (`sim/world.ts`): random faults, one kill at each step, and
 * mutations that the oracles must detect. The nightly run has 500 seeds and omits no step.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { loadManager } from './sim/manager.js';
import { MUTATIONS } from './sim/mutations.js';
import { Tally, detect, everyStep } from './sim/runs.js';
import { simulate } from './sim/world.js';

const SEEDS = nightly() ? 500 : 4;
const STRIDE = nightly() ? 1 : 600;
const MUTATION_SEEDS_MAX = 100;

const manager = await loadManager();

void t.test('random faults keep all invariants', async (t) => {
  const tally = new Tally();
  for (let seed = 1; seed <= SEEDS; seed++) {
    tally.add(`seed ${seed}`, await simulate(manager, { seed }));
  }
  t.strictSame(tally.failures, []);
  for (const what of ['releases', 'stages', 'deletes', 'promises checked', 'new copy', 'stalls',
    'killed agent', 'killed daemon', 'killed target', 'ctimes compared']) {
    t.ok((tally.counts[what] ?? 0) > 0, `the runs had ${what}`);
  }
});

void t.test('a kill at any step keeps all invariants', async (t) => {
  const tally = new Tally();
  await everyStep(manager, 1, STRIDE, tally);
  t.strictSame(tally.failures, []);
  t.ok(tally.killedAt.size >= 3, 'agent, daemon and target were killed');
});

for (const mutation of MUTATIONS.filter((m) => nightly() || m.isQuick === true)) {
  void t.test(`the ${mutation.check} check detects: ${mutation.name}`, async (t) => {
    t.not(await detect(mutation, 1, MUTATION_SEEDS_MAX), null);
  });
}
