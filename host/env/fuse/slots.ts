/**
 * Page-aligned memory for requests and read replies.
 *
 *   slot   0            4016        4096                           1.06 MiB
 *          ╒════════════╤═══════════╤════════════════════════════════╕
 *          │ unused     │ headers 80│ payload                        │
 *          ╘════════════╧═══════════╧════════════════════════════════╛
 *
 * A request is read to byte 4016 of a slot: the 40 byte header and the 40 byte
 * WRITE header end on the page boundary and the payload starts there, so that it
 * can go to a device with direct I/O without being copied. The write buffer holds
 * the slot of a large WRITE until its flush has succeeded. The same slots are
 * lent to readers, which fill `payload` from the device and reply from it.
 *
 * A slot is in use while its hold count is positive. Slots of the arena are used last in, first
 * out, so that a single caller reuses the same memory. When all are in use, extra slots are
 * allocated individually and dropped after use; their number is bounded by the requests that the
 * kernel allows in flight.
 */
import { alignedMemory } from '../device.js';
import { assert } from '../../observe/errors.js';

/** Where in a slot a request is read to. */
export const REQUEST_OFF = 4096 - 80;
/** Where in a slot the payload of a WRITE lies. */
export const PAYLOAD_OFF = 4096;
/** Largest payload of a READ or WRITE. The kernel learns it from INIT and from `max_read`. */
export const IO_MAX_BYTES = 1 << 20;
/** The kernel's readahead window. A page fault reads half of it on each side of its page. */
export const READAHEAD_BYTES = 4 << 20;
/** Size of a slot: a 1 MiB payload, one page before it and room for unaligned ends. */
const SLOT_BYTES = IO_MAX_BYTES + 65536;
export const REQUEST_BYTES_MAX = SLOT_BYTES - REQUEST_OFF;
/** From this size on, a WRITE is worth a whole slot in the write buffer, or a reader's thread. */
export const LARGE_WRITE_BYTES = IO_MAX_BYTES / 2;
/** A full write buffer holds about 128. Slots that were never used take no memory. */
const ARENA_SLOTS = 272;
/** For tests: a freed slot is overwritten, so that any further use shows as wrong data. */
const IS_POISONED = process.env['SCOUTFS_POISON_SLOTS'] === '1';
const POISON = 0xdb;

/** A slot whose payload stays unchanged while it is held. */
export type LentSlot = Pick<Slot, 'payload' | 'hold' | 'unhold'>;

/** One piece of request memory. */
export class Slot {
  readonly view: DataView;
  /** Where a request is read to. */
  readonly request: Uint8Array;
  /** Everything from the page boundary on. */
  readonly payload: Uint8Array;
  private holds = 0;

  constructor(readonly bytes: Uint8Array, private readonly home: Slot[] | null) {
    this.view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    this.request = bytes.subarray(REQUEST_OFF);
    this.payload = bytes.subarray(PAYLOAD_OFF);
  }

  /** Whether it has more than one holder. */
  get shared(): boolean {
    return this.holds > 1;
  }

  /** Extra slots are too expensive to keep: each reserves 8 GiB of address space. */
  get isInArena(): boolean {
    return this.home !== null;
  }

  hold(): void {
    this.holds++;
  }

  /** Undoes one hold; the last one gives the slot back. */
  unhold(): void {
    assert(this.holds > 0, 'slot is held');
    this.holds--;
    if (this.holds > 0) return;

    if (IS_POISONED) this.bytes.fill(POISON);
    this.home?.push(this);
  }
}

/** The slots of one device. */
export class SlotPool {
  private readonly free: Slot[] = [];

  constructor(slots = ARENA_SLOTS) {
    const arena = alignedMemory(slots * SLOT_BYTES);
    for (let i = slots - 1; i >= 0; i--) {
      this.free.push(new Slot(arena.subarray(i * SLOT_BYTES, (i + 1) * SLOT_BYTES), this.free));
    }
  }

  /** A slot with one hold. */
  take(): Slot {
    const slot = this.free.pop() ?? new Slot(alignedMemory(SLOT_BYTES), null);
    slot.hold();
    return slot;
  }
}
