/**
 * Mutations of a daemon's restart: state that does not cross, and steps that are left out.
 */
import { FileLockClient } from '../../host/mount/file_locks.js';
import { Peer } from '../../host/net/peer.js';
import { MountPresence } from '../../host/super/mount_presence.js';
import { MountOpenMap } from '../../host/super/open_map.js';
import type { Mutation, Open } from './mutation_kit.js';
import { nothing, patch } from './mutation_kit.js';

function restoring(owner: { prototype: object }, wrong: object): () => void {
  return patch(owner, 'restore', (real) => function f(this: Open, state: object) {
    real.call(this, { ...state, ...wrong });
  });
}

export const RESTART_MUTATIONS: readonly Mutation[] = [
  {
    name: 'restart-loses-open-map', restarts: true,
    rule: 'the open map crosses a restart (decision 54)',
    apply: () => patch(MountOpenMap, 'restore', () => nothing),
  },
  {
    name: 'restart-loses-file-locks', restarts: true,
    rule: 'file locks cross a restart (decision 54)',
    apply: () => restoring(FileLockClient, { owners: [] }),
  },
  {
    name: 'restart-stale-seq', restarts: true,
    rule: 'sequence numbers continue after a restart (decision 54)',
    apply: () => restoring(Peer, { nextSeq: 1 }),
  },
  {
    name: 'restart-without-resigning', restarts: true,
    rule: 'a leader resigns before it restarts (decision 54)',
    apply: () => patch(MountPresence, 'stop', () => nothing),
  },
];
