/**
 * Revocations that take long: which of them abort the mount (`drain_timeout_ms`), what
 * `debug/pending` shows, and that users cannot postpone one indefinitely.
 */
import t from 'tap';
import { inodeLockRange } from '../../host/core/keys.js';
import type { KernelWait } from '../../host/mount/drain_watch.js';
import { DrainWatch } from '../../host/mount/drain_watch.js';
import { LockClient } from '../../host/mount/lock.js';
import { LockKind } from '../../host/mount/lock_kinds.js';
import type { LockMode } from '../../host/mount/op.js';
import { MODE_NULL, MODE_READ, MODE_WRITE, Wait } from '../../host/mount/op.js';
import { MountOp } from '../../host/mount/op_context.js';
import type { Pending } from '../../host/observe/pending.js';
import { SimClock } from '../lib/simclock.js';

const TIMEOUT_MS = 10_000;
const INO = 5;
const key = inodeLockRange(INO).start;
const nothing = (): void => undefined;

/** A mount whose drain lasts until `endDrain`. */
class Holder {
  readonly clock = new SimClock();
  readonly aborts: string[] = [];
  wait: KernelWait | null = { step: 'pages', ino: INO, id: 0 };
  io: Pending[] = [];
  threads: number[] = [];
  hasAdmitted = false;
  isCommitting = false;
  isReturned = false;
  endDrain = nothing;
  private readonly drained = new Promise<void>((go) => { this.endDrain = go; });
  readonly kernel =
    { oldestWait: () => this.wait, oldestId: 0, hasAdmitted: () => this.hasAdmitted };
  readonly locks = new LockClient({
    clock: this.clock, commitMs: () => 5,
    core: { alloc: () => 1, setMode: nothing, free: nothing, invalidate: nothing },
    send: nothing, transSeq: () => 1,
    commit: async () => {
      this.isCommitting = true;
      await this.clock.sleep(10 * TIMEOUT_MS);
      this.isCommitting = false;
    },
    drain: () => this.drained, dropQuotaRules: nothing, idleCount: () => 100, failed: nothing,
    evictUnused: () => null,
  });
  readonly watch = new DrainWatch({
    clock: this.clock, locks: this.locks, timeoutMs: TIMEOUT_MS,
    kernel: this.kernel,
    ioWaits: () => this.io, isCommitting: () => this.isCommitting,
    runningThreads: () => this.threads, abort: (message) => { this.aborts.push(message); },
  });

  constructor() {
    void this.locks.request(LockKind.inode, INO, MODE_WRITE);
    this.locks.grant({ key, writeSeq: 1, oldMode: MODE_NULL, newMode: MODE_WRITE });
    this.watch.start();
  }

  revoke(): void {
    this.locks.invalidate({ key, writeSeq: 0, oldMode: MODE_WRITE, newMode: MODE_NULL },
      () => { this.isReturned = true; });
  }

  /** It can only take locks. */
  newOp(): MountOp {
    return new MountOp(this.locks, null as never, null as never);
  }

  /** Locks its inode twice, as most operations do, unless new users are being held back. */
  runShortOp(mode: LockMode, isWriteback: boolean): void {
    const op = this.newOp();
    op.duringDrain = isWriteback;
    try {
      for (let i = 0; i < 2; i++) op.lockInode(isWriteback ? INO : INO + 1, mode);
    } catch (e) {
      if (!(e instanceof Wait)) throw e;
    }
    op.reset();
  }

  /** Calls `tick` twice per second. */
  async run(forMs: number, tick: Tick = nothing): Promise<void> {
    for (let ms = 0; ms < forMs; ms += 500) {
      tick(this, this.clock.monotonicMs());
      await this.clock.advance(500);
    }
  }
}

type Tick = (h: Holder, nowMs: number) => void;

const waiting = (kind: Pending['kind'], sinceMs = 0): Pending[] => [{ kind, sinceMs, text: '' }];

t.test('a stuck drain aborts once, and not before the timeout', async (t) => {
  const cases: Record<string, Tick> = {
    'on an idle mount': nothing,
    'beside unrelated I/O': (h, nowMs) => {
      [h.io, h.isCommitting, h.threads] = [waiting('device', nowMs), true, [nowMs]];
    },
    'while requests wait for the lock, and for a rename that needs it': (h) => {
      h.hasAdmitted = true;
      void h.locks.request(LockKind.inode, INO, MODE_READ);
      void h.locks.request(LockKind.rename, 0, MODE_WRITE);
    },
  };
  for (const [name, tick] of Object.entries(cases)) {
    const h = new Holder();
    h.revoke();
    await h.run(TIMEOUT_MS, tick);
    t.strictSame(h.aborts, []);
    await h.run(4000, tick);
    t.match(h.aborts.join('\n'), /^.*for 10 s \(drain_timeout_ms\).*step pages ino 5\)$/, name);
  }
});

