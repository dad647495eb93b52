/**
 * The oracle. It uses only what a user knows: what was written, the output and exit status of
 * commands, and the objects on the targets. It has no exemptions, but any command may refuse.
 *
 * Definitions
 *   archived     `run --once` exited with 0 and `ls` showed the file as copied; or `restore`
 *                returned the version after any other run of an agent
 *   protected    archived, and no user has replaced or deleted it in a volume that had it. Only
 *                `recover --discard` ends this, for the files that it lists
 *   returns      the file has exactly the version's bytes, after staging if it is offline
 *   recoverable  with all targets, the newest kit and no volume, `rebuild` or `restore` returns the
 *                version: from the newest state, or with `--at` and the time of any catalogue part
 *                on a target. `--allow-gaps` is not used
 *   names        a line of the output starts with `PATH: `. A missing version is also named by the
 *                list of newer files, or by `--at TIME` if `restore` with that time returns it
 *   intact       a file shows the version that its metadata describes
 *
 * Rules, with the kinds of violation
 *   1. A protected version is recoverable, before and after `keep` has passed: `version lost`.
 *   2. `rebuild` and `restore` return or name each protected version: `missing with exit status 0`.
 *      With the newest kit and all targets, status 1 is no excuse: `missing and not named`. A
 *      rebuild with `--at` owes the versions of that time, and one with a kit from which the
 *      administrator has removed a target owes those on the other targets.
 *   3. If `adopt` or `takeover` exits with 0, the volume has each protected version, or the command
 *      names it, or `status` exits with 1: `open tip not reported`. On a volume that was
 *      rebuilt without a target, `takeover` owes the same versions as that rebuild.
 *   4. When `adopt` or `takeover` has run to its end, no user's path has another file's bytes or
 *      garbage, even if it is named: `wrong bytes in the volume`. The same holds for the files that
 *      `rebuild` and `restore` return: `wrong bytes in the archive`.
 *   5. Only a roll-forward replaces or removes an intact file: `intact file replaced`. No command
 *      undoes what a user has changed in this volume: `change undone`, `archived change undone`.
 *      Either is allowed if the command names the path and exits with 1. A deletion may also be
 *      undone under rule 10, or by a roll-forward that lists the file, if an earlier one has
 *      added that version and left its tip open. An archived deletion ends when the administrator
 *      closes its tip in a volume that keeps the file: with a discard, or a late roll-forward.
 *      A dump's unarchived change is owed until a volume without it writes a catalogue part. That
 *      part is the newer state, so a roll-forward may then undo the change if it lists the path.
 *   6. No command destroys the only bytes of a version that no user has replaced or deleted:
 *      `only bytes destroyed`.
 *
 * `usable.ts` has the rules for repacked, purged and lost files.
 */
import type { Recovered } from './observe.js';
import {
  isOnDevice, isOnTarget, listsPath, listsRename, namedTimes, namesPath, partTimes, readVolume,
  restored, treeText,
} from './observe.js';
import type { Outcome } from './process.js';
import * as product from './product.js';
import { checkPutBack, isUndoneByPutBack } from './usable.js';
import type { Tree } from './versions.js';
import { UNREADABLE } from './versions.js';
import type { Change, World } from './world.js';

export const hasEnded = ({ status }: Outcome): boolean => typeof status === 'number';

const warnsOf = (outcome: Outcome, path: string): boolean =>
  outcome.status !== 0 && namesPath(outcome, path);

/** The intact files of the current volume that are not known to be archived. */
function unarchived({ versions, volume }: World): [path: string, version: string][] {
  return [...volume.tree].filter(([path, version]) =>
    versions.isOwn(path, version) && !volume.damaged.has(path) && !versions.archived.has(version));
}

/** Records what is archived after `run --once` has exited with 0. */
export async function noteCopied(world: World): Promise<void> {
  const { versions, volume } = world;
  volume.changes = volume.changes.map((change) => ({ ...change, isArchived: true }));
  if (unarchived(world).length === 0) return;

  const { lines } = await product.listCopied(world.probe());
  for (const [path, version] of unarchived(world)) {
    if (lines.includes(path)) versions.archived.add(version);
  }
}

