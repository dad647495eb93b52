/**
 * Mutations of what fsync promises. They apply whether fsync commits or writes a log, and only the
 * loss of an acknowledged change reveals them.
 */
import { ROOT_INO } from '../../host/core/constants.js';
import { FileSystem } from '../../host/fs/fs.js';
import { SimDevice } from '../lib/sim_device.js';
import type { Mutation, Open } from './mutation_kit.js';
import { patch } from './mutation_kit.js';
import { Worker } from './work.js';

/** Makes the fsync of every inode but the root return at once. @returns the undo */
export function skipFsyncs(): () => void {
  return patch(FileSystem, 'fsync', (real) => function f(this: Open, ...args: unknown[]) {
    return args[2] === ROOT_INO ? real.apply(this, args) : Promise.resolve();
  });
}

export const FSYNC_MUTATIONS: readonly Mutation[] = [
  {
    name: 'fsync-does-nothing',
    rule: 'the fsync of any inode makes all earlier changes durable (trans.md 6)',
    fsyncs: true,
    apply: () => {
      // Without index probes, which would detect it before the first crash.
      const undo = [skipFsyncs(), patch(Worker, 'temporary', (real) =>
        function f(this: Open, dir) { return real.call(this, dir, false); })];
      return () => { for (const u of undo) u(); };
    },
  },
  {
    name: 'fsync-data-unflushed',
    rule: 'file data is durable when fsync returns (block.md 5)',
    fsyncs: true,
    apply: () => patch(SimDevice, 'flushFor', (real) => function f(this: Open, user) {
      return this['path'] === 'data' ? Promise.resolve() : real.call(this, user);
    }),
  },
];
