/**
 * Keeps, corrects, creates or replaces each entry for `sync_tree.ts`.
 *
 * Invariants
 *   - a regular file gets its name only after its contents and POSIX attributes are complete
 *   - an existing entry is replaced only with `overwrite`, atomically, and never a directory
 *   - an entry with the wanted contents stays; with `overwrite` it gets the wanted attributes
 *   - a directory is private until its entries are complete, and gets its attributes last
 *   - a destination without hard links gets a copy for each name; what it cannot store is reported
 *   - a second run continues an interrupted one: it recognizes what the first has created
 *   - one failing entry is reported and does not stop the others; a full or lost destination does
 */
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { Gate } from '../../util/async.js';
import type { InodeLine } from '../catalogue/line.js';
import { currentRecord } from '../catalogue/records.js';
import type { Entry } from '../catalogue/snapshot.js';
import { typeOf } from '../volume/file_type.js';
import type { Attempt } from './attributes.js';
import {
  clearRetention, extraXattrs, hasAttributes, hasOwnerOf, hasPermissionsOf, removeAcls,
  restoredXattrs, seal, setPosixAttributes, setProject,
} from './attributes.js';
import type { BatchFiles } from './batch_files.js';
import { ExistingFile, hasType } from './compare.js';
import { unless } from './directory.js';
import type { Holdings } from './holdings.js';
import type { Place, Report } from './report.js';
import { Problem, namesOf, pathOf, placeOf, reasonOf } from './report.js';
import type { SpillMap } from '../spill/spill_map.js';
import type { DirectoryCreator, Item } from './steps.js';
import type { TreeDirectory, TreeFile, TreeStat } from './tree.js';
import { LINK_UNSUPPORTED, hasUnfinishedMode, inParent, temporaryName } from './tree.js';
import type { Leaf } from './versions.js';

const FATAL = new Set(['ENOSPC', 'EROFS', 'ENOTCONN', 'ECONNABORTED']);
/** All files of a user's restore count towards that user's quota. */
const FATAL_FOR_USER = new Set([...FATAL, 'EDQUOT']);
/** Directories that stay open for their last entries while the walk continues. */
const LEAVING_MAX = 64;

/** What happens to the entries that exist. */
export interface TreeRules {
  /** `always` also replaces equal files, whose blocks or metadata are in doubt. */
  overwrite: boolean | 'always';
  /** A file in a version without a copy is replaced even if the catalogue has that very version. */
  revertsUncopied?: boolean;
  /** The tree stands for the archived one: it gets ctime and crtime, and existing entries too. */
  isReplica?: boolean;
  /** The new directories above a cold file stay unfinished, as after an interruption. */
  awaitsThaw?: boolean;
  /** The entries get their archived paths in the volume. */
  isInPlace?: boolean;
  /** The caller, unless that is root. It owns all new entries, and can correct only its own. */
  userUid?: number;
  /** Runs before an entry is replaced. @returns false to leave it @throws Problem */
  mayReplace?(old: TreeFile, leaf: Leaf, place: Place): Promise<boolean>;
  /** Whether an entry counts as different, whatever its contents. */
  isOutdated?(old: TreeFile, leaf: Leaf): Promise<boolean>;
  /**
   * Why a user must not create, replace or correct an entry at its archived path.
   * @param isKept `old` only gets the attributes
   */
  whyNotInPlace?(inode: InodeLine, parent: TreeDirectory, old: TreeFile | null, isKept: boolean):
  Promise<Problem | null>;
}

interface TreeOptions extends TreeRules {
  report: Report;
  holdings: Holdings;
  /** How many entries may use single calls at a time. */
  parallel: number;
  batch?: BatchFiles;
  /** By `Leaf.id`. */
  sources: SpillMap<LinkSource>;
  /**
   * Gives an empty, unnamed file its contents.
   * @returns whether it is released @throws Problem; FillAgain
   */
  fill: (file: TreeFile, leaf: Leaf, place: Place, isRetry: boolean) => Promise<boolean>;
  progress(leaf?: Leaf): void;
  /** Takes over a file that has to be written. @returns whether `createDeferred` will follow */
  deferFile?(level: ClosedLevel, leaf: Leaf, place: Place): Promise<boolean>;
  /** Takes over a directory above such a file, for `finishDeferred`. */
  deferDirectory(level: ClosedLevel, inode: InodeLine): Promise<void>;
}

