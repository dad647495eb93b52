/**
 * Requests a commit from mounts that have held back the change feed for too long.
 *
 * Working mounts end their transactions by themselves. This is for those that do not: idle mounts
 * of releases without idle commits obey the request, and a stopped daemon fails to respond, so that
 * it is disconnected and fenced (liveness.ts). Its transaction cannot simply be skipped: it could
 * still commit entries behind a cursor. Spec: trans.md 6.
 */
import type { TimerHandle } from '../env/clock.js';
import { asScoutfsError } from '../observe/errors.js';
import type { ServerContext } from './context.js';
import { FEED_LATE_MS, FeedHolders } from './feed_holders.js';

const POLL_MS = 5000;

export class FeedWatch {
  private readonly feed: FeedHolders;
  private timer: TimerHandle | null = null;

  constructor(private readonly s: ServerContext,
    private readonly requestCommit: (rid: bigint) => void) {
    this.feed = new FeedHolders(s.core, s.clock);
  }

  start(): void {
    this.timer = this.s.clock.after(POLL_MS, () => {
      this.poll()
        .catch((e: unknown) => { this.s.log.debug(`server: feed: ${asScoutfsError(e).message}`); })
        .finally(() => { if (this.timer !== null) this.start(); });
    });
  }

  stop(): void {
    this.timer?.cancel();
    this.timer = null;
  }

  private async poll(): Promise<void> {
    const { commits, clock } = this.s;
    await commits.inspect(() => this.feed.update(commits.stable));
    if (this.timer === null) return;
    for (const { rid, sinceMs } of this.feed.holders) {
      if (clock.monotonicMs() - sinceMs >= FEED_LATE_MS) this.requestCommit(rid);
    }
  }
}
