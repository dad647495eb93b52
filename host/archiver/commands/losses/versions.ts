/**
 * Finds the versions within `keep` (`keeper/needed_versions.ts`) that only the leaving targets
 * have, and asks the agent to copy them.
 *
 *   state: arc.forgotten.TARGET   {}   `forget` has ended, and no rule has named the target since
 */
import { asScoutfsError, errnoError } from '../../../observe/errors.js';
import { inBatches } from '../../../util/async.js';
import { counted, printable } from '../../../util/text.js';
import { U64Set } from '../../../util/u64_set.js';
import type { RetainedParts } from '../../catalogue/catalogue.js';
import { isNotOwner } from '../../catalogue/catalogue.js';
import { findLedgers } from '../../catalogue/earlier.js';
import type { Version } from '../../keeper/needed_versions.js';
import { containersWithoutLedger, readVersions, targetsWithout, versionsIn }
  from '../../keeper/needed_versions.js';
import type { Loss } from '../../policy/permit.js';
import { STATE } from '../../state/keys.js';
import type { Copy, Ledger } from '../../state/ledger.js';
import { containerOfKey, isReadable, isRetained, isUnused } from '../../state/ledger.js';
import { isPurged } from '../../state/purge_marks.js';
import type { Context } from '../../store/context.js';
import { holds } from '../../store/inspect.js';
import { openTipsOf, readTenure } from '../../state/tenure.js';
import { keepInForce } from '../../store/keep.js';
import { LEDGERS_PER_SEARCH, isLost } from '../../store/mender.js';
import { requestRepair } from '../../store/objects.js';
import { unknownObjects } from '../../store/verify.js';
import { failureOf } from '../../targets/target.js';
import type { Evidence } from './evidence.js';
import { targetsWithCopies } from './evidence.js';

export const COPY_OR_CONFIRM =
  "run 'scoutfs archive run --once' or wait for the agent; or give them up with --confirm";
/** The agent cannot copy from an object that no ledger names, but `restore` finds it. */
const RESTORE_OR_CONFIRM = 'try again when all targets are reachable; or restore those that you '
  + 'need, and give up the rest with --confirm';

/** @throws EAGAIN */
async function ledgersIn({ store }: RetainedParts, ids: readonly bigint[]):
Promise<Map<bigint, { ledger: Ledger }>> {
  const { found, isAllRead } = await findLedgers(store, ids, { warn: () => undefined });
  if (!isAllRead) throw errnoError('EAGAIN', 'a catalogue part cannot be read');
  return found;
}

/**
 * The unexpired containers without a ledger that these targets may have, in batches. Without a
 * listing, only the catalogue shows them.
 * @throws EAGAIN
 */
export async function* lostLedgersOn(ctx: Context, retained: RetainedParts,
  names: readonly string[]): AsyncGenerator<bigint[]> {
  const hasOpenTip = openTipsOf(await readTenure(ctx.volume)).length > 0;
  const keepMs = hasOpenTip ? null : (await keepInForce(ctx)).keepMs;
  const hasExpired = (ledger: Ledger): boolean => !isRetained(ledger) ||
    (isUnused(ledger) && ctx.now() - (ledger.dead?.since ?? 0) >= (keepMs ?? Infinity));

  for await (const ids of inBatches(containersWithoutLedger(ctx, retained), LEDGERS_PER_SEARCH)) {
    const found = await ledgersIn(retained, ids);
    yield ids.filter((id) => {
      const ledger = found.get(id)?.ledger;
      if (ledger === undefined) return true;
      return ledger.copies.some(({ target }) => names.includes(target)) && !hasExpired(ledger);
    });
  }
}

class LostVersions {
  count = 0;
  example: Version | null = null;
  hasForgottenCopy = false;
  private readonly ctx: Context;
  /** The containers whose versions are read from the catalogue. */
  private readonly ids = new U64Set();
  /** Of the leaving targets; null for a forgotten one that cannot be listed. */
  private readonly listings: (U64Set | null)[] = [];

  constructor(private readonly evidence: Evidence) {
    this.ctx = evidence.ctx;
  }

