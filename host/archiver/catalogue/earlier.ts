/**
 * Searches the catalogue's history for what its newest lines lack: the last archived version of a
 * file, and ledgers that the volume has lost. Recovery reads these lines, and the keeper deletes
 * nothing that they need.
 *
 * A line is an earlier state of a file if it has the same inode, the same directory entry (as after
 * a save by rename) or the same path (as after its directory was replaced).
 *
 * Invariants
 *   - lines are offered newest first, but those that match only by path come after all others:
 *     after a directory rename, the path has belonged to an unrelated file
 *   - a rebuild can reuse inode numbers, so one identifies an inode only with its crtime. Files
 *     that were created together share that too, so the data_seq must not contradict it
 *   - each part has the ancestors of its files, so no part depends on another one
 */
import { crc32c } from '../../core/crc32c.js';
import { ARC } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Ledger } from '../state/ledger.js';
import { decodeLedger, ledgerPath } from '../state/ledger.js';
import { typeOf } from '../volume/file_type.js';
import { InoBitmap } from './ino_set.js';
import type { InodeLine, Link } from './line.js';
import { ROOT_INO, decodeLine } from './line.js';
import { Lineage } from './lineage.js';
import type { PartContents } from './part.js';
import type { ListedPart, PartStore } from './part_store.js';
import { isBarrier, permissionsOf, recordsOf, xattrMap } from './records.js';
import { replay } from './replay.js';

