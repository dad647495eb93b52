/**
 * The leader's replay of sync logs, which precedes every other step of reclaiming a mount.
 *
 *   refuse the mount's commits -> let its lease expire -> read its log -> replay -> commit
 *
 * Replay does not hold the server's commit, so other mounts wait only for the dead mount's locks.
 * If it fails, that mount keeps its locks and its open transaction, and the server keeps running:
 * another leader would fence again and meet the same log. Spec: sync-log.md 7, 8.
 */
import { LogTrees } from '../core/format.js';
import { writeDataStamp } from '../disk/sync_log/data_stamp.js';
import { syncLogBlocks } from '../disk/sync_log/location.js';
import { SYNC_LOG_ADVICE, SYNC_LOG_CORRUPT, readSyncLog } from '../disk/sync_log/read.js';
import type { Device } from '../env/device.js';
import type { Env } from '../env/env.js';
import { TurnBudget } from '../env/turns.js';
import { SYNC_LOG_LEASE_MS, encode } from '../net/messages.js';
import { C } from '../observe/counters.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import type { Pending } from '../observe/pending.js';
import { hex16 } from '../util/text.js';
import type { ServerContext } from './context.js';
import type { LogTreesService } from './log_trees.js';
import { lastLogTrees } from './log_trees_items.js';
import { replaySyncLog } from './sync_log_replay.js';

const RETRY_MS = { min: 1000, max: 60_000 };
/** With a margin for clock drift. */
const LEASE_WAIT_MS = 1.2 * SYNC_LOG_LEASE_MS;
const DISCARD_ADVICE = 'unmount on all hosts, then give up the affected fsyncs with ' +
  'scoutfs repair --crashed --discard-sync-log META-DEVICE DATA-DEVICE';
const CANNOT_OPEN = 'SYNC_LOG_DEVICE';

export class SyncLogRecovery {
  private readonly running = new Map<bigint, Promise<void>>();
  private readonly failures = new Map<bigint, Pending>();
  /** When each mount last requested a lease. Those of earlier servers precede `startedMs`. */
  private readonly leasedMs = new Map<bigint, number>();
  private readonly startedMs: number;

  /** @param checkLeader rejects if another leader may have been elected */
  constructor(private readonly s: ServerContext, private readonly trees: LogTreesService,
    private readonly env: Pick<Env, 'random' | 'openDevice'>,
    private readonly checkLeader: () => Promise<void>) {
    this.startedMs = s.clock.monotonicMs();
  }

  /** SYNC_LOG_LEASE. @returns whether no leader will read the mount's log during the lease */
  async lease(rid: bigint): Promise<boolean> {
    const { commits, clock } = this.s;
    if (this.trees.evicted.has(rid)) return false;
    this.leasedMs.set(rid, clock.monotonicMs());
    await this.checkLeader();
    // An earlier server may have replayed the log, and stopped before it removed the mount.
    const last = await commits.inspect(() =>
      lastLogTrees(commits.space, commits.sup.logsRoot, rid));
    return last !== null && syncLogBlocks(last.lt) > 0;
  }

  /** Whether the mount is fenced, but its log could not be replayed. */
  hasFailed(rid: bigint): boolean { return this.failures.has(rid); }
  pending(): Pending[] { return [...this.failures.values()]; }

  /**
   * Replays the log of a fenced mount.
   * @returns null if the mount may be reclaimed; otherwise the delay until the next attempt, in ms
   * @throws if this server has to stop, because only another one can succeed
   */
  async afterFence(rid: bigint): Promise<number | null> {
    const { commits, clock, log } = this.s;
    try {
      await this.replayOnce(rid, false);
      this.failures.delete(rid);
      return null;
    } catch (e) {
      const { code, errno, message } = asScoutfsError(e);
      if (code === CANNOT_OPEN || errno === 'ESHUTDOWN' || commits.failure !== null) throw e;
      const text = code === SYNC_LOG_CORRUPT ? `${message}; ${SYNC_LOG_ADVICE}`
        : `cannot replay the sync log of mount ${hex16(rid)}, retrying: ${message}; if this ` +
          `persists, ${DISCARD_ADVICE}`;
      const last = this.failures.get(rid);
      if (text !== last?.text) log.error(`server: ${text}`);
      const sinceMs = last?.sinceMs ?? clock.monotonicMs();
      this.failures.set(rid, { kind: 'replay', sinceMs, text });
      if (code === SYNC_LOG_CORRUPT) this.s.failedOnBlock?.(e, true);
      return Math.min(RETRY_MS.max, RETRY_MS.min + clock.monotonicMs() - sinceMs);
    }
  }

