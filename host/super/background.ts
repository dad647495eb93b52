/**
 * Background work: log merges, srch compaction and orphan scans.
 *
 * Each loop requests work, does it, and sleeps; a stopped loop exits at its next sleep. Merges and
 * compactions run in a thread with its own core, because they can take seconds. Source: client.md
 * 5, forest.md 8.7, srch.md 5.3, inode.md 7.
 */
import { SRCH_COMPACT_FLAG_ERROR } from '../core/constants.js';
import type { Env } from '../env/env.js';
import type { TimerHandle } from '../env/clock.js';
import type { OrphanScan } from '../fs/orphan_scan.js';
import type { Client } from '../mount/client.js';
import { JobBackoff, jobFailure } from './job_backoff.js';
import { MergeThread } from './merge_thread.js';
import type { Log } from '../observe/log.js';
import type { Corruption, CorruptionLog } from '../observe/corruption_log.js';
import type { Counters } from '../observe/counters.js';
import type { Triggers } from '../observe/triggers.js';
import { asScoutfsError } from '../observe/errors.js';
import type { WriteLease } from '../server/quorum/write_lease.js';
import type { Volume } from './volume.js';

const MERGE_IDLE_MS = 5000;
const COMPACT_DELAY_DEF_MS = 10_000;
/** The interval between orphan scans is 80% to 120% of the configured delay. */
const JITTER_LEAST_PERCENT = 80;
const JITTER_RANGE_PERCENT = 40;

export interface BackgroundDeps {
  env: Env;
  log: Log;
  client: Client;
  vol: Volume;
  lease: WriteLease;
  scan: OrphanScan;
  counters: Counters;
  triggers: Triggers;
  corruption: CorruptionLog;
  /** A job keeps failing on this block. */
  corrupt: (corruption: Corruption | null) => void;
  orphanDelayMs(): number;
}

export class BackgroundLoops {
  /** Merge requests processed. */
  merges = 0;
  /** Compaction jobs that succeeded. */
  compactions = 0;
  private stopped = false;
  private scanStopped = false;
  private isPaused = false;
  /** The merge, compaction and scan in progress. */
  private readonly jobs = new Set<Promise<unknown>>();
  private scanning: Promise<void> | null = null;
  private compactMs = COMPACT_DELAY_DEF_MS;
  /** Restarts the delay before the next request for compaction work. */
  private putOffCompact: (() => void) | null = null;
  /** Incremented each time the scan delay is restarted. */
  private scanRound = 0;
  /** Restarts the delay before the next scan. */
  private putOffScan: (() => void) | null = null;
  private readonly sleepers = new Set<() => void>();
  private readonly running: Promise<void>[] = [];
  private readonly thread: MergeThread;
  private readonly backoff: Record<'merge' | 'compact', JobBackoff>;

  constructor(private readonly d: BackgroundDeps) {
    this.backoff = {
      merge: new JobBackoff('log merge', d.log, d.corrupt),
      compact: new JobBackoff('srch compaction', d.log, d.corrupt),
    };
    this.thread = new MergeThread(d.env, d.vol, d.lease, d.counters, d.triggers, (what, error) => {
      this.backoff[what].failed(error);
    });
  }

  start(): void {
    this.scanning = this.scanLoop();
    this.running.push(this.mergeLoop(), this.compactLoop());
  }

  /** The scan delay has changed: restarts the pending delay. */
  rescheduleScan(): void {
    this.scanRound += 1;
    this.putOffScan?.();
  }

  /** Time between requests for compaction work; setting it restarts the delay. */
  get compactDelayMs(): number { return this.compactMs; }

  set compactDelayMs(ms: number) {
    this.compactMs = ms;
    this.putOffCompact?.();
  }

  /** Stops scanning; resolves when a running scan has finished. */
  async stopScan(): Promise<void> {
    this.scanStopped = true;
    this.wakeAll();
    await this.scanning;
  }

  /** Does not wait for the scan, which can be blocked until the connection is closed. */
  async stop(): Promise<void> {
    this.stopped = true;
    this.wakeAll();
    await this.thread.stop();
    void this.stopScan();
    await Promise.all(this.running);
  }

  /**
   * Starts no further job, and resolves when none is running. The server reclaims an unfinished job
   * only when its mount leaves, which a restart does not do.
   */
  async pause(): Promise<void> {
    this.isPaused = true;
    await Promise.allSettled(this.jobs);
  }

  resume(): void {
    this.isPaused = false;
  }