type Fill = TreeOptions['fill'];

/** Discards the file, and asks for one more call of `fill` with a new one. */
export class FillAgain extends Error {}

/** A further name of an inode needs a copy of its own. */
class CannotLink extends Error {}

/**
 * - `attributes`: only those differ
 * - `newest`: it has the contents of the catalogue's line, which the targets cannot deliver
 */
type Likeness = 'equal' | 'attributes' | 'newest' | 'different';

/** A directory whose entries are being created. */
export interface Level {
  directory: TreeDirectory;
  /** Null on another file system than that of the top. */
  ino: bigint | null;
  place: Place | null;
  /** It gets the attributes of its line when its entries are complete. */
  isOurs: boolean;
  /**
   * It is new, but lacks the mode or owner that it was created with, as on exFAT. Another user may
   * also have replaced it, so it gets only its times.
   */
  isModeless: boolean;
  /** It existed, so new entries may inherit an ACL. */
  existed: boolean;
  /** What new entries inherit; null if unknown. */
  project: bigint | null;
  parent: Level | null;
  /** The entries in progress, including directories that the walk has left. */
  pending: Set<Promise<void>>;
  /** Device and inode number. */
  identity: string;
  /** A file below it is created after the walk. */
  hasDeferred?: true;
  /** Replaces that of the options. */
  fill?: Fill | undefined;
}

/** What is needed to open a level again. */
export interface ClosedLevel
  extends Pick<Level, 'identity' | 'isOurs' | 'isModeless' | 'existed' | 'project'> {
  names: Buffer[];
}

const closed = ({ identity, isOurs, isModeless, existed, project, place }: Level): ClosedLevel =>
  ({ identity, isOurs, isModeless, existed, project, names: namesOf(place) });

/** The first name of an inode that has several. */
export interface LinkSource {
  /** With one character per byte. */
  names: string[];
  ino: string;
  /** See `Likeness`. */
  isNewest: boolean;
}

export function rethrowIfFatal(e: unknown, fatal = FATAL): void {
  const { code, errno, data } = asScoutfsError(e);
  if (code === 'ASSERT' || fatal.has(errno)) {
    throw new ScoutfsError(code, errno,
      { message: `${reasonOf(e)}; run the same command again to continue`, cause: e, data });
  }
}

export class TreeWriter implements DirectoryCreator<Level> {
  readonly top: Level;
  private readonly running = new Set<Promise<void>>();
  private readonly leaving = new Map<Level, Promise<void>>();
  private readonly singles: Gate;
  /** Wakes the walk when a task ends. */
  private onEnded: (() => void) | null = null;
  private readonly isScoutfs: boolean;
  private readonly dev: bigint;
  /** The paths of the directories above cold files, with `awaitsThaw`. */
  private readonly thawing = new Set<string>();
  private isWalking = true;
  private fatal: { error: unknown } | null = null;

  constructor(directory: TreeDirectory, where: { isScoutfs: boolean; dev: bigint; ino: bigint },
    private readonly o: TreeOptions) {
    ({ isScoutfs: this.isScoutfs, dev: this.dev } = where);
    this.singles = new Gate(o.parallel);
    this.top = { directory, ino: where.ino, place: null, isOurs: o.isReplica === true,
      isModeless: false, existed: true, project: null, parent: null, pending: new Set(),
      identity: '' };
  }

  /** Symlinks inherit the project id of their directory, so it comes first. */
  async setTopProject(root: InodeLine): Promise<void> {
    await setProject(this.top.directory.file, root, null, this.attempt(null));
  }

