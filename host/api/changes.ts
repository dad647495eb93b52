/**
 * The change feed: inodes in the order of their last change, each in its current state.
 *
 * The file system indexes every inode by the sequence number of its last change; a new change moves
 * it to the end of the index. A walk up to the last committed sequence number therefore finds each
 * changed inode once, regardless of the volume's size. An inode that moves during the walk is found
 * by the next walk. No entry ever appears at a position that a walk has passed, on any mount. So a
 * position is the only state that a reader needs:
 *
 *   data:5b90d00884b7ab6e:53:11371        index, volume, sequence number, inode
 *
 * This cursor stays valid for the life of the volume. Deleted inodes are in no index. Spec:
 * ioctl.md 3, inode.md 10.
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';
import { promisify } from 'node:util';
import type { Clock } from '../env/clock.js';
import { realClock } from '../env/clock.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { mapAhead } from '../util/async.js';
import { U64_MAX } from '../util/bytes.js';
import { hex16 } from '../util/text.js';
import type { ArchiveFile, FileStat, InodeType } from './file.js';
import { TYPES } from './file.js';
import { openFile } from './open.js';
import { afterSeq } from './seq_index.js';
import type { SeqIndex, SeqPosition } from './seq_index.js';

const ROOT_INO = 1n;
const POLL_MS = 1000;
/** Inodes examined concurrently. */
const AHEAD = 16;
/** Bounds the memory for the paths of one inode: any user can make very many long ones. */
export const PATHS_BYTES_MAX = 16 * 1024 * 1024;

/**
 * The kind of the last change. `created`: unchanged since creation. `data`: contents or size.
 * `meta`: anything else (names, attributes, xattrs, release, stage). The contents may also have
 * changed earlier; compare `dataVersion` with that of your copy.
 */
export type LastChange = 'created' | 'data' | 'meta';

/** A changed inode in its current state. */
export interface Change extends Partial<Omit<FileStat, 'crtime'>> {
  /** the cursor for resuming after this change */
  cursor: string;
  ino: bigint;
  type: InodeType;
  /** all its paths from the root of the file system, as bytes; `.` is the root itself */
  paths: Buffer[];
  /** set when `paths` has only those that fit in 16 MiB; `links` lists them all */
  pathsTruncated?: true;
  size: bigint;
  /** absent for inodes that are not opened: symlinks, fifos, sockets and devices */
  last?: LastChange;
}

export interface ChangesOptions {
  /** `data`: contents and sizes of regular files; `meta`: all changes of all inodes */
  index?: SeqIndex;
  /** a cursor, or `now`; from the beginning if not given */
  since?: string;
  /** Wait for further changes instead of returning. */
  follow?: boolean;
  /** Ends the walk. */
  signal?: AbortSignal;
  clock?: Pick<Clock, 'sleep'>;
}

/** The part of `Filesystem` that a walk uses. */
export interface Walked {
  readonly path: string;
  stat(): Promise<{ fsid: bigint; committedSeq: bigint }>;
  inodes(index: SeqIndex, first: SeqPosition): AsyncIterable<SeqPosition>;
  statInode(ino: bigint): Promise<fs.BigIntStats>;
  openFile(ino: bigint, mode: 'scan'): Promise<ArchiveFile>;
  links(ino: bigint): AsyncIterable<{ path: Buffer }>;
}

/** Formats a cursor. */
export function cursorText(index: SeqIndex, fsid: bigint, at: SeqPosition): string {
  return [index, hex16(fsid), at.seq, at.ino].join(':');
}

export interface Cursor {
  index: SeqIndex;
  fsid: bigint;
  at: SeqPosition;
}

/** @throws EINVAL */
export function parseCursor(text: string): Cursor {
  const m = /^(data|meta):([0-9a-f]{16}):(\d{1,20}):(\d{1,20})$/.exec(text);
  const [, index, fsid, seq = '', ino = ''] = m ?? [];
  const at = { seq: BigInt(seq), ino: BigInt(ino) };
  if (fsid === undefined || at.seq > U64_MAX || at.ino > U64_MAX) {
    throw errnoError('EINVAL',
      `'${text}' is not a cursor: use the cursor of a listed change, or 'now'`);
  }
  return { index: index as SeqIndex, fsid: BigInt(`0x${fsid}`), at };
}

/** The index and the position to start after. */
async function start(mount: Walked, o: ChangesOptions): Promise<Cursor> {
  const { fsid, committedSeq } = await mount.stat();
  const index = o.index ?? 'data';
  if (o.since === undefined) return { index, fsid, at: { seq: 0n, ino: 0n } };
  if (o.since === 'now') return { index, fsid, at: { seq: committedSeq, ino: U64_MAX } };
  const cursor = parseCursor(o.since);
  if (cursor.fsid !== fsid) {
    throw errnoError('EINVAL', `the cursor '${o.since}' belongs to another volume; this one is `
      + hex16(fsid));
  }
  if (o.index !== undefined && o.index !== cursor.index) {
    throw errnoError('EINVAL', `the cursor '${o.since}' is for the index ${cursor.index}`);
  }
  if (cursor.at.seq > committedSeq) {
    throw errnoError('EINVAL', `the cursor '${o.since}' is from the future: the volume has `
      + `committed only up to seq ${committedSeq}, so it was probably restored to an earlier `
      + 'state; start again without a cursor');
  }
  return cursor;
}

