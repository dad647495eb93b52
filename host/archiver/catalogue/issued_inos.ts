/**
 * Keeps a recovered volume from issuing the inode numbers of the state that was lost. An NFS file
 * handle is only that number, so a client would read and write another file through its old handle.
 *
 * Invariants
 *   - the numbers are skipped before the recovery creates a file
 *   - a repetition skips nothing more, unless the archive or the caller knows later numbers
 */
import { INO_MARGIN, nextInoAfterLoss } from '../../core/load_gap.js';
import type { Clock, WallTime } from '../../env/clock.js';
import { ownerRecords } from './owner_record.js';
import type { PartStore } from './part_store.js';
import type { Snapshot } from './snapshot.js';
import type { Volume } from '../volume/volume.js';

const REUSE_TEXT = 'this mount or its leader cannot skip inode numbers, so an old NFS file handle '
  + 'can open another file: give each export of this volume a new fsid';

export interface SkipDeps {
  volume: Volume;
  clock: Pick<Clock, 'now'>;
  loss(line: string): void;
}

/** No higher inode number is known to have been issued at that time. */
interface Issued {
  ino: number;
  timeMs: number;
}

/** A catalogue omits deleted inodes, but it is all that earlier releases have recorded. */
export function issuedIn({ highestIno, chain }: Snapshot): Issued {
  return { ino: highestIno, timeMs: chain.head.timeMs };
}

function issuedOf(store: PartStore, other: Issued | null): Issued | null {
  const known = ownerRecords(store).flatMap(({ nextIno, timeMs }) =>
    (nextIno === undefined ? [] : { ino: nextIno, timeMs }));
  if (other !== null) known.push(other);
  if (known.length === 0) return null;

  return known.reduce((a, b) =>
    ({ ino: Math.max(a.ino, b.ino), timeMs: Math.max(a.timeMs, b.timeMs) }));
}

/** For a volume that lacks all since those records. @param other as for `skipIssuedInos` */
export function firstUnissuedIno(store: PartStore, other: Issued, now: WallTime): number {
  const { ino, timeMs } = issuedOf(store, other) ?? other;
  return nextInoAfterLoss(ino, now, now.sec * 1000 - timeMs);
}

/**
 * @param other what the caller knows besides the owner records
 * @param isBehind false if the volume has all that was archived. It can then lack only the last
 *   minutes, however long ago they were.
 */
export async function skipIssuedInos(d: SkipDeps, store: PartStore, other: Issued | null,
  isBehind: boolean): Promise<void> {
  const { volume } = d;
  const issued = issuedOf(store, other);
  if (issued === null || volume.skipInos === undefined) return;

  const now = d.clock.now();
  const least = issued.ino + INO_MARGIN;

  // Another mount may have skipped them, while this one still has earlier numbers in its pools.
  const hasSkipped = (await volume.nextIno?.() ?? 0) >= least;
  const first =
    isBehind ? firstUnissuedIno(store, issued, now) : nextInoAfterLoss(issued.ino, now, 0);
  if (!await volume.skipInos(hasSkipped ? least : first)) d.loss(REUSE_TEXT);
}
