/**
 * The states of some inodes, from the base before the first window up to the recovered tree.
 *
 * The lines come from the index if that is faster. Otherwise the parts are filtered as text, so
 * only the lines of those inodes are sorted and decoded.
 *
 * Invariants
 *   - a part is named by its index in `parts`; the index after the last stands for the volume,
 *     or for the first base of the next chain
 *   - only the last chain up to the head counts, because inode numbers are valid within one chain
 */
import { joinSorted } from '../../../util/join.js';
import { decoded } from '../../catalogue/earlier.js';
import type { ExcerptOptions } from '../../catalogue/index/excerpt.js';
import { Excerpt } from '../../catalogue/index/excerpt.js';
import type { InodeLine } from '../../catalogue/line.js';
import { inoOfLine } from '../../catalogue/line.js';
import type { Lineage } from '../../catalogue/lineage.js';
import type { ListedPart } from '../../catalogue/part_store.js';
import { offsetOf, timelinesOf } from '../../catalogue/positions.js';
import { replay, validLines } from '../../catalogue/replay.js';
import type { Tips } from '../../catalogue/tips.js';
import { includes } from '../../catalogue/tips.js';
import type { Recovery } from '../../restore/recovery.js';
import { SORTABLE_DIGITS as DIGITS, sortable } from '../../spill/sorter.js';
import { SpillTable } from '../../spill/spill_table.js';
import type { RecoveredTree } from './recovered_tree.js';
import { lineOf } from './recovered_tree.js';

export interface State {
  part: number;
  /** Null once it is deleted. */
  inode: InodeLine | null;
}

interface PartFacts {
  /** The part that it continues, or else the one before it. */
  previous: number;
  branch: number;
  /** Deletions below these directories may be recorded only in a later part. */
  deferred: readonly number[];
}

type Selection = Pick<ExcerptOptions, 'inodes' | 'entriesOf' | 'withAncestors'>;

/** Without the part, the search can miss files. That must not look like a complete recovery. */
export function noteUnreadable(recovery: Recovery, { number }: ListedPart): void {
  recovery.doubts.add('stale', `catalogue part ${number} is unreadable, so files that a lost `
    + 'file has replaced may stay deleted');
}

/** The parts that lead to one, with the same numbering. */
export function lineageOf({ history }: Recovery, head: ListedPart): Lineage {
  return history.filter((part) =>
    offsetOf(part) === offsetOf(head) && (part.number < head.number || part.id === head.id));
}

export interface ChainEnd {
  end: ListedPart;
  /** It completes the first base of a chain that has started from the tree of `end`. */
  nextBase?: ListedPart;
}

/** @returns undefined if the first base is unfinished, or was complete before `sinceMs` */
async function firstBaseOf(tips: Tips, parts: readonly ListedPart[], sinceMs: number):
Promise<ListedPart | undefined> {
  // The loop reads every part of that base, which an ordinary recovery must not wait for.
  const earlier = parts.findLast(({ timeMs }) => timeMs < sinceMs);
  if (earlier !== undefined && await tips.isComplete(earlier.id)) return undefined;

  for (const part of parts) {
    if (await tips.isComplete(part.id)) return part.timeMs < sinceMs ? undefined : part;
  }
  return undefined;
}

/** The earlier chains that `head` includes, for the deletions since a time. The newest is first. */
export async function earlierChainEnds({ store, tips }: Recovery, head: ListedPart,
  sinceMs: number): Promise<ChainEnd[]> {
  const origin = await tips.originAt(head.id);
  const timelines = timelinesOf(store.parts.filter(({ id }) => includes(origin, id)));

  const ends = new Map<ListedPart, ChainEnd>();
  for (const [i, parts] of timelines.entries()) {
    const end = timelines[i - 1]?.at(-1);
    const next = parts[0];
    if (end === undefined || next === undefined) continue;
    if (Math.max(end.timeMs, parts.at(-1)?.timeMs ?? 0) < sinceMs) continue;
    if (offsetOf(next) === offsetOf(end) && await tips.previousOf(next.id) !== null) continue;
    if (end.timeMs >= sinceMs) ends.set(end, { end });

    const nextBase = await firstBaseOf(tips, parts, sinceMs);
    if (nextBase === undefined) continue;

    // `end` can have been an open tip at that time.
    const start = await tips.originOf(next.id);
    const source = timelines.slice(0, i).flat().findLast(({ id }) => includes(start, id));
    if (source !== undefined) ends.set(source, { end: source, nextBase });
  }
  return [...ends.values()].sort((a, b) => b.end.position - a.end.position);
}

/** The stored rows are `INODE PART POSITION LINE`, without the spaces. */
export class InodeStates implements AsyncDisposable {
  /** @param regularParts for each interim part, the regular one that follows it */
  constructor(private readonly table: SpillTable, private readonly firstPart: number,
    private readonly regularParts: ReadonlyMap<number, number>) {}

  async of(ino: number): Promise<State[]> {
    const rows: string[] = [];
    for await (const row of this.table.scanAs(sortable(ino), String)) rows.push(row);
    return this.parse(rows);
  }

