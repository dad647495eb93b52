/**
 * File locks without a cluster: ranges against a model, the races of a failover with messages that
 * the test delivers, limits, and invalid requests. Then a simulated cluster with an older leader.
 */
import t from 'tap';
import { FILE_LOCK_CHECK } from '../../host/admin/doctor/file_lock_checks.js';
import type { Facts } from '../../host/admin/doctor/finding.js';
import { POS_MAX } from '../../host/core/bytepos.js';
import { runSteps } from '../../host/env/turns.js';
import type { Channel } from '../../host/fuse/channel.js';
import { FileLockRequests } from '../../host/fuse/file_locks.js';
import type { Request } from '../../host/fuse/request.js';
import type { LockCaller } from '../../host/mount/file_locks.js';
import {
  FileLockClient, LEADER_WAIT_MS, MOUNT_LOCKS_MAX, USER_LOCKS_MAX,
} from '../../host/mount/file_locks.js';
import type { FileLock, LockRange } from '../../host/net/file_lock_messages.js';
import {
  FileLockMode, FileLockOp, FileLockRequestCodec, FileLockResponseCodec,
} from '../../host/net/file_lock_messages.js';
import { NET_CMD_FILE_LOCK, decode, encode } from '../../host/net/messages.js';
import { NetServer } from '../../host/net/net_server.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { silentLog } from '../../host/observe/log.js';
import { LockRanges } from '../../host/server/file_lock_ranges.js';
import { FileLockServer } from '../../host/server/file_locks.js';
import type { MountClient } from '../../host/super/mount_client.js';
import { hex16 } from '../../host/util/text.js';
import type { Open } from '../cluster/mutation_kit.js';
import { patch } from '../cluster/mutation_kit.js';
import { SimClock } from '../lib/simclock.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const { none, shared, exclusive } = FileLockMode;

function lock(mode: FileLockMode, start = 0, end = start, more: Partial<FileLock> = {}): FileLock {
  return {
    ino: 7, isFlock: false, owner: 1n, pid: 100, uid: 0, start: BigInt(start), end: BigInt(end),
    mode, ...more,
  };
}

function set(client: FileLockClient | null, l: FileLock, waits = false,
  caller: LockCaller = { signalled: false, onSignal: null }): Promise<string> {
  if (client === null) throw new Error('the mount has no file locks');
  return client.set(l, 1, waits, caller).then(() => 'ok', (e: unknown) => asScoutfsError(e).errno);
}

const tick = (): Promise<void> => new Promise((resolve) => { setImmediate(resolve); });

/** Two mounts and a leader. Requests arrive at once; responses to `slow` are held back. */
class Bench {
  readonly clock = new SimClock();
  readonly a = this.mount(1n);
  readonly b = this.mount(2n);
  slow: bigint | null = null;
  /** What a commit would wait for. */
  commit = Promise.resolve();
  private held: (() => void)[] = [];
  private recovering = false;
  private server = new FileLockServer(() => false);

  constructor() {
    this.failover();
  }

  /** A new leader. The responses that were held back are lost. */
  failover(): void {
    this.held = [];
    this.slow = null;
    this.recovering = true;
    this.server = new FileLockServer(() => this.recovering);
    for (const rid of [1n, 2n]) this.server.greeted(rid, true);
    for (const client of [this.b, this.a]) client.newLeader(true);
    this.recovering = false;
    this.server.recoveryFinished();
  }

  deliverOne(): void {
    this.held.shift()?.();
  }

  /** Includes the responses to requests that the mount sends meanwhile. */
  async deliverAll(): Promise<void> {
    while (this.held.length > 0) {
      this.deliverOne();
      await tick();
    }
  }

  /** Starts a wait of mount `a`, and signals it. @returns its result, or `blocked` */
  async interrupted(l: FileLock): Promise<string> {
    const caller: LockCaller = { signalled: false, onSignal: null };
    const result = set(this.a, l, true, caller);
    caller.onSignal?.();
    await this.clock.advance(LEADER_WAIT_MS);
    return Promise.race([result, Promise.resolve('blocked')]);
  }

