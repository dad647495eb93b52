/**
 * An excerpt of the catalogue: the same parts, with only the lines that can matter to some paths.
 * Snapshots and history searches run on it unchanged, so the index has no rules of its own about
 * chains, times, gaps or versions.
 *
 * It has the root, every inode that ever had a name of a path in a directory of the excerpt, on
 * request everything that was ever below such a path, and the ledgers of all those files. The lines
 * come from the index. Parts that no table has are read and sorted into a temporary one.
 *
 * Invariants
 *   - an inode has all its lines in the excerpt, in their order, or none; except with `filtered`
 *   - a part that is not listed is absent. One that is listed with another size than the index
 *     knows is read, and a part that could not be read fails in the same way in the excerpt.
 */
import type { Scratch } from '../../../env/scratch.js';
import { Gate, forEachLimit, inBatches } from '../../../util/async.js';
import { ledgerPath } from '../../state/ledger.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import { decoded } from '../earlier.js';
import { InoBitmap } from '../ino_set.js';
import type { Link } from '../line.js';
import { ROOT_INO } from '../line.js';
import type { PartContents } from '../part.js';
import { decodeBase } from '../part.js';
import type { ListedPart, ReadFailure } from '../part_store.js';
import { PartStore } from '../part_store.js';
import { containersOf } from '../records.js';
import { LineFile, Sorter } from '../../spill/sorter.js';
import { componentsOf } from '../ledger_lines.js';
import { readEach } from '../replay.js';
import { bytesOf, isUnreadable, listedTables, openTable, sharesOf } from './listing.js';
import type { Share } from './records.js';
import {
  TableBuilder, asIndexed, linesPrefix, namesPrefix, parseLineRecord, parseNameRecord, scanShare,
} from './records.js';
import type { IndexedPart, Table } from './table.js';
import { TableWriter, prefixRange } from './table.js';

const PARALLEL_TABLES = 8;
const SORT_CHARS = 16 << 20;
/**
 * A snapshot reads one chain, and an excerpt reads from all retained parts. A snapshot is cheaper
 * if the lines of the excerpt, or the parts outside the index, exceed this fraction of the chain.
 */
const FRACTION_MAX = 1 / 4;
/** In addition: the directories above a file and its ledger have a line in almost every part. */
const LINES_PER_PART = 16;
/** The keeper leaves about this much outside the index, however short the chain is. */
const UNINDEXED_BYTES = 2 << 20;
/** Paths or inodes that share one pass through the tables; bounds memory. */
const BATCH_KEYS = 100_000;

type Path = readonly Buffer[];

export interface ExcerptOptions {
  scratch: Scratch;
  /** May be read more than once. */
  paths: Iterable<Path> | AsyncIterable<Path>;
  /** Include everything below the paths. */
  withTrees: boolean;
  /** Further paths, always without their trees. */
  singlePaths?: () => AsyncIterable<Path>;
  /** Further inodes, and directories whose entries are wanted. Both may be read more than once. */
  inodes?: Iterable<number>;
  entriesOf?: Iterable<number>;
  /** Further inodes: all that ever had one of these directory entries. */
  entries?: () => AsyncIterable<Link>;
  /**
   * Include the directories that were ever above an inode, also outside the paths, and the state
   * directory, which identifies the volume.
   */
  withAncestors?: boolean;
  /** Limits the trees to this many levels. */
  depth?: number | undefined;
  /** Without an excerpt the caller reads all parts, so no excerpt is too large. */
  readsHistory?: boolean;
  /** Selects the chain that `ifFaster` compares with; by default the newest. */
  atMs?: number | undefined;
  progress?: (what: string, done: number, total: number, unit: string) => void;
}

/** The paths as a tree. Names have one character per byte. */
interface Node {
  children: Map<string, Node>;
  hasTree: boolean;
}

const newNode = (): Node => ({ children: new Map(), hasTree: false });