/** Number, mode and, if it has exactly one that is text, the name of a line as JSON. */
const HEAD = /^\{"ino":(\d+),"mode":(\d+),(?:"uid":\d+,"gid":\d+,"links":\[\[\d+,("[^"\\]*")\]\])?/;

/** The lines that match only by path and are remembered for each file; bounds memory. */
const DEFERRED_MAX = 8;

/** A file whose earlier states are wanted. */
export interface Wanted {
  inode: Pick<InodeLine, 'ino' | 'crtime' | 'links'> &
    Partial<Pick<InodeLine, 'version' | 'dataSeq'>>;
  /** Relative to the root, without a leading slash; null if unknown. */
  path: Buffer | null;
  /** Also search under its former names, as after a save by rename and another rename. */
  followsRenames?: boolean;
}

export interface Earlier {
  inode: InodeLine;
  part: ListedPart;
  /** False for another inode that had the file's name. */
  isSameInode: boolean;
  /** See `PartLines.barriersOf`. */
  barriers: string[];
}

type Match = Omit<Earlier, 'isSameInode'>;

export interface SearchOptions {
  warn: (message: string) => void;
  /** Required for `followsRenames`. It gets each part that shows a former name of a file. */
  onFormerName?: (file: Wanted, part: ListedPart) => void;
  progress?: (done: number, total: number) => void;
}

export interface Searched {
  /** No listed part was out of reach. */
  isAllRead: boolean;
  /** Also, all targets were listed: what was not found does not exist. */
  isCertain: boolean;
}

/** The lines of one part. They are decoded on demand, because few are ever needed. */
export class PartLines {
  /** Of regular files, newest first. `name` is JSON text, or null if it needs decoding. */
  readonly files: { ino: number; name: string | null; text: string }[] = [];
  /** The last line of each directory. */
  readonly directoryTexts = new Map<number, string>();
  private readonly directories = new Map<number, InodeLine | null>();

  /** @throws BAD_CATALOGUE */
  constructor(part: PartContents) {
    for (const lines of part.batches()) {
      for (const text of lines) {
        const [, ino, mode, name = null] = HEAD.exec(text) ?? [];
        const type = typeOf({ mode: Number(mode) });
        if (type === 'file') this.files.push({ ino: Number(ino), name, text });
        else if (type === 'directory') this.directoryTexts.set(Number(ino), text);
      }
    }
    this.files.reverse();
  }

  hasDirectory(ino: number): boolean {
    return this.directoryTexts.has(ino);
  }

  directory(ino: number): InodeLine | null {
    const text = this.directoryTexts.get(ino);
    if (text !== undefined && !this.directories.has(ino)) this.directories.set(ino, decoded(text));
    return this.directories.get(ino) ?? null;
  }

  /** The `permissionsOf` the directories above a file that not every user can enter. */
  barriersOf({ links }: InodeLine): string[] {
    const barriers = new Set<string>();
    // A set visits the members that are added during the loop.
    const dirs = new Set(links.map(({ dir }) => dir));
    for (const dir of dirs) {
      const inode = this.directory(dir);
      if (inode === null) continue;

      for (const link of inode.links) dirs.add(link.dir);
      if (isBarrier(inode)) barriers.add(permissionsOf(inode));
    }
    return [...barriers];
  }

  /** With one character per byte; null if it does not lead to the root. */
  pathOf(link: Link): string | null {
    const names: string[] = [];
    for (let at: Link | undefined = link; at !== undefined; at = this.directory(at.dir)?.links[0]) {
      // Concurrent renames can leave a cycle.
      if (names.push(at.name.toString('latin1')) > this.directoryTexts.size + 1) break;
      if (at.dir === ROOT_INO) return names.reverse().join('/');
    }
    return null;
  }
}

/** Null for a deletion or an invalid line. */
export function decoded(text: string): InodeLine | null {
  try {
    const line = decodeLine(text);
    return 'deleted' in line ? null : line;
  } catch {
    return null;
  }
}

export function linesOf(part: PartContents, { number }: ListedPart, warn: SearchOptions['warn']):
PartLines | null {
  try {
    return new PartLines(part);
  } catch (e) {
    if (asScoutfsError(e).code !== 'BAD_CATALOGUE') throw e;
    warn(`catalogue part ${number}: ${asScoutfsError(e).message}`);
    return null;
  }
}

export const entryKey = ({ dir, name }: Link): string => `entry ${dir}/${name.toString('latin1')}`;

/**
 * A version of a file keeps its data_seq for as long as the file keeps its inode number. The
 * exception is a truncation to the same size, after which earlier lines match only by name.
 */
const isRenumbered = ({ inode }: Wanted, line: InodeLine): boolean =>
  inode.version === line.version && inode.dataSeq !== line.dataSeq;

class Search<W extends Wanted> {
  readonly open: Set<W>;
  private readonly byKey = new Map<string, W[]>();
  private readonly inos = new Set<number>();
  private readonly names = new Set<string>();
  /** The crtime of the wanted files' directories, from the newest line of each. */
  private readonly born = new Map<number, bigint>();
  private readonly unborn = new Set<number>();

  constructor(wanted: readonly W[]) {
    this.open = new Set(wanted);
    for (const each of wanted) {
      const { inode: { ino, crtime, links }, path } = each;
      this.inos.add(ino);
      this.add(`inode ${ino} ${crtime}`, each);
      for (const link of links) this.addLink(link, each);
      if (path === null) continue;
      this.add(`path ${path.toString('latin1')}`, each);
      this.names.add(JSON.stringify(path.subarray(path.lastIndexOf('/') + 1).toString()));
    }
  }

  /** Adds the names that the files have in a part. @returns the files that got another one */
  *learnNames(lines: PartLines): Generator<W> {
    for (const { ino, text } of lines.files) {
      const inode = this.inos.has(ino) ? decoded(text) : null;
      if (inode === null) continue;
      for (const each of this.byKey.get(`inode ${ino} ${inode.crtime}`) ?? []) {
        for (const link of each.followsRenames === true && this.open.has(each) ? inode.links : []) {
          const path = lines.pathOf(link);
          const isNewPath = path !== null && this.add(`path ${path}`, each);
          if (this.addLink(link, each) || isNewPath) yield each;
        }
      }
    }
  }

  /** The lines of a part that have xattrs of the manager, with the files that they match. */
  *matches(lines: PartLines): Generator<[file: W, line: InodeLine, isByPath: boolean]> {
    for (const dir of this.unborn) {
      if (!lines.hasDirectory(dir)) continue;
      this.born.set(dir, lines.directory(dir)?.crtime ?? 0n);
      this.unborn.delete(dir);
    }
    for (const { ino, name, text } of lines.files) {
      if (name !== null && !this.names.has(name) && !this.inos.has(ino)) continue;
      const inode = text.includes(ARC) ? decoded(text) : null;
      if (inode === null) continue;
      const entries = inode.links
        .filter((link) => lines.directory(link.dir)?.crtime === this.born.get(link.dir));
      const byNumber = this.byKey.get(`inode ${ino} ${inode.crtime}`) ?? [];
      const direct = new Set([...byNumber.filter((each) => !isRenumbered(each, inode)),
        ...entries.flatMap((link) => this.byKey.get(entryKey(link)) ?? [])]);
      const byPath =
        inode.links.flatMap((link) => this.byKey.get(`path ${lines.pathOf(link) ?? ''}`) ?? []);
      for (const each of new Set([...direct, ...byPath])) {
        if (this.open.has(each)) yield [each, inode, !direct.has(each)];
      }
    }
  }

  private addLink(link: Link, wanted: W): boolean {
    this.names.add(JSON.stringify(link.name.toString()));
    if (!this.born.has(link.dir)) this.unborn.add(link.dir);
    return this.add(entryKey(link), wanted);
  }

  /** @returns whether the key is new for the file */
  private add(key: string, wanted: W): boolean {
    const list = this.byKey.get(key);
    if (list?.includes(wanted) === true) return false;
    if (list === undefined) this.byKey.set(key, [wanted]);
    else list.push(wanted);
    return true;
  }
}

async function search<W extends Wanted>(lineage: Lineage, wanted: readonly W[], o: SearchOptions,
  accept: (wanted: W, match: Match) => Promise<boolean> | boolean): Promise<Searched> {
  const state = new Search(wanted);
  const deferred = new Map<W, Match[]>();
  let isAllRead = true as boolean;
  const parts = replay(wanted.length === 0 ? lineage.slice(0, 0) : lineage, {
    ...o, order: 'newestFirst',
    onUnreadable({ mayBeIntact }) { isAllRead &&= !mayBeIntact; },
  });

  for await (const { listed, contents } of parts) {
    const lines = linesOf(contents, listed, o.warn);
    if (lines === null) continue;
    if (o.onFormerName !== undefined) {
      for (const each of state.learnNames(lines)) o.onFormerName(each, listed);
    }
    let match: Match | undefined;
    for (const [each, inode, isByPath] of state.matches(lines)) {
      // A line with many hard links matches once for each of them.
      if (match?.inode !== inode) {
        match = { inode, part: listed, barriers: lines.barriersOf(inode) };
      }
      if (!isByPath || each.inode.links.length === 0) {
        if (await accept(each, match)) state.open.delete(each);
        continue;
      }
      const list = deferred.get(each) ?? [];
      const isNew = recordsOf(inode).length > 0 &&
        !list.some(({ inode: { ino, ctime } }) => ino === inode.ino && ctime === inode.ctime);
      if (isNew && list.length < DEFERRED_MAX) deferred.set(each, [...list, match]);
    }
    if (state.open.size === 0) break;
  }

  for (const each of state.open) {
    for (const match of deferred.get(each) ?? []) {
      if (await accept(each, match)) break;
    }
  }
  return { isAllRead, isCertain: isAllRead && lineage.store.unreachable.length === 0 };
}

/**
 * Offers each file the lines that have a record, its own newest one included, until `accept`
 * returns true. If that was for another inode, the file's own lines are still offered until one is
 * accepted. It makes at most one pass. Memory is linear in `wanted`.
 */
export function findEarlier<W extends Wanted>(lineage: Lineage, wanted: readonly W[],
  o: SearchOptions, accept: (wanted: W, earlier: Earlier) => Promise<boolean> | boolean):
Promise<Searched> {
  const isAccepted = new Set<W>();
  return search(lineage, wanted, o, async (each, { inode, part, barriers }) => {
    const isSameInode = inode.ino === each.inode.ino && inode.crtime === each.inode.crtime;
    if (recordsOf(inode).length === 0 || (isAccepted.has(each) && !isSameInode)) return false;
    if (!await accept(each, { inode, part, isSameInode, barriers })) return false;
    isAccepted.add(each);
    return isSameInode;
  });
}

/** Whether `findEarlier` can find a line for a file with this name. It errs only towards true. */
export type EarlierFilter = (ino: number, name: Buffer) => boolean;

/** One pass serves any number of files. The names are hashed to 27 bits, which bounds memory. */
export async function readEarlierFilter(lineage: Lineage, o: SearchOptions):
Promise<EarlierFilter> {
  const [inos, names] = [new InoBitmap(), new InoBitmap()];
  const hashOf = (name: Buffer): number => crc32c(0, name) >>> 5;

  const parts = replay(lineage, { ...o, order: 'newestFirst', onUnreadable: () => undefined });
  for await (const { listed, contents } of parts) {
    for (const { ino, name, text } of linesOf(contents, listed, o.warn)?.files ?? []) {
      if (!text.includes(ARC)) continue;

      inos.add(ino);
      if (name !== null) names.add(hashOf(Buffer.from(name.slice(1, -1))));
      else for (const link of decoded(text)?.links ?? []) names.add(hashOf(link.name));
    }
  }
  return (ino, name) => inos.has(ino) || names.has(hashOf(name));
}

export interface FoundLedger {
  ledger: Ledger;
  inode: InodeLine;
}

/** The newest line of each of these ledgers that names a copy. */
export async function findLedgers(store: PartStore, ids: Iterable<bigint>, o: SearchOptions):
Promise<Searched & { found: Map<bigint, FoundLedger> }> {
  const found = new Map<bigint, FoundLedger>();
  const wanted = [...ids].map((id) =>
    ({ id, inode: { ino: 0, crtime: 0n, links: [] }, path: Buffer.from(ledgerPath(id)) }));
  const searched = await search(Lineage.eachOnce(store), wanted, o, ({ id }, { inode }) => {
    try {
      const ledger = decodeLedger(id, xattrMap(inode));
      if (ledger.copies.length > 0) found.set(id, { ledger, inode });
    } catch (e) {
      if (asScoutfsError(e).code !== 'ARCHIVE_MALFORMED') throw e;
    }
    return found.has(id);
  });
  return { ...searched, found };
}

/**
 * The ledgers of each part after `head`, by position or by number. Newest part first.
 * @param onUnreadable not needed for the newest snapshot, whose selection has reported such parts
 */
export async function* ledgersAfter(store: PartStore, head: ListedPart,
  warn: SearchOptions['warn'], onUnreadable?: (part: ListedPart) => void):
AsyncGenerator<Map<bigint, InodeLine>> {
  const later = Lineage.eachOnce(store)
    .filter(({ position, number }) => position > head.position || number > head.number);
  const parts =
    replay(later, { order: 'newestFirst', onUnreadable({ listed }) { onUnreadable?.(listed); } });

  for await (const { listed, contents } of parts) {
    const lines = linesOf(contents, listed, warn);
    if (lines === null) {
      onUnreadable?.(listed);
      continue;
    }

    const ledgers = new Map<bigint, InodeLine>();
    for (const { name, text } of lines.files) {
      if (name === null || !/^"\d{1,20}"$/.test(name)) continue;
      const [id, inode] = [BigInt(name.slice(1, -1)), decoded(text)];
      if (inode === null || ledgers.has(id)) continue;
      if (inode.links.some((link) => lines.pathOf(link) === ledgerPath(id))) ledgers.set(id, inode);
    }
    yield ledgers;
  }
}
