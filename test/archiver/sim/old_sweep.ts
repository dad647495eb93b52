/**
 * The keeper's periodic pass over all ledgers: repacking and removal. It also finds the
 * containers to merge (`keeper/merge.ts`).
 *
 * Removal has three stages
 *   1. a container that no file refers to is marked `dead`; a replaced object is marked `old`
 *   2. a catalogue part records that mark, and `keep` passes
 *   3. a second search still finds no file that needs the object, and no live file in the
 *      catalogue does; it is deleted
 *
 * On a target that has no space for that part, `full_target.ts` replaces stage 2.
 *
 * Reading the catalogue is expensive. A first round over the ledgers therefore only collects those
 * that have reached stage 3 or are due for a repack, and a second round does that work.
 *
 * Invariants
 *   - the marks are final, and release checks them after a file has its references. A search that
 *     starts after the mark was read and all mounts have committed therefore finds every released
 *     file that depends on the object.
 *   - a replaced or merged object is deleted only after its target has just shown the replacement
 *   - an object is deleted before its ledger entry, so a kill leaves no unknown object
 */
import { encodeJson, isOlder } from '../../../host/observe/archive/stored.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { inBatches } from '../../../host/util/async.js';
import type { Needs } from '../../../host/archiver/catalogue/needs.js';
import { repack } from '../../../host/archiver/format/container_repack.js';
import { distinct } from '../../../host/archiver/keeper/allotment.js';
import type { Merger } from '../../../host/archiver/keeper/merge.js';
import type { HeldTarget } from '../../../host/archiver/pool/target_pool.js';
import type { Copy, Ledger, ObjectId, Retired } from '../../../host/archiver/state/ledger.js';
import {
  DEAD, DONE, REPAIR, containerTimeMs, isGood, isUnused, lackingTargets, ledgerPath, objectName,
  readLedger, readLedgerOf,
} from '../../../host/archiver/state/ledger.js';
import type { Members } from '../../../host/archiver/state/members.js';
import { isNeeded, liveTotals, membersOf } from '../../../host/archiver/state/members.js';
import type { Segment } from '../../../host/archiver/state/record.js';
import { isFatal } from '../../../host/archiver/stop.js';
import type { Context } from '../../../host/archiver/store/context.js';
import { holds } from '../../../host/archiver/store/inspect.js';
import { walkLedgers } from '../../../host/archiver/store/ledger_walk.js';
import type { Health, Written } from '../../../host/archiver/store/objects.js';
import {
  abandon, deleteObject, isBadObject, markBad, probeCopy, readChecked, retire, setFact, updateCopy,
  upload,
} from '../../../host/archiver/store/objects.js';
import { verifyCopy } from '../../../host/archiver/store/verify.js';
import { failureOf } from '../../../host/archiver/targets/target.js';
import type { Inode } from '../../../host/archiver/volume/volume.js';
import { FullTargets } from './old_full_target.js';
import { catalogueNeeds } from '../../../host/archiver/reclaim/witness.js';

/** Ledgers that share one wait for all mounts to commit. */
const BATCH_LEDGERS = 256;
/** Containers and their members that share one reading of the catalogue; bounds memory. */
const WITNESS_MEMBERS_MAX = 100_000;
/** What a member costs besides its data: headers, padding and its checksum line. */
const MEMBER_OVERHEAD_BYTES = 2048;
/** The least that a repack must save; a container has a trailer even when it is empty. */
const REPACK_SAVES_BYTES = 8192;

interface Entry {
  ledger: Ledger;
  metaSeq: bigint;
}

function isSparse(copy: Copy, live: { bytes: number; files: number }): boolean {
  const liveBytes = live.bytes + live.files * MEMBER_OVERHEAD_BYTES;
  return 2 * liveBytes < copy.size && copy.size - liveBytes >= REPACK_SAVES_BYTES;
}

class Sweep {
  /** Containers with work that could not be done. */
  failures = 0;
  private settled: Promise<unknown> | null = null;
  /** The containers whose next step waits for the catalogue's answer. */
  private readonly questions = new Set<bigint>();
  /** That answer, in the second round. */
  private needs: Needs | null = null;
  /** See `hasSuccessors`. */
  private readonly verified = new Set<string>();

  constructor(private readonly ctx: Context,
    private readonly totals: ReadonlyMap<bigint, { bytes: number; files: number }>,
    /** What the catalogue covers now, and what it covered `keep` ago. */
    private readonly seqs: { covered: bigint; expired: bigint },
    /** The wall clock has just jumped, so it does not show that anything is old. */
    private readonly isClockSuspect: boolean, private readonly full: FullTargets) {}

