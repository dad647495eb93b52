/**
 * Gives containers the copies that they lack: after corruption, after an outage, and for a new
 * target. `heal_pass.ts` finds them by their `repair` mark.
 *
 * The first source is online data (`heal_online.ts`), and the last a cold copy (`thaw_window.ts`).
 * A new copy is streamed from a good one under a new key, whole or with only the members that
 * belong on its target (`allotment.ts`). Files without any good copy are rescued one by one,
 * because most members of a corrupt container are still intact: they are staged and then copied
 * again. Once no file needs it, the container is dead. Dead containers are healed like the others
 * until they expire. If none of their copies is good, the bad ones are retired, so that they raise
 * no further alarm.
 *
 * Invariant: the mark is removed only after the container's online files were offered for release
 * again, and is set again if the ledger or a member's rule has changed meanwhile.
 */
import { encodeJson } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import type { U64Set } from '../../util/u64_set.js';
import { copyNow } from '../copy/copy_now.js';
import { repack } from '../format/container_repack.js';
import { recallOrder } from '../policy/policy.js';
import { announcing } from '../pool/read_backs.js';
import type { HeldTarget, PooledTarget } from '../pool/target_pool.js';
import { withSlots } from '../pool/target_pool.js';
import type { StageService } from '../stage/stage.js';
import type { Copy, Ledger } from '../state/ledger.js';
import {
  DEAD, REPAIR, countsForPolicy, isReadable, isRetained, isUnused, lackingTargets, moreName,
  openForChange, readLedgerOf, wantName,
} from '../state/ledger.js';
import { isNeeded, membersOf } from '../state/members.js';
import { isPurged } from '../state/purge_marks.js';
import type { Segment } from '../state/record.js';
import { isFatal } from '../stop.js';
import { resolveAssumedHash } from '../store/assumed_hash.js';
import type { Context } from '../store/context.js';
import { holds, markFailed } from '../store/inspect.js';
import {
  copyErrorOf, isBadObject, markBad, readChecked, requestRepair, retire, setFact, updateCopy,
  upload,
} from '../store/objects.js';
import type { Uploaded } from '../store/upload_waits.js';
import { verifyCopy } from '../store/verify.js';
import { StallError } from '../targets/stall.js';
import { failureOf } from '../targets/target.js';
import { POLLS } from '../tuning.js';
import type { Inode } from '../volume/volume.js';
import type { Placed } from './allotment.js';
import { allotmentOf, hasGoodCopy, placedMembers, withinGapLimit } from './allotment.js';
import { OnlineSource } from './heal_online.js';
import { HistoryCache, usableCopies } from './needed_versions.js';
import { MemberBudget } from './member_budget.js';
import { ThawWindow } from './thaw_window.js';

type Outcome = 'written' | 'bad' | 'unreadable';

/** The copies on the policy's targets, the best source first. */
export function sourcesOf(ctx: Context, ledger: Ledger): Copy[] {
  const rank = (c: Copy): number =>
    (c.failing === undefined ? 0 : 32) +
    (c.old === null ? 0 : 16) + (c.cold ? 8 : 0) + Math.sign(c.gaps.length) +
    (ctx.targets.get(c.target).hasStalledTransfer ? 4 : 0) +
    (ctx.targets.get(c.target).spec.sequential ? 2 : 0);
  const names = recallOrder(ctx.policy, ledger.wants);
  return ledger.copies.filter((c) => ctx.targets.find(c.target) !== undefined)
    .sort((a, b) => rank(a) - rank(b) || names.indexOf(a.target) - names.indexOf(b.target));
}

function failingCopies(ctx: Context, ledger: Ledger): Copy[] {
  return isRetained(ledger) ? usableCopies(ctx, ledger).filter((c) => c.failing !== undefined) : [];
}

/** Drops the times that no longer hold anything back, so that a lost target fills no memory. */
function noteTime({ tuning }: Context, times: Map<bigint, number>, id: bigint, nowMs: number):
void {
  times.delete(id);
  times.set(id, nowMs);
  for (const [oldest, atMs] of times) {
    if (nowMs - atMs < Math.max(tuning.retryMs, POLLS.reread * tuning.pollMs)) break;
    times.delete(oldest);
  }
}