  /** Starts a call of mount `a`, and kills its process, which gets its reply at once. */
  killed(l: FileLock): void {
    const caller = { signalled: false, replied: false, onSignal: null as (() => void) | null };
    void set(this.a, l, true, caller);
    caller.signalled = true;
    caller.onSignal?.();
    caller.replied = true;
  }

  /** Commits do not finish until the returned function is called. */
  delayCommits(): () => void {
    let committed = (): void => undefined;
    this.commit = new Promise((resolve) => { committed = resolve; });
    return committed;
  }

  /** The leader's locks, as `rid state mode start-end`. */
  shown(): string[] {
    return this.server.describe().map((line) => line.replace(
      /^state (\w+) rid 0*(\d) .* mode (\w+) start (\d+) end (\w+) .*/, '$2 $1 $3 $4-$5')).sort();
  }

  private mount(rid: bigint): FileLockClient {
    return new FileLockClient({
      rid, log: silentLog, clock: this.clock, sync: () => this.commit,
      send: (request, respond) => {
        const sent = decode(FileLockRequestCodec, encode(FileLockRequestCodec, request));
        this.server.request(rid, sent, (response) => {
          const deliver = (): void => {
            respond(decode(FileLockResponseCodec, encode(FileLockResponseCodec, response)));
          };
          if (this.slow === rid) this.held.push(deliver);
          else deliver();
        });
      },
    });
  }
}

t.test('ranges split and merge as in a per-byte model', async (t) => {
  const { below } = new SimWorld(1);
  const ranges = new LockRanges({});
  const bytes = new Array<FileLockMode>(24).fill(none);
  for (let step = 0; step < 3000; step++) {
    const [first, raises, mode] = [below(24), below(2) === 0, below(3) as FileLockMode];
    const last = first + below(Math.min(8, 24 - first));
    runSteps<unknown>(ranges[raises ? 'raise' : 'lower'](lock(mode, first, last)));
    const want: LockRange[] = [];
    bytes.forEach((old, i) => {
      const now = i >= first && i <= last && raises === mode > old ? mode : old;
      bytes[i] = now;
      if (now === none) return;
      const start = (bytes[i - 1] === now ? want.pop()?.start : undefined) ?? BigInt(i);
      want.push({ start, end: BigInt(i), mode: now });
    });
    const text = (all: readonly LockRange[]): string =>
      all.map((r) => `${r.start}-${r.end}:${r.mode}`).join();
    if (text([...ranges]) !== text(want) || ranges.size !== want.length) {
      t.fail(`step ${step}: ${text([...ranges])} (${ranges.size}) instead of ${text(want)}`);
      return;
    }
  }
  t.pass('3000 changes');
});

t.test('a downgrade whose response is lost is not reported as exclusive', async (t) => {
  const x = new Bench();
  await set(x.a, lock(exclusive, 0, 9));
  x.slow = 1n;
  const downgrade = set(x.a, lock(shared, 0, 19));
  t.equal(await set(x.b, lock(shared, 0, 9)), 'EAGAIN', 'exclusive until the mount has lowered it');
  x.deliverOne();
  await tick();
  t.equal(await set(x.b, lock(shared, 0, 9)), 'ok');
  x.failover();
  t.equal(await downgrade, 'ok');
  t.strictSame(x.shown(), ['1 held shared 0-19', '2 held shared 0-9']);
});

t.test('a close that overtakes a grant', async (t) => {
  const x = new Bench();
  x.slow = 1n;
  const granted = set(x.a, lock(exclusive));
  const closed = x.a.closed(7, 1n);
  t.equal(await set(x.b, lock(exclusive)), 'ok');
  x.deliverOne();
  x.failover();
  await Promise.all([granted, closed]);
  t.strictSame(x.shown(), ['2 held exclusive 0-0'], 'the late grant is not reported');
  t.notOk(x.a.has(7));
});

