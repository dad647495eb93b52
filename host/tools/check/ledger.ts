/**
 * Cross checks between items that lie far apart, in fixed memory.
 *
 * Many items that must agree are stored in different orders: an index item and its inode, a
 * directory entry and its link backref, a free extent in two indexes. Remembering one side until
 * the other is visited would need unbounded memory. Instead, one side adds the hash of each element
 * to a sum and the other side subtracts it, so the sums end at zero if everything agrees. Hashes
 * are spread over partitions. If some sums are not zero ("uneven"), the items are walked again, and
 * only the elements of those partitions are remembered and compared.
 *
 *   first walk   put() sums            -> uneven partitions, usually none
 *   second walk  put() collects those  -> `mismatches` lists the unmatched ones
 *
 * A third sum, of a hash of the hash, shows whether a partition has exactly one unmatched element.
 * The sums are then that element's hash, and no other element of the partition is remembered.
 *
 * Srch entries cancel in pairs, so their sums use XOR. The entries are the plus side, and an entry
 * counts only if it occurs an odd number of times.
 */
import { keyText, mix } from './keys.js';
import type { MemoryBudget } from './memory.js';

/** The pairs that are matched. The first of each pair is the plus side. */
const MATCHES = ['index/inode', 'orphan/inode', 'dirent/readdir', 'readdir/backref',
  'indx/xattr', 'srch/xattr', 'blkno/order'] as const;
export type Match = (typeof MATCHES)[number];

/** Bounds of the ledger's size: 336 KiB to 84 MiB. */
const [PARTITION_BITS_LEAST, PARTITION_BITS_MAX] = [12, 20];
const PARTITIONS_PER_BLOCK = 4;
/** The sums of one partition. */
const WORDS = 3;
/** The part of the memory limit that the sums may take in addition. */
const MEMORY_SHARE = 1 / 8;
/** Rough cost of one remembered element. */
const ELEMENT_BYTES = 400;
/** Limit on remembered elements: already more mismatches than is useful to report. */
const ELEMENTS_MAX = 100000;

/** One element that has no partner. */
export interface Mismatch {
  match: Match;
  /** Sign of the side that has it. */
  sign: 1 | -1;
  /** The number passed to `put`: a directory, an inode or an allocator. */
  owner: number;
  /** The bytes that were matched. */
  bytes: Uint8Array;
  /** Key of the item it came from. */
  key: string;
}

interface Element extends Mismatch {
  plus: number;
  minus: number;
}

const isParity = (m: Match): boolean => m === 'srch/xattr';
const checkWord = (a: number, b: number): number => mix(a + mix(b ^ 0x27d4eb2f));

/** The size of the ledger for a volume with so many metadata blocks in use. */
export function partitionBitsFor(blocks: number, memory: MemoryBudget): number {
  const affordable = memory.limitBytes * MEMORY_SHARE / (MATCHES.length * WORDS * 4);
  return Math.max(PARTITION_BITS_LEAST, Math.min(PARTITION_BITS_MAX,
    Math.ceil(Math.log2(1 + blocks * PARTITIONS_PER_BLOCK)), Math.floor(Math.log2(affordable))));
}

export class Ledger {
  private readonly sums: Int32Array;
  /** In the second walk: the matches that are skipped, or have no uneven partition. */
  private isEven: Set<Match> | null = null;
  private collected: Map<string, Element> | null = null;
  /** Some elements were not remembered; the mismatches that are reported are still exact. */
  truncated = false;

  /** @param partitionBits with more partitions, the second walk remembers fewer elements */
  constructor(private readonly memory: MemoryBudget,
    private readonly partitionBits = PARTITION_BITS_LEAST,
    private readonly elementsMax = ELEMENTS_MAX) {
    this.sums = new Int32Array(MATCHES.length * WORDS << partitionBits);
  }

