/** The steps of a sequence. Each one acts on the world, and calls the oracle for its result. */
import {
  backupSource, load, moveTo, newestDump, rollBack, switchToOther, takeBackup, takeDump,
} from './devices.js';
import type { Kit } from './kit.js';
import { isCataloguedOn } from './observe.js';
import {
  checkAdoption, checkCommand, checkRecovery, hasEnded, noteCopied, noteDiscarded, noteRestorable,
} from './oracle.js';
import type { Outcome } from './process.js';
import * as product from './product.js';
import type { Request } from './recover.js';
import { beginRecovery, continueRecovery } from './recover.js';
import { SECRET, canRepack, repack } from './repacking.js';
import {
  checkExact, checkPurged, checkReport, noteAccepted, noteCatalogued, noteTakenOver,
} from './usable.js';
import { changeFiles, isIntact, remove } from './users.js';
import type { Rebuilding, Recovering, World } from './world.js';

/** Long enough for the daemon to take its lease and copy files. */
const DAEMON_MS = 20_000;

export interface Step {
  /** By default a step always applies. */
  applies?(world: World): boolean;
  run(world: World): Promise<void> | void;
}

/** For a command that is no recovery, and may update the catalogue. */
async function checkRoutine(world: World, outcome: Outcome, hasCatalogued = false): Promise<void> {
  await checkCommand(world, outcome);
  noteCatalogued(world, hasCatalogued);
  noteAccepted(world);
}

/** For a command that replaces the volume's files with those of the archive. */
function checkUsable(world: World, outcome: Outcome, isExact: boolean): void {
  if (hasEnded(outcome)) checkPurged(world);

  if (!isExact) noteAccepted(world);
  else if (hasEnded(outcome)) checkExact(world, outcome);
}

export async function runAgent(world: World): Promise<void> {
  const outcome = await product.runOnce(world);
  await checkRoutine(world, outcome, outcome.status === 0);

  if (outcome.status === 0) await noteCopied(world);
  else await noteRestorable(world);
}

/** The daemon reports nothing as archived, but it takes a lease, which a kill leaves behind. */
async function runDaemon(world: World): Promise<void> {
  await checkRoutine(world, await product.runDaemon(world, DAEMON_MS));
  await noteRestorable(world);
}

async function beginBase(world: World): Promise<void> {
  await checkRoutine(world, await product.beginBase(world));
  world.volume.hasBase = false;
}

async function purge(world: World): Promise<void> {
  const version = world.volume.tree.get(SECRET) as string;
  remove(world, SECRET);

  const outcome = await product.purge(world, SECRET);
  await checkRoutine(world, outcome, outcome.status === 0);
  await noteRestorable(world);

  const reached = world.kit.targets.filter((name) => !world.storage(name).isScrapped);
  if (hasEnded(outcome)) world.versions.purged.set(version, reached);
}

/** The protected versions, without those that only a target outside the volume's kit has. */
function reachableVersions(world: World): string[] {
  const { editedKit } = world.volume;
  return world.versions.protected.filter((version) =>
    editedKit === null || isCataloguedOn(world, version, editedKit.targets));
}

/** Runs or continues the rebuild that the current volume was made for. */
async function fill(world: World): Promise<void> {
  const { past, volume } = world;
  const { kit, isPast } = volume.rebuilding as Rebuilding;

  const outcome = await product.rebuild(world, kit, isPast ? past.atMs : undefined);
  if (typeof outcome.status === 'number') volume.rebuilding = null;
  await checkCommand(world, outcome);

  const owed = reachableVersions(world).filter((each) => !isPast || past.versions.includes(each));
  const hasAllTargets = kit === world.kit && !world.hasLostTarget;
  await checkRecovery(world, 'rebuild', { ...outcome, tree: volume.tree }, owed, hasAllTargets);
  checkUsable(world, outcome, hasAllTargets && !isPast);
}

async function rebuild(world: World, kit: Kit, isPast = false): Promise<void> {
  moveTo(world, { ...world.newVolume('rebuilt'), rebuilding: { kit, isPast } });
  await fill(world);
}

/** The administrator first removes the lost target from a copy of the kit. */
async function rebuildWithEditedKit(world: World): Promise<void> {
  const targets = world.kit.targets.filter((name) => !world.storage(name).isScrapped);
  const kit = { ...world.kit, targets };
  const rebuilding = { kit, isPast: false };

  moveTo(world, { ...world.newVolume('rebuilt'), editedKit: kit, rebuilding });
  await fill(world);
}

/** While a target is lost, the administrator gives `--allow-gaps`, as the refusal advises. */
async function adopt(world: World, rollForward: boolean, allowGaps = world.hasLostTarget):
Promise<void> {
  const isFirstUse = !world.volume.isUsed && isFinished(world);
  const outcome = await product.adopt(world, { rollForward, allowGaps });
  await checkCommand(world, outcome, rollForward);
  await checkAdoption(world, outcome);

  noteCatalogued(world, false);
  if (rollForward && isFirstUse) checkUsable(world, outcome, !allowGaps);
  else noteAccepted(world);
}

async function takeover(world: World): Promise<void> {
  const outcome = await product.takeover(world, { force: true, allowGaps: world.hasLostTarget });
  await checkRoutine(world, outcome);
  await checkAdoption(world, outcome, reachableVersions(world));
  if (outcome.status !== 'refused') noteTakenOver(world);
}

async function discard(world: World): Promise<void> {
  const outcome = await product.discard(world);
  noteDiscarded(world, outcome);
  await checkRoutine(world, outcome);
}

