/**
 * Records each transaction of a punch or a zero range as a change of the model. After a power cut,
 * it is present completely or not at all, except that an edge block is overwritten in place.
 */
import { offlineBlocks } from '../lib/archive_steps.js';
import type { ZeroWatcher } from '../lib/zero_steps.js';
import type { Model } from './model.js';
import { BLOCK } from './model.js';

/** @param wrong collects the violations */
export function zeroWatcher(model: Model, wrong: string[]): ZeroWatcher {
  return {
    hasData(ino, { from, to }) {
      const block = Math.floor(from / BLOCK);
      const bytes = model.now.get(ino)?.blocks.get(block)?.bytes;
      const part = bytes?.subarray(from - block * BLOCK, to - block * BLOCK);
      return part?.some((b) => b !== 0) === true;
    },

    step({ call: { ino, punches }, before, after, cleared, edge }) {
      if (after.size > before.size) model.note({ what: 'grow', ino, size: after.size });

      const released = [...offlineBlocks(after)].filter((b) => !offlineBlocks(before).has(b));
      if (released.length > 0) model.note({ what: 'release', ino, blocks: released });

      // A punch also removes offline blocks past EOF.
      const removed = [...before.blocks.keys()].filter((b) => !after.blocks.has(b));
      const blocks = punches ? removed : cleared;
      if (blocks.length > 0) model.note({ what: punches ? 'punch' : 'unwrite', ino, blocks });

      if (edge === null || edge.from >= after.size) return;
      const bytes = new Uint8Array(Math.min(edge.to, after.size) - edge.from);
      model.note({ what: 'write', ino, offset: edge.from, bytes });
    },

    wrong(what) {
      wrong.push(what);
    },
  };
}
