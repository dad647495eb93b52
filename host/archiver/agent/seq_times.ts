/**
 * Maps times to sequence numbers, so that the meta index can be walked up to "an hour ago".
 *
 * A pair [time, seq] means that every change up to seq was made before that time. Pairs are stored
 * in `arc.clock` and thinned with age; a missing pair only makes a file look younger than it is.
 */
import { STATE } from '../state/keys.js';
import type { Context } from '../store/context.js';

/** Neighbouring pairs are at most this fraction of their age apart, which leaves about 300. */
const RESOLUTION = 1 / 8;

type Pair = readonly [timeMs: number, seq: bigint];

export class SeqTimes {
  committedSeq = 0n;
  /** ascending in both members */
  private pairs: Pair[] = [];
  private isDirty = false;

  constructor(private readonly ctx: Context) {}

  async load(): Promise<void> {
    const stored = (await this.ctx.state.get(STATE.clock))?.pairs ?? [];
    const now = this.ctx.now();
    // Pairs from the future come from a host with a wrong clock.
    const past = stored.map(([timeMs, seq]): Pair => [Math.min(now, timeMs), seq]);
    const all = [...this.pairs, ...past].sort((a, b) => a[0] - b[0]);
    this.pairs = [];
    for (const pair of all) this.add(pair);
  }

  /** Reads the committed sequence number. */
  async tick(): Promise<void> {
    const { committedSeq } = await this.ctx.volume.stat();
    const now = this.ctx.now();
    // After the clock was set back, no change would grow older until it had caught up.
    if ((this.pairs.at(-1)?.[0] ?? 0) > now) {
      this.pairs = this.pairs.map(([timeMs, seq]) => [Math.min(now, timeMs), seq]);
    }
    if (committedSeq <= this.committedSeq) return;
    this.committedSeq = committedSeq;
    if (this.add([now, committedSeq])) this.isDirty = true;
    this.thin();
  }

  async save(): Promise<void> {
    if (!this.isDirty) return;
    await this.load();
    this.thin();
    this.isDirty = false;
    await this.ctx.state.set(STATE.clock, { pairs: this.pairs });
  }

  /** The highest sequence number whose changes are all at least this old. */
  seqOlderThan(ageMs: number): bigint {
    const limit = ageMs === 0 ? Infinity : this.ctx.now() - ageMs;
    const seq = this.pairs.findLast(([timeMs]) => timeMs <= limit)?.[1] ?? 0n;
    return seq < this.committedSeq ? seq : this.committedSeq;
  }

  /** The latest known time at which a sequence number was not committed yet; 0 without one. */
  timeBeforeMs(seq: bigint): number {
    return this.pairs.findLast((pair) => pair[1] < seq)?.[0] ?? 0;
  }

  private add([timeMs, seq]: Pair): boolean {
    const [lastMs, lastSeq] = this.pairs.at(-1) ?? [0, 0n];
    return seq > lastSeq && this.pairs.push([Math.max(timeMs, lastMs), seq]) > 0;
  }

  private thin(): void {
    const now = this.ctx.now();
    const kept: Pair[] = [];
    for (const [i, pair] of this.pairs.entries()) {
      const [before, after] = [kept.at(-1), this.pairs[i + 1]];
      if (before === undefined || after === undefined ||
        after[0] - before[0] > (now - after[0]) * RESOLUTION) kept.push(pair);
    }
    this.pairs = kept;
  }
}
