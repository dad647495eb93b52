/**
 * Finds the files that need a container. Deleting a file removes its references, so a search for
 * the reference decides it and no list of deletions is needed.
 *
 * A search sees committed changes only. Before acting on an empty result, the caller reads the
 * ledger and then calls `State.settle`.
 */
import type { Segment } from '../record.js';
import { TOTALS_ID, readRecords, referenceName } from '../record.js';
import { mapAhead } from '../tasks.js';
import type { Volume } from '../volume.js';

const PARALLEL = 8;

export interface Members {
  files: { ino: bigint; segment: Segment; isOffline: boolean }[];
  /** Some inode with a reference could not be opened, so `files` may be incomplete. */
  isUncertain: boolean;
}

/** @throws when a record cannot be read: the container may then still be needed */
export async function membersOf(volume: Volume, id: bigint): Promise<Members> {
  const members: Members = { files: [], isUncertain: false };
  const found = mapAhead(volume.search(referenceName(id)), PARALLEL, async (ino) => {
    await using file = await volume.open(ino);
    if (file === null) return null;
    if (file.posix.type !== 'file') return [];
    const isOffline = (await file.stat()).offlineBlocks > 0;
    return (await readRecords(file)).flatMap((record) => record.segments)
      .filter((segment) => segment.container === id)
      .map((segment) => ({ ino, segment, isOffline }));
  });
  for await (const files of found) {
    if (files === null) members.isUncertain = true;
    else members.files.push(...files);
  }
  return members;
}

export function isNeeded(members: Members): boolean {
  return members.isUncertain || members.files.length > 0;
}

/** The bytes that files refer to, by container. Up to 10 s old, so only a hint. */
export async function liveTotals(volume: Volume):
Promise<Map<bigint, { bytes: number; files: number }>> {
  const totals = new Map<bigint, { bytes: number; files: number }>();
  for await (const { id, total, count } of volume.totals(TOTALS_ID)) {
    if (count > 0) totals.set(id, { bytes: total, files: count });
  }
  return totals;
}
