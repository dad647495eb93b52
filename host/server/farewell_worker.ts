/**
 * Handles farewell requests.
 *
 * One worker considers all waiting requests together (farewell.ts decides), reclaims every mount
 * that may leave, and only then responds. So a mount that gets its response is already gone from
 * the volume. The worker runs when a request arrives, when a client has greeted or reported its
 * locks, and when one was reclaimed. A stopping server does not respond; clients resend their
 * requests to the next server. Source: server.md 8.1, 8.2.
 */
import type { NetRequest } from '../net/peer.js';
import type { Pending } from '../observe/pending.js';
import { hex16 } from '../util/text.js';
import { mayLeave } from './farewell.js';
import type { MountedClients } from './mounted_clients.js';
import type { SyncLogRecovery } from './sync_log_recovery.js';

export interface FarewellDeps {
  votesNeeded: number;
  /** whether a client still has to report its locks */
  recovering(rid: bigint): boolean;
  /** whether a client has a socket now */
  connected(rid: bigint): boolean;
  /** null on a volume without the sync log */
  syncLogs: SyncLogRecovery | null;
  reclaim(rid: bigint): Promise<void>;
  /** Ends the open transaction of a mount that has to stay, if it still has one. */
  endTransaction(rid: bigint): Promise<void>;
  /** on the monotonic clock */
  nowMs(): number;
  /** a farewell could not be processed */
  failed(e: unknown): void;
}

export class FarewellWorker {
  private waiting: { rid: bigint; request: NetRequest; sinceMs: number }[] = [];
  private running: Promise<void> | null = null;
  private again = false;
  private stopping = false;

  constructor(private readonly mounted: MountedClients, private readonly deps: FarewellDeps) {}

  add(rid: bigint, request: NetRequest): void {
    if (this.stopping) return;
    // A repeated request replaces the earlier one.
    this.waiting = this.waiting.filter((w) => w.rid !== rid);
    this.waiting.push({ rid, request, sinceMs: this.deps.nowMs() });
    this.kick();
  }

  /** The mounts that are waiting to leave. */
  pending(): Pending[] {
    return this.waiting.map(({ rid, sinceMs }) =>
      ({ kind: 'farewell', sinceMs, text: `rid ${hex16(rid)}` }));
  }

  /** Processes all waiting requests. */
  kick(): void {
    if (this.stopping || this.waiting.length === 0) return;
    if (this.running !== null) {
      this.again = true;
      return;
    }
    this.running = this.work()
      .catch((e: unknown) => { this.deps.failed(e); })
      .finally(() => {
        this.running = null;
        if (this.again) {
          this.again = false;
          this.kick();
        }
      });
  }

  /** Accepts no more requests and waits for the running work. */
  async stop(): Promise<void> {
    this.stopping = true;
    this.waiting = [];
    await this.running;
  }

  private async work(): Promise<void> {
    const rids = [...new Set(this.waiting.map((w) => w.rid))];
    const { syncLogs } = this.deps;
    if (syncLogs !== null) for (const rid of rids) await syncLogs.afterFarewell(rid);
    // A mount with a corrupt log stays recorded until a repair, for which all others must unmount.
    const mounted = (await this.mounted.list()).filter((m) => syncLogs?.hasFailed(m.rid) !== true);
    const chosen = mayLeave(rids, mounted, this.deps.votesNeeded,
      (rid) => this.deps.recovering(rid), (rid) => this.deps.connected(rid));
    for (const rid of chosen) await this.deps.reclaim(rid);
    const leaving = new Set(chosen);
    const granted = this.waiting.filter((w) => leaving.has(w.rid));
    this.waiting = this.waiting.filter((w) => !leaving.has(w.rid));
    for (const { request } of granted) request.respond(null);
    // A member may wait indefinitely. It never commits again, so its open transaction would hold
    // back the change feed and log merges.
    for (const rid of rids) {
      if (!leaving.has(rid) && !this.stopping) await this.deps.endTransaction(rid);
    }
  }
}
