/**
 * The one operation of `restore`, `adopt` and `rebuild`: makes the entries below a directory equal
 * to those of the catalogue at one time. It removes no other entry.
 *
 *   steps.ts --> versions.ts --> tree_writer.ts, compare.ts --> reader.ts, or contents.ts
 *   the names    the version     keep, correct or create        online data, or a released file
 *
 * Files whose data is on tape are created after the walk (`tape_files.ts`).
 *
 * Invariants
 *   - it writes nothing to the targets, and fetches or thaws only what it has to write
 *   - it keeps no state: a second run skips what is equal, and so resumes the first
 *   - no user can write in the transaction whose number a new record has as its `data_seq`
 *   - memory for file data is bounded by one batch
 */
import type { Submounts } from '../../env/os/submounts.js';
import type { InodeLine } from '../catalogue/line.js';
import type { FileRecord, Segment } from '../state/record.js';
import { decodeConflict, recordName } from '../state/record.js';
import type { BatchFiles } from './batch_files.js';
import type { Contents } from './contents.js';
import { fillOffline } from './contents.js';
import { withFormerAccess } from './former_access.js';
import type { Holdings } from './holdings.js';
import type { Pins } from './copy_references.js';
import { PinOwners } from './recovered_pins.js';
import type { Fetched } from './reader.js';
import { Reader } from './reader.js';
import type { Recovery } from './recovery.js';
import type { Place, Report } from './report.js';
import { Problem, namesOf } from './report.js';
import { SpillMap } from '../spill/spill_map.js';
import type { Item, Step, Steps } from './steps.js';
import { Levels } from './steps.js';
import type { Substitutes } from './substitutes.js';
import { SyncProgress } from './sync_progress.js';
import { TapeFiles } from './tape_files.js';
import type { TreeDirectory, TreeFile } from './tree.js';
import { splitPath } from './tree.js';
import type { Level, LinkSource, TreeRules } from './tree_rules.js';
import { FillAgain, isRecovery } from './tree_rules.js';
import { TreeWriter } from './tree_writer.js';
import { OwnerRules } from './user/owner_rules.js';
import type { UserAccess } from './user/user_access.js';
import type { Leaf } from './versions.js';
import { Versions, reportIncomplete } from './versions.js';

const BATCH_BYTES = 128 << 20;
const BATCH_STEPS = 20_000;
const PARALLEL = 8;
/** Files that wait for a commit share it. */
const PARALLEL_PINNED = 64;

export interface SyncOptions extends TreeRules {
  top: TreeDirectory;
  /** The attributes for `top`; by default it keeps its own. */
  topInode?: InodeLine;
  /** Those of the volume, with `isInPlace`. */
  submounts?: Submounts | undefined;
  /** Called twice, for the same steps. @param isPlanned this is the second time */
  steps(isPlanned: boolean): Steps | Iterable<Step>;
  /** The number of names, for the progress bar. */
  total?: number;
  holdings: Holdings;
  report: Report;
  /**
   * How new files get their data:
   * - `online`: it is read from the targets
   * - `offline`: they are released, in a volume that has neither users nor sweeps yet
   * - pins: they are released where that is safe and their rule allows it, and otherwise online
   */
  data: 'online' | 'offline' | Pins;
  /** With pins: every file without a conflict is online. */
  releasesOnlyConflicts?: boolean;
  /** For `offline` data in a replica. */
  batch?: BatchFiles;
  /** Runs when the versions are chosen, before the first change. */
  onPlanned?(): Promise<void>;
  /** Gets each name of a file that is refused, or is created in another version than its line's. */
  onInexact?(item: Item, leaf: Leaf): Promise<void>;
  /** With `isRepair`. */
  substitutes?: Substitutes;
}

interface Batch {
  entries: { step: Step; leaf: Leaf | null }[];
  segments: Segment[];
}

const isInexact = ({ inode, newest, refusal }: Leaf): boolean =>
  refusal !== null || inode !== newest;