  async enter(parent: Level, { name, inode, role }: Entry & Pick<Item, 'role'>):
  Promise<Level | null> {
    this.throwIfFatal();
    const place = { parent: parent.place, name: name.toString('latin1') };
    // A walk can enter a directory again, as it does lost+found.
    for (const [level, task] of this.leaving) {
      if (level.parent === parent && level.place?.name === place.name) await task;
    }
    let directory: TreeDirectory | null = null;
    try {
      const existed = role === 'existing' || !await this.makeDirectory(parent, name, inode);
      directory = await unless(parent.directory.openDirectory(name), 'ENOTDIR', 'ELOOP');
      if (directory === null) {
        throw new Problem('exists', 'exists and is not a directory; its contents were left out');
      }
      const { dev, ino, mode, uid } = await directory.file.inode();
      const isUnfinished = role !== 'existing' && hasUnfinishedMode(Number(mode)) &&
        [directory.creatorUid, inode.uid].includes(Number(uid));
      const isWanted = role === undefined || role === 'named';
      const isDue = this.canChange(uid) && (isUnfinished || (this.correctsAttributes && isWanted));
      if (!isDue && existed && this.o.isInPlace === true &&
        hasUnfinishedMode(Number(mode)) && Number(ino) !== inode.ino) {
        throw new Problem('exists', `exists with mode 1700, as an unfinished restore of uid ${
          uid}; let that user finish it, move it away, or use --to`);
      }

      const refusal = isDue && existed
        ? await this.o.whyNotInPlace?.(inode, parent.directory, directory.file, true) : null;
      if (refusal != null) this.failed(place, refusal);
      const isOurs = isDue && refusal == null;
      if (isOurs) await this.makeWritable(directory.file, mode);
      if (isOurs && isUnfinished && parent.existed) await removeAcls(directory.file);
      if (isOurs && this.isScoutfs) {
        await setProject(directory.file, inode, existed ? null : parent.project,
          this.attempt(place));
      }
      const isModeless = !existed && !isUnfinished && !isOurs && !this.isScoutfs;
      if (isOurs || isModeless) this.o.report.counts.directories++;
      else if (isWanted) this.o.report.counts.unchanged++;
      return { directory, ino: dev === this.dev ? ino : null, place, isOurs, isModeless, existed,
        project: isOurs ? inode.project : null, parent, pending: new Set(),
        identity: `${dev} ${ino}` };
    } catch (e) {
      await directory?.file.close();
      this.failed(place, e);
      return null;
    } finally {
      this.advance();
    }
  }

  /** Does not wait, so that the files of small directories share batch calls and commits. */
  async leave(level: Level, { inode }: Pick<Entry, 'inode'>): Promise<void> {
    while (this.leaving.size >= LEAVING_MAX) await this.anyEnded();
    const finish = async (): Promise<void> => {
      try {
        await Promise.all(level.pending);
        this.throwIfFatal();
        if (level.hasDeferred && level.parent !== null) level.parent.hasDeferred = true;
        if (!(level.isOurs || level.isModeless) || this.isThawing(level)) return;
        await (level.hasDeferred ? this.o.deferDirectory(closed(level), inode)
          : this.finishDirectory(level, inode));
      } finally {
        this.leaving.delete(level);
        await level.directory.file.close();
      }
    };
    this.leaving.set(level, this.track(level.parent ?? this.top, finish()));
  }

  async finishDirectory({ directory: { file }, isModeless, existed, place }: Level,
    inode: InodeLine): Promise<void> {
    const [attempt, { isReplica = false }] = [this.attempt(place), this.o];
    if (isModeless) {
      await this.finishModeless(file, place, inode);
      return;
    }

    // Setting even the same mode or ACL clears the setgid bit if the user is not in the group.
    if (existed && this.o.userUid !== undefined && await unless(hasAttributes(file,
      { ...await file.inode(), mtimeNs: inode.mtime }, inode, false), 'EACCES') === true) {
      await attempt('times', file.setTimes(inode.atime, inode.mtime));
      return;
    }
    if (existed) await (isReplica ? this.removeExtraXattrs(file, place, inode) : removeAcls(file));
    await this.setPosixAttributes(file, inode, attempt);
    if (this.isScoutfs) await seal(file, inode, isReplica, attempt);
  }

