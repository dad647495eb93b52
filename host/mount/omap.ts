/**
 * This mount's open inode map: the inodes that it has in use, in groups of 1024.
 *
 * A bit is set when an inode enters the cache and cleared when it leaves, both under the inode's
 * cluster lock, so a mount that holds the lock for writing and queries the others sees every user.
 * Source: recovery.md 5, 6; vectors `omap_client_traces`.
 */
import type { OpenInoMap, OpenInoMapArgs } from '../core/format.js';
import { OPEN_INO_MAP_BITS, OPEN_INO_MAP_LE64S } from '../core/constants.js';
import { assert } from '../observe/errors.js';

const WORD_BITS = 64;
const HALF_BITS = 32;
/** Faster than a floating-point remainder, and as exact: `&` keeps the low 32 bits of any ino. */
const BIT_MASK = OPEN_INO_MAP_BITS - 1;

/** A group's bits as plain numbers, because every request tests or changes them. */
export class InoBits {
  /** Halves of the words in a message, the lower one first. */
  private readonly halves = new Uint32Array(OPEN_INO_MAP_BITS / HALF_BITS);

  static of(words: readonly bigint[]): InoBits {
    const bits = new InoBits();
    words.forEach((word, i) => {
      bits.halves[2 * i] = Number(BigInt.asUintN(HALF_BITS, word));
      bits.halves[2 * i + 1] = Number(word >> BigInt(HALF_BITS));
    });
    return bits;
  }

  has(ino: number): boolean {
    const bit = ino & BIT_MASK;
    return (((this.halves[bit >>> 5] ?? 0) >>> (bit & 31)) & 1) === 1;
  }

  flip(ino: number): void {
    const bit = ino & BIT_MASK;
    this.halves[bit >>> 5] = (this.halves[bit >>> 5] ?? 0) ^ (1 << (bit & 31));
  }

  words(): bigint[] {
    return Array.from({ length: OPEN_INO_MAP_LE64S }, (_, i) =>
      BigInt(this.halves[2 * i] ?? 0) + (BigInt(this.halves[2 * i + 1] ?? 0) << BigInt(HALF_BITS)));
  }
}

interface Group {
  readonly bits: InoBits;
  count: number;
}

/** Group number of an inode. */
export function omapGroup(ino: number): number {
  return Math.floor(ino / OPEN_INO_MAP_BITS);
}

/** Is the inode's bit set in a group's bits? */
export function omapTest(bits: readonly bigint[], ino: number): boolean {
  const bit = ino % OPEN_INO_MAP_BITS;
  return (((bits[Math.floor(bit / WORD_BITS)] ?? 0n) >> BigInt(bit % WORD_BITS)) & 1n) === 1n;
}

export class OmapClient {
  private readonly groups = new Map<number, Group>();
  /**
   * The most recently emptied group, reused because with few files groups come and go constantly.
   */
  private spare: Group | null = null;

  /** The inodes in use here. */
  save(): number[] {
    const inos: number[] = [];
    for (const [group, { bits }] of this.groups) {
      const first = group * OPEN_INO_MAP_BITS;
      for (let ino = first; ino < first + OPEN_INO_MAP_BITS; ino++) {
        if (bits.has(ino)) inos.push(ino);
      }
    }
    return inos;
  }

  /** The inode is in use here from now on. It must not be already. */
  set(ino: number): void {
    const group = omapGroup(ino);
    let g = this.groups.get(group);
    if (g === undefined) {
      g = this.spare ?? { bits: new InoBits(), count: 0 };
      this.spare = null;
      this.groups.set(group, g);
    }
    assert(!g.bits.has(ino), 'an inode enters the cache once');
    g.bits.flip(ino);
    g.count += 1;
  }

  /** The inode is no longer in use here. */
  clear(ino: number): void {
    const g = this.groups.get(omapGroup(ino));
    assert(g !== undefined && g.bits.has(ino), 'an inode that leaves the cache is there');
    g.bits.flip(ino);
    g.count -= 1;
    if (g.count > 0) return;
    this.groups.delete(omapGroup(ino));
    this.spare = g;
  }

  /** In use here? */
  test(ino: number): boolean {
    const g = this.groups.get(omapGroup(ino));
    return g !== undefined && g.bits.has(ino);
  }

  /** Responds to the server's request immediately, whatever locks are held. */
  reply(args: OpenInoMapArgs): OpenInoMap {
    return { args, bits: (this.groups.get(args.groupNr)?.bits ?? new InoBits()).words() };
  }
}
