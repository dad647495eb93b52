/**
 * `restore`: selects files and directory trees, and a destination for `sync_tree.ts`: their old
 * places, or anywhere else.
 *
 * Invariants
 *   - it writes only below its destination, and replaces a file only with `overwrite`
 *   - new online files have no record, so they keep no container alive; the agent copies them again
 *   - without `released` it changes neither the targets nor the manager's state, so it also works
 *     on a volume that does not own its archive, and without any volume
 *   - the status is 0 only if nothing that was asked for is missing, torn or from another time
 */
import { basename, dirname, join } from 'node:path';
import { decodePath, encodePath, escapePath } from '../../env/os/path_bytes.js';
import type { Submounts } from '../../env/os/submounts.js';
import { errnoError, publicError } from '../../observe/errors.js';
import { inBatches } from '../../util/async.js';
import type { Chain } from '../catalogue/chain.js';
import { ledgerIn } from '../catalogue/ledger_lines.js';
import { isSafeName } from '../catalogue/line.js';
import type { ListedPart } from '../catalogue/part_store.js';
import { atText } from '../catalogue/part_text.js';
import type { RemovedTree } from '../catalogue/removal.js';
import { readLedger } from '../state/ledger.js';
import { storedPieces } from '../state/piece_hashes.js';
import type { Context } from '../store/context.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';
import { realFileSystem, unless } from './directory.js';
import type { LedgerSource } from './holdings.js';
import { Holdings } from './holdings.js';
import { moveRestored, restoreInPlace } from './in_place.js';
import { encodeNames } from './item_text.js';
import { RestoredPairs } from './journal_pairs.js';
import { purgesAfter } from './later_purges.js';
import type { Listed, ListedLoss } from './listed.js';
import { selectListed, sortLosses } from './listed.js';
import { MergedSteps, SourceList } from './long_list.js';
import { OmittedFiles } from './omitted_files.js';
import { Pins } from './copy_references.js';
import type { Recovery } from './recovery.js';
import { Problem, Report, cannot, placeOf } from './report.js';
import type { Path, Source } from './selection.js';
import { Selection } from './selection.js';
import type { Steps } from './steps.js';
import { Substitutes } from './substitutes.js';
import { syncTree } from './sync_tree.js';
import type { TreeDirectory, TreeFileSystem } from './tree.js';
import { hasUnfinishedMode, joinPath, looksUnfinished } from './tree.js';

export type { Source };

const BATCH_PATHS = 20_000;

export interface RestoreOptions {
  /** A `SourceList` needs `isList`. */
  sources: readonly Source[] | SourceList;
  /** How many paths are selected in memory at a time. */
  batchPaths?: number;
  /** The sources are a list: below `to` they keep their paths, and each can fail by itself. */
  isList: boolean;
  /** The report of a repair, instead of sources. It needs the mount, and no `to`. */
  losses?: Iterable<ListedLoss> | AsyncIterable<ListedLoss> | undefined;
  /** Required without a volume. */
  to: string | undefined;
  overwrite: boolean;
  /** The context of the mount, to create files as released. */
  released?: Context | undefined;
  /** With `released`: only files with a conflict are, because only they need that. */
  releasesOnlyConflicts?: boolean;
  /** Has `to` and the mount's path; by default the real one. */
  fileSystem?: TreeFileSystem;
  /** For a bind mount: the directory of the volume at the mount's path. It has all sources. */
  subtree?: Path;
  /** `written` is the number of its newest catalogue part, read before the targets were listed. */
  mount: { volume: Volume; path: string; written: number | null; submounts?: Submounts } | null;
}

export interface Restored {
  /** 4: done, with the exceptions that it has named. */
  status: 0 | 1 | 4;
  report: Report;
  chain: Chain;
  destination: string;
  /** The deleted directories among the sources. */
  removed: ({ path: string; leftOut: RemovedTree['leftOut'] | null } &
    Pick<RemovedTree, 'before'>)[];
  /** See `Selection`. */
  omitsDeleted: boolean;
  /** With `losses`: how many inodes were updated in place, and those that are left as they are. */
  listed?: { updated: number; left: number[] };
}

