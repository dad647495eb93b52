/**
 * Fetches data before it is read: the next pieces of a large file, and the small files that lie
 * beside a small one in its container.
 *
 * Invariants
 *   - read-ahead is earned by reading, so the first bytes and random reads cost little
 *   - all large files together read at most `STREAMS_SHARE` of the cache ahead, which it keeps
 *   - its failures are not reported: the read that needs the data tries again
 */
import type { Clock } from '../../env/clock.js';
import { WeightedCache } from '../../util/weighted_cache.js';
import type { Link } from '../catalogue/line.js';
import { hasData } from '../catalogue/records.js';
import type { Segment } from '../state/record.js';
import { typeOf } from '../volume/file_type.js';
import { DataCatalogue } from './contents_catalogue.js';
import type { Cut, PieceCache, Source } from './contents_pieces.js';
import { pieceAt } from './contents_pieces.js';
import type { History } from './history.js';
import type { Listing } from './listing.js';
import type { DirectoryEntry, Tree } from '../catalogue/history/tree.js';

/** Each byte that is read earns this much read-ahead. */
const GROWTH = 4;
const STREAMS_SHARE = 1 / 4;
/** Read-ahead pauses while this share of the cache is queued, because the targets are the limit. */
const PENDING_SHARE_MAX = 1 / 2;
/** A file that was not read for this long leaves its share to the others. */
const STREAM_IDLE_MS = 5000;
/** The kernel sends several requests of a sequential read at once, in any order. */
const REORDER_BYTES = 2 << 20;

/** The headers and the padding of a member, about. */
const MEMBER_BYTES = 1536;
/** More than two tiny files earn. */
const WINDOW_BYTES_MIN = 16 << 10;
const WINDOW_BYTES_MAX = 4 << 20;
/** It costs less than a request, so it stays for readers in another order, such as `cp -r`. */
const WINDOW_KEPT_BYTES = 128 << 10;
const CONTAINERS_MAX = 1000;
const WINDOW_LIFE_MS = 60_000;
/** The search enters further directories until it has seen so many entries. */
const ENTRIES_ENOUGH = 64;

/** How an open file is being read. */
export class Stream {
  /** The end of the last read, and of the read-ahead. */
  endOffset = 0;
  aheadOffset = 0;
  /** Since the last seek. */
  sequentialBytes = 0;

  note(offset: number, length: number): void {
    if (Math.abs(offset - this.endOffset) > REORDER_BYTES) {
      this.sequentialBytes = 0;
      this.aheadOffset = 0;
    }
    this.sequentialBytes += length;
    this.endOffset = offset + length;
  }
}

/** A page that has this name. The first page is cached if the directory was listed. */
async function entriesAround(tree: Tree, { dir, name }: Link): Promise<readonly DirectoryEntry[]> {
  const hex = name.toString('hex');
  const first = await tree.page(dir);
  return (first.next === null || hex < first.next ? first : await tree.page(dir, hex)).entries;
}

/** A file's siblings. If they are few, also the files that follow by path, as in a container. */
async function filesNear(tree: Tree, link: Link): Promise<number[]> {
  const files: number[] = [];
  let seen = 0;
  const add = async (entries: readonly DirectoryEntry[], after?: Buffer): Promise<void> => {
    for (const entry of entries) {
      const follows = after === undefined || entry.name.compare(after) > 0;
      if (typeOf(entry) === 'file') files.push(entry.ino);
      if (follows) seen++;
      if (follows && typeOf(entry) === 'directory' && seen < ENTRIES_ENOUGH) {
        await add((await tree.page(entry.ino)).entries);
      }
    }
  };

  await add(await entriesAround(tree, link), link.name);
  for (let { dir } = link; seen++ < ENTRIES_ENOUGH && files.length < ENTRIES_ENOUGH;) {
    const parent = (await tree.line(dir))?.links[0];
    if (parent === undefined) break;

    const entries = await entriesAround(tree, parent);
    await add(entries.filter(({ name }) => name.compare(parent.name) > 0));
    dir = parent.dir;
  }
  return files;
}

