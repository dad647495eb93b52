/**
 * Checks what the archive would lose with the targets that leave it. `last_versions.ts` does the
 * same for the history.
 *
 * Invariant: a target cannot leave while it has the last copy of a released file, or of an online
 * one that does not match that copy now. No option overrides that.
 */
import { errnoError } from '../../../observe/errors.js';
import { U64Set } from '../../../util/u64_set.js';
import type { ListedPart, PartStore, ReadFailure } from '../../catalogue/part_store.js';
import type { Copy } from '../../state/ledger.js';
import { countsForPolicy, ledgerIds, readLedger } from '../../state/ledger.js';
import { membersOf, referencedContainers } from '../../state/members.js';
import { readConflict, readRecords, recordFor, recordName, referenceName }
  from '../../state/record.js';
import type { Context } from '../../store/context.js';
import { describeFile, holds } from '../../store/inspect.js';
import { probeCopy } from '../../store/objects.js';
import { FileCommands } from '../file_commands.js';
import { restoreReferences } from './unrecorded.js';

/** Online files that are collected before they are compared; bounds memory. */
const UNVERIFIED_MAX = 100_000;

/** The online files that differ from their copy, or are unreadable. */
async function corruptAmong(ctx: Context, inos: ReadonlySet<bigint>): Promise<bigint[]> {
  const corrupt: bigint[] = [];
  if (inos.size === 0) return corrupt;
  await FileCommands.run(ctx, async (commands) => {
    for (const ino of inos) {
      const { outcome } = await commands.verifyOnline(ino);
      await using file = outcome === 'conflict' ? await ctx.volume.open(ino) : null;
      // The kept copy of an earlier conflict is a member of its own.
      const record = file && recordFor(await readRecords(file), await file.stat());
      const isKept = record && (await readConflict(file))?.kept.includes(recordName(record));
      if (outcome === 'failed' || isKept === true) corrupt.push(ino);
    }
  });
  return corrupt;
}

/** @throws EBUSY unless the remaining targets show now a good copy of every released file */
export async function checkNoLastCopy(ctx: Context, leaving: readonly string[],
  remaining: readonly string[]): Promise<void> {
  await restoreReferences(ctx, leaving);
  await ctx.state.settle(ctx.clock);
  const outcomes = await ctx.mender.restoreLedgers(referencedContainers(ctx.volume));
  for (const [id, outcome] of outcomes) {
    const { files } = outcome === 'unknown' ? await membersOf(ctx.volume, id) : { files: [] };
    const member = files.find((each) => each.isOnlyArchived);
    if (member === undefined) continue;
    throw errnoError('EBUSY', `container ${id} has lost its ledger, so target `
      + `${leaving.join(', ')} may have the last copy of ${await describeFile(ctx.volume,
        member.ino)}: try again when all targets are reachable, or delete that file`);
  }
  const [files, unverified] = [new U64Set(), new Set<bigint>()];
  let hasKept = false as boolean;
  const compareOnline = async (): Promise<void> => {
    for (const ino of await corruptAmong(ctx, unverified)) {
      files.add(ino);
      hasKept = true;
    }
    unverified.clear();
  };
  for await (const id of ledgerIds(ctx.volume)) {
    const copies = (await readLedger(ctx.volume, id))?.copies ?? [];
    if (!copies.some((c) => leaving.includes(c.target))) continue;
    const others: Copy[] = [];
    for (const copy of copies.filter((c) => remaining.includes(c.target) && countsForPolicy(c))) {
      if (await probeCopy(ctx, id, copy) === 'good') others.push(copy);
    }
    if (others.some((c) => c.gaps.length === 0)) continue;
    const members = await membersOf(ctx.volume, id);
    const exposed = members.files.filter(({ segment }) => !others.some((c) => holds(c, segment)));
    for (const member of exposed.filter(({ isOnlyArchived }) => isOnlyArchived)) {
      files.add(member.ino);
      hasKept ||= !member.isCurrent;
    }
    const online = exposed.filter((m) => m.isCurrent && !m.isOnlyArchived).map((m) => m.ino);
    for (const copy of copies.filter((c) => leaving.includes(c.target) && countsForPolicy(c))) {
      // A target that is down may still have its copy.
      if (online.length > 0 && await probeCopy(ctx, id, copy) !== 'bad') {
        for (const ino of online) unverified.add(ino);
      }
    }
    if (unverified.size >= UNVERIFIED_MAX) await compareOnline();
    if (!members.isUncertain) continue;
    // A file that has lost its record can need any part of the container.
    const recorded = new Set(members.files.filter((m) => m.isCurrent).map((m) => m.ino));
    for await (const ino of ctx.volume.search(referenceName(id))) {
      if (!recorded.has(ino)) files.add(ino);
    }
  }
  await compareOnline();
  const [first] = files;
  if (first === undefined) return;
  throw errnoError('EBUSY', `target ${leaving.join(', ')} has the last copy of ${files.size} `
    + `released ${hasKept ? 'or corrupt ' : ''}files, such as ${
      await describeFile(ctx.volume, first)}: add another target to their rule and let the agent `
    + 'copy them, or stage or delete them'
    + (hasKept ? '; for the kept copy of a conflict, '
      + "run 'scoutfs archive resolve --keep SIDE PATH'" : '')
    + ctx.targets.reports().map((problem) => `; ${problem.message}`).join(''));
}

