/**
 * Name replacement for anonymization. Replacements keep the length, stay distinct, and cannot be
 * used to verify a guess without the key.
 *
 * A long name becomes letters and digits derived from its keyed hash; collisions are negligible.
 * There are too few short names for that, so they are permuted by a Feistel network whose round
 * function is the same hash. A name of common characters maps to another such name, so that
 * listings stay readable.
 *
 * `where` is the scope: the same name has different replacements in two directories.
 */
import { hash } from 'node:crypto';

/** Names of at least this length are hashed: 62^12 is more than 2^71. */
const DRAWN_BYTES = 12;
const ROUNDS = 6;
/** Each symbol takes two bytes of a hash, so that all are about equally likely. */
const SYMBOL_BYTES = 2;
const HASH_BYTES = 32;
const HEADER_BYTES = 12;

const LETTERS = Buffer.from('0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz');
const COMMON = Buffer.concat([LETTERS, Buffer.from('._-')]);
/** All bytes that a name may contain. */
const ANY = Buffer.from(Array.from({ length: 256 }, (_, b) => b).filter((b) =>
  b !== 0 && b !== '/'.charCodeAt(0)));

function indexOf(alphabet: Uint8Array): Int16Array {
  const index = new Int16Array(256).fill(-1);
  alphabet.forEach((b, i) => { index[b] = i; });
  return index;
}

const COMMON_INDEX = indexOf(COMMON);
const ANY_INDEX = indexOf(ANY);
const DOT = '.'.charCodeAt(0);

function isCommon(name: Uint8Array): boolean {
  return name.every((b) => COMMON_INDEX[b] !== -1);
}

/** `.` and `..` */
function isReserved(name: Uint8Array): boolean {
  return name.length <= 2 && name.every((b) => b === DOT);
}

export class Renamer {
  /** @param key 32 random bytes that are discarded afterwards */
  constructor(private readonly key: Uint8Array) {}

  /** The replacement of a name of at least one byte. */
  rename(where: number, name: Uint8Array): Uint8Array {
    if (name.length >= DRAWN_BYTES) return this.drawn(where, name);
    const common = isCommon(name);
    let next = name;
    // Cycle walking: a permutation returns to its start, so this finds a name of the same kind.
    do {
      next = common ? this.exchange(where, next, COMMON, COMMON_INDEX)
        : this.exchange(where, next, ANY, ANY_INDEX);
    } while (isReserved(next) || isCommon(next) !== common);
    return next;
  }

  private drawn(where: number, name: Uint8Array): Uint8Array {
    const out = new Uint8Array(name.length);
    let bytes: Uint8Array = out;
    for (let i = 0; i < out.length; i++) {
      const at = (i * SYMBOL_BYTES) % HASH_BYTES;
      if (at === 0) bytes = this.hash(where, i, name);
      out[i] = LETTERS[word(bytes, at) % LETTERS.length] ?? 0;
    }
    return out;
  }

  private exchange(where: number, name: Uint8Array, alphabet: Uint8Array, index: Int16Array):
  Uint8Array {
    const symbols = name.map((b) => index[b] ?? 0);
    const half = symbols.length >>> 1;
    const [left, right] = [symbols.subarray(0, half), symbols.subarray(half)];
    for (let round = 0; round < ROUNDS; round++) {
      const [to, from] = round % 2 === 0 ? [right, left] : [left, right];
      const bytes = this.hash(where, round * DRAWN_BYTES + name.length, from);
      to.forEach((s, i) => { to[i] = (s + word(bytes, i * SYMBOL_BYTES)) % alphabet.length; });
    }
    return symbols.map((s) => alphabet[s] ?? 0);
  }

  private hash(where: number, nr: number, bytes: Uint8Array): Uint8Array {
    const input = Buffer.alloc(this.key.length + HEADER_BYTES + bytes.length);
    input.set(this.key);
    input.writeDoubleLE(where, this.key.length);
    input.writeUInt32LE(nr, this.key.length + 8);
    input.set(bytes, this.key.length + HEADER_BYTES);
    return hash('sha256', input, 'buffer');
  }
}

function word(bytes: Uint8Array, at: number): number {
  return (bytes[at] ?? 0) + (bytes[at + 1] ?? 0) * 256;
}