const isUnreadable = (e: unknown): boolean => e instanceof Problem && e.kind === 'failed';

/** Only a released file can have both records, whatever its rule. Null if one lacks a copy. */
async function asConflict(pins: Pins, contents: Contents, mark: Buffer): Promise<Contents | null> {
  const { kept: names } = decodeConflict(mark);
  const kept = contents.kept.filter((record) => names.includes(recordName(record)));
  for (const record of [contents.record, ...kept]) if (!await pins.canPin(record)) return null;
  return { ...contents, kept };
}

class TreeSync {
  private readonly reader: Reader;
  private readonly writer: TreeWriter;
  private readonly tape: TapeFiles;
  private readonly readsData: boolean;

  /** @param where of `top`: its device, and with pins its path in the volume */
  constructor(recovery: Recovery, private readonly versions: Versions,
    sources: SpillMap<LinkSource>,
    private readonly where: { isScoutfs: boolean; dev: bigint; ino: bigint; path: Buffer[] },
    private readonly o: SyncOptions, private readonly progress: SyncProgress) {
    this.readsData = o.data !== 'offline' && recovery.effects.staysOffline !== true;
    this.reader = new Reader(recovery, o.holdings,
      (file, bytes) => { progress.wrote(file, bytes); });
    this.writer = new TreeWriter(o.top, where, {
      ...o, sources, parallel: typeof o.data === 'string' ? PARALLEL : PARALLEL_PINNED,
      fill: (file, leaf, place, isRetry) => this.fill(file, leaf, place, isRetry),
      ...this.readsData && recovery.policy.targets.some((spec) => spec.sequential) && {
        deferFile: async (level, leaf, place) => {
          const isDeferred =
            await this.releasable(leaf, place) === null && await this.tape.addFile(level, leaf);
          if (isDeferred) progress.deferred(leaf.newest);
          return isDeferred;
        },
      },
      deferDirectory: (level, inode) => this.tape.addLater({ level, inode }),
      progress: (leaf) => { progress.finished(leaf?.newest); },
    });
    this.tape = new TapeFiles(recovery, { reader: this.reader, writer: this.writer, versions,
      complete: (file, leaf, fetched) => this.fillOnline(file, leaf, fetched) });
  }

  async run(): Promise<void> {
    await using tape = this.tape;
    const { writer, o: { report, substitutes, top, topInode, volume } } = this;
    const levels = new Levels(writer.top, writer);
    const owners = isRecovery(this.o) && volume !== undefined ? new PinOwners(volume) : null;
    await owners?.noteLines(topInode);
    if (topInode !== undefined) await writer.setTopProject(topInode);

    const lines = new WeakMap<Level, InodeLine>(topInode ? [[writer.top, topInode]] : []);
    for await (const { step, leaf } of this.entries()) {
      await owners?.noteLines(step.item.inode, leaf?.inode);
      if (leaf === null) await levels.follow(step);
      else if (isInexact(leaf)) await this.o.onInexact?.(step.item, leaf);
      if (levels.current === null) continue;

      if (leaf !== null) {
        const barriers = substitutes === undefined ? leaf.barriers
          : [...leaf.barriers, ...await substitutes.barriersOf(step.item.path ?? '')];
        const mayBeExposed = isRecovery(this.o) && barriers.length > 0;
        await writer.leaf(levels.current, mayBeExposed
          ? await withFormerAccess({ ...leaf, barriers }, levels.current, lines) : leaf);
      } else if (step.kind === 'enter' && levels.current.isOurs) {
        lines.set(levels.current, step.item.inode);
        reportIncomplete(report, step.item.place, step.item.inode);
      }
    }
    await writer.drainAll();
    await tape.run();
    await top.syncAll();
    await owners?.enterAgain();
    if (topInode === undefined) return;
    reportIncomplete(report, null, topInode);
    await writer.finishDirectory(writer.top, topInode);
  }

