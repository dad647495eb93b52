/**
 * Finalizing log trees and starting a log merge.
 *
 * A merge may only take trees if every item in them is older than every item written afterwards. So
 * all open trees are finalized before any mount is handed a new one: a mount whose tree has grown
 * requests its next transaction and is kept waiting here, without the commit, while the others are
 * requested to commit and reach this point too.
 *
 *   ours stored and open --drain--> FINALIZED, a fresh tree in memory
 *        others open --> SYNC_LOG_TREES once per transaction, wait 5..100 ms, check again
 *        none open   --> status and range items: the merge has started
 *        timeout     --> continue with the new tree; the next get tries again
 *
 * Draining returns the free space that the tree's mount held: lists in the commit that finalizes,
 * data extents in as many commits as they need. The item is stored with each step, so that nothing
 * exists only in memory.
 *
 * Every get needs the state of all other mounts' trees. Reading it each time would make the
 * leader's work grow with the square of the number of mounts, so it is cached between merges. A
 * tree is opened or finalized only through `store`, which updates the cache.
 *
 * Source: server.md 5.1, 5.2, 8.3; forest.md 5.3, 7.
 */
import {
  ALLOC_FLAG_LOW, LOG_MERGE_RANGE_ZONE, LOG_MERGE_STATUS_ZONE, LOG_TREES_FINALIZED,
  LogMergeRange, LogMergeStatus, NET_CMD_SYNC_LOG_TREES,
} from '../core/format.js';
import { keyBytes, keyOnes, keyZeros, makeKey } from '../core/keys.js';
import { encode } from '../net/messages.js';
import { C } from '../observe/counters.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { hex16 } from '../util/text.js';
import type { Hold } from './commit.js';
import type { ServerContext } from './context.js';
import { isFinalized, lastLogTrees, lastLogTreesOfAll, logTreesKey } from './log_trees_items.js';
import { moveAll } from './moves.js';
import { LogTreesRec, listFlags, rootHeight } from './records.js';
import { rotateSrchLog } from './srch_rotate.js';

const FINALIZE_HEIGHT = 2;
const POLL_FIRST_MS = 5;
const POLL_MAX_MS = 100;
const POLL_GROWTH = 1.5;
/** In place of a transaction's seq. */
const FINALIZED = -1;

export const MERGE_STATUS_KEY = keyBytes(makeKey({ zone: LOG_MERGE_STATUS_ZONE }));

/** The tree of the caller: `stored` while its item is in the logs root. */
export interface Ours {
  lt: LogTreesRec;
  stored: boolean;
}

interface OpenTrees {
  sawFinalized: boolean;
  others: { rid: bigint; getTransSeq: number }[];
}

export class Finalizer {
  /** Transactions up to this seq have been sent a sync request. */
  private lastSyncSeq = 0;
  /** The mounts that have not replied to their sync request yet. */
  private readonly unanswered = new Set<bigint>();
  /** The open transaction of each rid's last tree, or FINALIZED. Null while a merge runs. */
  private lastTrees: Map<bigint, number> | null = null;
  /** `mounted.deletions` when every open tree was found to have its mount. */
  private noOrphansAt: number | null = null;

  constructor(private readonly s: ServerContext) {}

  /**
   * Finalizes `ours` and starts a merge if there is reason to. May release and retake the commit;
   * returns with it held unless it throws.
   * @throws ENOLINK when the caller's mount was reclaimed meanwhile
   */
  async finalizeAndStartMerge(tx: Hold, ours: Ours): Promise<void> {
    const { clock, counters, options } = this.s;
    const deadline = clock.monotonicMs() + options.logMergeWaitTimeoutMs;
    let delayMs = POLL_FIRST_MS;
    let forced = false;
    for (;;) {
      if (await this.mergeRuns()) return;
      if (await this.reclaimOrphans(tx, ours)) continue;
      const { sawFinalized, others } = await this.scan(ours);
      forced ||= this.s.triggers.fires('log_merge_force_finalize_ours');
      if (!sawFinalized && !forced && !this.wanted(ours.lt)) {
        counters.inc(C.log_merge_no_finalized);
        return;
      }
      if (others.length > 0) this.sync(others);
      const changes = ours.stored;
      if (changes) await this.finalizeOurs(tx, ours);
      if (others.length === 0) {
        await this.startMerge();
        return;
      }
      if (changes) await tx.apply();
      else tx.release();
      await clock.sleep(delayMs);
      delayMs = Math.min(delayMs * POLL_GROWTH, POLL_MAX_MS);
      await tx.hold();
      await this.checkOurs(tx, ours);
      if (clock.monotonicMs() > deadline) {
        counters.inc(C.log_merge_wait_timeout);
        return;
      }
    }
  }

