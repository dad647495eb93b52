/**
 * Mutations for files that several mounts have open: pushed sizes, and mapped pages at an unlock.
 */
import { OpenFiles } from '../../host/fs/open_files.js';
import { SizePushes } from '../../host/fs/size_pushes.js';
import { Client } from '../../host/mount/client.js';
import { FileLockClient } from '../../host/mount/file_locks.js';
import type { MountOp } from '../../host/mount/op_context.js';
import { NetServer } from '../../host/net/net_server.js';
import { Server } from '../../host/server/server.js';
import type { SizeRelayDeps } from '../../host/server/size_relay.js';
import { SizeRelay } from '../../host/server/size_relay.js';
import { MountClient } from '../../host/super/mount_client.js';
import type { Mutation, Open } from './mutation_kit.js';
import { nothing, patch, within } from './mutation_kit.js';

function relayingWith(change: (d: SizeRelayDeps) => Partial<SizeRelayDeps>): () => void {
  return patch(SizeRelay, 'forwardQueued', (real) => function f(this: Open) {
    const d = this['d'] as SizeRelayDeps;
    within(this, 'd', { ...d, ...change(d) }, () => real.call(this));
  });
}

/** Only a close drops all ranges at once. */
function notPublishing(atClose: boolean): () => void {
  return patch(FileLockClient, 'publish', (real) => function f(this: Open, owner, range?: object) {
    return (range === undefined) === atClose ? null : real.call(this, owner, range);
  });
}

const MUTATIONS: readonly Mutation[] = [
  {
    name: 'size-not-pushed',
    rule: 'a new size is pushed to the mounts that have the file open (net.md 2.2)',
    apply: () => patch(SizePushes, 'noteGrown', () => nothing),
  },
  {
    name: 'size-push-not-awaited',
    rule: 'an extending call returns only after the response to its push (net.md 2.2)',
    apply: () => patch(SizePushes, 'after', () => (_op, result: unknown) => result),
  },
  {
    name: 'size-push-unlocked',
    rule: 'an extending call keeps its lock until the response to its push (net.md 2.2)',
    apply: () => patch(SizePushes, 'after', (real) => function f(this: Open, op: MountOp, result) {
      if (!((result as unknown) instanceof Promise)) op.unlockAll();
      return real.call(this, op, result);
    }),
  },
  {
    name: 'size-relay-not-waiting',
    rule: 'the leader responds to a push after all receivers have (net.md 2.2)',
    apply: () => relayingWith((d) => ({
      send: (rid, pushed) => {
        void d.send(rid, pushed);
        return Promise.resolve();
      },
    })),
  },
  {
    name: 'size-push-not-resent',
    rule: 'a push is sent again to a new leader (net.md 2.2)',
    apply: () => patch(Client, 'pushSize', (real) => function f(this: Open, pushed) {
      let attempts = 0;
      return real.call({
        get pushesSizes() { return attempts++ === 0; }, call: (this as Client)['call'].bind(this),
      }, pushed);
    }),
  },
  {
    name: 'size-relay-during-recovery',
    rule: 'no size is forwarded while mounts have yet to greet the new leader (net.md 2.2)',
    apply: () => relayingWith(() => ({ greetingsOutstanding: () => false })),
  },
  {
    name: 'size-relay-forgets-grants',
    rule: 'a size is forwarded to every mount that has had the file\'s lock (net.md 2.2)',
    apply: () => patch(SizeRelay, 'noteGrant', () => nothing),
  },
  {
    name: 'size-pushed-to-older',
    rule: 'only mounts that know PUSH_SIZE are sent it (net.md 2.2)',
    apply: () => patch(NetServer, 'sizeReceivers', () => function f(this: Open) {
      return [...(this as NetServer)['clients'].keys()];
    }),
  },
  {
    name: 'not-open-outlives-grant',
    rule: 'the answer that no other mount has a file open ends with the grant (recovery.md 5.1)',
    apply: () => {
      const notOpen = new WeakMap<Open, Set<number>>();
      return patch(OpenFiles, 'mayBeOpenElsewhere', (real) =>
        function f(this: Open, op, lock, ino: number) {
          const inos = notOpen.getOrInsert(this, new Set());
          const answer = !inos.has(ino) && real.call(this, op, lock, ino);
          if (answer === false && !(this as OpenFiles)['createdUnder'].has(ino)) inos.add(ino);
          return answer;
        });
    },
  },
  {
    name: 'created-here-outlives-grant',
    rule: 'other mounts may have a new file open after the grant that created it (recovery.md 5.1)',
    apply: () => patch(OpenFiles, 'mayBeOpenElsewhere', (real) =>
      function f(this: Open, op, lock, ino: number) {
        return !(this as OpenFiles)['createdUnder'].has(ino) && real.call(this, op, lock, ino);
      }),
  },
  {
    name: 'mapped-not-published-at-unlock',
    rule: 'an unlock or a downgrade first writes back mapped pages (file-locks.md)',
    apply: () => notPublishing(false),
  },
  {
    name: 'mapped-not-published-at-close',
    rule: 'a close that drops an exclusive lock first writes back mapped pages (file-locks.md)',
    apply: () => notPublishing(true),
  },
  {
    name: 'mapped-not-committed',
    rule: 'the pages that an unlock writes back are made durable (file-locks.md)',
    apply: () => patch(MountClient, 'publishMapped', (real) => function f(this: Open, ino) {
      const trans = { fsync: () => Promise.resolve() };
      return real.call(Object.create(this, { trans: { value: trans } }) as Open, ino);
    }),
  },
  {
    name: 'file-locks-freed-late',
    rule: 'a dead mount\'s file locks are freed no later than its cluster locks (file-locks.md 4)',
    apply: () => patch(Server, 'reclaim', (real) => async function f(this: Open, rid: bigint) {
      const fileLocks = (this as Server).parts?.services.fileLocks;
      if (fileLocks === undefined) return;
      await within(fileLocks, 'reclaim', nothing, () => real.call(this, rid));
      fileLocks.reclaim(rid);
    }),
  },
];

export const SHARING_MUTATIONS = MUTATIONS.map((m): Mutation => ({ ...m, sharing: true }));