  async leaf(level: Level, entry: Leaf): Promise<void> {
    const limit = this.o.parallel + (this.o.batch?.parallel ?? 0);
    while (this.running.size >= limit) await this.anyEnded();
    this.throwIfFatal();
    const task = this.track(level, this.handle(level, entry));
    // The next entry may be another name of this inode.
    if (entry.nlink > 1) await task;
  }

  async createDeferred(at: ClosedLevel, leaf: Leaf, fill?: Fill): Promise<void> {
    this.isWalking = false;
    const place = { parent: placeOf(at.names), name: leaf.name.toString('latin1') };
    await this.reopened(at, place, async (level) => {
      await this.create({ ...level, fill }, place, leaf, await this.o.sources.get(leaf.id));
    });
    this.advance(leaf);
  }

  finishDeferred(at: ClosedLevel, inode: InodeLine): Promise<void> {
    return this.reopened(at, placeOf(at.names), async (level) => {
      if (!this.isThawing(level)) await this.finishDirectory(level, inode);
    });
  }

  /** The deferred files that are in work fail without a report. */
  abort(error: unknown): void {
    this.fatal ??= { error };
  }

  async wouldReplace(old: TreeFile, leaf: Leaf): Promise<boolean> {
    return this.o.overwrite !== false &&
      await this.compare(old, await old.inode(), leaf) === 'different';
  }

  /** Waits for the entries of all directories. */
  async drainAll(): Promise<void> {
    await Promise.all(this.running);
    this.throwIfFatal();
  }

  private async finishModeless(file: TreeFile, place: Place | null, inode: InodeLine):
  Promise<void> {
    await this.attempt(place)('times', file.setTimes(inode.atime, inode.mtime));

    const stat = await file.inode();
    const lost: string[] = [];
    if (this.o.userUid === undefined && !hasOwnerOf(stat, inode)) lost.push('owner');
    if (!hasPermissionsOf(stat, inode)) lost.push('mode');
    if (restoredXattrs(inode, false).size > 0) lost.push('xattrs');
    if (lost.length === 0) return;

    this.o.report.problem(place, 'attribute',
      `cannot set ${lost.join(', ')}: the destination ignores the permissions of new directories`);
  }

  /** A user's process adapts owners and modes, and checks them itself (`user/served_tree.ts`). */
  private setPosixAttributes(file: TreeFile, inode: InodeLine, attempt: Attempt): Promise<void> {
    const readsBack = !this.isScoutfs && this.o.userUid === undefined;
    return setPosixAttributes(file, inode, this.isScoutfs, attempt, readsBack);
  }

  /** @param place gets the report of an error */
  private async reopened(at: ClosedLevel, place: Place | null,
    use: (level: Level) => Promise<void>): Promise<void> {
    const { top } = this;
    try {
      await using directory = at.names.length === 0 ? null
        : await inParent(top.directory, at.names, (parent, name) => parent.openDirectory(name));
      const stat = await directory?.file.inode();
      // The inode numbers of FAT change when the kernel evicts an inode.
      if (stat !== undefined && !at.isModeless && `${stat.dev} ${stat.ino}` !== at.identity) {
        throw new Problem('failed', 'its directory was replaced by another process');
      }
      await use(directory === null ? top
        : { ...top, ...at, directory, ino: null, place: placeOf(at.names) });
    } catch (e) {
      this.throwIfFatal();
      this.failed(place, e);
    }
  }

  /** @returns false if the name exists @throws Problem */
  private async makeDirectory({ directory }: Level, name: Buffer, inode: InodeLine):
  Promise<boolean> {
    const refusal = await this.o.whyNotInPlace?.(inode, directory, null, false);
    if (refusal == null) return await directory.makeDirectory(name);

    await using existing = await unless(directory.openEntry(name), 'ENOENT');
    if (existing === null) throw refusal;
    return false;
  }

  /** @throws Problem */
  private async checkInPlace({ directory }: Level, { inode, newest }: Leaf, old: TreeFile | null,
    isKept: boolean): Promise<void> {
    for (const line of new Set([inode, newest])) {
      const refusal = await this.o.whyNotInPlace?.(line, directory, old, isKept);
      if (refusal != null) throw refusal;
    }
  }

