/**
 * The listing of a target's containers, for comparing it with the ledgers. It keeps a hash of each
 * key and size, which takes 8 bytes per object.
 */
import { hash } from 'node:crypto';
import type { Copy } from '../state/ledger.js';
import { storedOf } from '../state/ledger.js';
import type { ObjectEntry } from '../targets/target.js';

function hashOf({ key, size }: ObjectEntry): bigint {
  return hash('sha256', `${key} ${size}`, 'buffer').readBigUInt64LE();
}

export class Inventory {
  private hashes = new BigUint64Array(64);
  private count = 0;
  private isSorted = true;

  add(entry: ObjectEntry): void {
    if (this.count === this.hashes.length) {
      const grown = new BigUint64Array(2 * this.count);
      grown.set(this.hashes);
      this.hashes = grown;
    }
    this.hashes[this.count++] = hashOf(entry);
    this.isSorted = false;
  }

  /** Whether the copy's object was listed with its size. */
  has(copy: Copy): boolean {
    if (!this.isSorted) this.hashes.subarray(0, this.count).sort();
    this.isSorted = true;
    const wanted = hashOf({ key: copy.key, size: storedOf(copy).size });
    for (let [low, high] = [0, this.count]; low < high;) {
      const middle = (low + high) >>> 1;
      const found = this.hashes[middle] as bigint;
      if (found === wanted) return true;
      if (found < wanted) low = middle + 1;
      else high = middle;
    }
    return false;
  }
}
