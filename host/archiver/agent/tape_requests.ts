/**
 * Serves a large number of stage requests (`requests.ts`) in one pass over the cartridges. Requests
 * gather while more arrive, and while an earlier pass runs. A few requests bypass the passes.
 *
 * Invariant: it reports no file as staged. A file whose containers were read is staged once more
 * in the usual way, which reads only what is still offline.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { Gate, inBatches } from '../../util/async.js';
import type { StageResult, StageService } from '../stage/stage.js';
import type { Copy } from '../state/ledger.js';
import { containerOfKey } from '../state/ledger.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { Located } from '../store/tape_order.js';
import { TapeOrder } from '../store/tape_order.js';
import { POLLS } from '../tuning.js';

/** The smallest number of requests that gets a pass, in units of `tuning.batchFiles`. */
const PASS_BATCHES_MIN = 1 / 10;

interface Owner {
  isWanted: (ino: bigint) => boolean;
  keptFreeOf: (ino: bigint) => number;
  stage(inos: readonly bigint[]): Promise<void>;
  finish(results: ReadonlyMap<bigint, StageResult>): Promise<void>;
}

export class TapeRequests {
  private readonly gathered = new Set<bigint>();
  /** The files of the running pass, with the number of their segments that it has yet to read. */
  private readonly inPass =
    new Map<bigint, { left: number; isStarted?: true; failure?: StageResult }>();
  private readonly turns = new Gate(1);
  /** The last result of `take`. Those that have to wait are not planned again. */
  private others = new Set<bigint>();
  private isRunning = false;
  private firstMs = -Infinity;
  private lastMs = -Infinity;

  constructor(private readonly ctx: Context, private readonly stager: StageService,
    private readonly owner: Owner) {}

  has(ino: bigint): boolean {
    return this.gathered.has(ino) || this.inPass.has(ino);
  }

  /** Whether the running pass has begun to read the file. */
  isStarted(ino: bigint): boolean {
    return this.inPass.get(ino)?.isStarted === true;
  }

  /** @param count the requests that are due or in progress outside the passes */
  isWorthwhile(count: number): boolean {
    const { targets, tuning } = this.ctx;
    return targets.all.some(({ spec }) => spec.sequential) &&
      (this.isGathering || count >= PASS_BATCHES_MIN * tuning.batchFiles);
  }

  /** Keeps the files that have data on tape. @returns the others */
  async take(inos: readonly bigint[]): Promise<bigint[]> {
    for await (const { ino } of this.copiesOf(inos.filter((each) => !this.others.has(each)))) {
      this.lastMs = this.ctx.clock.monotonicMs();
      if (this.gathered.size === 0) this.firstMs = this.lastMs;
      this.gathered.add(ino);
    }
    this.others = new Set(inos.filter((ino) => !this.gathered.has(ino)));
    return [...this.others];
  }

  /** An agent leaves the pass running. After an error its requests are still queued and due. */
  async startIfDue(): Promise<void> {
    const { ctx, gathered, inPass } = this;
    if (this.isRunning || gathered.size === 0 || this.isGathering) return;
    for (const ino of gathered) if (this.owner.isWanted(ino)) inPass.set(ino, { left: 0 });
    gathered.clear();
    this.isRunning = true;
    const pass = this.run().finally(() => {
      inPass.clear();
      this.isRunning = false;
    });
    if (ctx.mode !== 'agent') return pass;
    pass.catch((e: unknown) => {
      if (!isFatal(e)) ctx.log.warn(`stage requests: ${asScoutfsError(e).message}`);
    });
  }

  private get isGathering(): boolean {
    const { clock, mode, tuning } = this.ctx;
    return mode === 'agent' && clock.monotonicMs() <
      Math.min(this.lastMs + POLLS.keeper * tuning.pollMs, this.firstMs + tuning.gatherMs);
  }

  /** One for each offline segment that is read from tape. */
  private async *copiesOf(all: readonly bigint[]): AsyncGenerator<{ ino: bigint; copy: Copy }> {
    const { ctx, stager } = this;
    const tapeCopyOf = stager.fetcher.tapeCopies();
    for await (const inos of inBatches(all, ctx.tuning.batchFiles)) {
      ctx.stop.check();
      for (const [ino, needs] of await stager.planAll(inos)) {
        if (!Array.isArray(needs) || await stager.exceedsDevice(ino, needs)) continue;
        for (const { segment } of needs) {
          const copy = await tapeCopyOf(segment);
          if (copy !== null) yield { ino, copy };
        }
      }
    }
  }

  private async run(): Promise<void> {
    const { ctx, inPass } = this;
    await using order = new TapeOrder(ctx, ctx.spill);
    for await (const { ino, copy } of this.copiesOf([...inPass.keys()])) {
      await order.add(copy, String(ino));
      inPass.set(ino, { left: (inPass.get(ino)?.left ?? 0) + 1 });
    }
    for (const [ino, { left }] of inPass) if (left === 0) inPass.delete(ino);
    await order.read((object) => this.read(object));
  }

  private async read({ items, key, position }: Located): Promise<void> {
    const { inPass, owner, stager } = this;
    const [inos, { isWanted, keptFreeOf }] = [items.map(BigInt), owner];
    for (const ino of inos) {
      const file = inPass.get(ino);
      if (file !== undefined) file.isStarted = true;
    }
    // One at a time, so that the requests start in tape order.
    const needs = await this.turns.run(() =>
      stager.needsIn(containerOfKey(key) ?? 0n, [...new Set(inos)].filter(isWanted)));
    const options = { purpose: 'request', position, isWanted, keptFreeOf } as const;
    const results = await stager.stage(needs, options);
    for (const [{ ino }, result] of results) {
      const file = inPass.get(ino);
      if (file !== undefined && result.outcome !== 'done') file.failure = result;
    }
    const [complete, failed] = [[] as bigint[], new Map<bigint, StageResult>()];
    for (const ino of inos) {
      const file = inPass.get(ino);
      if (file === undefined || --file.left > 0) continue;
      if (file.failure === undefined) complete.push(ino);
      else failed.set(ino, file.failure);
    }
    await owner.stage(complete);
    await owner.finish(failed);
    for (const ino of [...complete, ...failed.keys()]) inPass.delete(ino);
  }
}
