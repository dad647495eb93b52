/**
 * Confirms for `status` and the agent's report that the targets have objects that the volume
 * records there: the catalogue parts that a rebuild needs, a recent container and an old one. An
 * intact marker does not show that, and a clean-up by age removes the oldest objects first.
 *
 * Invariants
 *   - each target gets one listing and two stats, and no tape is loaded
 *   - an object is missing only if the volume records it both before and after the request
 *   - a lagging or new target is asked only for what it is known to have received
 */
import { isOnTarget, lastSeenPart } from '../catalogue/coverage.js';
import { numberOfId } from '../catalogue/part.js';
import { PartStore } from '../catalogue/part_store.js';
import { StateFiles, firstNeeded } from '../catalogue/state.js';
import type { PooledTarget, TargetProblem } from '../pool/target_pool.js';
import type { Copy, Ledger, LedgerEntry } from '../state/ledger.js';
import { countsForPolicy, isSameObject, ledgerEntries, readLedger, storedOf }
  from '../state/ledger.js';
import type { Context } from '../store/context.js';
import { walkLedgers } from '../store/ledger_walk.js';
import { copyErrorOf, isBadObject } from '../store/objects.js';
import { ExpiryError, TargetError } from '../targets/target.js';

/** The most ledgers that are read to find a copy on each target. */
const LEDGERS_MAX = 256;

export interface SampledCopy {
  id: bigint;
  copy: Copy;
}

function problemOf(ctx: Context, target: string, kind: TargetProblem['kind'], message: string):
TargetProblem {
  return { target, access: 'read', kind, message, since: ctx.now() };
}

function missing(ctx: Context, { name, spec }: PooledTarget, what: string): TargetProblem {
  const sharing = spec.kind === 'folder'
    ? `check that ${spec.folder} is the same storage on every host, and ` : '';
  return problemOf(ctx, name, 'unavailable', `target ${name}: ${what} is missing or incomplete; `
    + `${sharing}put the object back, or if it is lost, run 'scoutfs archive verify'`);
}

function failedRequest(ctx: Context, name: string, e: TargetError): TargetProblem {
  if (e instanceof ExpiryError) return problemOf(ctx, name, 'unavailable', e.message);
  return problemOf(ctx, name, e.kind === 'refused' ? e.kind : 'down', e.message);
}

/** @param errors those of a listing of several targets */
export function listingProblems(ctx: Context, name: string, errors: readonly TargetError[]):
TargetProblem[] {
  return errors.filter(({ target }) => target === name).map((e) => failedRequest(ctx, name, e));
}

/** The confirmed parts in a range of numbers, each with the listed targets that have it. */
async function holdersOfParts(files: StateFiles, store: PartStore, first: number, last: number):
Promise<{ number: number; holders: string[] }[]> {
  const names = store.reachable.map(({ name }) => name);
  const parts = [];
  for (let number = first; number <= last; number++) {
    const entry = await files.part(number);
    if (entry?.confirmed !== true) continue;

    const listed = store.find(entry.ids[0] ?? '');
    parts.push({ number, holders: names.filter((name) => isOnTarget(listed, entry, name)) });
  }
  return parts;
}

async function missingParts(ctx: Context, targets: readonly PooledTarget[]):
Promise<TargetProblem[]> {
  await using files = await StateFiles.open(ctx.volume);
  const state = await files.read();
  const first = firstNeeded(state);
  if (state.head === null || first === null) return [];

  const seen = await Promise.all(targets.map(({ name }) => lastSeenPart(ctx.volume, name)));
  const store = await PartStore.list(targets.map(({ io }) => io), ctx.archive.id, first);
  const parts = await holdersOfParts(files, store, first, numberOfId(state.head));
  const neededFrom = firstNeeded(await files.read()) ?? Infinity;
  const needed = parts.filter(({ number }) => number >= neededFrom);
  const areAllListed = store.reachable.length === ctx.targets.all.length;

  return targets.flatMap((target, i) => {
    const { io, name } = target;
    if (!store.reachable.includes(io)) return listingProblems(ctx, name, store.listErrors);

    // Of a later part, the volume records only that some target has accepted it.
    const lacking = needed.find(({ number, holders }) => (number <= (seen[i] ?? 0)
      ? !holders.includes(name) : areAllListed && holders.length === 0));
    return lacking === undefined ? [] : missing(ctx, target, `catalogue part ${lacking.number}`);
  });
}

