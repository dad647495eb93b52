/**
 * Gives each part a *slot*: the upper bits of the inode numbers in its tree.
 *
 * The slot follows from the part's number, so it is the same after a restart. Forks and split
 * brains repeat numbers. The later part then takes a free slot that follows from its id.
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

const fingerprintOf = (id: string): number =>
  createHash('sha256').update(id).digest().readUIntBE(0, FINGERPRINT_BYTES) + 1;

export class Slots {
  /** The fingerprint of each slot's part. Only the pages that are in use take memory. */
  private readonly owners = new Float64Array(SLOTS);
  private taken = 0;

  /** From 1 to 2^22 - 1. @throws EOVERFLOW */
  claim({ id, number }: PartName): number {
    const { owners } = this;
    const fingerprint = fingerprintOf(id);

    let index = number % SLOTS;
    for (let probe = 0; owners[index] !== FREE && owners[index] !== fingerprint; probe++) {
      // The stride is a power of two and so reaches every slot. It leaves runs of taken ones.
      index = (fingerprint + probe * 2 ** (SLOT_BITS - 5)) % SLOTS;
    }

    if (owners[index] === FREE) {
      if (this.taken >= TAKEN_MAX) {
        throw errnoError('EOVERFLOW', 'the view has run out of inode numbers; mount it again');
      }
      owners[index] = fingerprint;
      this.taken++;
    }
    return index + 1;
  }
}