export class Healer {
  /** When each container without a good copy was last rescued. */
  private readonly rescuedMs = new Map<bigint, number>();
  /** When the failing copies of each container were last read. */
  private readonly rereadMs = new Map<bigint, number>();
  /** The targets that have not confirmed their last upload from a cold copy. */
  private readonly rejecting = new Set<string>();
  private readonly online: OnlineSource;
  private readonly budget: MemberBudget;
  readonly history: HistoryCache;
  readonly window: ThawWindow;

  constructor(private readonly ctx: Context, private readonly stager: StageService) {
    this.online = new OnlineSource(ctx);
    this.budget = new MemberBudget(ctx);
    this.history = new HistoryCache(ctx);
    this.window = new ThawWindow(ctx);
  }

  /**
   * @param group see `HistoryCache.of`; null puts the container off if it needs the catalogue
   * @returns whether the container now has all its copies
   */
  async heal(id: bigint, group?: U64Set | null): Promise<boolean | 'put off'> {
    const { ctx } = this;
    await using file = await openForChange(ctx.volume, id);
    if (file === null) return true;
    let before = await readLedgerOf(file, id);
    if (await this.reread(before)) before = await readLedgerOf(file, id);
    if (lackingTargets(ctx.policy, before).length > 0 && !await this.fill(file, before, group)) {
      return 'put off';
    }
    const ledger = await readLedgerOf(file, id);
    const lacking = lackingTargets(ctx.policy, ledger);
    if (lacking.length + failingCopies(ctx, ledger).length > 0) return false;
    this.rescuedMs.delete(id);
    this.rereadMs.delete(id);
    this.history.forget(id);
    await this.window.leave(file, id);
    for (const name of ledger.more) await file.removeXattr(moreName(name));
    await retire(ctx, file, ledger.copies.filter((copy) =>
      !isReadable(copy) && (isUnused(ledger) || hasGoodCopy(ledger, copy.target))));
    if (!isUnused(ledger)) await this.offerMembers(id);
    await file.removeXattr(REPAIR);
    const isSplit = ledger.wants.length < before.wants.length ||
      ledger.copies.some((copy) => countsForPolicy(copy) && copy.gaps.length > 0);
    if (isSplit && !isUnused(ledger)) await this.requestMissing(ledger);
    const after = await readLedgerOf(file, id);
    if ([...lackingTargets(ctx.policy, after), ...failingCopies(ctx, after)].length === 0) {
      return true;
    }
    await setFact(ctx, file, REPAIR);
    return false;
  }

  /** Reads the copies whose last read has failed. @returns whether there were any, and due */
  private async reread(ledger: Ledger): Promise<boolean> {
    const { ctx, ctx: { clock, tuning }, rereadMs } = this;
    const copies = failingCopies(ctx, ledger);
    const ageMs = clock.monotonicMs() - (rereadMs.get(ledger.id) ?? -Infinity);
    // Each attempt can load a cartridge, and on an idle tape the copy never turns bad.
    const isOnTape = copies.some(({ target }) => ctx.targets.get(target).spec.sequential);
    const intervalMs = isOnTape ? tuning.retryMs / 2 : POLLS.reread * tuning.pollMs;
    if (copies.length === 0 || ageMs < intervalMs) return false;
    for (const copy of copies) await verifyCopy(ctx, ledger.id, copy);
    noteTime(ctx, rereadMs, ledger.id, clock.monotonicMs());
    return true;
  }

  /** False if whole copies carry the earlier versions anyway. */
  private needsHistory(ledger: Ledger, members: Placed, names: readonly string[]): boolean {
    const usable = usableCopies(this.ctx, ledger);
    return usable.length > 0 && (usable.some(({ gaps }) => gaps.length > 0) ||
      names.some((name) => !allotmentOf(this.ctx.policy, ledger, members, name).isWhole));
  }

