/**
 * Holds commits as snapshots for online dumps and checks.
 *
 * Metadata is copy-on-write, so a commit stays intact until one of its blocks is reused. A freed
 * block reaches an allocator only through the freed tree. During a hold the server therefore
 * allocates from the avail tree alone (commit.ts), and refills it with freed blocks that no held
 * commit uses (hold_sweep.ts). Mounts need not know of holds.
 *
 *   begin --all mounts commit--> held --end, owner disconnects--> gone
 *                                  \--free space is low--> broken --end--> gone
 *
 * Invariants
 *   - `end` reports ok only if no block of the commit was handed out since `begin`
 *   - holds exist only in memory, so the next server knows none and their owners fail
 *   - all holds break before the avail tree falls to the reserve: a hold never causes ENOSPC
 *
 * Decision 39.
 */
import { ALLOC_LIST_MAX_BLOCKS, NET_CMD_SYNC_LOG_TREES } from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import type { HoldRequest, HoldResponse, HoldStatus } from '../net/hold_messages.js';
import { packEntries, packSuper } from '../net/hold_messages.js';
import { asScoutfsError } from '../observe/errors.js';
import { hex16 } from '../util/text.js';
import type { Snapshots } from './commit.js';
import type { ServerContext } from './context.js';
import { HoldSweep, STEP_EXTENTS } from './hold_sweep.js';
import { isOpen, lastLogTreesOfAll } from './log_trees_items.js';
import { aRootTotal } from './records.js';

export const HOLDS_MAX = 8;
/** A mount that takes longer is held at its last commit, which has all its synced changes. */
const COMMIT_WAIT_MS = 10_000;
const COMMIT_POLL_MS = 50;
/** Where old blocks should survive, nothing is swept while this many reserves are available. */
const PLENTY_RESERVES = 4;
/** At least this many sweeps begin while the remaining room is used up. */
const SWEEPS_PER_ROOM = 4;
const NOTHING = new Uint8Array(0);

interface SnapshotHold {
  readonly rid: bigint;
  readonly id: number;
  readonly sinceMs: number;
  /** Null until the mounts have committed, and after the hold broke. */
  sb: SuperBlock | null;
  isBroken: boolean;
}

function response(status: HoldStatus, count = 0, body: Uint8Array = NOTHING): HoldResponse {
  return { status, count, body };
}

export class SnapshotHolds implements Snapshots {
  private readonly holds = new Set<SnapshotHold>();
  private readonly sweeper: HoldSweep;
  private sweeping: Promise<void> | null = null;
  private sweepsAgain = false;
  /** The size of the freed tree at which the next sweep is worth its cost. */
  private sweepAtBlocks = 0;

  constructor(private readonly s: ServerContext, private readonly addrOf: (rid: bigint) => number) {
    this.sweeper = new HoldSweep(s.commits);
    s.commits.snapshots = this;
  }

  get isHolding(): boolean { return this.held().length > 0; }
  get isSweeping(): boolean { return this.sweeping !== null; }

  /** HOLD. */
  async request(rid: bigint, { op, id }: HoldRequest): Promise<HoldResponse> {
    if (op === 'list') return this.list();
    if (op === 'begin') return this.begin(rid, id);
    const hold = [...this.holds].find((h) => h.rid === rid && h.id === id);
    if (hold === undefined) return response('unknown');
    const status = this.statusOf(hold);
    if (op === 'check') return response(status);
    this.end(hold);
    // A server that was fenced off the device and replaced knows nothing of it until it writes.
    await this.s.commits.transact(() => Promise.resolve());
    return response(status);
  }

  /** The mount has disconnected or left. */
  release(rid: bigint): void {
    for (const hold of this.holds) if (hold.rid === rid) this.end(hold);
  }

  /** Waits for the sweep. Call it after the commits have stopped. */
  async stop(): Promise<void> {
    this.holds.clear();
    await this.sweeping;
  }

  /** For Commits: blocks were taken from the avail tree. */
  allocated(): void {
    if (!this.isHolding) return;
    if (this.roomBlocks > 0) {
      const isDue = aRootTotal(this.s.core, this.s.commits.metaFreed) >= this.sweepAtBlocks;
      if (isDue && !this.isSweeping) void this.sweep();
      return;
    }
    for (const hold of this.holds) {
      if (hold.sb === null) continue;
      this.s.log.warn(`server: metadata space is low: ending the hold of ${hex16(hold.rid)}`);
      hold.sb = null;
      hold.isBroken = true;
    }
    void this.sweep();
  }

  /** Blocks that can be allocated until the holds break. One allocation takes at most a list. */
  private get roomBlocks(): number {
    const { s } = this;
    return aRootTotal(s.core, s.commits.metaAvail) - s.reservedBlocks() - ALLOC_LIST_MAX_BLOCKS;
  }

  private held(): SuperBlock[] {
    return [...this.holds].flatMap((h) => h.sb ?? []);
  }

  private statusOf(hold: SnapshotHold): HoldStatus {
    if (hold.isBroken) return 'noSpace';
    return hold.sb !== null && this.holds.has(hold) ? 'ok' : 'unknown';
  }