/** The directory `directory` takes the place of the archived directory `top`. */
interface Destination {
  directory: string;
  top: Path;
  rename?: Buffer;
}

const isRestorable = ({ names, literal }: Source): boolean =>
  names[0]?.toString() !== STATE_DIR && [...names, ...literal ?? []].every(isSafeName);

export function checkRestorable(source: Source): void {
  if (isRestorable(source)) return;
  throw publicError('EINVAL', `${escapePath(source.shown)}: not a path that can be restored`);
}

/** The volume also knows the copies that were made after a snapshot. */
export const volumeLedgers = (mount: RestoreOptions['mount']): LedgerSource[] =>
  mount === null ? [] : [(id) => readLedger(mount.volume, id)];

/** The deepest directory that exists and is above all sources, and is `start` or above it. */
function commonAncestor(sources: readonly Source[], start = sources[0]?.names ?? []): Path {
  let common = start;
  for (const { names, existing } of sources) {
    const length = Math.min(existing, Math.max(0, names.length - 1));
    const differs = common.findIndex((name, i) => i >= length || !name.equals(names[i] as Buffer));
    if (differs >= 0) common = common.slice(0, differs);
  }
  return common;
}

/** Whether an interrupted run has left `to` in place of the selected entry of `top`. */
async function isResumed(fs: TreeFileSystem, to: string, selection: Selection, top: Path):
Promise<boolean> {
  const [name, first] = [encodePath(basename(to)), await selection.steps(top).next()];
  if (first.done === true || first.value.kind !== 'enter' || !isSafeName(name)) return false;
  await using parent = await unless(fs.open(dirname(to)), 'EACCES');
  await using entry = parent && await parent.openEntry(name);
  const stat = await entry?.inode();
  return stat !== undefined && hasUnfinishedMode(Number(stat.mode)) &&
    [parent?.creatorUid, first.value.item.inode.uid].includes(Number(stat.uid));
}

const onlySource = ({ sources, isList }: RestoreOptions): Source | undefined =>
  (isList || sources instanceof SourceList ? undefined : sources[0]);

/** @param common the result of `commonAncestor` */
async function destinationOf(o: RestoreOptions, fs: TreeFileSystem, selection: Selection,
  common: Path): Promise<Destination> {
  const { to, mount, subtree = [] } = o;
  if (to === undefined) {
    const directory = join(mount?.path ?? '.', ...common.slice(subtree.length).map(decodePath));
    if (common.length >= subtree.length) return { directory, top: common };
    // The parent of a bind mount is out of reach, so only its entries are restored.
    if (selection.canStartAt(subtree)) return { directory, top: subtree };
    throw publicError('EBUSY', `${escapePath(directory)} is a mount point and cannot be replaced; `
      + 'choose another time with --at, or another destination with --to');
  }
  const path = onlySource(o)?.names ?? [];
  const top = path.slice(0, -1);
  if (path.length === 0) await unless(fs.mkdir(to), 'EEXIST').catch(cannot('create', to));
  const isDirectory = await fs.isDirectory(to).catch(cannot('access', to));
  if (path.length === 0 || (isDirectory && !await isResumed(fs, to, selection, top))) {
    return { directory: to, top };
  }
  if (to.endsWith('/') && !selection.hasTrees) {
    throw publicError('ENOTDIR',
      `${escapePath(to)} is not a directory; create it, or omit the slash to name the new file`);
  }
  const rename = encodePath(basename(to));
  if (!isSafeName(rename)) throw publicError('EINVAL', `${escapePath(to)}: invalid destination`);
  return { directory: dirname(to), top, rename };
}

