/**
 * The data device behind a buffer: what is written is in memory at once, on the device soon, and
 * held until a flush has made it durable.
 *
 *   put --> waiting --> at the device --> written --flush succeeds--> let go
 *                            |                            |
 *                            '--- the write fails --------'--- the flush fails:
 *                                 all that is held is written again and flushed again, until
 *                                 that succeeds
 *
 * Whoever needs what he wrote on the device flushes: a commit does before it is sent, so no
 * other mount ever reads a block that is still here. After a failed flush nobody but us may
 * have the data: the kernel reports the failure once, takes its caches for clean, and the next
 * flush succeeds without what was lost (fsync(2)).
 *
 * Invariants
 *   - reads see the newest contents of each block, wherever they are
 *   - a block has one write at the device at a time, older contents before newer ones
 *   - contents that a flush has begun to cover are written, though newer ones wait already:
 *     after a crash the block has what was last made durable, or something newer
 *   - while anything has failed nothing but the repetition is written
 *   - about `HELD_MAX_BYTES` are held: writers look for room before they change anything
 */
import { asScoutfsError, assert, errnoError } from '../observe/errors.js';
import type { Pending } from '../observe/pending.js';
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { DEVICE_UNIT_BYTES, alignedMemory } from '../env/device.js';
import { CHUNK_BYTES, HeldBlocks } from './held_blocks.js';

/** So much is held when a flush begins by itself. */
export const FLUSH_AT_BYTES = 64 << 20;
const HELD_MAX_BYTES = 2 * FLUSH_AT_BYTES;
/** So much waits before it is written: neighbours come together meanwhile. */
const WRITE_AT_BYTES = 4 << 20;
const WRITES_MAX = 8;
const WRITE_MAX_BLOCKS = CHUNK_BYTES / DEVICE_UNIT_BYTES;
/** Between two attempts to write everything again; the first is made at once. */
const AGAIN_DELAY_MS = 2000;

export interface DataBufferDeps {
  clock: Clock;
  /** Whether nothing may be written any more. */
  givenUp(): boolean;
  failed(what: string, e: unknown): void;
}

/** Consecutive blocks that the device does not have yet. */
interface Run {
  readonly blocks: HeldBlocks;
  readonly nr: number;
  readonly place: number;
  count: number;
  /** whose they are, as `put` was told */
  readonly owner: number;
  /** Somebody waits for this run. */
  readonly told: Told | null;
}

/** Blocks of a run that lie in one piece of memory. */
interface Stretch {
  readonly nr: number;
  readonly count: number;
  readonly bytes: Uint8Array;
  readonly run: Run;
}

/** A write at the device. */
interface Write {
  readonly nr: number;
  readonly end: number;
  readonly stretches: readonly Stretch[];
}

/** Whoever waits until the device has a run. */
class Told {
  readonly done: Promise<void>;
  /** Stretches that the device does not have yet. */
  left = 0;
  resolve!: () => void;
  reject!: (e: unknown) => void;

  constructor() {
    this.done = new Promise((resolve, reject) => {
      this.resolve = resolve;
      this.reject = reject;
    });
    this.done.catch(() => undefined);
  }

  one(): void {
    this.left -= 1;
    if (this.left <= 0) this.resolve();
  }
}

export class DataBuffer implements Device {
  /** Is told whose blocks a write could not bring to the device; they are written again. */
  late: (owner: number, e: unknown) => void = () => undefined;
  private readonly spare: Uint8Array[] = [];
  /** Put since the last flush began. */
  private held = this.newBlocks();
  /** What the flush at work has to make durable, or the one that failed. */
  private covered: HeldBlocks | null = null;
  private queue: Run[] = [];
  private queuedBytes = 0;
  /** Taken from the queue, in ascending order of blocks. */
  private stretches: Stretch[] = [];
  private readonly writing = new Map<Write, Promise<void>>();
  private flushing: Promise<void> | null = null;
  /** A flush that begins when the one at work has ended. */
  private next: Promise<void> | null = null;
  /** Why everything that is held has to be written again. */
  private fault: unknown = null;
  /** Who was told of it. */
  private readonly blamed = new Set<number>();
  private failing: { sinceMs: number; why: string } | null = null;
  /** How often held blocks were let go. */
  private letGo = 0;

  constructor(private readonly device: Device, private readonly deps: DataBufferDeps) {}

