/**
 * Mutations of release and stage.
 */
import { BatchChanges } from '../../host/fs/batch/changes.js';
import { BlockMap } from '../../host/fs/block_map.js';
import { WAIT_READ } from '../../host/fs/data_waiters.js';
import { Moves } from '../../host/fs/move.js';
import { OfflineWatch } from '../../host/fs/offline_watch.js';
import { Releases } from '../../host/fs/release.js';
import { Space } from '../../host/fs/space.js';
import { Stages } from '../../host/fs/stage.js';
import { DataExtents } from '../../host/mount/data_extents.js';
import type { Mutation, Open } from './mutation_kit.js';
import { nothing, patch, within } from './mutation_kit.js';

export const ARCHIVE_MUTATIONS: readonly Mutation[] = [
  {
    name: 'release-stays-online',
    rule: 'released blocks are offline when their space is free (data.md 8)',
    apply: () => patch(BlockMap, 'remove', (real) => function f(this: Open, ...args: unknown[]) {
      return args[5] === true ? within(this['extents'] as Open, 'set', nothing, () => real.apply(this, args))
        : real.apply(this, args);
    }),
  },
  {
    name: 'release-any-version',
    rule: 'a release of contents that have changed is refused (data.md 3)',
    apply: () => patch(Releases, 'release', (real) => function f(this: Open, op, ino, range) {
      return real.call(this, op, ino, range, nothing);
    }),
  },
  {
    name: 'batch-any-version',
    rule: 'a batch call changes only the data version that it expects (ioctl.md 7.4)',
    apply: () => patch(BatchChanges, 'idleFile', (real) => function f(this: Open, lock, ino) {
      return real.call(this, lock, ino, nothing);
    }),
  },
  {
    name: 'batch-release-skipped',
    rule: 'a release that reports success in one tick has freed the blocks (ioctl.md 7.4)',
    apply: () => patch(Releases, 'releaseAtOnce', () => () => true),
  },
  {
    name: 'batch-stage-reversed',
    rule: 'a stage in one tick writes each block of the request to its place (ioctl.md 7.4)',
    apply: () => patch(Stages, 'stageAtOnce', (real) => function f(this: Open, ...args: unknown[]) {
      return real.call(this, ...args.slice(0, -1), Uint8Array.from(args.at(-1) as Buffer).reverse());
    }),
  },
  {
    name: 'stage-new-version',
    rule: 'staging keeps the data version (data.md 3)',
    apply: () => patch(Stages, 'step', (real) => function f(this: Open, ...args: unknown[]) {
      const { hold } = (this['d'] as Open)['cx'] as { hold: Open };
      const update = hold['update'] as (lock: unknown, inode: Open) => void;
      return within(hold, 'update', (lock: unknown, inode: Open) => {
        (inode['newDataVersion'] as () => void)();
        update.call(hold, lock, inode);
      }, () => real.apply(this, args));
    }),
  },
  {
    name: 'offline-reads-zeros',
    rule: 'a read waits for offline data (data.md 4)',
    apply: () => patch(Space, 'requireOnline', (real) => function f(this: Open, ...args: unknown[]) {
      if (args[4] !== WAIT_READ) real.apply(this, args);
    }),
  },
  {
    name: 'offline-written',
    rule: 'a change of the data version waits for the whole file (data.md 3)',
    apply: () => patch(Space, 'requireOnline', (real) => function f(this: Open, ...args: unknown[]) {
      if (args[4] === WAIT_READ) real.apply(this, args);
    }),
  },
  {
    name: 'stage-elsewhere',
    rule: 'a waiter wakes when another mount stages its block (data.md 4)',
    apply: () => patch(OfflineWatch, 'lockLost', () => nothing),
  },
  {
    name: 'move-keeps-source',
    rule: 'a moved block is in one file (data.md 8)',
    apply: () => patch(Moves, 'movePart', (real) => function f(this: Open, pair: Open, m: Open,
      part) {
      const extents = (this['d'] as Open)['extents'] as Open;
      const set = extents['set'] as (...args: unknown[]) => void;
      return within(extents, 'set', (lock: unknown, ino: unknown, ...rest: unknown[]) => {
        if (ino !== m['from']) set.call(extents, lock, ino, ...rest);
      }, () => real.call(this, pair, m, part));
    }),
  },
];

/** Shows when the last transactions are lost: power cuts have many of those. */
export const EARLY_REUSE: Mutation = {
  name: 'released-used-again',
  rule: 'what is freed keeps its contents until the commit (data.md 2)',
  apply: () => patch(DataExtents, 'free', () => function f(this: Open, start, len) {
    (this['stock'] as { cached: unknown[] }).cached.unshift({ start, len });
  }),
};
