/**
 * The keeper's periodic pass over the ledgers. It takes each through `judge.ts`, `facts.ts` and
 * `execute.ts`, and offers those in use to the merger (`keeper/merge.ts`).
 *
 * Two facts are too expensive to gather for one container
 *   - the catalogue: a first round collects the containers that ask for it, and a second round
 *     reads it and visits them again
 *   - the targets: the containers of a group wait for each other, and share a commit and a listing
 *
 * Invariants
 *   - a container waits for the others of its group for at most `EVIDENCE_POLLS`. After that its
 *     facts are gathered again, in a smaller group.
 *   - a batch that can delete starts only on a recent reading of the catalogue (`validityMs`)
 */
import { asScoutfsError } from '../../observe/errors.js';
import { inBatches } from '../../util/async.js';
import { U64Set } from '../../util/u64_set.js';
import { isNotOwner } from '../catalogue/catalogue.js';
import { Rows } from '../spill/rows.js';
import { validityMs } from '../keeper/needed_versions.js';
import { endPass, reportPass } from '../passes.js';
import type { Ledger } from '../state/ledger.js';
import { dirNrOf, ledgerDirs, ledgerPath, ledgersIn, readLedgerOf } from '../state/ledger.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { walkLedgers } from '../store/ledger_walk.js';
import type { Live } from '../store/live_totals.js';
import { LiveTotals } from '../store/live_totals.js';
import { failureOf } from '../targets/target.js';
import { Dormant } from './dormant.js';
import type { Purge } from './erasure.js';
import { execute } from './execute.js';
import { Gatherer } from './facts.js';
import { isDormant, isSettled, judge } from './judge.js';
import type { Facts, Question, Verdict } from './verdict.js';

/** Ledgers that share one wait for all mounts to commit. */
const BATCH_LEDGERS = 256;
/** For the progress: a visit in the second round takes as long as reading so many ledgers. */
const VISIT_COST = 100;
/** In units of `tuning.pollMs`. */
const EVIDENCE_POLLS = 30;
const GROUP_DIVISOR = 4;
const NO_BASE = 'sweep: nothing is deleted or repacked until the catalogue has a complete base';

export interface SweepOptions {
  /** Changes no ledger and no object. */
  isDryRun?: boolean;
  /** Visits only these containers, and does nothing else to them. */
  purge?: Purge;
  /** Of the keeper's periodic sweep, which skips dormant ledgers in a large archive. */
  intervalMs?: number;
  /**
   * Gets each container that is in use, needs no work, and could expire.
   * @returns whether it wants the container from the next sweep too
   */
  onSettled?: (ledger: Ledger) => boolean;
  /** Gets each warning about work that could not be done. */
  onFailure?: (text: string) => void;
  /** Gets each verdict other than `ask`, after its execution. */
  onVerdict?: (ledger: Ledger, verdict: Verdict) => void;
}

interface Container {
  id: bigint;
  live: Live | null;
}

interface Entry {
  live: Live | null;
  ledger: Ledger;
  metaSeq: bigint;
}

interface Visit extends Entry {
  facts: Facts;
  /** When its gathering ended. */
  atMs: number;
}

function questionsOf(verdicts: readonly Verdict[]): Question[] {
  return verdicts.filter((verdict) => verdict.action === 'ask');
}

type Postponed = Container & { mayDelete: boolean };

class Sweep {
  /** Work that could not be done. */
  failures = 0;
  /** The containers that wait for the catalogue's answer. */
  private readonly asking = new U64Set();
  private readonly progress = { done: 0, total: 0 };
  private readonly logged = new Set<string>();
  private groupSize = BATCH_LEDGERS;

  /** @param postponed receives the containers of `asking`, with their totals */
  constructor(private readonly ctx: Context, private readonly gatherer: Gatherer,
    private readonly postponed: Rows<[dirNr: number, id: bigint], Postponed>,
    private readonly o: SweepOptions) {}

  async run(): Promise<void> {
    for await (const batch of inBatches(this.unsettled(), BATCH_LEDGERS)) {
      await this.visitAll(batch);
    }
    await this.secondRound();
  }

  private async secondRound(): Promise<void> {
    const { ctx, ctx: { clock }, asking, gatherer } = this;
    let untilMs: number | null = null;
    for await (const { batch, mayDelete } of this.postponedBatches()) {
      const startMs = clock.monotonicMs();
      // A repack deletes nothing: the replaced object gets its own evidence after `keep`.
      if (untilMs === null || (mayDelete && startMs > untilMs)) {
        const hasAnswer = await this.guarded('sweep', () => gatherer.readCatalogue(asking));
        if (hasAnswer === false) ctx.log.warn(NO_BASE);
        if (hasAnswer !== true) return;
        await this.guarded('sweep', () => gatherer.full.readCatalogues(asking));
        untilMs = clock.monotonicMs() + validityMs(ctx, clock.monotonicMs() - startMs);
      }
      await this.visitAll(batch);
      this.advance(VISIT_COST * batch.length);
    }
  }

