/**
 * Marks the targets that leave the policy, so that an old kit or policy file cannot take one of
 * them for the current archive. The mark is a last owner record. If the target returns to the
 * policy, the owner's next record replaces it.
 *
 * Invariants
 *   - only a volume that is the recorded owner writes a mark: its first record would take the
 *     archive from another volume
 *   - nothing is deleted, and a target that fails does not prevent the change of the policy
 */
import { asScoutfsError } from '../../observe/errors.js';
import { isNotOwner } from '../catalogue/catalogue.js';
import type { OwnerRecord } from '../catalogue/owner_record.js';
import { NO_PROCESS, currentRecords, listOwnerRecords, ownerRecords }
  from '../catalogue/owner_record.js';
import type { PartStore } from '../catalogue/part_store.js';
import type { PolicyStamp } from '../policy/revision.js';
import type { Tenure } from '../state/tenure.js';
import { Context } from '../store/context.js';
import type { Target } from '../targets/target.js';
import { recordOwner, replaceRecord } from './owner_renewal.js';

interface Owned {
  store: PartStore;
  tenure: Tenure;
}

/** @returns null unless the volume is the owner, and the targets know that */
async function listAsRecordedOwner(ctx: Context): Promise<Owned | null> {
  const owned = await ctx.catalogue.checkOwner().catch((e: unknown) => {
    if (!isNotOwner(e)) throw e;
    return null;
  });
  if (owned === null) return null;

  const [newest] = ownerRecords(owned.store);
  const isRecorded = newest?.epoch === owned.tenure.epoch && newest.volume === owned.tenure.volume;
  return isRecorded || owned.tenure.after === undefined ? owned : null;
}

/** It repeats the owner's lease, which it would otherwise end for a reader of all targets. */
function lastRecord(ctx: Context, { store, tenure }: Owned, stamp: PolicyStamp): OwnerRecord {
  const records = ownerRecords(store);
  const { volume, epoch, inheritedMs } = tenure;
  const own = records.find((record) => record.volume === volume && record.epoch === epoch) ??
    { agentMin: 1, keepMs: ctx.policy.keepMs, timeMs: ctx.now(), leaseMs: 0, process: NO_PROCESS };
  const serial = records.reduce((max, record) => Math.max(max, record.serial), 0) + 1;
  return { ...own, ...stamp, volume, epoch, inheritedMs, serial, isRetired: true };
}

/** @returns those of the targets that have the mark */
async function mark(ctx: Context, owned: Owned, names: readonly string[], stamp: PolicyStamp):
Promise<Target[]> {
  const current = currentRecords(owned.store);
  const record = lastRecord(ctx, owned, stamp);
  const marked: Target[] = [];
  for (const target of owned.store.reachable.filter(({ name }) => names.includes(name))) {
    const isMarked = current.some((each) => each.target === target && each.isRetired);
    const error = isMarked ? null : await replaceRecord(ctx, target, record, [], false);
    if (error === null) marked.push(target);
    else ctx.log.warn(error);
  }
  return marked;
}

/** The old and the new location of a moved target can be the same storage. */
async function recordNewPolicy({ effects, log }: Context): Promise<void> {
  try {
    await using ctx = await Context.open(effects);
    await recordOwner(ctx, 'leave');
  } catch (e) {
    const { message } = asScoutfsError(e);
    log.warn(`cannot update the owner records: ${message}; the agent tries again`);
  }
}

/**
 * @param names the targets of `ctx` whose locations the next policy lacks
 * @param stamp of the next policy
 * @param storePolicy runs after the marking, so that a crash leaves no target without its mark
 */
export async function retireTargets(ctx: Context, names: readonly string[], stamp: PolicyStamp,
  storePolicy: () => Promise<void>): Promise<void> {
  const owned = names.length === 0 ? null : await listAsRecordedOwner(ctx);
  let marked = owned === null ? [] : await mark(ctx, owned, names, stamp);
  await storePolicy();

  if (owned !== null && marked.length > 0) {
    // An agent with the old policy may have renewed its lease meanwhile.
    const store = await listOwnerRecords(marked, ctx.archive.id);
    marked = await mark(ctx, { ...owned, store }, names, stamp);
    await recordNewPolicy(ctx);
  }

  for (const name of names.filter((each) => !marked.some((target) => target.name === each))) {
    ctx.log.warn(`the old location of target ${name} was not marked as retired, so an older `
      + 'recovery kit could recover outdated files from it: replace all copies of the kit');
  }
}
