/**
 * Each mutation (`mutations/table.ts`) fails an assertion of the scripted case that it names. The
 * control is the same case without the mutation: it runs once, and must pass.
 */
import t from 'tap';
import type { Outcome } from './mutations/cases.js';
import { findCases, runCase } from './mutations/cases.js';
import { installSwitches, withMutation } from './mutations/switches.js';
import { MUTATIONS } from './mutations/table.js';

installSwitches();

const controls = new Map<unknown, Outcome>();

await t.test('an exception is not a failed assertion', async (t) => {
  const throwing = (): Promise<never> => Promise.reject(new Error('typo'));
  t.match(await runCase(throwing), { failed: { length: 0 }, errors: [/typo/] });
  t.match(await runCase((t) => t.test('subtest', throwing)),
    { failed: { length: 0 }, errors: [/typo/] });
  t.strictSame(await runCase((t) => t.fail('wrong')), { failed: ['wrong'], errors: [] });
});

for (const { name, test } of MUTATIONS) {
  await t.test(`detected: ${name}`, async (t) => {
    const cases = await findCases(test);
    const errors = [];
    for (const body of cases) {
      const mutant = await withMutation(name, () => runCase(body));
      errors.push(...mutant.errors);
      if (mutant.failed.length === 0) continue;

      const control = controls.get(body) ?? await runCase(body);
      controls.set(body, control);
      t.strictSame(control, { failed: [], errors: [] }, `only the mutant fails: ${mutant.failed[0]}`);
      return;
    }
    t.fail(`no assertion fails in the ${cases.length} cases of ${test.join(': ')}`, { errors });
  });
}