  /** @returns false during a pause */
  private job<T>(run: () => Promise<T>): Promise<T | false> {
    if (this.isPaused) return Promise.resolve(false);

    const job = run();
    const ended = (): void => { this.jobs.delete(job); };
    this.jobs.add(job);
    job.then(ended, ended);
    return job;
  }

  private sleep(ms: number, sleeping?: (wake: () => void) => void): Promise<void> {
    return new Promise((resolve) => {
      const timer: TimerHandle = this.d.env.clock.after(ms, () => { wake(); });
      const wake = (): void => {
        timer.cancel();
        this.sleepers.delete(wake);
        resolve();
      };
      this.sleepers.add(wake);
      sleeping?.(wake);
      if (this.stopped) wake();
    });
  }

  private wakeAll(): void {
    for (const wake of [...this.sleepers]) wake();
  }

  private async scanLoop(): Promise<void> {
    const { d } = this;
    while (!this.isScanStopped()) {
      await this.waitForScan();
      if (this.scanStopped) return;
      try {
        await this.job(() => d.scan.pass(() => this.scanStopped || this.isPaused));
      } catch (e) {
        if (!this.isScanStopped()) d.log.warn(`orphan scan: ${asScoutfsError(e).message}`);
      }
    }
  }

  private async waitForScan(): Promise<void> {
    const { d } = this;
    let round: number;
    do {
      round = this.scanRound;
      const percent = JITTER_LEAST_PERCENT + d.env.random.below(JITTER_RANGE_PERCENT + 1);
      await this.sleep(Math.max(1, d.orphanDelayMs() * percent / 100), (wake) => {
        this.putOffScan = wake;
      });
      this.putOffScan = null;
    } while (round !== this.scanRound && !this.scanStopped);
  }

  private async mergeLoop(): Promise<void> {
    const { d: { corruption, env }, backoff: { merge: backoff } } = this;
    await this.sleep(MERGE_IDLE_MS);
    while (!this.isStopped()) {
      const worked = await this.job(() => this.mergeOnce()).catch((e: unknown) => {
        if (!this.isStopped()) backoff.failed(jobFailure(e));
        return false;
      });
      if (worked) backoff.reset();
      corruption.mergeStalledMs =
        backoff.isStalled ? corruption.mergeStalledMs ?? env.clock.monotonicMs() : null;
      if (!worked) await this.sleep(MERGE_IDLE_MS + backoff.delayMs);
    }
  }

  private isStopped(): boolean { return this.stopped; }

  private isScanStopped(): boolean { return this.scanStopped; }

  /** @returns whether there was work and it succeeded */
  private async mergeOnce(): Promise<boolean> {
    const { client } = this.d;
    const request = await client.getLogMerge().catch((e: unknown) => {
      if (asScoutfsError(e).errno === 'ENOENT') return null;
      throw e;
    });
    if (request === null) {
      this.backoff.merge.reset();
      return false;
    }
    const complete = await this.thread.merge(request);
    await client.commitLogMerge(complete);
    this.merges += 1;
    return (complete.flags & 1) === 0;
  }

  /** Sleeps between jobs, except after a successful one. */
  private async compactLoop(): Promise<void> {
    const { compact: backoff } = this.backoff;
    while (!this.isStopped()) {
      if (backoff.isStalled) await this.sleep(backoff.delayMs);
      await this.waitForCompact();
      for (let worked = true; worked && !this.isStopped();) {
        worked = await this.job(() => this.compactOnce()).catch((e: unknown) => {
          if (!this.isStopped()) backoff.failed(jobFailure(e));
          return false;
        });
      }
    }
  }

  private async waitForCompact(): Promise<void> {
    for (let again = true; again && !this.isStopped();) {
      again = false;
      await this.sleep(this.compactMs, (wake) => {
        this.putOffCompact = () => {
          again = true;
          wake();
        };
      });
      this.putOffCompact = null;
    }
  }

  /** @returns whether there was work and it succeeded */
  private async compactOnce(): Promise<boolean> {
    const { client } = this.d;
    const request = await client.srchGetCompact();
    if (request.nr === 0) {
      this.backoff.compact.reset();
      return false;
    }
    const done = await this.thread.compact(request);
    await client.srchCommitCompact(done);
    // do not retry a failed job immediately, even if its commit succeeded
    if ((done.flags & SRCH_COMPACT_FLAG_ERROR) !== 0) return false;
    this.backoff.compact.reset();
    this.compactions += 1;
    return true;
  }
}