/** Whether the volume lacks a directory, or has only what an interrupted run has restored of it. */
async function isDeleted({ access }: Recovery, { losses, mount }: RestoreOptions, path: Path,
  ino: number): Promise<boolean> {
  if (mount === null || losses !== undefined) return false;
  if (mount.submounts?.covers(path) === true) return false;
  if (access !== undefined) {
    const current = await access.current.at(path);
    return current === null || (current.ino !== ino && looksUnfinished(current));
  }
  await using inode = await unless(mount.volume.openPath(joinPath(path)),
    'ENOTDIR', 'ELOOP', 'ENAMETOOLONG', 'EXDEV');
  return inode === null || (Number(inode.ino) !== ino && looksUnfinished(inode.posix));
}

/** Whether the entries get their archived paths. A user's `--to` can name those too. */
async function isOriginalPlace({ access }: Recovery, o: RestoreOptions,
  { top, rename }: Destination, directory: TreeDirectory): Promise<boolean> {
  if (o.to === undefined) return true;
  if (access === undefined) return false;
  if (rename !== undefined && onlySource(o)?.names.at(-1)?.equals(rename) !== true) return false;

  const original = await access.current.at(top);
  const { dev, ino } = await directory.file.inode();
  return original?.dev === dev && original.ino === Number(ino);
}

/** @throws EXDEV if released files are wanted outside the volume */
async function dataFor(recovery: Recovery, o: RestoreOptions, fs: TreeFileSystem,
  top: TreeDirectory): Promise<'online' | Pins> {
  const { released, mount } = o;
  if (released === undefined) return 'online';
  await using root = mount && await fs.open(mount.path);
  if ((await root?.file.inode())?.dev !== (await top.file.inode()).dev) {
    throw errnoError('EXDEV', 'the destination is outside the mount, where no file can be '
      + 'released; omit --released, or choose another --to');
  }
  const { owned, reason } = await released.catalogue.ownership();
  if (owned) return new Pins(released);
  if (o.releasesOnlyConflicts === true) return 'online';

  recovery.warn(`writing the data, because only the archive's owner can keep copies: ${reason}`);
  return 'online';
}

/** Reports the sources that cannot be restored. @returns the others */
function withoutFailures(o: RestoreOptions, sources: readonly Source[], selection: Selection,
  report: Report): Source[] {
  return sources.filter((source) => {
    const problem = isRestorable(source) ? selection.failures.get(source.names)
      : new Problem('failed', 'not a path that can be restored');
    if (problem === undefined) return true;
    if (!o.isList) throw publicError('ENOENT', `${escapePath(source.shown)}: ${problem.message}`);
    report.problem({ parent: null, name: encodePath(source.shown).toString('latin1') },
      problem.kind, problem.message);
    return false;
  });
}

const wantsNewest = ({ atMs }: Recovery, { losses }: RestoreOptions): boolean =>
  atMs === undefined && losses === undefined;

/** @param merged gets the steps, if there are several batches */
async function selectAll(recovery: Recovery, o: RestoreOptions, selection: Selection,
  merged: MergedSteps | null, report: Report):
Promise<Pick<Restored, 'removed'> & { common: Path }> {
  const removed: Restored['removed'] = [];
  let [common, done]: [Path | undefined, number] = [undefined, 0];
  await using sorted =
    merged === null || o.sources instanceof SourceList ? null : new SourceList(recovery.spill);
  if (sorted !== null) for await (const source of o.sources) await sorted.add(source);
  for await (const batch of inBatches(sorted ?? o.sources, o.batchPaths ?? BATCH_PATHS)) {
    if (merged !== null) selection.startBatch();
    const wanted = await selection.withoutAmbiguous(batch.filter(isRestorable));
    await selection.select(wanted.map(({ names }) => names),
      (path, ino) => isDeleted(recovery, o, path, ino));
    let fullerParts = new Map<Path, ListedPart>();
    if (wantsNewest(recovery, o)) {
      await recovery.withoutThaws(() => selection.completePartialRestores());
      fullerParts = await new OmittedFiles(recovery, selection).inEarlierDirectories();
    }
    const sources = withoutFailures(o, batch, selection, report);
    if (sources.length > 0) common = commonAncestor(sources, common);
    for (const { shown, names } of sources) {
      const omission = selection.omissions.get(names);
      if (omission !== undefined) {
        report.problem(placeOf([encodePath(shown)]), omission.kind, omission.message);
      }
      const fuller = fullerParts.get(names);
      if (fuller !== undefined) {
        // It needs no second exception.
        selection.existing.delete(names);
        report.exception(placeOf([encodePath(shown)]), 'omitted', 'a directory that was deleted '
          + `at this path has files that this one lacks; use --at ${atText(fuller)} for those`);
      }

      const tree = selection.removed.get(names);
      if (tree === undefined) continue;
      // The counts include names that are hidden from a user.
      const leftOut = recovery.access === undefined ? tree.leftOut : null;
      removed.push({ path: shown, before: tree.before, leftOut });
    }
    await merged?.add(selection.steps([]));
    recovery.progress.update('selecting', done += batch.length, o.sources.length, 'paths');
  }
  await merged?.merge();
  return { removed, common: common ?? [] };
}

