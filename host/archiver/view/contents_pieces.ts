/**
 * Fetches file data in pieces that fit into memory, and caches them.
 *
 *   a small segment                      is one piece
 *   a large one                          has its piece hashes in the ledger
 *   one of an earlier release, and the   are read once to compute piece hashes, as in
 *   stored pieces of a huge segment      `stage/pieces.ts`
 *
 * Invariants
 *   - a piece is given out only after its SHA-256 has matched, and is never changed afterwards
 *   - outside the cache, data is in memory only while its request has a slot of its target
 *   - open files take turns on a target, piece by piece. Reads of whole segments leave a slot free.
 *   - the cache knows nothing of purges: only an open file can ask for a piece
 */
import { recycle } from '../../env/pipeline.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { Semaphore } from '../../util/semaphore.js';
import { WeightedCache } from '../../util/weighted_cache.js';
import type { Copy } from '../state/ledger.js';
import { isAmong } from '../state/ledger.js';
import type { PieceHashes } from '../state/piece_hashes.js';
import { PieceHasher, decodePieces, needsPieces, pieceOf, piecesName }
  from '../state/piece_hashes.js';
import type { Segment } from '../state/record.js';
import type { Unfetched, Wanted } from '../store/fetch.js';
import type { Tuning } from '../tuning.js';
import type { Version } from './contents_catalogue.js';
import { DataCatalogue } from './contents_catalogue.js';
import type { CopyProbe } from './contents_copies.js';
import { onlineFetcher } from './contents_copies.js';
import type { History } from './history.js';

/** The memory of a cache entry besides its data. */
const ENTRY_BYTES = 1000;
const HASH_CACHE_BYTES = 16 << 20;

/** A segment of an open file. */
export interface Source {
  version: Version;
  segment: Segment;
  /** The copy that its target has confirmed. The newest ledger names the others. */
  copy: Copy;
  /** Identifies the open file. */
  turn: number;
}

/** A range of a file that is cut into pieces of one size. */
export interface Cut extends PieceHashes {
  whole: Segment;
}

type Chunks = AsyncIterable<Uint8Array> | Iterable<Uint8Array>;

interface Request extends Wanted {
  resolve: (bytes: Buffer) => void;
  reject: (error: unknown) => void;
}

const keyOf = ({ container, at, length, sha256 }: Segment): string =>
  `${container} ${at} ${length} ${sha256}`;

/** `isLost`: every copy is missing or corrupt, so another attempt cannot succeed. */
const unreadable = ({ outcome, reason }: Unfetched): Error =>
  Object.assign(errnoError('EIO', `no readable copy: ${reason}`), { isLost: outcome === 'lost' });

/** @param offset in the file */
export function pieceAt(cut: Cut, offset: number): Segment {
  return pieceOf(cut.whole, cut, Math.floor((offset - cut.whole.offset) / cut.pieceBytes));
}

/** A buffer of its own: a slice would keep a whole response, or Node's pool, in the cache. */
async function collected(chunks: Chunks, length: number): Promise<Buffer> {
  const bytes = Buffer.allocUnsafeSlow(length);
  let filled = 0;
  for await (const chunk of chunks) {
    bytes.set(chunk, filled);
    filled += chunk.length;
    recycle(chunk);
  }
  return bytes;
}

export class PieceCache {
  /** Of the pieces that are queued or being read. */
  pendingBytes = 0;
  /** They enter the cache on arrival. Otherwise a long queue would evict them before their use. */
  private readonly pending = new Map<string, Promise<Buffer>>();
  private readonly data: WeightedCache<string, Buffer>;
  private readonly stored = new WeightedCache<string, Promise<PieceHashes>>(HASH_CACHE_BYTES);
  private readonly wholeReads = new Semaphore(1);

  constructor(private readonly history: History, private readonly probe: CopyProbe,
    readonly cacheBytes: number) {
    this.data = new WeightedCache(cacheBytes);
  }

  get tuning(): Tuning {
    return this.history.recovery.tuning;
  }

  /** The pieces around an offset in the file. */
  async cutAt(source: Source, offset: number): Promise<Cut> {
    const { tuning } = this;
    const { segment } = source;
    if (!needsPieces(segment.length, tuning)) {
      const hashes = Buffer.from(segment.sha256, 'hex');
      return { whole: segment, pieceBytes: segment.length, hashes };
    }

    const hashes = await this.hashesOf(segment, async () =>
      await this.storedHashes(source) ?? this.computeHashes(source, segment));
    const cut = { whole: segment, ...hashes };
    const piece = pieceAt(cut, offset);
    if (piece.length <= tuning.pieceBytes || !needsPieces(piece.length, tuning)) return cut;

    return { whole: piece, ...await this.hashesOf(piece, () => this.computeHashes(source, piece)) };
  }

