/**
 * Checks that the targets that leave an archive take no version within `keep` with them
 * (`keeper/needed_versions.ts`).
 *
 *   state: arc.forgotten.TARGET   {}   `forget` has ended, and no rule has named the target since
 *
 * Invariants
 *   - a version is safe only if a remaining target shows an object with it now
 *   - a leaving target that is silent counts as having what its ledgers say
 */
import { asScoutfsError, errnoError } from '../../../observe/errors.js';
import { inBatches } from '../../../util/async.js';
import { counted, printable } from '../../../util/text.js';
import { U64Set } from '../../../util/u64_set.js';
import type { RetainedParts } from '../../catalogue/catalogue.js';
import { isNotOwner } from '../../catalogue/catalogue.js';
import { findLedgers } from '../../catalogue/earlier.js';
import type { Version } from '../../keeper/needed_versions.js';
import { containersWithoutLedger, readVersions, targetsWithout, usableCopies, versionsIn }
  from '../../keeper/needed_versions.js';
import type { Copy, Ledger } from '../../state/ledger.js';
import { containerOfKey, isReadable, isRetained, isUnused, readLedger } from '../../state/ledger.js';
import type { Context } from '../../store/context.js';
import { holds } from '../../store/inspect.js';
import { keepInForce } from '../../store/keep.js';
import { walkLedgers } from '../../store/ledger_walk.js';
import { LEDGERS_PER_SEARCH } from '../../store/mender.js';
import { probeCopy, requestRepair } from '../../store/objects.js';
import { unknownObjects } from '../../store/verify.js';
import { failureOf } from '../../targets/target.js';
import { leavingPart, targetsWithCopies } from './files.js';

const WAY_OUT = "run 'scoutfs archive run --once' or wait for the agent; or give them up with "
  + '--confirm';

export const forgottenName = (target: string): string => `forgotten.${target}`;

/** @throws EAGAIN */
async function ledgersIn({ store }: RetainedParts, ids: readonly bigint[]):
Promise<Map<bigint, { ledger: Ledger }>> {
  const { found, isAllRead } = await findLedgers(store, ids, { warn: () => undefined });
  if (!isAllRead) throw errnoError('EAGAIN', 'a catalogue part cannot be read');
  return found;
}

class Check {
  count = 0;
  example: Version | null = null;

  constructor(private readonly ctx: Context, private readonly leaving: readonly string[]) {}

  async run(): Promise<void> {
    const { ctx } = this;
    await this.restoreLedgers();
    const ids = new U64Set();
    for await (const id of this.doubtful()) ids.add(id);
    if (ids.size === 0) return;
    await ctx.catalogue.write({ drain: true }).catch((e: unknown) => {
      if (!isNotOwner(e) && asScoutfsError(e).code !== 'CATALOGUE_NOT_WRITTEN') throw e;
    });
    await using versions = await readVersions(ctx, await this.retainedParts(), ids);
    for (const id of ids) {
      const ledger = await readLedger(ctx.volume, id);
      if (ledger !== null) await this.judge(ledger, await versionsIn(versions, id));
    }
  }

