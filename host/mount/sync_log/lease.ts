/**
 * The leader's promise not to read this mount's sync log yet.
 *
 * A successful write does not prove that the mount has not been replayed: storage fencing can be
 * lifted, and a frozen host can be confirmed as dead by mistake. So a record is acknowledged only
 * if it was durable before the end of a lease. A lease counts from its request, and the leader
 * waits for it to expire. Spec: sync-log.md 8.
 */
import type { Clock } from '../../env/clock.js';
import { Stopwatch } from '../../env/stopwatch.js';
import { SYNC_LOG_LEASE_MS } from '../../net/messages.js';

export class Lease {
  private requested: Stopwatch | null = null;
  private renewal: Promise<unknown> | null = null;

  /** @param request resolves to whether the leader has granted a lease */
  constructor(private readonly clock: Clock, private readonly request: () => Promise<boolean>) {}

  /** Call before a record is written, so that the round trip overlaps its I/O. */
  renewIfDue(): void {
    if (this.ageMs < SYNC_LOG_LEASE_MS / 2) return;
    // `confirm` repeats a request that fails.
    this.renewal ??= this.renew().catch(() => undefined).then(() => { this.renewal = null; });
  }

  /**
   * Whether replay will find everything that is durable now. Waits for a leader if necessary.
   * @throws the request's error
   */
  async confirm(): Promise<boolean> {
    if (this.ageMs >= SYNC_LOG_LEASE_MS) await this.renewal;
    // A grant for a request that follows the flush suffices, however late it arrives.
    return this.ageMs < SYNC_LOG_LEASE_MS || this.renew();
  }

  private get ageMs(): number {
    return this.requested?.elapsedMs ?? Infinity;
  }

  private async renew(): Promise<boolean> {
    const requested = new Stopwatch(this.clock);
    const isGranted = await this.request();
    if (isGranted) this.requested = requested;
    return isGranted;
  }
}
