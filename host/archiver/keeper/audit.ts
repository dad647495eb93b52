/**
 * Compares the ledgers with the targets' listings in both directions, and with the versions that
 * the catalogue has (`needed_versions.ts`). It only marks: the healer makes the copies.
 *
 * Invariants
 *   - a copy is marked bad only after its target has just denied it, not by a listing alone
 *   - a target that fails stays requested, and holds up no other
 */
import { hash } from 'node:crypto';
import { isOlder } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { inBatches } from '../../util/async.js';
import { Inventory } from '../catalogue/inventory.js';
import { endPass, reportPass } from '../passes.js';
import type { PooledTarget } from '../pool/target_pool.js';
import { requestAudit } from '../state/audit_requests.js';
import type { ValueOf } from '../state/family.js';
import { STATE } from '../state/keys.js';
import type { Ledger } from '../state/ledger.js';
import {
  LEDGER_DIRS, containerOfKey, containerTimeMs, isRetained, lackingTargets, ledgerDirs, ledgersIn,
  readLedger,
} from '../state/ledger.js';
import { placementIdOf } from '../state/rescan.js';
import type { Context } from '../store/context.js';
import { countKeys, saveKeyCounts } from '../store/key_needs.js';
import { walkLedgers } from '../store/ledger_walk.js';
import { LEDGERS_PER_SEARCH } from '../store/mender.js';
import { probeCopy, requestRepair } from '../store/objects.js';
import { isUnknown, unknownObjects, verifyCopy } from '../store/verify.js';
import { failureOf } from '../targets/target.js';
import { POLLS } from '../tuning.js';
import { requestHistory, usableCopies } from './needed_versions.js';

const UNKNOWN_LOGGED_MAX = 10;

/** Adds a key to a digest that does not depend on their order. That of no keys is 0. */
const withKey = (digest: number, key: string): number =>
  (digest + parseInt(hash('sha256', key).slice(0, 12), 16)) % 2 ** 48;

type Progress = ValueOf<typeof STATE.auditing>;

export class Audit {
  /** Containers that have just turned out to have no copy left. */
  lost = 0;
  /** The healer has new work. */
  hasMarked = false;
  private readonly inventory: Inventory;
  /** The targets that some rule names. */
  private readonly ruled: string[];
  private progress: Progress;

  constructor(private readonly ctx: Context) {
    this.ruled = [...new Set(ctx.policy.rules.flatMap((rule) => rule.copies))];
    this.inventory = new Inventory(ctx.spill);
    this.progress = { placement: placementIdOf(ctx.policy), at: ctx.now(), next: 0, unknown: {},
      digests: {}, keys: [], found: { partial: false, stranded: false } };
  }

  /** The result of `compare`. An audit that resumes after that step sets it instead. */
  get findings(): Pick<Progress, 'unknown' | 'found'> {
    return { unknown: this.progress.unknown, found: this.progress.found };
  }

  set findings(findings: Pick<Progress, 'unknown' | 'found'>) {
    Object.assign(this.progress, findings);
  }

  async compare(targets: readonly PooledTarget[]): Promise<void> {
    const { ctx } = this;
    await using inventory = this.inventory;
    for (const target of targets) {
      await this.attempt(target.name, () => inventory.list(target.io, ctx.stop));
    }
    const isResumed = await this.resume();
    await this.walk().finally(() => { endPass(ctx, 'inventory'); });
    await ctx.state.remove(STATE.auditing);
    await saveKeyCounts(ctx, this.progress.at, this.progress.keys);
    for (const name of inventory.targets.filter((each) => this.ruled.includes(each))) {
      await this.attempt(name, () => this.restoreLedgers(name));
    }
    for (const { name } of targets) {
      if (!inventory.targets.includes(name)) await requestAudit(ctx.volume, name);
      // A request can be newer than the comparison before the restart.
      else if (!isResumed) await ctx.state.remove(STATE.auditRequest.of(name));
    }
  }

  /** After `compare`. The copy pass applies new rules only to the files that exist. */
  async placeHistory(isWeekly: boolean, writeCatalogue: () => Promise<void>): Promise<void> {
    const { ctx, progress: { found } } = this;
    const rules = hash('sha256', JSON.stringify(ctx.policy.rules)).slice(0, 16);
    const isNew = (await ctx.state.get(STATE.history))?.rules !== rules;
    if (isNew ? found.partial : isWeekly && found.stranded) {
      await writeCatalogue();
      const { requests, isComplete } = await requestHistory(ctx);
      this.hasMarked ||= requests > 0;
      // The audit that follows the target's return tries again.
      if (!isComplete) return;
    }
    if (isNew) await ctx.state.set(STATE.history, { rules });
  }

  /** @returns whether it continues an interrupted comparison of the listed targets */
  private async resume(): Promise<boolean> {
    const { ctx, inventory: { targets } } = this;
    const saved = await ctx.state.get(STATE.auditing);
    const isResumed = saved?.placement === this.progress.placement &&
      !isOlder(saved.at, ctx.now(), ctx.tuning.rescanMs) &&
      targets.every((name) => Object.hasOwn(saved.unknown, name));
    if (isResumed) this.progress = saved;
    this.progress.unknown =
      Object.fromEntries(targets.map((name) => [name, isResumed ? saved.unknown[name] ?? 0 : 0]));
    return isResumed;
  }

