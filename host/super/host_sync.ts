/**
 * Makes sync(2) and syncfs(2) commit, with a time limit.
 *
 * sync(2) waits for every file system of the host, so one mount without a server must not block it
 * indefinitely. A caller waits at most `SYNC_WAIT_MAX_MS`. While a commit is overdue, later callers
 * do not wait at all. The commit itself continues. sync(2) cannot report the failure, so it is
 * logged; syncfs(2) gets EIO.
 *
 * The connection for sync(2) is opened again until that succeeds, however it has failed.
 * The control file `debug/sync` shows which calls commit, and why one does not.
 * Decision: docs/decisions/0028-sync-through-a-second-connection.md.
 */
import type { Clock, TimerHandle } from '../env/clock.js';
import type { SyncConnection, SyncHandlers } from '../env/fuse/sync_connection.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';

/** Longer than a failover with default timeouts, shorter than systemd's stop timeout of 90 s. */
export const SYNC_WAIT_MAX_MS = 60_000;
/** The limit for a daemon that does not run. Above the other, so that it never applies first. */
const UNRESPONSIVE_SEC = 75;
/** The delay before another attempt to open the connection. It doubles with each failure. */
const RETRY_MS = { min: 1000, max: 30_000 };
/** Reasons in `debug/sync` that are not faults. */
export const STARTING = 'not set up yet';
export const NOT_REQUESTED = 'the mount option syncfs is not set';

export interface HostSyncDeps {
  clock: Clock;
  log: Log;
  open(timeoutSec: number, handlers: SyncHandlers): Promise<SyncConnection>;
  /** Resolves when the kernel's dirty mmap pages have arrived. */
  writeBack(): Promise<void>;
  commit(): Promise<void>;
}

export class HostSync {
  private connection: Promise<SyncConnection | null> = Promise.resolve(null);
  private via = '';
  /** Why each call does not commit; null if it does. */
  private noSync: string | null = STARTING;
  private noSyncfs: string | null = STARTING;
  private overdue = 0;
  private openedMs = 0;
  private failures = 0;
  private retry: TimerHandle | null = null;
  private isMounted = false;
  private isStopped = false;

  constructor(private readonly deps: HostSyncDeps) {}

  /** Opens the second connection in the background. */
  start(): void {
    this.connection = this.open(this.connection);
  }

  /** Call once the volume is mounted. Resolves when sync(2) commits, or an attempt has failed. */
  async mounted(noSyncfs: string | null): Promise<void> {
    const { log } = this.deps;
    this.noSyncfs = noSyncfs;
    if (noSyncfs === null) {
      log.info('syncfs(2) commits; if this daemon is stopped, sync(2) waits until it continues');
    } else if (noSyncfs !== NOT_REQUESTED) {
      log.warn(`syncfs(2) does not commit; the option syncfs has no effect: ${noSyncfs}`);
    }
    await this.connection;
    this.isMounted = true;
    this.logMissing();
  }

  async stop(): Promise<void> {
    this.isStopped = true;
    this.retry?.cancel();
    await (await this.connection)?.close();
  }

  /** Serves SYNCFS of the volume's own connection. @throws EIO at the time limit */
  syncfs(): Promise<void> {
    return this.limited(() => this.deps.commit());
  }

  text(): string {
    const { noSync, noSyncfs } = this;
    // A mount that receives syncfs(2) receives sync(2) as well.
    const sync = noSync === null ? `yes: through ${this.via}`
      : noSyncfs === null ? 'yes' : `no: ${noSync}`;
    return `sync ${sync}\nsyncfs ${noSyncfs === null ? 'yes' : `no: ${noSyncfs}`}\n`;
  }

  private logMissing(): void {
    if (this.noSync === null || this.noSyncfs === null) return;
    this.deps.log.warn('sync(2) does not commit this mount, only fsync(2) does; retrying: ' +
      this.noSync);
  }

  /** @param closed resolves when the previous connection is gone */
  private async open(closed: Promise<unknown>): Promise<SyncConnection | null> {
    const { deps } = this;
    await closed;
    this.openedMs = deps.clock.monotonicMs();
    try {
      const connection = await deps.open(UNRESPONSIVE_SEC, {
        // It fails at the time limit or on an aborted mount, and both are in the log.
        sync: () => this.limited(() => this.sync()).catch(() => undefined),
        ended: () => { this.aborted(); },
      });
      this.via = connection.via;
      this.noSync = null;
      if (this.failures > 0) deps.log.info('sync(2) commits this mount now');
      this.failures = 0;
      return connection;
    } catch (e) {
      this.noSync = asScoutfsError(e).message;
      // `mounted` reports a failure that precedes it.
      if (this.failures === 0 && this.isMounted) this.logMissing();
      this.startAfter(Math.min(RETRY_MS.max, RETRY_MS.min * 2 ** this.failures));
      this.failures += 1;
      return null;
    }
  }

  private startAfter(delayMs: number): void {
    if (!this.isStopped) this.retry = this.deps.clock.after(delayMs, () => { this.start(); });
  }

  private async sync(): Promise<void> {
    const { deps } = this;
    await deps.writeBack().catch((e: unknown) => {
      deps.log.error('sync(2) does not commit the pages that mmap has dirtied: ' +
        asScoutfsError(e).message);
    });
    await deps.commit();
  }

  private aborted(): void {
    const { clock, log } = this.deps;
    log.warn('the connection for sync(2) was aborted, as happens when the daemon is stopped for ' +
      `${UNRESPONSIVE_SEC} s: sync(2) may have returned without a commit`);
    this.noSync = STARTING;
    this.connection = this.connection.then((old) => old?.close()).then(() => null);
    this.startAfter(Math.max(0, this.openedMs + RETRY_MS.min - clock.monotonicMs()));
  }

  private limited(work: () => Promise<void>): Promise<void> {
    const { clock, log } = this.deps;
    const timedOut = (): Error => errnoError('EIO', 'the commit for syncfs(2) is overdue');
    if (this.overdue > 0) return Promise.reject(timedOut());
    return new Promise((resolve, reject) => {
      let isOverdue = false;
      const timer = clock.after(SYNC_WAIT_MAX_MS, () => {
        isOverdue = true;
        if (this.overdue++ === 0) {
          log.error(`no commit within ${SYNC_WAIT_MAX_MS / 1000} s: sync(2) returns although ` +
            'changes are not durable, and does not wait again until a commit has succeeded');
        }
        reject(timedOut());
      });
      work().finally(() => {
        timer.cancel();
        if (isOverdue) this.overdue--;
      }).then(resolve, reject);
    });
  }
}
