/**
 * Selects what the archive can supply for the losses in the report of a repair.
 *
 *   removed, unverified (moved)      the file, under all its last names (later_names.ts)
 *   possibly-deleted                 the same, if the newest catalogue still has the file
 *   unknown                          the catalogue's entries that the directory lacks
 *   outdated, unverified (in place)  with `overwrite`: the file, or a directory's attributes
 *   attributes, xattrs, names,       attributes and names for the existing inode (in_place.ts)
 *   lost+found
 *
 * A repair keeps inode numbers, so the catalogue also has the names that a report lacks. Both are
 * sorted by inode number in scratch space, and joined.
 *
 * Invariants
 *   - only a path that the report lists as outdated or unverified can be overwritten, and only
 *     with the archived state of the same inode
 *   - the catalogue may be older than an inode, and so grant more access. Its attributes are used
 *     only if its ctime is the current one, if the inode has none of its own, or with `overwrite`.
 *     That is decided here, because restoring an entry changes the ctime of its directory
 */
import { decodePath } from '../../env/os/path_bytes.js';
import type { Submounts } from '../../env/os/submounts.js';
import { joinSorted } from '../../util/join.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import type { InodeLine, Link } from '../catalogue/line.js';
import { ROOT_INO, isSafeName } from '../catalogue/line.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import { hasReusedInos } from '../catalogue/volume_origin.js';
import type { Rows } from '../spill/rows.js';
import { sortable } from '../spill/sorter.js';
import { typeOf } from '../volume/file_type.js';
import { readPosix } from '../volume/row_pages.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';
import { unless } from './directory.js';
import { encodeNames } from './item_text.js';
import { LaterNames } from './later_names.js';
import type { SourceList } from './long_list.js';
import type { Recovery } from './recovery.js';
import type { Path } from './selection.js';
import { SpillMap } from '../spill/spill_map.js';
import type { Substitutes } from './substitutes.js';
import type { TreeDirectory, TreeFileSystem, TreeStat } from './tree.js';
import { joinPath, openAt, splitPath as split } from './tree.js';

const SLASH = 0x2f;
/** The mode that a repair gives a directory whose inode is lost. */
const INVENTED_MODE = 0o040700;

/** What is known of a file whose data is lost. */
export type LostInode =
  Pick<InodeLine, 'uid' | 'gid' | 'size' | 'project' | 'crtime' | 'mtime' | 'ctime'>;

export interface ListedLoss {
  kind: string;
  ino: number;
  /** One that does not start with a slash is below an unknown directory. */
  paths: Buffer[];
  newPath: Buffer | null;
  inodeRanges: [first: number, last: number][];
  /** For an intact inode that was removed for its data. Only a JSON report has it. */
  removed?: LostInode;
}

/** An inode that exists, with its state and its paths in the catalogue. */
export interface Existing {
  at: Path;
  kinds: ReadonlySet<string>;
  inode: InodeLine;
  paths: Path[];
  /** It has a name that the catalogue lacks, which a private directory may have replaced. */
  isMisplaced: boolean;
}

export interface Listed {
  existing: AsyncIterable<Existing>;
  /** To restore before the selected paths, none of which is one of these names. */
  renamed: LaterNames;
  /** Renamed files whose new directory is missing. The restore may bring that back. */
  moves: AsyncIterable<{ from: Path; to: Path }>;
  /** Files that are gone, and that neither the report nor the catalogue can name. */
  nameless: number[];
  /** Inodes that stay as the repair has left them. */
  left: number[];
}

const includes = (paths: readonly Path[], path: Path): boolean =>
  paths.some((other) => joinPath(other).equals(joinPath(path)));
const isState = (path: Path): boolean => path[0]?.toString() === STATE_DIR;
const sharesPath = ({ paths }: ListedLoss, archived: readonly Path[]): boolean =>
  paths.some((path) => path[0] === SLASH && includes(archived, split(path)));

type Loss = ListedLoss & { isExempt: boolean };
type ByInode<Value> = Rows<[ino: number], Value>;

interface SortedLosses {
  inos: InoBitmap;
  table: ByInode<Loss>;
}

interface SelectOptions {
  /** The repaired one, and its mount point. */
  volume: Volume;
  path: string;
  submounts?: Submounts;
  fs: TreeFileSystem;
  overwrite: boolean;
  /** Gets the paths to restore. */
  sources: SourceList;
  /** Gets those of them whose inode the catalogue lacks. */
  substitutes: Substitutes;
}

