/**
 * Decides how many free data blocks each mount is given.
 *
 * Upstream's module commits until it has a sixteenth of its own `server_data_fill_target`, which
 * the protocol does not carry. Under a leader with a much lower value, it would commit
 * indefinitely. So a mount's target is doubled whenever it makes a quick series of commits that
 * change nothing.
 *
 * Invariant: a target is raised no further than the largest value of the option needs.
 * Source: alloc.md 7.
 */
import { DATA_FILL_BLOCKS, commitBelowBlocks, refillBelowBlocks } from '../disk/data_fill.js';
import type { ServerContext } from './context.js';
import { aRootTotal, type LogTreesRec } from './records.js';

const FUTILE_COMMITS_MAX = 8;
/** An idle mount commits every 10 s. */
const SERIES_GAP_MS = 5000;
const NEEDED_MAX_BLOCKS = commitBelowBlocks(DATA_FILL_BLOCKS.max);

interface Series {
  /** The mount's free data blocks and its item root. */
  state: string;
  lastMs: number;
  commits: number;
  raisedBlocks: number;
}

/** The leader's `server_data_fill_target`. */
export function fillTargetBlocks({ options }: ServerContext): number {
  return options.dataFillTargetBlocks ?? DATA_FILL_BLOCKS.def;
}

export class FillTargets {
  private readonly series = new Map<bigint, Series>();

  constructor(private readonly s: ServerContext) {}

  /** Call once for each new transaction. @returns the mount's target, in blocks */
  next(lt: LogTreesRec): number {
    const { clock, core } = this.s;
    // Only our mounts know that extension, and they never need more than any leader provides.
    if (this.s.knowsGrowth(lt.rid) === true) return fillTargetBlocks(this.s);

    const { blkno, seq } = lt.read().itemRoot.ref;
    const state = `${aRootTotal(core, lt.dataAvail)} ${blkno} ${seq}`;
    const nowMs = clock.monotonicMs();
    const last = this.series.get(lt.rid);
    const isFutile = last?.state === state && nowMs - last.lastMs < SERIES_GAP_MS;
    const commits = isFutile ? last.commits + 1 : 0;

    let raisedBlocks = last?.raisedBlocks ?? 0;
    const targetBlocks = Math.max(raisedBlocks, fillTargetBlocks(this.s));
    const isStuck = commits > 0 && commits % FUTILE_COMMITS_MAX === 0;
    if (isStuck && refillBelowBlocks(targetBlocks) < NEEDED_MAX_BLOCKS) {
      raisedBlocks = 2 * targetBlocks;
    }
    this.series.set(lt.rid, { state, lastMs: nowMs, commits, raisedBlocks });
    return Math.max(raisedBlocks, targetBlocks);
  }

  forget(rid: bigint): void {
    this.series.delete(rid);
  }
}
