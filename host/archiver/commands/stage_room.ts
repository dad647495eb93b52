/**
 * Makes room on the data device for `archive stage`. The command publishes a demand, as an agent
 * does for a reader (`agent/pressure.ts`). If no agent can meet it, the command itself releases the
 * least recently used files that have their copies, and last those that are open for reading.
 *
 * Invariants
 *   - the command releases none of the named files that it has seen so far, and its demand lists as
 *     many of them as fit, which the agents then leave alone
 *   - a wait ends once nothing more can be released
 */
import type { SpacePromise } from '../../observe/archive/space_protocol.js';
import { DEMAND, INOS_MAX, Leases, PROMISE, promiseOf }
  from '../../observe/archive/space_protocol.js';
import { encodeJson } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { whileServing } from '../agent/serving.js';
import { WaiterService } from '../agent/waiters.js';
import { allocatedIn, hidesAllocated } from '../reclaim/prealloc.js';
import { loadFacts, whyKept } from '../reclaim/release.js';
import type { StageService } from '../stage/stage.js';
import { DATA_FULL } from '../stage/room.js';
import { unlessNoSpace } from '../stage/stage_plan.js';
import { earliest, readCursor } from '../state/cursor.js';
import { readLeases } from '../state/lease.js';
import { ignoreUnlessFatal, isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { FileView, Ledgers } from '../store/inspect.js';
import { LedgerCache, VIEW_PARTS, inspectRow } from '../store/inspect.js';
import type { Row } from '../volume/row.js';
import { rowPages } from '../volume/row_pages.js';
import { releaseNow } from '../agent/release_now.js';

/** In units of `tuning.pollMs`: how long pending deletions and a starting agent are waited for. */
const PATIENCE_POLLS = 10;
const CHECKS_PER_POLL = 4;
/** Each batch lists the targets. After this many have failed on them, their files are skipped. */
const FAILED_BATCHES_MAX = 3;

export const NO_ROOM = `${DATA_FULL}, and no more files can be released: stage fewer files, `
  + "or free space ('scoutfs archive status' shows files without a copy)";

const RELEASE_FAILED = `${DATA_FULL}, and releasing files has failed`;

interface Candidate {
  ino: bigint;
  bytes: number;
  /** The targets of its rule, as a key. */
  targets: string;
  isOpen: boolean;
}

export class StageRoom {
  private readonly promises: Leases<SpacePromise>;
  private readonly demandName: string;

  /** @param named the files that the command was asked for */
  constructor(private readonly ctx: Context, private readonly stager: StageService,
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
    let [renewMs, giveUpMs, reason] = [-Infinity, Infinity, null as string | null];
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
        } else if (giveUpMs === Infinity || (reason === null && clock.monotonicMs() >= giveUpMs)) {
          // A release that has met its goal is repeated, because writers can take that space.
          reason = await this.release(Math.max(neededBytes, rest.bytes) - freeBytes);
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
    const promises = this.promises.live(await readLeases(this.ctx.state.agentsFile, PROMISE));
    return [...promises.values()].some((promise) => promise.exhaustedSeq === 0n);
  }

  /** @returns why less than `bytes` was released, or null */
  private async release(bytes: number): Promise<string | null> {
    const { ctx, stager } = this;
    try {
      return await whileServing(ctx, new WaiterService(ctx, stager, 'own'),
        () => this.releaseOld(bytes));
    } catch (e) {
      if (isFatal(e)) throw e;
      return `${RELEASE_FAILED}: ${asScoutfsError(e).message}`;
    } finally {
      // Freed blocks are counted, and can be used again, only after a commit.
      await ctx.volume.sync();
    }
  }

  private async releaseOld(goalBytes: number): Promise<string | null> {
    const { ctx } = this;
    await ctx.state.settle(ctx.clock).catch(unlessNoSpace);
    const chosen: Candidate[] = [];
    const failures = new Map<string, number>();
    let [missingBytes, chosenBytes, reason] = [goalBytes, 0, NO_ROOM];
    const flush = async (): Promise<void> => {
      const [failed, working] = [new Set<string>(), new Set<string>()];
      await releaseNow(ctx, this.stager, chosen.splice(0), ({ targets }, done) => {
        if (done.outcome === 'released') {
          missingBytes -= done.bytes;
          working.add(targets);
        } else if (done.outcome !== 'refused') {
          reason = `${RELEASE_FAILED}: ${done.reason}`;
          failed.add(targets);
        }
      });
      for (const targets of failed) failures.set(targets, (failures.get(targets) ?? 0) + 1);
      for (const targets of working) failures.delete(targets);
      chosenBytes = 0;
    };
    for await (const file of this.candidates()) {
      if ((failures.get(file.targets) ?? 0) >= FAILED_BATCHES_MAX) continue;
      chosen.push(file);
      chosenBytes += file.bytes;
      if (chosenBytes >= missingBytes || chosen.length >= ctx.tuning.batchFiles) await flush();
      if (missingBytes <= 0) break;
    }
    await flush();
    return missingBytes <= 0 ? null : reason;
  }

  /** In the order of release. */
  private async *candidates(): AsyncGenerator<Candidate> {
    const { ctx, ctx: { state, volume } } = this;
    const cache = new LedgerCache(ctx);
    const walk = volume.inodes(earliest(await readCursor(state, 'release')),
      (await volume.stat()).committedSeq);
    const open: Candidate[] = [];
    for await (const page of rowPages(ctx, walk, { extents: hidesAllocated, ...VIEW_PARTS })) {
      const files = page.flatMap((read) => read.tryJudge((row) => this.allocatedFile(row)) ?? []);
      const ledgers = await loadFacts(ctx, files.map(({ view }) => view), cache);

      // Concurrent queries for open files share a call. The agents report a file that fails.
      const candidates = await Promise.all(files.map(({ view, bytes }) =>
        this.candidate(view, bytes, ledgers).catch(ignoreUnlessFatal)));
      for (const file of candidates) {
        if (file?.isOpen === true) open.push(file);
        else if (file) yield file;
      }
    }
    yield* open;
  }

  /** @returns null for a named file, and for one that frees nothing */
  private allocatedFile(row: Row): { view: FileView; bytes: number } | null {
    const view = this.named.has(row.ino) ? null : inspectRow(this.ctx, row);
    const bytes = view === null ? 0 : allocatedIn(row);
    return view && bytes > 0 ? { view, bytes } : null;
  }

  private async candidate(view: FileView, bytes: number, ledgers: Ledgers):
  Promise<Candidate | null> {
    const { ino, placement } = view;
    if (whyKept(this.ctx, view, ledgers, false) !== null) return null;

    const openFor = await this.ctx.volume.openFor?.(ino) ?? null;
    return openFor === 'writing' ? null
      : { ino, bytes, targets: placement.copies.join(), isOpen: openFor !== null };
  }
}