t.test('a healthy mount does not abort', async (t) => {
  const cases: Record<string, Tick> = {
    'slow notifications': (h, nowMs) => {
      h.wait = { step: 'pages', ino: INO, id: Math.floor(nowMs / 8000) };
    },
    'slow writeback': (h, nowMs) => {
      if (nowMs % 8000 === 0) h.locks.draining(LockKind.inode, INO);
    },
    'a paused device': (h) => { h.io = waiting('device'); },
    'a failover': (h) => { h.io = waiting('server'); },
    'a stopped leader': (h) => { h.io = waiting('request'); },
    'writeback behind a long commit': (h) => { h.hasAdmitted = h.isCommitting = true; },
    'writeback behind many short writes': (h, nowMs) => {
      [h.hasAdmitted, h.io] = [true, waiting('device', nowMs)];
    },
    'a write that waits for the quota lock': (h) => {
      h.hasAdmitted = true;
      void h.locks.request(LockKind.quota, 0, MODE_READ);
    },
    'a thread that is dropping pages': (h) => { h.threads = [7]; },
  };
  for (const [name, tick] of Object.entries(cases)) {
    const h = new Holder();
    h.revoke();
    await h.run(5 * TIMEOUT_MS, tick);
    h.io = [];
    await h.run(2000);
    h.endDrain();
    await h.run(2 * TIMEOUT_MS);
    t.strictSame([h.aborts, h.isReturned], [[], true], name);
  }
});

t.test('a user that waits for long writeback does not abort the mount', async (t) => {
  const h = new Holder();
  await h.locks.lock(LockKind.inode, INO, MODE_WRITE);
  h.revoke();
  await h.run(7 * TIMEOUT_MS, () => { h.runShortOp(MODE_WRITE, true); });
  t.strictSame(h.aborts, []);
  await h.run(2 * TIMEOUT_MS);
  t.equal(h.aborts.length, 1, 'unless the writeback stops');
});

t.test('a user with many steps does not abort the mount', async (t) => {
  const h = new Holder();
  const op = h.newOp();
  op.lockInode(INO, MODE_WRITE);
  h.revoke();
  await h.run(7 * TIMEOUT_MS, () => { op.lockInode(INO, MODE_WRITE); });
  t.strictSame(h.aborts, []);
  await h.run(2 * TIMEOUT_MS);
  t.equal(h.aborts.length, 1, 'unless it stops');
});

t.test("operations on the group's other inodes do not postpone the abort", async (t) => {
  for (const [name, mode] of [['reader', MODE_READ], ['writer', MODE_WRITE]] as const) {
    const h = new Holder();
    h.newOp().lockInode(INO, MODE_WRITE);
    h.revoke();
    await h.run(5 * TIMEOUT_MS, () => { h.runShortOp(mode, false); });
    t.equal(h.aborts.length, 1, name);
  }
});

t.test('a drain that is stuck outside the kernel aborts too', async (t) => {
  const outcome = async (step: 'users' | 'caches', tick: Tick = nothing): Promise<string> => {
    const h = new Holder();
    h.wait = null;
    if (step === 'users') await h.locks.lock(LockKind.inode, INO, MODE_WRITE);
    h.revoke();
    await h.run(3 * TIMEOUT_MS, tick);
    return h.aborts.join().replace(/.* step /, '');
  };
  t.equal(await outcome('users'), 'users)', 'a user that never finishes');
  t.equal(await outcome('caches'), 'caches)', 'all notification threads are stuck');
  t.equal(await outcome('caches', (h, nowMs) => { h.kernel.oldestId = Math.floor(nowMs / 8000); }),
    '', 'but not while the notifications ahead of it end');
  t.equal(await outcome('users', (h) => { void h.locks.request(LockKind.inode, 5000, MODE_READ); }),
    '', 'nor while a user waits for a lock of another mount');
  t.equal(await outcome('users', (h, nowMs) => { h.io = waiting('device', nowMs); }), '',
    'or for many short reads');
});

t.test('debug/pending names each step', async (t) => {
  const h = new Holder();
  const step = async (): Promise<string> => {
    await h.run(6 * TIMEOUT_MS);
    return h.watch.pending().map((p) => `${p.kind} ${p.sinceMs} ${p.text.split(' step ')[1]}`).join();
  };
  [h.wait, h.io] = [null, waiting('device')];
  const lock = await h.locks.lock(LockKind.inode, INO, MODE_WRITE);
  const endRead = h.locks.beginRead(lock.ptr);
  h.revoke();
  t.equal(await step(), 'drain 0 users');
  h.locks.unlock(lock, MODE_WRITE);
  t.equal(await step(), 'drain 0 caches');
  h.endDrain();
  t.equal(await step(), 'drain 0 commit');
  t.equal(await step(), 'drain 0 item_reads');
  endRead();
  t.strictSame([await step(), h.aborts], ['', []]);
});

t.test('overlapping users do not keep a revoked lock', async (t) => {
  for (const useMs of [700, 3000]) {
    const h = new Holder();
    h.wait = null;
    h.endDrain();
    const use = (): void => {
      void h.locks.lock(LockKind.inode, INO, MODE_READ)
        .then((lock) => h.clock.after(useMs, () => { h.locks.unlock(lock, MODE_READ); }));
    };
    await h.run(1000, use);
    h.revoke();
    await h.run(4 * useMs, use);
    t.ok(h.isReturned, `uses of ${useMs} ms`);
  }
});

t.test('a user that depends on a new one finishes', async (t) => {
  const h = new Holder();
  h.endDrain();
  const lock = await h.locks.lock(LockKind.inode, INO, MODE_READ);
  h.revoke();
  await h.run(1500);
  void h.locks.lock(LockKind.inode, INO, MODE_READ).then((again) => {
    for (const l of [again, lock]) h.locks.unlock(l, MODE_READ);
  });
  await h.run(1000);
  t.ok(h.isReturned);
});