t.test('a signal races with a grant or with a failover', async (t) => {
  const x = new Bench();
  for (const outcome of ['ok', 'EINTR']) {
    await set(x.b, lock(exclusive));
    const caller: LockCaller = { signalled: false, onSignal: null };
    const waiting = set(x.a, lock(exclusive), true, caller);
    x.slow = 1n;
    await set(x.b, lock(none));
    caller.onSignal?.();
    if (outcome === 'ok') x.deliverOne();
    x.failover();
    t.equal(await waiting, outcome);
    t.strictSame(x.shown(), outcome === 'ok' ? ['1 held exclusive 0-0'] : []);
    await x.a.closed(7, 1n);
  }
});

t.test('an unlock waits for a commit only after an fsync under the lock', async (t) => {
  const x = new Bench();
  const committed = x.delayCommits();
  await set(x.a, lock(shared));
  x.a.noteFsync(7);
  await set(x.a, lock(exclusive));
  t.equal(await set(x.a, lock(none)), 'ok');
  await set(x.a, lock(exclusive));
  x.a.noteFsync(7);
  const unlocked = set(x.a, lock(shared));
  await tick();
  t.strictSame(x.shown(), ['1 held exclusive 0-0']);
  committed();
  await unlocked;
  t.strictSame(x.shown(), ['1 held shared 0-0']);
});

t.test('a close commits like an unlock, and does not drop the next lock', async (t) => {
  for (const isFlock of [false, true]) {
    const x = new Bench();
    const committed = x.delayCommits();
    await set(x.a, lock(exclusive, 0, 0, { isFlock }));
    t.notOk(x.a.commitsAtClose(7, 1n, 1));
    x.a.noteFsync(7);
    t.ok(x.a.commitsAtClose(7, 1n, 1));
    const closed = isFlock ? x.a.released(7, 1) : x.a.closed(7, 1n, 1);
    // The same number now stands for a new process or open file.
    const again = set(x.a, lock(exclusive, 0, 0, { isFlock }));
    t.equal(await x.interrupted(lock(shared, 0, 0, { isFlock, owner: 2n })), 'EINTR');
    t.equal(await set(x.b, lock(shared, 0, 0, { isFlock })), 'EAGAIN', 'held until the commit');
    committed();
    await closed;
    t.equal(await again, 'ok');
    t.strictSame(x.shown(), ['1 held exclusive 0-0']);
    t.notOk(x.a.commitsAtClose(7, 1n, 1));
  }
});

t.test('a signal ends a wait without the leader, and a late grant is undone', async (t) => {
  const x = new Bench();
  await set(x.a, lock(shared, 2, 3));
  await set(x.a, lock(exclusive, 5));
  x.slow = 1n;
  t.equal(await x.interrupted(lock(exclusive, 0, 9)), 'EINTR');
  t.strictSame(x.shown(), ['1 held exclusive 0-9']);
  // Two threads, whose grants the undo overtakes.
  const others = [set(x.a, lock(exclusive, 0), true), set(x.a, lock(shared, 8, 12), true)];
  await x.deliverAll();
  t.strictSame(await Promise.all(others), ['ok', 'ok']);
  const held =
    ['1 held exclusive 0-0', '1 held exclusive 5-5', '1 held shared 2-3', '1 held shared 8-12'];
  t.strictSame(x.shown(), held);
  t.equal(await x.interrupted(lock(exclusive, 0, 9)), 'EINTR');
  x.failover();
  t.strictSame(x.shown(), held, 'nor is it reported');
});

t.test('a process that is killed while another one closes gets no lock', async (t) => {
  const x = new Bench();
  const committed = x.delayCommits();
  await set(x.a, lock(exclusive));
  x.a.noteFsync(7);
  void x.a.closed(7, 1n);
  x.killed(lock(exclusive, 0, 0, { owner: 2n }));
  await x.a.closed(7, 2n);
  committed();
  await tick();
  t.strictSame(x.shown(), []);
  t.notOk(x.a.has(7));
});

