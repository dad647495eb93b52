/**
 * A deleted directory as it was before its removal began. `rm -r` can span any number of parts, so
 * the last snapshot with the directory has only what was removed last.
 *
 *   the spans of the history --> the events of each name --> a tally for each part
 *
 * The catalogue does not say which deletions belong together; `startOf` infers it, and includes
 * them when in doubt. Memory is linear in the parts and in the deleted hard links.
 *
 * Invariants
 *   - a name returns with the last line that had it, so no change during the removal is undone
 *   - a name whose inode got another name in the same part was moved, and does not return
 *   - the time for which deletions in the tree may have been deferred is no pause in its removal
 */
import { joinSorted } from '../../util/join.js';
import { DAY_MS, MINUTE_MS } from '../tuning.js';
import { typeOf } from '../volume/file_type.js';
import type { Chain } from './chain.js';
import { InoBitmap } from './ino_set.js';
import { ROOT_INO } from './line.js';
import type { ListedPart } from './part_store.js';
import { comesAfter } from './positions.js';
import type { Entry, Namespace } from './snapshot.js';
import type { History } from './history.js';
import { entryOf } from './history.js';

/** A removal has ended if a part this much later shows no further deletion. */
export const PAUSE_MS = 60 * MINUTE_MS;
/** Without such a part, as with a daily `run --once`. */
const UNOBSERVED_PAUSE_MS = DAY_MS + PAUSE_MS;
/** If most of the tree is gone, as when an interrupted `rm -r` is repeated after a weekend. */
const INTERRUPTED_PAUSE_MS = 3 * DAY_MS;

interface NameEvent {
  /** Hexadecimal. */
  name: string;
  /** The index of its part in the history. */
  part: number;
  /** `modified`: the mtime of a directory has changed. */
  kind: 'added' | 'deleted' | 'moved' | 'modified';
  ino: number;
  /** From the line before the event; for `added`, from the line that has added the name. */
  entry(): Entry;
}

/** What a part has done to a tree, in names. */
type Tally = Record<NameEvent['kind'], number>;

const oldestFirst = (a: NameEvent, b: NameEvent): number => a.part - b.part || a.ino - b.ino;

/**
 * The times of the first `count` parts and `endMs`, on a clock that stops while one of `dirs` is
 * deferred.
 */
function timesOf({ parts, headers }: History, count: number, endMs: number, dirs: InoBitmap):
number[] {
  let stoppedMs = 0;
  return [...parts.slice(0, count).map(({ timeMs }) => timeMs), endMs].map((timeMs, i, all) => {
    const isStopped = headers[i - 1]?.deferred?.some((dir) => dirs.has(dir)) === true;
    if (isStopped) stoppedMs += timeMs - (all[i - 1] ?? timeMs);
    return timeMs - stoppedMs;
  });
}

/** The events of a directory in a range of parts, by name, and then oldest first. */
export async function* eventsIn(history: History, dir: number, first: number, last: number,
  only?: Buffer): AsyncGenerator<NameEvent, undefined> {
  const isInRange = (part: number): boolean => part >= first && part <= last;
  // The spans of a name are sorted by their start, but a deletion can be recorded late.
  const events: NameEvent[] = [];
  for await (const span of history.spansIn(dir, only)) {
    const { name, ino, from, change, changedIn } = span;
    if (events.length > 0 && events[0]?.name !== name) yield* events.splice(0).sort(oldestFirst);

    const entry = (): Entry => entryOf(span);
    if (span.isNew && isInRange(from)) {
      events.push({ name, part: from, kind: 'added', ino, entry });
    }
    if (change !== 'none' && isInRange(changedIn)) {
      events.push({ name, part: changedIn, kind: change, ino, entry });
    }
  }
  yield* events.sort(oldestFirst);
  return undefined;
}

/**
 * The first part of the removal: since then the tree has been smaller, and has kept shrinking.
 * @param timesMs of the parts; the last is the one that lacks the directory
 * @param left the number of names before that part
 */
function startOf(tallies: ReadonlyMap<number, Tally>, timesMs: readonly number[], left: number):
number {
  const end = timesMs.length - 1;
  const lossOf = (t?: Tally): number => (t === undefined ? 0 : t.deleted + t.moved - t.added);
  let size = [...tallies].reduce((sum, [part, t]) => sum + (part < end ? lossOf(t) : 0), left);
  let [start, removed, lastMs] = [0, 0, -Infinity];
  for (const [part, timeMs] of timesMs.entries()) {
    const isOver = removed > size ? timeMs - lastMs > INTERRUPTED_PAUSE_MS
      : timeMs - lastMs > UNOBSERVED_PAUSE_MS || (timesMs[part - 1] ?? 0) - lastMs > PAUSE_MS;
    if (isOver) [start, removed] = [part, 0];
    const tally = tallies.get(part);
    if (part === end || tally === undefined || tally.added + tally.deleted === 0) continue;
    size -= lossOf(tally);
    removed += lossOf(tally);
    // The removal may have begun just after the additions of this part.
    if (removed <= 0) [start, removed] = [part, 0];
    if (tally.deleted > 0 && (start === part || lossOf(tally) > 0)) lastMs = timeMs;
  }
  while (start < end && (tallies.get(start)?.deleted ?? 0) === 0) start++;
  return start;
}

