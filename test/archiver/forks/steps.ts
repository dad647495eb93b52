/** The steps of a sequence. Each one acts on the world, and calls the oracle for its result. */
import { backupSource, load, moveTo, rollBack, switchToOther, takeBackup } from './devices.js';
import { checkAdoption, checkCommand, checkRecovery, noteArchived } from './oracle.js';
import * as product from './product.js';
import { changeFiles } from './users.js';
import type { World } from './world.js';

export interface Step {
  /** By default a step always applies. */
  applies?(world: World): boolean;
  run(world: World): Promise<void> | void;
}

export async function runAgent(world: World): Promise<void> {
  const outcome = await product.runOnce(world);
  await checkCommand(world, outcome);
  await noteArchived(world, outcome);
}

/** Fills the current volume. With `isPast`, it owes only the versions of that time. */
async function fill(world: World, kit: string, isPast: boolean): Promise<void> {
  const { past, versions, volume } = world;
  const outcome = await product.rebuild(world, kit, isPast ? past.atMs : undefined);
  volume.isUnfinished = typeof outcome.status !== 'number';
  await checkCommand(world, outcome);

  const owed = versions.protected.filter((version) => !isPast || past.versions.includes(version));
  await checkRecovery(world, 'rebuild', { ...outcome, tree: volume.tree }, owed);
}

export async function rebuild(world: World, origin = 'rebuild', kit = world.kit): Promise<void> {
  moveTo(world, world.newVolume(origin));
  await fill(world, kit, origin === 'rebuild-at');
}

/** While a target is lost, the administrator gives `--allow-gaps`, as the refusal advises. */
async function adopt(world: World, rollForward: boolean): Promise<void> {
  const outcome = await product.adopt(world, { rollForward, allowGaps: world.hasLostTarget });
  await checkCommand(world, outcome, rollForward);
  await checkAdoption(world, outcome);
}

async function takeover(world: World): Promise<void> {
  const outcome = await product.takeover(world, { force: true, allowGaps: world.hasLostTarget });
  await checkCommand(world, outcome);
  await checkAdoption(world, outcome);
}

const hasSource = (world: World): boolean => backupSource(world) !== undefined;
const hasOther = (world: World): boolean => world.other !== null;
const isFinished = (world: World): boolean => !world.volume.isUnfinished;

function lose(path: string): Step {
  return {
    applies: (world) => !world.hasLostTarget,
    run: (world) => { world.storage(path).isScrapped = true; },
  };
}

export const STEPS: Readonly<Record<string, Step>> = {
  'load': { applies: hasSource, run: (world) => load(world, false) },
  'load-offline': { run: (world) => load(world, true) },
  'rollback-both': { applies: hasSource, run: (world) => rollBack(world, 'both') },
  'rollback-meta': { applies: hasSource, run: (world) => rollBack(world, 'meta') },
  'rollback-data': { applies: hasSource, run: (world) => rollBack(world, 'data') },

  'rebuild': { run: (world) => rebuild(world) },
  'rebuild-at': { run: (world) => rebuild(world, 'rebuild-at') },
  'rebuild-again': {
    applies: (world) => world.volume.isUnfinished,
    run: (world) => fill(world, world.kit, world.volume.origin === 'rebuild-at'),
  },

  'agent': { run: runAgent },
  'change': { applies: isFinished, run: changeFiles },
  // Two steps in one, so that short sequences reach histories with new work.
  'work': {
    applies: isFinished,
    async run(world) {
      await changeFiles(world);
      await runAgent(world);
    },
  },
  'backup': { applies: isFinished, run: takeBackup },

  'adopt': { run: (world) => adopt(world, false) },
  'roll-forward': { run: (world) => adopt(world, true) },
  'takeover': { run: takeover },

  'switch': { applies: hasOther, run: switchToOther },
  'takeover-other': {
    applies: hasOther,
    async run(world) {
      await switchToOther(world);
      await takeover(world);
    },
  },

  'lose-near': lose('/near'),
  'lose-far': lose('/far'),
  'regain': { applies: (world) => world.hasLostTarget, run: (world) => { world.regainTargets(); } },
};
