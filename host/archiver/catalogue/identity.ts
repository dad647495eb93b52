/**
 * Decides which inodes in different branches of the catalogue are the same file or directory.
 *
 * A rebuild, a loaded dump and a missing part each start a branch. A file keeps its crtime there,
 * but can get another inode number, and files that were created together share a crtime.
 *
 * Two inodes are the *same* if they are in one of `files`, *uncertain* if their files are the two
 * sides of an `UncertainMatch`, and otherwise *different*. Each caller has its own rule for doubt:
 * `commands/purge/history.ts` keeps the data, and `restore/user/successors.ts` denies it.
 *
 * Invariants
 *   - a file has at most one inode in each branch, so a restored copy is another file
 *   - inodes are joined only by a match that is unique on both sides.
 */
import { joinSorted } from '../../util/join.js';
import type { SpillTable } from '../spill/spill_table.js';
import { typeOf } from '../volume/file_type.js';
import type { InodeLine } from './line.js';
import { recordsOf } from './records.js';

/** An inode under one name. `from` and `end` count parts; `end` is exclusive. */
export interface Sighting {
  branch: number;
  /** The index of the first part of its chain. */
  chain: number;
  ino: number;
  path: string;
  from: number;
  end: number;
  /** No part of its branch shows its deletion or a later state. */
  isOpenEnded: boolean;
  /** See `Span`. */
  isSuperseded?: boolean;
  /** Null for a directory, whose mtime changes with its entries. */
  mtime: string | null;
  /** Its file was split off another one, which has the earlier names. */
  isSplitOff?: true;
  /** Also where they were before a merge. */
  segments: [container: string, at: number, length: number, sha256: string][];
}

/** Oldest first. */
type File = Sighting[];

/** Each earlier file may be the history of any later one. */
interface UncertainMatch {
  earlier: File[];
  later: File[];
}

export interface Identities {
  files: File[];
  uncertain: UncertainMatch[];
}

export type Contents = Pick<Sighting, 'mtime' | 'segments'>;

export function contentsOf(inode: InodeLine): Contents {
  const segments = recordsOf(inode).flatMap(({ segments, was }) =>
    segments.flatMap((segment) => (was ? [segment, { ...segment, ...was }] : segment)));
  return { mtime: typeOf(inode) === 'file' ? String(inode.mtime) : null,
    segments: segments.map((s) => [String(s.container), s.at, s.length, s.sha256]) };
}

/** Drains a table with lines of the form `KEY OBJECT`, whose keys have the crtime. */
export async function* byCrtime<T>(table: SpillTable): AsyncGenerator<[group: T[], key: string]> {
  const keyOf = (line: string): string => line.slice(0, line.indexOf('{'));
  for await (const [lines = []] of joinSorted([table.drain()], keyOf)) {
    const key = keyOf(lines[0] ?? '');
    yield [lines.map((line) => JSON.parse(line.slice(key.length)) as T), key];
  }
}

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

/** Unlike `lastNamesOf`, it has those of an interim part even if later parts have earlier names. */
export function lastWrittenNamesOf(file: readonly Sighting[]): Sighting[] {
  const written = file.filter(({ isSuperseded }) => isSuperseded !== true);
  return lastNamesOf(written.length > 0 ? written : file);
}

const membersOf = ({ segments }: Sighting): string[] => segments.map(([id, at]) => `${id} ${at}`);
const hashesOf = ({ segments }: Sighting): string[] => segments.map(([, , , sha256]) => sha256);
const isOpenEnded = (file: File): boolean => lastNamesOf(file).some((each) => each.isOpenEnded);

/** The pairs that share a key with each other, and with nothing else. */
function uniquePairs(files: Iterable<File>, inodes: Iterable<File>,
  keysOf: (sighting: Sighting) => string[]): [file: File, inode: File][] {
  // Null if several files have the key.
  const byKey = new Map<string, File | null>();
  for (const file of files) {
    for (const key of new Set(file.flatMap(keysOf))) byKey.set(key, byKey.has(key) ? null : file);
  }

  const pairs: [File, File][] = [];
  for (const inode of inodes) {
    const candidates = new Set(inode.flatMap(keysOf).map((key) => byKey.get(key)));
    candidates.delete(undefined);
    const [file] = candidates;
    if (file && candidates.size === 1) pairs.push([file, inode]);
  }
  const byFile = Map.groupBy(pairs, ([file]) => file);
  return [...byFile.values()].filter(({ length }) => length === 1).flat();
}