/** Records what is archived after any other run of an agent. */
export async function noteRestorable(world: World): Promise<void> {
  const { versions, volume } = world;

  // A run can be killed just after the part that has all changes.
  if (world.hasWrittenPart && treeText((await restored(world)).tree) === treeText(volume.tree)) {
    volume.changes = volume.changes.map((change) => ({ ...change, isArchived: true }));
  }

  for (const [, version] of unarchived(world)) {
    if (versions.isIn((await restored(world)).tree, version)) versions.archived.add(version);
  }
}

/** The administrator gives up those archived changes of other volumes that this volume lacks. */
function giveUpChanges(world: World, isGivenUp: (change: Change) => boolean): void {
  for (const name of ['other', 'backup', 'laterDump'] as const) {
    const each = world[name];
    world[name] = each && { ...each, changes: each.changes.filter((change) =>
      change.isArchived !== true || !isGivenUp(change) ||
      isInEffect(world, change, world.volume.tree)) };
  }
}

/**
 * The administrator gives up those versions of the listed files that the volume lacks, and the
 * archived changes of other volumes that it lacks, such as deletions.
 */
export function noteDiscarded(world: World, outcome: Outcome): void {
  const { versions, volume } = world;
  if (![...versions.paths.keys()].some((path) => listsPath(outcome, path))) return;

  giveUpChanges(world, () => true);

  // A damaged file can show a later version, but its metadata does not describe that version.
  const intact = new Map([...volume.tree].filter(([path]) => !volume.damaged.has(path)));

  for (const version of versions.protected) {
    const isListed = versions.pathsOf(version).some((path) => listsPath(outcome, path));
    if (isListed && !versions.isIn(intact, version)) versions.superseded.add(version);
  }
}

/** The versions among `owed` that a recovery has neither returned nor named. */
async function unaccounted(world: World, result: Recovered, owed: readonly string[]):
Promise<string[]> {
  const { versions } = world;
  let missing = owed.filter((version) => !versions.isIn(result.tree, version) &&
    !versions.pathsOf(version).some((path) => namesPath(result, path) || listsPath(result, path)));

  for (const atMs of namedTimes(result)) {
    if (missing.length === 0) break;
    const { tree } = await restored(world, atMs);
    missing = missing.filter((version) => !versions.isIn(tree, version));
  }
  return missing;
}

/** Rule 4. */
function checkBytes(world: World, result: Recovered, kind: string): void {
  for (const [path, version] of result.tree) {
    if (world.versions.isWrong(path, version)) world.violate(kind, `${path} shows ${version}`);
  }
}

/** Rule 1. */
export async function checkRecoverable(world: World, newest: Recovered): Promise<void> {
  const { versions } = world;
  let missing = versions.protected.filter((version) => !versions.isIn(newest.tree, version));

  for (const atMs of [...namedTimes(newest), ...partTimes(world)]) {
    if (missing.length === 0) return;
    const result = await restored(world, atMs);
    checkBytes(world, result, 'wrong bytes in the archive');
    missing = missing.filter((version) => !versions.isIn(result.tree, version));
  }

  if (missing.length > 0) world.violate('version lost', missing.join(', '));
}

/** Rules 2 and 4, for `rebuild` and `restore`. */
export async function checkRecovery(world: World, command: string, result: Recovered,
  owed = world.versions.protected, hasAllTargets = true): Promise<void> {
  if (!hasEnded(result)) return;
  checkBytes(world, result, 'wrong bytes in the archive');
  if (result.status !== 0 && !hasAllTargets) return;

  const missing = await unaccounted(world, result, owed);
  if (missing.length === 0) return;
  world.violate(result.status === 0 ? 'missing with exit status 0' : 'missing and not named',
    `${command} lacks ${missing.join(', ')}`);
}

/** Rules 3 and 4, for `adopt` and `takeover`. Call `checkCommand` first. */
export async function checkAdoption(world: World, outcome: Outcome,
  owed = world.versions.protected): Promise<void> {
  if (!hasEnded(outcome)) return;
  const result = { ...outcome, tree: world.volume.tree };
  checkBytes(world, result, 'wrong bytes in the volume');
  if (outcome.status !== 0) return;

  const missing = await unaccounted(world, result, owed);
  if (missing.length === 0) return;

  const { status } = await product.status(world.probe());
  if (status !== 0) return;
  world.violate('open tip not reported', `the volume lacks ${missing.join(', ')}`);
}