/** Runs or continues the recovery that the current volume was prepared for. */
async function finishRecovery(world: World): Promise<void> {
  const { past, volume } = world;
  const { shown, journal: { route, answers, at } } = volume.recovering as Recovering;
  const catchesUp = route.volume === 'load' || answers.rollback === 'catch-up';

  const outcome = await continueRecovery(world);
  if (typeof outcome.status === 'number') volume.rebuilding = null;
  await checkCommand(world, outcome, catchesUp);
  await checkAdoption(world, outcome, reachableVersions(world));
  world.status = outcome.status;

  const hasAllTargets = answers.lostTargets.length === 0 && !world.hasLostTarget;
  const isExact = hasAllTargets && at === null;
  noteCatalogued(world, false);

  if (route.situation === 'intact' || answers.rollback === 'keep-state') noteAccepted(world);
  else checkUsable(world, outcome, isExact);
  if (isExact && hasEnded(outcome)) checkReport(world, shown, outcome.report);
  if (hasEnded(outcome)) noteTakenOver(world);

  if (answers.rollback === 'keep-state') return;
  const owed =
    reachableVersions(world).filter((each) => at === null || past.versions.includes(each));
  await checkRecovery(world, 'recover', { ...outcome, tree: volume.tree }, owed, hasAllTargets);
}

function recover(request: Request, applies: Step['applies'] = () => true): Step {
  return {
    applies,
    async run(world) {
      if (await beginRecovery(world, request)) await finishRecovery(world);
    },
  };
}

const hasSource = (world: World): boolean => backupSource(world) !== undefined;
const hasOther = (world: World): boolean => world.other !== null;
const hasOldKit = (world: World): boolean => world.oldKit !== null;
const hasDumpSource = (world: World): boolean =>
  backupSource(world, newestDump(world)) !== undefined;
const isRebuilding = (world: World): boolean => world.volume.rebuilding !== null;
const isRecovering = (world: World): boolean => world.volume.recovering !== null;
const isFinished = (world: World): boolean => !isRebuilding(world) && !isRecovering(world);

/** One of two targets becomes unreachable. */
function lose(name: string): Step {
  return {
    applies: (world) => !world.hasLostTarget && world.kit.targets.length > 1,
    run: (world) => { world.storage(name).isScrapped = true; },
  };
}

export const STEPS: Readonly<Record<string, Step>> = {
  'load': { applies: hasDumpSource, run: (world) => load(world, false) },
  'load-offline': { run: (world) => load(world, true) },
  'rollback-both': { applies: hasSource, run: (world) => rollBack(world, 'both') },
  'rollback-meta': { applies: hasSource, run: (world) => rollBack(world, 'meta') },
  'rollback-data': { applies: hasSource, run: (world) => rollBack(world, 'data') },

  'rebuild': { run: (world) => rebuild(world, world.kit) },
  'rebuild-at': { run: (world) => rebuild(world, world.kit, true) },
  'rebuild-old-kit': { applies: hasOldKit, run: (world) => rebuild(world, world.oldKit as Kit) },
  'rebuild-edited-kit': { applies: (world) => world.hasLostTarget, run: rebuildWithEditedKit },
  'rebuild-again': { applies: isRebuilding, run: fill },

  'recover': recover({ lost: 'none', rollback: 'catch-up' }, (world) => !isRecovering(world)),
  'recover-keep': recover({ lost: 'none', rollback: 'keep-state' }, isFinished),
  'recover-meta': recover({ lost: 'meta', rollback: 'catch-up' }, hasDumpSource),
  'recover-data': recover({ lost: 'data', rollback: 'catch-up' }, isFinished),
  'recover-both': recover({ lost: 'both', rollback: 'catch-up' }),
  'recover-no-dump': recover({ lost: 'both', rollback: 'catch-up', ignoresDump: true }),
  'recover-offline':
    recover({ lost: 'both', rollback: 'catch-up', ignoresDump: true, isOffline: true }),
  'recover-at': recover({ lost: 'both', rollback: 'catch-up', isPast: true }),
  'recover-again': { applies: isRecovering, run: finishRecovery },

  'agent': { run: runAgent },
  'daemon': { run: runDaemon },
  'begin-base': {
    applies: (world) => isFinished(world) && world.volume.hasBase === undefined,
    run: beginBase,
  },
  'change': { applies: isFinished, run: changeFiles },
  // Two steps in one, so that short sequences reach histories with new work.
  'work': {
    applies: isFinished,
    async run(world) {
      await changeFiles(world);
      await runAgent(world);
    },
  },
  'repack': { applies: (world) => isFinished(world) && canRepack(world), run: repack },
  'purge': { applies: (world) => isFinished(world) && isIntact(world, SECRET), run: purge },
  'backup': { applies: isFinished, run: takeBackup },
  'dump': { applies: isFinished, run: takeDump },

  'adopt': { run: (world) => adopt(world, false) },
  'roll-forward': { run: (world) => adopt(world, true) },
  'roll-forward-gaps': { applies: hasOldKit, run: (world) => adopt(world, true, true) },
  'policy': {
    applies: hasOldKit,
    run: async (world) => { await checkCommand(world, await product.storePolicy(world)); },
  },
  'takeover': { run: takeover },
  'discard': { run: discard },

  'switch': { applies: hasOther, run: switchToOther },
  'takeover-other': {
    applies: hasOther,
    async run(world) {
      await switchToOther(world);
      await takeover(world);
    },
  },

  'lose-near': lose('near'),
  'lose-far': lose('far'),
  'regain': { applies: (world) => world.hasLostTarget, run: (world) => { world.regainTargets(); } },
};