t.test('the call of a killed process does not weaken a later lock of its open file', async (t) => {
  const flock = (mode: FileLockMode): FileLock => lock(mode, 0, 0, { isFlock: true });
  let x = new Bench();
  const committed = x.delayCommits();
  await set(x.a, flock(exclusive));
  x.a.noteFsync(7);
  x.killed(flock(none));
  t.equal(await set(x.a, flock(exclusive)), 'ok');
  committed();
  await tick();
  t.strictSame(x.shown(), ['1 held exclusive 0-0'], 'an unlock that waited for a commit');

  for (const first of [shared, exclusive]) {
    x = new Bench();
    if (first === exclusive) for (const mount of [x.a, x.b]) await set(mount, flock(shared));
    x.slow = 1n;
    x.killed(flock(first));
    await x.b.released(7, 1);
    const again = set(x.a, flock(exclusive));
    void set(x.b, flock(exclusive), true);
    for (let i = 0; i < 3; i++) x.deliverOne();
    await tick();
    await x.deliverAll();
    t.equal(await again, 'ok');
    t.strictSame(x.shown(), ['1 held exclusive 0-0', '2 waiting exclusive 0-0'],
      first === shared ? 'a shared lock' : 'a refused upgrade');
  }
});

t.test('a close that overtakes a request leaves no lock under an older leader', async (t) => {
  const x = new Bench();
  x.slow = 1n;
  const calls = [set(x.a, lock(exclusive)), x.a.closed(7, 1n)];
  x.a.newLeader(false);
  t.strictSame(await Promise.all(calls), ['ENOLCK', undefined]);
  t.notOk(x.a.has(7));
});

t.test('an exit waits once, and other processes still wait for the leader', async (t) => {
  const x = new Bench();
  const requests = new FileLockRequests(null as unknown as Channel,
    { locks: x.a, clock: x.clock, isExiting: () => true });
  const returned: string[] = [];
  const close = (ino: number, owner: bigint): void => {
    const view = new DataView(new ArrayBuffer(24));
    view.setBigUint64(16, owner, true);
    void requests.flush({ nodeid: ino, view, off: 0, u32: () => 0 } as unknown as Request)
      ?.then(() => returned.push(`${owner} closed ${ino}`));
  };
  for (const [ino, owner] of [[7, 1n], [8, 1n], [9, 2n]] as const) {
    await set(x.a, lock(exclusive, 0, 0, { ino, owner }));
  }
  x.slow = 1n;
  close(7, 1n);
  await x.clock.advance(LEADER_WAIT_MS);
  close(8, 1n);
  close(9, 2n);
  await x.clock.advance(LEADER_WAIT_MS / 2);
  t.strictSame(returned, ['1 closed 7', '1 closed 8']);
  await x.deliverAll();
  t.equal(returned.at(-1), '2 closed 9');
});

t.test('the mount and the leader agree after any signals, delays and failovers', async (t) => {
  for (let seed = 1; seed <= 200; seed++) {
    const { below } = new SimWorld(seed);
    const x = new Bench();
    const callers: LockCaller[] = [];
    let running = 0;
    for (let step = 0; step < 40; step++) {
      x.slow = 1n;
      const start = below(6);
      const l = lock(below(3) as FileLockMode, start, start + below(3));
      const action = below(20);
      if (action < 7) {
        const caller: LockCaller = { signalled: false, onSignal: null };
        callers.push(caller);
        running++;
        void set(x.a, l, below(2) === 0, caller).then(() => running--);
      } else if (action < 9) await set(x.b, l);
      else if (action < 12) callers.pop()?.onSignal?.();
      else if (action < 14) await x.clock.advance(LEADER_WAIT_MS);
      else if (action < 19) x.deliverOne();
      else if (below(2) === 0) x.failover();
      else void x.a.closed(7, 1n);
      await tick();
    }
    x.slow = 1n;
    await x.b.closed(7, 1n);
    await x.deliverAll();
    const atLeader = x.shown().join();
    x.failover();
    if (running > 0 || x.shown().join() !== atLeader) {
      t.fail(`seed ${seed}: ${running} calls left; ${atLeader}, reported ${x.shown().join()}`);
      return;
    }
  }
  t.pass('200 seeds');
});

