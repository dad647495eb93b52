/**
 * Threads that read requests from /dev/fuse while several files get large WRITEs. The read(2)
 * copies the payload, which is most of a WRITE's cost. All decisions stay on the main thread.
 *
 * They are not threads of Node's pool, which a stalled device can occupy. Their reads never block,
 * so the main thread may wait for them.
 *
 * Invariants
 *   - requests are delivered in the kernel's order, so that no INTERRUPT overtakes its request and
 *     no call overtakes a RELEASE. Only a large write(2) may be early: it is concurrent with
 *     everything else in the queue.
 *   - the main thread reads only while no reader is assigned
 */
import { ERRNO } from '../../observe/errors.js';
import type { Thread } from '../thread.js';
import type { ReaderState } from './reader_state.js';
import { READER, setPhase } from './reader_state.js';
import type { Slot, SlotPool } from './slots.js';
import { LARGE_WRITE_BYTES, REQUEST_OFF } from './slots.js';

const OP_WRITE = 16;
const WRITE_CACHE = 1;
/** Offsets in a slot. */
const IN = {
  opcode: REQUEST_OFF + 4, unique: REQUEST_OFF + 8, node: REQUEST_OFF + 16,
  writeFlags: REQUEST_OFF + 60,
} as const;

/** A large WRITE earns this if the last one was for another file. Other requests cost 1. */
const CREDIT_PER_WRITE = 4;
const CREDIT_NEEDED = 9;
const CREDIT_MAX = 32;

export interface ReaderThread {
  readonly state: ReaderState;
  readonly thread: Thread<never, null>;
}

export interface ReaderHost {
  readonly slots: SlotPool;
  addressOf(slot: Slot): bigint;
  /** Whether the kernel has queued a request. */
  isReadable(): boolean;
  /** @param result the request's length, or a negative errno */
  deliver(slot: Slot, result: number): void;
  /** No reader is assigned any more, so the main thread has to watch the descriptor. */
  resume(): void;
}

interface Read {
  readonly slot: Slot;
  readonly result: number;
}

export class RequestReaders {
  private readonly assigned = new Map<ReaderState, Slot>();
  /** Requests that wait for the assigned readers, which may have earlier ones. */
  private readonly held: Read[] = [];
  private credit = 0;
  private lastNode = 0n;

  constructor(private readers: readonly ReaderThread[], private readonly host: ReaderHost) {
    for (const reader of readers) {
      reader.thread.onMessage(() => { this.collect(); });
      reader.thread.onEnd(() => { this.remove(reader); });
    }
  }

  /** Call for every request, whichever thread has read it. */
  note(slot: Slot, lenBytes: number): void {
    const node = isLargeWrite(slot, lenBytes) ? slot.view.getBigUint64(IN.node) : this.lastNode;
    this.credit = node === this.lastNode ? Math.max(0, this.credit - 1)
      : Math.min(CREDIT_MAX, this.credit + CREDIT_PER_WRITE);
    this.lastNode = node;
  }

  /** Assigns the next request to a reader, if that pays and one is idle. */
  assign(): boolean {
    if (this.credit < CREDIT_NEEDED || this.held.length > 0) return false;

    const state = this.readers.find((r) => Atomics.load(r.state.phase, 0) === READER.IDLE)?.state;
    if (state === undefined || !this.host.isReadable()) return false;

    const slot = this.host.slots.take();
    this.assigned.set(state, slot);
    state.address[0] = this.host.addressOf(slot);
    setPhase(state, READER.ASSIGNED);
    return true;
  }

  /** Ends all assignments in this tick, and delivers what has been read. */
  finish(): void {
    if (this.assigned.size === 0) return;

    this.awaitReads();
    this.deliverDone();
    this.host.resume();
  }

  /** Afterwards no reader uses the descriptor. Undelivered requests are discarded. */
  stop(): void {
    this.awaitReads();
    this.assigned.clear();
    this.held.length = 0;

    for (const { thread } of this.readers) void thread.terminate();
    this.readers = [];
  }

  private awaitReads(): void {
    for (const { phase, result } of this.assigned.keys()) {
      const found = Atomics.compareExchange(phase, 0, READER.ASSIGNED, READER.DONE);
      if (found === READER.ASSIGNED) result[0] = -ERRNO.EAGAIN;
      while (Atomics.load(phase, 0) === READER.READING) Atomics.wait(phase, 0, READER.READING);
    }
  }

  private collect(): void {
    if (this.assigned.size === 0) return;

    this.deliverDone();
    // With two for each finished read, the number of readers grows while the queue is long.
    if (this.assign()) this.assign();
    if (this.assigned.size === 0) this.host.resume();
  }

  private deliverDone(): void {
    for (const [state, slot] of this.assigned) {
      if (Atomics.load(state.phase, 0) !== READER.DONE) continue;

      const read = { slot, result: Atomics.load(state.result, 0) };
      this.assigned.delete(state);
      Atomics.store(state.phase, 0, READER.IDLE);
      if (read.result < 0 || isLargeWrite(slot, read.result)) this.deliver(read);
      else this.held.push(read);
    }
    if (this.assigned.size > 0) return;

    // An INTERRUPT has the number of its request plus one.
    const ordered = this.held.splice(0).sort((a, b) => Number(uniqueOf(a) - uniqueOf(b)));
    for (const read of ordered) this.deliver(read);
  }

  private deliver({ slot, result }: Read): void {
    this.host.deliver(slot, result);
    slot.unhold();
  }

  /** A thread that has died in a read may have lost a request, which ends the connection. */
  private remove(reader: ReaderThread): void {
    const { phase, result } = reader.state;
    const found = Atomics.compareExchange(phase, 0, READER.READING, READER.DONE);
    if (found === READER.READING) result[0] = -ERRNO.EIO;

    this.readers = this.readers.filter((other) => other !== reader);
    this.finish();
  }
}

function isLargeWrite({ view }: Slot, lenBytes: number): boolean {
  return lenBytes >= LARGE_WRITE_BYTES && view.getUint32(IN.opcode, true) === OP_WRITE &&
    (view.getUint32(IN.writeFlags, true) & WRITE_CACHE) === 0;
}

function uniqueOf({ slot }: Read): bigint {
  return slot.view.getBigUint64(IN.unique, true);
}