  /** A mount commits before its farewell, so its log should be empty and is not read in full. */
  afterFarewell(rid: bigint): Promise<void> {
    return this.replayOnce(rid, !this.hasFailed(rid));
  }

  /** A mount can be fenced while its farewell is processed. */
  private replayOnce(rid: bigint, isQuick: boolean): Promise<void> {
    const run = this.running.get(rid) ??
      this.replay(rid, isQuick).finally(() => this.running.delete(rid));
    this.running.set(rid, run);
    return run;
  }

  private async replay(rid: bigint, isQuick: boolean): Promise<void> {
    const { commits, clock, counters, log, metaDevice, dataDevice } = this.s;
    this.trees.evicted.add(rid);
    // A mount acknowledges nothing after its farewell.
    if (!isQuick) await this.leaseExpired(rid);
    this.leasedMs.delete(rid);
    const { lt } = await commits.inspectStable(() =>
      lastLogTrees(commits.space, commits.sup.logsRoot, rid)) ?? {};
    if (lt === undefined || syncLogBlocks(lt) === 0) return;
    const found = await readSyncLog(metaDevice, commits.stable, lt, isQuick);
    const name = `the sync log of mount ${hex16(rid)}`;
    if (found.error !== null) {
      if (!isQuick || found.state !== 'unreadable' || found.records > 0) throw found.error;
      // A bad sector in a free block would otherwise stop one leader after another.
      log.warn(`server: cannot read ${name}, which has unmounted cleanly: ${found.error.message}`);
    }
    if (found.state === 'torn') log.warn(`server: ignoring the incomplete last record of ${name}`);
    if (found.records === 0) return;
    const budget = new TurnBudget(clock);
    const opened: Device[] = [];
    try {
      const replayed = await replaySyncLog({
        random: this.env.random, meta: await this.open(metaDevice, opened),
        data: () => this.open(dataDevice, opened),
        step: () => {
          if (commits.failure !== null) throw commits.failure;
          return budget.spend();
        },
      }, commits.stable, lt, found);
      // The seq of a lock that an earlier server granted may never have been stored.
      commits.raiseSeq(replayed.maxItemSeq);
      // The data stamp has to exceed the seq of a copy that still has this log.
      commits.nextSeq();
      await this.trees.commit(rid, encode(LogTrees, replayed), true);

      const [, data] = opened;
      if (data !== undefined) await this.stamp(data);
    } finally {
      await Promise.allSettled(opened.map((device) => device.close()));
    }
    counters.inc(C.sync_log_replays);
    counters.add(C.sync_log_replayed_records, found.records);
    log.info(`server: replayed ${found.records} records of ${name}`);
  }

  /** Outdates the replayed log in copies of the metadata device. */
  private async stamp(data: Device): Promise<void> {
    try {
      await writeDataStamp(data, this.s.commits.stable);
      await data.flush();
    } catch (e) {
      this.s.log.warn(`server: cannot write the data stamp: ${asScoutfsError(e).message}`);
    }
  }

  private async leaseExpired(rid: bigint): Promise<void> {
    const { clock } = this.s;
    const endMs = (this.leasedMs.get(rid) ?? this.startedMs) + LEASE_WAIT_MS;
    while (clock.monotonicMs() < endMs) await clock.sleep(Math.ceil(endMs - clock.monotonicMs()));
  }

  /** Replay flushes independently of commits, and the server's data device is read-only. */
  private async open({ path }: Device, opened: Device[]): Promise<Device> {
    try {
      const device = await this.env.openDevice(path);
      opened.push(device);
      return device;
    } catch (e) {
      const { errno, message } = asScoutfsError(e);
      throw new ScoutfsError(CANNOT_OPEN, errno, {
        message: `replaying a sync log needs write access to ${path}: ${message}; if no host has ` +
          `that, ${DISCARD_ADVICE}`,
        cause: e,
      });
    }
  }
}