function treeOf(paths: readonly Path[], withTrees: boolean): Node {
  const root = newNode();
  for (const path of paths) {
    let node = root;
    for (const name of path.map((each) => each.toString('latin1'))) {
      const child = node.children.get(name) ?? newNode();
      node.children.set(name, child);
      node = child;
    }
    node.hasTree = withTrees;
  }
  return root;
}

function covers(root: Node, path: Path): boolean {
  let node: Node | undefined = root;
  for (const name of path) {
    if (node === undefined || node.hasTree) break;
    node = node.children.get(name.toString('latin1'));
  }
  return node !== undefined;
}

function prefixesOf(dir: number, nodes: readonly Node[]): string[] {
  return [...new Set(nodes.flatMap((node) => [...node.children.keys()]))]
    .map((name) => namesPrefix(dir, Buffer.from(name, 'latin1')));
}

async function isWholeVolume({ paths, withTrees, depth }: ExcerptOptions): Promise<boolean> {
  if (!withTrees || depth !== undefined) return false;
  for await (const path of paths) if (path.length === 0) return true;
  return false;
}

class TooLarge extends Error {}

/** The most lines for which an excerpt is cheaper than a snapshot; null if it never is. */
function linesMaxOf(store: PartStore, indexed: readonly IndexedPart[], atMs = Infinity):
number | null {
  if (indexed.length === 0) return null;
  const byId = new Map(indexed.map((part) => [part.id, part]));
  const bytesIn = (parts: readonly ListedPart[]): number =>
    bytesOf(parts.flatMap(({ replicas }) => replicas.slice(0, 1)));
  // An estimate that reads no part: the last indexed base up to that time.
  const earlier = store.parts.filter(({ timeMs }) => timeMs <= atMs);
  const base = earlier.flatMap(({ id }) => byId.get(id)?.base ?? []).at(-1) ?? 0;
  const chain = earlier.filter(({ number }) => number >= base);
  const totalBytes = bytesIn(store.parts);
  const unindexedMax = Math.max(bytesIn(chain) * FRACTION_MAX,
    Math.min(UNINDEXED_BYTES, totalBytes * FRACTION_MAX));
  if (totalBytes - bytesOf(indexed) > unindexedMax) return null;
  const lines = chain.reduce((sum, { id }) => sum + (byId.get(id)?.lines ?? 0), 0);
  return lines * FRACTION_MAX + store.parts.length * LINES_PER_PART;
}

/** Finds the inodes of an excerpt, and sorts their lines by part. */
class Search {
  readonly containers = new Set<bigint>();
  private readonly selected = new InoBitmap();
  /** The directories whose trees are wanted. */
  private readonly tops = new InoBitmap();
  /** Selected, but their lines are not yet read. */
  private pending = new InoBitmap();
  private lines = 0;

  /** @param linesMax with more lines, the methods throw TooLarge; Infinity disables all limits */
  constructor(private readonly shares: readonly Share[], private readonly linesMax: number) {
    this.select(ROOT_INO);
  }

  /** One level of directories at a time, so that each needs one pass through each table. */
  async follow(root: Node): Promise<void> {
    if (root.hasTree) this.tops.add(ROOT_INO);
    for (let level = new Map([[ROOT_INO, new Set([root])]]); level.size > 0;) {
      const [current, next] = [level, new Map<number, Set<Node>>()];
      const prefixes = [...current].flatMap(([dir, nodes]) => prefixesOf(dir, [...nodes]));
      await this.selectNames(prefixes, (ino, dir, name) => {
        for (const node of current.get(dir) ?? []) {
          const child = node.children.get(name);
          if (child?.hasTree === true) this.tops.add(ino);
          if (child !== undefined) next.set(ino, (next.get(ino) ?? new Set<Node>()).add(child));
        }
      });
      level = next;
    }
  }