t.test('limits', async (t) => {
  const x = new Bench();
  /** Gives a user `nr` ranges: a shared one, split by exclusive bytes. */
  const fill = async (uid: number, nr: number): Promise<Partial<FileLock>> => {
    const own = { uid, ino: uid + 1 };
    await set(x.a, lock(shared, 0, nr + 9, own));
    for (let at = 0; at < nr; at += 2) await set(x.a, lock(exclusive, at, at, own));
    return own;
  };
  const own = await fill(1, USER_LOCKS_MAX);
  const inLast = USER_LOCKS_MAX + 5;
  t.equal(await set(x.a, lock(shared, 1e6, 1e6, own)), 'ENOLCK');
  t.equal(await set(x.a, lock(none, inLast, inLast, own)), 'ENOLCK', 'a split needs a lock too');
  t.equal(await set(x.b, lock(exclusive, inLast, inLast, own)), 'EAGAIN', 'and changes nothing');
  t.equal(await set(x.a, lock(shared, 0, 0, { uid: 2, ino: 99 })), 'ok', 'another user');
  x.failover();
  t.equal(x.shown().at(-1), `omitted ${USER_LOCKS_MAX + 1 - 1000}`, 'all are reported');
  t.equal(await set(x.a, lock(none, 0, 0, own)), 'ok');
  t.equal(await set(x.a, lock(shared, 1e6, 1e6, own)), 'ok', 'an unlock makes room');
  for (let uid = 3; uid < 2 + MOUNT_LOCKS_MAX / USER_LOCKS_MAX; uid++) {
    await fill(uid, USER_LOCKS_MAX);
  }
  t.equal(await set(x.a, lock(shared, 0, 0, { uid: 9, ino: 98 })), 'ENOLCK', 'the mount is full');
  t.equal(await set(x.a, lock(shared, 0, 0, { ino: 98 })), 'ok', 'but not for root');
});

t.test('invalid requests change nothing', async (t) => {
  const server = new FileLockServer(() => false);
  server.greeted(1n, true);
  server.greeted(2n, false);
  const bytes = (op: number, ...locks: FileLock[]): Uint8Array =>
    encode(FileLockRequestCodec, { op: op as FileLockOp, ticket: 1, locks });
  const { raise, report } = FileLockOp;
  for (const [why, rid, payload] of [
    [/greeting flag/, 2n, bytes(raise, lock(shared))],
    [/not in recovery/, 1n, bytes(report, lock(shared))],
    [/16 bytes/, 1n, bytes(raise)],
    [/63 bytes/, 1n, bytes(raise, lock(shared)).subarray(1)],
    [/2 locks/, 1n, bytes(raise, lock(shared), lock(shared))],
    [/operation 6/, 1n, bytes(6, lock(shared))],
    [/without a mode/, 1n, bytes(raise, lock(none))],
    [/mode 3/, 1n, bytes(raise, lock(3 as FileLockMode))],
    [/invalid range/, 1n, bytes(raise, lock(shared, 2, 1))],
    [/invalid range/, 1n, bytes(raise, lock(shared, 0, 0, { end: POS_MAX + 1n }))],
  ] as const) {
    t.throws(() => {
      server.request(rid, decode(FileLockRequestCodec, payload), () => { t.fail('a response'); });
    }, why);
  }
  t.strictSame(server.describe(), [`local ${hex16(2n)}`]);
});

t.test('locks are not reported as local before there is a leader', async (t) => {
  const client = new FileLockClient({
    rid: 1n, log: silentLog, clock: new SimClock(), sync: () => Promise.resolve(),
    send: () => undefined,
  });
  t.strictSame(client.describe(), ['scope cluster']);
});

