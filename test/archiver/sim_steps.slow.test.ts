/**
 * One kill at each step of a short simulated run (`sim/runs.ts`). All steps take about 7,000 runs,
 * so each night has another 14th of them. `sim.slow.test.ts` has the sample for CI.
 */
import t from 'tap';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { HELPER_KILLED } from './sim/hosts.js';
import { Tally, everyStep } from './sim/runs.js';

const STRIDE = 14;
const STEPS = { stride: STRIDE, offset: Math.floor(Date.now() / DAY_MS) % STRIDE };
const STEPS_TEXT = `--every-step --stride ${STRIDE} --offset ${STEPS.offset}`;
const OPTIONS = { skip: skipUnlessNightly() };

void t.test('a kill at any step keeps all invariants', OPTIONS, async (t) => {
  const tally = new Tally();
  await everyStep(1, STEPS, tally);
  t.strictSame(tally.failures, [], STEPS_TEXT);
  t.ok(tally.killedAt.size >= 3, 'agent, daemon and target were killed');
});

void t.test('a kill of a helping agent at any step keeps all invariants', OPTIONS, async (t) => {
  const tally = new Tally();
  await everyStep(1, STEPS, tally, true);
  t.strictSame(tally.failures, [], `${STEPS_TEXT} --helping`);
  t.ok((tally.counts[HELPER_KILLED] ?? 0) > tally.runs / 2);
});