  private async *entries(): AsyncGenerator<Batch['entries'][number]> {
    if (!this.readsData) {
      for await (const step of this.o.steps(true)) {
        yield { step, leaf: step.kind === 'leaf' ? await this.versions.leafOf(step.item) : null };
      }
      return;
    }
    for await (const { entries, segments } of this.batches()) {
      await this.reader.prefetch(segments);
      yield* entries;
      await this.writer.drainAll();
    }
  }

  /** Looks ahead, so that the small files of a batch take one request per container. */
  private async *batches(): AsyncGenerator<Batch> {
    let [batch, bytes]: [Batch, number] = [{ entries: [], segments: [] }, 0];
    const existing = new Levels<TreeDirectory>(this.o.top, {
      enter: (parent, { name }) => parent.openDirectory(name).catch(() => null),
      leave: (directory) => directory.file.close(),
    });
    for await (const step of this.o.steps(true)) {
      await existing.follow(step);
      const leaf = step.kind === 'leaf' ? await this.versions.leafOf(step.item) : null;
      const small = leaf === null ? [] : await this.ahead(existing.current, leaf, step.item.place);
      batch.segments.push(...small);
      bytes += small.reduce((sum, segment) => sum + segment.length, 0);
      bytes += step.item.inode.xattrs.reduce((sum, { value }) => sum + value.length, 0);
      if (batch.entries.push({ step, leaf }) < BATCH_STEPS && bytes < BATCH_BYTES) continue;
      yield batch;
      [batch, bytes] = [{ entries: [], segments: [] }, 0];
    }
    yield batch;
  }

  /** The segments to prefetch. Only a hint: the writer decides again. */
  private async ahead(directory: TreeDirectory | null, leaf: Leaf, place: Place):
  Promise<Segment[]> {
    const { isInPlace = false, userUid = leaf.inode.uid } = this.o;
    if (leaf.contents === null || (isInPlace && leaf.inode.uid !== userUid)) return [];
    const small = this.reader.smallSegments(leaf.contents.record);
    if (small.length === 0 || await this.releasable(leaf, place) !== null) return [];
    if ((await this.tape.segmentsOnTape(leaf)).length > 0) return [];
    await using old = await directory?.openEntry(leaf.name).catch(() => null) ?? null;
    if (old === null) return small;
    // A large file is not hashed twice for the sake of its last segment.
    if (small.length < leaf.contents.record.segments.length) return [];
    return await this.writer.wouldReplace(old, leaf).catch(() => false) ? small : [];
  }

  /** What a released file gets in a volume that is in use; null if it has to be online. */
  private async releasable({ inode, contents }: Leaf, place: Place): Promise<Contents | null> {
    const { data: pins } = this.o;
    if (typeof pins === 'string' || contents === null) return null;
    if (contents.conflict !== null) {
      const { keepsConflicts } = this.versions;
      return keepsConflicts ? await asConflict(pins, contents, contents.conflict) : null;
    }
    if (this.o.releasesOnlyConflicts === true) return null;
    if (contents.record.inconsistentMs !== undefined) return null;

    const path = [...this.where.path, ...namesOf(place)].map((name) => name.toString('latin1'));
    const { copies, release } =
      pins.ctx.place({ ...inode, paths: [Buffer.from(path.join('/'), 'latin1')] });
    return copies.length > 0 && release && await pins.canPin(contents.record)
      ? { ...contents, kept: [] } : null;
  }

  private async fillOnline(file: TreeFile, { inode, newest, contents }: Leaf, fetched?: Fetched):
  Promise<void> {
    try {
      await this.reader.fill(file, inode, contents?.record ?? null, fetched);
    } catch (e) {
      if (!isUnreadable(e) || contents === null) throw e;
      if (!await this.fillFromRecopy(file, inode, contents.record)) throw e;
    } finally {
      this.progress.filled(file, newest);
    }
  }

