/**
 * The keeper's periodic pass over all ledgers: verification, repacking and removal.
 *
 * Removal has three stages
 *   1. a container that no file refers to is marked `dead`; a replaced object is marked `old`
 *   2. a catalogue part records that mark, and `keep` passes
 *   3. a second search still finds no file that needs the object; it is deleted
 *
 * Invariants
 *   - the marks are final, and release checks them after a file has its references. A search that
 *     starts after the mark was read and all mounts have committed therefore finds every released
 *     file that depends on the object.
 *   - an object is deleted before its ledger entry, so a kill leaves no unknown object
 */
import { asScoutfsError } from '../../observe/errors.js';
import { repack } from '../container_repack.js';
import type { Context } from '../context.js';
import { holds } from '../inspect.js';
import type { Copy, Ledger, ObjectId, Retired } from '../ledger.js';
import {
  DEAD, DONE, REPAIR, containerTimeMs, isGood, ledgerIds, ledgerPath, objectName, readLedgerOf,
} from '../ledger.js';
import type { Written } from '../objects.js';
import {
  abandon, deleteObject, isBadObject, markBad, readChecked, retire, setFact, upload,
} from '../objects.js';
import { encodeJson } from '../stored.js';
import type { HeldTarget } from '../target_pool.js';
import { failureOf } from '../targets/target.js';
import { inBatches, isFatal } from '../tasks.js';
import type { Inode } from '../volume.js';
import { lackingTargets } from './heal.js';
import { isNeeded, liveTotals, membersOf } from './members.js';
import { verifyCopy } from './verify.js';

/** Ledgers that share one wait for all mounts to commit. */
const BATCH_LEDGERS = 256;
/** What a member costs besides its data: headers, padding and its checksum line. */
const MEMBER_OVERHEAD_BYTES = 2048;
/** The least that a repack must save; a container has a trailer even when it is empty. */
const REPACK_SAVES_BYTES = 8192;

interface Entry {
  ledger: Ledger;
  metaSeq: bigint;
}

class Sweep {
  /** Containers with work that could not be done. */
  failures = 0;
  private settled: Promise<unknown> | null = null;

  constructor(private readonly ctx: Context,
    private readonly totals: ReadonlyMap<bigint, { bytes: number; files: number }>,
    /** What the catalogue covers now, and what it covered `keep` ago. */
    private readonly seqs: { covered: bigint; expired: bigint }) {}

  async run(ids: readonly bigint[]): Promise<void> {
    const { volume } = this.ctx;
    const entries: Entry[] = [];
    for (const id of ids) {
      await this.guarded(id, async () => {
        await using file = await volume.openPath(ledgerPath(id));
        if (file === null) return;
        const ledger = await readLedgerOf(file, id);
        entries.push({ ledger, metaSeq: (await file.stat()).metaSeq });
      });
    }
    this.settled = null;
    for (const entry of entries) {
      await this.guarded(entry.ledger.id, async () => {
        await using file = await volume.openPath(ledgerPath(entry.ledger.id));
        if (file !== null) await this.visit(file, entry);
      });
    }
  }

  private async guarded(id: bigint, work: () => Promise<void>): Promise<void> {
    try {
      this.ctx.stop.check();
      await work();
    } catch (e) {
      if (isFatal(e) || asScoutfsError(e).errno === 'EPERM') throw e;
      this.ctx.stop.check();
      this.ctx.log.warn(`container ${id}: ${asScoutfsError(e).message}`);
      this.failures++;
    }
  }

  /** The files of a container, including all that had a reference when its ledger was read. */
  private async members(id: bigint): ReturnType<typeof membersOf> {
    await (this.settled ??= this.ctx.state.settle(this.ctx.clock));
    return membersOf(this.ctx.volume, id);
  }

  private async visit(file: Inode, entry: Entry): Promise<void> {
    const { ctx } = this;
    const { ledger } = entry;
    const isAbandoned = (sinceMs: number): boolean => ctx.now() - sinceMs >= ctx.tuning.abandonMs;
    const isWriterGone = isAbandoned(containerTimeMs(ledger.id));
    for (const o of ledger.uploads) if (isAbandoned(o.since)) await abandon(ctx, file, o);
    if (ledger.dead !== null) {
      if (!await this.visitDead(file, entry, ledger.dead)) return;
    } else if (ledger.done ? !this.totals.has(ledger.id) : isWriterGone) {
      if (!isNeeded(await this.members(ledger.id))) {
        await setFact(ctx, file, DEAD);
        return;
      }
      // Its writer was killed after it had set some records.
      if (!ledger.done) await setFact(ctx, file, DONE);
    }
    if (!ledger.repair && (ledger.done || isWriterGone) && lackingTargets(ctx, ledger).length > 0) {
      await setFact(ctx, file, REPAIR);
    }
    for (const old of ledger.old) await this.visitOld(file, entry, old);
    for (const copy of ledger.copies.filter(isGood)) {
      const spec = ctx.targets.find(copy.target)?.spec;
      if (spec === undefined) continue;
      if (spec.repack && await this.repackIfSparse(file, ledger, copy)) continue;
      if (spec.verifyMs === null || ctx.now() - copy.verified < spec.verifyMs) continue;
      if (await verifyCopy(ctx, ledger.id, copy) === 'unreachable') this.failures++;
    }
  }