  async selectByNumber({ inodes = [], entriesOf = [], entries }: ExcerptOptions): Promise<void> {
    for (const ino of inodes) this.select(ino);
    for await (const dirs of inBatches(entriesOf, BATCH_KEYS)) {
      await this.selectNames(dirs.map((dir) => namesPrefix(dir)), () => undefined);
    }
    for await (const links of inBatches(entries?.() ?? [], BATCH_KEYS)) {
      const prefixes = new Set(links.map(({ dir, name }) => namesPrefix(dir, name)));
      await this.selectNames([...prefixes], () => undefined);
    }
  }

  /** Selects the trees of the followed paths. Breadth first, so no directory is needed twice. */
  async expand(depth: number): Promise<void> {
    const expanded = new InoBitmap();
    for (let [level, done] = [this.tops, 0]; level.size > 0 && done < depth; done++) {
      const next = new InoBitmap();
      for (const dir of level) expanded.add(dir);
      for await (const dirs of inBatches(level, BATCH_KEYS)) {
        await this.selectNames(dirs.map((dir) => namesPrefix(dir)), (ino, dir, name) => {
          if (!expanded.has(ino) && (dir !== ROOT_INO || name !== STATE_DIR)) next.add(ino);
        });
      }
      level = next;
    }
  }

  async readLines(byPart: Sorter, withAncestors = false): Promise<void> {
    // A sorter takes no line while it spills.
    const sorting = new Gate(1);
    while (this.pending.size > 0) {
      const { pending } = this;
      this.pending = new InoBitmap();
      for await (const inos of inBatches(pending, BATCH_KEYS)) {
        await this.scan(inos.map(linesPrefix), async (records) => {
          this.lines += records.length;
          if (this.lines > this.linesMax) throw new TooLarge();
          await sorting.run(() => this.addLines(records, byPart, withAncestors));
        });
      }
    }
  }

  private async addLines(records: readonly string[], byPart: Sorter, withAncestors: boolean):
  Promise<void> {
    for (const { part, position, line } of records.map(parseLineRecord)) {
      const inode = withAncestors || line.includes('"xattrs"') ? decoded(line) : null;
      if (withAncestors) for (const { dir } of inode?.links ?? []) this.select(dir);
      for (const id of inode === null ? [] : containersOf(inode)) this.containers.add(id);
      if (byPart.add(`${part} ${position}\t${line}`)) await byPart.spill();
    }
  }

  private async scan(prefixes: string[], use: (records: string[]) => Promise<void> | void):
  Promise<void> {
    const ranges = prefixes.sort().map(prefixRange);
    await forEachLimit(prefixes.length === 0 ? [] : this.shares, PARALLEL_TABLES, async (share) => {
      for await (const records of scanShare(share, ranges)) await use(records);
    });
  }

  private selectNames(prefixes: string[],
    onDirectory: (ino: number, parent: number, name: string) => void): Promise<void> {
    return this.scan(prefixes, (records) => {
      for (const { dir, name, ino, isDirectory } of records.map(parseNameRecord)) {
        this.select(ino);
        if (isDirectory) onDirectory(ino, dir, name.toString('latin1'));
      }
    });
  }

  private select(ino: number): void {
    if (this.selected.has(ino)) return;
    this.selected.add(ino);
    this.pending.add(ino);
    // Each inode has at least one line.
    if (this.selected.size > this.linesMax) throw new TooLarge();
  }
}

/** The readable tables of a listing, for the parts of `store`. */
async function sharesIn(listing: PartStore, store: PartStore): Promise<Share[]> {
  const tables: Table[] = [];
  await forEachLimit(listedTables(listing), PARALLEL_TABLES, async (listed) => {
    await openTable(store.archive, listed).then((table) => tables.push(table), (e: unknown) => {
      if (!isUnreadable(e)) throw e;
    });
  });
  // A flawed part is read again: an earlier release can have rejected lines that are valid.
  return sharesOf(tables,
    ({ id, size, flawed }) => !flawed && store.find(id)?.replicas[0]?.size === size);
}

