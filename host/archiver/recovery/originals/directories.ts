/**
 * The directories of deleted files: what they were at some catalogue part, and where they are in
 * the recovered tree. They are followed by inode number, so a later rename hides no deletion.
 *
 * Invariants
 *   - a location has the permissions that its path will have, even if another directory is there
 *   - of several deleted directories with one path, only the first that is located returns
 */
import { BoundedCache } from '../../../util/bounded_cache.js';
import type { InodeLine } from '../../catalogue/line.js';
import { ROOT_INO, isSafeName } from '../../catalogue/line.js';
import { permissionsOf } from '../../catalogue/records.js';
import type { Recovery } from '../../restore/recovery.js';
import { hasUnfinishedMode } from '../../restore/tree.js';
import type { SpillMap } from '../../spill/spill_map.js';
import { typeOf } from '../../volume/file_type.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import type { InodeStates } from './history.js';
import type { RecoveredTree } from './recovered_tree.js';
import { childPath, lineAt, lineOf } from './recovered_tree.js';
import { msOf } from './rule.js';

const CACHED_DIRECTORIES = 1000;

/** A directory in the recovered tree. */
export interface Location {
  path: string;
  parent: Location | null;
  inode: InodeLine;
  /** It is yet to be created, or an interrupted run has left it without its attributes. */
  isUnfinished: boolean;
  /** The inode number of the highest deleted directory on its path. */
  deletedTree: number | null;
  /** It cannot return, because a file has a name of its path. */
  isBlocked?: true;
}

/** A directory at one catalogue part. */
export interface Former {
  ino: number;
  part: number;
  parent: number | undefined;
  /** With one character per byte. */
  name: string;
  permissions: string;
  changedMs: number;
}

interface Life {
  formers: Former[];
  last: InodeLine | null;
  isDeleted: boolean;
}

/** From a directory up to the root. */
export function ancestorsOf(location: Location): Location[] {
  const chain: Location[] = [];
  for (let at: Location | null = location; at !== null; at = at.parent) chain.push(at);
  return chain;
}

/** Calls must not overlap. */
export class Directories {
  private readonly lives = new BoundedCache<number, Promise<Life>>(CACHED_DIRECTORIES);
  private readonly locations = new BoundedCache<number, Location | null>(CACHED_DIRECTORIES);
  /** The lines of the deleted directories, by path. */
  private readonly planned: SpillMap<InodeLine>;

  constructor(recovery: Recovery, private readonly states: InodeStates,
    private readonly tree: RecoveredTree) {
    this.planned = recovery.newMap();
  }

  /** @returns undefined if no part up to that one has it */
  async formerAt(dir: number, part: number): Promise<Former | undefined> {
    return (await this.lifeOf(dir)).formers.findLast((former) => former.part <= part);
  }

  /** From a directory up to the root. @returns null if that part has no such path */
  async formerPath(dir: number, part: number): Promise<Former[] | null> {
    const chain = new Map<number, Former>();
    for (let ino: number | undefined = dir; ino !== undefined && !chain.has(ino);) {
      const former = await this.formerAt(ino, part);
      if (former === undefined) break;

      chain.set(ino, former);
      if (ino === ROOT_INO) return [...chain.values()];
      ino = former.parent;
    }
    return null;
  }

  /** @returns null if it has no path in the users' tree */
  async locate(dir: number, below = new Set<number>()): Promise<Location | null> {
    const cached = this.locations.get(dir);
    if (cached !== undefined) return cached;
    // A part is not atomic, so its directories can form a cycle.
    if (below.has(dir)) return null;

    const location = await this.find(dir, below.add(dir));
    this.locations.set(dir, location);
    return location;
  }

  private async find(dir: number, below: Set<number>): Promise<Location | null> {
    const { volume } = this.tree;
    if (dir === ROOT_INO) {
      const inode = await lineOf(volume, ROOT_INO);
      return inode && { path: '', parent: null, inode, isUnfinished: false, deletedTree: null };
    }

    const { last, isDeleted } = await this.lifeOf(dir);
    const link = last?.links[0];
    if (last === null || link === undefined || !isSafeName(link.name)) return null;

    const parent = await this.locate(link.dir, below);
    const path = parent && childPath(parent.path, link.name);
    if (parent === null || path === null || path === STATE_DIR) return null;

    const own = parent.isBlocked ? null : await lineAt(volume, path);
    const isDirectory = own !== null && typeOf(own) === 'directory';
    if (!isDirectory && !isDeleted) return null;
    if (parent.isBlocked || (own !== null && !isDirectory)) {
      return { path, parent, inode: last, isUnfinished: true, deletedTree: null, isBlocked: true };
    }

    const isUnfinished = own === null ||
      (isDeleted && hasUnfinishedMode(own.mode) && [0, last.uid].includes(own.uid));
    if (isUnfinished) {
      const inode = await this.plan(path, last);
      return { path, parent, inode, isUnfinished, deletedTree: parent.deletedTree ?? inode.ino };
    }

    // A second run must decide as the one that has put the directory back.
    const hasReturned = isDeleted && own.crtime === last.crtime;
    const deletedTree = parent.deletedTree ?? (hasReturned ? dir : null);
    return { path, parent, inode: own, isUnfinished, deletedTree };
  }

  private async plan(path: string, inode: InodeLine): Promise<InodeLine> {
    const earlier = await this.planned.get(path);
    if (earlier !== undefined) return earlier;

    await this.planned.set(path, inode);
    return inode;
  }

  private lifeOf(ino: number): Promise<Life> {
    return this.lives.getOrCompute(ino, () => this.readLife(ino));
  }

  private async readLife(ino: number): Promise<Life> {
    const life: Life = { formers: [], last: null, isDeleted: false };
    for (const { part, inode } of await this.states.of(ino)) {
      life.isDeleted = inode === null;
      if (inode === null || typeOf(inode) !== 'directory') continue;

      life.last = inode;
      const [link] = inode.links;
      life.formers.push({ ino, part, parent: link?.dir, name: link?.name.toString('latin1') ?? '',
        permissions: permissionsOf(inode), changedMs: msOf(inode.ctime) });
    }
    if (this.tree.unrecorded?.inodes.has(ino) === true) life.isDeleted = true;
    if (this.tree.ahead === null) return life;

    const own = await lineOf(this.tree.volume, ino);
    return { formers: life.formers, last: own ?? life.last, isDeleted: own === null };
  }
}
