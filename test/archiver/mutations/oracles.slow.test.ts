/**
 * The oracles of both simulators detect their mutations (`table.ts`). Each case searches for a seed
 * in which the mutation's own check fails, and that seed must pass without the mutation.
 */
import t from 'tap';
import { skipUnlessNightly } from '../../lib/mounted.js';
import { installSwitches, withMutation } from './switches.js';
import { MUTATIONS } from './table.js';

const SEEDS_MAX = 200;

/** The failed checks of each control that has run. */
const controls = new Map<string, string[]>();

/**
 * @param settings mutations with equal settings share their controls
 * @param run returns the checks that have failed
 */
function search(name: string, check: string, settings: unknown,
  run: (seed: number) => Promise<string[]>): void {
  void t.test(`detected: ${name}`, { skip: skipUnlessNightly() }, async (t) => {
    for (let seed = 1; seed <= SEEDS_MAX; seed++) {
      const failed = await withMutation(name, () => run(seed));
      if (!failed.includes(check)) continue;

      const key = JSON.stringify([settings, seed]);
      const control = controls.get(key) ?? await run(seed);
      controls.set(key, control);
      t.strictSame(control, [], `seed ${seed} passes without the mutation`);
      return;
    }
    t.fail(`the check '${check}' passes in ${SEEDS_MAX} seeds`);
  });
}

installSwitches();

for (const { name, sim, years } of MUTATIONS) {
  if (sim !== undefined) {
    const { check, faults, needsDelays = false } = sim;
    search(name, check, { faults, needsDelays }, async (seed) => {
      const { simulateProgress } = await import('../sim/progress.js');
      const { simulate } = await import('../sim/world.js');
      const run = needsDelays ? simulateProgress : simulate;
      const { violations } = await run({ seed, faults });
      return violations.map((violation) => violation.check);
    });
  }
  if (years !== undefined) {
    search(name, `FAILED ${years.check}`, years.event, async (seed) => {
      const { simulateYears } = await import('../years/years.js');
      const { counts } = await simulateYears([seed], { events: [years.event], length: 1 });
      return Object.keys(counts).filter((what) => what.startsWith('FAILED '));
    });
  }
}