/** The copies that no sweep may be deleting, and that are not already reported as bad. */
function liveCopies(ledger: Ledger | null): Copy[] {
  return ledger?.dead === null ? ledger.copies.filter(countsForPolicy) : [];
}

/** Newest first. In a large archive, they are a sample. */
async function ledgersByAge({ tuning, volume }: Context): Promise<LedgerEntry[]> {
  const entries: LedgerEntry[] = [];
  for await (const entry of ledgerEntries(volume)) {
    if (entries.push(entry) >= tuning.statusContainers) break;
  }
  return entries.sort((a, b) => Number(b.id - a.id));
}

async function checkCopy(ctx: Context, { id, copy }: SampledCopy, absent: SampledCopy[]):
Promise<TargetProblem[]> {
  const target = ctx.targets.get(copy.target);
  try {
    const { size } = await target.io.stat(copy.key);
    if (size === storedOf(copy).size) return [];
  } catch (e) {
    if (!(e instanceof TargetError)) throw e;
    if (e.kind !== 'missing') return [failedRequest(ctx, target.name, e)];
    if (!isBadObject(copyErrorOf(ctx, copy, e))) return [];
  }

  const recorded = liveCopies(await readLedger(ctx.volume, id));
  if (!recorded.some((each) => isSameObject(each, copy))) return [];
  absent.push({ id, copy });
  return [missing(ctx, target, `container ${copy.key}`)];
}

/** For each of the targets, its copy in the first ledger that has one. */
async function firstCopies(ctx: Context, names: readonly string[], entries: readonly LedgerEntry[]):
Promise<SampledCopy[]> {
  const unchecked = new Set(names);
  const samples = [];
  for await (const { id, ledger } of walkLedgers(ctx, entries.slice(0, LEDGERS_MAX))) {
    for (const copy of liveCopies(ledger)) {
      if (unchecked.delete(copy.target)) samples.push({ id, copy });
    }
    if (unchecked.size === 0) break;
  }
  return samples;
}

/** A recent and an old copy on each of the targets. It reads only the volume. */
export async function sampledCopies(ctx: Context, names: readonly string[]):
Promise<Record<'newest' | 'oldest', SampledCopy[]>> {
  const entries = await ledgersByAge(ctx);
  const newest = await firstCopies(ctx, names, entries);
  const oldest = await firstCopies(ctx, names, entries.toReversed());
  return { newest, oldest };
}

async function missingContainers(ctx: Context, targets: readonly PooledTarget[],
  absent: SampledCopy[]): Promise<TargetProblem[]> {
  const names = targets.flatMap(({ name, spec }) => (spec.sequential ? [] : name));
  if (names.length === 0) return [];

  const { newest, oldest } = await sampledCopies(ctx, names);
  const problems = await Promise.all(newest.map(async ({ id, copy }) => {
    const found = await checkCopy(ctx, { id, copy }, absent);
    const old = oldest.find((each) => each.copy.target === copy.target && each.id !== id);
    return found.length > 0 || old === undefined ? found : checkCopy(ctx, old, absent);
  }));
  return problems.flat();
}

export function expiryProblems(ctx: Context, target: PooledTarget): Promise<TargetProblem[]> {
  return target.checkExpiry().then(() => [], (e: unknown) => {
    if (!(e instanceof TargetError)) throw e;
    return [failedRequest(ctx, target.name, e)];
  });
}

/**
 * @param targets those whose marker has just been read
 * @param absent gets the copies that were found missing
 */
export async function missingObjects(ctx: Context, targets: readonly PooledTarget[],
  absent: SampledCopy[] = []): Promise<TargetProblem[]> {
  return [...await missingParts(ctx, targets), ...await missingContainers(ctx, targets, absent)];
}
