/**
 * Schedules the entries of `sync_tree.ts`, and decides whether each is kept, linked or created.
 *
 *   tree_rules.ts    the options             tree_directories.ts   directories
 *   destination.ts   reports and failures    existing_entry.ts     entries that can stay
 *                                            new_entry.ts          new entries and replacements
 *
 * Invariants
 *   - a directory is finished only after all of its entries
 *   - the first name of an inode is complete before the next one begins
 *   - a destination without hard links gets a copy for each name, which is reported
 *   - a fatal error ends the walk
 */
import { Gate } from '../../util/async.js';
import type { InodeLine } from '../catalogue/line.js';
import type { Entry } from '../catalogue/snapshot.js';
import { typeOf } from '../volume/file_type.js';
import { setProject } from './attributes.js';
import { Destination } from './destination.js';
import { unless } from './directory.js';
import { compare, keep } from './existing_entry.js';
import { NameCollisions } from './name_collisions.js';
import { finish, linkOrReplace, makeOrReplace } from './new_entry.js';
import type { Place } from './report.js';
import { Problem, namesOf, placeOf } from './report.js';
import type { DirectoryCreator, Item } from './steps.js';
import type { TreeDirectory, TreeFile } from './tree.js';
import { inParent } from './tree.js';
import { enterDirectory, finishDirectory } from './tree_directories.js';
import type { ClosedLevel, Fill, Level, LinkSource, TreeOptions } from './tree_rules.js';
import type { Leaf } from './versions.js';

/** Directories that stay open for their last entries while the walk continues. */
const LEAVING_MAX = 64;

const closed = ({ identity, isOurs, isModeless, existed, project, place }: Level): ClosedLevel =>
  ({ identity, isOurs, isModeless, existed, project, names: namesOf(place) });

export class TreeWriter implements DirectoryCreator<Level> {
  readonly top: Level;
  private readonly running = new Set<Promise<void>>();
  private readonly leaving = new Map<Level, Promise<void>>();
  private readonly singles: Gate;
  /** Wakes the walk when a task ends. */
  private onEnded: (() => void) | null = null;
  private readonly dest: Destination;
  private collisions: NameCollisions | undefined;
  private isWalking = true;
  private fatal: { error: unknown } | null = null;

  constructor(directory: TreeDirectory, where: { isScoutfs: boolean; dev: bigint; ino: bigint },
    private readonly o: TreeOptions) {
    this.dest = new Destination(directory, where, o);
    this.singles = new Gate(o.parallel);
    this.top = { directory, ino: where.ino, place: null, isOurs: o.isReplica === true,
      isModeless: false, existed: true, project: null, parent: null, pending: new Set(),
      identity: '' };
  }

  /** Symlinks inherit the project id of their directory, so it comes first. */
  async setTopProject(root: InodeLine): Promise<void> {
    await setProject(this.top.directory.file, root, null, this.dest.attempt(null));
  }

  async enter(parent: Level, entry: Entry & Pick<Item, 'role'>): Promise<Level | null> {
    this.throwIfFatal();
    const place = { parent: parent.place, name: entry.name.toString('latin1') };
    // A walk can enter a directory again, as it does lost+found.
    for (const [level, task] of this.leaving) {
      if (level.parent === parent && level.place?.name === place.name) await task;
    }
    if (await this.collides(parent, entry.name)) {
      this.dest.advance();
      return null;
    }
    return await enterDirectory(this.dest, parent, place, entry);
  }

  /** Does not wait, so that the files of small directories share batch calls and commits. */
  async leave(level: Level, { inode }: Pick<Entry, 'inode'>): Promise<void> {
    while (this.leaving.size >= LEAVING_MAX) await this.anyEnded();
    const complete = async (): Promise<void> => {
      try {
        await Promise.all(level.pending);
        this.throwIfFatal();
        if (level.hasDeferred && level.parent !== null) level.parent.hasDeferred = true;
        if (!(level.isOurs || level.isModeless) || this.dest.isThawing(level)) return;
        await (level.hasDeferred ? this.o.deferDirectory(closed(level), inode)
          : this.finishDirectory(level, inode));
      } finally {
        this.leaving.delete(level);
        await level.directory.file.close();
      }
    };
    this.leaving.set(level, this.track(level.parent ?? this.top, complete()));
  }

