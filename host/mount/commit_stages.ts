/**
 * Cumulative time spent in each stage of a mount's commits. A failed stage is not counted; its
 * commit starts again.
 */
import type { Clock } from '../env/clock.js';

export const COMMIT_STAGES = [
  // write dirty items to the log tree, write blocks, flush both devices
  'items', 'blocks', 'devices',
  // the server's commit, and its response that opens the next transaction
  'server', 'next',
] as const;
export type CommitStage = (typeof COMMIT_STAGES)[number];

export class CommitStages {
  readonly secs: Record<CommitStage, number> =
    { items: 0, blocks: 0, devices: 0, server: 0, next: 0 };
  private sinceMs = 0;

  constructor(private readonly clock: Clock) {}

  begin(): void {
    this.sinceMs = this.clock.monotonicMs();
  }

  /** Ends a stage and starts timing the next. */
  ended(stage: CommitStage): void {
    const nowMs = this.clock.monotonicMs();
    this.secs[stage] += (nowMs - this.sinceMs) / 1000;
    this.sinceMs = nowMs;
  }
}
