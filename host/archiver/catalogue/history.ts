/**
 * Every path that the retained parts have ever had, and in which of them.
 *
 *   parts --sort by inode--> the parts for which each line holds --sort by directory--> spans
 *
 * Its memory depends only on the number of parts and the path depth.
 *
 * Invariants
 *   - as of each part, a path has the state that `Snapshot` gives it. So a line counts for the
 *     parts whose chain includes it, and the later of two lines gets an inode or a name.
 *   - the spans of a path are ascending and disjoint
 */
import type { Scratch } from '../../env/scratch.js';
import { asScoutfsError } from '../../observe/errors.js';
import { joinSorted } from '../../util/join.js';
import { lowerBound } from '../../util/lower_bound.js';
import { SORTABLE_DIGITS as DIGITS, Sorter, sortable as hex } from '../spill/sorter.js';
import { SpillTable } from '../spill/spill_table.js';
import { typeOf } from '../volume/file_type.js';
import type { Chain } from './chain.js';
import type { SearchOptions } from './earlier.js';
import { decoded } from './earlier.js';
import type { Expiry, OrderedPart } from './history_losses.js';
import { HistoryLosses } from './history_losses.js';
import { InoBitmap } from './ino_set.js';
import type { InodeLine } from './line.js';
import { ROOT_INO, decodeLine, encodeLine, inoOfLine, isSafeName } from './line.js';
import type { Lineage } from './lineage.js';
import type { PartContents, PartHeader } from './part.js';
import { numberOfId } from './part.js';
import type { ListedPart } from './part_store.js';
import { offsetOf } from './positions.js';
import { replay, validLines } from './replay.js';
import { SharedLines, isReference } from './shared_lines.js';
import type { Entry, SnapshotView } from './snapshot.js';

type Path = readonly Buffer[];

export interface LastState {
  /** The last part with this state of the path. */
  part: ListedPart;
  /** One for each name of the path. */
  entries: Entry[];
  root: InodeLine | null;
  /** For a directory that was always empty: the last one at its path that was not. */
  populated?: LastState;
  /** The number of a lost or invalid part that can have a later state. */
  lostPart?: number;
}

interface LoadOptions extends SearchOptions {
  /**
   * Sorts only the lines that can matter to these paths, which is several times faster. Only their
   * states can then be asked for: no entries of directories, no events, and not `populated`.
   */
  only?: readonly Path[];
  /** Gets each of `parts`, which saves the caller a second read. */
  onPart?: (contents: PartContents) => void;
  /** Without it, every missing part counts as expired, and every unreadable one as lost. */
  expiry?: Expiry;
}

/** Indexes in `parts`; `to` is exclusive. */
interface Range {
  from: number;
  to: number;
}

/** Stored as `DIR NAME ORDER FROM TO ENDING DIRECTORY NLINK INO NEW CHANGE NEXT JSON`. */
export interface Span extends Range {
  /** Hexadecimal, like `name` and `order`. */
  dir: string;
  name: string;
  /** Greater for a later line. */
  order: string;
  /** What happens to the name at `to`. `carried`: a directory above it is moved. */
  ending: 'kept' | 'deleted' | 'moved' | 'carried';
  /** The inode number of a directory; 0 for other types. */
  directory: number;
  nlink: number;
  ino: number;
  /** The inode has got this name in part `from`. */
  isNew: boolean;
  /**
   * What the inode's next line in the chain does to the name. Unlike `ending`, it is never inferred
   * from a base. `modified`: the mtime of a directory has changed.
   */
  change: 'none' | 'modified' | 'deleted' | 'moved';
  /** The index of the part with the next line of this inode number; 0 if there is none. */
  changedIn: number;
  /**
   * The inode or a directory above it has a later line before `from`, which these parts do not
   * count: that of an interim or unconfirmed part. The path may have been gone by then.
   */
  isSuperseded: boolean;
  json: string;
}

/** A line of the inode that is being read. */
interface Line {
  ino: number;
  part: number;
  /** Greater for a later line. */
  order: string;
  /** Null for a deletion. */
  inode: InodeLine | null;
  json: string;
  /** What each of its spans stores: the line, or a reference to it. */
  spanJson: string;
  places: ReadonlySet<string>;
  /** The places that are not new in this line. */
  formerPlaces: ReadonlySet<string>;
}