  /** The states of each inode, oldest first. */
  async *all(isWanted: (ino: number) => boolean = () => true):
  AsyncGenerator<State[], void, undefined> {
    const keyOf = (row: string): string => row.slice(0, DIGITS);
    for await (const [rows = []] of joinSorted([this.table.scan('')], keyOf)) {
      const ino = parseInt(keyOf(rows[0] ?? ''), 16);
      if (isWanted(ino)) yield this.parse(rows);
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.table[Symbol.asyncDispose]();
  }

  private parse(rows: readonly string[]): State[] {
    const { firstPart, regularParts } = this;
    const states = rows.flatMap((row) => {
      const part = parseInt(row.slice(DIGITS, 2 * DIGITS), 16);
      return part < firstPart ? [] : { part, inode: decoded(row.slice(3 * DIGITS)) };
    });

    // An inode that no regular part has had gets no tombstone.
    const end = regularParts.get(states.at(-1)?.part ?? -1);
    if (end !== undefined && states.every(({ part }) => regularParts.has(part))) {
      states.push({ part: end, inode: null });
    }
    return states;
  }
}

export class History {
  readonly parts: readonly ListedPart[];
  /** These three are known after the first pass. */
  private readonly facts = new Map<number, PartFacts>();
  private readonly regularParts = new Map<number, number>();
  private firstPart = 0;

  constructor(private readonly recovery: Recovery, private readonly lineage: Lineage,
    private readonly tree: RecoveredTree) {
    this.parts = lineage.parts;
  }

  /** From the base of the last part before a time. */
  static async since(recovery: Recovery, tree: RecoveredTree, timeMs: number): Promise<History> {
    const lineage = lineageOf(recovery, tree.head);
    const first = lineage.parts.findLast((part) => part.timeMs < timeMs);
    const contents = first && await recovery.store.read(first, () => undefined);
    const base = contents?.header.base ?? 0;
    return new History(recovery, lineage.filter(({ number }) => number >= base), tree);
  }

  /** Each readable part, oldest first, with at least the lines of the selection. */
  async *lines(selection: Selection): AsyncGenerator<{ part: number; lines: Iterable<string> }> {
    const { recovery, lineage, parts, regularParts } = this;
    await using excerpt = await Excerpt.ifFaster(lineage.store.withOnly(parts),
      { ...recovery.reading, ...selection, paths: [], withTrees: false });
    const replayed = replay(lineage.readFrom(excerpt?.store ?? lineage.store), {
      ...recovery.search, order: 'oldestFirst',
      onUnreadable: ({ listed }) => { noteUnreadable(recovery, listed); },
    });

    const indexes = new Map(parts.map(({ id }, i) => [id, i]));
    for await (const { listed, contents, startsChain, branch } of replayed) {
      const part = indexes.get(listed.id) ?? 0;
      const previous = indexes.get(contents.header.previous ?? '') ?? part - 1;
      this.facts.set(part, { previous, branch, deferred: contents.header.deferred ?? [] });
      for (let skipped = previous + 1; skipped < part; skipped++) regularParts.set(skipped, part);
      if (startsChain) this.firstPart = part;

      yield { part, lines: validLines(contents, recovery.warn) };
    }
  }

  /** @param keeps must accept the lines of the selection */
  async read(selection: Selection, keeps: (ino: number, line: string) => boolean):
  Promise<InodeStates> {
    const table = await new SpillTable(this.recovery.spill).filledBy(async (rows) => {
      for await (const { part, lines } of this.lines(selection)) {
        for (const line of lines) {
          const ino = inoOfLine(line);
          if (ino === null || !keeps(ino, line)) continue;
          await rows.add(sortable(ino) + sortable(part) + sortable(rows.count) + line);
        }
      }
    });
    return new InodeStates(table, this.firstPart, this.regularParts);
  }

  /** Adds the state in a volume that is ahead of its catalogue, or a deletion after the chain. */
  async withPresent(states: readonly State[]): Promise<readonly State[]> {
    const { ahead, unrecorded, volume } = this.tree;
    const last = states.at(-1)?.inode;
    if (last != null && unrecorded?.inodes.has(last.ino) === true) {
      return [...states, { part: this.parts.length, inode: null }];
    }
    if (ahead === null || last == null || ahead.repaired.has(last.ino)) return states;

    return [...states, { part: this.parts.length, inode: await lineOf(volume, last.ino) }];
  }

  /**
   * The last earlier part that would have shown a deletion below these directories; -1 if none.
   * Interim parts show no deletions.
   */
  lastCertainBefore(part: number, directories: readonly number[]): number {
    const previousOf = (i: number): number => Math.min(i - 1, this.facts.get(i)?.previous ?? i);
    const defers = (i: number): boolean =>
      this.facts.get(i)?.deferred.some((dir) => directories.includes(dir)) === true;

    let earlier = previousOf(part);
    while (defers(earlier)) earlier = previousOf(earlier);
    return earlier;
  }

  hasGap(first: number, last: number): boolean {
    const end = Math.min(last, this.parts.length - 1);
    return this.facts.get(first)?.branch !== this.facts.get(end)?.branch;
  }
}
