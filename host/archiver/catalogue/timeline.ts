/**
 * Every path that the retained parts have ever had, and in which of them.
 *
 *   parts --sort by inode--> the parts for which each line holds --sort by directory--> spans
 *
 * `history.ts` gives the same answers for a few known paths without scratch space. A timeline can
 * also enumerate paths, and its memory depends only on the number of parts and the path depth.
 *
 * Invariants
 *   - a line holds until its inode's next line, the next chain, or a base that begins after it
 *   - the spans of a path are ascending and disjoint: the later of two lines gets a name
 */
import type { Scratch } from '../../env/scratch.js';
import { asScoutfsError } from '../../observe/errors.js';
import { groupBy } from '../../util/async.js';
import { joinSorted } from '../../util/join.js';
import { lowerBound } from '../../util/lower_bound.js';
import { SORTABLE_DIGITS as DIGITS, Sorter, sortable as hex } from '../spill/sorter.js';
import { SpillTable } from '../spill/spill_table.js';
import { typeOf } from '../volume/file_type.js';
import type { Chain } from './chain.js';
import type { SearchOptions } from './earlier.js';
import { decoded } from './earlier.js';
import type { LastState } from './history.js';
import type { InodeLine } from './line.js';
import { ROOT_INO, decodeLine, encodeLine, inoOfLine, isSafeName } from './line.js';
import type { Lineage } from './lineage.js';
import type { PartHeader } from './part.js';
import { numberOfId } from './part.js';
import type { ListedPart } from './part_store.js';
import { offsetOf } from './positions.js';
import { replay, validLines } from './replay.js';
import type { Entry, SnapshotView } from './snapshot.js';

type Path = readonly Buffer[];

/** Stored as `DIR NAME FROM POSITION TO ENDING DIRECTORY NLINK INO NEW CHANGE NEXT JSON`. */
export interface Span {
  /** Hexadecimal. */
  name: string;
  /** Indexes in `parts`; `to` is exclusive. */
  from: number;
  to: number;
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
  /** With a change: the index of the part with that line. */
  changedIn: number;
  json: string;
}

/** A line of the inode that is being read. */
interface Line {
  ino: number;
  part: number;
  position: string;
  inode: InodeLine | null;
  json: string;
  places: ReadonlySet<string>;
  /** The places that are not new in this line. */
  formerPlaces: ReadonlySet<string>;
}

const NO_PLACES: ReadonlySet<string> = new Set();

