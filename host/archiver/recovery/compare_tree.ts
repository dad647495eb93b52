/**
 * Compares every path of a catalogue with a volume: the name, the type and the mtime.
 *
 * It lists each directory once and describes the inodes with batch calls, because opening a path
 * costs ten times as much.
 *
 * Invariants
 *   - it changes nothing, and stages no file
 *   - memory holds at most `LISTED_MAX` names for each directory of the current path
 */
import { mapAhead } from '../../util/async.js';
import { HOLELESS_PARTS, lineOf } from '../catalogue/describe.js';
import type { InodeLine } from '../catalogue/line.js';
import { isUncopied, xattrMap } from '../catalogue/records.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import { hasType } from '../restore/compare.js';
import { unless } from '../restore/directory.js';
import { namesOf, pathOf } from '../restore/report.js';
import type { Item } from '../restore/steps.js';
import { allSteps } from '../restore/steps.js';
import { joinPath } from '../restore/tree.js';
import { CONFLICT, RECORD_PARTS } from '../state/record.js';
import { DEFAULT_TUNING } from '../tuning.js';
import { typeOf } from '../volume/file_type.js';
import type { Row } from '../volume/row.js';
import { RowLookup, tasksAhead } from '../volume/row_pages.js';
import type { Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';

/** The further names of a directory are looked up singly. */
const LISTED_MAX = 100_000;

/** `outdated`: the catalogue has a later version. `conflict`: both have it unresolved. */
type DifferenceKind = 'missing' | 'outdated' | 'conflict';

export interface TreeDifference {
  item: Item;
  path: string;
  kind: DifferenceKind;
  /** The catalogue knows of no copy of the file's contents. */
  isUncopied: boolean;
}

/** A name of the catalogue, and what the volume has there. */
export interface ComparedName {
  item: Item;
  /** The volume's directory; null if it is missing. */
  dirIno: bigint | null;
  /** Null if the volume lacks the name. */
  ino: bigint | null;
  kind: DifferenceKind | null;
}

export interface CompareOptions {
  /** The volume has written that catalogue, and can have renamed its inodes since. */
  mayBeAhead?: boolean;
  /** Only a rebuild gives every stray its place in lost+found. */
  hasStrays?: boolean;
  /** In place of `LISTED_MAX`. */
  listedMax?: number;
  /** Gets each name, in the order of the walk. */
  onCompared?(name: ComparedName): void;
  /** Gets each inode that is found, with `RECORD_PARTS`. */
  onInode?(row: Row): void;
}

/** A directory of the volume. */
interface Listing {
  ino: bigint;
  /** By names with one character per byte. */
  inos: Map<string, bigint>;
  isComplete: boolean;
}

/** @returns null if the inode is no directory */
async function listingOf(volume: Volume, ino: bigint | null, listedMax: number):
Promise<Listing | null> {
  await using directory = ino === null ? null : await volume.open(ino);
  if (directory?.posix.type !== 'directory') return null;

  const inos = new Map<string, bigint>();
  for await (const entry of directory.entries()) {
    if (inos.size === listedMax) return { ino: directory.ino, inos, isComplete: false };
    inos.set(entry.name.toString('latin1'), entry.ino);
  }
  return { ino: directory.ino, inos, isComplete: true };
}

async function lookUp(volume: Volume, parent: Listing | null, { name, place }: Item):
Promise<bigint | null> {
  const listed = parent?.inos.get(place.name) ?? null;
  if (listed !== null || parent === null || parent.isComplete) return listed;

  const ino = await volume.lookUp?.(parent.ino, name);
  if (ino !== undefined) return ino;

  await using file =
    await unless(volume.openPath(joinPath(namesOf(place))), 'ENOTDIR', 'ENAMETOOLONG');
  return file?.ino ?? null;
}

/** Each name of the catalogue, with the volume's directory at the path of its parent. */
async function* namesWithParents(volume: Volume, snapshot: Snapshot, root: InodeLine,
  listedMax = LISTED_MAX): AsyncGenerator<{ item: Item; parent: Listing | null }, void, undefined> {
  const open = [await listingOf(volume, ROOT_INO, listedMax)];

  for await (const { kind, item } of allSteps(snapshot, root)) {
    if (kind === 'leave') {
      open.pop();
      continue;
    }

    const parent = open.at(-1) ?? null;
    yield { item, parent };
    if (kind !== 'enter') continue;

    open.push(await listingOf(volume, await lookUp(volume, parent, item), listedMax));
  }
}

/** Whether the volume has that very inode, under any name, and no older than the line. */
async function hasInode(lines: RowLookup, inode: InodeLine): Promise<boolean> {
  const own = lineOf(await lines.get(BigInt(inode.ino)));
  if (own === null || !hasType(own.mode, inode)) return false;
  return own.crtime === inode.crtime && (typeOf(inode) !== 'file' || own.mtime >= inode.mtime);
}

function differenceOf(row: Row | null, inode: InodeLine): DifferenceKind | null {
  if (row === null || !hasType(row.posix.mode, inode)) return 'missing';
  if (typeOf(inode) !== 'file') return null;
  if (row.posix.mtimeNs < inode.mtime) return 'outdated';

  // No earlier step reports an offline file whose conflict is in the dump already.
  return xattrMap(inode).has(CONFLICT) && row.xattrs.has(CONFLICT) ? 'conflict' : null;
}

/** What the catalogue has and the volume lacks. The entries of a missing directory are omitted. */
export async function* compareTree(volume: Volume, snapshot: Snapshot, o: CompareOptions = {}):
AsyncGenerator<TreeDifference, void, undefined> {
  if (snapshot.root === null) return;

  const d = { volume, tuning: DEFAULT_TUNING };
  // Opening a file would break its lease.
  const attributes = new RowLookup(d, { posixOnly: true, evenIfOpen: true });
  const records = new RowLookup(d, { ...RECORD_PARTS, evenIfOpen: true });
  const lines = new RowLookup(d, { ...HOLELESS_PARTS, evenIfOpen: true });
  const compareName = async (item: Item, parent: Listing | null): Promise<ComparedName> => {
    const ino = await lookUp(volume, parent, item);
    const needsRecords = o.onInode !== undefined || xattrMap(item.inode).has(CONFLICT);
    const row = ino === null ? null : await (needsRecords ? records : attributes).get(ino);
    if (row !== null) o.onInode?.(row);

    const kind = differenceOf(row, item.inode);
    const isExpected = kind === null || (item.path === null && o.hasStrays !== true) ||
      (o.mayBeAhead === true && await hasInode(lines, item.inode));
    return { item, dirIno: parent?.ino ?? null, ino, kind: isExpected ? null : kind };
  };
  const names = mapAhead(namesWithParents(volume, snapshot, snapshot.root, o.listedMax),
    tasksAhead(d), ({ item, parent }) => compareName(item, parent));

  let missingDir: string | null = null;
  for await (const name of names) {
    o.onCompared?.(name);
    const { item, kind } = name;
    if (kind === null) continue;

    const path = pathOf(item.place);
    if (missingDir !== null && path.startsWith(missingDir)) continue;
    if (typeOf(item.inode) === 'directory') missingDir = `${path}/`;

    yield { item, path, kind, isUncopied: isUncopied(item.inode) };
  }
}