  get path(): string { return this.device.path; }
  get sizeBytes(): number { return this.device.sizeBytes; }
  get isBlockDevice(): boolean { return this.device.isBlockDevice; }
  get majMin(): readonly [number, number] { return this.device.majMin; }

  /** Writes that fail, as long as what was written may be missing on the device. */
  pending(): Pending[] {
    const { failing } = this;
    return failing === null ? [] : [{ kind: 'device', sinceMs: failing.sinceMs,
      text: `${failing.why}; what was written since the last flush is written again every ${
        AGAIN_DELAY_MS / 1000} s` }];
  }

  /** Of what was put, so much the device does not have yet. */
  get unwrittenBytes(): number {
    const written = [...this.writing.keys()].flatMap((w) => w.stretches);
    const blocks = [...this.stretches, ...written].reduce((sum, s) => sum + s.count, 0);
    return this.queuedBytes + blocks * DEVICE_UNIT_BYTES;
  }

  /** What a writer has to wait for before he may put more, or null. */
  room(): Promise<void> | null {
    if (this.heldBytes < HELD_MAX_BYTES) return null;
    return this.flushing ?? this.flush();
  }

  /**
   * Takes whole blocks; `bytes` may be used again after it. `owner` is whom an error concerns.
   * @param told whether to say when the device has them, and if it refuses them
   */
  put(offset: number, bytes: Uint8Array, owner = 0, told = false): Promise<void> | null {
    const nr = offset / DEVICE_UNIT_BYTES;
    const count = bytes.length / DEVICE_UNIT_BYTES;
    const place = this.held.put(nr, bytes);
    const last = this.queue.at(-1);
    this.queuedBytes += bytes.length;
    let waits: Told | null = null;
    if (!told && last?.blocks === this.held && last.owner === owner && last.told === null &&
        last.nr + last.count === nr && last.place + last.count * DEVICE_UNIT_BYTES === place) {
      last.count += count;
    } else {
      waits = told ? new Told() : null;
      this.queue.push({ blocks: this.held, nr, place, count, owner, told: waits });
    }
    if (told || this.queuedBytes >= WRITE_AT_BYTES) this.writeOut();
    if (this.held.lenBytes >= FLUSH_AT_BYTES) void this.flush().catch(() => undefined);
    return waits?.done ?? null;
  }

  /** Fills `buf` if all of it is in memory. */
  readHeld(offset: number, buf: Uint8Array): boolean {
    if (this.held.isEmpty && this.covered === null) return false;
    const nr = offset / DEVICE_UNIT_BYTES;
    const count = buf.length / DEVICE_UNIT_BYTES;
    for (let i = 0; i < count; i++) if (this.newest(nr + i) === null) return false;
    this.patch(offset, buf);
    return true;
  }

  async read(offset: number, buf: Uint8Array): Promise<void> {
    for (;;) {
      const { letGo } = this;
      const some = this.patch(offset, buf);
      await this.device.read(offset, buf);
      this.patch(offset, buf);
      // What the device did not have yet may be there, and held no more, by now.
      if (!some || letGo === this.letGo) return;
    }
  }

  readSync(offset: number, buf: Uint8Array): void {
    this.device.readSync(offset, buf);
    this.patch(offset, buf);
  }

  /** Resolves when the device has it. @throws EIO when it refused; it is written again then */
  async write(offset: number, buf: Uint8Array): Promise<void> {
    for (let wait = this.room(); wait !== null; wait = this.room()) await wait;
    await this.put(offset, buf, 0, true);
  }

  writeSync(): void {
    throw errnoError('EOPNOTSUPP', `${this.path}: what is written has to wait for flushes`);
  }

  /** Makes all that was put durable, however often it takes. @throws ENOLINK when given up */
  flush(): Promise<void> {
    if (this.held.isEmpty && this.flushing === null && this.next === null) {
      return Promise.resolve();
    }
    this.next ??= this.flushAfter(this.flushing);
    return this.next;
  }

  flushSync(): void {
    throw errnoError('EOPNOTSUPP', `${this.path}: a flush that fails has to be repeated`);
  }

  refreshSize(): void { this.device.refreshSize?.(); }
  close(): Promise<void> { return this.device.close(); }

  private get heldBytes(): number { return this.held.lenBytes + (this.covered?.lenBytes ?? 0); }

  private newBlocks(): HeldBlocks {
    return new HeldBlocks(this.spare, HELD_MAX_BYTES / CHUNK_BYTES);
  }

  private newest(nr: number): Uint8Array | null {
    return this.held.get(nr) ?? this.covered?.get(nr) ?? null;
  }

