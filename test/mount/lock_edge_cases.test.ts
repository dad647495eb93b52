/**
 * Rare paths of file locks and cluster locks: F_GETLK, unmounts, signals during a retry, and
 * invalid messages. The oracles are docs/reference/file-locks.md, fcntl(2) and the specification.
 */
import t from 'tap';
import { FILE_LOCK_CHECK } from '../../host/admin/doctor/file_lock_checks.js';
import type { Facts } from '../../host/admin/doctor/finding.js';
import { LOCK_NULL, LOCK_WRITE } from '../../host/core/constants.js';
import { inodeLockRange } from '../../host/core/keys.js';
import type { Channel } from '../../host/fuse/channel.js';
import { FileLockRequests } from '../../host/fuse/file_locks.js';
import type { Request } from '../../host/fuse/request.js';
import { FileLockClient, LEADER_WAIT_MS } from '../../host/mount/file_locks.js';
import type { LockCaller } from '../../host/mount/file_locks.js';
import { FileLockMode, FileLockOp, FileLockResponseCodec, FileLockStatus } from
  '../../host/net/file_lock_messages.js';
import type { FileLock } from '../../host/net/file_lock_messages.js';
import { decode } from '../../host/net/messages.js';
import type { Lock } from '../../host/net/messages.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { silentLog } from '../../host/observe/log.js';
import { FileLockServer } from '../../host/server/file_locks.js';
import { LockServer } from '../../host/server/lock_server.js';
import { SimClock, settle } from '../lib/simclock.js';

const { none, shared, exclusive } = FileLockMode;
const INO = 7;

const lock = (mode: FileLockMode, start = 0n, end = start, owner = 1n): FileLock =>
  ({ ino: INO, isFlock: false, owner, pid: 100, uid: 0, start, end, mode });
const newCaller = (): LockCaller => ({ signalled: false, onSignal: null });

/** A mount and its leader. */
class Rig {
  readonly clock = new SimClock();
  readonly server = new FileLockServer(() => false);
  /** Responses that have not been delivered; null to deliver them at once. */
  delayed: (() => void)[] | null = null;
  finishCommit = (): void => undefined;
  private readonly commit = new Promise<void>((resolve) => { this.finishCommit = resolve; });
  readonly client = new FileLockClient({
    rid: 1n, log: silentLog, clock: this.clock, sync: () => this.commit,
    send: (request, respond) => {
      this.server.request(1n, request, (response) => {
        if (this.delayed === null) respond(response);
        else this.delayed.push(() => { respond(response); });
      });
    },
  });

  constructor() {
    this.server.greeted(1n, true);
    this.client.newLeader(true);
  }

  set(l: FileLock, caller = newCaller()): Promise<string> {
    return this.client.set(l, 1, true, caller)
      .then(() => 'ok', (e: unknown) => asScoutfsError(e).errno);
  }

  deliver(count = Infinity): void {
    for (let i = 0; i < count && this.delayed?.[0] !== undefined; i++) this.delayed.shift()?.();
  }
}

t.test('F_OFD_GETLK with F_UNLCK returns only the caller\'s own lock', async (t) => {
  const x = new Rig();
  await x.set(lock(shared, 5n, 9n));
  await x.set(lock(exclusive, 20n, 29n));
  t.strictSame(await x.client.test(lock(none, 0n, 6n)), lock(shared, 5n, 9n));
  t.strictSame(await x.client.test(lock(none, 25n)), lock(exclusive, 20n, 29n));
  t.equal(await x.client.test(lock(none, 10n, 19n)), null);
  t.equal(await x.client.test(lock(none, 0n, 99n, 2n)), null);
});

t.test('close(2) and F_GETLK wait for the commit that precedes an unlock', async (t) => {
  const x = new Rig();
  await x.set(lock(exclusive, 0n, 0n, 0n));
  t.equal((await x.client.test(lock(shared)))?.pid, 100, 'a holder on this mount has its pid');
  x.client.noteFsync(INO);
  const requests = new FileLockRequests({} as unknown as Channel,
    { locks: x.client, clock: x.clock, isExiting: () => false });
  const flush = { nodeid: INO, pid: 100, off: 0, view: new DataView(new ArrayBuffer(128)),
    u32: () => 1 } as unknown as Request;
  const [closed, holder] = [requests.flush(flush), x.client.test(lock(shared))];
  await x.clock.advance(10 * LEADER_WAIT_MS);
  t.equal(await Promise.race([closed, holder, Promise.resolve('blocked')]), 'blocked');
  x.finishCommit();
  await closed;
  t.equal(await holder, null);
});

