/**
 * Seconds since 1970, exact over the full 64-bit range.
 *
 * Timestamps can come from archives and faulty clocks, and the format stores any value. Like a
 * BytePos, a Seconds is a number where that is exact and a bigint beyond 2^53. Every time therefore
 * has one canonical form, and ordinary times never allocate. Layout: le64, signed.
 */
import { TWO32 } from '../util/bytes.js';

/** A number from -(2^53 - 1) to 2^53 - 1, a bigint beyond. */
export type Seconds = number | bigint;

export function getSeconds(v: DataView, o: number): Seconds {
  const n = v.getInt32(o + 4, true) * TWO32 + v.getUint32(o, true);
  return Number.isSafeInteger(n) ? n : v.getBigInt64(o, true);
}

export function setSeconds(v: DataView, o: number, s: Seconds): void {
  if (typeof s === 'bigint') {
    v.setBigInt64(o, s, true);
  } else {
    v.setUint32(o, s >>> 0, true);
    v.setInt32(o + 4, Math.floor(s / TWO32), true);
  }
}