/** Reads the whole report, so that an invalid one fails before the catalogue is loaded. */
export async function sortLosses(recovery: Recovery,
  losses: Iterable<ListedLoss> | AsyncIterable<ListedLoss>): Promise<SortedLosses> {
  const [inos, table] = [new InoBitmap(), recovery.newRows<[number], Loss>()];
  for await (const loss of losses) {
    inos.add(loss.ino);
    await table.add([loss.ino], { isExempt: recovery.exempt?.hasLoss(loss) === true, ...loss });
    recovery.progress.count('losses read', table.count);
  }
  return { inos, table };
}

/** The listed inodes and all directories of a snapshot. */
class Inodes {
  constructor(readonly listed: InoBitmap, private readonly directories: SpillMap<Link>) {}

  /** @param lines gets one for each name of a listed inode */
  async read(snapshot: Snapshot, lines: ByInode<InodeLine>): Promise<void> {
    if (snapshot.root !== null) await lines.add([ROOT_INO], snapshot.root);
    for await (const { inode, dir, name } of snapshot.placed()) {
      if (typeOf(inode) === 'directory') await this.directories.set(`${inode.ino}`, { dir, name });
      if (!this.listed.has(inode.ino)) continue;
      await lines.add([inode.ino], { ...inode, links: [{ dir, name }] });
    }
  }

  async pathsOf(inode: InodeLine | undefined): Promise<Path[]> {
    if (inode?.ino === ROOT_INO) return [[]];
    const paths: Path[] = [];
    for (const link of inode?.links ?? []) {
      const path = await this.pathOf(link);
      if (path !== null) paths.push(path);
    }
    return paths;
  }

  private async pathOf({ dir, name }: Link): Promise<Path | null> {
    const [names, visited] = [[name], new Set<number>()];
    for (let at = dir; at !== ROOT_INO;) {
      const link = await this.directories.get(String(at));
      // A snapshot is not atomic, so its directories can form a loop.
      if (link === undefined || visited.has(at)) return null;
      visited.add(at);
      names.push(link.name);
      at = link.dir;
    }
    return names.reverse();
  }
}

class Selector {
  readonly result: Listed;
  private readonly existing: Rows<[path: string], Existing>;
  private readonly moves: Rows<[from: string], { from: Path; to: Path }>;
  private readonly wanted: ByInode<{ ino: number; names: Path; later: Path | undefined }>;
  /** The paths of `result.renamed`. */
  private readonly taken: SpillMap<true>;

  constructor(private readonly recovery: Recovery, private readonly snapshot: Snapshot,
    private readonly root: TreeDirectory, private readonly inodes: Inodes,
    private readonly o: SelectOptions) {
    [this.existing, this.moves] = [recovery.newRows(), recovery.newRows()];
    this.wanted = recovery.newRows();
    this.taken = recovery.newMap();
    this.result = { existing: this.existing.drain(), moves: this.moves.drain(),
      renamed: new LaterNames(recovery.newRows()), nameless: [], left: [] };
  }

  /** @param losses all of one inode */
  async add(ino: number, losses: readonly Loss[], inode: InodeLine | undefined):
  Promise<void> {
    const { result, inodes } = this;
    const kinds = new Set(losses.map((loss) => loss.kind));
    const reported = (losses[0]?.paths ?? []).filter((path) => path[0] === SLASH).map(split);
    const archived = await inodes.pathsOf(inode);
    const newPath = losses.find((loss) => loss.newPath !== null)?.newPath ?? null;
    if ([...reported, ...archived].some(isState)) return;
    if (archived.length === 0 && losses.some(({ isExempt }) => isExempt)) {
      this.recovery.exempt?.count(ino);
      return;
    }

    if (kinds.has('possibly-deleted') && archived.length === 0) {
      result.left.push(ino);
    } else if (kinds.has('removed') || kinds.has('possibly-deleted')
      || (kinds.has('unverified') && newPath !== null)) {
      const crtime = losses.find((loss) => loss.removed !== undefined)?.removed?.crtime ?? null;
      if (archived.length === 0) {
        for (const path of reported) await this.o.substitutes.add(path, crtime);
      }

      // The names of a possibly deleted file come from older metadata.
      const names = kinds.has('possibly-deleted') ? [] : reported;
      const hasAllNames = crtime !== null && names.length === losses[0]?.paths.length;
      const hasOtherContents = losses.every(({ removed }) => removed?.mtime !== inode?.mtime);
      const hasLaterName = names.some((path) => !includes(archived, path));
      for (const path of hasOtherContents && hasLaterName ? archived : []) {
        await this.o.substitutes.noteDirectories(path, await this.archivedDirectories(path));
      }
      await this.addGone(ino, inode, names, archived, hasAllNames && names.length > 0);
    } else {
      const ranges = losses.flatMap((loss) => loss.inodeRanges);
      const at = newPath === null ? reported[0] : split(newPath);
      if (ranges.length > 0 && archived[0] !== undefined) {
        await this.addEntries(ino, archived[0], at ?? archived[0], ranges);
      }
      for (const settled of ['unknown', 'offline']) kinds.delete(settled);
      if (kinds.size > 0) await this.addExisting(ino, kinds, at, reported, inode);
    }
  }