t.test('a leader without file locks receives neither FILE_LOCK nor its flag', async (t) => {
  /** A leader that starts while this is set has the unmarked rid of an older release. */
  let isOld = false;
  const toOld = { greetings: 0, unknownFlags: 0n, fileLocks: 0 };
  t.teardown(patch(NetServer, 'join', (real) => function f(this: Open, from, header, g: Open, how) {
    if (isOld) toOld.greetings += 1;
    if (isOld) toOld.unknownFlags |= (g['flags'] as bigint) & ~3n;
    real.call(this, from, header, g, how);
  }));
  t.teardown(patch(NetServer, 'dispatch', (real) => function f(this: Open, client, r: Open) {
    if (isOld && r['cmd'] === NET_CMD_FILE_LOCK) toOld.fileLocks += 1;
    real.call(this, client, r);
  }));
  const world = new SimWorld(1);
  const volume = await simVolume(world, { metaBytes: 64 * 2 ** 30 });
  const warnings: string[] = [];
  const log = { ...silentLog, warn: (text: string) => { warnings.push(text); } };
  const start = (nr: number): Promise<SimMount> => world.run(
    SimMount.start(world.host(nr), volume, nr === 1 ? { isOld } : { slotNr: null, log }));
  let leader = await start(1);
  const [a, b] = [(await start(2)).client.fileLocks, (await start(3)).client.fileLocks];
  const replaceLeader = async (old: boolean): Promise<void> => {
    isOld = old;
    leader.crash();
    leader = await start(1);
  };
  const doctor = (): unknown => FILE_LOCK_CHECK.find({
    clusters: [{ fsid: hex16(1n) }],
    mounts: [{ mount: { fsid: 1n, rid: 2n, mountPoint: '/a' },
      files: new Map([['debug/file_locks', a?.describe().join('\n')]]) }],
  } as unknown as Facts).map((f) => f.level);

  await world.run(set(a, lock(exclusive, 0, 9)));
  const waiting = set(b, lock(exclusive), true);
  await world.clock.advance(100);
  await replaceLeader(true);
  t.equal(await world.run(waiting), 'ENOLCK', 'a waiter does not get a lock that is held');
  t.equal(await world.run(set(b, lock(exclusive, 20, 20))), 'ENOLCK', 'nor is any other granted');
  await t.rejects(world.run(Promise.resolve(b?.test(lock(shared)))), /no file locks/, 'GETLK');
  t.equal(await world.run(set(a, lock(FileLockMode.none, 0, 4))), 'ok', 'the holder can unlock');
  t.equal(warnings.filter((w) => w.includes('locks=local')).length, 2, 'both log the way out');
  t.strictSame(doctor(), ['warning']);
  await replaceLeader(false);
  t.equal(await world.run(set(b, lock(shared, 5))), 'EAGAIN', 'cluster-wide again');
  t.equal(await world.run(set(b, lock(exclusive, 0, 4))), 'ok', 'without the unlocked range');
  t.strictSame(doctor(), []);
  t.strictSame(toOld, { greetings: 3, unknownFlags: 0n, fileLocks: 0 });
});

t.test('extensions are used only if the leader has confirmed them', async (t) => {
  /** An older release whose rid is marked by chance ignores our greeting flags. */
  let ignoresFlags = false;
  t.teardown(patch(NetServer, 'join', (real) => function f(this: Open, from, header, g: Open, how) {
    const flags = (g['flags'] as bigint) & (ignoresFlags ? 3n : -1n);
    real.call(this, from, header, { ...g, flags }, how);
  }));
  const world = new SimWorld(1);
  const volume = await simVolume(world, { metaBytes: 64 * 2 ** 30 });
  const start = async (nr: number, options = ''): Promise<MountClient> => (await world.run(
    SimMount.start(world.host(nr), volume, { options, slotNr: nr === 1 ? 0 : null }))).client;
  await start(1);
  const local = (await start(2, 'locks=local')).client;
  t.strictSame([local.isServerOurs, local.serverHasFileLocks], [true, false], 'locks=local');
  ignoresFlags = true;
  const { client, fileLocks } = await start(3);
  t.strictSame([client.isServerOurs, client.serverHasFileLocks], [false, false]);
  t.equal(await world.run(set(fileLocks, lock(exclusive))), 'ENOLCK');
  t.equal(fileLocks?.describe()[0], 'scope none reason leader');
});
