/**
 * A walk through catalogue entries as a sequence of steps, so that `restore` and `rebuild` can run
 * it twice, first to choose versions and then to create inodes, and can look ahead.
 *
 * Invariant: every `enter` has its `leave`, and a directory in `visited` is not entered again.
 */
import type { InoBitmap } from '../catalogue/ino_set.js';
import { ROOT_INO } from '../catalogue/line.js';
import type { Entry, Snapshot } from '../catalogue/snapshot.js';
import { typeOf } from '../volume/file_type.js';
import type { Place } from './report.js';

/** An entry and where it comes from. */
export interface Item extends Entry {
  /** In the destination. */
  place: Place;
  /** In the archived volume, with one character per byte; null for a stray. */
  path: string | null;
  /** The inode number of its directory. */
  dir: number;
  /** The newest catalogue part that may describe it. */
  lastNumber: number;
  /** `named`: the user gave its path. `ancestor`: it only leads to such a path. */
  role?: 'named' | 'ancestor';
}

export interface Step {
  kind: 'enter' | 'leaf' | 'leave';
  item: Item;
}

export type Steps = AsyncGenerator<Step, void, undefined>;

/** @param parent null for the root */
export function childItem(parent: Item | null, entry: Entry, lastNumber: number): Item {
  const name = entry.name.toString('latin1');
  const path = parent === null ? name : parent.path === null ? null : `${parent.path}/${name}`;
  return { ...entry, place: { parent: parent?.place ?? null, name }, path,
    dir: parent?.inode.ino ?? ROOT_INO, lastNumber };
}

/** An item and everything below it. */
export async function* stepsOf(snapshot: Snapshot, top: Item, visited: InoBitmap): Steps {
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
    item = next.done === true ? null : childItem(level.item, next.value, top.lastNumber);
    if (item !== null) continue;
    open.pop();
    yield { kind: 'leave', item: level.item };
  }
}

/** Creates directories; `D` is its handle of one. */
export interface DirectoryCreator<D> {
  /** @returns null if the directory cannot be created, which it has reported */
  enter(parent: D, entry: Entry): Promise<D | null>;
  /** Waits for the directory's entries and sets its attributes. */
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
