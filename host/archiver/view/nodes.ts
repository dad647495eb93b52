/**
 * The namespace of the history view, and the node ids of its entries.
 *
 *   DIR/latest, DIR/2027.01.31-12.10.04   symlinks into `.at`, so that walkers stop here
 *   DIR/2h, or any other value of --at    the same, but not listed
 *   DIR/.at/@GMT-2027.01.31-12.10.04      the trees; `.at` is not listed
 *
 *   node id  ╒═══════════════════╤═══════════════════════════════════════╕
 *            │ slot of a part 22 │ archived inode 42, or 0: its symlink  │
 *            ╘═══════════════════╧═══════════════════════════════════════╛
 *
 * The slot also stands for the upper bits of the archived inode number (`times_slots.ts`).
 * SMB clients take `@GMT-` for a token, so the names of the symlinks lack it.
 *
 * Invariants
 *   - a node id is also the inode number that programs see. Hard links share it. Times do not, or
 *     `diff` would take two versions for one file.
 *   - there is no table of nodes, so an id costs no memory and outlasts a restart
 *   - the kernel caches symlinks, so each target has its own id: `latest` moves to another node
 */
import { decodePath, escapePath } from '../../env/os/path_bytes.js';
import { assert, errnoError } from '../../observe/errors.js';
import { parseLineRecord } from '../catalogue/index/records.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO, inoOfLine } from '../catalogue/line.js';
import type { PartName } from '../catalogue/part.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Listing } from './listing.js';
import { TIME_PREFIX } from './times.js';
import { SLOT_BITS } from './times_slots.js';
import type { Tree } from '../catalogue/history/tree.js';
import { lineRange } from '../catalogue/history/tree_records.js';

/** The mount point. */
export const TOP = 1n;
/** The directory of the trees. */
const TIMES = 2n;
const TIMES_NAME = '.at';
export const LATEST_NAME = 'latest';
export const DIRECTORY_MODE = 0o040555;
export const SYMLINK_MODE = 0o120777;

const INO_BITS = 64 - SLOT_BITS;
const RANGE_INOS = 2 ** INO_BITS;
const SYMLINK_INO = 0;
const NS_PER_MS = 1_000_000n;
const STATE_NAME = Buffer.from(STATE_DIR);
/** For `pathText`. Concurrent renames can leave directories in a cycle. */
const DEPTH_MAX = 256;

export interface ViewNode {
  id: bigint;
  listing: Listing;
  /** The newest one for `TOP` and `TIMES`. */
  part: PartName;
  /** Null for the view's own directories and symlinks, whose lines are made up. */
  tree: Tree | null;
  line: InodeLine;
}

export const isOwnDirectory = (id: bigint): boolean => id === TOP || id === TIMES;

const rangeOf = (ino: number): number => Math.floor(ino / RANGE_INOS);

export function idOf(listing: Listing, part: PartName, ino: number): bigint {
  const slot = listing.slotOf(part, rangeOf(ino));
  return (BigInt(slot) << BigInt(INO_BITS)) | BigInt(ino % RANGE_INOS);
}

/** After a restart, an NFS file handle can have a slot that no lookup has claimed again yet. */
async function reclaim(listing: Listing, slot: number, lowBits: number): Promise<void> {
  const candidates = new Map<number, PartName>();
  for (const { partSlot, range } of listing.lasting.slots.earlierUsesOf(slot)) {
    const part = listing.bySlot.get(partSlot);
    if (part !== undefined) candidates.set(range * RANGE_INOS + lowBits, part);
  }
  if (candidates.size === 0) return;

  const ranges = [...candidates.keys()].map((ino) => lineRange(ino, 0));
  for await (const [record] of listing.scan(ranges, 0)) {
    if (record === undefined) continue;

    const ino = inoOfLine(parseLineRecord(record).line) as number;
    listing.slotOf(candidates.get(ino) as PartName, rangeOf(ino));
    return;
  }
}

export function symlinkIdOf(listing: Listing, part: PartName): bigint {
  return idOf(listing, part, SYMLINK_INO);
}

