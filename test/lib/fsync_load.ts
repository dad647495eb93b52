/**
 * Write patterns that the fsync workloads of the cluster and power-cut simulations share.
 */
const BLOCK = 4096;
/** The most file data that one record of a sync log carries. */
const LOGGED_BYTES_MAX = 256 * 1024;

/** Makes the blocks of a write differ, so that one that is replayed to the wrong place shows. */
export function numberBlocks(bytes: Uint8Array): Uint8Array {
  for (let at = BLOCK; at < bytes.length; at += BLOCK) bytes[at] = at / BLOCK;
  return bytes;
}

/**
 * Overwrites the same blocks with a small write, then with about as much as a record carries or
 * more, and sometimes with a small write again. Replaying the first must not undo the others.
 */
export async function overwrite(below: (n: number) => number,
  write: (offset: number, lenBytes: number) => Promise<unknown>, fsync: () => Promise<void>):
Promise<void> {
  const small = (): Promise<unknown> => write(below(2 * BLOCK), 1 + below(2 * BLOCK));
  await small();
  if (below(4) !== 0) await fsync();
  const lenBytes = LOGGED_BYTES_MAX + (below(4) === 0 ? (below(3) - 1) * BLOCK : 1 + below(40_000));
  const split = below(2) === 0 ? 0 : 1 + below(lenBytes - 1);
  if (split > 0) await write(0, split);
  await write(split, lenBytes - split);
  if (below(3) === 0) await small();
  await fsync();
  if (below(2) === 0) return;
  await small();
  await fsync();
}
