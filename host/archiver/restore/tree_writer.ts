/**
 * Creates the entries of a catalogue snapshot below a directory, for `restore` and `rebuild`.
 *
 * Invariants
 *   - a regular file gets its name only after its contents and POSIX attributes are complete
 *   - an existing entry is replaced only with `overwrite`, atomically, and never a directory
 *   - a directory is private until its entries are complete, and gets its attributes last
 *   - a second run continues an interrupted one: it recognizes what the first has created
 *   - one failing entry is reported and does not stop the others; a full or lost destination does
 */
import type { BigIntStats } from 'node:fs';
import type { ArchiveFile } from '../../api/file.js';
import { constants } from '../../env/os/tree_calls.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import type { InodeLine } from '../catalogue/line.js';
import type { Entry } from '../catalogue/snapshot.js';
import { typeOf } from '../volume/file_type.js';
import type { Attempt } from './attributes.js';
import {
  clearRetention, removeAcls, seal, setPosixAttributes, setProject,
} from './attributes.js';
import type { Directory } from './directory.js';
import { UNFINISHED_MODE, inParent, reopen, temporaryName, unless } from './directory.js';
import type { Place, Report } from './report.js';
import { Problem, namesOf, reasonOf } from './report.js';
import type { DirectoryCreator, Item } from './steps.js';
import type { Leaf } from './versions.js';

const PARALLEL = 8;
const FATAL = new Set(['ENOSPC', 'EROFS', 'ENOTCONN', 'ECONNABORTED']);

export interface TreeOptions {
  /** `rebuild` also sets ctime and crtime, and owns everything that already exists. */
  mode: 'rebuild' | 'restore' | 'overwrite';
  report: Report;
  /** Gives an empty, unnamed file its contents. @throws Problem */
  fill(file: ArchiveFile, leaf: Leaf): Promise<void>;
  /** The destination has this version now, from this run or an earlier one. */
  placed?(place: Place, leaf: Leaf): void;
  progress?(): void;
}

/** A directory whose entries are being created. */
export interface Level {
  directory: Directory;
  place: Place | null;
  /** It gets the attributes of its line when its entries are complete. */
  isOurs: boolean;
  /** It existed, so new entries may inherit an ACL. */
  existed: boolean;
  /** What new entries inherit; null if unknown. */
  project: bigint | null;
  pending: Set<Promise<void>>;
}

/** The first name of an inode that has more to come. */
interface LinkSource {
  place: Place;
  ino: bigint;
  namesLeft: number;
}

function rethrowIfFatal(e: unknown): void {
  const { code, errno } = asScoutfsError(e);
  if (code === 'ASSERT' || FATAL.has(errno)) {
    throw new ScoutfsError(code, errno,
      { message: `${reasonOf(e)}; run the same command again to continue`, cause: e });
  }
}

export class TreeWriter implements DirectoryCreator<Level> {
  readonly top: Level;
  private readonly sources = new Map<string, LinkSource>();
  private readonly running = new Set<Promise<void>>();
  private fatal: { error: unknown } | null = null;

  constructor(directory: Directory, private readonly isScoutfs: boolean,
    private readonly o: TreeOptions) {
    this.top = { directory, place: null, isOurs: o.mode === 'rebuild', existed: true,
      project: null, pending: new Set() };
  }

  /** For `rebuild`, whose top directory is the root: symlinks inherit its project id. */
  async setTopProject(root: InodeLine): Promise<void> {
    await setProject(this.top.directory.file, root, null, this.attempt(null));
  }

  async enter(parent: Level, { name, inode, role }: Entry & Pick<Item, 'role'>):
  Promise<Level | null> {
    this.throwIfFatal();
    const place = { parent: parent.place, name: name.toString('latin1') };
    let directory: Directory | null = null;
    try {
      const existed = !await parent.directory.makeDirectory(name);
      directory = await unless(parent.directory.openDirectory(name), 'ENOTDIR', 'ELOOP');
      if (directory === null) {
        throw new Problem('exists', 'exists and is not a directory; its contents were left out');
      }
      const { mode, uid } = await directory.file.inode();
      const isUnfinished = (Number(mode) & 0o1777) === UNFINISHED_MODE &&
        Number(uid) === process.geteuid?.();
      const isOurs = isUnfinished || (this.o.mode !== 'restore' && role !== 'ancestor');
      if (isUnfinished && parent.existed) await removeAcls(directory.file);
      if (isOurs && this.isScoutfs) {
        await setProject(directory.file, inode, existed ? null : parent.project,
          this.attempt(place));
      }
      if (isOurs) this.o.report.counts.directories++;
      else if (role !== 'ancestor') this.o.report.counts.unchanged++;
      return { directory, place, isOurs, existed, project: isOurs ? inode.project : null,
        pending: new Set() };
    } catch (e) {
      await directory?.file.close();
      this.failed(place, e);
      return null;
    } finally {
      this.advance();
    }
  }

