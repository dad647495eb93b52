/**
 * Rebalances free data blocks when one mount has none while others have some.
 *
 * A mount holds up to 4 GiB of free blocks by default, plus the blocks that it has freed
 * since its last commit. On a small or nearly full volume that may be all the free space. So when a
 * GET_LOG_TREES leaves a mount with almost nothing, the other mounts get a commit request. Their
 * gets return the blocks that they have freed, and half of their free blocks go back to the volume
 * for the starved mount's next get.
 *
 * A mount that commits on request does not trigger requests in turn, which on a full volume would
 * never stop. Source: alloc.md 7 and 11 (amounts are free).
 */
import type { ServerContext } from './context.js';
import type { Finalizer, Ours } from './finalize.js';
import { moveExtents } from './moves.js';
import { aRootTotal, type LogTreesRec } from './records.js';

/** With fewer data blocks than this, a mount can write almost nothing. */
const DRY_BLOCKS = 2048;
/** Of fewer blocks than this, a mount returns none even to one that has nothing. */
const KEPT_BLOCKS = 128;
/** How long a starved mount is remembered. */
const LATELY_MS = 5000;

export class DataShare {
  /** When mounts were left without blocks, by rid. */
  private readonly dry = new Map<bigint, number>();
  /** Those of them that have no block at all. */
  private readonly empty = new Set<bigint>();
  /** Mounts that were sent a commit request, until they commit. */
  private readonly notified = new Set<bigint>();

  constructor(private readonly s: ServerContext, private readonly finalizer: Finalizer) {}

  /**
   * Returns half of the mount's blocks to the volume if another mount is starved.
   * @returns how many blocks the mount may get; while another is starved, at most half of the
   * unassigned ones
   */
  async give(lt: LogTreesRec): Promise<number> {
    const { commits, core } = this.s;
    if (![...this.dry.keys()].some((rid) => rid !== lt.rid && this.isDry(rid))) return Infinity;
    const have = aRootTotal(core, lt.dataAvail);
    const unassigned = aRootTotal(core, commits.sup.dataAlloc);
    const isLastResort = unassigned === 0 &&
      [...this.empty].some((rid) => rid !== lt.rid && this.isDry(rid));
    if (have < (isLastResort ? KEPT_BLOCKS : 2 * DRY_BLOCKS)) return Math.ceil(unassigned / 2);
    await moveExtents(commits, commits.sup.dataAlloc, lt.dataAvail, Math.floor(have / 2));
    return 0;
  }

  /** Called after a mount's blocks were refilled as far as possible. */
  async filled(ours: Ours): Promise<void> {
    const { lt } = ours;
    const { rid } = lt;
    const wasNotified = this.notified.delete(rid);
    this.dry.delete(rid);
    this.empty.delete(rid);
    const have = aRootTotal(this.s.core, lt.dataAvail);
    if (have >= DRY_BLOCKS) return;
    if (have === 0) this.empty.add(rid);
    this.dry.set(rid, this.s.clock.monotonicMs());
    if (wasNotified) return;
    for (const other of await this.finalizer.syncOthers(ours)) this.notified.add(other);
  }

  private isDry(rid: bigint): boolean {
    const sinceMs = this.dry.get(rid) ?? -Infinity;
    if (this.s.clock.monotonicMs() - sinceMs < LATELY_MS) return true;
    this.dry.delete(rid);
    this.empty.delete(rid);
    return false;
  }
}
