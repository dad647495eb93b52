/**
 * Decides when a history view lists its targets again, and follows the policy of its volume.
 *
 * A view lists only while it is used. Beside a volume, it learns of a new part from that volume,
 * and needs a listing of its own accord only for expiry.
 *
 * Invariant: a slow or failed listing delays requests for at most `PATIENCE_MS`. They are then
 * served from the listing before it, except for a time that this listing cannot know.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Clock } from '../../env/clock.js';
import { nowMs } from '../../observe/archive/stored.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { withTimeout } from '../../util/async.js';
import type { Policy } from '../policy/policy.js';
import type { Recovery } from '../restore/recovery.js';
import { History } from './history.js';
import type { Listing } from './listing.js';
import type { LiveVolume } from './live_volume.js';

const RELIST_OFTEN_MS = 1000;
const RELIST_MS = 10_000;
const RELIST_RARELY_MS = 60_000;
const PATIENCE_MS = 5000;
/** The volume can write a part during one listing. After more, that part's target is down. */
const FUTILE_LISTINGS_MAX = 2;
/** For a running listing, at the end. */
const CLOSE_WAIT_MS = 1000;

export interface SourceOptions {
  clock: Clock;
  log: Log;
  /** Null for a kit or a policy file. */
  live: LiveVolume | null;
  openTargets(policy: Policy): Promise<Recovery>;
}

/** Other changes are not worth the caches, or sorting the catalogue of a tape again. */
function readsAlike(a: Policy, b: Policy): boolean {
  return a === b || (a.keepMs === b.keepMs && isDeepStrictEqual(a.targets, b.targets));
}

/** @returns null if the view keeps its targets */
async function reopen(current: Recovery, o: SourceOptions): Promise<Recovery | null> {
  const policy = await o.live?.policy() ?? current.policy;
  if (readsAlike(policy, current.policy)) return null;

  try {
    const recovery = await o.openTargets(policy);
    o.log.info("the volume's policy has changed, and the view uses its targets");
    return recovery;
  } catch (e) {
    current.warn(`the view keeps the earlier targets, because it cannot use the new policy: ${
      asScoutfsError(e).message}`);
    return null;
  }
}

/** Warns if `latest` is unreadable, or may lack files. */
async function checkLatest(listing: Listing): Promise<void> {
  const { recovery, latest } = listing;
  recovery.doubts.checkCurrent(latest);
  await listing.select().catch((e: unknown) => {
    recovery.warn(`latest is unreadable: ${asScoutfsError(e).message}`);
  });

  // An unreadable part after the head would look like the tip of another history.
  if (latest.gaps.length === 0) await recovery.doubts.checkTips(latest);
}

export class ViewSource implements AsyncDisposable {
  readonly live: LiveVolume | null;
  private running: { sinceMs: number; done: Promise<void> } | null = null;
  private updatedMs: number;
  /** What the last update has logged; null if it has succeeded. */
  private failure: string | null = null;
  /** Those in a row that have lacked the volume's newest part, or its policy. */
  private futileListings = 0;

  /** @param listedMs the last successful listing has begun no earlier */
  private constructor(readonly history: History, private listedMs: number,
    private readonly o: SourceOptions) {
    this.live = o.live;
    this.updatedMs = o.clock.monotonicMs();
  }

  static async open(policy: Policy, o: SourceOptions): Promise<ViewSource> {
    const startMs = o.clock.monotonicMs();
    const recovery = await o.openTargets(policy);
    const { progress } = recovery;
    const history = await History.open(recovery, {
      reopen: (current) => reopen(current, o),
      progress: (what, done, total, unit) => { progress.update(what, done, total, unit); },
    }).catch((e: unknown) => {
      const { code, errno, message } = asScoutfsError(e);
      const { parts, unreachable } = recovery.store;
      if (code !== 'NO_CATALOGUE' || parts.length > 0 || unreachable.length > 0) throw e;
      throw new ScoutfsError(code, errno,
        { message: `${message}; write the first part with 'scoutfs archive run --once'` });
    }).finally(() => { progress.stop(); });

    try {
      await checkLatest(history.listing);
    } catch (e) {
      await history[Symbol.asyncDispose]();
      throw e;
    }
    return new ViewSource(history, startMs, o);
  }

  /** Starts an update if the last one is that old, and does not wait. The default suits expiry. */
  touch(ageMs = RELIST_RARELY_MS): void {
    if (this.o.clock.monotonicMs() - this.updatedMs >= ageMs) this.start();
  }

  /** For a request that should see the newest part. */
  async catchUp(): Promise<void> {
    const { clock } = this.o;
    const { sinceMs, done } = this.start();
    const leftMs = sinceMs + PATIENCE_MS - clock.monotonicMs();
    if (leftMs > 0 && this.failure === null) await withTimeout(clock, leftMs, done);
  }

  /**
   * A listing can lack the part of a time, and would then give an earlier one: if it is older than
   * that time, or lacks a target.
   * @throws EIO
   */
  async requireUpTo(atMs: number): Promise<void> {
    if (atMs < this.history.listing.latest.head.timeMs) return;
    await this.refresh(Math.max(RELIST_OFTEN_MS, nowMs(this.o.clock) - atMs));

    const { listing } = this.history;
    const { unreachable } = listing.store;
    if (unreachable.length === 0 || atMs < listing.latest.head.timeMs) return;
    if (await this.live?.isCoveredBy(listing) === true) return;

    throw errnoError('EIO', `an unreachable target may have newer catalogue parts (${
      unreachable.join('; ')}); use 'latest', or remove the target from the policy if it is lost`);
  }

  /** Lists the targets, unless a successful listing is less than `ageMs` old. @throws EIO */
  async refresh(ageMs: number): Promise<void> {
    // `History` would make the caller wait for a listing that another request has started.
    const startMs = this.o.clock.monotonicMs();
    if (startMs - this.listedMs < ageMs) return;

    const acceptedMs = Math.min(ageMs, RELIST_OFTEN_MS);
    try {
      await this.history.refresh(acceptedMs);
      this.listedMs = Math.max(this.listedMs, startMs - acceptedMs);
    } finally {
      this.history.recovery.progress.stop();
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await withTimeout(this.o.clock, CLOSE_WAIT_MS, this.history[Symbol.asyncDispose]());
  }

  private start(): { sinceMs: number; done: Promise<void> } {
    const { clock } = this.o;
    this.running ??= {
      sinceMs: clock.monotonicMs(),
      done: this.update().then(() => null, (e: unknown) => asScoutfsError(e).message)
        .then((failure) => {
          this.report(failure);
          this.updatedMs = clock.monotonicMs();
          this.running = null;
        }),
    };
    return this.running;
  }

  private report(failure: string | null): void {
    if (failure !== null && this.failure === null) {
      this.o.log.warn(`the view shows no new times until it can list a target: ${failure}`);
    } else if (failure === null && this.failure !== null) {
      this.o.log.info('the view can list a target again');
    }
    this.failure = failure;
  }

  private async update(): Promise<void> {
    while (await this.isBehind()) {
      if (this.futileListings >= FUTILE_LISTINGS_MAX) return this.refresh(RELIST_MS);
      this.futileListings++;
      await this.refresh(0);
    }

    this.futileListings = 0;
    await this.refresh(this.live === null ? RELIST_MS : RELIST_RARELY_MS);
  }

  private async isBehind(): Promise<boolean> {
    const { live, history } = this;
    if (live === null) return false;

    return !readsAlike(await live.policy(), history.recovery.policy) ||
      await live.isAheadOf(history.listing);
  }
}