  /** Whether a mark has been in the catalogue for `keep`. */
  private async hasExpired(file: Inode, entry: Entry, name: string, mark: Retired):
  Promise<boolean> {
    const { keepMs } = this.ctx.policy;
    // A stored number can be from the volume that this one was rebuilt from.
    const seq = mark.seq !== undefined && mark.seq < entry.metaSeq ? mark.seq : entry.metaSeq;
    if (keepMs === null) return false;
    if (seq <= this.seqs.expired && this.ctx.now() - mark.since >= keepMs) return true;
    // Remember where the catalogue has the mark, because later changes move the ledger.
    if (name !== DEAD && mark.seq === undefined && seq <= this.seqs.covered) {
      await file.setXattr(name, encodeJson({ since: mark.since, seq }), 'replace');
    }
    return false;
  }

  private isTooYoung(copy: Copy | undefined): boolean {
    return copy?.cold === true && this.ctx.now() - copy.written < this.ctx.tuning.coldKeepMs;
  }

  /** @returns whether files still need the container */
  private async visitDead(file: Inode, entry: Entry, dead: Retired): Promise<boolean> {
    const { ctx } = this;
    const { ledger } = entry;
    const isDue = dead.needed !== true && await this.hasExpired(file, entry, DEAD, dead);
    if (!isDue && dead.needed !== true && !this.totals.has(ledger.id)) return false;
    const needed = isNeeded(await this.members(ledger.id));
    if (needed !== (dead.needed === true)) {
      // `keep` starts again when the last file goes.
      await file.setXattr(DEAD, encodeJson({ since: ctx.now(), ...needed ? { needed } : {} }));
    }
    if (needed || !isDue) return needed;
    const objects = new Map([...ledger.copies, ...ledger.old]
      .map((o) => [objectName('old', o), o]));
    let isEmpty = ledger.uploads.length === 0;
    for (const o of objects.values()) {
      if (!await this.remove(file, ledger, o)) isEmpty = false;
    }
    if (isEmpty) await ctx.volume.unlink(ledgerPath(ledger.id));
    return false;
  }

  private async visitOld(file: Inode, entry: Entry, old: ObjectId & Retired): Promise<void> {
    const { ledger } = entry;
    if (!await this.hasExpired(file, entry, objectName('old', old), old)) return;
    if (ledger.copies.some((c) => c.target === old.target && c.key === old.key)) {
      const { files, isUncertain } = await this.members(ledger.id);
      const successors = ledger.copies.filter((c) => c.target === old.target && isGood(c));
      if (isUncertain || !files.every((f) => successors.some((c) => holds(c, f.segment)))) return;
    }
    await this.remove(file, ledger, old);
  }

  /** Deletes an object, then its entries. @returns false when it has to stay for now */
  private async remove(file: Inode, ledger: Ledger, o: ObjectId): Promise<boolean> {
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
      await ctx.checkOwner();
      // The deletion of the last file may be uncommitted, and a crash would bring the file back.
      await ctx.volume.sync();
      await deleteObject(target, o.key);
      ctx.stats.counters.deletedObjects++;
    }
    for (const fact of ['copy', 'bad', 'old'] as const) await file.removeXattr(objectName(fact, o));
    return true;
  }

  /** Writes a copy again without its dead members, if they are more than half of it. */
  private async repackIfSparse(file: Inode, ledger: Ledger, copy: Copy): Promise<boolean> {
    const { ctx } = this;
    const { keepMs } = ctx.policy;
    const live = this.totals.get(ledger.id);
    // Before `done`, files can still get references.
    if (live === undefined || !ledger.done || copy.cold || keepMs === null ||
      ctx.now() - copy.written < keepMs || copy.packedFiles === live.files) return false;
    const liveBytes = live.bytes + live.files * MEMBER_OVERHEAD_BYTES;
    if (2 * liveBytes >= copy.size || copy.size - liveBytes < REPACK_SAVES_BYTES) return false;
    const { files, isUncertain } = await this.members(ledger.id);
    const [target] = await ctx.targets.writable([copy.target]);
    if (isUncertain || files.length === 0 || target === undefined) return false;
    await ctx.checkOwner();
    const ranges = files.map(({ segment }) => ({ offset: segment.at, length: segment.length }));
    async function* source(held: HeldTarget): AsyncGenerator<Uint8Array, Written> {
      const data = readChecked(held, copy.key, copy);
      return { ...yield* repack(data, copy, ranges), packedFiles: files.length };
    }
    try {
      const confirmed = await target.withSlot((held) =>
        upload(ctx, file, ledger.id, [held], source(held), copy.size));
      if (confirmed.length === 0) return false;
    } catch (e) {
      if (isBadObject(e)) await markBad(ctx, ledger.id, copy, e);
      else if (failureOf(e) === null) await verifyCopy(ctx, ledger.id, copy);
      throw e;
    }
    await retire(ctx, file, [copy]);
    ctx.stats.counters.repackedCopies++;
    return true;
  }
}

/** @returns the number of containers with work that could not be done */
export async function sweep(ctx: Context): Promise<number> {
  const { keepMs } = ctx.policy;
  await ctx.checkOwner();
  const pass = new Sweep(ctx, await liveTotals(ctx.volume), {
    covered: (await ctx.catalogue.coverage()).seq,
    expired: keepMs === null ? 0n : await ctx.catalogue.coveredAt(ctx.now() - keepMs),
  });
  for await (const ids of inBatches(ledgerIds(ctx.volume), BATCH_LEDGERS)) {
    await ctx.checkPolicy();
    await pass.run(ids);
  }
  return pass.failures;
}
