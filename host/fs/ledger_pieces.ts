/**
 * Caches the hashes of the pieces of large segments. They are in the archive manager's ledgers,
 * under other locks than the file's.
 *
 * Invariants
 *   - they are read by an operation of their own, so the caller must wait without locks
 *   - hashes that cannot be read count as missing
 */
import type { Clock } from '../env/clock.js';
import type { PieceHashes } from '../observe/archive/pieces.js';
import { decodePieces, piecesName } from '../observe/archive/pieces.js';
import type { Segment } from '../observe/archive/record.js';
import { ledgerPath } from '../observe/archive/state_dir.js';
import { WeightedCache } from '../util/weighted_cache.js';
import { repeat } from './context.js';
import type { HiddenXattrs } from './hidden_xattrs.js';
import type { OpSource } from './vfs.js';

const CACHE_BYTES_MAX = 16 << 20;
const ENTRY_BYTES = 512;
/** Valid hashes never change, but a recovery can bring back missing ones. */
const LIFE_MS = 600_000;

const keyOf = ({ container, at, sha256 }: Segment): string => `${container} ${at} ${sha256}`;

export class LedgerPieces {
  private readonly known: WeightedCache<string, PieceHashes | null>;
  private readonly loading = new Map<string, Promise<void>>();

  constructor(private readonly xattrs: HiddenXattrs, private readonly ops: OpSource, clock: Clock) {
    this.known = new WeightedCache(CACHE_BYTES_MAX, { clock, lifeMs: LIFE_MS });
  }

  /** @returns null if they are missing, and undefined before `load` */
  get(segment: Segment): PieceHashes | null | undefined {
    return this.known.get(keyOf(segment));
  }

  /** Never rejects. */
  load(segment: Segment): Promise<void> {
    const key = keyOf(segment);
    return this.loading.getOrInsertComputed(key, async () => {
      const pieces = await this.read(segment).catch(() => null);
      this.known.set(key, pieces, ENTRY_BYTES + (pieces?.hashes.length ?? 0));
      this.loading.delete(key);
    });
  }

  private async read(segment: Segment): Promise<PieceHashes | null> {
    const path = ledgerPath(segment.container);
    const op = this.ops.begin(false);
    try {
      const value = await repeat(op, () => this.xattrs.get(op, path, piecesName(segment)));
      return decodePieces(segment, value);
    } finally {
      this.ops.end(op);
    }
  }
}
