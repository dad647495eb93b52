/**
 * Group commit for concurrent fsync callers.
 *
 * Processes that sync one small change after another return from a commit together. The first to
 * sync again would start the next commit while the others are still making changes, and each of
 * those would wait for two commits. So it waits until as many callers have arrived as waited for
 * the last commit, but at most half as long as that commit took. If no other caller arrives, the
 * next syncs skip the wait. The same wait serves as the pause between commits (`commit_pause.ts`).
 */
import type { Clock } from '../env/clock.js';
import { CommitPause } from './commit_pause.js';

const WAIT_MAX_MS = 10;
const TIMER_MIN_MS = 1;
/** After a wait that gathered no other caller, this many syncs skip the wait. */
const SKIP_WAITS = 16;

export class SyncGroup {
  readonly pause: CommitPause;
  /** Callers that waited for the last commit. */
  private expected = 0;
  /** Callers waiting for the running commit or the next one. */
  private waiting = 0;
  private lastCommitMs = 0;
  private atOnce = 0;
  private gathering: Promise<void> | null = null;
  private go: () => void = () => undefined;

  constructor(private readonly clock: Clock) {
    this.pause = new CommitPause(clock);
  }

  /** A caller has joined the running commit. */
  joined(): void {
    this.waiting += 1;
  }

  /** A commit has finished after `tookMs`. */
  ended(tookMs: number): void {
    this.expected = this.waiting;
    this.waiting = 0;
    this.lastCommitMs = tookMs;
    this.pause.commitEnded(tookMs);
    this.go();
  }

  /** A caller wants a commit. Resolves when the commit should start. */
  async gather(): Promise<void> {
    this.waiting += 1;
    if (this.gathering === null) {
      if (this.waiting >= this.expected) return;
      if (this.atOnce > 0 && this.pause.leftMs === 0) {
        this.atOnce -= 1;
        return;
      }
      this.gathering = this.others().finally(() => { this.gathering = null; });
    } else if (this.waiting >= this.expected) {
      this.go();
    }
    await this.gathering;
  }

  private others(): Promise<void> {
    return new Promise((resolve) => { this.wait(this.lastCommitMs / 2, resolve); });
  }

  private wait(forMs: number, done: () => void): void {
    const { pause } = this;
    pause.waitStarted();
    const timer = this.clock.after(Math.min(forMs, WAIT_MAX_MS), () => {
      pause.waitEnded();
      if (pause.leftMs >= TIMER_MIN_MS) {
        this.wait(pause.leftMs, done);
        return;
      }
      this.atOnce = this.waiting === 1 ? SKIP_WAITS : 0;
      done();
    });
    this.go = () => {
      timer.cancel();
      done();
    };
  }
}
