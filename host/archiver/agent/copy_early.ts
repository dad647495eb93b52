/**
 * Chooses the files that are copied before their `after`, because a process waits for space. A
 * cursor of `copy_pass.ts` offers them, oldest first.
 *
 * Invariants
 *   - a file is copied early only if it could be released afterwards
 *   - early copies that have not led to a release yet stay within the missing space, plus one file.
 *     Writers that keep waiting add what they have used up, so that copying stays ahead of them.
 *   - that limit never holds for long: it lapses when a target fails, or when no release follows
 */
import { forEachLimit } from '../../util/async.js';
import type { Candidate } from '../copy/candidate.js';
import { unexpired } from '../state/file_pins.js';
import { ignoreUnlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { isAiling } from '../store/context.js';
import type { FileView } from '../store/inspect.js';
import { withOpen } from '../volume/row_pages.js';
import type { Pressure } from './pressure.js';

/** In units of `tuning.pollMs`: the time for a catalogue part and the release after a copy. */
const RELEASE_POLLS = 5;
/** In the same units: a pause of this length ends a shortage. */
const SHORTAGE_POLLS = 10;
/** In the same units: how long a process waits for running copies before more files are chosen. */
const UPLOAD_POLLS = 30;

export class EarlyCopies {
  /** The files that the cursor has passed because they were open for writing. */
  private readonly open = new Set<bigint>();
  /** Chosen, and not yet made up for by releases. */
  private chosenBytes = 0;
  private seenReleasedBytes = 0;
  /** What was released in this shortage, and when last. */
  private freed = { bytes: 0, atMs: -Infinity };
  /** The part of that after which writers have had to wait again. */
  private usedBytes = 0;
  private updatedMs = -Infinity;
  private runningBatches = 0;
  private lastCopyMs = -Infinity;
  private lastChoiceMs = -Infinity;

  constructor(private readonly ctx: Context, private readonly pressure: Pressure) {}

  /** Whether the files that are chosen already will free the missing space. */
  get hasEnough(): boolean {
    return this.chosenBytes > 0 && this.chosenBytes >= this.pressure.missingBytes + this.usedBytes;
  }

  /** Call it before each round of walks. */
  async update(): Promise<void> {
    const { ctx, ctx: { clock, stats: { counters }, tuning } } = this;
    const freedBytes = counters.releasedBytes - this.seenReleasedBytes;
    this.seenReleasedBytes = counters.releasedBytes;

    const nowMs = clock.monotonicMs();
    this.noteFreed(freedBytes, nowMs);

    const isIdle =
      this.runningBatches === 0 && nowMs - this.lastCopyMs >= RELEASE_POLLS * tuning.pollMs;
    const isHeldUp = isAiling(ctx) || ctx.targets.all.some((target) => target.hasStalledTransfer);
    // One huge file can take hours, in which smaller ones would make room.
    const isSlow = this.pressure.state !== 'draining' &&
      nowMs - Math.max(this.lastChoiceMs, this.freed.atMs) >= UPLOAD_POLLS * tuning.pollMs;
    this.chosenBytes =
      isIdle || isHeldUp || isSlow ? 0 : Math.max(0, this.chosenBytes - freedBytes);

    await forEachLimit([...this.open], tuning.fileParallel, (ino) => this.offerIfClosed(ino));
  }

  async couldRelease({ ino, placement, pins }: FileView): Promise<boolean> {
    const { ctx } = this;
    if (!placement.release || unexpired(pins, ctx.now()).length > 0) return false;
    if (await ctx.volume.openFor?.(ino) !== 'writing') return true;

    this.open.add(ino);
    return false;
  }

  choose({ dataBytes }: Candidate): void {
    this.chosenBytes += dataBytes;
    this.lastChoiceMs = this.ctx.clock.monotonicMs();
  }

  /** @param copies those of the files that one walk has chosen */
  follow(copies: Promise<unknown>): void {
    this.runningBatches++;
    void copies.catch(() => undefined).then(() => {
      this.runningBatches--;
      this.lastCopyMs = this.ctx.clock.monotonicMs();
    });
  }

  private noteFreed(bytes: number, nowMs: number): void {
    const { pollMs } = this.ctx.tuning;
    if (nowMs - this.updatedMs >= SHORTAGE_POLLS * pollMs) {
      this.freed = { bytes: 0, atMs: nowMs };
      this.usedBytes = 0;
    } else if (bytes > 0) {
      this.freed = { bytes: this.freed.bytes + bytes, atMs: nowMs };
    }
    this.updatedMs = nowMs;

    // A writer withdraws its demand only some time after the release that has met it.
    const isWaitingAgain = this.pressure.state === 'writers' && nowMs - this.freed.atMs >= pollMs;
    if (isWaitingAgain) this.usedBytes = this.freed.bytes;
  }

  /** A close does not move a file in the index, so the cursor would not see it again. */
  private async offerIfClosed(ino: bigint): Promise<void> {
    const { volume } = this.ctx;
    if (await volume.openFor?.(ino) === 'writing') return;

    this.open.delete(ino);
    // The copy cursor reports a file that fails.
    await withOpen(volume, ino, (file) => file.touch()).catch(ignoreUnlessFatal);
  }
}