/** The parts in which an item counts. */
interface Run<T> extends Range {
  item: T;
}

interface WrittenLine {
  line: Line;
  /** The next line of its inode, once that is read. */
  next?: Line;
}

/** Of one inode, before those that have ended are stored. */
const RUNS_MAX = 8;
const NO_PLACES: ReadonlySet<string> = new Set();

function parseSpan(line: string): Span {
  const json = line.indexOf('{');
  const [dir = '', name = '', order = '', from, to, ending, directory, nlink, ino, isNew, change,
    next] = line.slice(0, json).split(' ');
  const changedIn = Number(next);
  return { dir, name, order, from: Number(from), to: Number(to), ending: ending as Span['ending'],
    directory: Number(directory), nlink: Number(nlink), ino: Number(ino), isNew: isNew === '1',
    change: change as Span['change'], changedIn,
    isSuperseded: changedIn > 0 && changedIn < Number(from), json: line.slice(json) };
}

export function entryOf({ name, nlink, json }: Span): Entry {
  const inode = decoded(json) as InodeLine;
  inode.links = [];
  return { name: Buffer.from(name, 'hex'), nlink, inode };
}

/** The root has an empty name in directory 0. A directory has one name, so there is no cycle. */
function placesOf(inode: InodeLine): string[] {
  if (inode.ino === ROOT_INO) return [`${hex(0)} `];
  return inode.links.slice(0, typeOf(inode) === 'directory' ? 1 : undefined)
    .flatMap(({ dir, name }) => (isSafeName(name) ? `${hex(dir)} ${name.toString('hex')}` : []));
}

/** Accepts the root, invalid lines, and each inode from its first line with one of the names. */
function filterOf(names: ReadonlySet<string>): (ino: number, text: string) => boolean {
  const accepted = new InoBitmap();
  accepted.add(ROOT_INO);

  return (ino, text) => {
    if (accepted.has(ino)) return true;
    const inode = decoded(text);
    if (inode === null) return !text.includes('"deleted":');
    const hasName = inode.links.some(({ name }) => names.has(name.toString('hex')));
    if (hasName) accepted.add(ino);
    return hasName;
  };
}

/** What has become of the places that a later line lacks. */
function lossIn(later: Line | undefined, places: ReadonlySet<string>): 'moved' | 'deleted' {
  return [...later?.places ?? []].some((place) => !places.has(place)) ? 'moved' : 'deleted';
}

/**
 * The rule for lines of one inode, and for claims on one name: in each part, the latest counts.
 * @param runs of the earlier items; they stay ascending and disjoint
 */
function addLatest<T>(runs: Run<T>[], { from, to }: Range, item: T): void {
  const others = runs.splice(lowerBound(runs, (run) => run.to <= from));
  const [first] = others;
  if (first !== undefined && first.from < from) runs.push({ ...first, to: from });
  runs.push({ from, to, item });
  for (const run of others) {
    if (run.to > to) runs.push({ ...run, from: Math.max(run.from, to) });
  }
}

/** Joins adjacent ranges. @param ranges ascending */
function joinRanges<R extends Range>(ranges: readonly R[], areAlike: (a: R, b: R) => boolean): R[] {
  const joined: R[] = [];
  for (const range of ranges) {
    const last = joined.at(-1);
    const isContinued = last?.to === range.from && areAlike(last, range);
    if (isContinued) joined[joined.length - 1] = { ...range, from: last.from };
    else joined.push(range);
  }
  return joined;
}

/** Joins the adjacent spans of each directory, which has a line in almost every part. */
function directorySpans(spans: readonly Span[]): Span[] {
  const directories = spans.filter(({ directory }) => directory !== 0);
  return joinRanges(directories,
    (a, b) => a.directory === b.directory && a.isSuperseded === b.isSuperseded);
}

