/**
 * Finds the catalogue parts that only the leaving targets have.
 *
 * Without copies on the remaining targets, no file or version is left that depends on a part.
 *
 * Invariant: a part on a remaining target is read before it counts, because a listing does not show
 * corruption.
 */
import type { ListedPart, PartStore, ReadFailure } from '../../catalogue/part_store.js';
import { checkReplica } from '../../catalogue/part_store.js';
import { StateFiles, isExpected } from '../../catalogue/state.js';
import type { Loss } from '../../policy/permit.js';
import type { Context } from '../../store/context.js';
import type { DumpEvidence } from './dump_evidence.js';
import type { Evidence } from './evidence.js';
import { mayHaveContainers, targetsWithCopies } from './evidence.js';
import { COPY_OR_CONFIRM } from './versions.js';

const VERIFY = "run 'scoutfs archive verify', which replaces a corrupt part";

interface LeavingPart {
  part: ListedPart;
  /** If a remaining target lists it, so that the agent sees no need to copy it. */
  remedy: string | null;
  /** Of its read, if that failed. */
  error?: string;
}

/** @returns null if a replica is intact, else what is wrong with each */
async function failuresOf(store: PartStore, part: ListedPart): Promise<ReadFailure[] | null> {
  const failures: ReadFailure[] = [];
  for (const replica of part.replicas) {
    const failure = await checkReplica(replica, store.archive, part.id);
    if (failure === null) return null;
    const thaw = failure.isCold === true ? await store.thawAll(replica.target) : failure;
    failures.push({ ...failure, message: thaw.message });
  }
  return failures;
}

/** The first of `parts` that the `remaining` targets lack, unless it is known to be corrupt. */
async function leavingPart(ctx: Context, store: PartStore, parts: readonly ListedPart[],
  remaining: readonly string[]): Promise<LeavingPart | undefined> {
  const reader = ctx.catalogue.skippingUnreadable(store);
  for (const listed of parts) {
    const staying = listed.replicas.filter(({ target }) => remaining.includes(target.name));
    const part = { ...listed, replicas: listed.replicas.filter((each) => !staying.includes(each)) };
    if (part.replicas.length === 0) continue;

    const defects = await failuresOf(store, { ...listed, replicas: staying });
    if (defects === null) continue;

    // An interrupted upload can leave a truncated object on either side.
    const isListed = part.replicas.every(({ size }) => staying.some((each) => each.size === size));
    const unread = defects.find(({ corrupt }) => !corrupt);
    const remedy = unread !== undefined ? `${unread.message}; try again when that can be read`
      : isListed ? VERIFY : null;

    const failures: ReadFailure[] = [];
    const contents = await reader.read(part, (failure) => failures.push(failure));
    if (contents !== null) return { part, remedy };
    const error = failures.find(({ corrupt }) => !corrupt)?.message;
    if (error !== undefined) return { part, remedy, error };
  }
  return undefined;
}

/** The number of the first unexpired part that the volume knows and none of `stores` lists. */
export async function unlistedPart(ctx: Context, stores: readonly PartStore[], sinceMs = 0):
Promise<number | undefined> {
  await using files = await StateFiles.open(ctx.volume);
  const isListed = (id: string): boolean => stores.some((store) => store.find(id));
  return await files.firstUnlisted(await files.read(), isListed, sinceMs);
}

/** The number of the first of `parts` that the volume needs and no listed target has intact. */
async function corruptPart(ctx: Context, store: PartStore, parts: readonly ListedPart[]):
Promise<number | undefined> {
  await using files = await StateFiles.open(ctx.volume);
  for (const part of parts) {
    const entry = await files.part(part.number);
    if (entry === null || !isExpected(entry) || !entry.ids.includes(part.id)) continue;
    if (await failuresOf(store, part) !== null) return part.number;
  }
  return undefined;
}

/** Those of `names` whose listing has failed. */
export function unlistedTargets({ reachable }: PartStore, names: readonly string[]): string[] {
  return names.filter((name) => !reachable.some((target) => target.name === name));
}

export function unlistedText(names: readonly string[], part: number): string {
  return `target ${names.join(', ')} cannot be listed, and may have the only copy of catalogue `
    + `part ${part}`;
}

