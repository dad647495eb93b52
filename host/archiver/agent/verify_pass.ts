/**
 * Reads each copy once per `verify` interval of its target. The agents divide the ledgers by their
 * directory. Each copy has the time of its last verification, so a restart repeats no reading.
 * After a target has moved, all its copies are due at once (`store/moved_targets.ts`).
 * Sequential targets have a pass of their own (`verify_tapes.ts`).
 *
 *   state: arc.verified   {policy,intervals,at:[MS,...]}
 *
 * `at` is when the last complete pass over each share began. It is valid for the same policy, and
 * for any other with the same targets and `verify` intervals.
 *
 * Invariant: two agents that save at the same time can move each other's times back, which only
 * repeats a walk over ledgers.
 */
import { isOlder } from '../../observe/archive/stored.js';
import { endPass, reportPass } from '../passes.js';
import type { TargetSpec } from '../policy/policy.js';
import { ALL_SHARES, SHARES } from '../state/cursor.js';
import { STATE } from '../state/keys.js';
import type { Copy, Ledger } from '../state/ledger.js';
import { isReadable, isRetained, ledgerDirs, ledgersIn, readLedger } from '../state/ledger.js';
import { warnUnlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { walkLedgers } from '../store/ledger_walk.js';
import type { Moves } from '../store/moved_targets.js';
import { endMovesIfRead, isUnreadSinceMove, readMoves } from '../store/moved_targets.js';
import { verifyCopy } from '../store/verify.js';
import { DAY_MS, POLLS, storedStartMs } from '../tuning.js';
import { TapePass } from './verify_tapes.js';

const periodOf = (spec?: TargetSpec): number | null =>
  (spec === undefined || spec.sequential ? null : spec.verifyMs);

const intervalsOf = ({ policy }: Context): string =>
  policy.targets.map(({ name, verifyMs }) => `${name} ${verifyMs}`).sort().join();

async function readTimes(ctx: Context): Promise<number[]> {
  const stored = await ctx.state.get(STATE.verified);
  const isValid = stored?.policy === ctx.policyId || stored?.intervals === intervalsOf(ctx);
  const times = isValid ? stored.at : [];
  return ALL_SHARES.map((share) => times[share] ?? 0);
}

function dueCopies(ctx: Context, ledger: Ledger | null, moves: Moves): Copy[] {
  return ledger === null || !isRetained(ledger) ? [] : ledger.copies.filter((copy) => {
    const verifyMs = periodOf(ctx.targets.find(copy.target)?.spec);
    if (!isReadable(copy) || verifyMs === null) return false;
    return isOlder(copy.verified, ctx.now(), verifyMs) || isUnreadSinceMove(moves, copy);
  });
}

/** @returns whether each due copy has a verdict */
async function verifyContainer(ctx: Context, id: bigint, moves: Moves): Promise<boolean> {
  try {
    let isDone = true;
    for (const copy of dueCopies(ctx, await readLedger(ctx.volume, id), moves)) {
      const verdict = await ctx.targets.unlessStalled(id,
        () => verifyCopy(ctx, id, copy, { isRoutine: true }));
      isDone &&= verdict !== null && verdict !== 'unreachable';
    }
    return isDone;
  } catch (e) {
    warnUnlessFatal(ctx, `container ${id}`, e);
    return false;
  }
}

/** @returns the number of containers that could not be verified */
async function verifyDirectory(ctx: Context, dirNr: number, moves: Moves): Promise<number> {
  let failures = 0;
  for await (const { id, ledger } of walkLedgers(ctx, await ledgersIn(ctx.volume, dirNr))) {
    if (ledger !== null && dueCopies(ctx, ledger, moves).length === 0) continue;
    await ctx.checkPolicy();
    if (!await verifyContainer(ctx, id, moves)) failures++;
  }
  return failures;
}

/** @returns the number of containers that could not be verified; null if no pass is due */
export async function verifyDueCopies(ctx: Context, shares: readonly number[], agent = ''):
Promise<number | null> {
  let sum = await verifyShares(ctx, shares);
  for (const target of ctx.targets.all) {
    const { sequential, verifyMs } = target.spec;
    if (sequential !== true || verifyMs === null) continue;
    const failures = await new TapePass(ctx, target, verifyMs, agent).runIfDue(shares.length > 0);
    if (failures !== null) sum = (sum ?? 0) + failures;
  }
  if (sum === 0 && shares.length > 0) await endMovesIfRead(ctx);
  return sum;
}

async function verifyShares(ctx: Context, shares: readonly number[]): Promise<number | null> {
  const periodMs = Math.min(...ctx.policy.targets.map((target) => periodOf(target) ?? Infinity));
  if (periodMs === Infinity) return null;
  // A verification is at most a quarter late.
  const intervalMs = Math.min(DAY_MS, periodMs / 4);
  const [startMs, before] = [ctx.now(), await readTimes(ctx)];
  const due = shares.filter((share) => isOlder(before[share] ?? 0, startMs, intervalMs));
  if (due.length === 0) return shares.length === 0 ? 0 : null;
  // After `adopt` on another volume, objects are deleted without these ledgers knowing.
  await ctx.checkOwner();
  // The oldest first, so that frequent restarts starve no share.
  due.sort((a, b) => (before[a] ?? 0) - (before[b] ?? 0));
  const dirs = (await ledgerDirs(ctx.volume)).filter((dirNr) => due.includes(dirNr % SHARES));
  const moves = await readMoves(ctx);
  const times = new Map<number, number>();
  let [failures, done, savedMs] = [0, 0, ctx.clock.monotonicMs()];
  try {
    reportPass(ctx, 'verify', done, dirs.length, periodMs);
    for (const share of due) {
      const earlier = failures;
      for (const dirNr of dirs.filter((each) => each % SHARES === share)) {
        failures += await verifyDirectory(ctx, dirNr, moves);
        reportPass(ctx, 'verify', ++done, dirs.length, periodMs);
      }
      times.set(share, storedStartMs(ctx.tuning, startMs, intervalMs, failures > earlier));
      if (times.size < due.length &&
        ctx.clock.monotonicMs() - savedMs < POLLS.checkpoint * ctx.tuning.pollMs) continue;
      await ctx.state.set(STATE.verified, { policy: ctx.policyId, intervals: intervalsOf(ctx),
        at: (await readTimes(ctx)).map((saved, each) => times.get(each) ?? saved) });
      savedMs = ctx.clock.monotonicMs();
    }
  } finally {
    endPass(ctx, 'verify');
  }
  return failures;
}