  /** Puts what is in memory over what the device gave. @returns whether there was anything */
  private patch(offset: number, buf: Uint8Array): boolean {
    if (this.held.isEmpty && this.covered === null) return false;
    let some = false;
    for (let o = 0; o < buf.length; o += DEVICE_UNIT_BYTES) {
      const block = this.newest((offset + o) / DEVICE_UNIT_BYTES);
      if (block === null) continue;
      buf.set(block, o);
      some = true;
    }
    return some;
  }

  // --- to the device ----------------------------------------------------------

  /** Begins to write what waits, neighbours together. */
  private writeOut(): void {
    while (this.fault === null && this.writing.size < WRITES_MAX && !this.deps.givenUp()) {
      if (this.stretches.length === 0) this.stretches = this.takeQueue();
      const write = this.takeWrite();
      if (write === null) return;
      this.writing.set(write, this.send(write));
    }
  }

  /** What waits, last block first; of a flush that has begun before what came later. */
  private takeQueue(): Stretch[] {
    const blocks = this.queue[0]?.blocks;
    const later = this.queue.findIndex((r) => r.blocks !== blocks);
    const found: Stretch[] = [];
    for (const run of this.queue.splice(0, later === -1 ? this.queue.length : later)) {
      this.queuedBytes -= run.count * DEVICE_UNIT_BYTES;
      const stretches = stretchesOf(run);
      for (const s of stretches) found.push(s);
      if (run.told === null) continue;
      run.told.left = stretches.length;
      if (stretches.length === 0) run.told.resolve();
    }
    return found.sort((a, b) => b.nr - a.nr);
  }

  /** Stretches that follow each other; null when there are none or their blocks are under way. */
  private takeWrite(): Write | null {
    const { stretches } = this;
    const first = stretches.at(-1);
    if (first === undefined) return null;
    let { nr: end } = first;
    let from = stretches.length;
    for (let s: Stretch | undefined = first; s?.nr === end; s = stretches[from - 1]) {
      if (from < stretches.length && end + s.count - first.nr > WRITE_MAX_BLOCKS) break;
      end += s.count;
      from -= 1;
    }
    for (const w of this.writing.keys()) if (w.nr < end && first.nr < w.end) return null;
    return { nr: first.nr, end, stretches: stretches.splice(from).reverse() };
  }

  /** Never rejects. */
  private async send(write: Write): Promise<void> {
    const { nr, end, stretches } = write;
    const gathered = isTogether(stretches) ? null : this.spare.pop() ?? alignedMemory(CHUNK_BYTES);
    const lenBytes = (end - nr) * DEVICE_UNIT_BYTES;
    try {
      await this.device.write(nr * DEVICE_UNIT_BYTES,
        gathered === null ? piece(stretches, lenBytes) : gather(stretches, gathered, lenBytes));
      for (const { run } of stretches) run.told?.one();
    } catch (e) {
      this.refused(stretches, e);
    }
    if (gathered !== null) this.spare.push(gathered);
    this.writing.delete(write);
    this.writeOut();
  }

  /** The device did not take it: from now on everything is written again. */
  private refused(stretches: readonly Stretch[], e: unknown): void {
    for (const { run } of stretches) {
      if (run.told !== null) run.told.reject(e);
      else if (!this.blamed.has(run.owner)) {
        this.blamed.add(run.owner);
        this.late(run.owner, e);
      }
    }
    this.fault ??= e;
    void this.flush().catch(() => undefined);
  }

  // --- durable ----------------------------------------------------------------

  private async flushAfter(before: Promise<void> | null): Promise<void> {
    await before?.catch(() => undefined);
    this.next = null;
    this.flushing = this.flushNow().finally(() => { this.flushing = null; });
    await this.flushing;
  }

  private async flushNow(): Promise<void> {
    const covered = this.held;
    this.covered = covered;
    this.held = this.newBlocks();
    try {
      await this.written(covered);
      await this.device.flush();
    } catch (e) {
      await this.writeAgain(covered, e);
    }
    covered.free();
    this.covered = null;
    this.letGo += 1;
  }

  /** Resolves when the device has all of `blocks`. @throws why it has not */
  private async written(blocks: HeldBlocks): Promise<void> {
    const waits = (): boolean => this.queue[0]?.blocks === blocks ||
      this.stretches[0]?.run.blocks === blocks ||
      [...this.writing.keys()].some((w) => w.stretches[0]?.run.blocks === blocks);
    for (;;) {
      this.requireWritable();
      this.writeOut();
      if (this.fault !== null) throw asScoutfsError(this.fault);
      if (!waits()) return;
      await Promise.race(this.writing.values());
    }
  }

