/**
 * Metadata blocks that a mount has just written, shown to the server in its own process, which
 * reads them next: a copy of memory instead of an access of the device.
 *
 *   ╒════════════╤═════════╤════════════╤═══════════════════════╕
 *   │ generation │ count   │ offsets 8×8│ blocks  8 × 64 KiB    │   in shared memory
 *   ╘════════════╧═════════╧════════════╧═══════════════════════╛
 *
 * The generation is odd while the mount changes the rest, so a reader notices that what he copies
 * changes. Blocks are shown until the commit that refers to them is answered; nobody can have
 * written them anew before. Should one be older than a reader wants he reads again: each is given
 * once, and then comes from the device.
 */
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { WatchedDevice } from '../env/device/watched_device.js';

/** Blocks that fit. */
export const SHOWN_MAX = 8;
const BLOCK_BYTES = 65536;
const OFFSETS_AT = 8;
const BLOCKS_AT = 4096;

/** A block as it is on the device. */
export interface ShownBlock {
  /** first byte on the device */
  readonly offset: number;
  readonly bytes: Uint8Array;
}

/** The memory as both sides see it. */
class Window {
  readonly words: Int32Array;
  readonly offsets: Float64Array;

  constructor(readonly memory: SharedArrayBuffer) {
    this.words = new Int32Array(memory, 0, 2);
    this.offsets = new Float64Array(memory, OFFSETS_AT, SHOWN_MAX);
  }

  block(i: number): Uint8Array {
    return new Uint8Array(this.memory, BLOCKS_AT + i * BLOCK_BYTES, BLOCK_BYTES);
  }
}

/** The mount's side. */
export class ShownBlocks {
  readonly memory = new SharedArrayBuffer(BLOCKS_AT + SHOWN_MAX * BLOCK_BYTES);
  private readonly window = new Window(this.memory);

  /** Takes the place of what was shown before; more than fit are left out. */
  show(blocks: readonly ShownBlock[]): void {
    const { window, window: { words, offsets } } = this;
    Atomics.add(words, 0, 1);
    const shown = blocks.slice(0, SHOWN_MAX);
    shown.forEach(({ offset, bytes }, i) => {
      offsets[i] = offset;
      window.block(i).set(bytes);
    });
    Atomics.store(words, 1, shown.length);
    Atomics.add(words, 0, 1);
  }
}

/** The server's side: its device, of which some blocks are known without reading. */
export class SeeingDevice extends WatchedDevice {
  private readonly window: Window;
  /** What was given of this generation. */
  private readonly given = new Set<number>();
  private generation = 0;

  constructor(device: Device, clock: Clock, memory: SharedArrayBuffer) {
    super(device, clock);
    this.window = new Window(memory);
  }

  override read(offset: number, buf: Uint8Array): Promise<void> {
    return this.look(offset, buf) ? Promise.resolve() : super.read(offset, buf);
  }

  private look(offset: number, buf: Uint8Array): boolean {
    const { window, window: { words, offsets }, given } = this;
    const generation = Atomics.load(words, 0);
    if (generation % 2 !== 0 || buf.length !== BLOCK_BYTES) return false;
    if (generation !== this.generation) given.clear();
    this.generation = generation;
    const i = offsets.subarray(0, Atomics.load(words, 1)).indexOf(offset);
    if (i < 0 || given.has(offset)) return false;
    given.add(offset);
    buf.set(window.block(i));
    return Atomics.load(words, 0) === generation;
  }
}
