/**
 * What follows every sequence. All targets return, and the archive is restored. Then `keep` passes
 * while the agents of both volumes run. Finally all volumes are lost, and a new one is rebuilt.
 */
import { HOUR_MS } from '../../../host/archiver/tuning.js';
import { KEEP_MS } from './kit.js';
import { restored } from './observe.js';
import { checkCommand, checkRecoverable, checkRecovery } from './oracle.js';
import * as product from './product.js';
import { runAgent } from './steps.js';
import { checkExact, checkPurged } from './usable.js';
import type { Violation, World } from './world.js';

async function recoverAtOnce(world: World): Promise<void> {
  world.trace('ending: restore with all targets');
  world.regainTargets();

  const newest = await restored(world);
  await checkRecovery(world, 'restore', newest);
  await checkRecoverable(world, newest);
}

/** Only the final recovery checks what these runs do. */
async function runAgents(world: World): Promise<void> {
  world.trace('ending: the agents run');
  const { status } = await product.runOnce(world);

  // The originals expire after `keep`, even if the agent reports that a replacement has no copy.
  if (status !== 0) world.versions.replacements.clear();
  if (world.other === null) return;

  world.switchVolumes();
  await product.runOnce(world);
  world.switchVolumes();
}

async function recoverAtLast(world: World): Promise<void> {
  world.trace('ending: all volumes are lost');
  world.volume = world.newVolume('rebuilt');

  const outcome = await product.rebuild(world, world.kit);
  await checkCommand(world, outcome);
  checkExact(world, outcome);
  checkPurged(world);

  const newest = { ...outcome, tree: world.volume.tree };
  await checkRecovery(world, "rebuild after 'keep'", newest);
  await checkRecoverable(world, newest);
}

/** It does not change `last`. */
export async function runEnding(last: World): Promise<Violation[]> {
  const violations: Violation[] = [];
  let world = last;

  const then = async (action: (next: World) => Promise<void>, waitMs = 0): Promise<void> => {
    world = world.next(waitMs);
    await action(world);
    violations.push(...world.violations);
  };

  await then(recoverAtOnce);
  await then(runAgent);

  // One sweep repacks a container, and a later one deletes the original.
  await then(runAgents, KEEP_MS + HOUR_MS);
  await then(runAgents, KEEP_MS + HOUR_MS);

  await then(recoverAtLast);
  return violations;
}