  private list(): HoldResponse {
    const nowMs = this.s.clock.monotonicMs();
    const entries = [...this.holds].filter((h) => h.sb !== null).map(({ rid, sinceMs }) =>
      ({ rid, addr: this.addrOf(rid), ageSec: Math.floor((nowMs - sinceMs) / 1000) }));
    return response('ok', Math.max(0, this.roomBlocks), packEntries(entries));
  }

  private async begin(rid: bigint, id: number): Promise<HoldResponse> {
    const { commits, clock, log } = this.s;
    if (this.holds.size >= HOLDS_MAX) return response('tooMany');
    const hold: SnapshotHold = { rid, id, sinceMs: clock.monotonicMs(), sb: null, isBroken: false };
    this.holds.add(hold);
    try {
      await this.sweep();
      const late = await this.commitAll(hold);
      // No commit is being written meanwhile, so the avail tree has no block of the stable one.
      await commits.inspect(() => {
        hold.isBroken = this.roomBlocks <= 0;
        if (!hold.isBroken && this.holds.has(hold)) hold.sb = commits.stable;
        return Promise.resolve();
      });
      if (hold.sb === null) return response(this.statusOf(hold));
      log.info(`server: holding commit ${hold.sb.hdr.seq} for ${hex16(rid)}`);
      return response('ok', late, packSuper(hold.sb));
    } finally {
      if (hold.sb === null) this.holds.delete(hold);
    }
  }

  private end(hold: SnapshotHold): void {
    this.holds.delete(hold);
    if (hold.sb === null) return;
    this.s.log.info(`server: released commit ${hold.sb.hdr.seq} of ${hex16(hold.rid)}`);
    void this.sweep();
  }

  /** Has every mount commit the transaction that is open now. @returns how many have not */
  private async commitAll(hold: SnapshotHold): Promise<number> {
    const { clock, commits } = this.s;
    const { seq } = commits;
    const endMs = clock.monotonicMs() + COMMIT_WAIT_MS;
    const unanswered = new Set<bigint>();
    for (;;) {
      const rids = await this.openUpTo(seq);
      if (rids.length === 0 || clock.monotonicMs() >= endMs || !this.holds.has(hold)) {
        return rids.length;
      }
      // Repeated, because a request that overtakes the response to a get has no effect.
      for (const rid of rids.filter((r) => !unanswered.has(r))) {
        unanswered.add(rid);
        try {
          this.s.send(rid, NET_CMD_SYNC_LOG_TREES, NOTHING, () => { unanswered.delete(rid); });
        } catch (e) {
          if (asScoutfsError(e).errno !== 'ENOTCONN') throw e;
        }
      }
      await clock.sleep(COMMIT_POLL_MS);
    }
  }

  /** The mounts whose open transaction has at most this seq. */
  private openUpTo(seq: number): Promise<bigint[]> {
    const { commits, mounted } = this.s;
    return commits.inspectStable(async () => {
      const rids: bigint[] = [];
      for await (const { lt } of lastLogTreesOfAll(commits.space, commits.sup.logsRoot)) {
        if (isOpen(lt) && lt.getTransSeq > lt.commitTransSeq && lt.getTransSeq <= seq &&
            await mounted.has(lt.rid)) rids.push(lt.rid);
      }
      return rids;
    });
  }

  /** Resolves after a whole sweep that began after the call. Never rejects. */
  private sweep(): Promise<void> {
    const { s } = this;
    const hasPlenty = aRootTotal(s.core, s.commits.metaAvail) >
      PLENTY_RESERVES * s.reservedBlocks();
    if (hasPlenty && !s.commits.reusesFirst) {
      this.sweepAtBlocks = 0;
      return Promise.resolve();
    }
    this.sweepsAgain = true;
    return this.sweeping ??= this.sweepWhileWanted();
  }

  private async sweepWhileWanted(): Promise<void> {
    const { commits, core, log } = this.s;
    while (this.sweepsAgain) {
      this.sweepsAgain = false;
      const steps = await this.sweepOnce().catch((e: unknown) => {
        const { errno, message } = asScoutfsError(e);
        if (errno !== 'ESHUTDOWN') log.warn(`server: returning freed blocks: ${message}`);
        return 0;
      });
      // Waiting for as many blocks as extents were visited keeps the cost per block constant.
      const worthBlocks = Math.max(ALLOC_LIST_MAX_BLOCKS / 2, steps * STEP_EXTENTS);
      this.sweepAtBlocks = aRootTotal(core, commits.metaFreed) +
        Math.max(STEP_EXTENTS, Math.min(worthBlocks, this.roomBlocks / SWEEPS_PER_ROOM));
    }
    this.sweeping = null;
  }

  /** @returns the number of steps */
  private async sweepOnce(): Promise<number> {
    const { commits, clock } = this.s;
    let steps = 0;
    for (let at: number | null = 0; at !== null; steps++) {
      // This leaves the handler that triggered the sweep, and lets heartbeats through.
      await clock.sleep(0);
      const from: number = at;
      at = await commits.transact(async (tx) => {
        const next = await this.sweeper.step(tx, this.held(), from);
        if (tx.used === 0) tx.release();
        return next;
      });
    }
    return steps;
  }
}