/** Runs after the files are restored, because it depends on whether there were any. */
async function reportEmptied(recovery: Recovery, o: RestoreOptions, selection: Selection,
  isInPlace: boolean, report: Report): Promise<void> {
  const { files, other, hard_links: hardLinks, corrected } = report.counts;
  // Elsewhere, an unchanged file is one that an earlier run has returned.
  const resumed = isInPlace ? 0 : report.unchangedLeaves;
  const omitted = new OmittedFiles(recovery, selection);
  const parts = await omitted.inEmptiedDirectories(selection.existing, {
    hasReturnedFiles: files + other + hardLinks + corrected + resumed + report.problemCount > 0,
    isBack: async (path, ino) => isInPlace && !await isDeleted(recovery, o, path, ino),
  });

  const byPath = new Map([...parts].map(([path, part]) => [encodeNames(path), part]));
  for await (const { shown, names } of byPath.size === 0 ? [] : o.sources) {
    const part = byPath.get(encodeNames(names));
    if (part === undefined) continue;
    report.exception(placeOf([encodePath(shown)]), 'omitted', 'the files that were deleted from '
      + `this directory are not restored; repeat the command with --at ${atText(part)} for those`);
  }
}

/** Runs after the files are restored, because a new entry changes the times of its directory. */
async function finishListed(volume: Volume, top: TreeDirectory,
  { existing, moves, nameless, left }: Listed,
  report: Report): Promise<NonNullable<Restored['listed']>> {
  for await (const { from, to } of moves) await moveRestored(top, from, to, report);
  for (const ino of nameless) {
    report.problem({ parent: null, name: `inode ${ino}` }, 'not_found',
      'neither the report nor the catalogue has its name; choose an earlier time with --at');
  }
  const result = { updated: 0, left };
  for await (const entry of existing) {
    if (await restoreInPlace(volume, top, entry, report)) result.updated++;
    else result.left.push(entry.inode.ino);
  }
  return result;
}

function statusOf({ doubts, atMs }: Recovery, report: Report, chain: Chain): Restored['status'] {
  if (doubts.status(report.problemCount) !== 0) return 1;

  // Without a time, the user asks for the last archived version, even if it is an older one.
  const missesTime = atMs !== undefined && (report.olderCount > 0 || chain.isApproximate === true);
  return missesTime || report.inconsistentCount > 0 || report.exceptionCount > 0 ? 4 : 0;
}