  async leave(level: Level, { inode }: Pick<Entry, 'inode'>): Promise<void> {
    await using directory = level.directory;
    await this.drain(level);
    if (!level.isOurs) return;
    const attempt = this.attempt(level.place);
    if (level.existed) await removeAcls(directory.file);
    await setPosixAttributes(directory.file, inode, this.isScoutfs, attempt);
    if (this.isScoutfs) await seal(directory.file, inode, this.o.mode === 'rebuild', attempt);
  }

  async leaf(level: Level, entry: Leaf): Promise<void> {
    while (this.running.size >= PARALLEL) await Promise.race(this.running);
    this.throwIfFatal();
    const place = { parent: level.place, name: entry.name.toString('latin1') };
    const task = this.create(level, place, entry)
      .catch((e: unknown) => { this.failed(place, e); })
      .catch((error: unknown) => { this.fatal ??= { error }; })
      .finally(() => {
        this.running.delete(task);
        level.pending.delete(task);
        this.advance();
      });
    this.running.add(task);
    level.pending.add(task);
    // The next entry may be another name of this inode.
    if (entry.nlink > 1) await task;
  }

  /** Waits for the entries of a directory. */
  async drain(level: Level): Promise<void> {
    await Promise.all(level.pending);
    this.throwIfFatal();
  }

  /** Waits for the entries of all directories. */
  async drainAll(): Promise<void> {
    await Promise.all(this.running);
    this.throwIfFatal();
  }

  private throwIfFatal(): void {
    if (this.fatal !== null) throw this.fatal.error;
  }

  private advance(): void {
    this.o.report.done++;
    this.o.progress?.();
  }

  private failed(place: Place | null, e: unknown): void {
    rethrowIfFatal(e);
    this.o.report.problem(place, e instanceof Problem ? e.kind : 'failed', reasonOf(e));
  }

  private attempt(place: Place | null): Attempt {
    return (what, step) => step.then(() => true, (e: unknown) => {
      // ext4 also reports ENOSPC for xattrs that exceed its limit for one inode.
      if (this.isScoutfs || asScoutfsError(e).errno !== 'ENOSPC') rethrowIfFatal(e);
      this.o.report.problem(place, 'attribute', `cannot set ${what}: ${reasonOf(e)}`);
      return false;
    });
  }

  private async create(level: Level, place: Place, entry: Leaf): Promise<void> {
    const { id, inode, name } = entry;
    const source = this.sources.get(id);
    if (source !== undefined && --source.namesLeft === 0) this.sources.delete(id);
    await using old =
      level.existed ? await unless(level.directory.openEntry(name), 'ENOENT') : null;
    await using made = old === null || this.o.mode === 'overwrite'
      ? await this.makeOrReplace(level, place, entry, source, old !== null) : null;
    const file = made ?? old;
    if (file === null) return;
    if (made === null) {
      if (await this.hasNewest(file, entry)) {
        this.o.report.counts.unchanged++;
        return;
      }
      await this.keep(level, file, place, inode, source);
    } else if (source !== undefined) {
      this.o.report.counts.hard_links++;
    } else {
      this.o.report.counts[typeOf(inode) === 'file' ? 'files' : 'other']++;
      this.o.report.counts.bytes += inode.size;
    }
    this.o.placed?.(place, entry);
    if (made !== null || this.o.mode === 'rebuild') await this.finish(file, place, inode);
    if (source === undefined && entry.nlink > 1) {
      const { ino } = await file.inode();
      this.sources.set(id, { place, ino, namesLeft: entry.nlink - 1 });
    }
  }

  /**
   * Whether an existing file has the newest contents, although the targets cannot deliver them.
   * @throws Problem if it only seems to, because it is offline
   */
  private async hasNewest(old: ArchiveFile, { inode, newest, refusal }: Leaf): Promise<boolean> {
    if (this.o.mode !== 'restore' || (inode === newest && refusal === null) ||
      !await isSame(old, await old.inode(), newest)) return false;
    await using readable = this.isScoutfs ? await reopen(old) : null;
    if (readable === null || Number((await readable.stat()).offlineBlocks) === 0) return true;
    throw refusal ?? new Problem('exists', 'exists, but it is offline and its copy is out of '
      + 'reach; use --overwrite or --to for an older version');
  }