  /** Selects the wanted paths, except those that a renamed file gets. Call it after all `add`. */
  async finish(): Promise<void> {
    const { result } = this;
    for await (const { ino, names, later } of this.wanted.drain()) {
      if (await this.isTaken(names)) {
        result.left.push(ino);
        continue;
      }

      await this.o.sources.add({ shown: `/${decodePath(joinPath(names))}`, names, existing: 0 });
      if (later === undefined) continue;
      await this.moves.add([encodeNames(names)], { from: names, to: later });
    }
    result.left = [...new Set(result.left)];
  }

  private async isTaken(path: Path): Promise<boolean> {
    return await this.taken.get(encodeNames(path)) !== undefined;
  }

  /** @param later where the restored file is moved */
  private addPath(ino: number, path: Path, later?: Path): Promise<void> {
    return this.wanted.add([ino], { ino, names: path, later });
  }

  private async statAt(path: Path): Promise<TreeStat | null> {
    if (path.length === 0) return this.root.file.inode();
    if (!path.every(isSafeName)) return null;
    await using file = await unless(openAt(this.root, path), 'ENOENT', 'ENOTDIR', 'ELOOP');
    return await file?.inode() ?? null;
  }

  private async inoAt(path: Path): Promise<number | null> {
    const stat = await this.statAt(path);
    return stat === null ? null : Number(stat.ino);
  }

  private async archivedDirectories(path: Path): Promise<InodeLine[]> {
    const { snapshot } = this;
    const directories = snapshot.root === null ? [] : [snapshot.root];
    for (const name of path.slice(0, -1)) {
      const entry = await snapshot.lookup([name], directories.at(-1)?.ino);
      if (entry !== null) directories.push(entry.inode);
    }
    return directories;
  }

  /** The inode numbers of the directories above a path, as far as they exist. */
  private async directoriesAbove(path: Path, directory = this.root): Promise<number[]> {
    const [name, ...rest] = path;
    if (name === undefined || rest.length === 0) return [];

    await using next = await unless(directory.openDirectory(name), 'ENOENT', 'ENOTDIR', 'ELOOP');
    if (next === null) return [];
    return [Number((await next.file.inode()).ino), ...await this.directoriesAbove(rest, next)];
  }

  /** Whether an interrupted run has left a name that the file's other names must be linked to. */
  private async isLinkSource(path: Path, { crtime }: InodeLine, nlink: number): Promise<boolean> {
    if (nlink === 1 || this.o.overwrite) return false;

    await using file = await unless(this.o.volume.openPath(joinPath(path)), 'ENAMETOOLONG');
    return (await file?.stat())?.crtimeNs === crtime;
  }

  /** @returns false if the directory of `to` is missing */
  private async addRenamed(inode: InodeLine, from: Path, to: Path, nlink: number):
  Promise<boolean> {
    // The name may be from an earlier run, or belong to another file.
    const isUsable = to.every(isSafeName) && this.o.submounts?.covers(to) !== true &&
      !await this.isTaken(to) &&
      (await this.inoAt(to) === null || await this.isLinkSource(to, inode, nlink));
    if (!isUsable) {
      this.result.left.push(inode.ino);
      return true;
    }

    const inos = await this.directoriesAbove(to);
    if (inos.length < to.length - 1) return false;

    const dir = (await this.snapshot.lookup(from.slice(0, -1)))?.inode.ino ?? ROOT_INO;
    await this.result.renamed.add(to, inos, { inode, dir, nlink, role: 'named',
      path: joinPath(from).toString('latin1'), position: this.snapshot.chain.head.position });
    await this.taken.set(encodeNames(to), true);
    return true;
  }

