/**
 * What the users of a device in one process tell each other about its flushes.
 *
 * A failed flush concerns everybody who has written since the last good one, but only the
 * one who asked for it hears of it: the next flush succeeds, also that of another thread,
 * and also without that thread's data. So each opened device looks, after a flush that went
 * well, whether any flush has failed since its oldest write that was not durable began.
 * Flushes that are at work at that moment may have taken the failure: their end is waited for.
 * Who writes and flushes on his own account opens the device for himself.
 *
 *   ╒══════════════════╤═════════════════════╤═════════════════════╤═════╕
 *   │ failures     64×4│ at work, thread 0   │ at work, thread 1   │ ... │   in shared memory
 *   ╘══════════════════╧═════════════════════╧═════════════════════╧═════╛
 *
 * Devices are told apart by a hash of their paths; two of one hash share their failures,
 * which costs a repetition. Other processes of the host, and other hosts, are not told.
 */
import { isMainThread, workerData } from 'node:worker_threads';
import type { Clock } from '../clock.js';
import type { Device } from '../device.js';
import { writeParts } from '../device.js';
import { errnoError } from '../../observe/errors.js';

const DEVICES = 64;
/** The last place is shared by all further threads. */
const THREADS = 16;
/** Between two looks at flushes of other threads. */
const LOOK_DELAY_MS = 1;

/** What a thread is started with. */
export interface LedgerPlace {
  readonly memory: Int32Array;
  readonly thread: number;
}

export class FlushLedger {
  private readonly taken = new Set([0]);

  constructor(private readonly place: LedgerPlace = {
    memory: new Int32Array(new SharedArrayBuffer(4 * DEVICES * (1 + THREADS))), thread: 0,
  }) {}

  /** A place for a new thread; `left` gives it back. */
  join(): LedgerPlace {
    let thread = 1;
    while (this.taken.has(thread) && thread < THREADS - 1) thread += 1;
    this.taken.add(thread);
    return { memory: this.place.memory, thread };
  }

  /** The thread has ended. What a flush of it would have said is not known: it counts as failed. */
  left({ memory, thread }: LedgerPlace): void {
    for (let device = 0; device < DEVICES; device++) {
      const at = DEVICES * (1 + thread) + device;
      if (Atomics.exchange(memory, at, 0) > 0) Atomics.add(memory, device, 1);
    }
    this.taken.delete(thread);
  }

  /** The device with flushes that know of those of other threads. */
  watch(device: Device, clock: Clock): Device {
    return new LedgerDevice(device, new LedgerLine(this.place, hash(device.path) % DEVICES), clock);
  }
}

/** One device in the ledger, as one thread sees it. */
class LedgerLine {
  constructor(private readonly place: LedgerPlace, private readonly device: number) {}

  failures(): number { return Atomics.load(this.place.memory, this.device); }
  begin(): void { Atomics.add(this.place.memory, this.own, 1); }

  end(failed: boolean): void {
    if (failed) Atomics.add(this.place.memory, this.device, 1);
    Atomics.sub(this.place.memory, this.own, 1);
  }

  /** The threads that have a flush at work. */
  atWork(): number[] {
    const found: number[] = [];
    for (let thread = 0; thread < THREADS; thread++) {
      if (this.of(thread) > 0) found.push(thread);
    }
    return found;
  }

  of(thread: number): number {
    return Atomics.load(this.place.memory, DEVICES * (1 + thread) + this.device);
  }

  private get own(): number { return DEVICES * (1 + this.place.thread) + this.device; }
}

function hash(path: string): number {
  let h = 7;
  for (const c of path) h = (Math.imul(h, 31) + (c.codePointAt(0) ?? 0)) >>> 0;
  return h;
}

class LedgerDevice implements Device {
  /** Failures that were known when the oldest write began that is not durable; null: none is. */
  private known: number | null = null;
  private writing = 0;

  constructor(private readonly device: Device, private readonly line: LedgerLine,
    private readonly clock: Clock) {}

  get path(): string { return this.device.path; }
  get sizeBytes(): number { return this.device.sizeBytes; }
  get isBlockDevice(): boolean { return this.device.isBlockDevice; }
  get majMin(): readonly [number, number] { return this.device.majMin; }

  read(offset: number, buf: Uint8Array): Promise<void> { return this.device.read(offset, buf); }
  readSync(offset: number, buf: Uint8Array): void { this.device.readSync(offset, buf); }

  write(offset: number, buf: Uint8Array): Promise<void> {
    return this.during(() => this.device.write(offset, buf));
  }

  writeParts(offset: number, parts: readonly Uint8Array[]): Promise<void> {
    return this.during(() => writeParts(this.device, offset, parts));
  }

  writeSync(offset: number, buf: Uint8Array): void {
    this.known ??= this.line.failures();
    this.device.writeSync(offset, buf);
  }

  async flush(): Promise<void> {
    const { line, known } = this;
    if (this.writing === 0) this.known = null;
    line.begin();
    let failed = true;
    try {
      await this.device.flush();
      failed = false;
    } finally {
      line.end(failed);
    }
    await this.othersDone();
    this.check(known);
  }

  flushSync(): void {
    const { known } = this;
    if (this.writing === 0) this.known = null;
    this.device.flushSync();
    this.check(known);
  }

  refreshSize(): void { this.device.refreshSize?.(); }
  close(): Promise<void> { return this.device.close(); }

  private async during(write: () => Promise<void>): Promise<void> {
    this.known ??= this.line.failures();
    this.writing += 1;
    try {
      await write();
    } finally {
      this.writing -= 1;
    }
  }

  private async othersDone(): Promise<void> {
    const { line } = this;
    // One that begins after this cannot have taken a failure from before.
    for (const thread of line.atWork()) {
      while (line.of(thread) > 0) await this.clock.sleep(LOOK_DELAY_MS);
    }
  }

  /** @throws EIO when a flush has failed since `known` was noted */
  private check(known: number | null): void {
    if (known === null || this.line.failures() === known) return;
    throw errnoError('EIO', `${this.path}: a flush that somebody else asked for failed, ` +
      'what was written before it may be missing');
  }
}

/** What the thread of a process finds in its `workerData`. */
export interface ThreadStart {
  readonly data: unknown;
  readonly flushes: LedgerPlace;
}

/** The ledger of this process. Only the main thread starts threads. */
export const processLedger = isMainThread ? new FlushLedger()
  : new FlushLedger((workerData as Partial<ThreadStart> | null)?.flushes);