  /**
   * Finalizes the open tree of a mount that is gone, if it has one; its uncommitted
   * transaction is abandoned. May take several commits; the last step is not applied.
   * @returns whether there was one
   */
  async reclaimLogTrees(tx: Hold, rid: bigint): Promise<boolean> {
    const { commits, core, counters } = this.s;
    const item = await lastLogTrees(commits.space, commits.sup.logsRoot, rid);
    if (item === null || isFinalized(item.lt)) return false;
    const lt = new LogTreesRec(core, item.bytes);
    try {
      await this.storing(tx, lt, async () => {
        if (!await this.drain(tx, lt)) return false;
        lt.commitTransSeq = lt.getTransSeq;
        lt.setZones(0, null);
        lt.flags = LOG_TREES_FINALIZED;
        lt.finalizeSeq = commits.nextSeq();
        return true;
      });
    } finally {
      lt.free();
    }
    counters.inc(C.reclaimed_open_logs);
    return true;
  }

  /**
   * Runs `fn` and stores `lt` even if `fn` fails, because extents may have moved. If `fn` returns
   * false, another handler has changed the item and it is not stored.
   */
  private async storing(tx: Hold, lt: LogTreesRec, fn: () => Promise<boolean>): Promise<boolean> {
    await this.dirty(lt);
    let mine = true;
    try {
      mine = await fn();
      return mine;
    } finally {
      if (mine && tx.held) await this.store(lt);
    }
  }

  /** Other handlers ran meanwhile: verifies that our tree is unchanged. @throws ENOLINK */
  private async checkOurs(tx: Hold, ours: Ours): Promise<void> {
    const same = ours.stored ? await this.isStored(ours.lt) : await this.s.mounted.has(ours.lt.rid);
    if (same) return;
    throw this.lost(tx, ours.lt);
  }

  /** The caller's mount was reclaimed meanwhile, so its in-memory value must not be stored. */
  private lost(tx: Hold, lt: LogTreesRec): Error {
    tx.release();
    return errnoError('ENOLINK', `mount ${hex16(lt.rid)} was reclaimed`);
  }

  private async isStored(lt: LogTreesRec): Promise<boolean> {
    const { space, sup } = this.s.commits;
    const bytes = await space.lookup(sup.logsRoot, logTreesKey(lt.rid, lt.nr));
    return bytes !== null && Buffer.compare(bytes, lt.get()) === 0;
  }

  private async mergeRuns(): Promise<boolean> {
    const { space, sup } = this.s.commits;
    return await space.lookup(sup.logMerge, MERGE_STATUS_KEY) !== null;
  }

  private wanted(lt: LogTreesRec): boolean {
    const { core } = this.s;
    return rootHeight(core, lt.itemRoot) > FINALIZE_HEIGHT ||
      (listFlags(core, lt.metaAvail) & ALLOC_FLAG_LOW) !== 0;
  }

  private async reclaimOrphans(tx: Hold, ours: Ours): Promise<boolean> {
    const { commits, log, mounted } = this.s;
    const isOursMounted = await mounted.has(ours.lt.rid);
    if (isOursMounted && this.noOrphansAt === mounted.deletions) return false;
    const orphans: bigint[] = [];
    for await (const { lt } of lastLogTreesOfAll(commits.space, commits.sup.logsRoot)) {
      if (lt.rid === ours.lt.rid || isFinalized(lt)) continue;
      if (!await mounted.has(lt.rid)) orphans.push(lt.rid);
    }
    this.noOrphansAt = isOursMounted && orphans.length === 0 ? mounted.deletions : null;
    for (const rid of orphans) {
      // upstream's wording, which its tests search for
      log.warn(`server: reclaiming orphan log trees for rid ${hex16(rid)}`);
      await this.reclaimLogTrees(tx, rid);
      await tx.again();
      await this.checkOurs(tx, ours);
    }
    return orphans.length > 0;
  }

  private async scan(ours: Ours): Promise<OpenTrees> {
    this.lastTrees ??= await this.readLastTrees();
    return openTreesOf(this.lastTrees, ours.lt.rid);
  }

  private async readLastTrees(): Promise<Map<bigint, number>> {
    const { space, sup } = this.s.commits;
    const found = new Map<bigint, number>();
    for await (const { lt } of lastLogTreesOfAll(space, sup.logsRoot)) {
      found.set(lt.rid, isFinalized(lt) ? FINALIZED : lt.getTransSeq);
    }
    return found;
  }

