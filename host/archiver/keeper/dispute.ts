/**
 * A block-level copy without the `--copy` mark, as in a cloned virtual machine, has the identity of
 * its original. The first of the two to write a catalogue part continues the archive, and would
 * expire copies that the other still needs. Neither can tell which is the original, so the
 * displaced one disputes the tenure, and the other becomes an interim owner
 * (`catalogue/ownership.ts`).
 *
 * Invariants
 *   - a dispute repeats a target's record with the serial number 0, so it never is the newest one
 *   - it is written again until the other volume has begun a new epoch, because an agent of an
 *     earlier release deletes it unread
 */
import { DISPUTED, currentRecords, disputesOf, listOwnerRecords }
  from '../catalogue/owner_record.js';
import type { OwnerRecord } from '../catalogue/owner_record.js';
import { isDisplaced } from '../catalogue/ownership.js';
import type { PartStore, Replica } from '../catalogue/part_store.js';
import { StateFiles } from '../catalogue/state.js';
import type { Tenure } from '../state/tenure.js';
import { readTenure } from '../state/tenure.js';
import type { Context } from '../store/context.js';
import { replaceRecord } from './owner_renewal.js';

/** The current records of a tenure, on the targets that have no dispute of it. */
function undisputed(store: PartStore, tenure: Tenure): (OwnerRecord & Replica)[] {
  const disputed = disputesOf(store, tenure).map(({ target }) => target);
  return currentRecords(store).filter(({ volume, epoch, target }) =>
    volume === tenure.volume && epoch === tenure.epoch && !disputed.includes(target));
}

/** For a volume that was refused as the owner. It writes nothing unless that one is displaced. */
export async function disputeOwnership(ctx: Context): Promise<void> {
  const tenure = await readTenure(ctx.volume);
  if (tenure === null) return;

  // This saves a listing of all parts.
  const owners = await listOwnerRecords(ctx.targets.all.map(({ io }) => io), ctx.archive.id);
  if (undisputed(owners, tenure).length === 0) return;

  const store = await ctx.catalogue.list();
  await using files = await StateFiles.open(ctx.volume);
  if (!await isDisplaced(ctx.effects, files, store)) return;

  for (const record of undisputed(store, tenure)) {
    const dispute = { ...record, serial: 0, leaseMs: 0, process: DISPUTED };
    const error = await replaceRecord(ctx, record.target, dispute, [], false);
    if (error !== null) ctx.log.warn(`cannot stop the other volume's deletions: ${error}`);
  }
}