  /** Reads the catalogue, and visits the containers that have waited for that. */
  async secondRound(): Promise<void> {
    const { ctx, questions } = this;
    while (questions.size > 0) {
      const ids = new Set<bigint>();
      let members = 0;
      for (const id of questions) {
        questions.delete(id);
        ids.add(id);
        members += 1 + (this.totals.get(id)?.files ?? 0);
        if (members >= WITNESS_MEMBERS_MAX) break;
      }
      this.needs = await catalogueNeeds(ctx, ids).catch((e: unknown) => {
        this.noteFailure(e, 'sweep');
        return null;
      });
      if (this.needs === null) return;
      await this.full.readCatalogues(ids).catch((e: unknown) => { this.noteFailure(e, 'sweep'); });
      for await (const batch of inBatches(ids, BATCH_LEDGERS)) await this.run(batch);
    }
  }

  /** The containers that may need a visit. Those that need none are offered to `merger`. */
  async *unsettled(merger: Merger): AsyncGenerator<bigint, void, undefined> {
    for await (const { id, ledger, isPadded } of walkLedgers(this.ctx)) {
      if (ledger !== null && isPadded && this.isSettled(ledger)) merger.offer(ledger);
      else yield id;
    }
  }

  private isSettled(ledger: Ledger): boolean {
    return ledger.done && ledger.dead === null && this.totals.has(ledger.id) &&
      ledger.uploads.length + ledger.old.length === 0 && ledger.copies.length > 0 &&
      lackingTargets(this.ctx.policy, ledger).length === 0 &&
      !ledger.copies.some((copy) => this.isRepackDue(ledger, copy));
  }

  async run(ids: readonly bigint[]): Promise<void> {
    const { volume } = this.ctx;
    const entries: Entry[] = [];
    await this.ctx.checkPolicy();
    for (const id of ids) {
      await this.guarded(id, async () => {
        await using file = await volume.openPath(ledgerPath(id));
        if (file === null) return;
        if (file.posix.size === 0) await volume.pad(ledgerPath(id));
        const ledger = await readLedgerOf(file, id);
        entries.push({ ledger, metaSeq: (await file.stat()).metaSeq });
      });
    }
    this.settled = null;
    const restored = await this.restoreEmptied(entries);
    for (const entry of entries.filter(({ ledger }) => !restored.has(ledger.id))) {
      await this.guarded(entry.ledger.id, async () => {
        await using file = await volume.openPath(ledgerPath(entry.ledger.id));
        if (file !== null) await this.visit(file, entry);
      });
    }
  }

  /** A repair can drop the xattrs of a ledger and keep its file. @returns the restored ones */
  private async restoreEmptied(entries: readonly Entry[]): Promise<Set<bigint>> {
    const ids = entries.filter(({ ledger }) => ledger.copies.length === 0 &&
      this.totals.has(ledger.id)).map(({ ledger }) => ledger.id);
    const outcomes = await this.ctx.mender.restoreLedgers(ids).catch((e: unknown) => {
      this.noteFailure(e, 'sweep');
      return [];
    });
    return new Set([...outcomes].flatMap(([id, outcome]) => (outcome === 'restored' ? id : [])));
  }

  private async guarded(id: bigint, work: () => Promise<void>): Promise<void> {
    try {
      this.ctx.stop.check();
      await work();
    } catch (e) {
      this.noteFailure(e, `container ${id}`);
    }
  }

  private noteFailure(e: unknown, subject: string): void {
    if (isFatal(e) || asScoutfsError(e).errno === 'EPERM') throw e;
    this.ctx.stop.check();
    this.ctx.log.warn(`${subject}: ${asScoutfsError(e).message}`);
    this.failures++;
  }

  /** The files of a container, including all that had a reference when its ledger was read. */
  private async members(id: bigint): Promise<Members> {
    await (this.settled ??= this.ctx.state.settle(this.ctx.clock));
    return membersOf(this.ctx.volume, id);
  }

  /** @returns false in the first round, after entering the container for the second */
  private hasAnswer(id: bigint): boolean {
    if (this.needs === null) this.questions.add(id);
    return this.needs !== null;
  }

  /** The segments that either witness needs. A file that only the catalogue knows is repaired. */
  private async neededSegments(id: bigint, { files }: Members): Promise<Segment[]> {
    const known = new Set(files.map((member) => member.ino));
    const needs = this.needs?.byContainer.get(id) ?? [];
    for (const { ino, line } of needs.filter((need) => !known.has(need.ino))) {
      await using file = await this.ctx.volume.open(ino);
      if (file?.posix.type === 'file') await this.ctx.mender.restore(file, line);
    }
    return distinct([...files, ...needs].map(({ segment }) => segment));
  }

