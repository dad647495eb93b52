/**
 * The work that mounts can cause on the thread that sends heartbeats: for one file lock operation,
 * and in one turn of the event loop. Work is counted in calls, not in time.
 */
import t from 'tap';
import type { Test } from 'tap';
import { LOCK_NULL, LOCK_WRITE } from '../../host/core/constants.js';
import { Core } from '../../host/core/core.js';
import type { Clock } from '../../host/env/clock.js';
import { realClock } from '../../host/env/clock.js';
import type { FileLock } from '../../host/net/file_lock_messages.js';
import {
  FileLockMode, FileLockOp, FileLockStatus, REPORT_LOCKS_MAX,
} from '../../host/net/file_lock_messages.js';
import { MOUNT_LOCKS_MAX, USER_LOCKS_MAX } from '../../host/mount/file_locks.js';
import { FramedSocket } from '../../host/net/frame.js';
import { DEADLOCK_STEPS_MAX } from '../../host/server/file_lock_table.js';
import { FileLockServer, UNLOCK_ALL } from '../../host/server/file_locks.js';
import { LOCKS_MAX, LockServer } from '../../host/server/lock_server.js';
import { RangeNode, RangeTree } from '../../host/server/range_tree.js';
import type { Open } from '../cluster/mutation_kit.js';
import { patch } from '../cluster/mutation_kit.js';
import { nightly } from '../lib/mounted.js';
import { connect, inodeKey, makeVolume, mount, partsOf, startServer } from '../lib/server.js';
import { settle } from '../lib/simclock.js';

const { none, shared, exclusive } = FileLockMode;
const { raise, wait, lower, cancel, report, test } = FileLockOp;

function lock(owner: number, mode: FileLockMode, start: number, end = start): FileLock {
  return {
    ino: 7, isFlock: false, owner: BigInt(owner), pid: 1, uid: 1, mode, start: BigInt(start),
    end: BigInt(end),
  };
}

/** Counts the calls of methods until the test ends, where `when` accepts the object. */
function countCalls(tt: Test, work: { calls: number }, owner: { prototype: object },
  names: string[], when: (self: Open) => boolean = () => true): void {
  for (const name of names) {
    tt.teardown(patch(owner, name, (real) => function f(this: Open, a, b, c) {
      if (when(this)) work.calls++;
      return real.call(this, a, b, c);
    }));
  }
}

type Send = (op: FileLockOp, l: FileLock, ticket?: number) => void;
const N = 2048;
const times = (fn: (i: number) => void): void => { for (let i = 1; i <= N; i++) fn(i); };

/** Each has about N locks or waiters, and returns how many requests must be left waiting. */
const PATTERNS: Record<string, (send: Send) => number> = {
  'unlocks that wake no waiter': (send) => {
    times((i) => { send(raise, lock(i, exclusive, 2 * i)); });
    times((i) => { send(wait, lock(N + i, exclusive, 2 * N)); });
    times((i) => { if (i < N) send(lower, lock(i, none, 0, 4 * N)); });
    return N;
  },
  'waiters for large ranges, while locks are taken and released': (send) => {
    send(raise, lock(0, exclusive, N));
    times((i) => { send(wait, lock(i, i % 2 === 0 ? shared : exclusive, i % 97, 3 * N + i)); });
    times((i) => {
      send(raise, lock(0, exclusive, N + i));
      send(lower, lock(0, none, N + i - 1));
    });
    return N;
  },
  'one lock, handed from waiter to waiter': (send) => {
    times((i) => { send(raise, lock(i, exclusive, 4 * N + 2 * i)); });
    times((i) => { send(wait, lock(i, exclusive, (i * 31) % N, N + (i * 17) % N)); });
    times((i) => { send(lower, lock(i, none, 0, 2 * N)); });
    return 0;
  },
  'readers that unlock before writers': (send) => {
    times((i) => { send(raise, lock(i, shared, 0, N)); });
    times((i) => { send(wait, lock(N + i, exclusive, i)); });
    times((i) => { send(lower, lock(i, none, 0, N)); });
    return 0;
  },
  'one owner with many ranges': (send) => {
    times((i) => { send(raise, lock(0, shared, 2 * (N - i))); });
    times((i) => { send(test, lock(i % 2, i % 2 === 0 ? exclusive : shared, 0, 2 * N)); });
    times((i) => { send(lower, lock(0, none, 2 * i)); });
    return 0;
  },
  'chains of waiters, built from either end': (send) => {
    times((i) => { send(raise, lock(i, exclusive, i)); });
    times((i) => { if (i > 1 && i <= N / 2) send(wait, lock(i, exclusive, i - 1)); });
    times((i) => { if (i > N / 2 && i < N) send(wait, lock(i, exclusive, i + 1)); });
    return N - 2;
  },
  'readers that all upgrade': (send) => {
    times((i) => { send(raise, lock(i, shared, 0)); });
    times((i) => { send(wait, lock(N + 1 - i, exclusive, 0)); });
    return 1;
  },
  'cancelled waits': (send) => {
    send(raise, lock(0, exclusive, 0));
    times((i) => { send(wait, lock(i, exclusive, 0), -i); });
    times((i) => { send(cancel, lock(i, exclusive, 0), -i); });
    return 0;
  },
};

