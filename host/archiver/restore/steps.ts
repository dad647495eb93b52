/**
 * A walk through catalogue entries as a sequence of steps, so that `sync_tree.ts` can run
 * it twice, first to choose versions and then to create inodes, and can look ahead.
 *
 * Invariant: every `enter` has its `leave`, and a directory in `visited` is not entered again.
 */
import { InoBitmap } from '../catalogue/ino_set.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import { hasData } from '../catalogue/records.js';
import type { Entry, Namespace, Snapshot } from '../catalogue/snapshot.js';
import { typeOf } from '../volume/file_type.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Place } from './report.js';

export const LOST_AND_FOUND = 'lost+found';

/** An entry and where it comes from. */
export interface Item extends Entry {
  /** In the destination. */
  place: Place;
  /** In the archived volume, with one character per byte; null for a stray. */
  path: string | null;
  /** The inode number of its directory. */
  dir: number;
  /** Of the newest catalogue part that may describe it. */
  position: number;
  /**
   * `named`: the user gave its path. `ancestor`: it only leads to such a path. `existing`: the same
   * for a directory of the destination, which `inode` does not describe.
   */
  role?: 'named' | 'ancestor' | 'existing';
}

export interface Step {
  kind: 'enter' | 'leaf' | 'leave';
  item: Item;
}

export type Steps = AsyncGenerator<Step, void, undefined>;

/** @param parent null for the root */
export function childItem(parent: Item | null, entry: Entry, position: number): Item {
  const name = entry.name.toString('latin1');
  const path = parent === null ? name : parent.path === null ? null : `${parent.path}/${name}`;
  // A spread that is followed by other properties takes microseconds.
  return { place: { parent: parent?.place ?? null, name }, path, dir: parent?.inode.ino ?? ROOT_INO,
    position, name: entry.name, inode: entry.inode, nlink: entry.nlink,
    isDeleted: entry.isDeleted };
}

/** An item and everything below it. */
export async function* stepsOf(snapshot: Namespace, top: Item, visited: InoBitmap): Steps {
  // Nested generators would pass each step through every level.
  const open: { item: Item; children: AsyncIterator<Entry, void> }[] = [];
  for (let item: Item | null = top; ;) {
    if (item !== null && typeOf(item.inode) !== 'directory') {
      yield { kind: 'leaf', item };
    } else if (item !== null && !visited.has(item.inode.ino)) {
      visited.add(item.inode.ino);
      yield { kind: 'enter', item };
      open.push({ item, children: snapshot.children(item.inode.ino) });
    }
    const level = open.at(-1);
    if (level === undefined) return;
    const next = await level.children.next();
    item = next.done === true ? null : childItem(level.item, next.value, top.position);
    if (item !== null) continue;
    open.pop();
    yield { kind: 'leave', item: level.item };
  }
}

/** An entry for the directory of the strays, under a name that the catalogue allows. */
async function lostAndFound(snapshot: Snapshot, root: InodeLine): Promise<Entry> {
  for (let n = 0; ; n++) {
    const name = Buffer.from(n === 0 ? LOST_AND_FOUND : `${LOST_AND_FOUND}.${n}`);
    const entry = await snapshot.lookup([name]);
    if (entry === null) {
      return { name, nlink: 1, inode: { ...root, mode: 0o40700, uid: 0, gid: 0, xattrs: [] } };
    }
    if (typeOf(entry.inode) === 'directory') return entry;
  }
}

/** A lost ledger is created again as another inode, which takes the name of its earlier line. */
function isStrayLedger({ name, inode }: Entry): boolean {
  return typeOf(inode) === 'file' && inode.uid === 0 && inode.size <= 1n && !hasData(inode) &&
    /^\d+-\d{18,20}$/.test(name.toString());
}

/** The whole tree, and then lost+found with the entries that have no valid path. */
export async function* allSteps(snapshot: Snapshot, root: InodeLine,
  onStray?: (count: number) => void): Steps {
  const { position } = snapshot.chain.head;
  const visited = new InoBitmap();
  visited.add(ROOT_INO);
  for await (const entry of snapshot.children(ROOT_INO)) {
    if (entry.name.toString() === STATE_DIR) await snapshot.skip(entry, visited);
    else yield* stepsOf(snapshot, childItem(null, entry, position), visited);
  }
  let item: Item | null = null;
  let strays = 0;
  for await (const stray of snapshot.strays(visited)) {
    if (isStrayLedger(stray)) continue;
    if (item === null) {
      item = { ...childItem(null, await lostAndFound(snapshot, root), position), path: null };
      yield { kind: 'enter', item };
    }
    onStray?.(++strays);
    yield* stepsOf(snapshot, childItem(item, stray, position), visited);
  }
  if (item !== null) yield { kind: 'leave', item };
}

/** Creates directories; `D` is its handle of one. */
export interface DirectoryCreator<D> {
  /** @returns null if the directory cannot be created, which it has reported */
  enter(parent: D, item: Item): Promise<D | null>;
  /** Sets the directory's attributes once its entries are complete. */
  leave(directory: D, entry: Pick<Entry, 'inode'>): Promise<void>;
}

/** The open directories of a walk. */
export class Levels<D> {
  private readonly stack: (D | null)[];

  constructor(top: D, private readonly creator: DirectoryCreator<D>) {
    this.stack = [top];
  }

  /** Null below a directory that could not be created. */
  get current(): D | null {
    return this.stack.at(-1) ?? null;
  }

  /** Enters or leaves a directory. */
  async follow({ kind, item }: Step): Promise<void> {
    const { current } = this;
    if (kind === 'enter') {
      this.stack.push(current === null ? null : await this.creator.enter(current, item));
    } else if (kind === 'leave') {
      this.stack.pop();
      if (current !== null) await this.creator.leave(current, item);
    }
  }
}