export function treeIdOf(listing: Listing, part: PartName): bigint {
  return idOf(listing, part, ROOT_INO);
}

/** After a restart, another part or range can have the slot of a file handle. Ids end randomly. */
export function generationOf({ id, part, line }: ViewNode): number {
  return isOwnDirectory(id) ? 0 : (parseInt(part.id.slice(-8), 16) + rangeOf(line.ino)) % 2 ** 32;
}

/** The name of a part's tree in `.at`. */
export function treeNameOf(listing: Listing, part: PartName): string {
  const name = listing.names.get(part.id);
  assert(name !== undefined, 'every listed part has a name');
  return name;
}

/** The archive manager's state is no part of a tree. */
export function isHidden(dir: number, name: Buffer): boolean {
  return dir === ROOT_INO && name.equals(STATE_NAME);
}

function ownLine(mode: number, { timeMs }: PartName, target = ''): InodeLine {
  const time = BigInt(timeMs) * NS_PER_MS;
  return {
    ino: 0, mode, uid: 0, gid: 0, size: 0n, rdev: 0n, atime: time, mtime: time, ctime: time,
    crtime: time, version: 0n, dataSeq: 0n, project: 0n, retention: false, links: [], xattrs: [],
    target: Buffer.from(target), holes: [],
  };
}

/** @throws ESTALE if its time has expired */
export async function nodeOf(listing: Listing, id: bigint): Promise<ViewNode> {
  if (isOwnDirectory(id)) {
    const part = listing.latest.head;
    return { id, listing, part, tree: null, line: ownLine(DIRECTORY_MODE, part) };
  }

  const slot = Number(id >> BigInt(INO_BITS));
  const lowBits = Number(BigInt.asUintN(INO_BITS, id));
  await reclaim(listing, slot, lowBits);

  const { partSlot, range } = listing.lasting.slots.useOf(slot);
  const part = listing.partAt(partSlot);
  const ino = range * RANGE_INOS + lowBits;
  if (ino === SYMLINK_INO) {
    const target = `${TIMES_NAME}/${treeNameOf(listing, part)}`;
    return { id, listing, part, tree: null, line: ownLine(SYMLINK_MODE, part, target) };
  }

  const tree = await listing.tree(part);
  const line = await tree.line(ino);
  if (line === null) throw errnoError('ESTALE', 'it did not exist at that time');
  return { id, listing, part, tree, line };
}

export function parentOf({ listing, part, tree, line }: ViewNode): bigint {
  if (tree === null) return TOP;
  if (line.ino === ROOT_INO) return TIMES;

  const [link] = line.links;
  if (link === undefined) throw errnoError('ESTALE', 'it has no name');
  return idOf(listing, part, link.dir);
}

/**
 * The entry with this name, except for the values of `--at`. The kernel asks for `.` and `..` to
 * resolve an NFS file handle.
 */
export async function childOf(dir: ViewNode, name: Buffer): Promise<bigint | null> {
  const { id, listing, part, tree, line } = dir;
  const text = name.toString('latin1');
  if (text === '.') return id;
  if (text === '..') return parentOf(dir);

  if (tree !== null) {
    const found = isHidden(line.ino, name) ? null : await tree.lookup(line.ino, name);
    return found === null ? null : idOf(listing, part, found.ino);
  }

  if (id === TOP && text === TIMES_NAME) return TIMES;
  const named = listing.byName.get(id === TOP ? TIME_PREFIX + text : text);
  if (named === undefined) return null;
  return id === TOP ? symlinkIdOf(listing, named) : treeIdOf(listing, named);
}

/** A path of the node below the mount point, escaped for the log. */
export async function pathText({ id, listing, part, tree, line }: ViewNode): Promise<string> {
  if (isOwnDirectory(id)) return id === TOP ? '.' : TIMES_NAME;

  const names: string[] = [];
  let link = line.links[0];
  while (tree !== null && link !== undefined && names.length < DEPTH_MAX) {
    names.unshift(escapePath(decodePath(link.name)));
    link = (await tree.line(link.dir))?.links[0];
  }
  return [TIMES_NAME, treeNameOf(listing, part), ...names].join('/');
}