export class Excerpt implements AsyncDisposable {
  readonly store: PartStore;
  /** Those that the files of the excerpt have records in. */
  containers: ReadonlySet<bigint> = new Set();
  private readonly indexed = new Map<string, IndexedPart>();
  private readonly failures = new Map<string, ReadFailure[]>();
  private readonly ranges = new Map<string, [start: number, end: number]>();
  private readonly lines: LineFile;

  private constructor(private readonly whole: PartStore, private readonly o: ExcerptOptions) {
    this.lines = new LineFile(o.scratch);
    this.store = whole.withReader((part, onFailure) => this.read(part, onFailure));
  }

  /** Null if the index is unusable or saves no time, or if any part has invalid lines. */
  static async ifFaster(store: PartStore, o: ExcerptOptions): Promise<Excerpt | null> {
    if (await isWholeVolume(o)) return null;
    try {
      const excerpt = await Excerpt.fromIndex(store, o,
        (parts) => (o.readsHistory === true ? Infinity : linesMaxOf(store, parts, o.atMs)));
      if (excerpt === null || ![...excerpt.indexed.values()].some((p) => p.flawed)) return excerpt;
      await excerpt[Symbol.asyncDispose]();
    } catch {
      // Whatever is also wrong without the index is reported by the code that reads the parts.
    }
    return null;
  }

  /** Without a usable index, it sorts the whole catalogue. @throws CATALOGUE_FORMAT */
  static async load(store: PartStore, o: ExcerptOptions): Promise<Excerpt> {
    return await Excerpt.fromIndex(store, o, () => Infinity) ??
      await Excerpt.from(store, o, [], Infinity);
  }

  /** Reads each part once, and keeps the lines that `select` returns. @throws CATALOGUE_FORMAT */
  static async filtered(store: PartStore, o: Pick<ExcerptOptions, 'scratch' | 'progress'>,
    select: (contents: PartContents, listed: ListedPart) => Iterable<string>): Promise<Excerpt> {
    const excerpt = new Excerpt(store, { ...o, paths: [], withTrees: false });
    const { indexed, lines, ranges } = excerpt;
    try {
      for await (const { listed, contents } of excerpt.unindexedParts()) {
        const start = lines.size;
        for (const line of select(contents, listed)) {
          // A line keeps its whole block in memory.
          if (lines.add(Buffer.from(line).toString())) await lines.flush();
        }
        ranges.set(listed.id, [start, lines.size]);
        indexed.set(listed.id, asIndexed(contents));
      }
      await lines.flush();
      return excerpt;
    } catch (e) {
      await excerpt[Symbol.asyncDispose]();
      throw e;
    }
  }

  /** Another excerpt with further paths, but not their trees. Null if this one has them all. */
  async widened(more: () => AsyncIterable<Path>): Promise<Excerpt | null> {
    const { whole, o } = this;
    const own = await Array.fromAsync(o.paths);
    const root = treeOf(own, o.withTrees && o.depth === undefined);

    for await (const path of more()) {
      if (covers(root, path)) continue;
      return await Excerpt.load(whole, { ...o, singlePaths: more });
    }
    return null;
  }

  /** Whether a part has invalid lines, which the excerpt lacks. */
  isFlawed({ id }: ListedPart): boolean {
    return this.indexed.get(id)?.flawed === true;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.lines.close();
  }

  /** @param limitOf the most lines to read, given the indexed parts; null to give up */
  private static async fromIndex(store: PartStore, o: ExcerptOptions,
    limitOf: (parts: IndexedPart[]) => number | null): Promise<Excerpt | null> {
    if (listedTables(store).length === 0) return null;
    // The keeper may replace a table at any time, so a failure is worth a second listing.
    for (const isLast of [false, true]) {
      const listing = isLast ? await PartStore.list(store.reachable, store.archive) : store;
      const shares = await sharesIn(listing, store);
      const linesMax = limitOf(shares.flatMap(({ parts }) => [...parts.values()]));
      try {
        if (linesMax !== null) return await Excerpt.from(store, o, shares, linesMax);
      } catch (e) {
        if (!isUnreadable(e)) throw e;
      }
    }
    return null;
  }