t.test('a file lock operation visits O(log n) tree nodes', async (t) => {
  const work = { calls: 0 };
  countCalls(t, work, RangeNode, ['maxEnd', 'link']);
  for (const [name, pattern] of Object.entries(PATTERNS)) {
    const server = new FileLockServer(() => false);
    server.greeted(1n, true);
    let [sent, open] = [0, 0];
    work.calls = 0;
    const waiting = pattern((op, l, ticket = sent) => {
      sent++;
      open++;
      server.request(1n, { op, ticket, locks: [l] }, () => { open--; });
    });
    t.equal(open, waiting, name);
    t.ok(work.calls / sent < 50 * Math.log2(N), `${Math.round(work.calls / sent)} per request`);
  }
});

t.test('deadlock detection finds long cycles, and gives up on longer ones', async (t) => {
  for (const length of [1000, 2 * DEADLOCK_STEPS_MAX]) {
    const server = new FileLockServer(() => false);
    server.greeted(1n, true);
    let deadlocks = 0;
    for (const op of [raise, wait]) {
      for (let i = 0; i < length; i++) {
        const locks = [lock(i, exclusive, op === raise ? i : (i + 1) % length)];
        server.request(1n, { op, ticket: i, locks }, ({ status }) => {
          if (status === FileLockStatus.deadlock) deadlocks++;
        });
      }
    }
    t.equal(deadlocks, length === 1000 ? 1 : 0, `${length} owners`);
  }
});

/** The limits of one user, and in the nightly run those of a mount. */
const FILE_LOCKS = nightly() ? MOUNT_LOCKS_MAX : USER_LOCKS_MAX;
const REQUESTS = nightly() ? 16_384 : 8192;
const WAITERS = nightly() ? FILE_LOCKS / 2 : REQUESTS;
const CLUSTER_LOCKS = nightly() ? LOCKS_MAX : REQUESTS;
/** Below each of these, so that a turn cannot handle all of any. */
const TURN_CALLS_MAX = nightly() ? 12_000 : 8000;
const TIMEOUT_MIN_MS = 20_000;

/** The test keeps a recovery open, which on a slow host would time out and fence a mount. */
const withoutTimeouts: Clock = {
  ...realClock,
  after: (delayMs, fn) =>
    (delayMs < TIMEOUT_MIN_MS ? realClock.after(delayMs, fn) : { cancel: () => undefined }),
};

t.test('no event loop turn of the server is long, at the lock limits of a mount', async (t) => {
  const volume = await makeVolume();
  const first = await startServer(volume);
  for (const rid of [2n, 3n]) await mount(first, rid);
  await first.server.stop();
  const leader = await startServer(volume, { clock: withoutTimeouts });
  t.teardown(() => leader.server.stop());

  const work = { calls: 0 };
  countCalls(t, work, RangeTree, ['first', 'add', 'delete']);
  countCalls(t, work, LockServer, ['process']);
  countCalls(t, work, FramedSocket, ['deliver', 'write'], (s) => s['side'] === 'server');
  countCalls(t, work, Core, ['run']);
  const phase = async (name: string, isDone: () => boolean): Promise<void> => {
    let [longest, total, idleTurns] = [0, 0, 0];
    while (!isDone() || idleTurns < 3) {
      await settle();
      [longest, total] = [Math.max(longest, work.calls), total + work.calls];
      idleTurns = work.calls === 0 ? idleTurns + 1 : 0;
      work.calls = 0;
    }
    t.ok(longest < TURN_CALLS_MAX && total > 2 * TURN_CALLS_MAX,
      `${name}: ${longest} of ${total} calls in one turn`);
  };
  let responses = 0;
  const count = (): void => { responses++; };

  // One owner has all ranges, and the others wait for them.
  const busy = connect(leader.net, volume, 2n, { reportFileLocks: () => {
    const held = Array.from({ length: FILE_LOCKS - WAITERS }, (_, i) => lock(0, exclusive, 2 * i));
    while (held.length > 0) {
      busy.client.fileLock({ op: report, ticket: 0, locks: held.splice(-REPORT_LOCKS_MAX) },
        () => undefined);
    }
  } });
  t.teardown(() => busy.client.force());
  await phase('a report', () => busy.requests.length > 0);
  for (let i = 1; i <= WAITERS; i++) {
    busy.client.fileLock({ op: wait, ticket: i, locks: [lock(i, shared, 0, 2 * i)] }, count);
  }
  for (let i = 0; i < CLUSTER_LOCKS; i++) {
    busy.client.lock({ key: inodeKey(i), writeSeq: 0, oldMode: LOCK_NULL, newMode: LOCK_WRITE });
  }
  for (let i = 0; i < REQUESTS; i++) void busy.client.openInoMap(i).then(count);
  await phase('requests during recovery', () => true);
  t.equal([...leader.server.pending()].filter((p) => p.kind === 'lock_request').length,
    CLUSTER_LOCKS, 'the list of waits, which the metrics count, is complete');
  t.ok([...leader.server.view('server_file_locks')].length < 2010, 'that of file locks is not');

  const late = connect(leader.net, volume, 3n);
  t.teardown(() => late.client.force());
  await phase('the end of recovery',
    () => busy.grants.length === CLUSTER_LOCKS && responses === REQUESTS);
  responses = 0;
  busy.client.fileLock({ op: lower, ticket: 0, locks: [{ ...lock(0, none, 0), ...UNLOCK_ALL }] },
    () => undefined);
  await phase('one unlock that wakes all', () => responses === WAITERS);
  responses = 0;
  for (let i = 0; i < REQUESTS; i++) void busy.client.statfs().then(count);
  await phase('statfs', () => responses === REQUESTS);
  const left = busy.client.farewell();
  const { locks, fileLocks } = partsOf(leader).services;
  await phase('an unmount', () => locks.lockCount === 0);
  await left;
  t.match(fileLocks.describe(), { length: 1, 0: /^local / }, 'no file lock is left');
});
