/**
 * The oracle's rules for a state that programs can use. They continue those of `oracle.ts`.
 *
 * Definitions
 *   exact      a rebuild, the roll-forward of an unused volume, or `recover` after a disaster;
 *              of the newest state, with all targets and the newest kit
 *   put back   a line of the output starts with `PATH: `, and contains "is put back"
 *   sources    the newer of the catalogue, and the dump or the surviving metadata device. The
 *              oracle knows what they show only for the first disaster of a sequence
 *
 * Rules, with the kinds of violation
 *   7. An exact recovery returns a repacked file or its replacement: `neither file survives`. This
 *      ends when the administrator continues with a volume that has neither. It does not apply to
 *      a repack before a rebuilt volume's first catalogue base, which is a documented limit.
 *   8. After an exact recovery, every file can be read: `lost file keeps its name`. A file that
 *      was already unreadable in the dump stays, because another archive agent may have its data.
 *      So does one with which the volume was taken over before the roll-forward. The command must
 *      then name it, and must not exit with 0.
 *   9. After a recovery that reaches a target which the purge has reached, a purged file has no
 *      name, and its bytes are in no inode, also not in the quarantine: `purged file returns`.
 *  10. A file is put back only if its deletion was not yet catalogued when a lost file was written,
 *      it was below the parent of that file's directory, its directory has the same mode, and the
 *      database of a write-ahead log has the same version: `wrongly put back`.
 *  11. The report of an exact `recover` has a `loss` line for each file that is missing or older
 *      than the sources show, and a file that they lack is put back: `difference not reported`.
 */
import { dirname } from 'node:path';
import { isOnDevice, listsPath, namesPath } from './observe.js';
import type { Outcome } from './process.js';
import type { Deletion, Tree } from './versions.js';
import { UNREADABLE, unreadablePaths } from './versions.js';
import type { Change, Volume, World } from './world.js';

/** Records what the catalogue shows after a command that updates it, or may have. */
export function noteCatalogued(world: World, isCertain: boolean): void {
  const { catalogued, versions: { deletions }, volume: { cluster, tree } } = world;
  if (catalogued === null) return;

  world.catalogued = [...isCertain ? [] : catalogued, { seq: cluster.committedSeq, tree }];
  if (!isCertain) return;

  for (const [version, deletion] of deletions) {
    const cataloguedMs = Math.min(deletion.cataloguedMs, world.nowMs);
    deletions.set(version, { ...deletion, cataloguedMs });
  }
}

/** The trees of which the sources show one; none if that is unknown. */
export function shownBy({ catalogued }: World, metadata: Readonly<Volume> | null): Tree[] {
  return (catalogued ?? []).map(({ seq, tree }) =>
    (metadata !== null && metadata.cluster.committedSeq >= seq ? metadata.tree : tree));
}

/** The originals of which the volume has neither the version nor the replacement. */
function missingOriginals({ versions, volume }: World): string[] {
  return [...versions.replacements]
    .filter((pair) => !pair.some((version) => versions.isIn(volume.tree, version)))
    .map(([original]) => original);
}

/** The administrator continues with this volume, without an exact recovery. */
export function noteAccepted(world: World): void {
  const { versions, volume } = world;
  for (const original of missingOriginals(world)) versions.replacements.delete(original);

  for (const version of versions.purged.keys()) {
    const hasName = versions.pathsOf(version).some((path) => volume.tree.has(path));
    if (hasName) versions.purged.delete(version);
  }
}

/** For a command that ends with a takeover. */
export function noteTakenOver({ volume }: World): void {
  volume.unreadableBefore = unreadablePaths(volume.tree);
}

/** Rules 7 and 8. */
export function checkExact(world: World, outcome: Outcome): void {
  for (const original of missingOriginals(world)) world.violate('neither file survives', original);

  for (const [path, version] of world.volume.tree) {
    if (version !== UNREADABLE) continue;

    const isKept = world.volume.unreadableBefore?.includes(path) === true &&
      outcome.status !== 0 && namesPath(outcome, path);
    if (!isKept) world.violate('lost file keeps its name', path);
  }
}

/** Rule 9. */
export function checkPurged(world: World): void {
  const { versions, volume } = world;

  for (const [version, targets] of versions.purged) {
    if (targets.every((name) => world.storage(name).isScrapped)) continue;

    const hasName = versions.pathsOf(version).some((path) => volume.tree.has(path));
    if (hasName || isOnDevice(world, version)) world.violate('purged file returns', version);
  }
}