  private isThawing({ place }: Level): boolean {
    return this.thawing.size > 0 && this.thawing.has(pathOf(place));
  }

  private canChange(owner: bigint): boolean {
    return this.o.userUid === undefined || this.o.userUid === Number(owner);
  }

  /** Unlike root, an owner needs that to change entries and xattrs. The archived mode follows. */
  private async makeWritable(file: TreeFile, mode: bigint): Promise<void> {
    if (this.o.userUid === undefined || (mode & 0o200n) !== 0n) return;
    await file.chmod(Number(mode & 0o7777n) | 0o200);
  }

  private hasOwner({ uid }: TreeStat, inode: InodeLine): boolean {
    return [inode.uid, this.o.userUid].includes(Number(uid));
  }

  private get correctsAttributes(): boolean {
    return this.o.overwrite !== false || this.o.isReplica === true;
  }

  /** An error of the work is fatal. @returns a promise that never rejects */
  private track(level: Level, work: Promise<void>): Promise<void> {
    const end = (): void => {
      this.running.delete(task);
      level.pending.delete(task);
      this.onEnded?.();
      this.onEnded = null;
    };
    const task = work.then(end, (error: unknown) => {
      this.fatal ??= { error };
      end();
    });
    this.running.add(task);
    level.pending.add(task);
    return task;
  }

  private anyEnded(): Promise<void> {
    return new Promise((resolve) => { this.onEnded = resolve; });
  }

  private throwIfFatal(): void {
    if (this.fatal !== null) throw this.fatal.error;
  }

  private advance(leaf?: Leaf): void {
    this.o.report.done++;
    this.o.progress(leaf);
  }

  private failed(place: Place | null, e: unknown): void {
    if (this.o.awaitsThaw === true && e instanceof Problem && e.kind === 'cold') {
      for (let at = place?.parent; at; at = at.parent) this.thawing.add(pathOf(at));
    }
    const { report, holdings: { recovery }, userUid } = this.o;
    rethrowIfFatal(e, userUid === undefined ? FATAL : FATAL_FOR_USER);
    const isPublic = e instanceof Problem || asScoutfsError(e).data['isPublic'] === true;
    report.problem(place, e instanceof Problem ? e.kind : 'failed',
      isPublic ? reasonOf(e) : recovery.redact(reasonOf(e)));
  }

  private attempt(place: Place | null): Attempt {
    return (what, step) => step.then(() => true, (e: unknown) => {
      // ext4 also reports ENOSPC for xattrs that exceed its limit for one inode.
      if (this.isScoutfs || asScoutfsError(e).errno !== 'ENOSPC') rethrowIfFatal(e);
      this.o.report.problem(place, 'attribute', `cannot set ${what}: ${reasonOf(e)}`);
      return false;
    });
  }

  private async handle(level: Level, leaf: Leaf): Promise<void> {
    const place = { parent: level.place, name: leaf.name.toString('latin1') };
    try {
      const source = await this.o.sources.get(leaf.id);
      const created = source !== undefined || level.ino === null ? null
        : await this.o.batch?.create(level.ino, leaf) ?? null;
      if (created === null) {
        await this.singles.run(() => this.create(level, place, leaf, source));
        return;
      }
      this.count(leaf, created.isNew, false);
      if (created.isNew && leaf.contents !== null) this.o.report.counts.released++;
      leaf.report(this.o.report, place);
      if (leaf.nlink > 1) await this.addSource(leaf, place, created.ino, false);
    } catch (e) {
      this.failed(place, e);
    } finally {
      this.advance(leaf);
    }
  }

  private count({ inode }: Leaf, isNew: boolean, isLink: boolean): void {
    const { counts } = this.o.report;
    if (!isNew) {
      counts.unchanged++;
    } else if (isLink) {
      counts.hard_links++;
    } else {
      counts[typeOf(inode) === 'file' ? 'files' : 'other']++;
      counts.bytes += inode.size;
    }
  }