function isInEffect(world: World, change: Change, tree: Tree): boolean {
  if (change.kind === 'chmod') {
    return ((world.mount.lookup(change.path)?.mode ?? 0) & 0o7777) === change.mode;
  }

  // A user may have renamed the file in another volume.
  if (change.kind === 'write') return world.versions.isIn(tree, change.version);

  const isThere = tree.get(change.path) === change.version;
  return change.kind === 'rename' ? isThere : !isThere;
}

/** The current volume has written a catalogue part after the dumps were taken. */
function noteOvertaken(world: World): void {
  for (const name of ['backup', 'laterDump'] as const) {
    const dump = world[name];
    world[name] = dump && { ...dump, changes: dump.changes.map((change) =>
      ({ ...change, isOvertaken: !isInEffect(world, change, world.volume.tree) })) };
  }
}

/** The second half of rule 5. A change that is no longer in effect is forgotten. */
function checkChanges(world: World, outcome: Outcome, mayRollForward: boolean): void {
  const { versions, volume } = world;

  // A killed roll-forward can have removed a renamed file's old name, and not yet made the new one.
  const isPending = ({ kind, path, isArchived }: Change): boolean =>
    volume.hasKilledRollForward === true && kind === 'write' && isArchived === true &&
    !volume.tree.has(path);

  const isAddedAgain = (change: Change): boolean => mayRollForward && change.kind === 'delete' &&
    volume.fromOpenTip?.includes(change.version) === true && listsPath(outcome, change.path);

  const isOutdated = ({ path, isArchived, isOvertaken }: Change): boolean =>
    mayRollForward && isOvertaken === true && isArchived !== true &&
    (listsPath(outcome, path) || listsRename(outcome, path));

  const undone = volume.changes.filter((change) =>
    !isPending(change) && !isInEffect(world, change, volume.tree));
  volume.changes = volume.changes.filter((change) => !undone.includes(change));

  for (const change of undone) {
    const isWritten = change.kind === 'write' || change.kind === 'rename';
    if (isWritten && versions.superseded.has(change.version)) continue;
    if (isUndoneByPutBack(world, outcome, change) || isAddedAgain(change)) continue;
    if (isOutdated(change) || warnsOf(outcome, change.path)) continue;

    world.violate(change.isArchived === true ? 'archived change undone' : 'change undone',
      `${change.kind} ${change.path}`);
  }
}

function noteRolledForward(world: World, outcome: Outcome, before: Tree): void {
  const { versions, volume } = world;
  const added = [...volume.tree.values()].filter((version) => !versions.isIn(before, version));
  const isOpen = !hasEnded(outcome) || namedTimes(outcome).length > 0;

  volume.fromOpenTip = isOpen ? [...volume.fromOpenTip ?? [], ...added] : [];

  const isLate = outcome.lines.some((line) => line.includes('nothing was deleted or renamed'));
  if (isLate && !isOpen) giveUpChanges(world, ({ kind }) => kind === 'delete');
}

/** Rules 5, 6 and 10. It reads the volume again after a command. */
export async function checkCommand(world: World, outcome: Outcome, isRollForward = false):
Promise<void> {
  const { versions, volume } = world;
  const { tree: before, damaged } = volume;
  const after = await readVolume(world);
  world.trace(`  (volume: ${treeText(after)})`);

  // Any `adopt` or `takeover` finishes a roll-forward that was killed.
  const mayRollForward = isRollForward || volume.hasKilledRollForward === true;
  if (isRollForward) volume.hasKilledRollForward = !hasEnded(outcome);

  volume.tree = after;
  volume.damaged = new Map([...damaged].filter(([path]) => after.get(path) === before.get(path)));

  for (const [path, version] of before) {
    const now = after.get(path);
    if (now === version || !versions.isOwn(path, version)) continue;

    const isSuperseded = versions.superseded.has(version);
    const hasExpired = isSuperseded && now === UNREADABLE;
    if (!mayRollForward && !damaged.has(path) && !hasExpired && !warnsOf(outcome, path)) {
      world.violate('intact file replaced', `${path} had ${version}, and now ${now ?? 'nothing'}`);
    }

    const isKept = versions.archived.has(version) || versions.isIn(after, version) ||
      isOnDevice(world, version) || isOnTarget(world, version);
    if (!isSuperseded && !isKept) world.violate('only bytes destroyed', `${version} of ${path}`);
  }

  checkPutBack(world, outcome);
  checkChanges(world, outcome, mayRollForward);
  if (isRollForward) noteRolledForward(world, outcome, before);
  if (world.hasWrittenPart) noteOvertaken(world);
}
