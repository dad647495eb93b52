/**
 * The contents of device blocks in memory, indexed by block number.
 *
 * Blocks stay in the slot of their request if it is lent. Others are copied to chunks, which are
 * filled sequentially. Both are page-aligned, so direct I/O needs no copy.
 *
 * Invariant: no held byte changes before `free`, even if its block is put again, because a device
 * write may still be reading it.
 */
import { DEVICE_UNIT_BYTES, alignedMemory } from '../env/device.js';
import type { LentSlot } from '../env/fuse/slots.js';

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

/** Consecutive blocks that are contiguous in memory. */
export interface Stretch {
  readonly nr: number;
  readonly count: number;
  readonly bytes: Uint8Array;
}

/** The index has one entry for this many blocks, so that a large write needs few. */
const GROUP_BLOCKS = 32;
/** For each block, the stretch with its newest contents. */
type Group = (Stretch | null)[];
const EMPTY_GROUP: Readonly<Group> = Array.from({ length: GROUP_BLOCKS }, () => null);

export class HeldBlocks {
  /** The bytes that were put. */
  lenBytes = 0;
  /** The memory that they occupy. A slot counts whole. */
  memoryBytes = 0;
  private readonly groups = new Map<number, Group>();
  private chunks: Uint8Array[] = [];
  /** Unused bytes of the last chunk. */
  private roomBytes = 0;
  private slots: LentSlot[] = [];

  /** @param spare pool of free chunks; it exists because fresh memory costs as much as a copy */
  constructor(private readonly spare: Uint8Array[], private readonly spareMax: number) {}

  get isEmpty(): boolean { return this.groups.size === 0; }

  /** Holds whole blocks. They are copied, unless they are aligned memory of `slot`. */
  put(nr: number, bytes: Uint8Array, slot: LentSlot | null = null): Stretch[] {
    const stretches = slot !== null && isAlignedIn(slot, bytes) ? [this.keep(nr, bytes, slot)]
      : this.copy(nr, bytes);
    for (const stretch of stretches) this.index(stretch);
    this.lenBytes += bytes.length;
    return stretches;
  }

  get(nr: number): Uint8Array | null {
    const stretch = this.groupOf(nr)[nr % GROUP_BLOCKS] ?? null;
    return stretch === null ? null : partOf(stretch, nr, nr + 1).bytes;
  }

  /** False only if none of the blocks `nr .. end - 1` is held. */
  mayHold(nr: number, end: number): boolean {
    for (let at = nr - nr % GROUP_BLOCKS; at < end; at += GROUP_BLOCKS) {
      if (this.groupOf(at) !== EMPTY_GROUP) return true;
    }
    return false;
  }

  /** The parts of a result of `put` that no later one has replaced. */
  currentParts(stretch: Stretch): Stretch[] {
    const end = stretch.nr + stretch.count;
    const parts: Stretch[] = [];
    let start = stretch.nr;
    let group = this.groupOf(start);

    for (let nr = start; nr < end; nr++) {
      if (nr % GROUP_BLOCKS === 0) group = this.groupOf(nr);
      if (group[nr % GROUP_BLOCKS] === stretch) continue;

      if (start < nr) parts.push(partOf(stretch, start, nr));
      start = nr + 1;
    }
    if (start < end) parts.push(partOf(stretch, start, end));
    return parts;
  }

  /** The newest contents of all blocks, in no particular order. */
  all(): Stretch[] {
    const stretches = new Set([...this.groups.values()].flat());
    return [...stretches].flatMap((s) => (s === null ? [] : this.currentParts(s)));
  }

  /** Takes over the blocks of `later`, which supersede ours. */
  add(later: HeldBlocks): void {
    for (const stretch of later.all()) this.index(stretch);
    this.lenBytes += later.lenBytes;
    this.memoryBytes += later.memoryBytes;
    this.chunks.unshift(...later.chunks.splice(0));
    this.slots.push(...later.slots.splice(0));
    later.free();
  }

  /** Discards the contents, and returns the chunks and slots. */
  free(): void {
    for (const c of this.chunks) if (this.spare.length < this.spareMax) this.spare.push(c);
    for (const slot of this.slots) slot.unhold();

    this.chunks = [];
    this.slots = [];
    this.groups.clear();
    this.lenBytes = 0;
    this.memoryBytes = 0;
    this.roomBytes = 0;
  }

  private keep(nr: number, bytes: Uint8Array, slot: LentSlot): Stretch {
    // A write to several extents puts parts of one slot in a row.
    if (this.slots.at(-1) !== slot) {
      slot.hold();
      this.slots.push(slot);
      this.memoryBytes += slot.payload.length;
    }
    return stretchOf(nr, bytes);
  }

  private copy(nr: number, bytes: Uint8Array): Stretch[] {
    const stretches: Stretch[] = [];
    for (let at = 0; at < bytes.length;) {
      const copy = this.allocate(bytes.length - at);
      copy.set(copy.length === bytes.length ? bytes : bytes.subarray(at, at + copy.length));
      stretches.push(stretchOf(nr + at / DEVICE_UNIT_BYTES, copy));
      at += copy.length;
    }
    return stretches;
  }

  /** At most `maxBytes`, and not past the end of a chunk. */
  private allocate(maxBytes: number): Uint8Array {
    let chunk = this.chunks.at(-1);
    if (chunk === undefined || this.roomBytes === 0) {
      chunk = this.spare.pop() ?? newChunk();
      this.chunks.push(chunk);
      this.roomBytes = CHUNK_BYTES;
    }

    const from = CHUNK_BYTES - this.roomBytes;
    const memory = chunk.subarray(from, from + maxBytes);
    this.roomBytes -= memory.length;
    this.memoryBytes += memory.length;
    return memory;
  }

  private groupOf(nr: number): Readonly<Group> {
    return this.groups.get(Math.floor(nr / GROUP_BLOCKS)) ?? EMPTY_GROUP;
  }

  private index(stretch: Stretch): void {
    const end = stretch.nr + stretch.count;
    for (let nr = stretch.nr; nr < end;) {
      const key = Math.floor(nr / GROUP_BLOCKS);
      const group = this.groups.get(key) ?? EMPTY_GROUP.slice();
      this.groups.set(key, group);
      for (let i = nr % GROUP_BLOCKS; i < GROUP_BLOCKS && nr < end; i++, nr++) group[i] = stretch;
    }
  }
}

function stretchOf(nr: number, bytes: Uint8Array): Stretch {
  return { nr, count: bytes.length / DEVICE_UNIT_BYTES, bytes };
}

/** Blocks `nr .. end - 1` of a stretch. */
function partOf(stretch: Stretch, nr: number, end: number): Stretch {
  if (end - nr === stretch.count) return stretch;

  const from = (nr - stretch.nr) * DEVICE_UNIT_BYTES;
  return stretchOf(nr, stretch.bytes.subarray(from, from + (end - nr) * DEVICE_UNIT_BYTES));
}

function isAlignedIn({ payload }: LentSlot, bytes: Uint8Array): boolean {
  const at = bytes.byteOffset - payload.byteOffset;
  return bytes.buffer === payload.buffer && at >= 0 && at + bytes.length <= payload.length &&
    at % DEVICE_UNIT_BYTES === 0;
}