/** Limits the spans of one name to those in which its directory was at the path. */
function clipped(spans: readonly Span[], parents: readonly Span[]): Span[] {
  const runs: Run<Span>[] = [];
  for (const span of spans) if (span.from < span.to) addLatest(runs, span, span);

  return runs.flatMap((run) => parents.flatMap((parent) => {
    const from = Math.max(run.from, parent.from);
    const to = Math.min(run.to, parent.to);
    if (from >= to) return [];

    let ending = to === run.item.to ? run.item.ending : 'kept';
    if (ending === 'kept' && to === parent.to) {
      ending = parent.ending === 'moved' ? 'carried' : parent.ending;
    }
    const isSuperseded = run.item.isSuperseded || parent.isSuperseded;
    return { ...run.item, from, to, ending, isSuperseded };
  }));
}

/**
 * The span with the last state of a path. That is the last one, unless it only has an earlier line
 * for the same directory entry again, as when the part after an interim one defers a deletion.
 * @param spans of one path; at least one
 */
export function lastWrittenOf(spans: readonly Span[]): Span {
  const last = spans.at(-1) as Span;
  const other = spans.findLastIndex(({ dir, directory }) => dir !== last.dir || directory !== 0);
  return spans.slice(other + 1).reduceRight((a, b) => (b.order > a.order ? b : a), last);
}

/** The history of one path. */
export class PathHistory {
  readonly name: Buffer;
  readonly last: Span;
  /** The directories that have had the path, by inode number. */
  readonly directories: [ino: number, spans: Span[]][];
  private cached: { span: Span; entry: Entry } | null = null;

  /** @param spans at least one */
  constructor(readonly parent: PathHistory | null, readonly spans: readonly Span[]) {
    this.last = spans.at(-1) as Span;
    this.name = Buffer.from(this.last.name, 'hex');
    this.directories = [...Map.groupBy(directorySpans(spans), (span) => span.directory)];
  }

  /** @param part the index of one that has the path */
  entryAt(part: number): Entry {
    if (this.cached === null || part < this.cached.span.from || part >= this.cached.span.to) {
      // A directory has a span for almost every part, and is asked once for each path below it.
      const later = lowerBound(this.spans, ({ from }) => from <= part);
      const span = this.spans[Math.max(0, later - 1)] as Span;
      this.cached = { span, entry: entryOf(span) };
    }
    return this.cached.entry;
  }

  /** The root, and then one entry for each name of the path. */
  entriesAt(part: number): Entry[] {
    const entries = [this.entryAt(part)];
    for (let at = this.parent; at !== null; at = at.parent) entries.push(at.entryAt(part));
    return entries.reverse();
  }

  /** The spans, each up to its last part in which the inodes along the path are not ignored. */
  spansWithout(isIgnored: (inodes: readonly InodeLine[]) => boolean): Span[] {
    const inodesAt = (part: number): InodeLine[] =>
      this.entriesAt(part).slice(1).map(({ inode }) => inode);

    return this.spans.flatMap((span) => {
      if (isIgnored([this.entryAt(span.from).inode])) return [];
      let { to } = span;
      while (to > span.from && isIgnored(inodesAt(to - 1))) to--;
      return to > span.from ? { ...span, to } : [];
    });
  }

  /** @param groups the spans of one name in each of `directories` */
  child(groups: readonly Span[][]): PathHistory | null {
    const spans = this.directories.flatMap(([, parents], i) => clipped(groups[i] ?? [], parents));
    return spans.length === 0 ? null : new PathHistory(this, spans.sort((a, b) => a.from - b.from));
  }
}

export class History implements AsyncDisposable {
  /** Those that could be read. */
  readonly parts: ListedPart[] = [];
  readonly headers: PartHeader[] = [];
  /** For each part, the index of the first of its chain. A rebuild reuses inode numbers. */
  readonly chainStarts: number[] = [];
  /** For each part, its branch (`replay.ts`). */
  readonly branches: number[] = [];
  /** For each part, the index of the one that its chain continues with; -1 if there is none. */
  private readonly parents: number[] = [];
  /** For each part, the lowest number that its links lead to without a gap. */
  private readonly oldestLinked = new Map<ListedPart, number>();
  /** For each part, its gap (`replay.ts`). */
  private readonly gaps: number[] = [];
  /** For each part, the parts whose chain includes it. */
  private reaches: Range[][] = [];
  /** From the root along the path of the last lookup. */
  private readonly recent: PathHistory[] = [];
  private readonly losses = new HistoryLosses();
  private readonly spans: SpillTable;
  private readonly shared: SharedLines<string>;
  /** The names in the paths of `only`, in hexadecimal, and the empty one of the root. */
  private readonly names: ReadonlySet<string> | undefined;

