/**
 * Writes files and directory trees from the targets as new, online files, in their old places or
 * anywhere else.
 *
 * Invariants
 *   - it writes only below its destination, and replaces a file only with `overwrite`
 *   - the new files have no record, so they keep no container alive; the agent copies them again
 *   - it changes neither the targets nor the manager's state, so it also works on a volume that
 *     does not own its archive, and without any volume
 *   - memory for file data is bounded by one batch
 */
import { basename, dirname, join } from 'node:path';
import { decodePath, encodePath, escapePath } from '../../env/os/path_bytes.js';
import { lstat, mkdir, pathOfFd, syncFilesystem } from '../../env/os/tree_calls.js';
import { errnoError } from '../../observe/errors.js';
import { ledgerIn } from '../catalogue/adopt.js';
import type { Chain } from '../catalogue/chain.js';
import { Excerpt } from '../catalogue/index/excerpt.js';
import { isSafeName } from '../catalogue/line.js';
import { readLedger } from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';
import { Directory, isDirectory, unless } from './directory.js';
import type { LedgerSource } from './holdings.js';
import { Holdings } from './holdings.js';
import { moveRestored, restoreInPlace } from './in_place.js';
import type { Listed, ListedLoss } from './listed.js';
import { joinPath, selectListed } from './listed.js';
import { Reader } from './reader.js';
import type { Recovery } from './recovery.js';
import type { Place } from './report.js';
import { Problem, Report, cannot, pathOf } from './report.js';
import type { Path } from './selection.js';
import { Selection } from './selection.js';
import type { Step, Steps } from './steps.js';
import { Levels } from './steps.js';
import { TreeWriter } from './tree_writer.js';
import type { Leaf } from './versions.js';
import { Versions, reportIncomplete } from './versions.js';

const BATCH_BYTES = 128 << 20;
const BATCH_STEPS = 20_000;

export interface Source {
  /** As the user gave it. */
  shown: string;
  names: Path;
  /** How many of the names lead to a directory that exists in the volume. */
  existing: number;
}

export interface RestoreOptions {
  sources: readonly Source[];
  /** The sources are a list: below `to` they keep their paths, and each can fail by itself. */
  isList: boolean;
  /** The report of a repair, instead of sources. It needs the mount, and no `to`. */
  losses?: readonly ListedLoss[] | undefined;
  /** Required without a volume. */
  to: string | undefined;
  overwrite: boolean;
  /** `written` is the number of its newest catalogue part, read before the targets were listed. */
  mount: { volume: Volume; path: string; written: number | null } | null;
}

export interface Restored {
  status: 0 | 1;
  report: Report;
  chain: Chain;
  destination: string;
  /** With `losses`: how many inodes were updated in place, and those that are left as they are. */
  listed?: { updated: number; left: number[] };
}

/** The directory `directory` takes the place of the archived directory `top`. */
interface Destination {
  directory: string;
  top: Path;
  rename?: Buffer;
}

const isRestorable = ({ names }: Source): boolean =>
  names[0]?.toString() !== STATE_DIR && names.every(isSafeName);

export function checkRestorable(source: Source): void {
  if (isRestorable(source)) return;
  throw errnoError('EINVAL', `${escapePath(source.shown)}: not a path that can be restored`);
}

/** The volume also knows the copies that were made after a snapshot. */
export const volumeLedgers = (mount: RestoreOptions['mount']): LedgerSource[] =>
  mount === null ? [] : [(id) => readLedger(mount.volume, id)];

/** The deepest directory that exists and is above all sources. */
function commonAncestor(sources: readonly Source[]): Path {
  let common = sources[0]?.names ?? [];
  for (const { names, existing } of sources) {
    const length = Math.min(existing, Math.max(0, names.length - 1));
    const differs = common.findIndex((name, i) => i >= length || !name.equals(names[i] as Buffer));
    if (differs >= 0) common = common.slice(0, differs);
  }
  return common;
}

async function destinationOf({ sources, isList, to, mount }: RestoreOptions): Promise<Destination> {
  if (to === undefined) {
    const top = commonAncestor(sources);
    return { directory: join(mount?.path ?? '.', ...top.map(decodePath)), top };
  }
  const path = isList ? [] : sources[0]?.names ?? [];
  const top = path.slice(0, -1);
  if (path.length === 0) await unless(mkdir(encodePath(to)), 'EEXIST').catch(cannot('create', to));
  if (path.length === 0 || await isDirectory(to)) return { directory: to, top };
  const rename = encodePath(basename(to));
  if (!isSafeName(rename)) throw errnoError('EINVAL', `${escapePath(to)}: invalid destination`);
  return { directory: dirname(to), top, rename };
}

/** Creates the entries in batches, each after the data of its small files was fetched. */
class Restorer {
  private readonly reader: Reader;
  private readonly writer: TreeWriter;
  /** Whether the directories of the current batch exist. */
  private readonly existing = new Map<Place | null, boolean>();

  constructor(recovery: Recovery, holdings: Holdings, private readonly versions: Versions,
    private readonly top: Directory, isScoutfs: boolean, private readonly overwrite: boolean,
    private readonly report: Report) {
    this.reader = new Reader(recovery, holdings.copiesOf);
    this.writer = new TreeWriter(top, isScoutfs, {
      mode: overwrite ? 'overwrite' : 'restore', report,
      fill: (file, { inode, contents }) => this.reader.fill(file, inode, contents?.record ?? null),
      placed: (place, leaf) => { leaf.report(report, place); },
      progress: () => { recovery.progress.count('names restored', report.done); },
    });
  }

