/**
 * 64-bit counts as JavaScript numbers.
 *
 * The format stores counts in 64 bits; we compute with doubles, which are exact
 * up to 2^53 - 1. The check is made once, where a value enters.
 *
 * Externally chosen values (data versions and project ids come from archives) use all 64 bits. Like
 * a BytePos, a U64 is a number where that is exact and a bigint beyond.
 */
import { ScoutfsError } from '../observe/errors.js';
import { TWO32 } from '../util/bytes.js';

/** Reads an le64 count. @throws ScoutfsError U64_RANGE (EIO) above 2^53 - 1 */
export function u64(v: DataView, o: number): number {
  const n = v.getUint32(o, true) + v.getUint32(o + 4, true) * TWO32;
  if (n > Number.MAX_SAFE_INTEGER) {
    throw new ScoutfsError('U64_RANGE', 'EIO', {
      message: `64-bit field at offset ${o} is ${n}, more than 2^53 - 1`,
    });
  }
  return n;
}

/** Stores a count as le64. @throws ScoutfsError U64_RANGE unless it is a safe integer >= 0 */
export function setU64(v: DataView, o: number, n: number): void {
  if (!Number.isSafeInteger(n) || n < 0) {
    throw new ScoutfsError('U64_RANGE', 'EIO', { message: `${n} is not an exact 64-bit count` });
  }
  v.setUint32(o, n >>> 0, true);
  v.setUint32(o + 4, Math.floor(n / TWO32), true);
}

/** A number up to 2^53 - 1, a bigint beyond. */
export type U64 = number | bigint;

/** Converts a bigint to the canonical form. */
export function toU64(n: bigint): U64 {
  return n > Number.MAX_SAFE_INTEGER ? n : Number(n);
}

/** Adds one; the maximum wraps to 0. */
export function nextU64(n: U64): U64 {
  return typeof n === 'number' && n < Number.MAX_SAFE_INTEGER ? n + 1
    : toU64(BigInt.asUintN(64, BigInt(n) + 1n));
}

export function anyU64(v: DataView, o: number): U64 {
  const n = v.getUint32(o, true) + v.getUint32(o + 4, true) * TWO32;
  return n > Number.MAX_SAFE_INTEGER ? v.getBigUint64(o, true) : n;
}

export function setAnyU64(v: DataView, o: number, n: U64): void {
  if (typeof n === 'bigint') v.setBigUint64(o, n, true);
  else setU64(v, o, n);
}
