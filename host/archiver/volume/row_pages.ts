/**
 * Reads the rows of many inodes: with batch calls, and from an open inode where the mount has none
 * or refuses one.
 *
 * Invariants
 *   - a page has consecutive items in their order, so a cursor can advance to its last one
 *   - users choose xattrs and hard links, so batch replies, paths and open inodes each give a page
 *     little more than `PAGE_BYTES`, or than the size of `tuning.callInodes` rows
 *   - the path of a directory is read after every row that uses it
 *   - at most `tuning.fileParallel` inodes are open, and none while the caller has a page
 */
import { errnoError } from '../../observe/errors.js';
import { Gate, forEachLimit, mapAhead } from '../../util/async.js';
import { Coalescer } from '../../util/coalescer.js';
import { ignoreUnlessFatal, isFatal } from '../stop.js';
import type { Tuning } from '../tuning.js';
import type { RowParts, XattrRow } from './row.js';
import { Row, isNamedFile, rowOf, xattrRowOf } from './row.js';
import type { Inode, Link, PosixStat, Volume } from './volume.js';
import { BATCH_DATA_BYTES_MAX, ROOT_INO } from './volume.js';

const PAGE_BYTES = 8 << 20;
/** A page has up to this many times `tuning.callInodes` rows, because each call is expensive. */
export const PAGE_SCALE = 8;
const CALLS_AHEAD = 4;
/** Pages grow from this size, so that a caller that stops early wastes little. */
const FIRST_PAGE_ROWS = 16;
const SLASH = Buffer.from('/');

export interface RowDeps {
  volume: Volume;
  tuning: Pick<Tuning, 'fileParallel' | 'callInodes'>;
}

export interface ReadOptions extends RowParts {
  /** A batch call returns the data of wholly online files up to this size, and up to 64 KiB. */
  dataBytesMax?: number;
  /** See `BatchCalls.describe`. */
  evenIfOpen?: boolean;
  /** Opens no inode, because the caller opens those with `needsOpen` anyway. */
  batchOnly?: boolean;
  /** Runs right after a page is read, which can be long before the caller comes to it. */
  onPage?(page: readonly Read[]): Promise<void>;
  /** The caller stops after this many items at the latest, so no further one is read ahead. */
  itemsMax?: number;
}

export type Item = bigint | { readonly ino: bigint };
/** An array stands for its items, and saves a promise for each. */
export type Items<T> = Iterable<T | T[]> | AsyncIterable<T | T[]>;

/** The result of reading one item's inode. */
export class Read<T = unknown> {
  /** Undefined until it is read. */
  result: Row | null | { error: unknown } | undefined;
  readonly ino: bigint;

  constructor(readonly item: T & Item) {
    const named: Item = item;
    this.ino = typeof named === 'bigint' ? named : named.ino;
  }

  /** Only with `batchOnly`. */
  get needsOpen(): boolean {
    return this.result === undefined;
  }

  /** `row` would throw. */
  get hasFailed(): boolean {
    return this.result !== null && !(this.result instanceof Row);
  }

  /** Null if the inode does not exist. @throws the error of reading it, which is never fatal */
  get row(): Row | null {
    const { result } = this;
    if (result === null || result instanceof Row) return result;
    throw result === undefined ? errnoError('ESTALE', `inode ${this.ino} has to be opened`)
      : result.error;
  }

  /** Null also if the inode has to be opened, or cannot be read. */
  get rowOrNull(): Row | null {
    return this.result instanceof Row ? this.result : null;
  }

  /** For a caller that leaves errors to another step. @returns null after one, or without a row */
  tryJudge<R>(judge: (row: Row, item: T) => R): R | null {
    try {
      const row = this.rowOrNull;
      return row && judge(row, this.item);
    } catch (e) {
      ignoreUnlessFatal(e);
      return null;
    }
  }
}

/** @returns null when the inode does not exist */
export async function withOpen<T>(volume: Volume, ino: bigint, task: (file: Inode) => Promise<T>):
Promise<T | null> {
  await using file = await volume.open(ino);
  return file === null ? null : await task(file);
}

/** Unlike a row, it can be read under a lease. @returns null when the inode does not exist */
export function readPosix(volume: Volume, ino: bigint): Promise<PosixStat | null> {
  return withOpen(volume, ino, ({ posix }) => Promise.resolve(posix));
}

/**
 * The hidden xattrs of one of the manager's files, with two calls where the mount has batch calls.
 * @returns null when the path does not exist
 */