/**
 * Reports a working target that leaves with a newer catalogue than all that stay with copies, or
 * with a part that a rebuild needs.
 */
export async function* lostNeededParts({ ctx, leaving, remaining, renamed }: Evidence):
AsyncGenerator<Loss> {
  const used = [...await targetsWithCopies(ctx, remaining)];
  if (used.length === 0 || !(await ctx.catalogue.ownership()).owned) return;

  const { targets } = await ctx.catalogue.survey();
  const seqOf = (name: string): bigint => targets.get(name)?.seq ?? 0n;
  // The parts of a target that is down cannot be copied. A new base starts once it has left.
  const isListed = (name: string): boolean => targets.get(name)?.base !== 0;
  const { store, needed } = await ctx.catalogue.retainedParts();
  // After outages in turn, only the targets together have the chain, and none of them is ahead.
  const found = await leavingPart(ctx, store, needed, [...remaining, ...renamed]);
  const { part, error } = found ?? {};
  const ahead = leaving.filter((name) => !renamed.includes(name)).filter((name) =>
    part?.replicas.some(({ target }) => target.name === name) === true ||
    (isListed(name) && used.every((other) => seqOf(other) < seqOf(name))));
  if (ahead.length === 0) return;

  const advice = found?.remedy ?? "let the agent copy them, or run 'scoutfs archive run --once'";
  yield {
    kind: 'neededPart',
    what: `target ${ahead.join(', ')} has catalogue parts that ${used.join(', ')} lacks`,
    advice: advice + (error === undefined
      ? '' : `; ${error}; if that target is permanently unreadable, make it unreachable first`),
  };
}

/** The ledgers alone cannot deny it, because they may be lost. */
async function mayKeepCopies({ ctx, remaining }: Evidence): Promise<boolean> {
  if ((await targetsWithCopies(ctx, remaining)).size > 0) return true;
  for (const target of ctx.targets.all.filter(({ name }) => remaining.includes(name))) {
    if (await mayHaveContainers(target)) return true;
  }
  return false;
}

/** Reports a part that `restore --at` needs. */
export async function* lostRetainedParts(evidence: Evidence): AsyncGenerator<Loss> {
  if (!await mayKeepCopies(evidence)) return;
  const { ctx } = evidence;
  const { store, parts } = await evidence.retainedParts();
  yield* lostAmong(evidence, store, parts,
    async () => await unlistedPart(ctx, [store]) ?? await corruptPart(ctx, store, parts));
}

/** A dump does not know which parts have expired since, so it counts those younger than `keep`. */
export async function* lostPartsOfDump(evidence: DumpEvidence): AsyncGenerator<Loss> {
  const { ctx, given, next } = evidence;
  const sinceMs = ctx.now() - (next.keepMs ?? Infinity);
  const store = await ctx.catalogue.list();
  const parts = store.parts.filter(({ id, timeMs }) => timeMs >= sinceMs && !given.store.find(id));
  yield* lostAmong(evidence, store, parts, () => unlistedPart(ctx, [store, given.store], sinceMs));
}

/** @param findUnlisted is called if a leaving target cannot be listed */
async function* lostAmong(evidence: Evidence, store: PartStore,
  parts: readonly ListedPart[], findUnlisted: () => Promise<number | undefined>):
AsyncGenerator<Loss> {
  const { ctx, leaving, remaining, renamed, subject } = evidence;
  const found = await leavingPart(ctx, store, parts, [...remaining, ...renamed]);
  if (found !== undefined) {
    const { part, remedy, error } = found;
    const advice = remedy === null ? COPY_OR_CONFIRM : `${remedy}; or give them up with --confirm`;
    yield {
      kind: 'retainedPart',
      what: `${subject} has catalogue parts within 'keep' that no other target shows, such as `
        + `part ${part.number}`,
      advice: advice + (error === undefined ? '' : `; ${error}`),
    };
  }

  const unlisted = unlistedTargets(store, leaving);
  const missing = unlisted.length === 0 ? undefined : await findUnlisted();
  if (missing === undefined) return;
  yield {
    kind: 'retainedPart',
    what: unlistedText(unlisted, missing),
    advice: 'try again when all targets are reachable, or accept the loss with --confirm',
  };
}
