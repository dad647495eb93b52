/**
 * Shares the metadata blocks that a mount has just written with the server in the same process. The
 * server reads them next, and can copy them from memory instead of reading the device.
 *
 *   ╒════════════╤═════════╤════════════╤═══════════════════════╕
 *   │ generation │ count   │ offsets 8×8│ blocks  8 × 64 KiB    │   in shared memory
 *   ╘════════════╧═════════╧════════════╧═══════════════════════╛
 *
 * The generation is a seqlock: it is odd while the mount updates the rest, so a reader can detect a
 * concurrent change. Blocks stay shared until the commit that refers to them gets its response, and
 * cannot be overwritten on the device before that. Each block is served from memory only once: if
 * it is stale, the reader's retry goes to the device.
 */
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { WatchedDevice } from '../env/device/watched_device.js';

/** Maximum number of shared blocks. */
export const SHARED_MAX = 8;
const BLOCK_BYTES = 65536;
const OFFSETS_AT = 8;
const BLOCKS_AT = 4096;

/** A block as it is on the device. */
export interface SharedBlock {
  /** byte offset on the device */
  readonly offset: number;
  readonly bytes: Uint8Array;
}

/** Views of the shared memory, used by both sides. */
class Window {
  readonly words: Int32Array;
  readonly offsets: Float64Array;

  constructor(readonly memory: SharedArrayBuffer) {
    this.words = new Int32Array(memory, 0, 2);
    this.offsets = new Float64Array(memory, OFFSETS_AT, SHARED_MAX);
  }

  block(i: number): Uint8Array {
    return new Uint8Array(this.memory, BLOCKS_AT + i * BLOCK_BYTES, BLOCK_BYTES);
  }
}

/** The mount's side. */
export class SharedBlocks {
  readonly memory = new SharedArrayBuffer(BLOCKS_AT + SHARED_MAX * BLOCK_BYTES);
  private readonly window = new Window(this.memory);

  /** Replaces the shared blocks. Blocks beyond the maximum are ignored. */
  show(blocks: readonly SharedBlock[]): void {
    const { window, window: { words, offsets } } = this;
    Atomics.add(words, 0, 1);
    const shown = blocks.slice(0, SHARED_MAX);
    shown.forEach(({ offset, bytes }, i) => {
      offsets[i] = offset;
      window.block(i).set(bytes);
    });
    Atomics.store(words, 1, shown.length);
    Atomics.add(words, 0, 1);
  }
}

/** The server's side: a device that serves the shared blocks from memory. */
export class SharedBlockDevice extends WatchedDevice {
  private readonly window: Window;
  /** Offsets already served from memory in this generation. */
  private readonly served = new Set<number>();
  private generation = 0;

  constructor(device: Device, clock: Clock, memory: SharedArrayBuffer) {
    super(device, clock);
    this.window = new Window(memory);
  }

  override read(offset: number, buf: Uint8Array): Promise<void> {
    return this.readShared(offset, buf) ? Promise.resolve() : super.read(offset, buf);
  }

  private readShared(offset: number, buf: Uint8Array): boolean {
    const { window, window: { words, offsets }, served } = this;
    const generation = Atomics.load(words, 0);
    if (generation % 2 !== 0 || buf.length !== BLOCK_BYTES) return false;
    if (generation !== this.generation) served.clear();
    this.generation = generation;
    const i = offsets.subarray(0, Atomics.load(words, 1)).indexOf(offset);
    if (i < 0 || served.has(offset)) return false;
    served.add(offset);
    buf.set(window.block(i));
    return Atomics.load(words, 0) === generation;
  }
}
