/**
 * What a reader that stays remembers of the tables: their stored bytes in aligned chunks, and the
 * records of their blocks.
 *
 * Invariants
 *   - both are keyed by a hash of the contents, so no entry becomes wrong
 *   - chunks are unverified. A reader that finds one corrupt calls `forget`.
 *   - adjacent chunks that are missing are read with one request
 */
import { WeightedCache } from '../../../util/weighted_cache.js';
import type { Range } from '../../targets/target.js';

/** An encrypted target transfers this much for any range. */
const CHUNK_BYTES = 64 << 10;
const STORED_BYTES_MAX = 64 << 20;
const RECORD_BYTES_MAX = 32 << 20;
/** The memory of a string besides its characters. */
const RECORD_OVERHEAD_BYTES = 48;

/** One copy of a table. */
export interface StoredTable {
  key: string;
  size: number;
  read(range: Range): Promise<Buffer>;
}

function chunkOffsets({ offset, length }: Range): number[] {
  const offsets: number[] = [];
  for (let at = offset - offset % CHUNK_BYTES; at < offset + length; at += CHUNK_BYTES) {
    offsets.push(at);
  }
  return offsets;
}

export class BlockCache {
  private readonly chunks = new WeightedCache<string, Promise<Buffer>>(STORED_BYTES_MAX);
  private readonly blocks = new WeightedCache<string, readonly string[]>(RECORD_BYTES_MAX);

  recordsOf(hash: string): readonly string[] | undefined {
    return this.blocks.get(hash);
  }

  keep(hash: string, records: readonly string[]): void {
    const bytes = records.reduce((sum, { length }) => sum + length + RECORD_OVERHEAD_BYTES, 0);
    // The hash is a slice, which would keep the whole parent block in memory.
    this.blocks.set(Buffer.from(hash).toString(), records, bytes);
  }

  async read(table: StoredTable, range: Range): Promise<Buffer> {
    const offsets = chunkOffsets(range);
    const cached = offsets.map((at) => this.chunks.get(`${table.key} ${at}`));

    const pending: Promise<Buffer>[] = [];
    while (pending.length < offsets.length) {
      const first = pending.length;
      const chunk = cached[first];
      if (chunk !== undefined) {
        pending.push(chunk);
        continue;
      }

      const end = cached.findIndex((each, i) => i > first && each !== undefined);
      pending.push(...this.fetch(table, offsets.slice(first, end < 0 ? undefined : end)));
    }

    const chunks = await Promise.all(pending);
    const bytes = chunks.length === 1 ? chunks[0] as Buffer : Buffer.concat(chunks);
    const start = range.offset % CHUNK_BYTES;
    return bytes.subarray(start, start + range.length);
  }

  forget({ key }: StoredTable, range: Range): void {
    for (const at of chunkOffsets(range)) this.chunks.delete(`${key} ${at}`);
  }

  /** @param offsets of adjacent chunks */
  private fetch(table: StoredTable, offsets: readonly number[]): Promise<Buffer>[] {
    const [offset = 0] = offsets;
    const length = Math.min(offsets.length * CHUNK_BYTES, table.size - offset);
    const request = table.read({ offset, length });

    return offsets.map((at) => {
      // A copy, because a view would keep the whole reply in memory.
      const chunk = request.then((bytes) =>
        Buffer.from(bytes.subarray(at - offset, at - offset + CHUNK_BYTES)));
      return this.chunks.set(`${table.key} ${at}`, chunk, CHUNK_BYTES);
    });
  }
}
