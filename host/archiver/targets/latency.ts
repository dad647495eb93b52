/**
 * Estimates how long a working target takes to reply, so that a slow one does not count as hung.
 *
 * Invariant: one slow call changes nothing, because it can be the end of an outage.
 */

const SAMPLES = 16;
/** Longer delays count only while every call has them. */
const OCCASIONAL_MS_MAX = 60_000;

export class Latency {
  ms = 0;
  private previousMs = 0;
  /** Of calls that did not overlap: one outage delays all concurrent calls. */
  private samplesMs: number[] = [];
  private sampledAtMs = -Infinity;

  /** Enters the longest time without progress of a call that has just succeeded. */
  add(delayMs: number, nowMs: number): void {
    const overlappedMs = nowMs - delayMs < this.sampledAtMs ? this.samplesMs.pop() ?? 0 : 0;
    this.samplesMs = [...this.samplesMs.slice(1 - SAMPLES), Math.max(delayMs, overlappedMs)];
    if (delayMs >= overlappedMs) this.sampledAtMs = nowMs;
    const [, secondMs = 0] = this.samplesMs.toSorted((a, b) => b - a);
    this.ms = Math.max(Math.min(delayMs, this.previousMs), Math.min(secondMs, OCCASIONAL_MS_MAX));
    this.previousMs = delayMs;
  }
}
