/**
 * What the steps of a survey share: which targets leave, and what the ledgers and the targets say
 * about a container.
 *
 * Invariants
 *   - a copy stays only if a remaining target shows it now and will not expire it, and it has
 *     left any write cache
 *   - a leaving target that is unreachable counts as having what the ledgers say
 */
import { U64Set } from '../../../util/u64_set.js';
import type { RetainedParts } from '../../catalogue/catalogue.js';
import type { Policy } from '../../policy/policy.js';
import { locationOf } from '../../policy/policy.js';
import type { PooledTarget } from '../../pool/target_pool.js';
import type { Copy, Ledger } from '../../state/ledger.js';
import { containerOfKey, isRetained, ledgerIds, readLedger } from '../../state/ledger.js';
import { referencedContainers } from '../../state/members.js';
import type { Context } from '../../store/context.js';
import { walkLedgers } from '../../store/ledger_walk.js';
import type { Search } from '../../store/mender.js';
import type { Health } from '../../store/objects.js';
import { confirmedCopies, probeCopy, probeUpload } from '../../store/objects.js';
import { trialTenure } from '../../store/trial_volume.js';
import { failureOf } from '../../targets/target.js';

export class Evidence {
  readonly remaining: readonly string[];
  /** The leaving targets, for messages. */
  readonly subject: string;
  /** Whether the survey may trust the online data, and repair the manager's state. */
  readonly isLive: boolean = true;
  private readonly listings = new Map<string, Promise<U64Set | null>>();
  private trial: ReturnType<typeof trialTenure> | null = null;

  constructor(readonly ctx: Context, readonly next: Policy, readonly leaving: readonly string[]) {
    this.remaining = next.targets.map(({ name }) => name).filter((name) => !leaving.includes(name));
    this.subject = `target ${leaving.join(', ')}`;
  }

  /** The leaving targets whose location stays under another name. A listing finds their objects. */
  get renamed(): string[] {
    const staying = this.next.targets.filter(({ name }) => this.remaining.includes(name));
    return this.leaving.filter((name) => {
      const spec = this.ctx.targets.find(name)?.spec;
      return spec !== undefined && staying.map(locationOf).includes(locationOf(spec));
    });
  }

  /** As `containersOn`, once for each survey. */
  listing(name: string): Promise<U64Set | null> {
    const listing = this.listings.get(name) ?? containersOn(this.ctx.targets.find(name));
    this.listings.set(name, listing);
    return listing;
  }

  /**
   * The leaving targets that may have copies which no ledger names. A copy that `forget` has
   * removed from its ledger can have become the last one since.
   */
  get searched(): string[] {
    return this.isLive ? this.leaving.filter((name) => !this.renamed.includes(name)) : [];
  }

  retainedParts(): Promise<RetainedParts> {
    return this.ctx.catalogue.retainedParts();
  }

  /** Whether the catalogue's versions in this container have not expired. */
  hasVersions(ledger: Ledger): Promise<boolean> {
    return Promise.resolve(isRetained(ledger));
  }

  /** Those of these files that will still need their copies after the command. */
  stillNeeded(inos: U64Set): Promise<U64Set> {
    return Promise.resolve(inos);
  }

  /** Restores the lost ledgers of existing files. @returns those that are still lost */
  async lostLedgers(): Promise<Map<bigint, Search<never>>> {
    const { mender, volume } = this.ctx;
    const lost = new Map<bigint, Search<never>>();
    for (const [id, outcome] of await mender.restoreLedgers(referencedContainers(volume))) {
      if (outcome !== 'restored') lost.set(id, outcome);
    }
    return lost;
  }

  ledger(id: bigint): Promise<Ledger | null> {
    return readLedger(this.ctx.volume, id);
  }

  /** Bad ones too: most members of a corrupt container are intact. */
  leavingCopies({ copies }: Ledger): Copy[] {
    return copies.filter(({ target }) => this.leaving.includes(target));
  }

  probeLeaving(id: bigint, copy: Copy): Promise<Health> {
    return probeCopy(this.ctx, id, copy);
  }

  async stayingCopies({ id, copies }: Ledger): Promise<Copy[]> {
    const { ctx } = this;
    const staying = copies.filter(({ target }) => this.remaining.includes(target));
    const shown = await confirmedCopies(ctx, id, staying, { mustLast: true });
    // A trial volume must not write to the target, which the check of the upload can do.
    if (await (this.trial ??= trialTenure(ctx)) !== null) return shown;

    const uploaded: Copy[] = [];
    for (const copy of shown) if (await probeUpload(ctx, copy) === 'good') uploaded.push(copy);
    return uploaded;
  }

  /**
   * The containers with a leaving copy and without a whole one that stays. Each step walks the
   * ledgers again, because the agents keep writing while an earlier step verifies files.
   * @param counts whether a remaining copy is good enough
   * @param mayLeave whether a leaving target may have a container, whatever its ledger says
   */
  async *exposed(counts: (copy: Copy) => boolean, mayLeave?: (id: bigint) => boolean):
  AsyncGenerator<{ ledger: Ledger; staying: Copy[] }> {
    for await (const ledger of this.ledgers()) {
      if (this.leavingCopies(ledger).length === 0 && mayLeave?.(ledger.id) !== true) continue;
      const staying = await this.stayingCopies({ ...ledger, copies: ledger.copies.filter(counts) });
      if (!staying.some(({ gaps }) => gaps.length === 0)) yield { ledger, staying };
    }
  }

  protected async *ledgers(): AsyncGenerator<Ledger> {
    for await (const walked of walkLedgers(this.ctx)) {
      // The walk hides read errors, and the second read throws them.
      const ledger = walked.ledger ?? await this.ledger(walked.id);
      if (ledger !== null) yield ledger;
    }
  }
}

/** The containers that a target lists. @returns null, meaning any, if it cannot be listed */
export async function containersOn(target: PooledTarget | undefined): Promise<U64Set | null> {
  if (target === undefined) return null;
  const ids = new U64Set();
  try {
    for await (const { key } of target.io.list('c/')) {
      const id = containerOfKey(key);
      if (id !== null) ids.add(id);
    }
  } catch (e) {
    if (failureOf(e) === null) throw e;
    return null;
  }
  return ids;
}

/** False only if the target's listing shows none. */
export async function mayHaveContainers(target: PooledTarget): Promise<boolean> {
  try {
    for await (const { key } of target.io.list('c/')) if (containerOfKey(key) !== null) return true;
    return false;
  } catch (e) {
    if (failureOf(e) === null) throw e;
    return true;
  }
}

/** The targets that some ledger has a copy on. @param names limits the search to these */
export async function targetsWithCopies(ctx: Context, names?: readonly string[]):
Promise<Set<string>> {
  const found = new Set<string>();
  if (names?.length === 0) return found;
  for await (const id of ledgerIds(ctx.volume)) {
    for (const { target } of (await readLedger(ctx.volume, id))?.copies ?? []) {
      if (names?.includes(target) ?? true) found.add(target);
    }
    if (found.size === names?.length) break;
  }
  return found;
}