  /** @param listed all parts, also the unreadable ones */
  private constructor(readonly listed: readonly ListedPart[], scratch: Scratch,
    private readonly o: LoadOptions) {
    this.spans = SpillTable.onDisk(scratch, (line) => line.slice(0, line.indexOf('{')));
    this.shared = new SharedLines(scratch, (line) => line);
    this.names = o.only && new Set(['', ...o.only.flat().map((name) => name.toString('hex'))]);
  }

  static async load(lineage: Lineage, scratch: Scratch, o: LoadOptions): Promise<History> {
    const history = new History(lineage.parts, scratch, o);
    await using byInode = new Sorter(scratch);
    try {
      await history.readParts(lineage, byInode);
      history.findReaches();
      await history.findSpans(byInode);
      await byInode.close();
      await history.findRoot();
      return history;
    } catch (e) {
      await history[Symbol.asyncDispose]();
      throw e;
    }
  }

  /** Whether no part is lost, and each line was readable. */
  get isComplete(): boolean {
    return this.losses.isEmpty;
  }

  /** Null for a path that no part has. Calls must not overlap; sorted paths are the fastest. */
  async lookup(path: Path): Promise<PathHistory | null> {
    const { recent } = this;
    for (const [i, name] of path.entries()) {
      const parent = recent[i];
      if (parent === undefined) return null;
      if (recent[i + 1]?.name.equals(name) === true) continue;
      recent.length = i + 1;
      for await (const child of this.children(parent, name)) recent.push(child);
    }
    return recent[path.length] ?? null;
  }

  /** In the order of the names' bytes. */
  async *children(parent: PathHistory, only?: Buffer):
  AsyncGenerator<PathHistory, void, undefined> {
    const scans = parent.directories.map(([dir]) => this.spansIn(dir, only));
    for await (const groups of joinSorted(scans, (span) => span.name)) {
      const child = parent.child(groups);
      if (child !== null) yield child;
    }
  }

  /** The spans of the names in one directory inode, by name and then oldest line first. */
  spansIn(dir: number, only?: Buffer): AsyncGenerator<Span, void, undefined> {
    const suffix = only === undefined ? '' : `${only.toString('hex')} `;
    return this.spans.scanAs(`${hex(dir)} ${suffix}`, (line) => {
      const span = parseSpan(line);
      if (!isReference(span.json)) return span;
      return this.shared.get(span.json).then((json) => ({ ...span, json }));
    });
  }

  /** When a span with this `to` has ended; null if it lasts to the last part. */
  endMs(to: number): number | null {
    const before = this.parts[to - 1];
    const next = this.parts[to];
    if (next === undefined) return null;
    if (before === undefined || offsetOf(before) === offsetOf(next)) return next.timeMs;

    // The next timeline can begin with repeated parts, or have been written side by side.
    const own = lowerBound(this.parts, (part) => part.position < next.position ||
      (part.isRepeated === true && offsetOf(part) === offsetOf(next)));
    return Math.max(before.timeMs, this.parts[own]?.timeMs ?? 0);
  }

  /** What a snapshot of the part would have. Null if its chain is incomplete or has gaps. */
  viewAt(part: ListedPart): SnapshotView | null {
    const i = this.parts.indexOf(part);
    const chain = this.chainAt(i);
    return chain && {
      chain,
      root: this.recent[0]?.entryAt(i).inode ?? null,
      children: (dir) => this.entriesAt(i, dir),
      lookup: async ([name], dir) => (await this.entriesAt(i, dir, name).next()).value ?? null,
    };
  }

