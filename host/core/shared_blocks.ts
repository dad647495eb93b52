/**
 * Shares the metadata blocks that a mount has just written with the server in the same process. The
 * server reads them next, and can copy them from memory instead of reading the device.
 *
 *   ╒════════════╤═══════╤══════════════╤═════════════╤══════╤═════════╤════════════╕
 *   │ generation │ count │ serving term │ flush term  │ mark │ offsets │ blocks     │
 *   │ 4          │ 4     │ 8            │ 8           │ 8    │ 8 × 8   │ 8 × 64 KiB │
 *   ╘════════════╧═══════╧══════════════╧═════════════╧══════╧═════════╧════════════╛
 *
 * The generation is a seqlock: it is odd while the mount updates the rest, so a reader can detect a
 * concurrent change. Blocks stay shared until the commit that refers to them gets its response, and
 * cannot be overwritten on the device before that. Each block is served from memory only once, so a
 * reread always goes to the device.
 *
 * The mount also leaves the flush of its blocks to that server, which flushes the same device
 * before it writes the super block. While `flush term` is the server's term, each of its flushes
 * also fails if any flush of this process has failed since the mount's writes began (`mark`; see
 * flush_ledger.ts).
 */
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { WatchedDevice } from '../env/device/watched_device.js';

/** Maximum number of shared blocks. */
export const SHARED_MAX = 8;
const BLOCK_BYTES = 65536;
const TERMS_AT = 8;
const [SERVING_TERM, FLUSH_TERM, MARK] = [0, 1, 2];
const OFFSETS_AT = 32;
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
  readonly terms: BigInt64Array;
  readonly offsets: Float64Array;

  constructor(readonly memory: SharedArrayBuffer) {
    this.words = new Int32Array(memory, 0, 2);
    this.terms = new BigInt64Array(memory, TERMS_AT, 3);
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

  /**
   * Leaves the flush of the completed writes of `device` to the server of `term`, until `endFlush`.
   * @returns false if that server is not in this process, so that the caller has to flush
   */
  delegateFlush(device: Device, term: number): boolean {
    const { terms } = this.window;
    if (Atomics.load(terms, SERVING_TERM) !== BigInt(term)) return false;
    const mark = device.handOverWrites?.() ?? null;
    if (mark === null) return false;
    Atomics.store(terms, MARK, BigInt(mark));
    Atomics.store(terms, FLUSH_TERM, BigInt(term));
    return true;
  }

  endFlush(): void {
    Atomics.store(this.window.terms, FLUSH_TERM, 0n);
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

  /** The server of `term` uses this device from now on. */
  forTerm(term: number): this {
    Atomics.store(this.window.terms, SERVING_TERM, BigInt(term));
    return this;
  }

  override readInPlace(offset: number, buf: Uint8Array): Promise<void> {
    return this.read(offset, buf);
  }

  override flush(): Promise<void> {
    const { terms } = this.window;
    const term = Atomics.load(terms, FLUSH_TERM);
    if (term !== 0n && term === Atomics.load(terms, SERVING_TERM)) {
      this.adoptWrites(Number(Atomics.load(terms, MARK)));
    }
    return super.flush();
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