  /**
   * Adds what one side saw: `len` bytes at `off` with a number.
   * @param keyOff where in `keyView` the key of the item lies, for messages; -1 for none
   */
  put(match: Match, sign: 1 | -1, owner: number, v: DataView, off: number, len: number,
    keyView: DataView, keyOff: number): void {
    if (this.isEven?.has(match) === true) return;
    let m = 0;
    while (MATCHES[m] !== match) m++;
    let a = (owner ^ Math.imul(m + 1, 0x9e3779b1)) | 0;
    let b = (Math.floor(owner / 0x100000000) + owner * 7 + m) | 0;
    let i = 0;
    for (; i + 4 <= len; i += 4) {
      const w = v.getInt32(off + i, true);
      a = Math.imul(a ^ w, 0x85ebca6b);
      a ^= a >>> 13;
      b = (Math.imul(((b << 15) | (b >>> 17)) ^ w, 0xc2b2ae35) + 0x3c6ef372) | 0;
    }
    for (; i < len; i++) {
      a = Math.imul(a ^ v.getUint8(off + i), 0x01000193);
      b = Math.imul(b + v.getUint8(off + i) + 1, 0x5bd1e995);
    }
    a = mix(a ^ len);
    b = mix(b ^ a);
    const at = ((m << this.partitionBits) + (a >>> (32 - this.partitionBits))) * WORDS;
    if (this.collected === null) {
      this.sum(match, sign, at, a, b);
    } else if (this.mayBeOdd(at, a, b)) {
      this.collect(match, sign, owner, v, off, len, keyView, keyOff);
    }
  }

  /** True if a second walk is needed to find out what does not match. */
  get uneven(): boolean {
    return this.sums.some((s) => s !== 0);
  }

  /**
   * Starts the second walk.
   * @param skipsSrch for a caller that does not use the mismatches of srch entries. After the loss
   *   of a srch file, there is one for each archived file.
   */
  startCollecting(skipsSrch = false): void {
    this.collected = new Map();
    const words = WORDS << this.partitionBits;
    this.isEven = new Set(MATCHES.filter((_, m) =>
      this.sums.subarray(m * words, (m + 1) * words).every((s) => s === 0)));
    if (skipsSrch) this.isEven.add('srch/xattr');
  }

  get collecting(): boolean {
    return this.collected !== null;
  }

  /** After the second walk: everything without a partner. */
  mismatches(): Mismatch[] {
    const odd: Mismatch[] = [];
    for (const e of this.collected?.values() ?? []) {
      const net = (isParity(e.match) ? e.plus % 2 : e.plus) - e.minus;
      if (net !== 0) odd.push({ ...e, sign: net > 0 ? 1 : -1 });
    }
    return odd;
  }

  private sum(match: Match, sign: 1 | -1, at: number, a: number, b: number): void {
    const s = this.sums;
    if (isParity(match)) {
      s[at] = (s[at] ?? 0) ^ a;
      s[at + 1] = (s[at + 1] ?? 0) ^ b;
      s[at + 2] = (s[at + 2] ?? 0) ^ checkWord(a, b);
    } else {
      s[at] = (s[at] ?? 0) + Math.imul(sign, a);
      s[at + 1] = (s[at + 1] ?? 0) + Math.imul(sign, b);
      s[at + 2] = (s[at + 2] ?? 0) + Math.imul(sign, checkWord(a, b));
    }
  }

  /** Whether the element with this hash may be unmatched. */
  private mayBeOdd(at: number, a: number, b: number): boolean {
    const sumA = this.sums[at] ?? 0;
    const sumB = this.sums[at + 1] ?? 0;
    const check = this.sums[at + 2] ?? 0;
    if ((sumA | sumB | check) === 0) return false;
    if (check === checkWord(sumA, sumB)) return a === sumA && b === sumB;
    if ((-check | 0) === checkWord(-sumA, -sumB)) return a === (-sumA | 0) && b === (-sumB | 0);
    return true;
  }

  private collect(match: Match, sign: 1 | -1, owner: number, v: DataView, off: number,
    len: number, keyView: DataView, keyOff: number): void {
    const all = this.collected;
    if (all === null) return;
    const bytes = new Uint8Array(v.buffer, v.byteOffset + off, len).slice();
    const id = `${match} ${owner} ${Buffer.from(bytes).toString('latin1')}`;
    let e = all.get(id);
    if (e === undefined) {
      // After the first omission, omit all new elements, so that no false mismatch is reported.
      this.truncated ||= all.size >= this.elementsMax || !this.memory.tryCharge(ELEMENT_BYTES);
      if (this.truncated) return;
      e = { match, sign, owner, bytes, key: keyOff < 0 ? '' : keyText(keyView, keyOff),
        plus: 0, minus: 0 };
      all.set(id, e);
    }
    if (sign > 0) e.plus++;
    else e.minus++;
  }
}