  /**
   * The last state of each path that has existed. Sorted paths are the fastest.
   * @param isIgnored whether a state with these inodes along the path does not count. If it holds
   *   for an inode alone, it must hold with any directories above.
   */
  async lastStates(paths: readonly Path[], isIgnored: (inodes: readonly InodeLine[]) => boolean):
  Promise<Map<Path, LastState>> {
    const states = new Map<Path, LastState>();
    for (const path of paths) {
      const past = await this.lookup(path);
      const spans = past?.spansWithout(isIgnored) ?? [];
      if (past === null || spans.length === 0) continue;

      const last = lastWrittenOf(spans);
      const crtimeOf = ({ to }: Span): bigint => past.entryAt(to - 1).inode.crtime;
      const stateOf = ({ to }: Span): LastState => {
        const [root, ...entries] = past.entriesAt(to - 1);
        return { part: this.parts[to - 1] as ListedPart, root: root?.inode ?? null, entries };
      };
      const earlier = last.directory === 0 ? last : await this.lastPopulated(spans) ?? last;
      const isRecreated = crtimeOf(earlier) !== crtimeOf(last);
      const lostPart = this.losses.partAfter(last.name, parseInt(last.order, 16));
      states.set(path, { ...stateOf(last), ...isRecreated && { populated: stateOf(earlier) },
        ...lostPart !== undefined && { lostPart } });
    }
    return states;
  }

  /** Whether a part has a base, and every part of its chain was readable. */
  hasChain(part: number): boolean {
    const base = this.headers[part]?.base ?? null;
    return base !== null && (this.gaps[part] ?? base) < base;
  }

  /** False also if a part between the two is missing or unreadable: it may have started a chain. */
  isOneChain(first: ListedPart, last: ListedPart): boolean {
    const oldest = this.oldestLinked.get(last) ?? last.number;
    return offsetOf(first) === offsetOf(last) && oldest <= first.number;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.spans[Symbol.asyncDispose]();
    await this.shared.close();
  }

  private async lastPopulated(spans: readonly Span[]): Promise<Span | null> {
    for (const span of directorySpans(spans).reverse()) {
      for await (const { from } of this.spansIn(span.directory)) {
        if (from < span.to && from >= (this.chainStarts[span.from] ?? 0)) return span;
      }
    }
    return null;
  }

  /** Of several lines that claim a name, the latest gets it. */
  private async *entriesAt(part: number, dir: number, only?: Buffer):
  AsyncGenerator<Entry, void, undefined> {
    let last: Span | undefined;
    for await (const span of this.spansIn(dir, only)) {
      if (part < span.from || part >= span.to) continue;
      if (last !== undefined && last.name !== span.name) yield entryOf(last);
      last = span;
    }
    if (last !== undefined) yield entryOf(last);
  }

  private chainAt(last: number): Chain | null {
    const head = this.parts[last];
    const { base, partial } = this.headers[last] ?? {};
    if (head === undefined || base == null || partial === true || !this.isComplete) return null;

    for (let i = last, parts = 1; ; parts++) {
      const previous = this.headers[i]?.previous ?? null;
      if (previous === null || numberOfId(previous) < base) {
        return { head, parts, complete: true, gaps: [], isFinal: false };
      }
      i = this.parents[i] ?? -1;
      if (this.parts[i]?.id !== previous) return null;
    }
  }

  private reportInvalid(index: number, order: number, message: string, text?: string): void {
    const part = this.parts[index]?.number ?? 0;
    this.losses.add({ part, order }, text);
    this.o.warn(`catalogue part ${part}: ${message}`);
  }

