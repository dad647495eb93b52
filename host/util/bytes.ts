/**
 * Byte views and the constants of 64-bit arithmetic.
 */

export function viewOf(block: Uint8Array): DataView {
  return new DataView(block.buffer, block.byteOffset, block.length);
}

/** The factor of the upper half of a 64-bit number. */
export const TWO32 = 0x100000000;
export const U64_MAX = (1n << 64n) - 1n;