  /**
   * Reads the whole segment, and keeps nothing.
   * @returns why no copy has it intact, or null
   * @throws EIO if a copy cannot be read now
   */
  verify(source: Source): Promise<string | null> {
    return this.computeHashes(source, source.segment).then(() => null, (e: unknown) => {
      if (e instanceof Error && 'isLost' in e && e.isLost === true) return e.message;
      throw e;
    });
  }

  /** Includes the pieces that are being fetched. */
  cached(piece: Segment): Promise<Buffer> | Buffer | undefined {
    const key = keyOf(piece);
    return this.data.get(key) ?? this.pending.get(key);
  }

  /**
   * The result may be ignored.
   * @param neighbours small segments of the same container, which can share the request
   */
  get(source: Source, piece: Segment, neighbours: readonly Segment[] = []): Promise<Buffer> {
    const cached = this.cached(piece);
    if (cached !== undefined) return Promise.resolve(cached);

    const requests: Request[] = [];
    const bytes = this.request(piece, requests);
    for (const neighbour of neighbours) {
      if (this.cached(neighbour) === undefined) void this.request(neighbour, requests);
    }
    void this.serve(source, requests);
    return bytes;
  }

  /** Adds a request to the list. The result may be ignored. */
  private request(segment: Segment, requests: Request[]): Promise<Buffer> {
    const key = keyOf(segment);
    const result = new Promise<Buffer>((resolve, reject) => {
      requests.push({ segment, resolve, reject });
    });

    this.pending.set(key, result);
    result.then((bytes) => {
      this.pending.delete(key);
      this.data.set(key, bytes, ENTRY_BYTES + bytes.length);
    }, () => this.pending.delete(key));
    return result;
  }

  /** Settles every request, and never rejects. */
  private async serve(source: Source, requests: readonly Request[]): Promise<void> {
    const totalBytes = requests.reduce((sum, { segment }) => sum + segment.length, 0);
    this.pendingBytes += totalBytes;
    try {
      const unfetched = await this.fetch(source, requests, async ({ segment, resolve }, chunks) => {
        resolve(await collected(chunks, segment.length));
      });
      for (const [{ reject }, why] of unfetched) reject(unreadable(why));
    } catch (e) {
      for (const { reject } of requests) reject(e);
    } finally {
      this.pendingBytes -= totalBytes;
    }
  }

  private hashesOf(segment: Segment, find: () => Promise<PieceHashes>): Promise<PieceHashes> {
    return this.stored.getOrCompute(keyOf(segment), find,
      ({ hashes }) => ENTRY_BYTES + hashes.length);
  }

  private async storedHashes({ version, segment }: Source): Promise<PieceHashes | null> {
    const { pieces } = await this.history.attempt((listing) =>
      DataCatalogue.of(listing).container(version, segment.container));
    return decodePieces(segment, pieces.get(piecesName(segment)));
  }

  /** They are as good as the segment's SHA-256, which the same bytes have matched. */
  private computeHashes(source: Source, segment: Segment): Promise<PieceHashes> {
    const { pool } = this.history.recovery;
    const slots = pool.find(source.copy.target)?.spec.parallel ?? 1;
    this.wholeReads.resize(Math.max(1, slots - 1));

    return this.wholeReads.run(async () => {
      let hashes: PieceHashes | undefined;
      const [why] = (await this.fetch(source, [{ segment }], async (_, chunks) => {
        const hasher = new PieceHasher(pool.pipeline, segment.length, this.tuning.pieceBytes);
        for await (const chunk of chunks) {
          hasher.update(chunk);
          recycle(chunk);
          await hasher.ready();
        }
        hashes = await hasher.pieces();
      })).values();

      if (why !== undefined) throw unreadable(why);
      return hashes as PieceHashes;
    }, { user: source.turn });
  }

  /** @param consume its chunks are checked once they have ended without an error */
  private fetch<W extends Wanted>({ version, segment, copy, turn }: Source, items: readonly W[],
    consume: (item: W, chunks: Chunks) => Promise<void>): Promise<Map<W, Unfetched>> {
    return this.history.attempt(async (listing) => {
      const { recovery } = listing;
      const { wants, copies } =
        await DataCatalogue.of(listing).container(version, segment.container);
      const ledger = { wants, copies: isAmong(copies, copy) ? copies : [...copies, copy] };

      const prefer = this.probe.preferred(recovery, ledger, copy);
      // Only tapes have positions, and a program would be started to ask for one.
      const options = { urgent: true, user: turn, position: '', prefer };
      return onlineFetcher(recovery, ledger).fetch(items, {
        write: (item, bytes) => consume(item, [bytes]),
        stream: (item, read) => consume(item, read()),
        badCopy(_id, _copy, e) {
          recovery.warn(asScoutfsError(e).message);
          return Promise.resolve();
        },
      }, options);
    });
  }
}
