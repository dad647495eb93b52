/**
 * Finds the offline files without a record whose data another archive may have. A volume that was
 * loaded with `--offline` catalogues its lost files in the same way, but from its first part on.
 *
 * Invariants
 *   - if the history does not show when a file went offline, another archive may have it
 *   - only an abandoned load counts. If the dump is from that volume, the file was offline in the
 *     dump, and another archive agent may have staged and released it at any time
 */
import { InoBitmap } from '../catalogue/ino_set.js';
import type { InodeLine } from '../catalogue/line.js';
import { timelineOf } from '../catalogue/part.js';
import type { ListedPart } from '../catalogue/part_store.js';
import { xattrMap } from '../catalogue/records.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import { inHistoryOrder, includes } from '../catalogue/tips.js';
import type { Recovery } from '../restore/recovery.js';
import type { Origin } from '../state/origin.js';
import { isManagerXattr } from '../state/record.js';
import { SAM_FLAGS } from '../volume/gateway.js';
import { loadIfListed } from './open_tips.js';

/** Another archive agent can have copied and released the file after the last catalogue part. */
export function hasOtherAgentsState(inode: InodeLine): boolean {
  return [...xattrMap(inode).keys()].some((name) =>
    name.startsWith('scoutfs.hide.') && name !== SAM_FLAGS && !isManagerXattr(name));
}

async function unrecordedIn(snapshot: Snapshot | null): Promise<InoBitmap> {
  const inos = new InoBitmap();
  for await (const { inode } of snapshot?.placed() ?? []) if (inode.unrecorded) inos.add(inode.ino);
  return inos;
}

/** The first and the last listed part of each timeline, up to a snapshot. */
function timelinesUpTo({ store }: Recovery, { chain }: Snapshot): [ListedPart, ListedPart][] {
  const all = inHistoryOrder(store.parts);
  const parts = all.slice(0, all.findIndex(({ id }) => id === chain.head.id) + 1);
  return [...Map.groupBy(parts, ({ id }) => timelineOf(id)).values()]
    .map((each) => [each[0], each.at(-1)] as [ListedPart, ListedPart]);
}

/** @param dump the history of the loaded dump @returns their inode numbers in the snapshot */
export async function foreignFiles(recovery: Recovery, snapshot: Snapshot, dump: Origin):
Promise<InoBitmap> {
  const unrecorded = await unrecordedIn(snapshot);
  const timelines = timelinesUpTo(recovery, snapshot);
  if (unrecorded.size === 0 || timelines.length <= 1) return unrecorded;

  const foreign = new InoBitmap();
  let lastNumber = -Infinity;
  for (const [first, last] of timelines) {
    // After a gap in the numbers, the timeline's first parts may have expired.
    const hasStart = first.number <= lastNumber + 1;
    const isAbandoned = !includes(dump, first.id);
    await using start = hasStart && isAbandoned ? await loadIfListed(recovery, first.id) : null;
    await using end = await loadIfListed(recovery, last.id);
    if (end?.isWhole !== true) return unrecorded;

    const offlineAtStart = await unrecordedIn(start);
    for await (const { inode, inode: { ino } } of end.placed()) {
      if (inode.unrecorded !== true || !unrecorded.has(ino)) continue;
      if (!offlineAtStart.has(ino) || hasOtherAgentsState(inode)) foreign.add(ino);
    }
    lastNumber = Math.max(lastNumber, last.number);
  }
  return foreign;
}