  /** @throws EAGAIN */
  async find(): Promise<void> {
    const { ctx, evidence, ids } = this;
    await this.listLeaving();
    if (evidence.isLive) await this.restoreLedgers();

    // A replaced copy stays for `keep`, so it is good enough here.
    for await (const { ledger } of evidence.exposed(isReadable, (id) => this.mayLeave(id))) {
      if (await evidence.hasVersions(ledger)) ids.add(ledger.id);
    }
    if (ids.size === 0) return;

    if (evidence.isLive) await this.writeCatalogue();
    await using versions = await readVersions(ctx, await this.retainedParts(), ids);
    const unlocated: bigint[] = [];
    for (const id of ids) {
      const ledger = await evidence.ledger(id);
      const members = (await versionsIn(versions, id))
        .filter(({ segment }) => ledger === null || !isPurged(ledger, segment));
      if (ledger !== null && !isLost(ledger)) await this.examine(ledger, members);
      else if (!await this.areAllCurrent(members)) unlocated.push(id);
    }
    await this.checkWereBad(unlocated);
  }

  private async listLeaving(): Promise<void> {
    const { ctx, evidence } = this;
    for (const name of evidence.searched) {
      const listing = await evidence.listing(name);
      if (listing === null && !await ctx.state.has(STATE.forgotten.of(name))) continue;
      this.listings.push(listing);
    }
  }

  /** Whether a leaving target may have a container, whatever its ledger says. */
  private mayLeave(id: bigint): boolean {
    return this.listings.some((ids) => ids === null || ids.has(id));
  }

  private async writeCatalogue(): Promise<void> {
    await this.ctx.catalogue.write({ drain: true }).catch((e: unknown) => {
      if (!isNotOwner(e) && asScoutfsError(e).code !== 'CATALOGUE_NOT_WRITTEN') throw e;
    });
  }

  private async areAllCurrent(versions: readonly Version[]): Promise<boolean> {
    for (const version of versions) if (!await this.isCurrent(version)) return false;
    return true;
  }

  /**
   * Without a ledger, nothing shows which targets have a version. But `forget` empties a ledger
   * whose only copies were unreadable, and the catalogue still names those.
   * @throws EAGAIN
   */
  private async checkWereBad(unlocated: readonly bigint[]): Promise<void> {
    const { ctx, evidence, evidence: { leaving } } = this;
    const lostError = (id: bigint): Error =>
      errnoError('EAGAIN', `container ${id} has lost its ledger`);

    for await (const ids of inBatches(unlocated, LEDGERS_PER_SEARCH)) {
      for (const name of leaving) {
        if (!await ctx.state.has(STATE.forgotten.of(name))) throw lostError(ids[0] as bigint);
      }

      const found = await ledgersIn(await this.retainedParts(), ids);
      for (const id of ids) {
        const copies = found.get(id)?.ledger.copies ?? [];
        const isNamed = (name: string): boolean => copies.some(({ target }) => target === name);
        if (copies.some(isReadable) || !leaving.every(isNamed)) throw lostError(id);

        // As in `examine`: most members of a corrupt container are intact.
        for (const copy of copies) {
          if (await evidence.probeLeaving(id, copy) === 'good') throw lostError(id);
        }
      }
    }
  }

  /** The lost ledger of a container that has only earlier versions would wait for the audit. */
  private async restoreLedgers(): Promise<void> {
    const { ctx, leaving, remaining } = this.evidence;
    // All objects of a target that was forgotten are unknown.
    const named = await targetsWithCopies(ctx, leaving);
    for (const name of leaving.filter((each) => !named.has(each))) {
      if (!await ctx.state.has(STATE.forgotten.of(name))) {
        await this.restoreUnlisted([name]);
      } else if ((await this.evidence.retainedParts()).isComplete) {
        // `forget` has relied on the remaining targets. `parts.ts` reports missing parts.
        await this.restoreUnlisted(remaining, (id) => this.mayLeave(id));
      }
    }
    for (const name of named) {
      const target = ctx.targets.find(name);
      if (target === undefined) continue;
      try {
        for await (const objects of inBatches(unknownObjects(ctx, target), LEDGERS_PER_SEARCH)) {
          await this.restore(objects.flatMap(({ key }) => containerOfKey(key) ?? []));
        }
      } catch (e) {
        if (failureOf(e) === null) throw e;
        await this.restoreUnlisted([name]);
      }
    }
  }