  private async walk(): Promise<void> {
    const { ctx, ctx: { clock, tuning }, inventory, progress } = this;
    const dirs = await ledgerDirs(ctx.volume);
    for (let savedMs = clock.monotonicMs(); progress.next < LEDGER_DIRS; progress.next++) {
      const [dirNr, known] = [progress.next, new Set<string>()];
      reportPass(ctx, 'inventory', dirNr, LEDGER_DIRS, tuning.rescanMs);
      if (clock.monotonicMs() - savedMs >= POLLS.checkpoint * tuning.pollMs) {
        await ctx.state.set(STATE.auditing, progress);
        savedMs = clock.monotonicMs();
      }
      const ledgers = dirs.includes(dirNr) ? walkLedgers(ctx, await ledgersIn(ctx.volume, dirNr))
        : [];
      for await (const { id, ledger } of ledgers) {
        if (ledger === null) continue;
        for (const { target, key } of ledger.copies) known.add(`${target} ${key}`);
        if (containerTimeMs(id) < progress.at) countKeys(progress.keys, ledger);
        if (isRetained(ledger)) await this.check(ledger);
      }
      for (const name of inventory.targets) {
        await this.attempt(name, () => this.countUnknown(name, dirNr, known));
      }
    }
  }

  private async countUnknown(name: string, dirNr: number, known: Set<string>): Promise<void> {
    const { ctx, progress: { unknown, digests } } = this;
    for (const key of (await this.inventory.sizesIn(name, dirNr))?.keys() ?? []) {
      if (known.has(`${name} ${key}`) || !await isUnknown(ctx, ctx.targets.get(name), key)) {
        continue;
      }
      digests[name] = withKey(digests[name] ?? 0, key);
      unknown[name] = (unknown[name] ?? 0) + 1;
      if (unknown[name] > UNKNOWN_LOGGED_MAX) continue;
      ctx.log.warn(`target ${name}: ${JSON.stringify(key)} is unknown to this volume`);
    }
  }

  /** No file refers to a container with only earlier versions, so only its objects show a loss. */
  private async restoreLedgers(name: string): Promise<void> {
    const { ctx, progress: { unknown, digests } } = this;
    const searched = await ctx.state.get(STATE.searched);
    // Foreign objects must not cause a reading of the catalogue in every audit.
    if ((digests[name] ?? 0) === (searched?.[name] ?? 0)) return;
    const objects = unknown[name] === 0 ? [] : unknownObjects(ctx, ctx.targets.get(name));
    let [count, digest, isCertain] = [0, 0, true];
    for await (const batch of inBatches(objects, LEDGERS_PER_SEARCH)) {
      const ids = batch.flatMap(({ key }) => containerOfKey(key) ?? []);
      const outcomes = await ctx.mender.restoreLedgers(ids);
      const left = batch.map(({ key }) => key)
        .filter((key) => outcomes.get(containerOfKey(key) ?? -1n) !== 'restored');
      count += left.length;
      digest = left.reduce(withKey, digest);
      isCertain &&= ids.every((id) => outcomes.get(id) !== 'unknown');
      this.hasMarked ||= left.length < batch.length;
    }
    unknown[name] = count;
    if (isCertain) await ctx.state.set(STATE.searched, { ...searched, [name]: digest });
  }

  private async attempt(target: string, work: () => Promise<void>): Promise<void> {
    try {
      await work();
    } catch (e) {
      if (failureOf(e) === null) throw e;
      this.ctx.log.warn(`cannot list the containers: ${asScoutfsError(e).message}`);
      await this.giveUp(target);
    }
  }

  private giveUp(target: string): Promise<void> {
    Reflect.deleteProperty(this.progress.unknown, target);
    return this.inventory.drop(target);
  }

  private async check(ledger: Ledger): Promise<void> {
    const { ctx, inventory, ruled, progress: { found } } = this;
    const [{ id }, usable] = [ledger, usableCopies(ctx, ledger)];
    let left = usable.length;
    for (const copy of usable) {
      if (await inventory.has(copy) !== false) continue;
      const health = await probeCopy(ctx, id, copy);
      if (health === 'bad') left--;
      // The rest of its objects would be unreachable too.
      if (!ctx.targets.get(copy.target).isWorthTrying('read')) await this.giveUp(copy.target);
    }
    this.hasMarked ||= left < usable.length;
    // The sweep may have deleted it since the walk has read it.
    const now = left === 0 && usable.length > 0 ? await readLedger(ctx.volume, id) : null;
    if (now !== null && isRetained(now) && usableCopies(ctx, now).length === 0) this.lost++;
    // An object can come back, as when the rest of a moved target arrives.
    for (const copy of usable.length === 0 ? ledger.copies : []) {
      if (await inventory.has(copy) !== true) continue;
      if (await verifyCopy(ctx, id, copy) === 'good') usable.push(copy);
    }
    if (ledger.dead !== null && !ledger.repair && lackingTargets(ctx.policy, ledger).length > 0) {
      await requestRepair(ctx, id, []);
      this.hasMarked = true;
    }
    if (usable.length === 0) return;
    const whole = ruled.filter((name) =>
      usable.some(({ target, gaps }) => target === name && gaps.length === 0));
    found.partial ||= whole.length < ruled.length;
    found.stranded ||= whole.length === 0 && usable.some(({ target }) => !ruled.includes(target));
  }
}
