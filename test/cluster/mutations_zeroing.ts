/**
 * Mutations of punch hole and zero range.
 */
import { BlockMap } from '../../host/fs/block_map.js';
import { ZeroRanges } from '../../host/fs/zero_range.js';
import type { Mutation, Open } from './mutation_kit.js';
import { nothing, patch, within } from './mutation_kit.js';

export const ZEROING_MUTATIONS: readonly Mutation[] = [
  {
    name: 'punch-keeps-version',
    rule: 'a punch that changes contents changes the data version (data.md 3)',
    apply: () => patch(ZeroRanges, 'store', (real) => function f(this: Open, target) {
      return real.call(this, target, false);
    }),
  },
  {
    name: 'punch-keeps-edges',
    rule: 'partly covered blocks are rewritten (data.md 7)',
    apply: () => patch(ZeroRanges, 'rewrite', () => nothing),
  },
  {
    name: 'punch-zeroes-whole-edges',
    rule: 'bytes outside the range keep their contents (data.md 7)',
    apply: () => patch(ZeroRanges, 'rewrite', (real) => function f(this: Open, ino, blkno, old) {
      return real.call(this, ino, blkno, old, 0, 4096);
    }),
  },
  {
    name: 'punch-offline-file',
    rule: 'a punch waits for the whole file (data.md 4)',
    apply: () => patch(ZeroRanges, 'target', (real) => function f(this: Open, ...args: unknown[]) {
      return within(this['space'] as Open, 'requireOnline', nothing, () => real.apply(this, args));
    }),
  },
  {
    name: 'zero-range-keeps-blocks-written',
    rule: 'zero range makes whole blocks unwritten (data.md 7)',
    apply: () => patch(BlockMap, 'markUnwritten', () => () => null),
  },
];
