/**
 * Compares the ledgers with the targets' listings in both directions, and with the versions that
 * the catalogue has (`history.ts`). It only marks: the healer makes the copies.
 *
 *   state: arc.history   {rules}   the rules for which all earlier versions were requested
 *
 * Invariants
 *   - a copy is marked bad only after its target has just denied it, not by a listing alone
 *   - a target that fails stays requested, and holds up no other
 */
import { hash } from 'node:crypto';
import { asScoutfsError } from '../../observe/errors.js';
import type { PooledTarget } from '../pool/target_pool.js';
import { auditRequestName, requestAudit } from '../state/audit_requests.js';
import type { Ledger } from '../state/ledger.js';
import { isRetained, lackingTargets, readLedger } from '../state/ledger.js';
import type { Context } from '../store/context.js';
import { Inventory } from '../store/inventory.js';
import { walkLedgers } from '../store/ledger_walk.js';
import { probeCopy, requestRepair } from '../store/objects.js';
import { unknownObjects, verifyCopy } from '../store/verify.js';
import { failureOf } from '../targets/target.js';
import { requestHistory, usableCopies } from './history.js';

const UNKNOWN_LOGGED_MAX = 10;

export class Audit {
  /** By target that was listed: the objects that the volume does not know. */
  readonly unknown: Record<string, number> = {};
  /** Containers that have just turned out to have no copy left. */
  lost = 0;
  /** The healer has new work. */
  hasMarked = false;
  private readonly inventories = new Map<string, Inventory>();
  /** The targets that some rule names. */
  private readonly ruled: string[];
  /** Some container is not whole on all of those, or on any. */
  private readonly found = { partial: false, stranded: false };

  constructor(private readonly ctx: Context) {
    this.ruled = [...new Set(ctx.policy.rules.flatMap((rule) => rule.copies))];
  }

  async compare(targets: readonly PooledTarget[]): Promise<void> {
    const { ctx, inventories } = this;
    for (const target of targets) await this.list(target);
    for await (const { ledger } of walkLedgers(ctx)) {
      if (ledger !== null && isRetained(ledger)) await this.check(ledger);
    }
    for (const { name } of targets) {
      if (inventories.has(name)) await ctx.state.remove(auditRequestName(name));
      else await requestAudit(ctx.volume, name);
    }
  }

  /** After `compare`. The copy pass applies new rules only to the files that exist. */
  async placeHistory(isWeekly: boolean, writeCatalogue: () => Promise<void>): Promise<void> {
    const { ctx, found } = this;
    const rules = hash('sha256', JSON.stringify(ctx.policy.rules)).slice(0, 16);
    const isNew = (await ctx.state.get('history'))?.['rules'] !== rules;
    if (isNew ? found.partial : isWeekly && found.stranded) {
      await writeCatalogue();
      const { requests, isComplete } = await requestHistory(ctx);
      this.hasMarked ||= requests > 0;
      // The audit that follows the target's return tries again.
      if (!isComplete) return;
    }
    if (isNew) await ctx.state.set('history', { rules });
  }

  private async list(target: PooledTarget): Promise<void> {
    const { ctx } = this;
    const inventory = new Inventory();
    let count = 0;
    try {
      for await (const { key } of unknownObjects(ctx, target, inventory)) {
        if (++count > UNKNOWN_LOGGED_MAX) continue;
        ctx.log.warn(`target ${target.name}: ${JSON.stringify(key)} is unknown to this volume`);
      }
      this.unknown[target.name] = count;
      this.inventories.set(target.name, inventory);
    } catch (e) {
      if (failureOf(e) === null) throw e;
      ctx.log.warn(`cannot list the containers: ${asScoutfsError(e).message}`);
    }
  }

  private async check(ledger: Ledger): Promise<void> {
    const { ctx, found, inventories, ruled } = this;
    const [{ id }, usable] = [ledger, usableCopies(ctx, ledger)];
    let left = usable.length;
    for (const copy of usable.filter((each) => inventories.get(each.target)?.has(each) === false)) {
      const health = await probeCopy(ctx, id, copy);
      if (health === 'bad') left--;
      // The rest of its objects would be unreachable too.
      if (!ctx.targets.get(copy.target).isWorthTrying('read')) inventories.delete(copy.target);
    }
    this.hasMarked ||= left < usable.length;
    // The sweep may have deleted it since the walk has read it.
    const now = left === 0 && usable.length > 0 ? await readLedger(ctx.volume, id) : null;
    if (now !== null && isRetained(now) && usableCopies(ctx, now).length === 0) this.lost++;
    // An object can come back, as when the rest of a moved target arrives.
    for (const copy of usable.length === 0 ? ledger.copies : []) {
      if (inventories.get(copy.target)?.has(copy) !== true) continue;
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
