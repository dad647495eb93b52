/**
 * Mutations of the handling of failed flushes (decision 17). Their runs always include device
 * failures (outage.ts).
 */
import { DataBuffer } from '../../host/disk/data_buffer.js';
import { Trans } from '../../host/mount/trans.js';
import { Commits } from '../../host/server/commit.js';
import type { Mutation, Open } from './mutation_kit.js';
import { during, patch } from './mutation_kit.js';
import type { Outage } from './outage.js';
import { Outages } from './outage.js';

/** Runs `fn` while a flush that fails is just asked for again, which may succeed. */
function asksAgain<T>(device: Open, fn: () => T): Promise<Awaited<T>> {
  const flush = device['flush'] as () => Promise<void>;
  return during(device, 'flush', () => flush.call(device).catch(() => flush.call(device)), fn);
}

/** The rule is broken in runs in which every other flush of some kind fails. */
function withOutages(kind: Pick<Outage, 'device' | 'ofServer'>, apply: () => () => void):
() => () => void {
  return () => {
    const undo = [patch(Outages, 'isDrawn', () => () => true),
      patch(Outages, 'draw', () => () => ({ ...kind, ...FLAKY })), apply()];
    return () => { for (const u of undo) u(); };
  };
}

const FLAKY = { durationMs: 4000, alsoWrites: false, flaky: true } as const;
const DATA = { device: 'data', ofServer: false } as const;
const ITEMS = { device: 'meta', ofServer: false } as const;
const SERVER = { device: 'meta', ofServer: true } as const;

export const FLUSH_MUTATIONS: readonly Mutation[] = [
  {
    name: 'flush-data-lost',
    rule: 'file data is written again after a failed flush (decision 17)',
    apply: withOutages(DATA, () => patch(DataBuffer, 'writeAgain', () => () => Promise.resolve())),
  },
  {
    name: 'flush-items-lost',
    rule: 'a mount writes the blocks of its commit again after a failed flush (decision 17)',
    apply: withOutages(ITEMS, () => patch(Trans, 'writeAndCommit', (real) =>
      function f(this: Open) {
        const { metaDevice } = this['deps'] as { metaDevice: Open };
        return asksAgain(metaDevice, () => real.call(this));
      })),
  },
  {
    name: 'flush-server-continues',
    rule: 'a server stops when a flush fails (decision 17)',
    apply: withOutages(SERVER, () => patch(Commits, 'write', (real) => function f(this: Open) {
      return asksAgain((this['deps'] as { device: Open }).device, () => real.call(this));
    })),
  },
];
