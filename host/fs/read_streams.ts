/**
 * Recognizes the sequential readers of each file by their positions, for `read_ahead.ts`.
 *
 * A handle does not identify a reader: threads share one, and a database scans several tables
 * through it.
 *
 * Invariant: memory is bounded, and random reads do not displace a sequential reader of their file.
 */
import type { BlockRange } from './exclusive.js';

const FILES_MAX = 256;
const STREAMS_PER_FILE_MAX = 16;
/** A scan may skip this many blocks, such as the inner pages of a B-tree. */
const SKIP_MAX_BLOCKS = 4;
/** A reader is sequential once it has read this many blocks. */
export const SEQUENTIAL_BLOCKS = 2;

export interface ReadStream extends BlockRange {
  /** The blocks that it has read before its latest read, which is `first .. last`. */
  earlierBlocks: number;
  /** Readahead has failed for the blocks before this one. */
  failedEnd: number;
  /** Newer streams of its file have displaced it, so no read continues it. */
  isDisplaced: boolean;
}

export class ReadStreams {
  /** The least recently used first, both the files and their streams. */
  private readonly byIno = new Map<number, ReadStream[]>();

  /** Records a read. @returns the stream that it continues, or a new one */
  note(ino: number, { first, last }: BlockRange): ReadStream {
    const streams = this.use(ino);
    const at = streams.findLastIndex((s) =>
      s.first <= first && first <= s.last + 1 + SKIP_MAX_BLOCKS);
    const [found] = at === -1 ? [] : streams.splice(at, 1);
    const stream = found ?? { first, last, earlierBlocks: 0, failedEnd: 0, isDisplaced: false };
    stream.earlierBlocks += Math.min(first, stream.last + 1) - stream.first;
    stream.first = first;
    stream.last = last;

    if (streams.length >= STREAMS_PER_FILE_MAX) {
      for (const displaced of streams.splice(leastUseful(streams), 1)) displaced.isDisplaced = true;
    }
    streams.push(stream);
    return stream;
  }

  /** Forgets inodes `firstIno .. firstIno + nr - 1`. */
  forget(firstIno: number, nr: number): void {
    if (nr === 1) {
      this.byIno.delete(firstIno);
      return;
    }
    for (const ino of this.byIno.keys()) {
      if (ino >= firstIno && ino < firstIno + nr) this.byIno.delete(ino);
    }
  }

  private use(ino: number): ReadStream[] {
    const streams = this.byIno.get(ino) ?? [];
    this.byIno.delete(ino);
    this.byIno.set(ino, streams);

    if (this.byIno.size > FILES_MAX) {
      const [oldest = ino] = this.byIno.keys();
      this.byIno.delete(oldest);
    }
    return streams;
  }
}

/** The newer half is spared, so that new readers can prove sequential among finished ones. */
function leastUseful(streams: readonly ReadStream[]): number {
  const at = streams.findIndex((s) => s.earlierBlocks < SEQUENTIAL_BLOCKS);
  return at === -1 || at >= STREAMS_PER_FILE_MAX / 2 ? 0 : at;
}