  /** Repeats everything until it is durable. The first failure is reported, later ones are not. */
  private async writeAgain(covered: HeldBlocks, cause: unknown): Promise<void> {
    const { deps, deps: { clock } } = this;
    const failing = { sinceMs: clock.monotonicMs(), why: asScoutfsError(cause).message };
    this.fault ??= cause;
    this.failing = failing;
    deps.failed(
      'the data device fails, what was written since the last flush is written again', cause);
    const told: Told[] = [];
    for (let delayMs = 0; this.failing !== null; delayMs = AGAIN_DELAY_MS) {
      if (delayMs > 0) await clock.sleep(delayMs);
      await Promise.all(this.writing.values());
      told.push(...this.dropQueue());
      if (this.deps.givenUp()) for (const t of told) t.reject(errnoError('ENOLINK'));
      this.requireWritable();
      covered.add(this.held);
      try {
        await this.writeAll(covered);
        await this.device.flush();
        this.failing = null;
      } catch (e) {
        failing.why = asScoutfsError(e).message;
      }
    }
    this.fault = null;
    this.blamed.clear();
    for (const t of told) t.resolve();
    this.writeOut();
  }

  /** @throws ENOLINK */
  private requireWritable(): void {
    if (this.deps.givenUp()) throw errnoError('ENOLINK');
  }

  /** Nothing waits any more, but for those who are told. */
  private dropQueue(): Told[] {
    const runs = new Set([...this.stretches.map((s) => s.run), ...this.queue]);
    this.stretches = [];
    this.queue = [];
    this.queuedBytes = 0;
    return [...runs].map((r) => r.told).filter((t) => t !== null);
  }

  private async writeAll(covered: HeldBlocks): Promise<void> {
    const buf = alignedMemory(CHUNK_BYTES);
    let start = 0;
    let lenBytes = 0;
    const send = async (): Promise<void> => {
      if (lenBytes > 0) await this.device.write(start, buf.subarray(0, lenBytes));
      lenBytes = 0;
    };
    for (const nr of covered.numbers()) {
      const offset = nr * DEVICE_UNIT_BYTES;
      if (lenBytes === CHUNK_BYTES || offset !== start + lenBytes) await send();
      if (lenBytes === 0) start = offset;
      const block = covered.get(nr);
      assert(block !== null, 'a held block');
      buf.set(block, lenBytes);
      lenBytes += DEVICE_UNIT_BYTES;
    }
    await send();
  }
}

/** What is still the newest of a run, without what was put again since. */
function stretchesOf(run: Run): Stretch[] {
  const { blocks, place } = run;
  const found: Stretch[] = [];
  for (let i = 0; i < run.count;) {
    const start = i;
    const at = place + start * DEVICE_UNIT_BYTES;
    const room = CHUNK_BYTES - at % CHUNK_BYTES;
    const end = Math.min(run.count, start + room / DEVICE_UNIT_BYTES);
    while (i < end && blocks.placeOf(run.nr + i) === place + i * DEVICE_UNIT_BYTES) i += 1;
    if (i > start) {
      const count = i - start;
      const bytes = blocks.at(at, count * DEVICE_UNIT_BYTES);
      found.push({ nr: run.nr + start, count, bytes, run });
    } else {
      i += 1;
    }
  }
  return found;
}

/** Whether stretches that follow each other on the device do so in memory. */
function isTogether(stretches: readonly Stretch[]): boolean {
  return stretches.every(({ bytes }, i) => {
    const before = stretches[i - 1]?.bytes;
    return before === undefined || (before.buffer === bytes.buffer &&
      before.byteOffset + before.length === bytes.byteOffset);
  });
}

function piece(stretches: readonly Stretch[], lenBytes: number): Uint8Array {
  const [first] = stretches;
  assert(first !== undefined, 'something to write');
  return new Uint8Array(first.bytes.buffer, first.bytes.byteOffset, lenBytes);
}

function gather(stretches: readonly Stretch[], into: Uint8Array, lenBytes: number): Uint8Array {
  let at = 0;
  for (const { bytes } of stretches) {
    into.set(bytes, at);
    at += bytes.length;
  }
  return into.subarray(0, lenBytes);
}
