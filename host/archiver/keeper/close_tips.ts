/**
 * Closes open tips (`catalogue/tips.ts`). If no target accepts writes, a recovery stores the tips
 * that it has applied and cannot close yet, and the agent closes them later.
 *
 * Invariants
 *   - a tip is closed only if the tree has all its data, or an administrator has discarded it
 *   - the files that were restored online have copies of their own before their tip is closed
 *   - a usable catalogue has the tree's files before a header says that it includes their tip
 */
import { errnoError } from '../../observe/errors.js';
import { hasMoreThan } from '../../util/async.js';
import { Tips, mergeFrom } from '../catalogue/tips.js';
import { copyNow } from '../copy/copy_now.js';
import { nullIfCode } from '../expected_errors.js';
import type { Recovery } from '../restore/recovery.js';
import { STATE } from '../state/keys.js';
import { readAppliedTips, writeAppliedTips } from '../state/pending_recovery.js';
import { readTenure, writeTenure } from '../state/tenure.js';
import type { Context } from '../store/context.js';
import { describeFile } from '../store/inspect.js';
import { STATE_DIR } from '../volume/state_paths.js';
import { recordOwner } from './owner_renewal.js';
import { restoredWithoutCopy, withoutCopy } from './restored_files.js';

/** Writes all changes of the tree to the catalogue. @throws if no target accepts a part */
export async function publish(ctx: Context): Promise<void> {
  await recordOwner(ctx, 'leave');
  await ctx.state.settle(ctx.clock);
  await ctx.catalogue.write({ drain: true });
  await ctx.catalogue.writeDeferred(() => { ctx.stop.check(); });
}

/** The next part records it. After a takeover, the last one lets inherited data expire. */
export async function closeTips(ctx: Context, { tips }: Pick<Recovery, 'tips'>,
  ids: readonly string[]): Promise<void> {
  const { volume } = ctx;
  // The targets are read first, because another process can change the tenure in that time.
  for (const id of ids) await tips.originOf(id);

  const tenure = await readTenure(volume);
  if (tenure?.timeline === undefined || ids.length === 0) return;

  let { origin } = tenure.timeline;
  for (const id of ids) {
    const from = mergeFrom(origin, await tips.originAt(id));
    // Each of the others is closed on its own evidence.
    origin = { from, open: origin.open.filter((each) => each !== id) };
  }

  // No part is written without a changed inode. One change is durable together with the tenure,
  // and the other comes after any part that an agent writes meanwhile.
  await using directory = await volume.openPath(STATE_DIR);
  await directory?.touch();

  const mayDelete = origin.open.length === 0 && tenure.isTakenOver === true;
  if (mayDelete) await ctx.state.remove(STATE.swept);
  await writeTenure(volume, { ...tenure, timeline: { ...tenure.timeline, origin },
    ...mayDelete && { inheritedMs: 0, isTakenOver: false } });
  await directory?.touch();
}

async function closeOrStore(ctx: Context, recovery: Recovery, tips: readonly string[],
  seq: bigint): Promise<void> {
  const earlierSeq = (await readAppliedTips(ctx.volume))?.firstSeq ?? seq;
  const firstSeq = earlierSeq < seq ? earlierSeq : seq;
  const range = { firstSeq, lastSeq: await ctx.state.settle(ctx.clock) };

  const needsCopies = await hasMoreThan(restoredWithoutCopy(ctx, range), 0);
  const hasChain = (await ctx.catalogue.state()).head !== null;
  if (needsCopies || hasChain) await writeAppliedTips(ctx.volume, { tips, ...range });
  else await closeTips(ctx, recovery, tips);
}

/** @param seq files can have been restored online from here on */
export async function deferPublication(ctx: Context, recovery: Recovery, tips: readonly string[],
  seq: bigint): Promise<void> {
  if (tips.length > 0) await closeOrStore(ctx, recovery, tips, seq);

  // The attempt enters a part in the volume, so that a later roll-forward deletes nothing.
  await publish(ctx).catch(nullIfCode('CATALOGUE_NOT_WRITTEN'));
}

/** For the agent. @throws NOT_OWNER; EAGAIN while the targets do not accept the writes */
export async function closeAppliedTips(ctx: Context): Promise<void> {
  const applied = await readAppliedTips(ctx.volume);
  if (applied === null) return;
  await ctx.checkOwner();

  for await (const inos of restoredWithoutCopy(ctx, applied)) {
    await copyNow(ctx, inos);
    const [uncopied] = await withoutCopy(ctx, inos, applied.lastSeq);
    if (uncopied === undefined) continue;

    throw errnoError('EAGAIN', `nothing expires until ${await describeFile(ctx.volume, uncopied)
    }, which a recovery has restored, has a copy: see 'scoutfs archive status'`);
  }

  await publish(ctx);
  const tips = new Tips(await ctx.catalogue.list(), (message) => { ctx.log.warn(message); });
  await closeTips(ctx, { tips }, applied.tips);
  await publish(ctx);
  await writeAppliedTips(ctx.volume, null);
}
