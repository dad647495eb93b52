/**
 * Mutations of the rule that a new data version is durable before archived bytes are overwritten
 * (data.md 14), each with a script that detects it.
 */
import { Moves } from '../../../host/fs/move.js';
import { Space } from '../../../host/fs/space.js';
import { VersionBarrier } from '../../../host/fs/version_barrier.js';
import { ZeroRanges } from '../../../host/fs/zero_range.js';
import type { Mutation, Open } from '../../cluster/mutation_kit.js';
import { nothing, patch, within } from '../../cluster/mutation_kit.js';
import type { SCRIPTS } from './changes.js';

interface BarrierMutation extends Pick<Mutation, 'name' | 'apply'> {
  script: keyof typeof SCRIPTS;
}

/** One method sees a barrier with some other methods, also after it has waited. */
function withBarrier(owner: { prototype: object }, name: string, replaced: Open): () => void {
  return patch(owner, name, (real) => function f(this: Open, ...args: unknown[]) {
    const d = this['d'] as Open;
    const barrier = new Proxy(d['barrier'] as Record<string, () => unknown>, {
      get: (target, key: string): unknown => replaced[key] ?? target[key]?.bind(target),
    });
    return real.apply({ __proto__: this, d: { ...d, barrier } }, args);
  });
}

/** The first overwrite waits for an fsync, which has no new version to make durable. */
function keepVersion(): () => void {
  const waited = new Set<unknown>();
  return patch(VersionBarrier, 'beforeWrite', (real) => function f(this: Open, op, ...rest) {
    if (waited.delete(op)) return;
    within(this, 'raiseVersion', () => waited.add(op), () => real.call(this, op, ...rest));
  });
}

const NO_WAIT = { durable: () => Promise.resolve() };

export const NO_BARRIER: BarrierMutation = {
  name: 'no wait', script: 'overwrite',
  apply: () => patch(VersionBarrier, 'covers', () => () => false),
};

export const BARRIER_MUTATIONS: readonly BarrierMutation[] = [
  NO_BARRIER,
  { name: 'no raised version', script: 'writeback', apply: keepVersion },
  {
    name: 'no wait after a move', script: 'move, write to the target',
    apply: () => withBarrier(Moves, 'move', NO_WAIT),
  },
  {
    name: 'no wait after a zero range', script: 'zero range of the last block, append',
    apply: () => withBarrier(ZeroRanges, 'zero', NO_WAIT),
  },
  {
    name: 'no wait before the edge of a punch', script: 'punch with edges',
    apply: () => withBarrier(ZeroRanges, 'zeroEdge', { beforeWrite: nothing }),
  },
  {
    name: 'no wait before a truncate zeroes', script: 'truncate inside a block',
    apply: () => withBarrier(Space, 'setSize', { covers: () => false }),
  },
  {
    name: 'no wait before zeroing past EOF', script: 'extend during a truncate',
    apply: () => patch(VersionBarrier, 'requireUncovered', () => nothing),
  },
  {
    name: 'a truncate is not noted', script: 'truncate to a block boundary, extend, writes',
    apply: () => withBarrier(Space, 'setSize', { beforeChange: nothing }),
  },
];