  private async visit(file: Inode, entry: Entry): Promise<void> {
    const { ctx } = this;
    const { ledger } = entry;
    const isAbandoned = (sinceMs: number): boolean =>
      !this.isClockSuspect && isOlder(sinceMs, ctx.now(), ctx.tuning.abandonMs);
    const isWriterGone = isAbandoned(containerTimeMs(ledger.id));
    for (const o of ledger.uploads) if (isAbandoned(o.since)) await abandon(ctx, file, o);
    if (ledger.dead !== null) {
      if (!await this.visitDead(file, entry, ledger.dead)) return;
    } else if (ledger.done ? !this.totals.has(ledger.id) : isWriterGone) {
      if (!isNeeded(await this.members(ledger.id))) {
        await setFact(ctx, file, DEAD);
        if (this.isOnFullTarget(ledger)) this.hasAnswer(ledger.id);
        return;
      }
      // Its writer was killed after it had set some records.
      if (!ledger.done) await setFact(ctx, file, DONE);
    }
    if (!ledger.repair && (ledger.done || isWriterGone) &&
      lackingTargets(ctx.policy, ledger).length > 0) {
      await setFact(ctx, file, REPAIR);
    }
    for (const old of ledger.old) await this.visitOld(file, entry, old);
    for (const copy of ledger.copies.filter(isGood)) {
      if (this.isRepackDue(ledger, copy)) await this.repack(file, ledger, copy);
    }
  }

  /** @returns the sequence number of a mark that has been in the catalogue for `keep`, or null */
  private async expiredAt(file: Inode, entry: Entry, name: string, mark: Retired):
  Promise<bigint | null> {
    const { keepMs } = this.ctx.policy;
    // A stored number can be from the volume that this one was rebuilt from.
    const seq = mark.seq !== undefined && mark.seq < entry.metaSeq ? mark.seq : entry.metaSeq;
    if (keepMs === null) return null;
    if (seq <= this.seqs.expired && isOlder(mark.since, this.ctx.now(), keepMs)) return seq;
    // Remember where the catalogue has the mark, because later changes move the ledger.
    if (name !== DEAD && mark.seq === undefined && seq <= this.seqs.covered) {
      await file.setXattr(name, encodeJson({ since: mark.since, seq }), 'replace');
    }
    return null;
  }

  private isTooYoung(copy: Copy | undefined): boolean {
    return copy?.cold === true && (this.isClockSuspect ||
      !isOlder(copy.written, this.ctx.now(), this.ctx.tuning.coldKeepMs));
  }

  /** @returns whether files still need the container */
  private async visitDead(file: Inode, entry: Entry, dead: Retired): Promise<boolean> {
    const { ctx } = this;
    const { ledger } = entry;
    const wasNeeded = dead.needed === true;
    const seq = wasNeeded ? null : await this.expiredAt(file, entry, DEAD, dead);
    if (seq === null && !wasNeeded && await this.visitUncatalogued(file, entry, dead)) return false;
    if (seq === null && !wasNeeded && !this.totals.has(ledger.id)) return false;
    const members = await this.members(ledger.id);
    let needed = isNeeded(members);
    if (!needed && (seq !== null || wasNeeded)) {
      if (!this.hasAnswer(ledger.id)) return wasNeeded;
      needed = (await this.neededSegments(ledger.id, members)).length > 0;
    }
    if (needed !== wasNeeded) {
      // `keep` starts again when the last file goes.
      await file.setXattr(DEAD, encodeJson({ since: ctx.now(), ...needed ? { needed } : {} }));
    }
    if (needed || seq === null) return needed;
    if (!await this.isMergeIntact(ledger)) return false;
    const objects = new Map([...ledger.copies, ...ledger.old]
      .map((o) => [objectName('old', o), o]));
    let isEmpty = ledger.uploads.length === 0;
    for (const o of objects.values()) {
      if (!await this.remove(file, ledger, o, seq)) isEmpty = false;
    }
    if (isEmpty) await ctx.volume.unlink(ledgerPath(ledger.id));
    return false;
  }

  private async isMergeIntact(ledger: Ledger): Promise<boolean> {
    const verdict = await hasSuccessors(this.ctx, ledger, this.verified);
    if (verdict === 'good') return true;
    this.ctx.log.warn(`container ${ledger.id} is kept: its merged successor is ${verdict}`);
    this.failures++;
    return false;
  }