  private async readParts(lineage: Lineage, byInode: Sorter): Promise<void> {
    const unreadable: OrderedPart[] = [];
    const parts = replay(lineage, { ...this.o, order: 'oldestFirst',
      onUnreadable: ({ listed }) => { unreadable.push({ part: listed, order: byInode.count }); } });
    const read = [];
    const indexes = new Map<string, number>();
    const accepts = this.names && filterOf(this.names);
    for await (const { listed, contents, startsChain, branch, chain, gap } of parts) {
      const { previous } = contents.header;
      this.parents.push(previous === null ? -1 : this.parentOf(listed, previous, indexes));
      const i = this.parts.push(listed) - 1;
      indexes.set(listed.id, i);
      this.chainStarts.push(startsChain ? i : this.chainStarts.at(-1) ?? 0);
      this.branches.push(branch);
      this.gaps.push(gap);
      this.oldestLinked.set(listed, Math.max(chain, gap));
      this.headers.push(contents.header);
      this.o.onPart?.(contents);
      read.push({ part: listed, header: contents.header, order: byInode.count });

      const onInvalid = (why: string): void => { this.reportInvalid(i, byInode.count, why); };
      for (const line of validLines(contents, onInvalid)) {
        const ino = inoOfLine(line) ?? 0;
        if (accepts?.(ino, line) === false) continue;

        const text = [hex(ino), hex(i), hex(byInode.count), line].join('');
        if (byInode.add(text)) await byInode.spill();
      }
    }
    const { expiry } = this.o;
    this.losses.addUnreadable(unreadable, read, expiry);
    const missing = expiry && await this.losses.addMissing(lineage.store.parts, read, expiry);
    if (missing === undefined) return;
    this.o.warn(`catalogue part ${missing} has expired under a shorter 'keep', or is lost; `
      + 'versions from its time may be missing');
  }

  /** As in `readChain`, the part before a missing one takes its place. */
  private parentOf(part: ListedPart, previous: string, indexes: Map<string, number>): number {
    const isInNumbering = (other: ListedPart): boolean => offsetOf(other) === offsetOf(part);
    const index = indexes.get(previous) ?? -1;
    const linked = this.parts[index];
    if (linked !== undefined && (part.isRepeated !== true || isInNumbering(linked))) return index;

    const number = numberOfId(previous);
    return this.parts.findLastIndex((other) => isInNumbering(other) && other.number < number);
  }

  /** A part reaches itself, and whatever its successors reach if the base there includes it. */
  private findReaches(): void {
    const reaches = this.headers.map(({ base }, i) => [{ from: i, to: i + 1, base: base ?? 0 }]);
    for (const [i, own] of [...reaches.entries()].reverse()) {
      const joined = joinRanges(own.sort((a, b) => a.from - b.from), (a, b) => a.base === b.base);
      const parent = this.parents[i] ?? -1;
      const number = this.parts[parent]?.number ?? 0;
      reaches[parent]?.push(...joined.filter(({ base }) => base <= number));
    }
    this.reaches = reaches.map((ranges) => joinRanges(ranges, () => true));
  }

  /** Null for a deletion; undefined for an invalid line, which is skipped. */
  private decode(json: string, part: number, order: number): InodeLine | null | undefined {
    try {
      const line = decodeLine(json);
      return 'deleted' in line ? null : line;
    } catch (e) {
      const { code, message } = asScoutfsError(e);
      if (code !== 'BAD_CATALOGUE') throw e;
      this.reportInvalid(part, order, message, json);
      return undefined;
    }
  }

  /** @param last the line before it in the order of inodes */
  private parseLine(text: string, last: Line | undefined): Line | null {
    const field = (n: number): string => text.slice(n * DIGITS, (n + 1) * DIGITS);
    const ino = parseInt(field(0), 16);
    const part = parseInt(field(1), 16);
    const json = text.slice(3 * DIGITS);

    // Each base repeats the lines of the unchanged inodes.
    const isRepeated = last?.json === json && last.inode !== null;
    const inode = isRepeated ? last.inode : this.decode(json, part, parseInt(field(2), 16));
    if (inode === undefined) return null;
    const places = isRepeated ? last.places : new Set(inode && placesOf(inode));

    const chainStart = this.chainStarts[part] ?? 0;
    let formerPlaces = NO_PLACES;
    if (last?.ino === ino && last.inode !== null && last.part >= chainStart) {
      formerPlaces = last.places;
    } else if ((inode?.ctime ?? 0n) / 1_000_000n < (this.parts[chainStart]?.timeMs ?? 0)) {
      // The oldest base lists inodes that are not new.
      formerPlaces = places;
    }
    return { ino, part, order: field(2), inode, json, spanJson: json, places, formerPlaces };
  }

