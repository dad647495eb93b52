/**
 * Gathers the facts that `judge.ts` asks for. It decides nothing.
 *
 * Invariants
 *   - the order is: read the ledger, wait for all mounts to commit, search for its files, use the
 *     catalogue's answer, look at the targets, commit
 *   - one commit and one look at the targets serve many containers, but only those whose searches
 *     came before, and only for `CLEARANCE_POLLS`
 */
import { countOf } from '../../observe/archive/stored.js';
import type { U64Set } from '../../util/u64_set.js';
import type { Needs } from '../catalogue/needs.js';
import type { Copy, Ledger } from '../state/ledger.js';
import { countsForPolicy, isReadable, ledgerPath } from '../state/ledger.js';
import { membersOf } from '../state/members.js';
import type { Tenure } from '../state/tenure.js';
import { isInherited } from '../state/tenure.js';
import type { Context } from '../store/context.js';
import { keepInForce } from '../store/keep.js';
import type { Health } from '../store/objects.js';
import { probeCopy, probeUpload } from '../store/objects.js';
import { verifyCopy } from '../store/verify.js';
import { getJson } from '../volume/volume.js';
import { holdsPurged } from './erasure.js';
import { FullTargets, UNNEEDED } from './full_target.js';
import { hasSuccessors } from './successors.js';
import type {
  Facts, PlainFacts, Question, SweepFacts, TargetFacts, UnneededMark,
} from './verdict.js';
import { catalogueNeeds } from './witness.js';

/** In units of `tuning.pollMs`. */
const CLEARANCE_POLLS = 5;
const VERIFIED_MAX = 100_000;

/** A commit and a check of ownership. */
interface Clearance {
  untilMs: number;
  targets: Map<string, TargetFacts>;
}

export class Gatherer implements AsyncDisposable {
  /** The catalogue's answer for the containers of `readCatalogue`; null in the first round. */
  private needs: Needs | null = null;
  private settled: Promise<unknown> | null = null;
  private clearance: Clearance | null = null;
  /** The objects that this sweep has read. It asks only for their size again. */
  private readonly verified = new Set<string>();

  private constructor(private readonly ctx: Context, private readonly shared: SweepFacts,
    readonly full: FullTargets, private readonly isDryRun: boolean,
    private readonly tenure: Tenure) {}

  /** @param isDryRun reads no container, and does not mark the bad ones that it finds */
  static async start(ctx: Context, isDryRun: boolean): Promise<Gatherer> {
    const { catalogue, tuning: { abandonMs, coldKeepMs } } = ctx;
    const [{ tenure }, { keepMs }] = [await catalogue.checkOwner(), await keepInForce(ctx)];
    const policy = { targets: ctx.policy.targets, keepMs };
    const { jump, ms: elapsedMs } = await catalogue.tick();
    const coveredSeq = (await catalogue.coverage()).seq;
    const expiredSeq = keepMs === null ? 0n : await catalogue.coveredFor(keepMs);
    const full = await FullTargets.find(ctx);
    return new Gatherer(ctx, {
      policy, abandonMs, coldKeepMs, coveredSeq, expiredSeq, elapsedMs, fullTargets: full.names,
      isClockSuspect: (jump?.ageMs ?? Infinity) < Math.min(ctx.tuning.retryMs, keepMs ?? Infinity),
    }, full, isDryRun, tenure);
  }

  /** See `Dormant.load`. */
  get terms(): string {
    return [this.ctx.policyId, this.shared.policy.keepMs, this.tenure.inheritedMs].join();
  }

  plainFacts(id: bigint, live: PlainFacts['live']): PlainFacts {
    const { ctx, shared, shared: { policy } } = this;
    const facts = { ...shared, nowMs: ctx.now(), live };
    if (isInherited(this.tenure, id)) {
      return { ...facts, policy: { ...policy, keepMs: null }, keptBy: 'inheritance' };
    }
    return policy.keepMs === ctx.policy.keepMs ? facts : { ...facts, keptBy: 'hold' };
  }

  /** Call it after reading ledgers, and before the questions about them. */
  ledgersWereRead(): void {
    this.settled = null;
  }

  /** @returns false while there is no complete catalogue @throws EAGAIN, NOT_OWNER */
  async readCatalogue(ids: U64Set): Promise<boolean> {
    await this[Symbol.asyncDispose]();
    this.needs = await catalogueNeeds(this.ctx, ids);
    return this.needs !== null;
  }

  /** Whether a question has to wait for `readCatalogue`. */
  isPostponed({ fact }: Question): boolean {
    return this.needs === null && (fact === 'catalogue' || fact === 'isOnlyForDeleted');
  }

