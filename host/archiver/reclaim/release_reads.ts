/**
 * Reads a doubtful copy before its online data is released, so that corruption is found while the
 * file can still be copied again. A copy is *doubtful* if nobody has read it since its target
 * moved, or if it is the only one of its rule and was last read `tuning.trustMs` ago. A file waits
 * for a read only if all its copies are doubtful.
 *
 * Invariants
 *   - a process reads a container once for all its files, and that is its periodic verification
 *   - while processes wait for space, no release waits for a read, and running reads end
 *   - a target with several transfer slots keeps one free for staging and for new files
 *   - recording a read does not make the releases of this process wait for a catalogue part
 */
import { isDeepStrictEqual } from 'node:util';
import { isOlder } from '../../observe/archive/stored.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { Gate } from '../../util/async.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import type { Copy, Ledger } from '../state/ledger.js';
import { countsForPolicy, isSameObject, ledgerPath, objectKey, readLedgerOf }
  from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import type { Stop } from '../stop.js';
import type { Context } from '../store/context.js';
import { holds } from '../store/inspect.js';
import type { Moves } from '../store/moved_targets.js';
import { isUnreadSinceMove } from '../store/moved_targets.js';
import { verifyCopy } from '../store/verify.js';
import { MINUTE_MS } from '../tuning.js';

/** Files whose copies have been read are released at this interval, while other reads continue. */
const GROUP_MS = MINUTE_MS;
const REMEMBERED_MAX = 16_384;

/** A copy that has to be read before a release. */
export interface Unread {
  id: bigint;
  copy: Copy;
}

/** A ledger as the catalogue had it before a read. */
interface Catalogued {
  ledger: Ledger;
  metaSeq: bigint;
}

const instances = new WeakMap<Context, ReleaseReads>();

function withoutReadTimes(ledger: Ledger): Ledger {
  return { ...ledger, copies: ledger.copies.map((copy) => ({ ...copy, verified: 0 })) };
}

export class ReleaseReads {
  /** By object. They never reject. */
  private readonly running = new Map<string, Promise<void>>();
  /** By object: when this process has found it good. */
  private readonly goodMs = new BoundedCache<string, number>(REMEMBERED_MAX);
  private readonly catalogued = new BoundedCache<bigint, Catalogued>(REMEMBERED_MAX);
  private readonly gates = new Map<string, Gate>();

  private constructor(private readonly ctx: Context) {}

  /** All releases of a context share their reads. */
  static of(ctx: Context): ReleaseReads {
    return instances.getOrInsertComputed(ctx, () => new ReleaseReads(ctx));
  }

  /** @param targets whose copies replace the segment @returns null if it needs no read */
  unreadFor(ledger: Ledger | null, segment: Segment, targets: readonly string[], moves: Moves):
  Unread | null {
    if (ledger === null || this.ctx.targets.isSpaceShort) return null;

    // The same copies as those that `Evidence` probes.
    const copies = targets.flatMap((name) => ledger.copies.find((copy) =>
      copy.target === name && countsForPolicy(copy) && holds(copy, segment)) ?? []);
    if (!copies.every((copy) => this.isDoubtful(copy, copies.length === 1, moves))) return null;

    const copy = copies.find((each) => this.mayRead(each));
    return copy === undefined ? null : { id: ledger.id, copy };
  }

  /** Whether `unreadFor` can return this copy. @param isOnly no other copy replaces its data */
  mayNeedRead(copy: Copy, isOnly: boolean, moves: Moves): boolean {
    return this.isDoubtful(copy, isOnly, moves) && this.mayRead(copy);
  }

  /** The last change of a ledger that the catalogue must have before a release. */
  neededSeq(ledger: Ledger, metaSeq: bigint): bigint {
    const before = this.catalogued.get(ledger.id);
    const isSame = before !== undefined &&
      isDeepStrictEqual(before.ledger, withoutReadTimes(ledger));
    return isSame ? before.metaSeq : metaSeq;
  }

  /**
   * Reads the copies of some files, and yields each file once it has nothing left to wait for. A
   * read can have failed, so the caller has to judge the file again.
   */
  async *readFor<F>(files: ReadonlyMap<F, readonly Unread[]>, stop?: Stop):
  AsyncGenerator<F[], void, undefined> {
    for (const unread of [...files.values()].flat()) this.start(unread);

    const left = new Map(files);
    while (left.size > 0) {
      await this.wait([...left.values()].flat(), stop);
      const ready = [...left].filter(([, its]) => its.every((each) => !this.awaited(each)));
      for (const [file] of ready) left.delete(file);
      if (ready.length > 0) yield ready.map(([file]) => file);
    }
  }

