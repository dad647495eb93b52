/**
 * Gives containers the copies that they lack: after corruption, after an outage, and for a new
 * target. It finds them by searching for the `repair` mark, so the cost is linear in their number.
 *
 * A new copy is streamed from a good one under a new key. Without any good copy the container's
 * files are rescued one by one, because most members of a corrupt container are still intact: they
 * are staged and then copied again. Once no file needs it, the container is dead. Dead containers
 * get no new copies, and their bad ones are retired, so that they raise no further alarm.
 *
 * Invariant: the mark is removed only after the container's online files were offered for release
 * again, and is set again if the ledger has changed meanwhile.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { copyNow } from '../agent/copy_pass.js';
import type { Context } from '../context.js';
import { markFailed } from '../inspect.js';
import type { Copy, Ledger } from '../ledger.js';
import { DEAD, REPAIR, isGood, ledgerPath, readLedgerOf } from '../ledger.js';
import { isBadObject, markBad, readChecked, retire, setFact, upload } from '../objects.js';
import type { Stager } from '../stage.js';
import { encodeJson } from '../stored.js';
import type { HeldTarget, PooledTarget } from '../target_pool.js';
import { withSlots } from '../target_pool.js';
import { failureOf } from '../targets/target.js';
import { forEachLimit, isFatal } from '../tasks.js';
import type { Inode, Volume } from '../volume.js';
import { isNeeded, membersOf } from './members.js';
import { verifyCopy } from './verify.js';

/** The IDs of the containers with a `repair` mark. */
export async function* markedContainers(volume: Volume): AsyncGenerator<bigint, void, undefined> {
  for await (const ino of volume.search(REPAIR)) {
    const path = (await volume.paths(ino))[0]?.toString() ?? '';
    const id = /\/(\d{1,20})$/.exec(path)?.[1];
    if (id !== undefined && path === ledgerPath(BigInt(id))) yield BigInt(id);
  }
}

function isUnused({ dead }: Ledger): boolean {
  return dead !== null && dead.needed !== true;
}

/** The targets of the policy that should have a good copy of a container and do not. */
export function lackingTargets(ctx: Pick<Context, 'policy'>, ledger: Ledger): string[] {
  if (isUnused(ledger)) return [];
  return ctx.policy.targets.map((target) => target.name).filter((name) =>
    ledger.wants.includes(name) && !ledger.copies.some((c) => c.target === name && isGood(c)));
}

export class Healer {
  /** When each container without a good copy was last rescued. */
  private readonly rescuedMs = new Map<bigint, number>();

  constructor(private readonly ctx: Context, private readonly stager: Stager) {}

  /** @returns the number of containers that still lack a copy */
  async run(): Promise<number> {
    let left = 0;
    for await (const id of markedContainers(this.ctx.volume)) {
      this.ctx.stop.check();
      try {
        if (!await this.heal(id)) left++;
      } catch (e) {
        if (isFatal(e) || asScoutfsError(e).errno === 'EPERM') throw e;
        this.ctx.log.warn(`cannot repair container ${id}: ${asScoutfsError(e).message}`);
        left++;
      }
    }
    return left;
  }

  /** @returns whether the container now has all its copies */
  async heal(id: bigint): Promise<boolean> {
    const { ctx } = this;
    await using file = await ctx.volume.openPath(ledgerPath(id));
    if (file === null) return true;
    let ledger = await readLedgerOf(file, id);
    if (lackingTargets(ctx, ledger).length > 0) {
      await this.fill(file, ledger);
      ledger = await readLedgerOf(file, id);
      if (lackingTargets(ctx, ledger).length > 0) return false;
    }
    this.rescuedMs.delete(id);
    const isReplaced = (copy: Copy): boolean =>
      ledger.copies.some((other) => other.target === copy.target && isGood(other));
    await retire(ctx, file,
      ledger.copies.filter((copy) => copy.bad !== null && (isUnused(ledger) || isReplaced(copy))));
    if (!isUnused(ledger)) await this.offerMembers(id);
    await file.removeXattr(REPAIR);
    if (lackingTargets(ctx, await readLedgerOf(file, id)).length === 0) return true;
    await setFact(ctx, file, REPAIR);
    return false;
  }