  /** Looks at the targets and commits, unless that is recent and no search has followed. */
  async clear(): Promise<Clearance> {
    const { catalogue, clock, targets, tuning, volume } = this.ctx;
    if (this.clearance !== null && clock.monotonicMs() < this.clearance.untilMs) {
      return this.clearance;
    }
    const reachable = await Promise.all(targets.all.map((target) => target.isReachable('read')));
    const survey = reachable.includes(true) ? await catalogue.survey() : null;
    const full = await catalogue.fullTargets();
    // The deletion of the last file may be uncommitted, and a crash would bring the file back.
    if (!this.isDryRun) await volume.sync();
    this.clearance = {
      untilMs: clock.monotonicMs() + CLEARANCE_POLLS * tuning.pollMs,
      targets: new Map(targets.all.map(({ name }, i) => [name, { isReachable: reachable[i] === true,
        coveredSeq: survey?.targets.get(name)?.seq ?? 0n, isFull: full.includes(name) }])),
    };
    return this.clearance;
  }

  /** Adds the answer to `facts`. @throws NOT_OWNER */
  async answer(question: Question, ledger: Ledger, facts: Facts): Promise<void> {
    const { ctx } = this;
    if (question.fact === 'targets') {
      facts.targets = (await this.clear()).targets;
      return;
    }
    this.clearance = null;
    switch (question.fact) {
      case 'unneededMark':
        facts.unneededMark = await this.unneededMark(ledger.id);
        break;
      case 'members':
        await (this.settled ??= ctx.state.settle(ctx.clock));
        facts.members = await membersOf(ctx.volume, ledger.id);
        break;
      case 'catalogue':
        facts.catalogue = await (this.needs as Needs).of(ledger.id);
        break;
      case 'isOnlyForDeleted':
        facts.isOnlyForDeleted = await this.full.isUnneeded(ledger.id, this.needs as Needs);
        break;
      case 'successors':
        facts.successors = await hasSuccessors(ctx, ledger, (id, copy) =>
          // A successor can be on another target, which may expire it.
          ctx.targets.get(copy.target).checkExpiry(copy.key)
            .then(() => this.verify(id, copy), () => 'unreachable'));
        break;
      case 'replacements':
        facts.replacements.set(question.target, await this.replacements(ledger, question.target,
          facts.purge));
    }
  }

  /** Drops the catalogue's answers. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.needs?.[Symbol.asyncDispose]();
    this.needs = null;
    await this.full[Symbol.asyncDispose]();
  }

  private async unneededMark(id: bigint): Promise<UnneededMark | null> {
    await using file = await this.ctx.volume.openPath(ledgerPath(id));
    const f = file && await getJson(file, UNNEEDED);
    return typeof f?.['dead'] !== 'number' ? null : { dead: f['dead'],
      since: countOf(f['since'], UNNEEDED), elapsed: countOf(f['elapsed'], UNNEEDED) };
  }

  private async probe(id: bigint, copy: Copy): Promise<Health> {
    const health = await probeCopy(this.ctx, id, copy, { marksBad: !this.isDryRun });
    return health === 'good' && !this.isDryRun ? probeUpload(this.ctx, copy) : health;
  }

  private async verify(id: bigint, copy: Copy): Promise<Health> {
    const name = `${copy.target}:${copy.key}`;
    if (this.isDryRun || this.verified.has(name)) return this.probe(id, copy);
    const health = await verifyCopy(this.ctx, id, copy);
    if (this.verified.size === VERIFIED_MAX) this.verified.clear();
    if (health !== 'good') return health;

    this.verified.add(name);
    return probeUpload(this.ctx, copy);
  }

  private async replacements({ id, copies }: Ledger, target: string,
    purge: Facts['purge']): Promise<{ copies: Copy[]; isComplete: boolean }> {
    const counts = purge === undefined ? countsForPolicy : isReadable;
    // A purge does not wait for `keep`, in which verification would find a corrupt replacement.
    const check = (copy: Copy): Promise<Health> =>
      (purge && !holdsPurged(copy, purge.erasure) ? this.verify(id, copy) : this.probe(id, copy));
    const shown = { copies: [] as Copy[], isComplete: true };
    for (const copy of copies.filter((each) => each.target === target && counts(each))) {
      // Nothing is deleted on a target that has left the policy.
      const health = this.ctx.targets.find(target) === undefined ? 'good' : await check(copy);
      if (health === 'good') shown.copies.push(copy);
      if (health === 'unreachable') shown.isComplete = false;
    }
    return shown;
  }
}
