/**
 * Contents of device blocks in memory, by the block's number.
 *
 * Memory is taken in chunks, page-aligned so that direct I/O needs no copy, one block after
 * the other: a place is an offset in all chunks together. A block that is put again gets a new
 * place; the old one stays as it is, because the device may just be reading it.
 */
import { DEVICE_UNIT_BYTES, alignedMemory } from '../env/device.js';

export const CHUNK_BYTES = 1 << 20;
/**
 * Chunks come out of larger memories: each memory reserves 8 GiB of addresses or more, and where
 * a process has only 512 (39 bits, as on some ARM machines) there is no fiftieth.
 */
const CHUNKS_TOGETHER = 16;
/** Size of such a memory, whose chunks any device of this thread may get. */
export const CHUNKS_BYTES = CHUNKS_TOGETHER * CHUNK_BYTES;
let newChunks: Uint8Array[] = [];

function newChunk(): Uint8Array {
  const chunk = newChunks.pop();
  if (chunk !== undefined) return chunk;
  const all = alignedMemory(CHUNKS_BYTES);
  newChunks = Array.from({ length: CHUNKS_TOGETHER },
    (_, i) => all.subarray(i * CHUNK_BYTES, (i + 1) * CHUNK_BYTES));
  return newChunk();
}

export class HeldBlocks {
  private readonly places = new Map<number, number>();
  private chunks: Uint8Array[] = [];
  private endBytes = 0;

  /** @param spare where chunks come from and go to: new memory costs as much as a copy */
  constructor(private readonly spare: Uint8Array[], private readonly spareMax: number) {}

  /** Memory taken. */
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

  /** Memory from a place on, at most `maxBytes` of it: up to the end of its chunk. */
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

  /** Takes over what was written later. */
  add(later: HeldBlocks): void {
    const start = this.chunks.length * CHUNK_BYTES;
    for (const [nr, place] of later.places) this.places.set(nr, start + place);
    this.chunks.push(...later.chunks);
    if (later.endBytes > 0) this.endBytes = start + later.endBytes;
    later.chunks = [];
    later.free();
  }

  /** Nobody needs the contents any more. */
  free(): void {
    for (const c of this.chunks) if (this.spare.length < this.spareMax) this.spare.push(c);
    this.chunks = [];
    this.places.clear();
    this.endBytes = 0;
  }
}