  private isOnFullTarget({ copies }: Ledger): boolean {
    return copies.some((copy) => this.full.names.includes(copy.target));
  }

  /** A dead container whose mark cannot reach the catalogue. @returns whether it was removed */
  private async visitUncatalogued(file: Inode, { ledger, metaSeq }: Entry, dead: Retired):
  Promise<boolean> {
    const { ctx, full } = this;
    if (ctx.policy.keepMs === null || !this.isOnFullTarget(ledger)) return false;
    const age = await full.ageOf(file, dead);
    // The mark is in a part, and a change of the ledger would start `keep` again.
    if (age === 'unknown' && metaSeq <= this.seqs.covered) return false;
    if (age === 'young' || isNeeded(await this.members(ledger.id))) return false;
    if (!this.hasAnswer(ledger.id)) return false;
    if (!await full.judge(file, ledger.id, dead, this.needs as Needs) || age !== 'expired' ||
      !await this.isMergeIntact(ledger)) return false;
    let isEmpty = ledger.uploads.length === 0 && ledger.old.length === 0;
    for (const copy of ledger.copies) {
      const isRemoved =
        full.names.includes(copy.target) && await this.remove(file, ledger, copy, metaSeq);
      isEmpty &&= isRemoved;
    }
    if (isEmpty) await ctx.volume.unlink(ledgerPath(ledger.id));
    return isEmpty;
  }

  /** Whether a target that is behind may delete nevertheless, to make room for its catalogue. */
  private async mayDeleteEarly(ledger: Ledger, target: string): Promise<boolean> {
    return ledger.dead !== null && this.needs !== null && this.full.names.includes(target) &&
      (await this.ctx.catalogue.fullTargets()).includes(target) &&
      this.full.isUnneeded(ledger.id, this.needs);
  }

  private async visitOld(file: Inode, entry: Entry, old: ObjectId & Retired): Promise<void> {
    const { ledger } = entry;
    const seq = await this.expiredAt(file, entry, objectName('old', old), old);
    if (seq === null) return;
    const copy = ledger.copies.find((c) => c.target === old.target && c.key === old.key);
    if (copy === undefined || await this.isReplaced(ledger, copy)) {
      await this.remove(file, ledger, old, seq);
    }
  }

  /** Whether the copy's target has everything that is needed of it in other objects. */
  private async isReplaced(ledger: Ledger, copy: Copy): Promise<boolean> {
    const { ctx } = this;
    if (!this.hasAnswer(ledger.id)) return false;
    const members = await this.members(ledger.id);
    const needed = (await this.neededSegments(ledger.id, members)).filter((s) => holds(copy, s));
    const successors: Copy[] = [];
    for (const other of ledger.copies.filter((c) => c.target === copy.target && isGood(c))) {
      // Nothing is deleted on a target that has left the policy.
      const verdict = ctx.targets.find(other.target) === undefined ? 'good'
        : await probeCopy(ctx, ledger.id, other);
      if (verdict === 'good') successors.push(other);
      if (verdict === 'unreachable') this.failures++;
    }
    return !members.isUncertain && needed.every((s) => successors.some((c) => holds(c, s)));
  }

  /** Deletes an object, then its entries. @returns false when it has to stay for now */
  private async remove(file: Inode, ledger: Ledger, o: ObjectId, seq: bigint): Promise<boolean> {
    const { ctx } = this;
    const target = ctx.targets.find(o.target);
    const copy = ledger.copies.find((c) => c.target === o.target && c.key === o.key);
    // The objects of a target that has left the policy are not ours to delete any more.
    if (target !== undefined) {
      if (this.isTooYoung(copy)) return false;
      if (!await target.isReachable('read')) {
        this.failures++;
        return false;
      }
      // A rebuild from this target alone uses its own catalogue, which may be behind.
      const covered = (await ctx.catalogue.survey()).targets.get(o.target)?.seq ?? 0n;
      if (copy !== undefined && covered < seq && !await this.mayDeleteEarly(ledger, o.target)) {
        this.failures++;
        return false;
      }
      // The deletion of the last file may be uncommitted, and a crash would bring the file back.
      await ctx.volume.sync();
      // A directory would be listed whole, and has renamed the partial file of a confirmed copy.
      await deleteObject(target, o.key, copy !== undefined && target.spec.kind === 'folder');
      ctx.stats.counters.deletedObjects++;
    }
    for (const fact of ['copy', 'bad', 'old'] as const) await file.removeXattr(objectName(fact, o));
    return true;
  }