  private async fill(file: Inode, ledger: Ledger): Promise<void> {
    const { ctx } = this;
    const rank = (c: Copy): number => (c.old === null ? 0 : 2) + Number(c.cold);
    const copies = ledger.copies.filter((c) => ctx.targets.find(c.target) !== undefined)
      .sort((a, b) => rank(a) - rank(b));
    const sources = copies.filter((c) => c.bad === null);
    if (sources.length === 0) return this.rescue(file, ledger, copies);
    const targets = await ctx.targets.writable(lackingTargets(ctx, ledger));
    if (targets.length === 0) return;
    await ctx.checkOwner();
    for (const source of sources) {
      const outcome = await this.copyFrom(file, ledger.id, source, targets);
      if (outcome !== 'bad' && (outcome === 'written' || source.cold)) return;
    }
    const after = await readLedgerOf(file, ledger.id);
    if (after.copies.every((c) => c.bad !== null)) await this.rescue(file, after, []);
  }

  private async copyFrom(file: Inode, id: bigint, source: Copy, targets: readonly PooledTarget[]):
  Promise<'written' | 'bad' | 'unreadable'> {
    const { ctx, stager } = this;
    const from = ctx.targets.get(source.target);
    if (await stager.fetcher.whyUnreadable(from, source, true) !== null) return 'unreadable';
    try {
      const confirmed = await withSlots([from, ...targets], ([reader, ...writers]) => upload(ctx,
        file, id, writers, readChecked(reader as HeldTarget, source.key, source), source.size));
      for (const { name } of confirmed) ctx.log.info(`container ${id}: new copy on ${name}`);
      ctx.stats.counters.healedCopies += confirmed.length;
      return 'written';
    } catch (e) {
      ctx.stop.check();
      if (isBadObject(e)) {
        await markBad(ctx, id, source, e);
        return 'bad';
      }
      if (failureOf(e) === null) throw e;
      if (failureOf(e) === 'cold') await stager.fetcher.thaw(from, source);
      else from.failed('read', e);
      return 'unreadable';
    }
  }

  private async rescue(file: Inode, ledger: Ledger, badCopies: readonly Copy[]): Promise<void> {
    const { ctx } = this;
    const nowMs = ctx.clock.monotonicMs();
    if (nowMs - (this.rescuedMs.get(ledger.id) ?? -Infinity) < ctx.tuning.retryMs) return;
    // The target may have returned wrong bytes only for a while.
    for (const copy of badCopies) {
      if (await verifyCopy(ctx, ledger.id, copy) !== 'bad') return;
    }
    this.rescuedMs.set(ledger.id, nowMs);
    await this.rescueFiles(ledger.id);
    await ctx.state.settle(ctx.clock);
    if (isNeeded(await membersOf(ctx.volume, ledger.id))) return;
    await file.setXattr(DEAD, encodeJson({ since: ctx.now() }));
  }

  private async rescueFiles(id: bigint): Promise<void> {
    const { ctx } = this;
    const inos = (await membersOf(ctx.volume, id)).files.map((member) => member.ino);
    if (inos.length === 0) return;
    ctx.log.error(`container ${id} has no good copy; rescuing its ${inos.length} files`);
    for (const [ino, result] of await this.stager.stageFiles(inos)) {
      if (result.outcome === 'lost') await markFailed(ctx, ino, 'stage', new Error(result.reason));
    }
    await copyNow(ctx, inos);
  }

  /** Release has skipped these files while a copy was missing. */
  private async offerMembers(id: bigint): Promise<void> {
    const { volume, tuning } = this.ctx;
    const { files } = await membersOf(volume, id);
    await forEachLimit(files, tuning.fileParallel, async ({ ino }) => {
      await using file = await volume.open(ino);
      const stat = await file?.stat();
      if (stat !== undefined && stat.onlineBlocks > 0 && !stat.retention) await file?.touch();
    });
  }
}
