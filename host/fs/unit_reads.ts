/**
 * Reads and hashes units of archived data, and keeps the good ones in memory for their readers.
 *
 * A unit is larger than a request. Without its buffer, a sequential reader would read every byte
 * from the device twice. A read needs no lock: if its blocks change meanwhile, it does not match.
 *
 * Invariants
 *   - the buffers never exceed `CHUNKS_MAX`. Reads wait for them in order, except for readahead
 *   - only bytes that have matched are copied to a reader
 *   - a buffer is reused only when no device read and no thread uses it
 */
import type { DataBuffer } from '../disk/data_buffer.js';
import type { Clock } from '../env/clock.js';
import { alignedMemory } from '../env/device.js';
import type { Pipeline } from '../env/pipeline.js';
import { asScoutfsError } from '../observe/errors.js';
import type { BlockRange } from './exclusive.js';
import { BLOCK_BYTES } from './ext.js';
import { zeroGaps } from './read_map.js';
import type { Piece } from './whole_blocks.js';
import { placeIn } from './whole_blocks.js';

const CHUNK_BYTES = 1 << 20;
const CHUNK_BLOCKS = CHUNK_BYTES / BLOCK_BYTES;
const CHUNKS_MAX = 64;
/** The pieces of files of up to 12 TiB are no larger. */
export const UNIT_BYTES_MAX = CHUNKS_MAX / 2 * CHUNK_BYTES;
/** Readahead takes only idle buffers. Otherwise many readers would evict each other. */
const IDLE_MS = 1000;

/** The blocks that one checksum covers. */
export interface Unit extends BlockRange {
  lenBytes: number;
  sha256: string;
}

export interface UnitRead {
  readonly ino: number;
  readonly unit: Unit;
  /** No request has asked for it yet. */
  readonly isAhead: boolean;
  state: 'loading' | 'kept' | 'dropped';
  /** Another mount may have changed its blocks. */
  hasLostLock: boolean;
  servedBlocks: number;
  usedMs: number;
  chunks: Uint8Array[];
  error: Error | null;
  /** Never rejects. */
  done: Promise<void>;
}

/** Receives the result, unless the read was dropped. @returns whether to keep its bytes */
export type OnHashed = (read: UnitRead, matches: boolean) => boolean;

const chunksFor = ({ lenBytes }: Unit): number => Math.ceil(lenBytes / CHUNK_BYTES);

export class UnitReads {
  /** Those that are not dropped. */
  private readonly reads = new Set<UnitRead>();
  private readonly queue: { read: UnitRead; start(): void }[] = [];
  private readonly free: Uint8Array[] = [];
  /** The memory becomes resident when it is first used. */
  private memory: Uint8Array | null = null;
  private usedChunks = 0;

  constructor(private readonly device: DataBuffer, private readonly pipeline: Pipeline,
    private readonly clock: Clock) {}

  /** Whether readahead of this unit would start at once. Frees idle buffers for it. */
  hasRoomAhead(unit: Unit): boolean {
    return this.queue.length === 0 && this.makeRoom(unit, this.clock.monotonicMs() - IDLE_MS);
  }

  start(ino: number, unit: Unit, pieces: readonly Piece[], isAhead: boolean, onHashed: OnHashed):
  UnitRead {
    const read: UnitRead = { ino, unit, isAhead, state: 'loading', hasLostLock: false,
      servedBlocks: 0, usedMs: 0, chunks: [], error: null, done: undefined as never };
    this.reads.add(read);
    read.done = this.run(read, pieces, onHashed);
    return read;
  }

  /** Copies the part of `image`, which starts at block `first`, that lies in a kept unit. */
  copy(read: UnitRead, first: number, image: Uint8Array): void {
    const { unit, chunks } = read;
    const start = Math.max(first, unit.first);
    const end = Math.min(first + image.length / BLOCK_BYTES, unit.last + 1);
    for (let block = start; block < end;) {
      const nr = Math.floor((block - unit.first) / CHUNK_BLOCKS);
      const chunkFirst = unit.first + nr * CHUNK_BLOCKS;
      const lenBlocks = Math.min(end, chunkFirst + CHUNK_BLOCKS) - block;
      const part = placeIn(chunks[nr] as Uint8Array, chunkFirst, { block, lenBlocks, blkno: 0 });
      image.set(part, (block - first) * BLOCK_BYTES);
      block += lenBlocks;
    }

    read.servedBlocks += end - start;
    read.usedMs = this.clock.monotonicMs();
    if (read.servedBlocks > unit.last - unit.first) this.drop(read);
  }

