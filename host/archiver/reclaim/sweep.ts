/**
 * The keeper's periodic pass over all ledgers. It takes each through `judge.ts`, `facts.ts` and
 * `execute.ts`, and offers those in use to the merger (`keeper/merge.ts`).
 *
 * Two facts are too expensive to gather for one container
 *   - the catalogue: a first round collects the containers that ask for it, and a second round
 *     reads it and visits them again
 *   - the targets: the containers of a group wait for each other, and share a commit and a listing
 *
 * Invariant: a container waits for the others of its group for at most `EVIDENCE_POLLS`. After that
 * its facts are gathered again, in a smaller group.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { inBatches } from '../../util/async.js';
import { isNotOwner } from '../catalogue/catalogue.js';
import type { Ledger } from '../state/ledger.js';
import { ledgerPath, readLedgerOf } from '../state/ledger.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { walkLedgers } from '../store/ledger_walk.js';
import { failureOf } from '../targets/target.js';
import { execute } from './execute.js';
import { Gatherer } from './facts.js';
import { isSettled, judge } from './judge.js';
import type { Facts, Question, Verdict } from './verdict.js';

/** Ledgers that share one wait for all mounts to commit. */
const BATCH_LEDGERS = 256;
/** Containers and their members that share one reading of the catalogue; bounds memory. */
const WITNESS_MEMBERS_MAX = 100_000;
/** In units of `tuning.pollMs`. */
const EVIDENCE_POLLS = 30;
const GROUP_DIVISOR = 4;
const NO_BASE = 'sweep: nothing is deleted or repacked until the catalogue has a complete base';

export interface SweepOptions {
  /** Changes no ledger and no object. */
  isDryRun?: boolean;
  /** Gets each container that is in use, needs no work, and could expire. */
  onSettled?: (ledger: Ledger) => void;
  /** Gets each warning about work that could not be done. */
  onFailure?: (text: string) => void;
  /** Gets each verdict other than `ask`, after its execution. */
  onVerdict?: (ledger: Ledger, verdict: Verdict) => void;
}

interface Entry {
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

class Sweep {
  /** Work that could not be done. */
  failures = 0;
  /** The containers that wait for the catalogue's answer. */
  private readonly postponed = new Set<bigint>();
  private readonly logged = new Set<string>();
  private groupSize = BATCH_LEDGERS;

  constructor(private readonly ctx: Context, private readonly gatherer: Gatherer,
    private readonly o: SweepOptions) {}

  async firstRound(): Promise<void> {
    for await (const ids of inBatches(this.unsettled(), BATCH_LEDGERS)) await this.visitAll(ids);
  }

  async secondRound(): Promise<void> {
    const { gatherer, postponed } = this;
    while (postponed.size > 0) {
      const ids = new Set<bigint>();
      let members = 0;
      for (const id of postponed) {
        postponed.delete(id);
        ids.add(id);
        members += 1 + (gatherer.totals.get(id)?.files ?? 0);
        if (members >= WITNESS_MEMBERS_MAX) break;
      }
      const hasAnswer = await this.guarded('sweep', () => gatherer.readCatalogue(ids));
      if (hasAnswer === false) this.ctx.log.warn(NO_BASE);
      if (hasAnswer !== true) return;
      await this.guarded('sweep', () => gatherer.readFullTargets(ids));
      for await (const batch of inBatches(ids, BATCH_LEDGERS)) await this.visitAll(batch);
    }
  }

  private async *unsettled(): AsyncGenerator<bigint, void, undefined> {
    for await (const { id, ledger, isPadded } of walkLedgers(this.ctx)) {
      const facts = this.gatherer.plainFacts(id);
      if (ledger === null || !isPadded || !isSettled(ledger, facts)) yield id;
      else if (facts.policy.keepMs !== null) this.o.onSettled?.(ledger);
    }
  }

  private async visitAll(ids: readonly bigint[]): Promise<void> {
    await this.ctx.checkPolicy();
    const entries = await this.read(ids);
    while (entries.length > 0) {
      const group = entries.splice(0, this.groupSize);
      const stale = await this.visitGroup(group);
      if (stale.length > 0) this.groupSize = Math.ceil(group.length / GROUP_DIVISOR);
      entries.unshift(...stale);
    }
  }

  private async read(ids: readonly bigint[]): Promise<Entry[]> {
    const { ctx: { mender, volume }, gatherer, o: { isDryRun = false } } = this;
    const entries: Entry[] = [];
    for (const id of ids) {
      await this.guarded(`container ${id}`, async () => {
        await using file = await volume.openPath(ledgerPath(id));
        if (file === null) return;
        if (file.posix.size === 0 && !isDryRun) await volume.pad(ledgerPath(id));
        const ledger = await readLedgerOf(file, id);
        entries.push({ ledger, metaSeq: (await file.stat()).metaSeq });
      });
    }
    gatherer.ledgersWereRead();
    // A repair can drop the xattrs of a ledger and keep its file.
    const emptied = entries.flatMap(({ ledger: { id, copies } }) =>
      (copies.length === 0 && gatherer.totals.has(id) && !isDryRun ? id : []));
    const outcomes = await this.guarded('sweep', () => mender.restoreLedgers(emptied));
    return entries.filter(({ ledger }) => outcomes?.get(ledger.id) !== 'restored');
  }

  /** @returns those whose facts have become too old to act on */
  private async visitGroup(group: readonly Entry[]): Promise<Entry[]> {
    const { ctx: { clock, tuning }, gatherer } = this;
    const waiting: Visit[] = [];
    for (const { ledger, metaSeq } of group) {
      await this.guarded(`container ${ledger.id}`, async () => {
        const facts: Facts = { ...gatherer.plainFacts(ledger.id), metaSeq,
          replacements: new Map(), targets: new Map() };
        const verdicts = await this.decide(ledger, facts, ({ fact }) => fact !== 'targets');
        if (!questionsOf(verdicts).some(({ fact }) => fact === 'targets')) {
          await this.conclude(ledger, verdicts);
        } else {
          waiting.push({ ledger, metaSeq, facts, atMs: clock.monotonicMs() });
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
        this.conclude(ledger, await this.decide(ledger, facts, () => true)));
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

  private async conclude(ledger: Ledger, verdicts: readonly Verdict[]): Promise<void> {
    const { ctx, o } = this;
    const isFinal = questionsOf(verdicts).length === 0;
    if (!isFinal) this.postponed.add(ledger.id);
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
  const pass = new Sweep(ctx, await Gatherer.start(ctx, options.isDryRun === true), options);
  await pass.firstRound();
  await pass.secondRound();
  return pass.failures;
}
