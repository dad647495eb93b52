/**
 * Serves the processes of this mount that are blocked on offline data.
 *
 * The segment that a process waits for comes first. The rest of its file follows in the
 * background, and so does the rest of a container that several processes have requested. A file
 * that is larger than the free space is streamed instead (`streaming.ts`).
 *
 * Invariant: serving a waiter never waits for an xattr change of a user's file. A blocked writer
 * holds the kernel's inode lock, so such a change would wait for that very waiter.
 */
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Context } from '../context.js';
import { MINUTE_MS } from '../context.js';
import { markFailed } from '../inspect.js';
import { referenceName } from '../record.js';
import type { StageResult, Stager } from '../stage.js';
import { BEING_EXECUTED } from '../stage.js';
import type { Need } from '../stage_plan.js';
import { Stop, inBatches, isFatal } from '../tasks.js';
import type { Waiter } from '../volume.js';
import { roundUpToBlock } from '../volume.js';
import { Streaming } from './streaming.js';

/** Polling stays fast for this long after the last waiter. */
const BUSY_MS = 2000;
/** The interval of an idle agent whose mount signals new waiters, in units of `tuning.pollMs`. */
const WATCHED_POLLS = 2;
const SERVING_MAX = 1024;
const RETRY_MAX_MS = 1000;
/** An error of the volume that repeats this often fails the waiters. */
const ERRORS_MAX = 5;
const PREFETCH_AFTER_WAITERS = 3;
const PREFETCHES_MAX = 16;
const PROGRAM_ATTEMPTS = 8;
const WHOLE_FILE = Number.MAX_SAFE_INTEGER;

interface Wait {
  sinceMs: number;
  notBeforeMs: number;
  attempts: number;
  errors: number;
  isServing: boolean;
}

export class WaiterService {
  private readonly waits = new Map<string, Wait>();
  private readonly tasks = new Set<Promise<void>>();
  private readonly background = new Set<string>();
  private recent = { sinceMs: 0, byContainer: new Map<bigint, number>() };
  private busyUntilMs = 0;
  private readonly streaming: Streaming;

  /**
   * @param mode `refuse` fails all waiters with ENODATA; `own` serves only this process's reads
   */
  constructor(private readonly ctx: Context, private readonly stager: Stager,
    private readonly mode: 'serve' | 'refuse' | 'own', writeCatalogue?: () => Promise<void>) {
    this.streaming = new Streaming(ctx, stager, (work) => { this.start(work); }, writeCatalogue);
  }

  get count(): number {
    return this.waits.size;
  }

  get longestWaitMs(): number {
    const nowMs = this.ctx.clock.monotonicMs();
    let longest = 0;
    for (const wait of this.waits.values()) longest = Math.max(longest, nowMs - wait.sinceMs);
    return Math.round(longest);
  }

  /** Starts serving new waiters. @returns the delay until the next poll */
  async poll(): Promise<number> {
    const { volume, clock, tuning, reading } = this.ctx;
    const waiters = this.mode === 'own' && reading.size === 0 ? []
      : (await volume.waiters()).filter((w) => this.mode !== 'own' || reading.has(w.ino));
    const nowMs = clock.monotonicMs();
    // A read of this process needs an attempt of its own. An earlier attempt for the same block
    // may be queued for the very transfer slot that the reading copy holds.
    const current = new Map(waiters.map((waiter) =>
      [`${waiter.ino}:${waiter.offset}:${reading.has(waiter.ino)}`, waiter]));
    for (const [key, wait] of this.waits) {
      if (!wait.isServing && !current.has(key)) this.waits.delete(key);
    }
    for (const [key, waiter] of current) {
      let wait = this.waits.get(key);
      if (wait === undefined) {
        wait = { sinceMs: nowMs, notBeforeMs: 0, attempts: 0, errors: 0, isServing: false };
        this.waits.set(key, wait);
        this.busyUntilMs = nowMs + BUSY_MS;
      }
      if (wait.isServing || nowMs < wait.notBeforeMs || this.tasks.size >= SERVING_MAX) continue;
      this.start(this.attempt(waiter, wait));
    }
    return nowMs < this.busyUntilMs ? tuning.waiterBusyPollMs : tuning.waiterIdlePollMs;
  }

  /** A step for the agent's loop. It sleeps until the next signal, if the mount sends any. */
  loopStep(): () => Promise<number> {
    const { clock, stop, tuning, volume } = this.ctx;
    let pause = new Stop(clock);
    const wake = (): void => { pause.stop(); };
    const unwatch = volume.watchWaiters?.(wake) ?? null;
    if (unwatch === null) return () => this.poll();
    stop.onStop(() => {
      unwatch();
      wake();
    });
    return async () => {
      // Replaced before the poll, so that a signal during the poll is not lost.
      pause = new Stop(clock);
      const delayMs = await this.poll();
      await pause.sleep(this.waits.size === 0 ? WATCHED_POLLS * tuning.pollMs : delayMs);
      return 0;
    };
  }

  /** Waits for the work that was started. */
  async drain(): Promise<void> {
    while (this.tasks.size > 0) await Promise.all(this.tasks);
  }

