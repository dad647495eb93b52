/**
 * In-memory copies of device blocks, indexed by block number.
 *
 * Memory is allocated in chunks, page-aligned so that direct I/O needs no copy, and filled
 * sequentially. A block's "place" is its offset in the concatenated chunks. A block that is put
 * again gets a new place. The old copy is left unchanged, because a device write may still be
 * reading it.
 */
import { DEVICE_UNIT_BYTES, alignedMemory } from '../env/device.js';

export const CHUNK_BYTES = 1 << 20;
/**
 * Chunks are carved from larger allocations. Each allocation reserves 8 GiB or more of address
 * space, so a process with only 512 GiB (39 bits, as on some ARM machines) cannot make 50 of them.
 */
const CHUNKS_PER_ALLOCATION = 16;
/** Size of one such allocation. All devices of this thread share its chunks. */
export const CHUNKS_BYTES = CHUNKS_PER_ALLOCATION * CHUNK_BYTES;
let newChunks: Uint8Array[] = [];

function newChunk(): Uint8Array {
  const chunk = newChunks.pop();
  if (chunk !== undefined) return chunk;
  const all = alignedMemory(CHUNKS_BYTES);
  newChunks = Array.from({ length: CHUNKS_PER_ALLOCATION },
    (_, i) => all.subarray(i * CHUNK_BYTES, (i + 1) * CHUNK_BYTES));
  return newChunk();
}

export class HeldBlocks {
  private readonly places = new Map<number, number>();
  private chunks: Uint8Array[] = [];
  private endBytes = 0;

  /** @param spare pool of free chunks; it exists because fresh memory costs as much as a copy */
  constructor(private readonly spare: Uint8Array[], private readonly spareMax: number) {}

  /** Bytes in use. */
  get lenBytes(): number { return this.endBytes; }
  get isEmpty(): boolean { return this.places.size === 0; }

  /** Copies whole blocks. @returns the place of the first; the others follow */
  put(nr: number, bytes: Uint8Array): number {
    const place = this.endBytes;
    for (let at = 0; at < bytes.length;) {
      const from = this.endBytes % CHUNK_BYTES;
      if (from === 0) this.chunks.push(this.spare.pop() ?? newChunk());
      const lenBytes = Math.min(bytes.length - at, CHUNK_BYTES - from);
      const whole = at === 0 && lenBytes === bytes.length;
      this.chunks.at(-1)?.set(whole ? bytes : bytes.subarray(at, at + lenBytes), from);
      this.endBytes += lenBytes;
      at += lenBytes;
    }
    for (let o = 0; o < bytes.length; o += DEVICE_UNIT_BYTES) {
      this.places.set(nr + o / DEVICE_UNIT_BYTES, place + o);
    }
    return place;
  }

  placeOf(nr: number): number | undefined { return this.places.get(nr); }

  /** The memory at a place: at most `maxBytes`, and not past the end of its chunk. */
  at(place: number, maxBytes = DEVICE_UNIT_BYTES): Uint8Array {
    const from = place % CHUNK_BYTES;
    const chunk = this.chunks[Math.floor(place / CHUNK_BYTES)] ?? new Uint8Array(0);
    return chunk.subarray(from, Math.min(from + maxBytes, CHUNK_BYTES));
  }

  get(nr: number): Uint8Array | null {
    const place = this.places.get(nr);
    return place === undefined ? null : this.at(place);
  }

  /** The numbers of all blocks, in ascending order. */
  numbers(): Float64Array {
    return Float64Array.from(this.places.keys()).sort();
  }

  /** Takes over the blocks of `later`, which supersede ours. */
  add(later: HeldBlocks): void {
    const start = this.chunks.length * CHUNK_BYTES;
    for (const [nr, place] of later.places) this.places.set(nr, start + place);
    this.chunks.push(...later.chunks);
    if (later.endBytes > 0) this.endBytes = start + later.endBytes;
    later.chunks = [];
    later.free();
  }

  /** Discards the contents and returns the chunks to the pool. */
  free(): void {
    for (const c of this.chunks) if (this.spare.length < this.spareMax) this.spare.push(c);
    this.chunks = [];
    this.places.clear();
    this.endBytes = 0;
  }
}