  private addSource({ id }: Leaf, place: Place, ino: bigint, isNewest: boolean): Promise<void> {
    const names = namesOf(place).map((name) => name.toString('latin1'));
    return this.o.sources.set(id, { names, ino: String(ino), isNewest });
  }

  private async create(level: Level, place: Place, leaf: Leaf, source: LinkSource | undefined):
  Promise<void> {
    if (this.fatal !== null) return;
    const { inode, name } = leaf;
    await using old =
      level.existed ? await unless(level.directory.openEntry(name), 'ENOENT') : null;
    const likeness = old === null ? 'different' : await this.keep(level, place, old, leaf, source);
    if (likeness === 'different') await this.checkInPlace(level, leaf, old, false);
    if (this.isWalking && likeness === 'different' && source === undefined &&
      await this.o.deferFile?.(closed(level), leaf, place) === true) {
      level.hasDeferred = true;
      // It counts when it is created.
      this.o.report.done--;
      return;
    }
    if (old !== null && likeness === 'different' &&
      await this.o.mayReplace?.(old, leaf, place) === false) return;

    await using linked = likeness !== 'different' || source === undefined ? null
      : await this.linkOrReplace(level, leaf, source, old !== null);
    await using created = likeness !== 'different' || linked !== null ? null
      : await this.makeOrReplace(level, place, leaf, old !== null);
    const made = linked ?? created;
    const file = (made ?? old) as TreeFile;

    const isCopy = source !== undefined && created !== null;
    this.count(leaf, made !== null, linked !== null);
    if (isCopy) {
      this.o.report.problem(place, 'attribute',
        'restored as a separate copy, because the destination cannot make the hard link');
    }
    const isNewest = !isCopy && (source?.isNewest ?? likeness === 'newest');
    if (!isNewest) leaf.report(this.o.report, place);
    if (made !== null || this.o.isReplica === true) await this.finish(file, place, inode);
    if (source === undefined && leaf.nlink > 1) {
      await this.addSource(leaf, place, (await file.inode()).ino, isNewest);
    }
  }

  /** Keeps an existing entry unless the result is `different`. @throws Problem */
  private async keep(level: Level, place: Place, old: TreeFile, leaf: Leaf,
    source: LinkSource | undefined): Promise<Likeness> {
    const [stat, { inode, newest }] = [await old.inode(), leaf];
    // Without O_TMPFILE, a killed run can leave a second name.
    if (stat.nlink > 1n && !this.isScoutfs) await level.directory.unlink(temporaryName(leaf.name));
    const likeness = source === undefined ? await this.compare(old, stat, leaf)
      : stat.ino === BigInt(source.ino) ? 'equal' : 'different';
    // A symlink or special file has its name before its attributes, and a file before retention.
    // A user can make a directory look unfinished, so its entries must have the right owner.
    const owners = [inode.uid, ...typeOf(inode) === 'file' ? [] : [level.directory.creatorUid]];
    const mayCorrect = this.canChange(stat.uid) &&
      (this.correctsAttributes || (level.isOurs && owners.includes(Number(stat.uid))));
    if (likeness === 'attributes' && this.correctsAttributes && !mayCorrect) {
      throw new Problem('attribute', 'has other attributes, which only its owner can change');
    }
    const isForeign = likeness === 'attributes' && !mayCorrect && typeOf(inode) === 'file' &&
      (stat.mtimeNs !== inode.mtime || !this.hasOwner(stat, inode));
    // Only `restore` has the option --to.
    if (this.o.isReplica !== true && typeOf({ mode: Number(stat.mode) }) === 'directory') {
      throw new Problem('exists', 'exists and is a directory; move it away, or use --to');
    }
    if (isForeign || (likeness === 'different' && this.o.overwrite === false)) {
      throw new Problem('exists', this.o.isReplica === true ? 'exists with other contents'
        : 'exists; use --overwrite to replace it, or --to for another destination');
    }
    if (mayCorrect && (likeness === 'attributes' || likeness === 'newest')) {
      await this.checkInPlace(level, leaf, old, true);
      await this.correct(old, stat, place, likeness === 'newest' ? newest : inode);
    }
    return likeness;
  }

