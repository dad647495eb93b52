/**
 * Makes room on the data device for `archive stage`. The command publishes a demand, as an agent
 * does for a reader (`agent/pressure.ts`). If no agent can meet it, the command itself releases the
 * least recently used files that have their copies.
 *
 * Invariants
 *   - the command releases none of the files that it was asked for, and its demand lists as many of
 *     them as fit, which the agents then leave alone
 *   - a wait ends once nothing more can be released
 */
import type { SpacePromise } from '../observe/archive/space_protocol.js';
import { DEMAND, INOS_MAX, Leases, PROMISE, promiseOf } from '../observe/archive/space_protocol.js';
import { encodeJson } from '../observe/archive/stored.js';
import { asScoutfsError } from '../observe/errors.js';
import { mapAhead } from '../util/async.js';
import { whileServing } from './agent/agent.js';
import { earliest, readCursor } from './agent/cursor.js';
import { readLeases } from './agent/pressure.js';
import { WaiterService } from './agent/waiters.js';
import type { Context } from './context.js';
import { InodeBatch } from './inode_batch.js';
import { LedgerCache, inspect } from './inspect.js';
import { allocatedBytes } from './prealloc.js';
import { whyNotReleasable } from './release.js';
import { releaseNow } from './release_now.js';
import type { Stager } from './stage.js';
import { DATA_FULL } from './stage.js';
import { unlessNoSpace } from './stage_plan.js';
import { isFatal } from './stop.js';

/** In units of `tuning.pollMs`: how long pending deletions and a starting agent are waited for. */
const PATIENCE_POLLS = 10;
const CHECKS_PER_POLL = 4;

export const NO_ROOM = `${DATA_FULL}, and no more files can be released: stage fewer files, `
  + "or free space ('scoutfs archive status' shows files without a copy)";

export class StageRoom {
  private readonly promises: Leases<SpacePromise>;
  private readonly demandName: string;

  /** @param named the files that the command was asked for */
  constructor(private readonly ctx: Context, private readonly stager: Stager,
    private readonly named: ReadonlySet<bigint>) {
    this.promises = new Leases(ctx.clock, promiseOf);
    this.demandName = `${DEMAND}${Buffer.from(ctx.random.bytes(8)).toString('hex')}.stage`;
  }

  /**
   * Waits until `neededBytes` are free.
   * @param rest what is still to be staged
   * @returns why that is impossible, or null
   */
  async make(neededBytes: number, rest: { inos: readonly bigint[]; bytes: number }):
  Promise<string | null> {
    const { clock, state, tuning, volume } = this.ctx;
    let [renewMs, giveUpMs, reason] = [-Infinity, Infinity, NO_ROOM];
    try {
      for (;;) {
        const { freeBytes } = await volume.space();
        if (freeBytes >= neededBytes) return null;
        if (clock.monotonicMs() >= renewMs) {
          renewMs = clock.monotonicMs() + tuning.heartbeatMs / 2;
          await this.demand(neededBytes, rest.inos);
        }
        if (await this.canAgentsFree()) {
          giveUpMs = Infinity;
        } else if (giveUpMs === Infinity) {
          reason = await this.release(Math.max(neededBytes, rest.bytes) - freeBytes) ?? NO_ROOM;
          giveUpMs = clock.monotonicMs() + PATIENCE_POLLS * tuning.pollMs;
        } else if (clock.monotonicMs() >= giveUpMs) {
          return reason;
        }
        await clock.sleep(tuning.pollMs / CHECKS_PER_POLL);
      }
    } finally {
      await state.agentsFile.removeXattr(this.demandName).catch(unlessNoSpace);
    }
  }

  private async demand(stageBytes: number, first: readonly bigint[]): Promise<void> {
    const { ctx } = this;
    const inos = new Set(first.slice(0, INOS_MAX));
    for (const ino of this.named) {
      if (inos.size === INOS_MAX) break;
      inos.add(ino);
    }
    await ctx.state.agentsFile.setXattr(this.demandName, encodeJson({
      at: ctx.now(), validMs: ctx.tuning.heartbeatMs, seq: 0n, inos: [...inos], stageBytes,
    })).catch(unlessNoSpace);
  }

  private async canAgentsFree(): Promise<boolean> {
    const promises = this.promises.live(await readLeases(this.ctx, PROMISE));
    return [...promises.values()].some((promise) => promise.exhaustedSeq === 0n);
  }

  /** @returns why releasing has failed as a whole, or null */
  private async release(bytes: number): Promise<string | null> {
    const { ctx, stager } = this;
    try {
      await whileServing(ctx, new WaiterService(ctx, stager, 'own'), () => this.releaseOld(bytes));
      return null;
    } catch (e) {
      if (isFatal(e)) throw e;
      return `${DATA_FULL}, and releasing files has failed: ${asScoutfsError(e).message}`;
    } finally {
      // Freed blocks are counted, and can be used again, only after a commit.
      await ctx.volume.sync();
    }
  }

  private async releaseOld(goalBytes: number): Promise<void> {
    const { ctx, ctx: { state, volume } } = this;
    await state.settle(ctx.clock).catch(unlessNoSpace);
    const [inodes, ledgers] = [new InodeBatch(ctx), new LedgerCache(ctx)];
    const walk = volume.inodes(earliest(await readCursor(state, 'release')),
      (await volume.stat()).committedSeq);
    const chosen: { ino: bigint }[] = [];
    let [missingBytes, chosenBytes] = [goalBytes, 0];
    const flush = (): Promise<void> => releaseNow(ctx, this.stager, chosen.splice(0), (_, done) => {
      if (done.outcome === 'released') missingBytes -= done.bytes;
    });
    for await (const file of mapAhead(walk, inodes.parallel, async ({ ino }) =>
      ({ ino, bytes: await this.releasableBytes(ino, inodes, ledgers) }))) {
      if (file.bytes > 0) chosen.push(file);
      chosenBytes += file.bytes;
      if (chosenBytes < missingBytes && chosen.length < ctx.tuning.batchFiles) continue;
      await flush();
      if (missingBytes <= 0) return;
      chosenBytes = 0;
    }
    await flush();
  }

  private async releasableBytes(ino: bigint, inodes: InodeBatch, ledgers: LedgerCache):
  Promise<number> {
    const { ctx } = this;
    if (this.named.has(ino)) return 0;
    try {
      return await inodes.use(ino, async (file) => {
        if (file.posix.type !== 'file') return 0;
        const bytes = await allocatedBytes(file, await file.stat());
        const view = bytes === 0 ? null : await inspect(ctx, file);
        return view !== null && await whyNotReleasable(ctx, view, ledgers) === null ? bytes : 0;
      }) ?? 0;
    } catch (e) {
      // The agents report such a file.
      if (isFatal(e)) throw e;
      return 0;
    }
  }
}
