/**
 * Finds the last state of paths that the newest snapshot lacks, because they were deleted or moved.
 * Which version of a file's data is used is decided later, in `restore/versions.ts`.
 *
 * It reads all parts once, oldest first, and keeps only the inodes that have a name which occurs in
 * one of the paths. A `Timeline` gives the same answers, but sorts the whole history first.
 *
 * Invariant: as in a snapshot, a line counts only for the parts whose base includes it. The line
 * that deleted it may be in a part that has expired.
 */
import { typeOf } from '../volume/file_type.js';
import type { SearchOptions } from './earlier.js';
import { decoded } from './earlier.js';
import { InoBitmap } from './ino_set.js';
import type { InodeLine } from './line.js';
import { ROOT_INO, inoOfLine } from './line.js';
import type { Lineage } from './lineage.js';
import type { ListedPart } from './part_store.js';
import { replay, validLines } from './replay.js';
import type { Entry } from './snapshot.js';

type Path = readonly Buffer[];

export interface LastState {
  /** The last part at which the path existed. */
  part: ListedPart;
  /** One for each name of the path. */
  entries: Entry[];
  root: InodeLine | null;
  /** For a directory that was always empty: the last one at its path that was not. */
  populated?: LastState;
}

interface Found {
  part: ListedPart;
  root: InodeLine | null;
  inodes: InodeLine[];
}

interface Line {
  inode: InodeLine;
  /** Of its part. */
  number: number;
  places: string[];
}

class Tracker {
  root: InodeLine | null = null;
  /** The directories that have had an entry. */
  parents = new InoBitmap();
  private readonly byPlace = new Map<string, Line>();
  private readonly byIno = new Map<number, Line>();

  /** @param names with one character per byte */
  constructor(private readonly names: ReadonlySet<string>) {}

  /** The inodes along a path, from lines of the parts since `base`. */
  resolve(path: readonly string[], base: number): InodeLine[] | null {
    const inodes: InodeLine[] = [];
    for (const name of path) {
      const parent = inodes.at(-1);
      if (parent !== undefined && typeOf(parent) !== 'directory') return null;
      const line = this.byPlace.get(`${parent?.ino ?? ROOT_INO}/${name}`);
      if (line === undefined || line.number < base) return null;
      inodes.push(line.inode);
    }
    return inodes;
  }

  startChain(): void {
    this.byPlace.clear();
    this.byIno.clear();
    this.parents = new InoBitmap();
  }

  apply(text: string, number: number): void {
    const ino = inoOfLine(text) ?? 0;
    const before = this.byIno.get(ino);
    for (const place of before?.places ?? []) {
      if (this.byPlace.get(place) === before) this.byPlace.delete(place);
    }
    this.byIno.delete(ino);
    const inode = decoded(text);
    if (ino === ROOT_INO) this.root = inode;
    for (const { dir } of inode?.links ?? []) this.parents.add(dir);
    const places = (inode?.links ?? []).flatMap(({ dir, name }) =>
      this.names.has(name.toString('latin1')) ? `${dir}/${name.toString('latin1')}` : []);
    if (inode === null || places.length === 0) return;
    const line = { inode, number, places };
    this.byIno.set(ino, line);
    for (const place of places) this.byPlace.set(place, line);
  }
}

/**
 * A path that never existed has no entry in the result.
 * @param isIgnored whether a state with these inodes along the path does not count
 */
export async function lastStates(lineage: Lineage, paths: readonly Path[], o: SearchOptions,
  isIgnored: (inodes: readonly InodeLine[]) => boolean = () => false):
Promise<Map<Path, LastState>> {
  const texts = new Map(paths.map((path) => [path, path.map((name) => name.toString('latin1'))]));
  const tracker = new Tracker(new Set([...texts.values()].flat()));
  const [found, populated] = [new Map<Path, Found>(), new Map<Path, Found>()];

  const parts = replay(lineage, { ...o, order: 'oldestFirst', onUnreadable: 'skip' });
  for await (const { listed, contents, startsChain } of parts) {
    if (startsChain) tracker.startChain();
    const warn = (why: string): void => { o.warn(`catalogue part ${listed.number}: ${why}`); };
    for (const text of validLines(contents, warn)) tracker.apply(text, listed.number);

    for (const [path, text] of texts) {
      const inodes = tracker.resolve(text, contents.header.base ?? 0);
      if (inodes === null || isIgnored(inodes)) continue;
      const state = { part: listed, root: tracker.root, inodes };
      found.set(path, state);
      if (tracker.parents.has(inodes.at(-1)?.ino ?? ROOT_INO)) populated.set(path, state);
    }
  }

  const stateOf = (path: Path, { part, root, inodes }: Found): LastState => ({ part, root,
    entries: inodes.map((inode, i) =>
      ({ name: path[i] as Buffer, nlink: inode.links.length, inode: { ...inode, links: [] } })),
  });
  return new Map([...found].map(([path, last]) => {
    const [earlier, inode] = [populated.get(path) ?? last, last.inodes.at(-1)];
    const isRecreated = inode !== undefined && typeOf(inode) === 'directory' &&
      inode.crtime !== earlier.inodes.at(-1)?.crtime;
    const state = stateOf(path, last);
    return [path, isRecreated ? { ...state, populated: stateOf(path, earlier) } : state];
  }));
}