function parseSpan(line: string): Span {
  const json = line.indexOf('{');
  const [, name = '', from = '', , to, ending, directory, nlink, ino, isNew, change, next] =
    line.slice(0, json).split(' ');
  return { name, from: parseInt(from, 16), to: Number(to), ending: ending as Span['ending'],
    directory: Number(directory), nlink: Number(nlink), ino: Number(ino), isNew: isNew === '1',
    change: change as Span['change'], changedIn: Number(next), json: line.slice(json) };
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

/** Joins the adjacent spans of each directory, which has a line in almost every part. */
function directorySpans(spans: readonly Span[]): Span[] {
  const joined: Span[] = [];
  for (const span of spans.filter(({ directory }) => directory !== 0)) {
    const last = joined.at(-1);
    const isContinued = last?.directory === span.directory && last.to === span.from;
    if (isContinued) joined[joined.length - 1] = { ...span, from: last.from };
    else joined.push(span);
  }
  return joined;
}

/** Limits the spans of one name to those in which its directory was at the path. */
function clipped(spans: readonly Span[], parents: readonly Span[]): Span[] {
  return spans.flatMap((span, i) => parents.flatMap((parent) => {
    const from = Math.max(span.from, parent.from);
    const to = Math.min(span.to, spans[i + 1]?.from ?? Infinity, parent.to);
    if (from >= to) return [];
    let ending = to === span.to ? span.ending : 'kept';
    if (ending === 'kept' && to === parent.to) {
      ending = parent.ending === 'moved' ? 'carried' : parent.ending;
    }
    return { ...span, from, to, ending };
  }));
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
    this.directories = [...groupBy(directorySpans(spans), (span) => span.directory)];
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

  /** @param groups the spans of one name in each of `directories` */
  child(groups: readonly Span[][]): PathHistory | null {
    const spans = this.directories.flatMap(([, parents], i) => clipped(groups[i] ?? [], parents));
    return spans.length === 0 ? null : new PathHistory(this, spans.sort((a, b) => a.from - b.from));
  }
}

export class Timeline implements AsyncDisposable {
  /** Those that could be read. */
  readonly parts: ListedPart[] = [];
  /** Whether every listed part and each of its lines was readable. */
  isComplete = true;
  readonly headers: PartHeader[] = [];
  /** For each part, the index of the first of its chain. A rebuild reuses inode numbers. */
  readonly chainStarts: number[] = [];
  /** For each part, its branch (`replay.ts`). */
  readonly branches: number[] = [];
  /** For each part, the index of the first one for which its lines no longer count. */
  private readonly expiries: number[] = [];
  /** From the root along the path of the last lookup. */
  private readonly recent: PathHistory[] = [];
  private readonly spans: SpillTable;

  /** @param listed all parts, also the unreadable ones */
  private constructor(readonly listed: readonly ListedPart[], scratch: Scratch,
    private readonly o: SearchOptions) {
    this.spans = SpillTable.onDisk(scratch, (line) => line.slice(0, line.indexOf('{')));
  }

  static async load(lineage: Lineage, scratch: Scratch, o: SearchOptions): Promise<Timeline> {
    const timeline = new Timeline(lineage.parts, scratch, o);
    await using byInode = new Sorter(scratch);
    await timeline.spans.filledBy(async () => {
      await timeline.readParts(lineage, byInode);
      timeline.findExpiries();
      await timeline.findSpans(byInode);
      await byInode.close();
      await timeline.findRoot();
    });
    return timeline;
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

  /** The spans of the names in one directory inode, by name and then oldest first. */
  spansIn(dir: number, only?: Buffer): AsyncGenerator<Span, void, undefined> {
    const suffix = only === undefined ? '' : `${only.toString('hex')} `;
    return this.spans.scanAs(`${hex(dir)} ${suffix}`, parseSpan);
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

  /** What a snapshot of the part would have. Null if its chain has gaps or unconfirmed parts. */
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

  /** See `lastStates` in `history.ts`. */
  async lastStates(paths: readonly Path[], isIgnored: (inodes: readonly InodeLine[]) => boolean):
  Promise<Map<Path, LastState>> {
    const states = new Map<Path, LastState>();
    for (const path of paths) {
      const history = await this.lookup(path);
      if (history === null) continue;
      const inodeOf = ({ to }: Span): InodeLine => history.entryAt(to - 1).inode;
      const stateOf = ({ to }: Span): LastState => {
        const [root, ...entries] = history.entriesAt(to - 1);
        return { part: this.parts[to - 1] as ListedPart, root: root?.inode ?? null, entries };
      };
      const spans = history.spans.filter((span) =>
        !isIgnored(stateOf(span).entries.map(({ inode }) => inode)));
      const last = spans.at(-1);
      if (last === undefined) continue;
      const earlier = last.directory === 0 ? last : await this.lastPopulated(spans) ?? last;
      const isRecreated = inodeOf(earlier).crtime !== inodeOf(last).crtime;
      states.set(path, { ...stateOf(last), ...isRecreated && { populated: stateOf(earlier) } });
    }
    return states;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.spans[Symbol.asyncDispose]();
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

  /** Null unless the chain is complete and has exactly the parts whose lines hold at `last`. */
  private chainAt(last: number): Chain | null {
    const [head, { base, partial } = {}] = [this.parts[last], this.headers[last]];
    if (head === undefined || base == null || partial === true || !this.isComplete) return null;
    for (let i = last; (this.expiries[i] ?? 0) > last; i--) {
      const previous = this.headers[i]?.previous ?? null;
      if (previous === null || numberOfId(previous) < base) {
        return (this.expiries[i - 1] ?? 0) > last ? null
          : { head, parts: last - i + 1, complete: true, gaps: [], isFinal: false };
      }
      if (previous !== this.parts[i - 1]?.id) break;
    }
    return null;
  }

  private reportInvalid(part: number, message: string): void {
    this.isComplete = false;
    this.o.warn(`catalogue part ${this.parts[part]?.number}: ${message}`);
  }

  private async readParts(lineage: Lineage, byInode: Sorter): Promise<void> {
    const parts = replay(lineage,
      { ...this.o, order: 'oldestFirst', onUnreadable: () => { this.isComplete = false; } });
    for await (const { listed, contents, startsChain, branch } of parts) {
      const i = this.parts.push(listed) - 1;
      this.chainStarts.push(startsChain ? i : this.chainStarts.at(-1) ?? 0);
      this.branches.push(branch);
      this.headers.push(contents.header);

      for (const line of validLines(contents, (why) => { this.reportInvalid(i, why); })) {
        const text = [hex(inoOfLine(line) ?? 0), hex(i), hex(byInode.count), line].join('');
        if (byInode.add(text)) await byInode.spill();
      }
    }
  }

  private findExpiries(): void {
    let end = this.parts.length;
    for (const [i, { number }] of [...this.parts.entries()].reverse()) {
      while (end > i + 1 && (this.headers[end - 1]?.base ?? 0) > number) end--;
      this.expiries.push(end);
      if (this.chainStarts[i] === i) end = i;
    }
    this.expiries.reverse();
  }

  /** Null for a deletion or an invalid line. */
  private decode(json: string, part: number): InodeLine | null {
    try {
      const line = decodeLine(json);
      return 'deleted' in line ? null : line;
    } catch (e) {
      const { code, message } = asScoutfsError(e);
      if (code !== 'BAD_CATALOGUE') throw e;
      this.reportInvalid(part, message);
      return null;
    }
  }

  /** @param last the line before it in the order of inodes */
  private parseLine(text: string, last: Line | null): Line {
    const field = (n: number): string => text.slice(n * DIGITS, (n + 1) * DIGITS);
    const ino = parseInt(field(0), 16);
    const part = parseInt(field(1), 16);
    const json = text.slice(3 * DIGITS);

    // Each base repeats the lines of the unchanged inodes.
    const isRepeated = last?.json === json && last.inode !== null;
    const inode = isRepeated ? last.inode : this.decode(json, part);
    const places = isRepeated ? last.places : new Set(inode && placesOf(inode));

    const chainStart = this.chainStarts[part] ?? 0;
    let formerPlaces = NO_PLACES;
    if (last?.ino === ino && last.inode !== null && last.part >= chainStart) {
      formerPlaces = last.places;
    } else if ((inode?.ctime ?? 0n) / 1_000_000n < (this.parts[chainStart]?.timeMs ?? 0)) {
      // The oldest base lists inodes that are not new.
      formerPlaces = places;
    }
    return { ino, part, position: field(2), inode, json, places, formerPlaces };
  }

  private async findSpans(byInode: Sorter): Promise<void> {
    let last = null as Line | null;
    for await (const texts of byInode.sorted()) {
      for (const text of texts) {
        const line = this.parseLine(text, last);
        const next = line.ino === last?.ino ? line : null;
        if (last !== null) await this.spans.addAll(this.spansOf(last, next));
        last = line;
      }
    }
    if (last !== null) await this.spans.addAll(this.spansOf(last, null));
  }

  /** @param next the next line with the same inode number */
  private *spansOf(line: Line, next: Line | null): Generator<string> {
    const { part, position, inode, places } = line;
    if (inode === null) return;
    const directory = typeOf(inode) === 'directory' ? inode.ino : 0;
    const nlink = inode.links.length;
    // With all links in each span, the size would be quadratic in their number.
    const json = nlink === 1 ? line.json : encodeLine({ ...inode, links: [] });

    const to = Math.min(next?.part ?? Infinity, this.expiries[part] ?? 0);
    const isContinued = next?.part === to && next.inode?.crtime === inode.crtime;
    const isInChain = next !== null && this.chainStarts[next.part] === this.chainStarts[part];
    const later = next?.places ?? NO_PLACES;
    const ifLost = [...later].some((place) => !places.has(place)) ? 'moved' : 'deleted';
    const ifKept = directory !== 0 && inode.mtime !== next?.inode?.mtime ? 'modified' : 'none';

    for (const place of places) {
      let ending: Span['ending'] = to === this.parts.length ? 'kept' : 'deleted';
      if (isContinued) ending = later.has(place) ? 'kept' : ifLost;
      let change: Span['change'] = 'none';
      if (isInChain) change = later.has(place) ? ifKept : ifLost;
      const isNew = !line.formerPlaces.has(place);

      // A template would keep each piece as a string of its own, at several times the memory.
      yield [place, hex(part), position, to, ending, directory, nlink, inode.ino,
        Number(isNew), change, next?.part ?? 0, json].join(' ');
    }
  }

  private async findRoot(): Promise<void> {
    const roots: Span[] = [];
    for await (const span of this.spansIn(0)) roots.push(span);
    if (roots.length === 0) return;
    // The root exists even in a part that lacks its line.
    this.recent.push(new PathHistory(null, roots.map((span, i) => ({ ...span, ending: 'kept',
      from: i === 0 ? 0 : span.from, to: roots[i + 1]?.from ?? this.parts.length }))));
  }
}
