/**
 * Tracks the copies and catalogues that nobody has read since their target got a new location.
 * `policy` compares only names and sizes there, because reading everything can take weeks.
 *
 * Invariants
 *   - the time of a move is stored before its policy, and stays until every copy has been read
 *   - a moved catalogue is reported until one pass has found or made all its parts intact
 *   - a read at a former location does not count
 */
import type { Maintained, MaintainOptions } from '../catalogue/maintain.js';
import { parsePolicy } from '../policy/parser.js';
import type { Policy, TargetSpec } from '../policy/policy.js';
import { locationOf } from '../policy/policy.js';
import type { ValueOf } from '../state/family.js';
import { STATE } from '../state/keys.js';
import type { Copy } from '../state/ledger.js';
import { isReadable, isRetained } from '../state/ledger.js';
import type { Context } from './context.js';
import { walkLedgers } from './ledger_walk.js';

/** The time of the last move, by target. */
export type Moves = ReadonlyMap<string, number>;

export async function readMoves({ state }: Context): Promise<Moves> {
  return new Map((await state.get(STATE.moved))?.targets);
}

type MovedCatalogues = Map<string, ValueOf<typeof STATE.movedParts>>;

/** The catalogues that are not known to be intact at their new location, by target. */
export async function readMovedCatalogues({ state, targets }: Context): Promise<MovedCatalogues> {
  const moved: MovedCatalogues = new Map();
  for (const { name } of targets.all) {
    const move = await state.get(STATE.movedParts.of(name));
    if (move !== null) moved.set(name, move);
  }
  return moved;
}

/** Their targets. A catalogue is not among them if a later base replaces its bad parts. */
export async function unreadCatalogues(ctx: Context): Promise<string[]> {
  const moved = await readMovedCatalogues(ctx);
  return [...moved].filter(([, { isCorrupt }]) => !isCorrupt).map(([name]) => name);
}

/** `Catalogue.maintain`, which also records what a whole verification shows of moved targets. */
export async function maintainAndRecord(ctx: Context, options: MaintainOptions):
Promise<Maintained> {
  const isWhole = options.verify === true && (options.verifyFrom ?? 0) === 0;
  const moved = isWhole ? await readMovedCatalogues(ctx) : [];
  const doubts = { unread: new Set<string>(), lost: new Set<string>() };
  const result = await ctx.catalogue.maintain(
    { ...options, onDoubt: (name, kind) => { doubts[kind].add(name); } });

  for (const [name, { at }] of moved) {
    const key = STATE.movedParts.of(name);
    if (doubts.unread.has(name)) continue;
    if (await hasMovedSinceOpen(ctx, name) || (await ctx.state.get(key))?.at !== at) continue;
    if (doubts.lost.has(name)) await ctx.state.set(key, { at, isCorrupt: true });
    else await ctx.state.remove(key);
  }
  return result;
}

export function isUnreadSinceMove(moves: Moves, { target, verified }: Copy): boolean {
  return verified < (moves.get(target) ?? 0);
}

/** The targets to which `next` gives another location. */
export function movedSpecs({ targets }: Context, next: Policy): TargetSpec[] {
  return next.targets.filter((spec) =>
    locationOf(spec) !== locationOf(targets.find(spec.name)?.spec ?? spec));
}

/** Call it just before storing `next`. It makes the verification of moved targets due. */
export async function recordMoves(ctx: Context, next: Policy): Promise<void> {
  const specs = movedSpecs(ctx, next);
  if (specs.length === 0) return;

  const moves = new Map(await readMoves(ctx));
  for (const { name } of specs) {
    moves.set(name, ctx.now());
    await ctx.state.set(STATE.movedParts.of(name), { at: ctx.now(), isCorrupt: false });
    await ctx.state.remove(STATE.tapeVerified.of(name));
  }
  await ctx.state.set(STATE.moved, { targets: [...moves] });
  await ctx.state.remove(STATE.verified);
}

/** Whether a target has moved since `ctx` was opened. `archive verify` can run for days. */
export async function hasMovedSinceOpen(ctx: Context, name: string): Promise<boolean> {
  const text = await ctx.state.policyText();
  if (text === ctx.policyText) return false;

  const stored = parsePolicy(Buffer.from(text), 'the stored policy');
  return movedSpecs(ctx, stored).some((spec) => spec.name === name);
}

/**
 * Counts the unread copies by target.
 * @param ledgersMax the count ends after so many ledgers, but not before it has found a copy
 */
export async function countUnread(ctx: Context, moves: Moves, ledgersMax: number):
Promise<Map<string, number>> {
  const counts = new Map<string, number>();
  if (moves.size === 0) return counts;

  let ledgers = 0;
  for await (const { ledger } of walkLedgers(ctx)) {
    const copies = ledger !== null && isRetained(ledger) ? ledger.copies.filter(isReadable) : [];
    for (const copy of copies) {
      if (!isUnreadSinceMove(moves, copy) || ctx.targets.find(copy.target) === undefined) continue;
      counts.set(copy.target, (counts.get(copy.target) ?? 0) + 1);
    }
    ledgers++;
    if (ledgers >= ledgersMax && counts.size > 0) break;
  }
  return counts;
}

/** Call it after a verification. It spares `status` the walk over all ledgers. */
export async function endMovesIfRead(ctx: Context): Promise<void> {
  const moves = await readMoves(ctx);
  if (moves.size === 0 || (await countUnread(ctx, moves, 0)).size > 0) return;

  const hasNewMove = [...await readMoves(ctx)].some(([name, atMs]) => moves.get(name) !== atMs);
  if (!hasNewMove) await ctx.state.remove(STATE.moved);
}