/** The root of the mount, which cannot be opened by number; null below a bind mount. */
async function openRoot(mount: Walked): Promise<ArchiveFile | null> {
  const stat = promisify(fs.stat) as
    (path: string, o: { bigint: true }) => Promise<fs.BigIntStats>;
  let path = await promisify(fs.realpath)(mount.path);
  for (let at = await stat(path, { bigint: true }); at.ino !== ROOT_INO;) {
    const above = await stat(dirname(path), { bigint: true });
    if (above.dev !== at.dev || path === dirname(path)) return null;
    [path, at] = [dirname(path), above];
  }
  return openFile(path, 'scan');
}

function lastChange(type: InodeType, s: FileStat): LastChange {
  if (s.metaSeq !== s.dataSeq) return 'meta';
  return type === 'file' && s.dataVersion !== 0n ? 'data' : 'created';
}

type Paths = Pick<Change, 'paths' | 'pathsTruncated'>;
type Described = Omit<Change, 'cursor' | 'ino' | keyof Paths>;

async function describeOpen(file: ArchiveFile): Promise<Described> {
  const inode = await file.inode();
  const type = typeOf(inode);
  const { crtime, ...numbers } = await file.stat();
  return { type, size: inode.size, last: lastChange(type, { crtime, ...numbers }), ...numbers };
}

function typeOf(inode: fs.BigIntStats): InodeType {
  const type = Number(inode.mode) & fs.constants.S_IFMT;
  return TYPES[type] ?? 'unknown';
}

/**
 * An inode's current state. Opens only files and directories: opening a device has side effects.
 */
async function describe(mount: Walked, ino: bigint, index: SeqIndex):
Promise<Described | null> {
  if (ino === ROOT_INO) {
    await using root = await openRoot(mount);
    return root === null ? null : await describeOpen(root);
  }
  if (index === 'meta') {
    const inode = await mount.statInode(ino);
    const type = typeOf(inode);
    if (type !== 'file' && type !== 'directory') return { type, size: inode.size };
  }
  await using file = await mount.openFile(ino, 'scan');
  return await describeOpen(file);
}

/** @returns null for an inode that is in no directory */
async function pathsOf(mount: Walked, ino: bigint): Promise<Paths | null> {
  if (ino === ROOT_INO) return { paths: [Buffer.from('.')] };
  const paths: Buffer[] = [];
  let bytes = 0;
  for await (const { path } of mount.links(ino)) {
    bytes += path.length;
    if (bytes > PATHS_BYTES_MAX) return { paths, pathsTruncated: true };
    paths.push(path);
  }
  return paths.length === 0 ? null : { paths };
}

/** The change at an index position, or null when the inode is gone or in no directory. */
async function changeAt(mount: Walked, c: Cursor): Promise<Change | null> {
  const { ino } = c.at;
  try {
    const found = await describe(mount, ino, c.index);
    const paths = await pathsOf(mount, ino);
    if (found === null || paths === null) return null;
    return { cursor: cursorText(c.index, c.fsid, c.at), ino, ...paths, ...found };
  } catch (e) {
    const { errno } = asScoutfsError(e);
    if (errno === 'ESTALE' || errno === 'ENOENT') return null;
    if (errno === 'EPERM') {
      throw errnoError(errno, 'opening inodes by number needs root or CAP_DAC_READ_SEARCH');
    }
    throw e;
  }
}

/**
 * Yields the changes. With `follow`, continues indefinitely.
 *
 * ```ts
 * for await (const change of changes(mount, { since: cursor })) {
 *   console.log(String(change.paths[0]), change.size);
 *   cursor = change.cursor;
 * }
 * ```
 */
export async function* changes(mount: Walked, o: ChangesOptions = {}):
AsyncGenerator<Change, void, undefined> {
  const { index, fsid, at } = await start(mount, o);
  // Without a cursor the first position is skipped too, which is harmless: no inode is number 0.
  let passed = at;
  const ended = (): boolean => o.signal?.aborted === true;
  while (!ended()) {
    const first = afterSeq(passed);
    if (first === null) return;
    const found = mapAhead(mount.inodes(index, first), AHEAD, async (place) =>
      ({ place, change: await changeAt(mount, { index, fsid, at: place }) }));
    for await (const { place, change } of found) {
      passed = place;
      if (change !== null) yield change;
      if (ended()) return;
    }
    if (o.follow !== true) return;
    await (o.clock ?? realClock).sleep(POLL_MS);
  }
}