  private advance(work: number): void {
    const { ctx, o, postponed, progress } = this;
    progress.done += work;
    reportPass(ctx, 'sweep', progress.done, progress.total + VISIT_COST * postponed.count,
      o.intervalMs);
  }

  private async *unsettled(): AsyncGenerator<Container, void, undefined> {
    const { ctx, gatherer, o } = this;
    if (o.purge !== undefined) {
      for (const id of o.purge.containers) yield { id, live: null };
      return;
    }

    await using all = await LiveTotals.read(ctx);
    const dirs = await ledgerDirs(ctx.volume);
    const dormant = o.intervalMs === undefined || all.containers < ctx.tuning.manyContainers ? null
      : await Dormant.load(ctx, gatherer.terms, all.containers, dirs);
    this.progress.total = all.containers;
    this.advance(0);
    for (const dirNr of dirs) {
      ctx.stop.check();
      const [totals, entries] = [await all.in(dirNr), await ledgersIn(ctx.volume, dirNr)];
      const active: bigint[] = [];
      const selected = dormant?.select(dirNr, entries, totals) ?? entries;
      for await (const { id, ino, ledger, isPadded } of walkLedgers(ctx, selected)) {
        const facts = gatherer.plainFacts(id, totals.get(id) ?? null);
        let isActive =
          ledger === null || !isPadded || !isDormant(ledger, facts, dormant?.periodMs ?? 0);
        if (ledger === null || !isPadded || !isSettled(ledger, facts)) {
          yield { id, live: facts.live };
        } else if (facts.policy.keepMs !== null && o.onSettled?.(ledger) === true) {
          isActive = true;
        }
        if (isActive) active.push(ino);
      }
      await this.guarded('sweep', async () => dormant?.note(dirNr, active, totals));
      this.advance(totals.size);
    }
  }

  private async postpone({ ledger: { id, dead, old }, live }: Entry): Promise<void> {
    this.asking.add(id);
    const mayDelete = dead !== null || live === null || old.length > 0;
    await this.postponed.add([dirNrOf(id), id], { id, live, mayDelete });
  }

  private async *postponedBatches(): AsyncGenerator<{ batch: Container[]; mayDelete: boolean }> {
    const { batchMembers } = this.ctx.tuning;
    let next = { batch: [] as Container[], mayDelete: false, members: 0 };
    for await (const { id, live, mayDelete } of this.postponed.drain()) {
      next.batch.push({ id, live });
      next.mayDelete ||= mayDelete;
      next.members += live?.files ?? 0;
      if (next.batch.length < BATCH_LEDGERS && next.members < batchMembers) continue;
      yield next;
      next = { batch: [], mayDelete: false, members: 0 };
    }
    if (next.batch.length > 0) yield next;
  }

  private async visitAll(batch: readonly Container[]): Promise<void> {
    await this.ctx.checkPolicy();
    const entries = await this.read(batch);
    while (entries.length > 0) {
      const group = entries.splice(0, this.groupSize);
      const stale = await this.visitGroup(group);
      if (stale.length > 0) this.groupSize = Math.ceil(group.length / GROUP_DIVISOR);
      entries.unshift(...stale);
    }
  }

  private async read(batch: readonly Container[]): Promise<Entry[]> {
    const { ctx: { mender, volume }, gatherer, o: { isDryRun = false } } = this;
    const entries: Entry[] = [];
    for (const { id, live } of batch) {
      await this.guarded(`container ${id}`, async () => {
        await using file = await volume.openPath(ledgerPath(id));
        if (file === null) return;
        if (file.posix.size === 0 && !isDryRun) await volume.pad(ledgerPath(id));
        const ledger = await readLedgerOf(file, id);
        entries.push({ ledger, live, metaSeq: (await file.stat()).metaSeq });
      });
    }
    gatherer.ledgersWereRead();
    // A repair can drop the xattrs of a ledger and keep its file.
    const emptied = entries.flatMap(({ ledger: { id, copies }, live }) =>
      (copies.length === 0 && live !== null && !isDryRun ? id : []));
    const outcomes = await this.guarded('sweep', () => mender.restoreLedgers(emptied));
    return entries.filter(({ ledger }) => outcomes?.get(ledger.id) !== 'restored');
  }

