/**
 * The rate at which each local agent copies file data. An agent counts a file when its copy is
 * complete and reports every few seconds, so the rate is a mean over the last minute.
 *
 * Invariant: a rate never spans a restart of the agent, which resets its counters.
 */
import { REPORT_EVERY_MS, reportIn } from '../../observe/archive/agent_report.js';
import type { MountReply } from '../cluster_view.js';

const WINDOW_MS = 60_000;

interface Sample {
  atMs: number;
  startedMs: number;
  bytes: number;
}

export class CopyRates {
  /** By mount, oldest first. */
  private samples = new Map<string, Sample[]>();

  /** @param replies of all mounts */
  add(replies: readonly MountReply[], atMs: number): void {
    const earlier = this.samples;
    this.samples = new Map();

    for (const { mount, files } of replies) {
      const report = reportIn(files);
      if (report?.running !== true) continue;

      const { startedMs, counters } = report;
      const kept = (earlier.get(mount.ident) ?? [])
        .filter((sample) => sample.startedMs === startedMs && atMs - sample.atMs <= WINDOW_MS);
      this.samples.set(mount.ident, [...kept, { atMs, startedMs, bytes: counters.copiedBytes }]);
    }
  }

  /** The sum over these mounts. @returns null until an agent has had time to report again */
  bytesPerSec(replies: readonly MountReply[]): number | null {
    const rates = replies.flatMap(({ mount }) => {
      const samples = this.samples.get(mount.ident) ?? [];
      const first = samples[0];
      const last = samples.at(-1);
      if (first === undefined || last === undefined) return [];

      const spanMs = last.atMs - first.atMs;
      return spanMs < REPORT_EVERY_MS ? [] : [1000 * (last.bytes - first.bytes) / spanMs];
    });
    return rates.length === 0 ? null : rates.reduce((sum, rate) => sum + rate);
  }
}