  /** Adds the earlier versions. @returns false if they are unknown */
  private async addHistory(ledger: Ledger, members: Placed, group?: U64Set): Promise<boolean> {
    const usable = usableCopies(this.ctx, ledger);
    const referenced = new Set(members.files.map(({ segment }) => segment.at));
    try {
      members.history = (await this.history.of(ledger.id, group)).filter(({ segment }) =>
        !referenced.has(segment.at) && !isPurged(ledger, segment) &&
        usable.some((copy) => holds(copy, segment)));
      return true;
    } catch (e) {
      if (isFatal(e)) throw e;
      // A lack of scratch space must not keep the existing files from getting their copies.
      const { errno, message } = asScoutfsError(e);
      if (errno !== 'EAGAIN') this.ctx.log.warn(`container ${ledger.id}: ${message}`);
      return false;
    }
  }

  /** The copy pass leaves a file to a repair that is under way, which may not have seen it. */
  private async requestMissing(ledger: Ledger): Promise<void> {
    const { files } = await placedMembers(this.ctx, ledger.id);
    const names = new Set(files.filter((member) => member.isCurrent).flatMap((member) =>
      member.targets.filter((name) => !hasGoodCopy(ledger, name, member.segment))));
    if (names.size > 0) await requestRepair(this.ctx, ledger.id, [...names]);
  }

  /** @returns false if it has put the container off */
  private async fill(file: Inode, ledger: Ledger, group?: U64Set | null): Promise<boolean> {
    const { ctx } = this;
    const { id } = ledger;
    const sources = sourcesOf(ctx, ledger).filter(isReadable);
    const lacking = lackingTargets(ctx.policy, ledger);
    const writable = sources.length === 0 ? []
      : (await ctx.targets.writable(lacking)).filter((target) => !target.isJammed);
    if (writable.length === 0 && sources.some((c) => c.gaps.length === 0)) return true;
    // The search misses uncommitted references, and their online files would be thawed.
    if (sources[0]?.cold === true &&
      (await file.stat()).metaSeq > (await ctx.volume.stat()).committedSeq) {
      await ctx.state.settle(ctx.clock);
    }
    using members = await this.budget.load(id, writable);
    const targets: PooledTarget[] = [];
    for (const target of writable) {
      const needsThaw = (): Promise<boolean> => this.needsThaw(sources, members, target);
      if (await this.online.fill(file, id, members, target, needsThaw)) targets.push(target);
    }
    const needsHistory = this.needsHistory(await readLedgerOf(file, id), members, lacking);
    if (needsHistory && group === null) return false;
    if (targets.length > 0) await ctx.checkOwner();
    const hasHistory = !needsHistory || await this.addHistory(ledger, members, group ?? undefined);
    // One object is better than two, unless it has to be thawed.
    const hasAll = (copy: Copy): number => Number(members.history.length > 0 && !copy.cold &&
      members.history.every(({ segment }) => holds(copy, segment)));
    sources.sort((a, b) => hasAll(b) - hasAll(a));
    for (const source of targets.length === 0 ? [] : sources) {
      const outcome = await this.fillFrom(file, id, source, targets, members);
      // Thawing costs money, so one cold source is enough.
      if (outcome === 'unreadable' && source.cold) break;
    }
    const after = await readLedgerOf(file, id);
    const left = sourcesOf(ctx, after).filter(isReadable);
    const stranded = members.files.filter((m) => !left.some((copy) => holds(copy, m.segment)));
    for (const name of lacking) {
      if (hasHistory) await this.settleTarget(file, after, members, name);
      else await setFact(ctx, file, moreName(name));
    }
    // A target that is down must not keep the window closed for the others.
    const isServed = ({ name }: PooledTarget): boolean =>
      hasGoodCopy(after, name) &&
      allotmentOf(ctx.policy, after, members, name).missing.length === 0;
    if (writable.length > 0 && writable.every(isServed)) await this.window.leave(file, id);
    if (isUnused(after) || (left.length > 0 && stranded.length === 0)) return true;
    await this.rescue(file, id, stranded.filter((m) => m.isCurrent).map((m) => m.ino),
      sourcesOf(ctx, ledger).filter((c) => !isReadable(c)));
    return true;
  }