export class RemovedTree implements Namespace {
  readonly chain: Chain;
  /** Names that do not return: deleted before the removal, and moved during it. */
  readonly leftOut = { deleted: 0, moved: 0 };
  /** The indexes of the first part of the removal, and of the part after the snapshot. */
  private start: number;
  private readonly end: number;
  /** Of the last part whose events apply. */
  private readonly last: number;
  private readonly nlinks = new Map<number, number>();
  /** The inodes that have got a name within the tree after the snapshot. */
  private readonly renamed = new InoBitmap();

  private constructor(private readonly history: History, private readonly snapshot: Namespace) {
    const { parts, chainStarts } = history;
    this.chain = snapshot.chain;
    this.end = parts.findLastIndex((part) => !comesAfter(part, snapshot.chain.head)) + 1;
    this.start = chainStarts[this.end - 1] ?? 0;
    this.last = chainStarts[this.end] === this.start ? this.end : this.end - 1;
  }

  /**
   * @param snapshot the last one with the directory
   * @param path the inodes from below the root to the directory
   */
  static async of(history: History, snapshot: Namespace, path: readonly number[],
    nowMs: number): Promise<RemovedTree> {
    const tree = new RemovedTree(history, snapshot);
    const { tallies, left, visited } = await tree.survey(path.at(-1) ?? ROOT_INO);
    for (const dir of [ROOT_INO, ...path]) visited.add(dir);
    // An unreadable part may have ended the removal, long before the next readable one.
    const next = history.listed.find((part) => comesAfter(part, snapshot.chain.head));
    const timesMs = timesOf(history, tree.end, next?.timeMs ?? nowMs, visited);
    tree.start = startOf(tallies, timesMs, left);
    for (const [part, { added, deleted, moved }] of tallies) {
      if (part < tree.start) tree.leftOut.deleted += deleted;
      else tree.leftOut.moved += Math.max(0, moved - added);
    }
    return tree;
  }

  /** The last part before the removal began. */
  get before(): ListedPart {
    return this.history.parts[this.start - 1] ?? this.chain.head;
  }

  async *children(dir: number): AsyncGenerator<Entry, void, undefined> {
    const byName = joinSorted<Entry | NameEvent>(
      [this.snapshot.children(dir), eventsIn(this.history, dir, this.start, this.last)],
      ({ name }) => (typeof name === 'string' ? name : name.toString('hex')));
    for await (const [[own], same] of byName as AsyncIterable<[Entry[], NameEvent[]]>) {
      const found = own ?? same.findLast(({ kind }) => kind === 'deleted')?.entry();
      if (found === undefined) continue;
      const isMoved = !this.renamed.has(found.inode.ino) && same.some(({ kind, part, ino }) =>
        kind === 'moved' && part === this.end && ino === found.inode.ino);
      if (!isMoved) yield { isDeleted: own === undefined, ...this.asBefore(found, same) };
    }
  }

  /** The directory itself, which is an entry of `dir`. */
  async top(dir: number, entry: Entry): Promise<Entry> {
    for await (const event of eventsIn(this.history, dir, this.start, this.last, entry.name)) {
      if (event.kind === 'modified' && event.ino === entry.inode.ino) {
        return this.asBefore(entry, [event]);
      }
    }
    return entry;
  }

  /** Undoes what the removal has done to the link count, or to the mtime of a directory. */
  private asBefore({ name, nlink, inode }: Entry, events: readonly NameEvent[]): Entry {
    const first = events.find(({ kind, ino }) => kind === 'modified' && ino === inode.ino);
    return { name, nlink: Math.max(nlink, this.nlinks.get(inode.ino) ?? 0),
      inode: { ...inode, mtime: first?.entry().inode.mtime ?? inode.mtime } };
  }

  /** Counts the events below a directory by part, and the names that the snapshot has there. */
  private async survey(top: number):
  Promise<{ tallies: Map<number, Tally>; left: number; visited: InoBitmap }> {
    const [tallies, visited, open] = [new Map<number, Tally>(), new InoBitmap(), [top]];
    let left = 0;
    for (let dir = open.pop(); dir !== undefined; dir = open.pop()) {
      if (visited.has(dir)) continue;
      visited.add(dir);
      for await (const { inode } of this.snapshot.children(dir)) {
        left++;
        if (typeOf(inode) === 'directory') open.push(inode.ino);
      }
      for await (const event of eventsIn(this.history, dir, this.start, this.last)) {
        const tally = tallies.get(event.part) ?? { added: 0, deleted: 0, moved: 0, modified: 0 };
        tallies.set(event.part, tally);
        tally[event.kind]++;
        if (event.kind === 'added' && event.part === this.end) this.renamed.add(event.ino);
        if (event.kind !== 'deleted') continue;
        const { inode, nlink } = event.entry();
        if (typeOf(inode) === 'directory') open.push(inode.ino);
        else if (nlink > (this.nlinks.get(inode.ino) ?? 1)) this.nlinks.set(inode.ino, nlink);
      }
    }
    return { tallies, left, visited };
  }
}