  private isDoubtful(copy: Copy, isOnly: boolean, moves: Moves): boolean {
    const { ctx } = this;
    const isOld = (readMs: number): boolean => isOlder(readMs, ctx.now(), ctx.tuning.trustMs);
    // The policy of a sampled target accepts copies that have not been read for long.
    const hasAged = isOnly && isOld(copy.verified) &&
      ctx.targets.get(copy.target).spec.verifySample === undefined;
    if (!hasAged && !isUnreadSinceMove(moves, copy)) return false;

    return isOld(this.goodMs.get(objectKey(copy)) ?? 0);
  }

  /** A read would otherwise load a cartridge, need a thaw, or contradict `verify: never`. */
  private mayRead({ target, cold }: Copy): boolean {
    const { io, spec } = this.ctx.targets.get(target);
    return !cold && !io.cold && spec.sequential !== true && spec.verifyMs !== null;
  }

  /** An agent has other files to release, so it leaves the reads of a stalled target running. */
  private isStalled({ target }: Copy): boolean {
    const { targets } = this.ctx;
    return targets.skips.transfers && targets.get(target).hasStalledTransfer;
  }

  /** @returns the read, if it is running and worth waiting for */
  private awaited({ copy }: Unread): Promise<void> | undefined {
    if (this.ctx.targets.isSpaceShort || this.isStalled(copy)) return undefined;
    return this.running.get(objectKey(copy));
  }

  private async wait(all: readonly Unread[], stop?: Stop): Promise<void> {
    const { ctx, ctx: { clock, tuning } } = this;
    const endMs = clock.monotonicMs() + GROUP_MS;
    for (const unread of all) {
      for (let read = this.awaited(unread); read !== undefined; read = this.awaited(unread)) {
        ctx.stop.check();
        stop?.check();
        if (clock.monotonicMs() >= endMs) return;
        await ctx.stop.waitFor(read, tuning.pollMs / 4);
      }
    }
  }

  private start(unread: Unread): void {
    const { ctx } = this;
    const { id, copy } = unread;
    const key = objectKey(copy);
    const { parallel } = ctx.targets.get(copy.target).spec;
    const gate = this.gates.getOrInsert(copy.target, new Gate(Math.max(1, parallel - 1)));
    // The release pass would otherwise queue every container of the volume behind a stall.
    if (this.running.has(key) || (gate.hasQueue && this.isStalled(copy))) return;

    const read = gate.run(() => this.read(unread)).catch((e: unknown) => {
      const { errno, message } = asScoutfsError(e);
      if (errno !== 'EINTR' && !ctx.stop.stopped) ctx.log.warn(`container ${id}: ${message}`);
    });
    this.running.set(key, read.finally(() => this.running.delete(key)));
  }

  /** @throws EINTR */
  private checkWanted(): void {
    this.ctx.stop.check();
    if (this.ctx.targets.isSpaceShort) throw errnoError('EINTR', 'processes wait for space');
  }

  private async read({ id, copy: seen }: Unread): Promise<void> {
    const { ctx } = this;
    this.checkWanted();
    const ledger = await this.readAndRemember(id);
    const copy = ledger?.copies.find((each) => isSameObject(each, seen) && countsForPolicy(each));
    // Another agent may have read it meanwhile.
    if (copy?.verified !== seen.verified) return;

    const health = await verifyCopy(ctx, id, copy, {
      checkWanted: () => { this.checkWanted(); },
      // A changed ledger stops the releases of other processes until the target accepts a part.
      keepsLedger: ctx.targets.get(copy.target).problem('write') !== null,
    });
    if (health === 'good') this.goodMs.set(objectKey(copy), ctx.now());
  }

  private async readAndRemember(id: bigint): Promise<Ledger | null> {
    const { catalogue, volume } = this.ctx;
    await using file = await volume.openPath(ledgerPath(id));
    if (file === null) return null;

    const ledger = await readLedgerOf(file, id);
    const { seq } = await catalogue.coverage();
    // Last, so that it covers every change that the other two results can lack.
    const { metaSeq } = await file.stat();
    if (metaSeq <= seq) this.catalogued.set(id, { ledger: withoutReadTimes(ledger), metaSeq });
    return ledger;
  }
}