  /** Whether filling a target from the copies would wait for a thaw. */
  private async needsThaw(sources: readonly Copy[], { files }: Placed, { name }: PooledTarget):
  Promise<boolean> {
    if (!sources.some(({ cold }) => cold)) return false;
    for (const copy of sources) {
      const hasAll = files.every((m) => !m.targets.includes(name) || holds(copy, m.segment));
      if (hasAll && copy.failing === undefined && await this.isWarm(copy)) return false;
    }
    return true;
  }

  private async isWarm({ target: name, key }: Copy): Promise<boolean> {
    const target = this.ctx.targets.get(name);
    return target.isWorthTrying('read') &&
      (await target.io.stat(key).catch(() => null))?.state === 'warm';
  }

  /** Whether an online file lacks a copy, and so cannot be released. */
  private async blocksRelease(ledger: Ledger, { files }: Placed): Promise<boolean> {
    for (const { ino, segment, isCurrent, targets } of files) {
      if (!isCurrent || targets.every((name) => hasGoodCopy(ledger, name, segment))) continue;
      await using file = await this.ctx.volume.open(ino);
      if (file !== null && (await file.stat()).onlineBlocks > 0) return true;
    }
    return false;
  }

  /** Whether a cold copy may be requested or read now. */
  private async admitCold(file: Inode, ledger: Ledger, source: Copy, members: Placed,
    targets: readonly PooledTarget[]): Promise<boolean> {
    // The files are online, and get their references when the writer has copied all segments.
    if (!ledger.done && ledger.dead === null && members.files.length === 0) return false;
    const isUrgent = await this.blocksRelease(ledger, members);
    // Writers keep waiting for the space of those files.
    if (isUrgent) this.ctx.stats.thawAwaitedMs = this.ctx.clock.monotonicMs();
    // One container is enough to find out when a failing target accepts data again.
    const isFailing = targets.every((each) =>
      this.rejecting.has(each.name) || (each.problem('write')?.kind ?? 'down') !== 'down');
    return await this.window.enter(file, ledger.id, source, isFailing ? 0 : isUrgent ? 2 : 1) ||
      // A reader or an earlier pass may have thawed it.
      ((isUrgent || this.window.has(ledger.id)) && await this.isWarm(source));
  }

  /** Sends each target what it lacks, as far as `source` has it. */
  private async fillFrom(file: Inode, id: bigint, source: Copy, targets: readonly PooledTarget[],
    members: Placed): Promise<Outcome> {
    const ledger = await readLedgerOf(file, id);
    const whole: PooledTarget[] = [];
    const jobs: [PooledTarget[], Segment[] | null][] = [];
    for (const target of targets.filter((each) => each.isWorthTrying('write'))) {
      const { isWhole, missing } = allotmentOf(this.ctx.policy, ledger, members, target.name);
      const held = missing.filter((segment) => holds(source, segment));
      const hasNone = !hasGoodCopy(ledger, target.name);
      // The target may have received the online members during the thaw.
      const getsAll = isWhole && (hasNone || !source.cold);
      if (getsAll && (held.length > 0 || (hasNone && missing.length === 0))) whole.push(target);
      if (!getsAll) for (const group of withinGapLimit(held)) jobs.push([[target], group]);
    }
    if (whole.length > 0) jobs.unshift([whole, null]);
    if (source.cold && jobs.length > 0 &&
      !await this.admitCold(file, ledger, source, members, jobs.flatMap(([to]) => to))) {
      return 'unreadable';
    }
    for (const [to, only] of jobs) {
      const outcome = await this.copyFrom(file, id, source, to, only);
      if (outcome !== 'written') return outcome;
    }
    return 'written';
  }

  /** Records whether a target has all that belongs there, which its copies alone do not show. */
  private async settleTarget(file: Inode, ledger: Ledger, members: Placed, name: string):
  Promise<void> {
    const { ctx } = this;
    const { isWhole, missing } = allotmentOf(ctx.policy, ledger, members, name);
    const hasCopy = hasGoodCopy(ledger, name);
    if (missing.length > 0) {
      if (hasCopy) await setFact(ctx, file, moreName(name));
      return;
    }
    if (!hasCopy && (isWhole || (!ledger.done && ledger.dead === null))) return;
    if (!hasCopy) await file.removeXattr(wantName(name));
    await file.removeXattr(moreName(name));
    await retire(ctx, file, ledger.copies.filter((c) => c.target === name && !isReadable(c)));
  }