/** All files have one owner, and all deletions are within an hour of the writes before them. */
function isNearLostFile({ versions, volume }: World, { path, cataloguedMs }: Deletion): boolean {
  return [...versions.written].some(([version, file]) => {
    const top = dirname(dirname(file));
    const isLost = !versions.pathsOf(version)
      .some((each) => versions.isOwn(each, volume.tree.get(each) ?? ''));
    const wasDeleted = versions.deletions.has(version) && versions.archived.has(version);
    const isInTime = (versions.writtenMs.get(version) as number) <= cataloguedMs;

    return isLost && !wasDeleted && isInTime && (top === '.' || path.startsWith(`${top}/`));
  });
}

/** @returns why rule 10 forbids that */
function objectionToPutBack(world: World, path: string, version: string): string | null {
  const { mount, versions, volume } = world;
  const deletion = [...versions.deletions.values()]
    .findLast((each) => versions.isOwn(each.path, version));

  if (deletion === undefined) return 'no user has deleted it';
  if (!isNearLostFile(world, deletion)) return 'no lost file can have replaced it';

  const { mode } = mount.find(dirname(path));
  if (mode !== deletion.directoryMode) return `its directory has mode ${mode.toString(8)}`;

  const database = path.replace(/-wal$/, '');
  const isStale = database !== path && volume.tree.get(database) !== deletion.tree.get(database);
  return isStale ? 'its database has changed' : null;
}

/** Rule 10. The files of a killed recovery are checked when another run has finished it. */
export function checkPutBack(world: World, { lines }: Outcome): void {
  const { volume } = world;
  const paths = lines.flatMap((line) => /^\/?([^:]+): .*is put back/.exec(line)?.[1] ?? []);
  const unchecked = [...new Set([...volume.uncheckedPutBack, ...paths])];
  volume.putBack = [...new Set([...volume.putBack, ...paths])];
  for (const path of paths) world.versions.putBack.add(path);

  const isUnfinished = volume.rebuilding !== null || volume.recovering !== null ||
    volume.hasKilledRollForward === true;
  volume.uncheckedPutBack = isUnfinished ? unchecked : [];
  if (isUnfinished) return;

  for (const path of unchecked) {
    const version = volume.tree.get(path) ?? UNREADABLE;
    if (version === UNREADABLE) continue;

    const objection = objectionToPutBack(world, path, version);
    if (objection !== null) world.violate('wrongly put back', `${path}: ${objection}`);
  }
}

/**
 * Whether rule 10 covers a change that is undone. A roll-forward may also list and repeat what an
 * earlier recovery has done: it put originals back, and removed their replacement.
 */
export function isUndoneByPutBack({ versions, volume }: World, outcome: Outcome, change: Change):
boolean {
  if (change.kind === 'delete' && volume.putBack.includes(change.path)) return true;
  if (!listsPath(outcome, change.path)) return false;
  if (change.kind === 'delete') return versions.putBack.has(change.path);

  return change.kind === 'write' && [...versions.replacements].some(([original, replacement]) =>
    replacement === change.version && versions.putBack.has(versions.written.get(original) ?? ''));
}

function unreported({ versions, volume }: World, shown: Tree, report: readonly string[]): string[] {
  const order = [...versions.written.keys()];
  const lost = report.flatMap((line) => /^loss: \/?([^:]+): /.exec(line)?.[1] ?? []);

  const isCurrent = (path: string, version: string): boolean => {
    const now = volume.tree.get(path) ?? '';
    return versions.isOwn(path, now) && order.indexOf(now) >= order.indexOf(version);
  };

  return [
    ...[...shown].filter(([path, version]) => !isCurrent(path, version) && !lost.includes(path))
      .map(([path, version]) => `${path} lacks ${version}`),
    ...[...volume.tree.keys()].filter((path) => !shown.has(path) && !volume.putBack.includes(path))
      .map((path) => `${path} is back`),
  ];
}

/** Rule 11. */
export function checkReport(world: World, shown: readonly Tree[], report: readonly string[]): void {
  const [fewest = []] = shown.map((tree) => unreported(world, tree, report))
    .sort((a, b) => a.length - b.length);

  for (const text of fewest) world.violate('difference not reported', text);
}