/** Removes and returns the versions that `inode` may not descend from, as after loading a dump. */
function splitOffAbandoned(file: File, inode: File, hasSameNumber: boolean): File {
  const hashes = new Set(inode.flatMap(hashesOf));
  // An append leaves the first segments unchanged.
  const shared = file.findLastIndex((each) =>
    each.segments.length > 0 && hashesOf(each).every((hash) => hashes.has(hash)));
  if (file.slice(shared + 1).every(({ segments }) => segments.length === 0)) return [];

  const names = new Set(inode.map(({ path }) => path));
  const hasSameNames = lastNamesOf(file).every(({ path }) => names.has(path));
  if (shared < 0) return hasSameNames ? [] : file.splice(0);
  if (hasSameNames && hasSameNumber) return [];
  return file.splice(shared + 1).map((each) => ({ ...each, isSplitOff: true }));
}

/**
 * Appends each inode of one branch to the file that it continues, or as a new file.
 * @returns the files that were split off
 */
function addBranch({ files, uncertain }: Identities, inodes: Set<File>, chain: number,
  isInVolume: (sighting: Sighting) => boolean): File[] {
  const abandoned: File[] = [];
  // Within one volume, a file changes its inode number only in a roll-forward, which ends a chain.
  const keepsNumber = (each: Sighting): boolean => isInVolume(each) && each.chain === chain;
  const unmatched = new Set(files.filter((file) => !file.some(keepsNumber)));
  const join = (pairs: [File, File][], haveSameNumber = false): void => {
    for (const [file, inode] of pairs) {
      const versions = splitOffAbandoned(file, inode, haveSameNumber);
      if (versions.length > 0) {
        abandoned.push(versions);
        uncertain.push({ earlier: [versions], later: [file] });
      }
      for (const sighting of inode) file.push(sighting);
      unmatched.delete(file);
      inodes.delete(inode);
    }
  };

  join(uniquePairs(files, inodes, (s) => (isInVolume(s) ? [String(s.ino)] : [])), true);
  // A deleted file can return in `rebuild --at`, but only under its own name.
  join(uniquePairs(unmatched, inodes, (s) => membersOf(s).map((member) => `${member} ${s.path}`)));
  join(uniquePairs([...unmatched].filter(isOpenEnded), inodes, membersOf));
  join(uniquePairs(unmatched, inodes, ({ mtime, path }) => [`${mtime ?? ''} ${path}`]));

  // A path alone counts only if no other file can have been renamed to it.
  const byPath = new Map(uniquePairs(unmatched, inodes, ({ path }) => [path]));
  const earlier = [...unmatched].filter(isOpenEnded);
  if (earlier.every((file) => byPath.has(file))) join([...byPath]);
  else uncertain.push({ earlier, later: [...inodes] });

  for (const inode of inodes) files.push(inode);
  return abandoned;
}

/** @param sightings all with one crtime @param volumes by branch, a value unique to its volume */
export function identify(sightings: readonly Sighting[],
  volumes: ReadonlyMap<number, number> = new Map()): Identities {
  const found: Identities = { files: [], uncertain: [] };
  const abandoned: File[][] = [];
  const sorted = sightings.toSorted((a, b) => a.from - b.from);
  for (const [branch, inBranch] of Map.groupBy(sorted, (each) => each.branch)) {
    const inodes = new Set(Map.groupBy(inBranch, ({ ino }) => ino).values());
    abandoned.push(addBranch(found, inodes, inBranch[0]?.chain ?? 0,
      (each) => volumes.has(branch) && volumes.get(each.branch) === volumes.get(branch)));
  }
  return { ...found, files: [...found.files, ...abandoned.flat()] };
}