t.test('an unmount fails lock calls, and ignores a late grant', async (t) => {
  const x = new Rig();
  x.delayed = [];
  const waiting = x.set(lock(exclusive));
  x.client.stop();
  x.deliver();
  t.strictSame([await waiting, await x.set(lock(exclusive))], ['ENOLCK', 'ENOLCK']);
});

t.test('a signal interrupts a call that waits for an earlier grant to be undone', async (t) => {
  const x = new Rig();
  x.delayed = [];
  const [first, second] = [newCaller(), newCaller()];
  const results = [x.set(lock(exclusive), first), x.set(lock(exclusive, 0n, 9n), second)];
  first.onSignal?.();
  await x.clock.advance(LEADER_WAIT_MS);
  x.deliver(2);
  second.onSignal?.();
  t.strictSame(await Promise.all(results), ['EINTR', 'EINTR']);
  x.deliver();
  await settle();
  t.strictSame([x.server.describe(), x.client.has(INO)], [[], false], 'no lock is left');
});

t.test('invalid file lock messages', async (t) => {
  const x = new Rig();
  await x.set(lock(exclusive));
  const statuses: number[] = [];
  x.server.greeted(2n, true);
  for (const owner of [2n, 3n]) {
    x.server.request(2n, { op: FileLockOp.wait, ticket: 1, locks: [lock(shared, 0n, 0n, owner)] },
      ({ status }) => { statuses.push(status); });
  }
  x.server.reclaim(2n);
  await x.set(lock(none));
  t.strictSame([statuses, x.server.describe()], [[FileLockStatus.cancelled], []],
    'a reused ticket leaves no waiter after fencing');
  t.throws(() => decode(FileLockResponseCodec,
    new Uint8Array(FileLockResponseCodec.size).fill(99, 0, 1)), /status 99/);
});

t.test('doctor names a mount on another host whose locks are local', async (t) => {
  const { server } = new Rig();
  server.greeted(2n, false);
  const files = new Map([['quorum/is_leader', '1'], ['debug/file_locks', 'scope cluster'],
    ['debug/server_file_locks', server.describe().join('\n')]]);
  t.match(FILE_LOCK_CHECK.find({
    clusters: [{ fsid: '0000000000000005' }], mounts: [{ mount: { fsid: 5n, rid: 1n }, files }],
  } as unknown as Facts), [{ level: 'note', subject: 'mount 0000000000000002' }]);
});

t.test('an invalid mode neither releases nor recovers a cluster lock', async (t) => {
  const granted: bigint[] = [];
  const ignore = (): void => undefined;
  const server = new LockServer<number>({
    grant: (rid) => { granted.push(rid); }, invalidate: ignore, requestRecover: ignore,
    nextSeq: () => 1, raiseSeq: ignore, seqIsPossible: () => true, recovered: ignore,
    recovering: (rid) => rid === 3n,
  });
  const change = (oldMode: number, newMode: number): Lock =>
    ({ key: inodeLockRange(0).start, writeSeq: 0, oldMode, newMode });
  t.throws(() => { server.recoverResponse(3n, [change(LOCK_NULL, 9)]); }, /invalid lock mode/);
  for (const rid of [1n, 2n]) server.request(rid, 1, change(LOCK_NULL, LOCK_WRITE));
  t.throws(() => { server.invalidated(1n, change(9, LOCK_NULL)); }, /invalid lock mode/);
  t.strictSame(granted, [1n]);
  t.match([...server.describeStats()], [/ req 2 inv 1 rsp 0 gr 1$/]);
  server.invalidated(1n, change(LOCK_WRITE, LOCK_NULL));
  t.strictSame(granted, [1n, 2n]);
});