  private isRepackDue(ledger: Ledger, copy: Copy): boolean {
    const { ctx, ctx: { policy: { keepMs } } } = this;
    const live = this.totals.get(ledger.id);
    // Before `done`, files can still get references.
    return ctx.targets.find(copy.target)?.spec.repack === true && live !== undefined &&
      ledger.done && !copy.cold && keepMs !== null && !this.isClockSuspect &&
      isOlder(copy.written, ctx.now(), keepMs) && copy.packedFiles !== live.files &&
      isSparse(copy, live);
  }

  /** Writes a copy again without its dead members, if they are more than half of it. */
  private async repack(file: Inode, ledger: Ledger, copy: Copy): Promise<void> {
    const { ctx } = this;
    if (!this.hasAnswer(ledger.id)) return;
    const members = await this.members(ledger.id);
    const ranges = (await this.neededSegments(ledger.id, members)).filter((s) => holds(copy, s))
      .map(({ at, length }) => ({ offset: at, length }));
    const bytes = ranges.reduce((sum, range) => sum + range.length, 0);
    const [target] = await ctx.targets.writable([copy.target]);
    if (members.isUncertain || ranges.length === 0 || target === undefined || target.isJammed ||
      !isSparse(copy, { bytes, files: ranges.length })) return;
    await ctx.checkOwner();
    const packedFiles = new Set(members.files.map((member) => member.ino)).size;
    async function* source(held: HeldTarget): AsyncGenerator<Uint8Array, Written> {
      const data = readChecked(held, copy.key, copy);
      return { ...yield* repack(data, copy, ranges), packedFiles };
    }
    try {
      const uploaded = await target.withSlot((held) =>
        upload(ctx, file, ledger.id, [held], source(held), copy.size));
      if ((await uploaded.confirmed()).length === 0) return;
    } catch (e) {
      if (failureOf(e) === 'cold') {
        await updateCopy(ctx, ledger.id, copy, { cold: true });
        return;
      }
      if (isBadObject(e)) await markBad(ctx, ledger.id, copy, e);
      else if (failureOf(e) === null) await verifyCopy(ctx, ledger.id, copy);
      throw e;
    }
    await retire(ctx, file, [copy]);
    ctx.stats.counters.repackedCopies++;
  }
}

/** @returns the number of containers with work that could not be done */
export async function sweep(ctx: Context, merger: Merger): Promise<number> {
  const { keepMs } = ctx.policy;
  await ctx.checkOwner();
  const { jump, ms } = await ctx.catalogue.tick();
  const pass = new Sweep(ctx, await liveTotals(ctx.volume), {
    covered: (await ctx.catalogue.coverage()).seq,
    expired: keepMs === null ? 0n : await ctx.catalogue.coveredFor(keepMs),
  }, jump !== null && jump.ageMs < Math.min(ctx.tuning.retryMs, keepMs ?? Infinity),
  await FullTargets.find(ctx, ms));
  for await (const ids of inBatches(pass.unsettled(merger), BATCH_LEDGERS)) await pass.run(ids);
  await pass.secondRound();
  return pass.failures;
}

/**
 * Whether each target that has a merged container still has those that took its members, intact.
 * @param read the objects that this sweep has verified; it asks only for their size again
 */
async function hasSuccessors(ctx: Context, old: Ledger, read: Set<string>):
Promise<Health> {
  const names = old.copies.map((copy) => copy.target).filter((name) => ctx.targets.find(name));
  const ids = new Set(old.into);
  for (const id of ids) {
    const ledger = await readLedger(ctx.volume, id);
    for (const next of ledger?.into ?? []) ids.add(next);
    if (ledger === null || ledger.copies.length === 0) {
      if (isNeeded(await membersOf(ctx.volume, id))) return 'bad';
    } else if (!isUnused(ledger)) {
      const good = ledger.copies.filter((copy) => isGood(copy) && ctx.targets.find(copy.target));
      const lacking = lackingTargets(ctx.policy, ledger);
      if (good.length === 0 || lacking.some((name) => names.includes(name))) return 'bad';
      const shared = good.filter(({ target }) => names.includes(target));
      // After a change of the rule, the successor can be on other targets only.
      for (const copy of shared.length > 0 ? shared : good) {
        const name = objectName('copy', copy);
        const verdict = await (read.has(name) ? probeCopy : verifyCopy)(ctx, id, copy);
        if (verdict !== 'good') return verdict;
        read.add(name);
      }
    }
  }
  // A successor is also unused once its files have returned here (`commands/relocate.ts`).
  return ids.size > 0 && isNeeded(await membersOf(ctx.volume, old.id)) ? 'bad' : 'good';
}