  /** @returns those whose facts have become too old to act on */
  private async visitGroup(group: readonly Entry[]): Promise<Entry[]> {
    const { ctx: { clock, tuning }, gatherer, o: { purge } } = this;
    const waiting: Visit[] = [];
    for (const entry of group) {
      const { ledger, live, metaSeq } = entry;
      await this.guarded(`container ${ledger.id}`, async () => {
        const facts: Facts = { ...gatherer.plainFacts(ledger.id, live), metaSeq,
          replacements: new Map(), targets: new Map() };
        if (purge) {
          const { step, timeMs } = purge;
          facts.purge = { step, timeMs, erasure: await purge.erasureOf(ledger.id) };
        }
        const verdicts = await this.decide(ledger, facts, ({ fact }) => fact !== 'targets');
        if (!questionsOf(verdicts).some(({ fact }) => fact === 'targets')) {
          await this.conclude(entry, verdicts);
        } else {
          waiting.push({ ...entry, facts, atMs: clock.monotonicMs() });
        }
      });
    }
    const startMs = clock.monotonicMs();
    if (waiting.length === 0 || !await this.guarded('sweep', () => gatherer.clear())) return [];
    // A container that is alone waits for this too.
    const limitMs = EVIDENCE_POLLS * tuning.pollMs + clock.monotonicMs() - startMs;
    const stale: Entry[] = [];
    for (const visit of waiting) {
      const { ledger, facts, atMs } = visit;
      if (group.length > 1 && clock.monotonicMs() - atMs > limitMs) {
        stale.push(visit);
        continue;
      }
      await this.guarded(`container ${ledger.id}`, async () =>
        this.conclude(visit, await this.decide(ledger, facts, () => true)));
    }
    return stale;
  }

  /** Judges until no question is left that can be answered now. */
  private async decide(ledger: Ledger, facts: Facts, isDue: (question: Question) => boolean):
  Promise<Verdict[]> {
    for (;;) {
      const verdicts = judge(ledger, facts);
      const question = questionsOf(verdicts).find((q) => isDue(q) && !this.gatherer.isPostponed(q));
      if (question === undefined) return verdicts;
      await this.gatherer.answer(question, ledger, facts);
    }
  }

  private async conclude(entry: Entry, verdicts: readonly Verdict[]): Promise<void> {
    const [{ ctx, o }, { ledger }] = [this, entry];
    const isFinal = questionsOf(verdicts).length === 0;
    if (!isFinal) await this.postpone(entry);
    const hasWork = o.isDryRun !== true &&
      verdicts.some(({ action }) => action !== 'keep' && action !== 'ask');
    await using file = hasWork ? await ctx.volume.openPath(ledgerPath(ledger.id)) : null;
    if (hasWork && file === null) return;
    const onDone = (verdict: Verdict): void => { o.onVerdict?.(ledger, verdict); };
    const targets = async (): Promise<Facts['targets']> => (await this.gatherer.clear()).targets;
    // One target that refuses does not hold up the verdicts on the others.
    const unlessTarget = (e: unknown): void => {
      if (failureOf(e) === null) throw e;
      this.noteFailure(`container ${ledger.id}`, e);
    };
    for (const verdict of verdicts) {
      // The second round repeats what the first has not changed.
      const isRepeated = !isFinal && (verdict.action === 'keep' || file === null);
      if (verdict.action === 'ask' || isRepeated) continue;
      if (file === null) onDone(verdict);
      else await execute(ctx, file, verdict, { targets, onDone }).catch(unlessTarget);
      if (verdict.action === 'keep' && verdict.isOverdue === true) {
        this.noteOverdue(ledger, verdict.reason, verdict.object?.target);
      }
    }
  }

  /** A reason that concerns a target is logged once. */
  private noteOverdue({ id }: Ledger, reason: string, target?: string): void {
    this.failures++;
    const key = `${target ?? id} ${reason}`;
    if (this.logged.has(key)) return;
    if (target !== undefined) this.logged.add(key);
    const where = target === undefined ? '' : ` on ${target}`;
    this.warn(`container ${id} is kept${where}: ${reason}`);
  }

  private warn(text: string): void {
    this.ctx.log.warn(text);
    this.o.onFailure?.(text);
  }

  /** @returns null after an error that concerns only `subject` */
  private async guarded<T>(subject: string, work: () => Promise<T>): Promise<T | null> {
    try {
      this.ctx.stop.check();
      return await work();
    } catch (e) {
      if (isFatal(e) || isNotOwner(e)) throw e;
      this.noteFailure(subject, e);
      return null;
    }
  }

  private noteFailure(subject: string, e: unknown): void {
    this.ctx.stop.check();
    this.warn(`${subject}: ${asScoutfsError(e).message}`);
    this.failures++;
  }
}

/** @returns the number of objects and containers with work that could not be done */
export async function sweep(ctx: Context, options: SweepOptions = {}): Promise<number> {
  await using gatherer = await Gatherer.start(ctx, options.isDryRun === true);
  await using postponed = new Rows<[number, bigint], Postponed>(ctx.spill);
  const pass = new Sweep(ctx, gatherer, postponed, options);
  await pass.run().finally(() => { endPass(ctx, 'sweep'); });
  return pass.failures;
}
