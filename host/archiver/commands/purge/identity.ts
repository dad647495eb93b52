/**
 * Decides which inodes in different branches of the catalogue are the same file or directory.
 *
 * A rebuild, a loaded dump and a missing part each start a branch. A file keeps its crtime there,
 * but can get another inode number, and files that were created together share a crtime.
 *
 * Invariant: a file has at most one inode in each branch, so a restored copy is another file.
 */
import { groupBy } from '../../../util/async.js';

/** An inode under one name. `from` and `end` are indexes of parts; `end` is exclusive. */
export interface Sighting {
  branch: number;
  ino: number;
  path: string;
  from: number;
  end: number;
  /** It lasts to the end of its branch, and no part shows its deletion. */
  isOpenEnded: boolean;
  segments: [container: string, at: number, length: number, sha256: string][];
}

const hashesOf = ({ segments }: Sighting): string[] => segments.map(([, , , sha256]) => sha256);

/** The strongest first. A deleted file can return from a dump, but only under its own name. */
const MATCHES: { keysOf: (s: Sighting) => string[]; needsOpenEnd: boolean }[] = [
  { keysOf: (s) => hashesOf(s).map((hash) => `${hash} ${s.path}`), needsOpenEnd: false },
  { keysOf: ({ path }) => [path], needsOpenEnd: false },
  { keysOf: hashesOf, needsOpenEnd: true },
  { keysOf: ({ ino }) => [String(ino)], needsOpenEnd: true },
];

export function startOf(file: readonly Sighting[]): number {
  return file.reduce((min, { from }) => Math.min(min, from), Infinity);
}

export function endOf(file: readonly Sighting[]): number {
  return file.reduce((max, { end }) => Math.max(max, end), 0);
}

export function lastNamesOf(file: readonly Sighting[]): Sighting[] {
  const end = endOf(file);
  return file.filter((each) => each.end === end);
}

/** Appends each inode of one branch to the file that it continues, or as a new file. */
function addBranch(files: Sighting[][], inodes: Set<Sighting[]>): void {
  const unmatched = new Set(files);
  for (const { keysOf, needsOpenEnd } of MATCHES) {
    const byKey = new Map<string, Sighting[]>();
    for (const file of unmatched) {
      const known = needsOpenEnd ? lastNamesOf(file).filter((each) => each.isOpenEnded) : file;
      for (const key of known.flatMap(keysOf)) byKey.set(key, file);
    }

    for (const inode of inodes) {
      const candidates = new Set(inode.flatMap(keysOf).map((key) => byKey.get(key)));
      const file = [...candidates].find((each) =>
        each !== undefined && unmatched.has(each) && endOf(each) <= startOf(inode));
      if (file === undefined) continue;
      for (const sighting of inode) file.push(sighting);
      unmatched.delete(file);
      inodes.delete(inode);
    }
  }
  for (const inode of inodes) files.push(inode);
}

/** @param sightings all with one crtime @returns those of each file, oldest first */
export function filesOf(sightings: readonly Sighting[]): Sighting[][] {
  const files: Sighting[][] = [];
  const sorted = sightings.toSorted((a, b) => a.from - b.from);
  for (const inBranch of groupBy(sorted, ({ branch }) => branch).values()) {
    addBranch(files, new Set(groupBy(inBranch, ({ ino }) => ino).values()));
  }
  return files;
}
