/**
 * After `recover --at` or `--keep-state`, the next recovery returns the chosen state, even if no
 * agent has run in between.
 */
import assert from 'node:assert/strict';
import t from 'tap';
import { readVolume, treeText } from './forks/observe.js';
import type { Request } from './forks/recover.js';
import { beginRecovery, continueRecovery } from './forks/recover.js';
import { startWorld } from './forks/starts.js';
import { STEPS } from './forks/steps.js';
import type { World } from './forks/world.js';

/** @param runs more than 1 repeats the steps, as after a kill in the last one @returns the tree */
async function recover(world: World, request: Request, runs = 1): Promise<string> {
  assert(await beginRecovery(world, request));
  const { recovering } = world.volume;
  assert(recovering !== null);

  for (let nr = 0; nr < runs; nr++) {
    world.volume.recovering = recovering;
    assert.equal(typeof (await continueRecovery(world)).status, 'number');
  }
  return treeText(await readVolume(world));
}

const start = await startWorld('archived');
const rolledBack = start.next();
await STEPS['rollback-both']?.run(rolledBack);

const CHOICES: readonly [option: string, before: World, request: Request][] = [
  ['--at', start, { lost: 'both', rollback: null, isPast: true }],
  ['--keep-state', rolledBack, { lost: 'none', rollback: 'keep-state' }],
];

for (const [option, before, request] of CHOICES) {
  for (const runs of [1, 2]) {
    void t.test(`${option}, runs: ${runs}`, async (t) => {
      const world = before.next();
      const chosen = await recover(world, request, runs);
      t.match(chosen, /db=db\.1/);

      const again = await recover(world.next(), { lost: 'both', rollback: 'keep-state' });
      t.match(again, /db=db\.1/);
      t.notMatch(again, /thesis/);
    });
  }
}
