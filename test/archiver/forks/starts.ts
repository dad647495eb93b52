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
 *
 * The starts `unpacked` and `repacked` have the files of `repacking.ts` instead.
 *
 * A suffix of the name says whether recoveries skip the inode numbers of the lost state:
 *
 *   none       they reuse them, as with upstream's module and earlier releases
 *   +skip      they skip them
 *   +upgrade   they skip them, but the archive is from a release that has not recorded them
 */
import assert from 'node:assert/strict';
import { KEYS } from '../codec_rig.js';
import { takeBackup } from './devices.js';
import type { Kit } from './kit.js';
import * as product from './product.js';
import { OBSOLETE, createDatabase, repack, writeOriginals } from './repacking.js';
import { runAgent } from './steps.js';
import { remove, write } from './users.js';
import { World } from './world.js';

type Action = (world: World) => Promise<void> | void;

const [FIRST_KEY, OFFLINE_KEY, SECOND_KEY] = KEYS.map(({ recipient }) => recipient);

const BOTH: Kit = { targets: ['near', 'far'], keys: '' };
const NEAR: Kit = { targets: ['near'], keys: '' };
const FAR: Kit = { targets: ['far'], keys: '' };
const MOVING: Kit = { ...BOTH, copies: ['far'] };
const ENCRYPTED: Kit = { ...FAR, keys: `, identity: /id, encrypt: [${FIRST_KEY}, ${OFFLINE_KEY}]` };
const REKEYED: Kit = { ...FAR,
  keys: `, identity: /id, encrypt: [${SECOND_KEY}, ${OFFLINE_KEY}], trust: [${FIRST_KEY}]` };

async function createArchive(world: World, kit: Kit): Promise<void> {
  world.kit = kit;
  assert.equal((await product.init(world)).status, 0);
  await product.writeKit(world);
}

async function install(world: World, kit: Kit): Promise<void> {
  await createArchive(world, kit);

  world.mount.mkdir('staff');
  for (const path of ['public', 'draft', 'erased', 'db', 'accounts', 'released']) {
    await write(world, path);
  }
}

function notePast(world: World): void {
  world.past = { atMs: world.nowMs, versions: world.versions.protected };
}

async function workBeforeBackup(world: World): Promise<void> {
  notePast(world);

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
const losing = (name: string): Action => (world) => {
  world.regainTargets();
  world.storage(name).isScrapped = true;
};

const changingPolicy = (kit: Kit): Action => async (world) => {
  world.oldKit ??= world.kit;
  world.kit = kit;
  assert.equal((await product.storePolicy(world)).status, 0);
  await product.writeKit(world);
};

async function forgetNear(world: World): Promise<void> {
  assert.equal((await product.forget(world, 'near')).status, 0);
}

function upToBackup(kit: Kit): Action[] {
  return [(world) => install(world, kit), runAgent, workBeforeBackup, takeBackup];
}

const MOVED = [...upToBackup(NEAR), runAgent, changingPolicy(MOVING), runAgent, forgetNear,
  changingPolicy(FAR), workAfterBackup, runAgent];
const NEW_KEY = [...upToBackup(ENCRYPTED), changingPolicy(REKEYED), workAfterBackup, runAgent];

const UNPACKED: Action[] = [
  (world) => createArchive(world, { ...BOTH, delaysPacks: true }), createDatabase, writeOriginals,
  runAgent, (world) => { remove(world, OBSOLETE); }, runAgent, notePast, takeBackup,
];

const usePolicyFiles: Action = (world) => { world.hasOnlyPolicies = true; };

const STARTS: Readonly<Record<string, readonly Action[]>> = {
  /** The archive is newer than the backup. */
  archived: [...upToBackup(BOTH), workAfterBackup, runAgent],
  /** The backup knows the newest catalogue part, but blocks have been reused since. */
  unarchived: [...upToBackup(BOTH), workAfterBackup],
  /** Only `near` has the three newest parts, and it is unreachable. */
  lagging: [...upToBackup(BOTH), losing('far'), workAfterBackup, runAgent, writing('db'), runAgent,
    writing('db'), runAgent, losing('near')],
  /** After the backup, the archive has moved from `near` to `far`. */
  moved: MOVED,
  /** After the backup, the nodes have got a new key. */
  rekeyed: NEW_KEY,
  /** The same, with policy files. Like the kits of release 0.4.0, they have no revision. */
  'moved-policy': [usePolicyFiles, ...MOVED],
  'rekeyed-policy': [usePolicyFiles, ...NEW_KEY],
  /** The backup and the archive are up to date, and the steps `repack` and `purge` apply. */
  unpacked: UNPACKED,
  /** The catalogue has the deletions of the originals, and their replacements have no copy. */
  repacked: [...UNPACKED, repack, runAgent],
};

const skipInos: Action = (world) => { world.skipsInos = true; };

export const START_NAMES = Object.keys(STARTS);

const VARIANTS = new Map(Object.entries(STARTS).flatMap(([name, actions]) => [
  [name, actions],
  [`${name}+skip`, [skipInos, ...actions]],
  [`${name}+upgrade`, [...actions, skipInos]],
] as const));

export const VARIANT_NAMES = [...VARIANTS.keys()];

const COPY_TO_NEAR = [losing('far'), runAgent, workAfterBackup];

async function catalogueWithoutCopies(world: World): Promise<void> {
  assert.equal((await product.beginBase(world)).status, 0);
}

/** The starts of single tests, which no search uses. */
const SINGLE_STARTS = new Map<string, readonly Action[]>([
  // Only `near` has the records of the backup's newest files, and it is unreachable.
  ['late-records', [...upToBackup(BOTH), ...COPY_TO_NEAR, losing('near')]],
  // The backup is also behind `far`. `near` has a later `accounts`, whose last write has no copy.
  ['late-versions', [...upToBackup(BOTH), writing('memo'), catalogueWithoutCopies,
    ...COPY_TO_NEAR, runAgent, writing('accounts'), losing('near')]],
]);

export async function startWorld(name: string, print?: (line: string) => void): Promise<World> {
  const actions = VARIANTS.get(name) ?? SINGLE_STARTS.get(name);
  if (actions === undefined) throw new Error(`${name} is not one of ${VARIANT_NAMES.join()}`);

  let world = new World(print);
  for (const action of actions) {
    world = world.next();
    await action(world);
    assert.deepEqual(world.violations, []);
  }
  return world;
}
