/**
 * The leader's promise not to read this mount's sync log yet.
 *
 * A successful write does not prove that the mount has not been replayed: storage fencing can be
 * lifted, and a frozen host can be confirmed as dead by mistake. So a record is acknowledged only
 * if it was durable before the end of a lease. A lease counts from its request, and the leader
 * waits for it to expire. Spec: sync-log.md 8.
 */
import type { Clock } from '../../env/clock.js';
import { SYNC_LOG_LEASE_MS } from '../../net/messages.js';

export class Lease {
  private requested = { monotonicMs: -Infinity, wallMs: -Infinity };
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

  /** The monotonic clock stops while a host is suspended, and the wall clock can be set back. */
  private get ageMs(): number {
    const { monotonicMs, wallMs } = this.requested;
    return Math.max(this.clock.monotonicMs() - monotonicMs, this.wallMs() - wallMs);
  }

  private wallMs(): number {
    const { sec, nsec } = this.clock.now();
    return sec * 1000 + nsec / 1e6;
  }

  private async renew(): Promise<boolean> {
    const requested = { monotonicMs: this.clock.monotonicMs(), wallMs: this.wallMs() };
    const isGranted = await this.request();
    if (isGranted) this.requested = requested;
    return isGranted;
  }
}