export async function readStateXattrs(volume: Volume, path: string,
  wants: (name: string) => boolean): Promise<XattrRow | null> {
  const ino = await volume.lookUp?.(ROOT_INO, Buffer.from(path));
  if (ino === null) return null;

  if (ino !== undefined) {
    const [state] = await volume.batch?.describe([ino], 0, { evenIfOpen: true }) ?? [];
    if (state) return new Row(ino, true, state);
  }
  await using file = await volume.openPath(path);
  return file && await xattrRowOf(file, wants);
}

export const byIno = (a: { ino: bigint }, b: { ino: bigint }): number =>
  (a.ino < b.ino ? -1 : a.ino > b.ino ? 1 : 0);

/**
 * One batch call, in inode order because neighbours share a lock.
 * @returns how many of the first `reads` it has described or refused
 */
async function describe({ volume }: RowDeps, reads: readonly Read[], o: ReadOptions,
  replyBytesMax: number): Promise<number> {
  const sorted = [...reads].sort(byIno);
  const dataBytesMax = Math.min(o.dataBytesMax ?? 0, BATCH_DATA_BYTES_MAX);
  const states = await volume.batch?.describe(sorted.map(({ ino }) => ino), dataBytesMax,
    { evenIfOpen: o.evenIfOpen === true, replyBytesMax }) ?? reads.map(() => null);

  for (const [i, read] of sorted.entries()) {
    const state = states[i] ?? null;
    const row = state && new Row(read.ino, true, state);
    const lacksExtents = row?.posix.type === 'file' && o.extents?.(row) === true;
    read.result = row === null || lacksExtents ? undefined : row;
  }

  const unanswered = new Set(sorted.slice(states.length));
  return unanswered.size === 0 ? reads.length : reads.findIndex((read) => unanswered.has(read));
}

/** Opens the inodes that have no row yet, until `bytesMax` is passed. */
async function fillAll(d: RowDeps, reads: readonly Read[], o: ReadOptions, bytesMax = Infinity):
Promise<void> {
  let bytes = 0;
  const unread = o.batchOnly === true ? [] : reads.filter((read) => read.needsOpen);
  // A row can have all paths of its inode, so its hard links share one.
  const inodes = [...Map.groupBy(unread, ({ ino }) => ino)];
  await forEachLimit(inodes, d.tuning.fileParallel, async ([ino, names]) => {
    if (bytes > bytesMax) return;

    let result: Read['result'];
    try {
      result = await withOpen(d.volume, ino, (file) => rowOf(d.volume, file, o));
      bytes += result?.bytes ?? 0;
    } catch (error) {
      if (isFatal(error)) throw error;
      result = { error };
    }
    for (const read of names) read.result = result;
  });
}

/** Gives rows their paths. The option `paths` does that, unless a caller has to act in between. */
export async function loadPaths(d: RowDeps, reads: readonly Read[], o: ReadOptions): Promise<void> {
  const rows = new Map<Read, Row>();
  const directories = new Map<bigint, Buffer | undefined>();
  for (const read of reads) {
    const row = read.result;
    if (!(row instanceof Row) || (o.filesOnly === true && !isNamedFile(row.posix))) continue;
    if (row.isAtomic) for (const { dirIno } of row.links) directories.set(dirIno, undefined);
    rows.set(read, row);
  }

  directories.delete(ROOT_INO);
  await forEachLimit([...directories.keys()], d.tuning.fileParallel, async (ino) => {
    // Opening the files of this directory shows the error.
    const [path] = await d.volume.paths(ino, 1).catch(ignoreUnlessFatal) ?? [];
    directories.set(ino, path && Buffer.concat([path, SLASH]));
  });

  const pathOf = ({ dirIno, name }: Link): Buffer | undefined => {
    const prefix = directories.get(dirIno);
    return dirIno === ROOT_INO ? Buffer.from(name) : prefix && Buffer.concat([prefix, name]);
  };
  const stale: Read[] = [];
  for (const [read, row] of rows) {
    if (!row.isAtomic && o.paths === true) continue;
    const paths = row.isAtomic ? row.links.map(pathOf) : [undefined];
    if (paths.every((path) => path !== undefined)) {
      row.paths = paths;
    } else {
      read.result = undefined;
      stale.push(read);
    }
  }
  await fillAll(d, stale, { ...o, paths: true });
}

