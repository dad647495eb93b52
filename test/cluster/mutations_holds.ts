/**
 * Mutations of the leader's holds on commits (decision 39).
 */
import type { HoldRequest, HoldResponse } from '../../host/net/hold_messages.js';
import { Commits } from '../../host/server/commit.js';
import { HoldSweep } from '../../host/server/hold_sweep.js';
import { SnapshotHolds } from '../../host/server/snapshot_holds.js';
import type { Mutation, Open } from './mutation_kit.js';
import { during, patch } from './mutation_kit.js';

export const HOLD_MUTATIONS: readonly Mutation[] = [
  {
    name: 'hold-reuses-block',
    rule: 'the freed tree is not allocated from during a hold (decision 39)',
    apply: () => patch(Commits, 'fillList', (real) => function f(this: Open, ...args: never[]) {
      return during(this, 'snapshots', null, () => real.apply(this, args));
    }),
  },
  {
    name: 'hold-sweeps-block',
    rule: 'only blocks that are free in the held commit return to the avail tree (decision 39)',
    apply: () => patch(HoldSweep, 'unusedBy', () => () =>
      Promise.resolve({ start: 0, end: Infinity })),
  },
  {
    name: 'hold-without-commits',
    rule: 'every mount commits before a hold (decision 39)',
    apply: () => patch(SnapshotHolds, 'commitAll', () => () => Promise.resolve(0)),
  },
  {
    name: 'hold-confirmed-after-failover',
    rule: 'a server confirms only the holds that it has kept (decision 39)',
    apply: () => patch(SnapshotHolds, 'request', (real) =>
      async function f(this: Open, rid: bigint, request: HoldRequest) {
        const response = await (real.call(this, rid, request) as Promise<HoldResponse>);
        return request.op === 'end' ? { ...response, status: 'ok' } : response;
      }),
  },
];