/**
 * The first of `parts` that the `remaining` targets lack, unless it is known to be corrupt.
 * @returns also the error of its read, if that failed
 */
export async function leavingPart(ctx: Context, store: PartStore, parts: readonly ListedPart[],
  remaining: readonly string[]): Promise<{ part: ListedPart; error?: string } | undefined> {
  const reader = ctx.catalogue.skippingUnreadable(store);
  for (const listed of parts) {
    const staying = listed.replicas.filter(({ target }) => remaining.includes(target.name));
    const part = { ...listed, replicas: listed.replicas.filter((each) => !staying.includes(each)) };
    // An interrupted upload can leave a truncated object on either side.
    if (part.replicas.every(({ size }) => staying.some((each) => each.size === size)) ||
      await store.read({ ...listed, replicas: staying }, () => undefined) !== null) continue;
    const failures: ReadFailure[] = [];
    if (await reader.read(part, (failure) => failures.push(failure)) !== null) return { part };
    const error = failures.find(({ corrupt }) => !corrupt)?.message;
    if (error !== undefined) return { part, error };
  }
  return undefined;
}

/**
 * Without copies on the remaining targets no file is released, so nothing depends on the catalogue.
 * @throws EBUSY if a working target leaves with a newer catalogue than all that stay with copies,
 *   or with a part that a recovery needs
 */
export async function checkNoLastCatalogue(ctx: Context, leaving: readonly string[],
  remaining: readonly string[]): Promise<void> {
  const used = [...await targetsWithCopies(ctx, remaining)];
  if (used.length === 0 || !(await ctx.catalogue.ownership()).owned) return;
  const { targets } = await ctx.catalogue.survey();
  const seqOf = (name: string): bigint => targets.get(name)?.seq ?? 0n;
  // The parts of a target that is down cannot be copied. A new base starts once it has left.
  const isListed = (name: string): boolean => targets.get(name)?.base !== 0;
  const { store, needed } = await ctx.catalogue.retainedParts();
  // After outages in turn, only the targets together have the chain, and none of them is ahead.
  const { part, error } = await leavingPart(ctx, store, needed, remaining) ?? {};
  const ahead = leaving.filter((name) =>
    part?.replicas.some(({ target }) => target.name === name) === true ||
    (isListed(name) && used.every((other) => seqOf(other) < seqOf(name))));
  if (ahead.length === 0) return;
  throw errnoError('EBUSY', `target ${ahead.join(', ')} has catalogue parts that `
    + `${used.join(', ')} lacks: let the agent copy them, or run 'scoutfs archive run --once'`
    + (error === undefined ? ''
      : `; ${error}; if that target is permanently unreadable, make it unreachable first`));
}

/** The names among `names` that some ledger has a copy on. */
export async function targetsWithCopies(ctx: Context, names: readonly string[]):
Promise<Set<string>> {
  const found = new Set<string>();
  if (names.length === 0) return found;
  for await (const id of ledgerIds(ctx.volume)) {
    for (const { target } of (await readLedger(ctx.volume, id))?.copies ?? []) {
      if (names.includes(target)) found.add(target);
    }
    if (found.size === names.length) break;
  }
  return found;
}
