/**
 * Where the history of a volume left that of its archive: when its dump was taken, or when another
 * volume began to write the catalogue.
 *
 *   state: arc.adopted   the fork and the adopted `part`, for a later roll-forward
 *
 * Invariant: a rebuild assigns new inode and sequence numbers, so none are compared across one.
 */
import { LOAD_GAP } from '../../core/load_gap.js';
import { countOf, textOf, u64Of } from '../../observe/archive/stored.js';
import type { PartStore } from '../catalogue/part_store.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import type { Context } from '../store/context.js';
import type { Branch } from './branches.js';
import { hasSameOrigin, isOwnHistory } from './succession.js';

const ADOPTED = 'adopted';

export interface Fork {
  /** The volume's catalogue had the changes up to here. */
  coveredSeq: bigint;
  /** The time of that catalogue's last part. */
  coveredMs: number;
  /** Later changes were made in this volume only. */
  lastSharedSeq: bigint;
  /** A dump was loaded since the volume's last part. */
  isLoaded: boolean;
  /** A rebuild lies between the volume and the writer of the adopted catalogue. */
  isRenumbered: boolean;
  /** That rebuild may have preceded the end of this volume's first base, and so lack its files. */
  isUnscanned: boolean;
}

export type AdoptedFork = Fork & { part: string };

/** Whether an inode of the volume that the catalogue lacks was deleted, unless it is newer. */
export function provesDeletions({ chain, invalidLines }: Snapshot, fork: Fork): boolean {
  return chain.complete && chain.gaps.length === 0 && invalidLines === 0 && !fork.isUnscanned;
}

/**
 * `isRolledBack`: the metadata is an earlier state of the volume, so its blocks may be reused.
 * @param snapshot null if the volume owns the archive
 */
export async function findFork(ctx: Context, store: PartStore, snapshot: Snapshot | null):
Promise<{ fork: Fork; isRolledBack: boolean }> {
  const { partMs } = await ctx.catalogue.status();
  const { seq: coveredSeq, unscannedSeq } = await ctx.catalogue.coverage();
  const seq = await ctx.state.settle(ctx.clock);
  const limit = coveredSeq + BigInt(LOAD_GAP / 2);
  const isLoaded = seq > limit;
  // A volume that was rebuilt or has lost its state has no coverage, and its blocks are its own.
  const isBehind = snapshot !== null && coveredSeq > 0n;
  const isFormerOwner = isBehind && !await isOwnHistory(ctx.volume, store, snapshot);
  const isRenumbered = snapshot !== null && !await hasSameOrigin(ctx.volume, snapshot);
  return { isRolledBack: isLoaded || (isBehind && !isFormerOwner), fork: {
    coveredSeq, coveredMs: partMs ?? 0, isLoaded, isRenumbered,
    lastSharedSeq: isLoaded ? limit : isFormerOwner ? coveredSeq : seq,
    isUnscanned: isRenumbered && (unscannedSeq > 0n || (isLoaded && partMs === null)),
  } };
}

/**
 * For listing a diverged history. Both volumes have assigned the same inode and sequence numbers
 * since, and a file that the other one lacks need not have been deleted.
 */
export function forkOfBranch({ sharedMs }: Branch): Fork {
  return { coveredSeq: 0n, coveredMs: sharedMs, lastSharedSeq: 0n, isLoaded: false,
    isRenumbered: true, isUnscanned: true };
}

export async function readAdopted({ state }: Context): Promise<AdoptedFork | null> {
  const f = await state.get(ADOPTED);
  return f && { part: textOf(f['part'], ADOPTED), coveredSeq: u64Of(f['coveredSeq'], ADOPTED),
    coveredMs: countOf(f['coveredMs'], ADOPTED), lastSharedSeq: u64Of(f['lastSharedSeq'], ADOPTED),
    isLoaded: f['isLoaded'] === true, isRenumbered: f['isRenumbered'] === true,
    isUnscanned: f['isUnscanned'] === true };
}

export async function writeAdopted({ state }: Context, fork: AdoptedFork | null): Promise<void> {
  await (fork === null ? state.remove(ADOPTED) : state.set(ADOPTED, { ...fork }));
}