  private static async from(store: PartStore, o: ExcerptOptions, shares: readonly Share[],
    linesMax: number): Promise<Excerpt> {
    const excerpt = new Excerpt(store, o);
    await using byPart = new Sorter(o.scratch);
    try {
      for (const { parts } of shares) for (const [id, part] of parts) excerpt.indexed.set(id, part);
      await using writer = new TableWriter(o.scratch);
      const search = new Search([...shares, await excerpt.indexOthers(writer)], linesMax);
      for await (const paths of inBatches(o.paths, BATCH_KEYS)) {
        await search.follow(treeOf(paths, o.withTrees));
      }
      for await (const paths of inBatches(o.singlePaths?.() ?? [], BATCH_KEYS)) {
        await search.follow(treeOf(paths, false));
      }
      await search.selectByNumber(o);
      await search.expand(o.depth ?? Infinity);
      await search.readLines(byPart, o.withAncestors);
      excerpt.containers = search.containers;
      for await (const ids of inBatches(search.containers, BATCH_KEYS)) {
        await search.follow(treeOf(ids.map((id) => componentsOf(ledgerPath(id))), false));
      }
      if (o.withAncestors === true) await search.follow(treeOf([componentsOf(STATE_DIR)], false));
      await search.readLines(byPart);
      await excerpt.keep(byPart);
      return excerpt;
    } catch (e) {
      await excerpt[Symbol.asyncDispose]();
      throw e;
    }
  }

  /** Reads the parts that the index lacks, and remembers their failures. */
  private async *unindexedParts(): AsyncGenerator<{ listed: ListedPart; contents: PartContents }> {
    const { whole, o } = this;
    const unindexed = whole.parts.filter(({ id }) => !this.indexed.has(id));
    const others = readEach(whole, unindexed, {
      onUnreadable: ({ listed, failures }) => { this.failures.set(listed.id, failures); },
      progress: (done, total) => o.progress?.('reading the catalogue', done, total, 'parts'),
    });
    for await (const { listed, failures, contents } of others) {
      this.failures.set(listed.id, failures);
      yield { listed, contents };
    }
  }

  /** Makes a table of the parts that the index lacks. */
  private async indexOthers(writer: TableWriter): Promise<Share> {
    const { whole, o } = this;
    await using builder = new TableBuilder(o.scratch, SORT_CHARS);
    for await (const { contents } of this.unindexedParts()) await builder.add(contents);

    const table = await builder.finish(whole.archive, writer);
    for (const part of table.parts) this.indexed.set(part.id, part);
    return { table, parts: new Map(table.parts.map((part) => [part.id, part])) };
  }

  private async keep(byPart: Sorter): Promise<void> {
    const { lines, ranges } = this;
    for await (const records of byPart.sorted()) {
      for (const record of records) {
        // The id of the listing, because a slice would keep the whole batch in memory.
        const id = this.whole.find(record.slice(0, record.indexOf(' ')))?.id ?? '';
        const start = ranges.get(id)?.[0] ?? lines.size;
        if (lines.add(record.slice(record.indexOf('\t') + 1))) await lines.flush();
        ranges.set(id, [start, lines.size]);
      }
    }
    await lines.flush();
  }

  private async read({ id }: ListedPart, onFailure: (failure: ReadFailure) => void):
  Promise<PartContents | null> {
    for (const failure of this.failures.get(id) ?? []) onFailure(failure);
    const indexed = this.indexed.get(id);
    if (indexed === undefined) return null;
    const batches: string[][] = [];
    for await (const lines of this.lines.read(...this.ranges.get(id) ?? [0, 0])) {
      batches.push(lines);
    }
    const { previous, deferred, size } = indexed;
    return { header: { archive: this.whole.archive, id, previous, ...decodeBase(indexed),
      ...deferred && { deferred } }, size, batches: () => batches };
  }
}
