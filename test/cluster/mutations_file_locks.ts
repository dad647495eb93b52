/**
 * Mutations of file locks: fencing, failover and conflicts.
 */
import { FileLockClient } from '../../host/mount/file_locks.js';
import { FileLockServer } from '../../host/server/file_locks.js';
import { Server } from '../../host/server/server.js';
import type { Mutation, Open } from './mutation_kit.js';
import { nothing, patch, within } from './mutation_kit.js';

export const FILE_LOCK_MUTATIONS: readonly Mutation[] = [
  {
    name: 'file-locks-unfenced',
    rule: 'a lost mount\'s file locks are freed only after it is fenced (file-locks.md 4)',
    apply: () => patch(Server, 'clientLost', (real) => function f(this: Open, rid: bigint, addr) {
      (this as Server).parts?.services.fileLocks.reclaim(rid);
      real.call(this, rid, addr);
    }),
  },
  {
    name: 'file-locks-unreported',
    rule: 'a mount reports its file locks to a new leader (file-locks.md 4)',
    apply: () => patch(FileLockClient, 'report', () => nothing),
  },
  {
    name: 'file-locks-during-recovery',
    rule: 'no file lock is granted while mounts have yet to report (file-locks.md 4)',
    apply: () => patch(FileLockServer, 'request', (real) => function f(this: Open, ...args) {
      const recovering = this['recovering'] as (rid: bigint) => boolean;
      within(this, 'recovering', (rid?: bigint) => rid !== undefined && recovering(rid),
        () => real.call(this, ...args));
    }),
  },
  {
    name: 'file-locks-stay',
    rule: 'a fenced mount\'s file locks are freed (file-locks.md 4)',
    apply: () => patch(FileLockServer, 'reclaim', () => nothing),
  },
];
