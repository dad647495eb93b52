/**
 * The data of the view's files.
 *
 *   contents_catalogue.ts    the records of a version, and the ledgers of their containers
 *   contents_copies.ts       which copies the targets have online now
 *   contents_locator.ts      both together: where a file is, or why it cannot be opened
 *   contents_pieces.ts       checked pieces, and their cache
 *   contents_read_ahead.ts   what to fetch before it is read
 *
 * Invariants
 *   - a read gives the bytes of the file's line, each after a matching SHA-256, or an error
 *   - a failure that is known without a download fails the open: after a failed read, tar stores
 *     zeros. Every open checks for a purge, whatever the caches hold.
 *   - the tree says which bytes, and the newest ledger says where. So an open file outlasts a
 *     repack or a merge, and delays neither.
 *   - no tape is loaded and nothing is thawed
 *   - an open file holds no data and no listing, and need not be closed
 *
 * The message of an error gives the reason, for a log. It does not name the file.
 */
import { lowerBound } from '../../util/lower_bound.js';
import type { Hole, InodeLine } from '../catalogue/line.js';
import { hasData } from '../catalogue/records.js';
import type { Segment } from '../state/record.js';
import type { Version } from './contents_catalogue.js';
import { CopyProbe } from './contents_copies.js';
import type { Location } from './contents_locator.js';
import { Locator } from './contents_locator.js';
import type { Source } from './contents_pieces.js';
import { PieceCache, pieceAt } from './contents_pieces.js';
import { ReadAhead, Stream } from './contents_read_ahead.js';
import type { History } from './history.js';
import type { Tree } from '../catalogue/history/tree.js';

const CACHE_BYTES = 128 << 20;

export interface OpenFile {
  readonly version: Version;
  /** Identifies it in the queues of the targets. */
  readonly turn: number;
  readonly stream: Stream;
  /** Null for a file without blocks. */
  location: Location | null;
}

const endOf = ({ offset, length }: Segment): number => offset + length;

/** The holes that overlap a range of the file, relative to its start. */
function holesWithin(holes: readonly Hole[], offset: number, length: number):
[start: number, end: number][] {
  const ranges: [number, number][] = [];
  const first = lowerBound(holes, ([start, bytes]) => start + bytes <= offset);
  for (let i = first; i < holes.length; i++) {
    const [start, bytes] = holes[i] as Hole;
    if (start >= offset + length) break;
    ranges.push([Math.max(0, Number(start) - offset),
      Math.min(length, Number(start + bytes) - offset)]);
  }
  return ranges;
}

export class Contents {
  private readonly probe: CopyProbe;
  private readonly pieces: PieceCache;
  private readonly locator: Locator;
  private readonly readAhead: ReadAhead;
  private opens = 0;

  constructor(history: History, cacheBytes = CACHE_BYTES) {
    this.probe = new CopyProbe(history.recovery.effects.clock);
    this.pieces = new PieceCache(history, this.probe, cacheBytes);
    this.locator = new Locator(history, this.probe, this.pieces);
    this.readAhead = new ReadAhead(history, this.pieces);
  }

  /** @throws ENODATA, ENOMEDIUM or EIO: see `contents_locator.ts` */
  async open({ head, base }: Tree, line: InodeLine): Promise<OpenFile> {
    const version = { line, head, base };
    const turn = ++this.opens;
    const location = hasData(line) ? await this.locator.locate(version, turn) : null;
    return { version, turn, stream: new Stream(), location };
  }

  /**
   * @returns `length` bytes, or those up to EOF. The caller must not change them.
   * @throws as `open` does
   */
  async read(file: OpenFile, offset: number | bigint, length: number): Promise<Buffer> {
    const leftBytes = file.version.line.size - BigInt(offset);
    const bytes = leftBytes < length ? Math.max(0, Number(leftBytes)) : length;
    // A record has only safe integers, so all beyond them is a hole.
    if (file.location === null || bytes === 0 || offset > Number.MAX_SAFE_INTEGER) {
      return Buffer.alloc(bytes);
    }

    file.stream.note(Number(offset), bytes);
    const readFrom = (location: Location): Promise<Buffer> =>
      this.readFrom(file, location, Number(offset), bytes);
    return readFrom(file.location).catch(() => this.readElsewhere(file, readFrom));
  }

  /** The container may have been repacked or merged, and a corrupt one may have a later copy. */
  private async readElsewhere(file: OpenFile, readFrom: (location: Location) => Promise<Buffer>):
  Promise<Buffer> {
    const { version, turn } = file;
    const failed = new Set<string>();
    this.probe.forget();

    let location = await this.locator.locate(version, turn);
    for (;;) {
      try {
        const bytes = await readFrom(location);
        file.location = location;
        return bytes;
      } catch (e) {
        failed.add(location.record);
        location = await this.locator.locate(version, turn, failed).catch(() => { throw e; });
      }
    }
  }

  private async readFrom(file: OpenFile, { sources }: Location, offset: number, length: number):
  Promise<Buffer> {
    // `punch-offline` makes a hole where the record still has data.
    const holes = holesWithin(file.version.line.holes, offset, length);
    const end = offset + length;

    let result: Buffer | undefined;
    const first = lowerBound(sources, ({ segment }) => endOf(segment) <= offset);
    for (const source of sources.slice(first)) {
      if (source.segment.offset >= end) break;

      const segmentEnd = Math.min(end, endOf(source.segment));
      for (let at = Math.max(offset, source.segment.offset); at < segmentEnd;) {
        const bytes = (await this.restOfPiece(file, source, at)).subarray(0, end - at);
        if (bytes.length === length && holes.length === 0) return bytes;

        result ??= Buffer.alloc(length);
        result.set(bytes, at - offset);
        at += bytes.length;
      }
    }

    for (const [start, holeEnd] of holes) result?.fill(0, start, holeEnd);
    return result ?? Buffer.alloc(length);
  }

  /** The bytes from an offset in the file to the end of its piece. */
  private async restOfPiece({ stream }: OpenFile, source: Source, offset: number): Promise<Buffer> {
    const { pieces, readAhead } = this;
    const cut = await pieces.cutAt(source, offset);
    const piece = pieceAt(cut, offset);

    let bytes = pieces.cached(piece);
    if (source.segment.length > pieces.tuning.smallBytes) {
      bytes ??= pieces.get(source, piece);
      readAhead.continueAfter(source, stream, cut, piece);
    } else {
      const neighbours = bytes === undefined ? readAhead.neighboursOf(source) : null;
      if (offset === piece.offset) readAhead.earn(piece);
      bytes ??= pieces.get(source, piece, await neighbours ?? []);
    }
    return (await bytes).subarray(offset - piece.offset);
  }
}
