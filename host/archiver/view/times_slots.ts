/**
 * Gives each part a *slot*: the upper bits of the inode numbers in its tree.
 *
 * The slot follows from the part's number, so it is the same after a restart. Forks and split
 * brains repeat numbers. The later part then takes a free slot that follows from its id.
 *
 * A slot covers one *range* of 2^42 archived inode numbers. A recovery continues in a high range,
 * for which a part claims another slot when it is needed. That follows from its first slot.
 *
 * Invariant: a slot never passes to another part while the process runs, even after its part has
 * expired. The kernel may still hold inode numbers with it.
 */
import { createHash } from 'node:crypto';
import { errnoError } from '../../observe/errors.js';
import type { PartName } from '../catalogue/part.js';

export const SLOT_BITS = 22;
/** Slot 0 is left to the view's own directories. */
const SLOTS = 2 ** SLOT_BITS - 1;
/** Beyond this, the search for a free slot gets slow. */
const TAKEN_MAX = 0.95 * SLOTS;
const FINGERPRINT_BYTES = 6;
const FREE = 0;
/** With the 42 bits of a range, they hold every safe integer. */
const RANGES = 2 ** 11;
/** Odd, and near the golden section of `RANGES`, so that neighbouring ranges end up far apart. */
const RANGE_STRIDE = 1265;

/** What a slot stands for. */
export interface SlotUse {
  /** The slot of the part's range 0. */
  partSlot: number;
  range: number;
}

/** From a part's slot to that of a range. It stays a million away from the slots of other parts. */
const distanceOf = (range: number): number =>
  2 ** (SLOT_BITS - 2) + (range * RANGE_STRIDE % RANGES) * (2 ** (SLOT_BITS - 1) / RANGES);

const fingerprintOf = (id: string): number =>
  createHash('sha256').update(id).digest().readUIntBE(0, FINGERPRINT_BYTES) + 1;

export class Slots {
  /** The fingerprint of each slot's part. Only the pages that are in use take memory. */
  private readonly owners = new Float64Array(SLOTS);
  private taken = 0;
  /** By slot, for the ranges above 0. */
  private readonly uses = new Map<number, SlotUse>();

  /** From 1 to 2^22 - 1. @throws EIO */
  claim({ id, number }: Pick<PartName, 'id' | 'number'>): number {
    const { owners } = this;
    const fingerprint = fingerprintOf(id);

    let index = number % SLOTS;
    for (let probe = 0; owners[index] !== FREE && owners[index] !== fingerprint; probe++) {
      // The stride is a power of two and so reaches every slot. It leaves runs of taken ones.
      index = (fingerprint + probe * 2 ** (SLOT_BITS - 5)) % SLOTS;
    }

    if (owners[index] === FREE) {
      if (this.taken >= TAKEN_MAX) {
        throw errnoError('EIO', 'the view has run out of inode numbers; mount it again');
      }
      owners[index] = fingerprint;
      this.taken++;
    }
    return index + 1;
  }

  /** @param id of the part @throws EIO */
  claimRange(id: string, use: SlotUse): number {
    const { partSlot, range } = use;
    if (range === 0) return partSlot;

    const slot = this.claim({ id: `${id} ${range}`, number: partSlot - 1 + distanceOf(range) });
    this.uses.set(slot, use);
    return slot;
  }

  useOf(slot: number): SlotUse {
    return this.uses.get(slot) ?? { partSlot: slot, range: 0 };
  }

  /** What a slot can have stood for before a restart, if it is free now. Ascending by range. */
  *earlierUsesOf(slot: number): Generator<SlotUse> {
    if (this.owners[slot - 1] !== FREE) return;

    for (let range = 1; range < RANGES; range++) {
      yield { partSlot: 1 + (slot - 1 - distanceOf(range) + SLOTS) % SLOTS, range };
    }
  }
}
