/**
 * Reads the volume's side of a comparison with a source.
 *
 * Invariant: the error of one inode rejects only its own promise.
 */
import type { Context } from '../../store/context.js';
import type { FileView } from '../../store/inspect.js';
import { VIEW_PARTS, inspectRow } from '../../store/inspect.js';
import type { Read } from '../../volume/row_pages.js';
import { readRows } from '../../volume/row_pages.js';
import type { PosixStat } from '../../volume/volume.js';

const PARTS = { ...VIEW_PARTS, filesOnly: false, target: true };

export interface Counterpart {
  posix: PosixStat;
  /** Of a symlink. */
  target: Buffer | null;
  /** Of a user's regular file. */
  view: FileView | null;
}

/** @returns null if the inode does not exist */
export type ReadInode = (ino: bigint) => Promise<Counterpart | null>;

export async function readInodes(ctx: Context, inos: readonly bigint[]): Promise<ReadInode> {
  const reads = new Map<bigint, Read>();
  for await (const read of readRows(ctx, inos, PARTS)) reads.set(read.ino, read);

  return (ino) => Promise.resolve(reads.get(ino) as Read).then(({ row }) =>
    row && { posix: row.posix, target: row.target, view: inspectRow(ctx, row) });
}