  finishDirectory(level: Level, inode: InodeLine): Promise<void> {
    return finishDirectory(this.dest, level, inode);
  }

  async leaf(level: Level, entry: Leaf): Promise<void> {
    const limit = this.o.parallel + (this.o.batch?.parallel ?? 0);
    while (this.running.size >= limit) await this.anyEnded();
    this.throwIfFatal();
    if (await this.collides(level, entry.name)) {
      this.dest.advance(entry);
      return;
    }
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
    this.dest.advance(leaf);
  }

  finishDeferred(at: ClosedLevel, inode: InodeLine): Promise<void> {
    return this.reopened(at, placeOf(at.names), async (level) => {
      if (!this.dest.isThawing(level)) await this.finishDirectory(level, inode);
    });
  }

  /** The deferred files that are in work fail without a report. */
  abort(error: unknown): void {
    this.fatal ??= { error };
  }

  async wouldReplace(old: TreeFile, leaf: Leaf): Promise<boolean> {
    return this.o.overwrite !== false &&
      await compare(this.dest, old, await old.inode(), leaf) === 'different';
  }

  /** Waits for the entries of all directories. */
  async drainAll(): Promise<void> {
    await Promise.all(this.running);
    this.throwIfFatal();
  }

  /** Reports a name that would replace another one of this walk. */
  private async collides(level: Level, name: Buffer): Promise<boolean> {
    if (this.o.overwrite === false || (this.dest.isScoutfs && level.ino !== null)) return false;
    this.collisions ??= new NameCollisions(this.o.holdings.recovery.newMap());
    try {
      await this.collisions.check(level, name);
      return false;
    } catch (e) {
      this.dest.failed({ parent: level.place, name: name.toString('latin1') }, e);
      return true;
    }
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
      this.dest.failed(place, e);
    }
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
      this.dest.failed(place, e);
    } finally {
      this.dest.advance(leaf);
    }
  }

  private count({ inode }: Leaf, isNew: boolean, isLink: boolean): void {
    const { counts } = this.o.report;
    if (!isNew) {
      counts.unchanged++;
      this.o.report.unchangedLeaves++;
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
    const likeness = old === null ? 'different'
      : await keep(this.dest, level, place, old, leaf, source);
    if (likeness === 'different') await this.dest.checkInPlace(level, leaf, old, false);
    if (this.isWalking && likeness === 'different' && source === undefined &&
      await this.o.deferFile?.(closed(level), leaf, place) === true) {
      level.hasDeferred = true;
      // It counts when it is created.
      this.o.report.done--;
      return;
    }
    if (old !== null && likeness === 'different' &&
      await this.o.mayReplace?.(old, leaf, place) === false) return;

    const needsMtime = likeness === 'different' && this.o.onOtherState !== undefined;
    const oldMtime = needsMtime ? (await old?.inode())?.mtimeNs : undefined;

    await using linked = likeness !== 'different' || source === undefined ? null
      : await linkOrReplace(this.dest, level, leaf, source, old !== null);
    await using created = likeness !== 'different' || linked !== null ? null
      : await makeOrReplace(this.dest, level, place, leaf, old !== null);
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
    if (!isNewest && (inode !== leaf.newest || (made !== null && level.existed))) {
      await this.o.onOtherState?.(leaf, place, oldMtime);
    }
    if (made !== null || this.o.isReplica === true) await finish(this.dest, file, place, inode);
    if (source === undefined && leaf.nlink > 1) {
      await this.addSource(leaf, place, (await file.inode()).ino, isNewest);
    }
  }
}
