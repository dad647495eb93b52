/**
 * Detects mounts that keep a connection open but do not respond on it.
 *
 * A host's kernel keeps the sockets of a stopped or hung process alive. Every mount that needs one
 * of its locks, or wants to delete an inode, would wait indefinitely. So a mount must respond to
 * the server's requests within the same timeout as its socket (`tcp_keepalive_timeout_ms`):
 *
 *   open map request, or lock recovery after a failover    every mount responds at once
 *   commit request, when it holds back the change feed     responds at once, before the commit
 *   lock invalidation                                      may be slow: commits, the kernel
 *
 * If one of the first two gets no response in time, the socket is closed. A live mount reconnects
 * at once and is sent everything again; any other is fenced after the usual 20 s. If an
 * invalidation is slow, the mount is probed with a dummy open map request.
 *
 * Upstream does not need this, because its mount runs in the kernel that serves its sockets.
 * Source: net.md 7, recovery.md 5 (prompt replies).
 */
import type { Clock, TimerHandle } from '../env/clock.js';

/** Checks per timeout period. */
const CHECKS_PER_TIMEOUT = 4;

export interface LivenessDeps {
  clock: Clock;
  patienceMs: number;
  isConnected(rid: bigint): boolean;
  /** Sends a request that every mount responds to at once. */
  probe(rid: bigint): void;
  /** Closes the socket of an unresponsive mount. */
  disconnect(rid: bigint): void;
}

/** A request to a mount that has no response yet. */
export interface OpenRequest {
  readonly rid: bigint;
  /** every mount responds to it at once */
  readonly prompt: boolean;
  /** when it was sent on the current socket */
  sinceMs: number;
}

export class Liveness {
  private readonly open = new Set<OpenRequest>();
  private timer: TimerHandle | null = null;
  private stopped = false;

  constructor(private readonly d: LivenessDeps) {}

  sent(rid: bigint, prompt: boolean): OpenRequest {
    const q = { rid, prompt, sinceMs: this.d.clock.monotonicMs() };
    this.open.add(q);
    this.watch();
    return q;
  }

  replied(q: OpenRequest): void {
    this.open.delete(q);
  }

  /** A mount has a new socket: all requests are resent, so their timers restart. */
  connected(rid: bigint): void {
    const nowMs = this.d.clock.monotonicMs();
    for (const q of this.open) if (q.rid === rid) q.sinceMs = nowMs;
  }

  stop(): void {
    this.stopped = true;
    this.open.clear();
    this.timer?.cancel();
    this.timer = null;
  }

  private watch(): void {
    if (this.open.size === 0 || this.stopped) return;
    this.timer ??= this.d.clock.after(this.d.patienceMs / CHECKS_PER_TIMEOUT, () => {
      this.timer = null;
      this.check();
      this.watch();
    });
  }

  private check(): void {
    const lateMs = this.d.clock.monotonicMs() - this.d.patienceMs;
    const silent = new Set<bigint>();
    const slow = new Set<bigint>();
    const probed = new Set<bigint>();
    for (const q of this.open) {
      if (!this.d.isConnected(q.rid)) continue;
      const isLate = q.sinceMs <= lateMs;
      if (q.prompt) (isLate ? silent : probed).add(q.rid);
      else if (isLate) slow.add(q.rid);
    }
    for (const rid of silent) this.d.disconnect(rid);
    for (const rid of slow) if (!silent.has(rid) && !probed.has(rid)) this.d.probe(rid);
  }
}