  async run(steps: Steps): Promise<void> {
    const levels = new Levels(this.writer.top, this.writer);
    for await (const { batch, segments } of this.batches(steps)) {
      await this.reader.prefetch(segments);
      for (const { step, leaf } of batch) {
        await levels.follow(step);
        if (levels.current === null) continue;
        if (leaf !== null) await this.writer.leaf(levels.current, leaf);
        else if (step.kind === 'enter' && levels.current.isOurs) {
          reportIncomplete(this.report, step.item.place, step.item.inode);
        }
      }
      await this.writer.drainAll();
    }
  }

  private async *batches(steps: Steps):
  AsyncGenerator<{ batch: { step: Step; leaf: Leaf | null }[]; segments: Segment[] }> {
    let [batch, segments, bytes] = [[] as { step: Step; leaf: Leaf | null }[], [] as Segment[], 0];
    for await (const step of steps) {
      const leaf = step.kind === 'leaf' ? await this.versions.leafOf(step.item) : null;
      const small = leaf?.contents == null ? [] : this.reader.smallSegments(leaf.contents.record);
      // A second run must not fetch or thaw what the first has restored.
      if (small.length > 0 && (this.overwrite || !await this.exists(step.item.place))) {
        segments.push(...small);
        bytes += small.reduce((sum, segment) => sum + segment.length, 0);
      }
      bytes += step.item.inode.xattrs.reduce((sum, { value }) => sum + value.length, 0);
      if (batch.push({ step, leaf }) < BATCH_STEPS && bytes < BATCH_BYTES) continue;
      yield { batch, segments };
      [batch, segments, bytes] = [[], [], 0];
      this.existing.clear();
    }
    yield { batch, segments };
  }

  /** Only a hint: it follows symlinks, and the writer checks again. */
  private async exists(place: Place): Promise<boolean> {
    const { parent } = place;
    if (!this.existing.has(parent)) {
      this.existing.set(parent, parent === null || await this.exists(parent));
    }
    return this.existing.get(parent) === true &&
      lstat(encodePath(`${pathOfFd(this.top.file.fd)}/${pathOf(place)}`))
        .then(() => true, () => false);
  }
}

/** Reports the sources that cannot be restored. @returns the others */
function withoutFailures(o: RestoreOptions, selection: Selection, report: Report): Source[] {
  return o.sources.filter((source) => {
    const problem = isRestorable(source) ? selection.failures.get(source.names)
      : new Problem('failed', 'not a path that can be restored');
    if (problem === undefined) return true;
    if (!o.isList) throw errnoError('ENOENT', `${escapePath(source.shown)}: ${problem.message}`);
    report.problem({ parent: null, name: encodePath(source.shown).toString('latin1') },
      problem.kind, problem.message);
    return false;
  });
}

/** Runs after the files are restored, because a new entry changes the times of its directory. */
async function finishListed(top: Directory, { existing, moves, nameless, left }: Listed,
  report: Report): Promise<NonNullable<Restored['listed']>> {
  for (const { from, to } of moves) await moveRestored(top, from, to, report);
  for (const ino of nameless) {
    report.problem({ parent: null, name: `inode ${ino}` }, 'not_found',
      'neither the report nor the catalogue has its name; choose an earlier time with --at');
  }
  const result = { updated: 0, left: [...left] };
  for (const entry of existing) {
    if (await restoreInPlace(top, entry, report)) result.updated++;
    else result.left.push(entry.inode.ino);
  }
  return result;
}

/** @throws if the catalogue is not usable, or a single path is not in it */
export async function restore(recovery: Recovery, o: RestoreOptions): Promise<Restored> {
  const only = o.isList ? undefined : o.sources[0];
  if (only !== undefined) checkRestorable(only);
  const pathsIn = (some: readonly Source[]): Path[] =>
    some.filter(isRestorable).map(({ names }) => names);
  // An excerpt has only some paths, and losses are looked up by inode number.
  await using excerpt = o.losses !== undefined ? null : await Excerpt.ifFaster(recovery.store,
    { ...recovery.reading, paths: pathsIn(o.sources), withTrees: true, atMs: recovery.atMs });
  recovery.store = excerpt?.store ?? recovery.store;
  await using snapshot = await recovery.load();
  recovery.checkCurrent(snapshot.chain, o.mount?.written);
  await using selection = new Selection(recovery, snapshot);
  const listed = o.losses === undefined || o.mount === null ? undefined
    : await selectListed(snapshot, o.losses, o.mount, o.overwrite);
  const wanted = listed?.paths.map((names) =>
    ({ shown: decodePath(joinPath(names)), names, existing: 0 })) ?? o.sources;
  await selection.select(pathsIn(wanted));
  const report = new Report(recovery.err);
  const sources = withoutFailures({ ...o, sources: wanted }, selection, report);
  const { directory, top: above, rename } = await destinationOf({ ...o, sources });
  await using top = await Directory.open(encodePath(directory)).catch(cannot('open', directory));

  const holdings =
    new Holdings(recovery, [(id) => ledgerIn(snapshot, id), ...volumeLedgers(o.mount)]);
  await using versions = new Versions(recovery, holdings, 'restore');
  await versions.plan(selection.steps(above, rename));
  const isScoutfs = await top.file.stat().then(() => true, () => false);
  await new Restorer(recovery, holdings, versions, top, isScoutfs, o.overwrite, report)
    .run(selection.steps(above, rename));
  const finished = listed && { listed: await finishListed(top, listed, report) };
  await syncFilesystem(top.file.fd);
  await top.file.sync();

  const names = rename === undefined ? only?.names.slice(above.length) ?? [] : [rename];
  return { status: recovery.status(report.problemCount), report, chain: selection.chain,
    destination: join(directory, ...names.map(decodePath)), ...finished };
}