  private async compare(old: TreeFile, stat: TreeStat, leaf: Leaf): Promise<Likeness> {
    const [{ inode, contents }, { holdings, overwrite }] = [leaf, this.o];
    if (overwrite === 'always' || !hasType(stat.mode, inode)) return 'different';
    if (await this.o.isOutdated?.(old, leaf) === true) return 'different';
    // Other paths would get the attributes, too.
    const isShared = overwrite && stat.nlink > leaf.nlink;
    if (typeOf(inode) !== 'file') {
      const isSame = typeOf(inode) === 'special' ? stat.rdev === inode.rdev
        : inode.target.equals(await old.readLink());
      if (!isSame || isShared) return 'different';
      return await hasAttributes(old, stat, inode, this.isScoutfs) ? 'equal' : 'attributes';
    }
    if (stat.size !== inode.size && stat.size !== leaf.newest.size) return 'different';
    await using existing = await ExistingFile.open(old, stat, this.isScoutfs);
    if (existing === null || (overwrite && await existing.hasConflict())) return 'different';
    // Another user can have prepared a file with these bytes, and hold it open for writing.
    const isPlanted = overwrite && !this.hasOwner(stat, inode) &&
      !(existing.isOffline && existing.hasCrtimeOf(inode));
    if ((isShared || isPlanted) && !existing.isInodeOf(inode)) return 'different';
    if (await this.hasNewest(existing, leaf)) return 'newest';
    if (!await existing.hasContents(inode, contents?.record ?? null, holdings)) return 'different';
    return await hasAttributes(existing.file, stat, inode, this.isScoutfs) ? 'equal' : 'attributes';
  }

  /** @throws Problem if the file only seems to have the newest contents, because it is offline */
  private async hasNewest(existing: ExistingFile, { inode, newest, refusal }: Leaf):
  Promise<boolean> {
    const { holdings, overwrite, revertsUncopied = false } = this.o;
    if (inode === newest && refusal === null) return false;
    const record = currentRecord(newest);
    // A version whose copy is lost is still the wanted one, and the file has its only data.
    const isUnwanted = record === null ||
      (record.inconsistentMs !== undefined && holdings.recovery.onlyConsistent);
    if (revertsUncopied && isUnwanted) return false;
    const isNewest = record === null ? existing.isVersionOf(newest)
      : await existing.hasContents(newest, record, holdings);
    if (!isNewest || !existing.isOffline) return isNewest;
    if (overwrite !== false) return false;
    throw refusal ?? new Problem('exists', 'exists, but it is offline and its copy is out of '
      + 'reach; use --overwrite or --to for an older version');
  }

  private async correct(old: TreeFile, stat: TreeStat, place: Place, inode: InodeLine):
  Promise<void> {
    await using readable = this.isScoutfs && typeOf(inode) === 'file' ? await old.reopen() : null;
    const [file, attempt] = [readable ?? old, this.attempt(place)];
    if (await hasAttributes(file, stat, inode, this.isScoutfs)) return;
    await this.makeWritable(file, stat.mode);
    await this.removeExtraXattrs(file, place, inode);
    if (readable !== null) await setProject(file, inode, null, attempt);
    await this.setPosixAttributes(file, inode, attempt);
    if (readable !== null) await seal(file, inode, false, attempt);
    this.o.report.counts.corrected++;
  }

  private async removeExtraXattrs(file: TreeFile, place: Place | null, inode: InodeLine):
  Promise<void> {
    for (const name of await extraXattrs(file, inode, this.isScoutfs)) {
      await this.attempt(place)(`xattr ${name.toString()}`, file.removeXattr(name));
    }
  }

  private async makeOrReplace(level: Level, place: Place, leaf: Leaf, replace: boolean):
  Promise<TreeFile> {
    if (leaf.refusal !== null) throw leaf.refusal;
    return await this.install(level, leaf, replace, (name) => this.make(level, place, name, leaf));
  }