  /** @param only the members to send; null for all that the source has */
  private async copyFrom(file: Inode, id: bigint, source: Copy, targets: readonly PooledTarget[],
    only: readonly Segment[] | null): Promise<Outcome> {
    const { ctx, stager } = this;
    const from = ctx.targets.get(source.target);
    if (await stager.fetcher.whyUnreadable(from, source, true, 'repair') !== null) {
      return 'unreadable';
    }
    const startMs = ctx.clock.monotonicMs();
    try {
      const copy = source.assumed !== true ? source
        : await from.withSlot((held) => resolveAssumedHash(ctx, held, id, source),
          { hasAlternative: ctx.targets.skips.transfers });
      const write = ([reader, ...writers]: HeldTarget[]): Promise<Uploaded> => {
        const data = readChecked(reader as HeldTarget, copy.key, copy);
        const ranges = only?.map(({ at, length }) => ({ offset: at, length }));
        return upload(ctx, file, id, writers,
          ranges === undefined ? data : repack(data, copy, ranges, ctx.pipeline), copy.size);
      };
      const uploaded = await announcing(targets, () =>
        withSlots([from, ...targets], write, { hasAlternative: ctx.targets.skips.transfers,
          source: targets.includes(from) ? undefined : from }));
      const confirmed = await uploaded.confirmed();
      for (const { name } of source.cold ? targets : []) this.rejecting.add(name);
      for (const { name } of confirmed) this.rejecting.delete(name);
      for (const { name } of confirmed) ctx.log.info(`container ${id}: new copy on ${name}`);
      ctx.stats.counters.healedCopies += confirmed.length;
      if (source.cold && confirmed.length > 0) this.window.noteCopied(source, startMs);
      return 'written';
    } catch (thrown) {
      ctx.stop.check();
      const e = copyErrorOf(ctx, source, thrown);
      if (e instanceof StallError) return 'unreadable';
      if (isBadObject(e)) {
        await markBad(ctx, id, source, e);
        return 'bad';
      }
      // Corruption can break a tar header before the checksum shows it.
      if (failureOf(e) === null && await verifyCopy(ctx, id, source) === 'bad') return 'bad';
      if (failureOf(e) === null) throw e;
      if (failureOf(e) !== 'cold') await ctx.unreadable.note(id, source, e);
      else if (source.cold) await stager.fetcher.thaws.request(from, source, 'repair');
      else await updateCopy(ctx, id, source, { cold: true });
      return 'unreadable';
    }
  }

  /** @param inos the files whose contents are in no good copy */
  private async rescue(file: Inode, id: bigint, inos: readonly bigint[],
    badCopies: readonly Copy[]): Promise<void> {
    const { ctx } = this;
    const nowMs = ctx.clock.monotonicMs();
    if (nowMs - (this.rescuedMs.get(id) ?? -Infinity) < ctx.tuning.retryMs) return;
    // The target may have returned wrong bytes only for a while.
    for (const copy of badCopies) {
      if (await verifyCopy(ctx, id, copy) !== 'bad') return;
    }
    noteTime(ctx, this.rescuedMs, id, nowMs);
    if (inos.length > 0) {
      ctx.log.error(`container ${id} has no good copy; rescuing its ${inos.length} files`);
      const purpose = ctx.mode === 'agent' ? 'repair' : 'command';
      for (const [ino, result] of await this.stager.stageFiles(inos, { purpose })) {
        if (result.outcome !== 'lost') continue;
        await markFailed(ctx, ino, 'stage', new Error(result.reason), { isLost: true });
      }
      await copyNow(ctx, inos);
    }
    await ctx.state.settle(ctx.clock);
    if (isNeeded(await membersOf(ctx.volume, id))) return;
    await file.setXattr(DEAD, encodeJson({ since: ctx.now() }));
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