  private start(work: Promise<unknown>): void {
    const task = work.catch((e: unknown) => {
      if (!isFatal(e)) this.ctx.log.warn(`stage: ${asScoutfsError(e).message}`);
    }).then(() => { this.tasks.delete(task); });
    this.tasks.add(task);
  }

  private startOnce(key: string, work: () => Promise<unknown>): void {
    if (this.background.has(key) || this.background.size >= PREFETCHES_MAX) return;
    this.background.add(key);
    this.start(work().then(() => undefined).finally(() => this.background.delete(key)));
  }

  private async attempt(waiter: Waiter, wait: Wait): Promise<void> {
    const { clock, tuning } = this.ctx;
    wait.isServing = true;
    try {
      await this.serve(waiter, wait);
    } finally {
      wait.isServing = false;
      wait.notBeforeMs = clock.monotonicMs() +
        Math.min(RETRY_MAX_MS, tuning.waiterBusyPollMs * 2 ** wait.attempts++);
    }
  }

  private async serve(waiter: Waiter, wait: Wait): Promise<void> {
    const { ctx, stager } = this;
    const { ino, offset } = waiter;
    if (this.mode === 'refuse') {
      await ctx.volume.failWaiters(ino, 0, WHOLE_FILE, 'ENODATA');
      return;
    }
    const planned = await stager.plan(ino);
    const needs = Array.isArray(planned) ? planned : [];
    let need = needs.find(({ segment: s }) =>
      s.offset <= offset && offset < roundUpToBlock(s.offset + s.length));
    let result: StageResult | undefined = Array.isArray(planned) ? undefined : planned;
    const step = need === undefined ? null
      : await this.streaming.prepare(waiter, need, needs, ctx.clock.monotonicMs() - wait.sinceMs);
    if (step !== null && 'outcome' in step) {
      result = step;
    } else if (need !== undefined) {
      need = step?.need ?? need;
      result = (await stager.stage([need], { urgent: true })).get(need);
      if (result?.outcome === 'done') {
        ctx.stats.addStageLatency(ctx.clock.monotonicMs() - wait.sinceMs);
        this.busyUntilMs = ctx.clock.monotonicMs() + BUSY_MS;
        if (need.isRecovered) {
          this.startOnce(`record ${ino}`, () => ctx.mender.restoreRecords([ino]));
        }
      }
      if (this.mode === 'serve' && (wait.attempts === 0 || result?.outcome === 'done')) {
        this.prefetch(need, step?.ahead ?? needs, step === null && wait.attempts === 0);
      }
    }
    if (result?.outcome === 'retry' && result.reason === BEING_EXECUTED) await this.unblock(ino);
    if (result?.outcome === 'error' && ++wait.errors < ERRORS_MAX) return;
    if (result?.outcome === 'lost' || result?.outcome === 'error') {
      await this.fail(ino, need, result.reason);
    }
  }

  /**
   * On upstream's module a program cannot be staged while its execve(2) waits. That call fails, so
   * that the next one finds the program online.
   */
  private async unblock(ino: bigint): Promise<void> {
    const { ctx, stager } = this;
    await ctx.volume.failWaiters(ino, 0, WHOLE_FILE, 'ETXTBSY');
    this.startOnce(`program ${ino}`, async () => {
      for (let attempt = 0; attempt < PROGRAM_ATTEMPTS && !ctx.stop.stopped; attempt++) {
        await ctx.stop.sleep(ctx.tuning.waiterBusyPollMs * 2 ** attempt);
        const result = (await stager.stageFiles([ino], { urgent: true })).get(ino);
        if (result?.outcome !== 'retry') return;
      }
    });
  }

  private async fail(ino: bigint, need: Need | undefined, reason: string): Promise<void> {
    const { ctx } = this;
    if (need !== undefined) {
      // Another node may have staged the file, and its containers may be gone by now.
      await using file = await ctx.volume.open(ino);
      if (file !== null && (await file.stat()).dataVersion !== need.version) return;
    }
    const { offset, length } = need?.segment ?? { offset: 0, length: WHOLE_FILE };
    await ctx.volume.failWaiters(ino, offset, length, 'EIO');
    ctx.stats.counters.failedWaiters++;
    this.start(markFailed(ctx, ino, 'stage', errnoError('EIO', reason)));
  }

  private prefetch(need: Need, needs: readonly Need[], isNew: boolean): void {
    const { ctx, stager } = this;
    const rest = needs.filter((other) => other.segment.offset > need.segment.offset);
    if (rest.length > 0) {
      this.startOnce(`file ${need.ino}`, () => stager.stage(rest, { speculative: true }));
    }
    if (!isNew) return;
    const nowMs = ctx.clock.monotonicMs();
    if (nowMs - this.recent.sinceMs > MINUTE_MS) {
      this.recent = { sinceMs: nowMs, byContainer: new Map() };
    }
    const { container } = need.segment;
    const count = (this.recent.byContainer.get(container) ?? 0) + 1;
    this.recent.byContainer.set(container, count);
    if (count !== PREFETCH_AFTER_WAITERS) return;
    this.startOnce(`container ${container}`, async () => {
      const members = ctx.volume.search(referenceName(container));
      for await (const inos of inBatches(members, ctx.tuning.batchFiles)) {
        await stager.stageFiles(inos, { container, speculative: true });
      }
    });
  }
}