  /** @returns null if the name needs a copy of its own */
  private async linkOrReplace(level: Level, leaf: Leaf, source: LinkSource, replace: boolean):
  Promise<TreeFile | null> {
    try {
      return await this.install(level, leaf, replace,
        (name) => this.link(level.directory, name, leaf.inode, source));
    } catch (e) {
      if (e instanceof CannotLink) return null;
      throw e;
    }
  }

  /** @param create makes the entry under the name that it gets, which may be a temporary one */
  private async install({ directory }: Level, leaf: Leaf, replace: boolean,
    create: (name: Buffer) => Promise<TreeFile>): Promise<TreeFile> {
    const { name } = leaf;
    if (replace && leaf.awaitsTarget) {
      throw new Problem('exists', 'not replaced by an older version while the target with the '
        + 'newest one is unreachable; use --to for another destination');
    }
    const first = replace ? temporaryName(name) : name;
    if (replace) await directory.unlink(first);
    const file = await create(first);
    try {
      if (replace) await directory.rename(first, directory, name);
      return file;
    } catch (e) {
      await file.close();
      throw e;
    } finally {
      // rename(2) also leaves it if both names belong to one inode.
      if (replace) await directory.unlink(first);
    }
  }

  private async make(level: Level, place: Place, name: Buffer, leaf: Leaf): Promise<TreeFile> {
    const { inode } = leaf;
    const attempt = this.attempt(place);
    const setAttributes = async (file: TreeFile): Promise<void> => {
      if (level.existed && typeOf(inode) !== 'symlink') await removeAcls(file);
      await this.setPosixAttributes(file, inode, attempt);
    };
    if (typeOf(inode) === 'file') {
      let isReleased = false as boolean;
      const makeFile = (isRetry: boolean): Promise<TreeFile> =>
        level.directory.makeFile(name, async (file) => {
          if (this.isScoutfs) await setProject(file, inode, level.project, attempt);
          isReleased = await (level.fill ?? this.o.fill)(file, leaf, place, isRetry);
          await setAttributes(file);
        });
      const file = await makeFile(false).catch((e: unknown) => {
        if (!(e instanceof FillAgain)) throw e;
        return makeFile(true);
      });
      if (isReleased) this.o.report.counts.released++;
      return file;
    }
    const node = await level.directory.makeNode(name, inode).catch((e: unknown) => {
      if (!['EPERM', 'EOPNOTSUPP', 'ENOSYS'].includes(asScoutfsError(e).errno)) throw e;
      const what = typeOf(inode) === 'symlink' ? 'a symlink' : 'a special file';
      throw new Problem('failed', `cannot create ${what} in the destination: ${reasonOf(e)}`);
    });
    await setAttributes(node);
    return node;
  }

  private async link(directory: TreeDirectory, name: Buffer, inode: InodeLine, source: LinkSource):
  Promise<TreeFile> {
    const names = source.names.map((each) => Buffer.from(each, 'latin1'));
    const file = await inParent(this.top.directory, names,
      (parent, first) => parent.openEntry(first));
    try {
      if ((await file.inode()).ino !== BigInt(source.ino)) {
        // FAT and many FUSE daemons have no stable inode numbers.
        if (!this.isScoutfs) throw new CannotLink();
        throw new Problem('failed', 'its first name was replaced by another process');
      }
      if (inode.retention && this.isScoutfs) {
        await using readable = await file.reopen();
        await clearRetention(readable);
      }
      const unsupported = this.isScoutfs ? [] : LINK_UNSUPPORTED;
      if (await unless(directory.link(file, name), ...unsupported) === null) throw new CannotLink();
      return file;
    } catch (e) {
      await file.close();
      throw e;
    }
  }

  /** Each new name moves ctime, so this follows each of them. */
  private async finish(file: TreeFile, place: Place, inode: InodeLine): Promise<void> {
    const withTimes = this.o.isReplica === true;
    if (!this.isScoutfs || typeOf(inode) !== 'file' || !(withTimes || inode.retention)) return;
    await using readable = file.mode === 'path' ? await file.reopen() : null;
    if (readable !== null && inode.retention) await clearRetention(readable);
    await seal(readable ?? file, inode, withTimes, this.attempt(place));
  }
}