  /** @returns false if no other copy of those bytes is readable either */
  private async fillFromRecopy(file: TreeFile, inode: InodeLine, unreadable: FileRecord):
  Promise<boolean> {
    for (const record of await this.versions.recopiesOf(inode, unreadable)) {
      try {
        await file.truncate(0);
        await this.reader.fill(file, inode, record);
        return true;
      } catch (e) {
        if (!isUnreadable(e)) throw e;
      }
    }
    return false;
  }

  /** @returns whether the file is released */
  private async fill(file: TreeFile, leaf: Leaf, place: Place, isRetry: boolean): Promise<boolean> {
    const [{ data }, { inode, contents }] = [this.o, leaf];
    if (data === 'offline') {
      await fillOffline(file, inode, contents);
      return contents !== null;
    }
    const released = isRetry ? null : await this.releasable(leaf, place);
    if (released === null && contents?.conflict != null && this.versions.keepsConflicts) {
      this.o.report.problem(place, 'failed', 'cannot keep its conflict, because one of the two '
        + 'copies is out of reach; restore the earlier one with --at');
    }
    if (released === null && !this.readsData) {
      await fillOffline(file, inode, contents);
      return contents !== null;
    }

    // Another file system can be mounted below the destination.
    if (data === 'online' || released === null || (await file.inode()).dev !== this.where.dev) {
      await this.fillOnline(file, leaf);
      return false;
    }
    await fillOffline(file, inode, released);
    for (const record of [released.record, ...released.kept]) {
      if (!await data.pin(record)) throw new FillAgain();
    }
    return true;
  }
}

/** Leaves out what a user may not read or replace. */
function forUser(access: UserAccess, o: SyncOptions): SyncOptions {
  const owners = new OwnerRules(access);
  return {
    ...o, userUid: access.user.uid,
    steps: (isPlanned) => access.filter(o.steps(isPlanned), ({ place }) => {
      if (isPlanned) o.report.problem(place, 'denied', 'you may not read it');
    }),
    mayReplace: (old) => owners.mayReplace(old),
    ...o.isInPlace === true && { whyNotInPlace: (...args) => owners.whyNotInPlace(...args) },
  };
}

/** Leaves out the mount points and what they cover, and reports the files among that. */
function withoutSubmounts(submounts: Submounts, o: SyncOptions): SyncOptions {
  return {
    ...o,
    async *steps(isPlanned) {
      for await (const step of o.steps(isPlanned)) {
        const { path, place } = step.item;
        if (!submounts.covers(splitPath(Buffer.from(path ?? '', 'latin1')))) {
          yield step;
        } else if (isPlanned && step.kind === 'leaf') {
          o.report.problem(place, 'exists',
            'another file system is mounted over it; unmount that, or use --to');
        }
      }
    },
  };
}

/** Each entry that cannot be made equal goes to the report. */
export async function syncTree(recovery: Recovery, options: SyncOptions): Promise<void> {
  const allowed = recovery.access === undefined ? options : forUser(recovery.access, options);
  const { submounts } = options;
  const o = submounts?.isEmpty === false ? withoutSubmounts(submounts, allowed) : allowed;
  const { data, holdings, top } = o;
  await using versions =
    new Versions(recovery, holdings, data === 'offline' ? 'rebuild' : 'restore');
  versions.keepsConflicts = isRecovery(o) && data !== 'online';
  const totalBytes = await versions.plan(o.steps(false), o.total);
  const progress = new SyncProgress(recovery.progress, o.report, o.total, totalBytes);
  await o.onPlanned?.();
  const { dev, ino } = await top.file.inode();
  const isScoutfs = await top.file.stat().then(() => true, () => false);
  const path = typeof data === 'string' ? [] : await data.ctx.volume.paths(ino, 1);
  await using sources = new SpillMap<LinkSource>(recovery.spill);
  const volume = typeof data === 'string' ? o.volume : data.ctx.volume;
  const where = { isScoutfs, dev, ino, path };
  await new TreeSync(recovery, versions, sources, where, { ...o, volume }, progress).run();
}