  /** Keeps only the lines that can still hold, because a line can have thousands of links. */
  private async findSpans(byInode: Sorter): Promise<void> {
    const runs: Run<WrittenLine>[] = [];
    let last: WrittenLine | undefined;
    for await (const texts of byInode.sorted()) {
      for (const text of texts) {
        const line = this.parseLine(text, last?.line);
        if (line === null) continue;

        // With all links in each span, the size would be quadratic in their number.
        if (line.inode !== null && line.inode.links.length > 1) {
          line.spanJson = line.inode === last?.line.inode ? last.line.spanJson
            : await this.shared.add(encodeLine({ ...line.inode, links: [] }));
        }

        if (last?.line.ino === line.ino) last.next = line;
        else await this.spans.addAll(this.takeSpans(runs, Infinity));

        // A line that is replaced within its part holds nowhere, but it has events.
        if (last?.next !== undefined && last.line.part === line.part) {
          await this.spans.addAll(this.spansOf({ from: line.part, to: line.part, item: last }));
        }

        last = { line };
        for (const range of this.reaches[line.part] ?? []) addLatest(runs, range, last);
        if (runs.length > RUNS_MAX) await this.spans.addAll(this.takeSpans(runs, line.part));
      }
    }
    await this.spans.addAll(this.takeSpans(runs, Infinity));
  }

  /** Removes the runs that end before a part. No later line can change them or their successors. */
  private *takeSpans(runs: Run<WrittenLine>[], part: number): Generator<string> {
    const ended = runs.splice(0, lowerBound(runs, ({ to }) => to < part));
    for (const [i, run] of ended.entries()) {
      const after = ended[i + 1] ?? runs[0];
      yield* this.spansOf(run, after?.from === run.to ? after.item.line : undefined);
    }
  }

  /** @param successor the line that holds in the part after the run */
  private *spansOf({ from, to, item: { line, next } }: Run<WrittenLine>, successor?: Line):
  Generator<string> {
    const { part, order, inode, places } = line;
    if (inode === null) return;
    const directory = typeOf(inode) === 'directory' ? inode.ino : 0;
    const nlink = inode.links.length;

    // A line holds again after an interim part. Only its first range has its events.
    const isFirst = from === part;
    const isContinued = successor?.inode?.crtime === inode.crtime;
    const hasChange = isFirst && next !== undefined &&
      this.chainStarts[next.part] === this.chainStarts[part];
    // An earlier line that holds again does not show what has become of a name.
    const isSuccessorEarlier = successor !== undefined && successor.part < part;
    const endingIfLost = lossIn(hasChange && isSuccessorEarlier ? next : successor, places);
    const changeIfLost = lossIn(next, places);
    const isModified = directory !== 0 && inode.mtime !== next?.inode?.mtime;
    const changeIfKept = isModified ? 'modified' : 'none';

    for (const place of places) {
      if (this.names?.has(place.slice(DIGITS + 1)) === false) continue;

      let ending: Span['ending'] = to === this.parts.length ? 'kept' : 'deleted';
      if (isContinued) ending = successor.places.has(place) ? 'kept' : endingIfLost;
      let change: Span['change'] = 'none';
      if (hasChange) change = next.places.has(place) ? changeIfKept : changeIfLost;
      const isNew = isFirst && !line.formerPlaces.has(place);

      // A template would keep each piece as a string of its own, at several times the memory.
      yield [place, order, from, to, ending, directory, nlink, inode.ino,
        Number(isNew), change, next?.part ?? 0, line.spanJson].join(' ');
    }
  }

  private async findRoot(): Promise<void> {
    const roots = await Array.fromAsync(this.spansIn(0));
    if (roots.length === 0) return;

    roots.sort((a, b) => a.from - b.from || a.to - b.to);
    // The root exists even in a part that lacks its line.
    this.recent.push(new PathHistory(null, roots.map((span, i) => ({ ...span, ending: 'kept',
      from: i === 0 ? 0 : span.from, to: roots[i + 1]?.from ?? this.parts.length }))));
  }
}