/** Reads a prefix of `reads`, and removes it. */
async function readPage<T>(d: RowDeps, reads: Read<T>[], o: ReadOptions, rowsMax: number):
Promise<Read<T>[]> {
  const wanted = reads.slice(0, rowsMax);
  const countMin = Math.min(wanted.length, d.tuning.callInodes);
  let count = await describe(d, wanted, o, PAGE_BYTES);
  // The inodes that came first in the call can be the last items.
  if (count < countMin / 2) count = await describe(d, wanted.slice(0, countMin), o, Infinity);

  // A reply has only the last name of each path.
  let pathBytes = 0;
  const some = wanted.slice(0, count).filter(({ result }) => {
    const hasRoom = pathBytes <= PAGE_BYTES;
    if (result instanceof Row) pathBytes += result.pathBytes;
    return hasRoom;
  });
  await fillAll(d, some, o, PAGE_BYTES);
  const end = o.batchOnly === true ? -1 : some.findIndex((read) => read.needsOpen);
  const page = reads.splice(0, end < 0 ? some.length : end);
  // The next page reads these again, so that its rows are not older than this one's.
  for (const read of wanted.slice(page.length)) read.result = undefined;

  if (o.paths === true) await loadPaths(d, page, o);
  return page;
}

async function* pagesOf<T extends Item>(d: RowDeps, items: Items<T>, o: ReadOptions):
AsyncGenerator<Read<T>[], void, undefined> {
  const waiting: Read<T>[] = [];
  let rowsMax = Math.min(FIRST_PAGE_ROWS, d.tuning.callInodes);
  const next = async (): Promise<Read<T>[]> => {
    const page = await readPage(d, waiting, o, rowsMax);
    await o.onPage?.(page);
    const scale = d.volume.batch === null ? 1 : PAGE_SCALE;
    rowsMax = Math.min(2 * page.length, scale * d.tuning.callInodes);
    return page;
  };

  let room = o.itemsMax ?? Infinity;
  for await (const some of Array.isArray(items) ? [items.flat() as T[]] : items) {
    for (const item of Array.isArray(some) ? some : [some]) {
      if (room-- > 0 && waiting.push(new Read<T>(item)) >= rowsMax) yield await next();
    }
    if (room <= 0) break;
  }
  while (waiting.length > 0) yield await next();
}

/**
 * The rows of the items' inodes. Once the caller has taken as many as a call returns, the next page
 * is read while it works on this one.
 */
export async function* rowPages<T extends Item>(d: RowDeps, items: Items<T>, o: ReadOptions = {}):
AsyncGenerator<Read<T>[], void, undefined> {
  const pages = pagesOf(d, items, o);
  try {
    let taken = 0;
    for (let next = await pages.next(); next.done !== true;) {
      const ahead = taken >= d.tuning.callInodes ? pages.next() : null;
      // The error is thrown when the page's turn comes.
      ahead?.catch(() => undefined);
      yield next.value;
      taken += next.value.length;
      next = await (ahead ?? pages.next());
    }
  } finally {
    // This waits for the page that is being read.
    await pages.return();
  }
}

/** `rowPages`, one by one. */
export async function* readRows<T extends Item>(d: RowDeps, items: Items<T>, o: ReadOptions = {}):
AsyncGenerator<Read<T>, void, undefined> {
  for await (const page of rowPages(d, items, o)) yield* page;
}

/** How many tasks for one inode each keep both this process and the daemon busy. */
export function tasksAhead({ volume, tuning }: RowDeps): number {
  return volume.batch === null ? tuning.fileParallel : CALLS_AHEAD * tuning.callInodes;
}

/**
 * `readRows` for a task that waits for further calls. `tuning.fileParallel` tasks run at a time,
 * and their results have the order of the items. A slow task makes the later rows old.
 */
export function mapRows<T extends Item, R>(d: RowDeps, items: Items<T>, o: ReadOptions,
  task: (read: Read<T>) => Promise<R>): AsyncGenerator<R, void, undefined> {
  const slots = new Gate(d.tuning.fileParallel);
  return mapAhead(readRows(d, items, o), tasksAhead(d), (read) => slots.run(() => task(read)));
}

/** For callers that learn their inodes one by one. Concurrent requests share a batch call. */
export class RowLookup {
  private readonly requests: Coalescer<bigint, Read>;

  constructor(d: RowDeps, o: ReadOptions = {}) {
    this.requests = new Coalescer(d.tuning.callInodes, async (inos) => {
      const reads = inos.map((ino) => new Read<unknown>(ino));
      await describe(d, reads, o, Infinity);
      await fillAll(d, reads, o);
      if (o.paths === true) await loadPaths(d, reads, o);
      return reads;
    });
  }

  /** @returns null when the inode does not exist */
  async get(ino: bigint): Promise<Row | null> {
    return (await this.requests.request(ino)).row;
  }
}