  /** The lost ledger of a container that has only earlier versions would wait for the audit. */
  private async restoreLedgers(): Promise<void> {
    const { ctx } = this;
    // All objects of a target that was forgotten are unknown.
    const named = await targetsWithCopies(ctx, this.leaving);
    for (const name of this.leaving.filter((each) => !named.has(each))) {
      if (await ctx.state.get(forgottenName(name)) === null) await this.restoreUnlisted(name);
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
        await this.restoreUnlisted(name);
      }
    }
  }

  /** Without a listing of the target, only the catalogue shows which ledgers are lost. */
  private async restoreUnlisted(name: string): Promise<void> {
    const { ctx } = this;
    const [retained, { keepMs }] = [await this.retainedParts(), await keepInForce(ctx)];
    const hasExpired = (ledger: Ledger): boolean => !isRetained(ledger) ||
      (isUnused(ledger) && ctx.now() - (ledger.dead?.since ?? 0) >= (keepMs ?? Infinity));
    for await (const ids of inBatches(containersWithoutLedger(ctx, retained), LEDGERS_PER_SEARCH)) {
      const found = await ledgersIn(retained, ids);
      await this.restore([...found].flatMap(([id, { ledger }]) =>
        (ledger.copies.some(({ target }) => target === name) && !hasExpired(ledger) ? id : [])));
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
  }

  /** @throws EAGAIN */
  private async retainedParts(): Promise<RetainedParts> {
    const retained = await this.ctx.catalogue.retainedParts();
    if (!retained.isComplete) throw errnoError('EAGAIN', retained.store.unreachable.join('; '));
    return retained;
  }

  /** The containers that no remaining target has whole. */
  private async *doubtful(): AsyncGenerator<bigint, void, undefined> {
    for await (const { id, ledger } of walkLedgers(this.ctx)) {
      if (ledger === null || !isRetained(ledger) || this.going(ledger).length === 0) continue;
      if (!(await this.staying(ledger)).some(({ gaps }) => gaps.length === 0)) yield id;
    }
  }

  /** Bad ones too: most members of a corrupt container are intact. */
  private going({ copies }: Ledger): Copy[] {
    return copies.filter(({ target }) => this.leaving.includes(target));
  }

  private async staying(ledger: Ledger): Promise<Copy[]> {
    const shown: Copy[] = [];
    for (const copy of usableCopies(this.ctx, ledger)) {
      if (this.leaving.includes(copy.target)) continue;
      if (await probeCopy(this.ctx, ledger.id, copy) === 'good') shown.push(copy);
    }
    return shown;
  }

  private async judge(ledger: Ledger, versions: readonly Version[]): Promise<void> {
    const { ctx } = this;
    const [staying, going, sources] = [await this.staying(ledger), [] as Copy[], [] as Copy[]];
    for (const copy of this.going(ledger)) {
      const health = await probeCopy(ctx, ledger.id, copy);
      if (health === 'good' || (health === 'unreachable' && isReadable(copy))) going.push(copy);
      if (health === 'good' && isReadable(copy)) sources.push(copy);
    }
    const wanted = new Set<string>();
    for (const version of versions) {
      const has = (copy: Copy): boolean => holds(copy, version.segment);
      if (staying.some(has) || !going.some(has)) continue;
      const names = targetsWithout(ctx, ledger, version);
      // Waiting would not help such a file, and the agent copies it again if its rule says so.
      if ((names.length === 0 || !sources.some(has)) && await this.isCurrent(version)) continue;
      for (const name of names) wanted.add(name);
      this.count++;
      this.example ??= version;
    }
    if (wanted.size > 0) await requestRepair(ctx, ledger.id, [...wanted]);
  }

  /** `last_copies.ts` has judged the present contents of the files. */
  private async isCurrent({ ino, crtimeNs, dataVersion }: Version): Promise<boolean> {
    await using file = await this.ctx.volume.open(ino);
    const stat = file?.posix.type === 'file' ? await file.stat() : null;
    return stat?.crtimeNs === crtimeNs && stat.dataVersion === dataVersion;
  }
}

/** Also requests the copies that are missing. @throws EBUSY */
export async function checkNoLastVersion(ctx: Context, leaving: readonly string[]): Promise<void> {
  const check = new Check(ctx, leaving);
  await check.run().catch((e: unknown) => {
    const { errno, message } = asScoutfsError(e);
    throw errno !== 'EAGAIN' ? e : errnoError('EBUSY', `cannot tell which earlier versions only `
      + `target ${leaving.join(', ')} has: ${message}; try again, or give them up with --confirm`);
  });
  if (check.example === null) return;
  const { path, ino } = check.example;
  await ctx.volume.sync();
  throw errnoError('EBUSY', `target ${leaving.join(', ')} has the only copy of ${
    counted(check.count, 'version')} within 'keep', such as one of ${path === null ? `inode ${ino}`
    : printable(JSON.stringify(Buffer.from(path, 'latin1').toString()))}: name another target in `
    + `their rule, and ${WAY_OUT}`);
}

/** @throws EBUSY if a part that `restore --at` needs is only on the leaving targets */
export async function checkNoLastParts(ctx: Context, leaving: readonly string[],
  remaining: readonly string[]): Promise<void> {
  if ((await targetsWithCopies(ctx, remaining)).size === 0) return;
  const { store, parts } = await ctx.catalogue.retainedParts();
  const { part, error } = await leavingPart(ctx, store, parts, remaining) ?? {};
  if (part === undefined) return;
  throw errnoError('EBUSY', `target ${leaving.join(', ')} has catalogue parts within 'keep' that `
    + `no other target shows, such as part ${part.number}: ${WAY_OUT}`
    + (error === undefined ? '' : `; ${error}`));
}