  /**
   * Requests a commit from all other open transactions. The request is repeated if the mount has
   * replied: one that overtakes the reply to the mount's get only joins the commit that is ending.
   * @returns the rids notified this time
   */
  async syncOthers(ours: Ours): Promise<bigint[]> {
    const trees = this.lastTrees ?? await this.readLastTrees();
    return this.sync(openTreesOf(trees, ours.lt.rid).others, true);
  }

  /** Sends each transaction one commit request. @returns the rids notified this time */
  private sync(others: OpenTrees['others'], mayRepeat = false): bigint[] {
    const { commits, log } = this.s;
    const notified: bigint[] = [];
    for (const { rid, getTransSeq } of others) {
      if (getTransSeq <= this.lastSyncSeq && (!mayRepeat || this.unanswered.has(rid))) continue;
      try {
        this.s.send(rid, NET_CMD_SYNC_LOG_TREES, new Uint8Array(0),
          () => { this.unanswered.delete(rid); });
        this.unanswered.add(rid);
        notified.push(rid);
      } catch (e) {
        const err = asScoutfsError(e);
        if (err.errno !== 'ENOTCONN') throw err;
        log.debug(`server: cannot send a sync request to ${hex16(rid)}: ${err.message}`);
      }
    }
    this.lastSyncSeq = commits.seq;
    return notified;
  }

  private async finalizeOurs(tx: Hold, ours: Ours): Promise<void> {
    const { commits } = this.s;
    const { lt } = ours;
    const mine = await this.storing(tx, lt, async () => {
      if (!await this.drain(tx, lt)) return false;
      lt.flags = LOG_TREES_FINALIZED;
      lt.finalizeSeq = commits.nextSeq();
      return true;
    });
    if (!mine) throw this.lost(tx, lt);
    lt.becomeNext(lt.nr + 1);
    ours.stored = false;
  }

  /**
   * Returns everything except the items and bloom block. Stores and commits as often as needed.
   * @returns false when another handler changed the item in between
   */
  private async drain(tx: Hold, lt: LogTreesRec): Promise<boolean> {
    const { commits } = this.s;
    await rotateSrchLog(this.s, lt, true);
    await commits.giveBack(lt.metaFreed);
    await commits.giveBack(lt.metaAvail);
    for (;;) {
      const avail = await moveAll(commits, commits.sup.dataAlloc, lt.dataAvail);
      const freed = await moveAll(commits, commits.sup.dataAlloc, lt.dataFreed);
      if (avail && freed) return true;
      await this.store(lt);
      await tx.again();
      if (!await this.isStored(lt)) return false;
      await this.dirty(lt);
    }
  }

  private dirty(lt: LogTreesRec): Promise<void> {
    const { space, sup } = this.s.commits;
    return space.dirty(sup.logsRoot, logTreesKey(lt.rid, lt.nr));
  }

  /** Stores the value. A failure is fatal: nothing more may be written. */
  async store(lt: LogTreesRec): Promise<void> {
    const { commits } = this.s;
    try {
      await commits.space.force(commits.sup.logsRoot, logTreesKey(lt.rid, lt.nr), lt.get());
    } catch (e) {
      throw commits.fatal(e);
    }
    this.lastTrees?.set(lt.rid, lt.flags % 2 === LOG_TREES_FINALIZED ? FINALIZED : lt.getTransSeq);
  }

  private async startMerge(): Promise<void> {
    const { commits, counters, log } = this.s;
    const { space, sup } = commits;
    const start = keyZeros();
    // The merge deletes trees, and gets do not check for orphans while it runs.
    this.lastTrees = null;
    this.noOrphansAt = null;
    try {
      await space.insert(sup.logMerge, rangeKey(start), encode(LogMergeRange,
        { start, end: keyOnes() }));
      await space.insert(sup.logMerge, MERGE_STATUS_KEY, encode(LogMergeStatus, {
        nextRangeKey: keyZeros(), nrRequests: 0, nrComplete: 0, seq: commits.nextSeq(),
      }));
    } catch (e) {
      throw commits.fatal(e);
    }
    counters.inc(C.log_merge_start);
    log.debug(`server: log merge ${commits.seq} started`);
  }
}

function openTreesOf(lastTrees: ReadonlyMap<bigint, number>, ourRid: bigint): OpenTrees {
  const found: OpenTrees = { sawFinalized: false, others: [] };
  for (const [rid, getTransSeq] of lastTrees) {
    if (getTransSeq === FINALIZED) found.sawFinalized = true;
    else if (rid !== ourRid) found.others.push({ rid, getTransSeq });
  }
  return found;
}

/** Ranges are stored under their start key with the zone replaced. */
export function rangeKey(start: LogMergeRange['start']): Uint8Array {
  return keyBytes({ ...start, zone: LOG_MERGE_RANGE_ZONE });
}