  private async restoreUnlisted(names: readonly string[],
    isWanted: (id: bigint) => boolean = () => true): Promise<void> {
    const retained = await this.retainedParts();
    for await (const ids of lostLedgersOn(this.ctx, retained, names)) {
      await this.restore(ids.filter(isWanted));
    }
  }

  /** @throws EAGAIN */
  private async restore(ids: readonly bigint[]): Promise<void> {
    const outcomes = await this.ctx.mender.restoreLedgers(ids);
    // An unreachable target matters only if it can have parts that the others lack.
    const unknown = ids.filter((id) => outcomes.get(id) === 'unknown');
    if (unknown.length > 0 && (await ledgersIn(await this.retainedParts(), unknown)).size > 0) {
      throw errnoError('EAGAIN', 'a lost ledger is not restored yet');
    }
    for (const [id, outcome] of outcomes) if (outcome !== 'restored') this.ids.add(id);
  }

  /** @throws EAGAIN */
  private async retainedParts(): Promise<RetainedParts> {
    const retained = await this.evidence.retainedParts();
    if (!retained.isComplete) throw errnoError('EAGAIN', retained.store.unreachable.join('; '));
    return retained;
  }

  private async examine(ledger: Ledger, versions: readonly Version[]): Promise<void> {
    const { ctx, evidence } = this;
    const staying = await evidence.stayingCopies(ledger);
    const going: Copy[] = [];
    const sources: Copy[] = [];
    for (const copy of evidence.leavingCopies(ledger)) {
      const health = await evidence.probeLeaving(ledger.id, copy);
      if (health === 'good' || (health === 'unreachable' && isReadable(copy))) going.push(copy);
      if (health === 'good' && isReadable(copy)) sources.push(copy);
    }

    const isUnrecorded = this.mayLeave(ledger.id) && evidence.leavingCopies(ledger).length === 0;
    const wanted = new Set<string>();
    for (const version of versions) {
      const has = (copy: Copy): boolean => holds(copy, version.segment);
      // A version without any recorded copy was given up with `forget --confirm`.
      const isForgotten = isUnrecorded && ledger.copies.some(has);
      if (staying.some(has) || !(isForgotten || going.some(has))) continue;

      const names = targetsWithout(ctx, ledger, version);
      // Waiting would not help such a file, and the agent copies it again if its rule says so.
      if ((names.length === 0 || !sources.some(has)) && await this.isCurrent(version)) continue;
      for (const name of names) wanted.add(name);
      this.count++;
      this.hasForgottenCopy ||= isForgotten;
      this.example ??= version;
    }
    if (wanted.size > 0 && evidence.isLive) await requestRepair(ctx, ledger.id, [...wanted]);
  }

  /** `files.ts` has examined the present contents of the files. */
  private async isCurrent({ ino, crtimeNs, dataVersion }: Version): Promise<boolean> {
    if (!this.evidence.isLive) return false;
    await using file = await this.ctx.volume.open(ino);
    const stat = file?.posix.type === 'file' ? await file.stat() : null;
    return stat?.crtimeNs === crtimeNs && stat.dataVersion === dataVersion;
  }
}

export function fileOf({ path, ino }: Version): string {
  if (path === null) return `inode ${ino}`;
  return printable(JSON.stringify(Buffer.from(path, 'latin1').toString()));
}

export async function* lostVersions(evidence: Evidence): AsyncGenerator<Loss> {
  const { ctx, subject } = evidence;
  const lost = new LostVersions(evidence);
  try {
    await lost.find();
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno !== 'EAGAIN') throw e;
    yield {
      kind: 'version',
      what: `cannot tell which earlier versions only ${subject} has`,
      cause: message,
      advice: 'try again, or give them up with --confirm',
    };
  }
  if (lost.example === null) return;

  await ctx.volume.sync();
  yield {
    kind: 'version',
    what: `${subject} has the only copy of ${counted(lost.count, 'version')} within 'keep', such `
      + `as one of ${fileOf(lost.example)}`,
    advice: lost.hasForgottenCopy ? RESTORE_OR_CONFIRM
      : `name another target in their rule, and ${COPY_OR_CONFIRM}`,
  };
}