  /** Accepts an existing entry if an earlier run has created it. @throws Problem */
  private async keep(level: Level, old: ArchiveFile, place: Place, inode: InodeLine,
    source: LinkSource | undefined): Promise<void> {
    const stat = await old.inode();
    if (source === undefined ? !await isSame(old, stat, inode) : stat.ino !== source.ino) {
      throw new Problem('exists', this.o.mode === 'rebuild' ? 'exists with other attributes'
        : 'exists; use --overwrite to replace it, or --to for another destination');
    }
    this.o.report.counts.unchanged++;
    // A symlink or special file has its name before it has its attributes.
    if (level.isOurs && typeOf(inode) !== 'file' && stat.mtimeNs !== inode.mtime) {
      await setPosixAttributes(old, inode, this.isScoutfs, this.attempt(place));
    }
  }

  private async makeOrReplace(level: Level, place: Place, leaf: Leaf,
    source: LinkSource | undefined, replace: boolean): Promise<ArchiveFile> {
    const [{ directory }, { name, inode }] = [level, leaf];
    if (leaf.refusal !== null) throw leaf.refusal;
    if (replace && leaf.awaitsTarget) {
      throw new Problem('exists', 'not replaced by an older version while the target with the '
        + 'newest one is unreachable; use --to for another destination');
    }
    const first = replace ? temporaryName() : name;
    const file = source === undefined ? await this.make(level, place, first, leaf)
      : await this.link(directory, first, inode, source);
    try {
      if (replace) await directory.rename(first, name);
      return file;
    } catch (e) {
      await file.close();
      throw e;
    } finally {
      // rename(2) also leaves it if both names belong to one inode.
      if (replace) await directory.unlink(first);
    }
  }

  private async make(level: Level, place: Place, name: Buffer, leaf: Leaf): Promise<ArchiveFile> {
    const { inode } = leaf;
    const attempt = this.attempt(place);
    const setAttributes = async (file: ArchiveFile): Promise<void> => {
      if (level.existed && typeOf(inode) !== 'symlink') await removeAcls(file);
      await setPosixAttributes(file, inode, this.isScoutfs, attempt);
    };
    if (typeOf(inode) === 'file') {
      return level.directory.makeFile(name, async (file) => {
        if (this.isScoutfs) await setProject(file, inode, level.project, attempt);
        await this.o.fill(file, leaf);
        await setAttributes(file);
      });
    }
    const node = await level.directory.makeNode(name, inode);
    await setAttributes(node);
    return node;
  }

  private async link(directory: Directory, name: Buffer, inode: InodeLine, source: LinkSource):
  Promise<ArchiveFile> {
    const file = await inParent(this.top.directory, namesOf(source.place),
      (parent, first) => parent.openEntry(first));
    try {
      if ((await file.inode()).ino !== source.ino) {
        throw new Problem('failed', 'its first name was replaced by another process');
      }
      if (inode.retention && this.isScoutfs) {
        await using readable = await reopen(file);
        await clearRetention(readable);
      }
      await directory.link(file, name);
      return file;
    } catch (e) {
      await file.close();
      throw e;
    }
  }

  /** Each new name moves ctime, so this follows each of them. */
  private async finish(file: ArchiveFile, place: Place, inode: InodeLine): Promise<void> {
    const withTimes = this.o.mode === 'rebuild';
    if (!this.isScoutfs || typeOf(inode) !== 'file' || !(withTimes || inode.retention)) return;
    await using readable = file.mode === 'path' ? await reopen(file) : null;
    if (readable !== null && inode.retention) await clearRetention(readable);
    await seal(readable ?? file, inode, withTimes, this.attempt(place));
  }
}

/** Like rsync, this compares regular files by their attributes and not by their contents. */
async function isSame(old: ArchiveFile, stat: BigIntStats, inode: InodeLine): Promise<boolean> {
  if (((Number(stat.mode) ^ inode.mode) & constants.S_IFMT) !== 0) return false;
  if (typeOf(inode) === 'symlink') return inode.target.equals(await old.readLink());
  if (typeOf(inode) === 'special') return stat.rdev === inode.rdev;
  return stat.size === inode.size && stat.mtimeNs === inode.mtime &&
    Number(stat.uid) === inode.uid;
}