  /**
   * A file that was renamed since the last catalogue part may now be in a private directory.
   * @param hasAllNames the report proves that the file had no other name
   */
  private async addGone(ino: number, inode: InodeLine | undefined, reported: Path[],
    archived: Path[], hasAllNames: boolean): Promise<void> {
    let paths = archived.length === 0 ? reported : archived;
    if (inode !== undefined && typeOf(inode) !== 'directory' && archived[0] !== undefined) {
      const renamed = reported.filter((path) => !includes(archived, path));
      const former = archived.filter((path) => !includes(reported, path));
      const obsolete = new Set(hasAllNames ? former : former.slice(0, renamed.length));
      paths = archived.filter((path) => !obsolete.has(path));

      const nlink = renamed.length + paths.length;
      for (const [i, to] of renamed.entries()) {
        const from = former[i];
        const isAdded = await this.addRenamed(inode, from ?? archived[0], to, nlink);
        if (isAdded || from === undefined) continue;

        if (await this.inoAt(from) === null) await this.addPath(ino, from, to);
        else paths.push(from);
      }
    }

    if (reported.length + archived.length === 0) this.result.nameless.push(ino);
    for (const path of paths) {
      if (!this.o.overwrite || await this.inoAt(path) === null) await this.addPath(ino, path);
      else this.result.left.push(ino);
    }
  }

  private async addEntries(dir: number, archived: Path, at: Path,
    ranges: readonly [number, number][]): Promise<void> {
    for await (const { name, inode: { ino } } of this.snapshot.children(dir)) {
      const path = [...archived, name];
      if (!this.inodes.listed.has(ino) && !isState(path)
        && ranges.some(([first, last]) => first <= ino && ino <= last)
        && await this.inoAt([...at, name]) === null && await this.inoAt(path) === null
        && await readPosix(this.o.volume, BigInt(ino)) === null) {
        await this.addPath(ino, path);
      }
    }
  }

  private async addExisting(ino: number, kinds: ReadonlySet<string>, at: Path | undefined,
    reported: Path[], inode: InodeLine | undefined): Promise<void> {
    const { result } = this;
    const isDoubtful = kinds.has('outdated') || kinds.has('unverified');
    const stat = at === undefined ? null : await this.statAt(at);
    if (inode === undefined || at === undefined || stat === null || Number(stat.ino) !== ino
      || (isDoubtful && !this.o.overwrite)) {
      result.left.push(ino);
      return;
    }
    const paths = await this.inodes.pathsOf(inode);
    const current: Path[] = [];
    for (const path of reported) if (await this.inoAt(path) === ino) current.push(path);
    const known = current.filter((path) => includes(paths, path));
    if (isDoubtful && typeOf(inode) !== 'directory') {
      for (const path of known) await this.addPath(ino, path);
      if (known.length === 0 || known.length < current.length) result.left.push(ino);
    } else if (kinds.has('attributes') ? Number(stat.mode) === INVENTED_MODE && stat.uid === 0n
      : kinds.has('outdated') || stat.ctimeNs === inode.ctime) {
      const isMisplaced = kinds.has('names') && known.length < current.length;
      await this.existing.add([encodeNames(at)], { at, kinds, inode, paths, isMisplaced });
    } else {
      result.left.push(ino);
    }
  }
}

export async function selectListed(recovery: Recovery, snapshot: Snapshot,
  { inos, table }: SortedLosses, o: SelectOptions): Promise<Listed> {
  await using root = await o.fs.open(o.path);
  await using directories = new SpillMap<Link>(recovery.spill);
  const [inodes, lines] = [new Inodes(inos, directories), recovery.newRows<[number], InodeLine>()];
  await inodes.read(snapshot, lines);
  const selector = new Selector(recovery, snapshot, root, inodes, o);
  const needsPath = await hasReusedInos(o.volume, snapshot, inos);
  const joined =
    joinSorted<Loss | InodeLine>([table.drain(), lines.drain()], ({ ino }) => sortable(ino));
  for await (const [losses, names] of joined as AsyncIterable<[Loss[], InodeLine[]]>) {
    const inode = names[0] && { ...names[0], links: names.flatMap(({ links }) => links) };
    if (losses[0] === undefined) continue;

    // Until a rebuilt volume has its own catalogue, its inode numbers can belong to other files
    // there. Files that were created together share their crtime, so a path has to match too.
    const isOther = losses.some(({ removed }) => removed && removed.crtime !== inode?.crtime) ||
      (needsPath && !sharesPath(losses[0], await inodes.pathsOf(inode)));
    await selector.add(losses[0].ino, losses, isOther ? undefined : inode);
  }
  await selector.finish();
  return selector.result;
}
