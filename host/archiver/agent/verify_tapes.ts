/**
 * The periodic verification of sequential targets: by one agent that has a drive, cartridge by
 * cartridge. When one copy on a cartridge is due, all that were not read recently are read with it,
 * so they fall due together the next time.
 *
 *   state: arc.verified.TARGET   {verifyMs,at,agent?,medium?}
 *
 * `at` is when the last complete pass began. `agent` is running a pass, and has come to `medium`.
 *
 * Invariant: each copy has its own time, so a restart or a second agent repeats hardly any reading.
 */
import { isOlder } from '../../observe/archive/stored.js';
import { endPass, reportPass } from '../passes.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { StateKey, ValueOf } from '../state/family.js';
import { STATE } from '../state/keys.js';
import type { Copy, Ledger } from '../state/ledger.js';
import { isReadable, isRetained, readLedger } from '../state/ledger.js';
import { warnUnlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { liveAgents } from '../store/heartbeat.js';
import { walkLedgers } from '../store/ledger_walk.js';
import type { Moves } from '../store/moved_targets.js';
import { isUnreadSinceMove, readMoves } from '../store/moved_targets.js';
import type { Medium } from '../store/tape_order.js';
import { TapeOrder } from '../store/tape_order.js';
import { verifierOn } from '../store/verify.js';
import { DAY_MS, storedStartMs } from '../tuning.js';

/** A copy that was verified within this part of the interval is not read with its cartridge. */
const RECENT_SHARE = 1 / 4;

export class TapePass {
  private failures = 0;
  private done = 0;
  private total = 0;
  private isUnfinished = false;
  private moves: Moves = new Map();
  private readonly key: StateKey<ValueOf<typeof STATE.tapeVerified>>;
  private readonly startMs: number;

  constructor(private readonly ctx: Context, private readonly target: PooledTarget,
    private readonly verifyMs: number, private readonly agent: string) {
    this.key = STATE.tapeVerified.of(target.name);
    this.startMs = ctx.now();
  }

  /** @returns the number of containers that could not be verified; null if it is not due here */
  async runIfDue(hasShares: boolean): Promise<number | null> {
    const { ctx, ctx: { state, tuning }, startMs, verifyMs } = this;
    const intervalMs = Math.min(DAY_MS, verifyMs / 4);
    const saved = await state.get(this.key) ?? {};
    if (saved.verifyMs === verifyMs && !isOlder(saved.at ?? 0, startMs, intervalMs)) {
      return null;
    }
    // An agent that cannot reach a target has no shares.
    if (((await this.target.features()).drives ?? Number(hasShares)) === 0) return null;
    const live = await liveAgents(ctx);
    if (live.some(({ id }) => id === saved.agent && id !== this.agent)) return null;
    await ctx.checkOwner();
    this.moves = await readMoves(ctx);
    const from = saved.medium;
    await this.claim(from);
    try {
      await using order = new TapeOrder(ctx, ctx.spill);
      if (await this.collect(order) || from !== undefined) {
        await order.forEachMedium((medium) => this.verify(medium, medium.name === from),
          { isBackground: true, from: from ?? '' });
      }
      const at = storedStartMs(tuning, startMs, intervalMs, this.failures > 0);
      if (!this.isUnfinished) await state.set(this.key, { verifyMs, at });
      return this.failures;
    } finally {
      endPass(ctx, 'verify');
      // This host may lose its drive before the next step.
      const left = ctx.stop.stopped ? null : await state.get(this.key);
      if (left?.agent === this.agent) {
        await state.set(this.key, { ...left, agent: undefined });
      }
    }
  }

  private async claim(medium: string | undefined): Promise<void> {
    const { agent, verifyMs } = this;
    await this.ctx.state.set(this.key, { verifyMs, at: 0, agent, medium });
  }

  /** Of two agents that have started together, the one with the later claim continues. */
  private async hasClaim(): Promise<boolean> {
    const isMine = (await this.ctx.state.get(this.key))?.agent === this.agent;
    this.isUnfinished ||= !isMine;
    return isMine;
  }

  private isUnreadFor(copy: Copy, ageMs: number): boolean {
    return isOlder(copy.verified, this.ctx.now(), ageMs) || isUnreadSinceMove(this.moves, copy);
  }

  private candidatesOf(ledger: Ledger | null): Copy[] {
    return ledger === null || !isRetained(ledger) ? [] : ledger.copies.filter((copy) =>
      copy.target === this.target.name && isReadable(copy) &&
      this.isUnreadFor(copy, RECENT_SHARE * this.verifyMs));
  }

  /** Adds the items `ID` and `ID due`. @returns whether any copy is due */
  private async collect(order: TapeOrder): Promise<boolean> {
    const { ctx } = this;
    let isAnyDue = false;
    for await (const { id, ledger } of walkLedgers(ctx)) {
      const found = ledger ?? await this.guarded(id, () => readLedger(ctx.volume, id));
      for (const copy of this.candidatesOf(found)) {
        const isDue = this.isUnreadFor(copy, this.verifyMs);
        await order.add(copy, `${id}${isDue ? ' due' : ''}`);
        isAnyDue ||= isDue;
        this.total += Number(isDue);
      }
    }
    return isAnyDue;
  }

  private async verify(medium: Medium, isResumed: boolean): Promise<void> {
    const { ctx } = this;
    let isDue = isResumed;
    for await (const { items } of medium.objects()) isDue ||= items[0]?.endsWith('due') === true;
    if (!isDue || this.isUnfinished || !await this.hasClaim()) return;
    await this.claim(medium.name);
    // A pass can take weeks, and the other targets need their turns.
    this.isUnfinished = ctx.mode === 'agent' && this.done > 0 &&
      isOlder(this.startMs, ctx.now(), DAY_MS);
    if (this.isUnfinished) return;
    const verifyCopy = verifierOn(ctx, medium, { isRoutine: true });
    await medium.read(async ({ key, items }) => {
      const [text = '', due] = items[0]?.split(' ') ?? [];
      const id = BigInt(text);
      await ctx.checkPolicy();
      if (!await this.hasClaim()) return;
      await this.guarded(id, async () => {
        const copy = this.candidatesOf(await readLedger(ctx.volume, id)).find((c) => c.key === key);
        const verdict = copy && await ctx.targets.unlessStalled(id, () => verifyCopy(id, copy));
        if (verdict === null || verdict === 'unreachable') this.failures++;
      });
      if (due !== undefined) reportPass(ctx, 'verify', ++this.done, this.total, this.verifyMs);
    });
  }

  private guarded<T>(id: bigint, work: () => Promise<T>): Promise<T | null> {
    return work().catch((e: unknown) => {
      warnUnlessFatal(this.ctx, `container ${id}`, e);
      this.failures++;
      return null;
    });
  }
}