  drop(read: UnitRead): void {
    if (read.state === 'kept') this.release(read);
    read.state = 'dropped';
    this.reads.delete(read);
  }

  /** Call when the `nr` inodes from `firstIno` on lose their lock. */
  lockLost(firstIno: number, nr: number): void {
    for (const read of this.reads) {
      if (read.ino >= firstIno && read.ino < firstIno + nr) read.hasLostLock = true;
    }
  }

  private async run(read: UnitRead, pieces: readonly Piece[], onHashed: OnHashed): Promise<void> {
    let isKept = false;
    try {
      if (this.queue.length > 0 || !this.take(read)) {
        await new Promise<void>((start) => { this.queue.push({ read, start }); });
      }
      await this.load(read, pieces);
      const matches = await this.digest(read) === read.unit.sha256;
      isKept = read.state === 'loading' && onHashed(read, matches) && matches;
    } catch (e) {
      read.error = asScoutfsError(e);
    }

    read.usedMs = this.clock.monotonicMs();
    if (isKept) {
      read.state = 'kept';
    } else {
      this.drop(read);
      this.release(read);
    }
    this.startQueued();
  }

  private async load({ unit, chunks }: UnitRead, pieces: readonly Piece[]): Promise<void> {
    const { device } = this;
    const reads = chunks.flatMap((chunk, nr) => {
      const first = unit.first + nr * CHUNK_BLOCKS;
      const end = Math.min(first + CHUNK_BLOCKS, unit.last + 1);
      const parts = pieces.flatMap((piece) => clip(piece, first, end) ?? []);
      zeroGaps(chunk.subarray(0, (end - first) * BLOCK_BYTES), first, parts);
      return parts
        .filter((p) => !device.readHeld(p.blkno * BLOCK_BYTES, placeIn(chunk, first, p)))
        .map((p) => device.read(p.blkno * BLOCK_BYTES, placeIn(chunk, first, p)));
    });

    for (const result of await Promise.allSettled(reads)) {
      if (result.status === 'rejected') throw result.reason;
    }
  }

  private digest({ unit: { lenBytes }, chunks }: UnitRead): Promise<string> {
    const parts = chunks.map((chunk, nr) => chunk.subarray(0, lenBytes - nr * CHUNK_BYTES));
    if (parts.length === 1) return this.pipeline.sha256(parts);

    const hash = this.pipeline.hash(lenBytes);
    for (const part of parts) hash.update(part);
    return hash.digest();
  }

  private startQueued(): void {
    const { queue } = this;
    while (queue[0] !== undefined && this.take(queue[0].read)) queue.shift()?.start();
  }

  /** @returns false if other reads are still loading into the buffers that it needs */
  private take(read: UnitRead): boolean {
    if (!this.makeRoom(read.unit, Infinity)) return false;

    for (let left = chunksFor(read.unit); left > 0; left--) {
      read.chunks.push(this.free.pop() ?? this.newChunk());
      this.usedChunks += 1;
    }
    return true;
  }

  private newChunk(): Uint8Array {
    this.memory ??= alignedMemory(CHUNKS_MAX * CHUNK_BYTES);
    return this.memory.subarray(this.usedChunks * CHUNK_BYTES, (this.usedChunks + 1) * CHUNK_BYTES);
  }

  /** Drops kept units that were last used before a time, the oldest first. */
  private makeRoom(unit: Unit, usedBeforeMs: number): boolean {
    const fits = (): boolean => this.usedChunks + chunksFor(unit) <= CHUNKS_MAX;
    if (fits()) return true;

    const idle = [...this.reads].filter((r) => r.state === 'kept' && r.usedMs < usedBeforeMs);
    for (const read of idle.sort((a, b) => a.usedMs - b.usedMs)) {
      this.drop(read);
      if (fits()) return true;
    }
    return false;
  }

  private release(read: UnitRead): void {
    this.usedChunks -= read.chunks.length;
    this.free.push(...read.chunks.splice(0));
  }
}

/** The part of a piece within the blocks `first .. end - 1`. */
function clip({ block, lenBlocks, blkno }: Piece, first: number, end: number): Piece | null {
  const from = Math.max(block, first);
  const to = Math.min(block + lenBlocks, end);
  return from < to ? { block: from, lenBlocks: to - from, blkno: blkno + (from - block) } : null;
}
