/**
 * The states from which sequences start. Each has a production volume, and a backup of it that is
 * out of date in another way.
 *
 *   file       at the backup            afterwards
 *   released   archived and released    unchanged
 *   draft      archived                 unchanged; the step `change` renames it
 *   erased     archived                 unchanged; the step `change` deletes it
 *   db         archived                 overwritten in place; `change` does that, too
 *   public     archived                 deleted; `private` gets its block
 *   accounts   changed since its copy   overwritten in place
 *   scratch    never copied             deleted; `thesis` gets its block
 *   notes      never copied             unchanged
 */
import assert from 'node:assert/strict';
import { DAY_MS } from '../../../host/archiver/tuning.js';
import { takeBackup } from './devices.js';
import * as product from './product.js';
import { runAgent } from './steps.js';
import { remove, write } from './users.js';
import { World } from './world.js';

export const KEEP_MS = 2 * DAY_MS;

type Action = (world: World) => Promise<void> | void;

function policyOf(targets: readonly string[]): string {
  return [
    'targets:',
    ...targets.map((name) => `  ${name}: {folder: /${name}}`),
    `rules: [{copies: [${targets.join()}]}]`,
    'after: 0s',
    `keep: ${KEEP_MS}ms`,
  ].join('\n');
}

async function install(world: World): Promise<void> {
  world.kit = policyOf(['near', 'far']);
  assert.equal((await product.init(world)).status, 0);

  world.mount.mkdir('staff');
  for (const path of ['public', 'draft', 'erased', 'db', 'accounts', 'released']) {
    await write(world, path);
  }
}

async function workBeforeBackup(world: World): Promise<void> {
  world.past = { atMs: world.nowMs, versions: world.versions.protected };

  assert.equal((await product.release(world, 'released')).status, 0);
  for (const path of ['accounts', 'scratch', 'notes']) await write(world, path);
}

async function workAfterBackup(world: World): Promise<void> {
  remove(world, 'public');
  await write(world, 'private');

  remove(world, 'scratch');
  await write(world, 'thesis');

  await write(world, 'accounts');
  await write(world, 'db');
}

const writing = (path: string): Action => (world) => write(world, path);

/** Makes this target the only unreachable one. */
const losing = (path: string): Action => (world) => {
  world.regainTargets();
  world.storage(path).isScrapped = true;
};

const UP_TO_BACKUP: readonly Action[] = [install, runAgent, workBeforeBackup, takeBackup];

const STARTS: Readonly<Record<string, readonly Action[]>> = {
  /** The archive is newer than the backup. */
  archived: [...UP_TO_BACKUP, workAfterBackup, runAgent],
  /** The backup knows the newest catalogue part, but blocks have been reused since. */
  unarchived: [...UP_TO_BACKUP, workAfterBackup],
  /** Only `near` has the three newest parts, and it is unreachable. */
  lagging: [...UP_TO_BACKUP, losing('/far'), workAfterBackup, runAgent, writing('db'), runAgent,
    writing('db'), runAgent, losing('/near')],
};

export const START_NAMES = Object.keys(STARTS);

export async function startWorld(name: string, print?: (line: string) => void): Promise<World> {
  const actions = STARTS[name];
  if (actions === undefined) throw new Error(`${name} is not one of ${START_NAMES.join()}`);

  let world = new World(print);
  for (const action of actions) {
    world = world.next();
    await action(world);
    assert.deepEqual(world.violations, []);
  }
  return world;
}
