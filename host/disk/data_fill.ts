/**
 * The amounts that follow from the option `server_data_fill_target`, on which the leader and the
 * mounts must agree. Source: alloc.md 7, trans.md 3.
 */

/** The range and the default of the option, in 4 KiB blocks. */
export const DATA_FILL_BLOCKS = { min: 262144, max: 67108864, def: 1048576 } as const;

/** The leader refills a mount that has fewer blocks, and sets LOW if it cannot. */
export function refillBelowBlocks(targetBlocks: number): number {
  return Math.floor(targetBlocks / 4);
}

/** Upstream's module commits to get more if it has fewer blocks, and LOW is not set. */
export function commitBelowBlocks(targetBlocks: number): number {
  return Math.floor(targetBlocks / 16);
}
