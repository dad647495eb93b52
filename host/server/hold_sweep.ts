/**
 * Returns freed metadata blocks that no held commit uses to the avail tree.
 *
 * While a commit is held, only the avail tree is allocated from. Most blocks that are freed
 * meanwhile were also allocated meanwhile, so without this sweep a hold would cost the volume's
 * whole write rate instead of at most its own size. A block is not part of a commit if that
 * commit's free extent trees list it. Those trees are held too, and so remain readable.
 *
 *   freed tree  ∩  free in every held commit  -->  avail tree
 *
 * Without a hold, the sweep moves everything. Decision 39.
 */
import type { Ptr } from '../core/core.js';
import { FREE_EXTENT_BLKNO_ZONE, Key } from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import { freeExtentBlknoKey, keyBytes } from '../core/keys.js';
import { withRoot } from '../core/trees.js';
import type { TreeReader } from '../core/trees.js';
import { decode } from '../net/messages.js';
import type { Commits, Hold } from './commit.js';
import { MOVE_BUDGET_BLOCKS } from './moves.js';
import { aRootTree } from './records.js';

/** Extents that one step visits. The thread that runs it also sends the heartbeats. */
export const STEP_EXTENTS = 256;

interface Extent {
  start: number;
  /** exclusive */
  end: number;
}

/** The first free extent of a tree that ends after `from`, without its part before `from`. */
async function nextExtent(reader: TreeReader, root: Ptr, from: number): Promise<Extent | null> {
  const item = await reader.next(root, keyBytes(freeExtentBlknoKey(from, 1)));
  const key = item === null ? null : decode(Key, item.key);
  if (key?.zone !== FREE_EXTENT_BLKNO_ZONE) return null;
  const end = Number(key.first) + 1;
  return { start: Math.max(from, end - Number(key.second)), end };
}

export class HoldSweep {
  constructor(private readonly commits: Commits) {}

  /** The first blocks from `from` on that a commit does not use. It has none past its end. */
  async unusedBy(sb: SuperBlock, from: number): Promise<Extent> {
    const { space } = this.commits;
    let first = { start: Math.max(from, sb.totalMetaBlocks), end: Infinity };
    for (const { root } of sb.metaAlloc) {
      const found = await withRoot(space.core, root, (ptr) => nextExtent(space, ptr, from));
      if (found !== null && found.start < first.start) first = found;
    }
    return first;
  }

  /** Sweeps some extents from block `from` on. @returns where to continue; null at the end */
  async step(tx: Hold, held: readonly SuperBlock[], from: number): Promise<number | null> {
    const { commits } = this;
    let at = from;
    for (let n = 0; n < STEP_EXTENTS && tx.used < MOVE_BUDGET_BLOCKS; n++) {
      const freed = await nextExtent(commits.space, aRootTree(commits.metaFreed), at);
      if (freed === null) return null;
      let { start, end } = freed;
      for (const sb of held) {
        const unused = await this.unusedBy(sb, freed.start);
        start = Math.max(start, unused.start);
        end = Math.min(end, unused.end);
      }
      if (start < end) await this.move(start, end - start);
      at = Math.max(start, end);
    }
    return at;
  }

  private async move(start: number, lenBlocks: number): Promise<void> {
    const { commits } = this;
    const { core, al, ws } = commits.space;
    await core.runAsync('take freed blocks', () =>
      core.x.ext_remove(al, ws, commits.metaFreed, start, lenBlocks));
    await commits.atomic(() => core.runAsync('return freed blocks', () =>
      core.x.ext_insert(al, ws, commits.metaAvail, start, lenBlocks)));
  }
}