/** @throws if the catalogue is not usable, or a single path is not in it */
export async function restore(recovery: Recovery, o: RestoreOptions): Promise<Restored> {
  const only = onlySource(o);
  if (only !== undefined) checkRestorable(only);
  const losses = o.losses && await sortLosses(recovery, o.losses);
  const paths = { async *[Symbol.asyncIterator]() {
    for await (const source of o.sources) {
      if (isRestorable(source)) yield* [source.names, ...source.literal ? [source.literal] : []];
    }
  } };
  // An excerpt has only some paths, and losses are looked up by inode number.
  if (losses === undefined) await recovery.narrow({ paths, withTrees: true, atMs: recovery.atMs });
  await using snapshot = await recovery.load();
  recovery.doubts.checkCurrent(snapshot.chain, o.mount?.written);
  // A user can do nothing about a fork.
  if (recovery.access === undefined && recovery.atMs === undefined) {
    await recovery.doubts.checkTips(snapshot.chain);
  }
  const substitutes = new Substitutes(recovery);
  await using selection = new Selection(recovery, snapshot, o.overwrite,
    losses && ((path, state) => substitutes.noteSelected(path, state)));
  await using lost = new SourceList(recovery.spill);
  const { fileSystem: fs = realFileSystem } = o;
  const listed = losses === undefined || o.mount === null ? undefined : await selectListed(
    recovery, snapshot, losses,
    { ...o.mount, fs, overwrite: o.overwrite, sources: lost, substitutes });
  const sources = listed === undefined ? o.sources : lost;
  await using merged =
    sources.length > (o.batchPaths ?? BATCH_PATHS) ? new MergedSteps(recovery) : null;
  const report = new Report(recovery);
  const { removed, common } =
    await selectAll(recovery, { ...o, sources }, selection, merged, report);
  if (!selection.hasTrees && listed === undefined) recovery.doubts.dismiss('partial');
  const destination = await destinationOf(o, fs, selection, common);
  const { directory, top: above, rename } = destination;
  await using top = await fs.open(directory).catch(cannot('open', directory));
  const isInPlace = await isOriginalPlace(recovery, o, destination, top);

  const purges = o.mount === null ? [purgesAfter(recovery, snapshot.chain.head)] : [];
  const holdings =
    new Holdings(recovery, [...purges, (id) => ledgerIn(snapshot, id), ...volumeLedgers(o.mount)]);
  const volume = o.mount?.volume;
  const { tuning } = recovery;
  const pairs = new RestoredPairs(recovery, snapshot.chain.head.timeMs);
  await syncTree(recovery, {
    top, volume, holdings, report, isInPlace, submounts: isInPlace ? o.mount?.submounts : undefined,
    steps: () => joined(listed?.renamed.steps(),
      selection.links.apply(merged?.steps(above) ?? selection.steps(above, rename))),
    data: await dataFor(recovery, o, fs, top), isRepair: listed !== undefined && isInPlace,
    releasesOnlyConflicts: o.releasesOnlyConflicts === true,
    overwrite: o.overwrite && listed !== undefined ? 'always' : o.overwrite,
    ...listed && { substitutes },
    onOtherState: (leaf, place, oldMtime) => pairs.add(leaf, place, oldMtime),
    ...volume && { piecesOf: (segment) => storedPieces({ volume, tuning }, segment) },
    // Without a time, the user asks for the last archived version.
    revertsUncopied: o.overwrite && recovery.atMs === undefined,
    // Once it is finished and catalogued, a directory hides the deleted one from the next run.
    awaitsThaw: o.to === undefined && removed.length > 0,
  });
  if (wantsNewest(recovery, o) && merged === null) {
    await reportEmptied(recovery, o, selection, isInPlace, report);
  }
  if (listed === undefined) recovery.doubts.dismissUnrelatedLines();
  // `recover` collects the losses, and its next step moves such journals to the quarantine.
  if (recovery.effects.loss === undefined) await pairs.report(top, report);
  const finished = listed && volume && { listed: await finishListed(volume, top, listed, report) };
  if (finished !== undefined) await top.syncAll();

  const names = rename === undefined ? only?.names.slice(above.length) ?? [] : [rename];
  return { status: statusOf(recovery, report, snapshot.chain), report, chain: selection.chain,
    destination: join(directory, ...names.map(decodePath)), removed,
    omitsDeleted: selection.omitsDeleted, ...finished };
}

async function* joined(first: Steps | undefined, second: Steps): Steps {
  if (first !== undefined) yield* first;
  yield* second;
}