export class ReadAhead {
  private readonly clock: Clock;
  /** When each file with read-ahead was last read, oldest first. */
  private readonly streams = new Map<number, number>();
  /** By container: the read-ahead that its small files have earned. */
  private readonly windowsBytes: WeightedCache<bigint, number>;

  constructor(private readonly history: History, private readonly pieces: PieceCache) {
    const { clock } = history.recovery.effects;
    this.clock = clock;
    this.windowsBytes = new WeightedCache(CONTAINERS_MAX, { clock, lifeMs: WINDOW_LIFE_MS });
  }

  /** Requests the pieces after the one that is being read. */
  continueAfter(source: Source, stream: Stream, cut: Cut, piece: Segment): void {
    const { pieces } = this;
    const pieceEnd = piece.offset + piece.length;
    const wholeEnd = cut.whole.offset + cut.whole.length;
    const earnedBytes = GROWTH * stream.sequentialBytes;
    if (pieceEnd === wholeEnd || earnedBytes < cut.pieceBytes) {
      this.streams.delete(source.turn);
      return;
    }

    const shareBytes = STREAMS_SHARE * pieces.cacheBytes / this.countStreams(source.turn);
    const windowBytes = Math.min(earnedBytes, shareBytes);
    let offset = Math.max(stream.aheadOffset, pieceEnd);
    while (offset < wholeEnd && !this.isPaused) {
      const next = pieceAt(cut, offset);
      if (next.offset + next.length > pieceEnd + windowBytes) break;

      void pieces.get(source, next);
      offset = next.offset + next.length;
    }
    stream.aheadOffset = offset;
  }

  /** Call it once for each small file that is read. */
  earn({ container, length }: Segment): void {
    const earnedBytes = (this.windowsBytes.get(container) ?? 0) + GROWTH * (length + MEMBER_BYTES);
    this.windowsBytes.set(container, Math.min(earnedBytes, WINDOW_BYTES_MAX));
  }

  /** The small segments to fetch with this one, which is not cached. It never rejects. */
  async neighboursOf(source: Source): Promise<Segment[]> {
    const { container, length } = source.segment;
    const windowBytes = this.windowsBytes.get(container) ?? 0;
    const isEarned = windowBytes >= WINDOW_BYTES_MIN && windowBytes > length;
    if (!isEarned || this.isPaused) return [];

    this.windowsBytes.set(container, Math.min(2 * windowBytes, WINDOW_KEPT_BYTES));
    return this.history.attempt((listing) => this.segmentsWithin(listing, source, windowBytes))
      .catch(() => []);
  }

  private get isPaused(): boolean {
    return this.pieces.pendingBytes >= PENDING_SHARE_MAX * this.pieces.cacheBytes;
  }

  private async segmentsWithin(listing: Listing, { version, segment }: Source, windowBytes: number):
  Promise<Segment[]> {
    const { smallBytes } = this.pieces.tuning;
    const tree = await listing.tree(version.head);
    const [link] = version.line.links;
    const isNear = ({ container, at, length }: Segment): boolean =>
      container === segment.container && length <= smallBytes &&
      at >= segment.at - windowBytes && at + length <= segment.at + segment.length + windowBytes;

    const segments: Segment[] = [];
    for (const ino of link === undefined ? [] : await filesNear(tree, link)) {
      const line = await tree.line(ino);
      if (line === null || !hasData(line) || line.size > smallBytes) continue;

      const records = DataCatalogue.of(listing).records({ ...version, line });
      const { value: record } = await records.next();
      segments.push(...record?.segments.filter(isNear) ?? []);
    }
    return segments;
  }

  /** Notes a read of a file. @returns how many share the read-ahead */
  private countStreams(turn: number): number {
    const { streams } = this;
    const nowMs = this.clock.monotonicMs();
    streams.delete(turn);
    streams.set(turn, nowMs);

    for (const [other, readMs] of streams) {
      if (nowMs - readMs < STREAM_IDLE_MS) break;
      streams.delete(other);
    }
    return streams.size;
  }
}
