/**
 * The last byte is stored before a reply that may raise the kernel's cached size. The test controls
 * when notifications complete; the real kernel (`coherence/ends`) produces these orders by chance.
 */
import t from 'tap';
import { SET_MODE, SET_SIZE } from '../../host/fs/vfs.js';
import { NOTIFY, OP, O_APPEND, O_RDWR, WRITE_CACHE } from '../../host/fuse/protocol.js';
import { Wait } from '../../host/mount/op.js';
import { errnoError } from '../../host/observe/errors.js';
import { O_WRONLY, ROOT, simSession } from './simsession.js';

const [A, B, C] = [11, 12, 13];
const PAGE = 4096;

/** An open, empty file. A STORE completes only when `deliver` is called. */
async function served() {
  const s = await simSession({ probe: () => Promise.resolve(null) });
  const { device, vfs, ino } = s;
  const pending: ((rc: number) => void)[] = [];
  device.onNotify = (code) =>
    (code === NOTIFY.STORE ? new Promise((done) => { pending.push(done); }) : 0);
  /** @returns a function that advances the clock and returns the error, or 'waits' */
  const ask = (...request: Parameters<typeof s.send>) => {
    const reply = s.send(...request);
    return async (afterMs = 0) => (await reply(afterMs))?.error ?? 'waits';
  };
  const setattr = (tid: number, valid: number, size = 0n) =>
    ask(tid, OP.SETATTR, ino, valid, 0, 0n, size, new Uint8Array(64));
  return {
    ...s, ask, setattr,
    truncate: (tid: number, size: bigint) => setattr(tid, SET_SIZE, size),
    stat: (tid: number, nodeid = ino) => ask(tid, OP.GETATTR, nodeid, 0, 0, 0n),
    read: (tid: number, offset = 0n) => ask(tid, OP.READ, ino, 0n, offset, PAGE, 0, 0n, 0, 0),
    open: (tid: number, flags: number) => ask(tid, OP.OPEN, ino, flags, 0),
    write: (tid: number, offset: bigint, flags = 0, writeFlags = 0) =>
      ask(tid, OP.WRITE, ino, 0n, offset, 1, writeFlags, 0n, O_WRONLY | flags, 0, Buffer.from('x')),
    appendElsewhere: async (text: string) => {
      await s.loseLock();
      s.appendDirectly(text);
      device.notifications.length = 0;
    },
    deliver: (rc = 0) => { for (const done of pending.splice(0)) done(rc); },
    /** The STOREs since the last call, as `offset:byte`. */
    stores: () => device.notifications.splice(0).filter((n) => n.code === NOTIFY.STORE)
      .map(({ message }) => `${message.readBigUInt64LE(24)}:${message.toString('latin1', 40)}`),
    /** Replaces the next call of `vfs.read`. */
    nextRead: (fn: (plain: () => unknown) => unknown) => {
      const plain = vfs.read.bind(vfs);
      Object.assign(vfs, { read: (...args: Parameters<typeof plain>) => {
        Object.assign(vfs, { read: plain });
        return fn(() => plain(...args));
      } });
    },
  };
}

type Served = Awaited<ReturnType<typeof served>>;

/** The kernel has size 0, and the file has 10 bytes. */
async function grown(): Promise<Served> {
  const f = await served();
  await f.appendElsewhere('012345678z');
  return f;
}

const RAISERS = {
  GETATTR: (f: Served) => f.stat(B),
  STATX: (f: Served) => f.ask(B, OP.STATX, f.ino, 0, 0, 0n, 0, 0),
  LOOKUP: (f: Served) => f.ask(B, OP.LOOKUP, ROOT, 'f'),
  'SETATTR of the size': (f: Served) => f.truncate(B, 50n),
  'SETATTR of the mode': (f: Served) => f.setattr(B, SET_MODE),
  FALLOCATE: (f: Served) => f.ask(B, OP.FALLOCATE, f.ino, 0n, 0n, 50n, 0, 0),
};

for (const [what, raise] of Object.entries(RAISERS)) {
  t.test(`${what} stores the last byte first, and once`, async (t) => {
    const f = await grown();
    const reply = raise(f);
    t.equal(await reply(10_000), 'waits', 'however long the STORE takes');
    t.strictSame(f.stores(), ['9:z']);
    f.deliver();
    t.equal(await reply(), 0);
    t.equal(await raise(f)(), 0);
    t.strictSame(f.stores(), []);
  });
}

t.test('an append stores its own last byte', async (t) => {
  const f = await grown();
  const [write, stat] = [f.write(A, 0n, O_APPEND), f.stat(B)];
  t.strictSame([await write(), await stat(), f.stores()], ['waits', 'waits', ['10:x']]);
  f.deliver();
  t.strictSame([await write(), await stat(), f.stores()], [0, 0, []]);
});

t.test('replies, changes and O_RDWR opens wait for a STORE', async (t) => {
  for (const second of [(f: Served) => f.stat(C), (f: Served) => f.write(C, 9n),
    (f: Served) => f.truncate(C, 0n), (f: Served) => f.open(C, O_RDWR)]) {
    const f = await grown();
    const [first, reply] = [f.stat(B), second(f)];
    t.equal(await reply(1000), 'waits');
    f.deliver();
    t.strictSame([await first(), await reply(), f.stores()], [0, 0, ['9:z']]);
  }
});

t.test('READs, writeback and read-only opens do not wait for a STORE', async (t) => {
  const f = await grown();
  await f.stat(B)();
  t.strictSame([await f.read(C)(), await f.write(0, 5n, 0, WRITE_CACHE)(), await f.open(C, 0)()],
    [0, 0, 0]);
});

t.test('a stream of appends cannot starve a reply', async (t) => {
  const f = await grown();
  const stat = f.send(B, OP.GETATTR, f.ino, 0, 0, 0n);
  await f.write(A, 10n)();
  f.deliver();
  t.strictSame([(await stat(0))?.body.readBigUInt64LE(24), f.stores()], [10n, ['9:z']]);
});

t.test('a parked READ of the page runs, because the STORE waits for its page', async (t) => {
  const f = await grown();
  f.nextRead(() => { throw new Wait(new Promise(() => undefined)); });
  const read = f.read(A);
  t.equal(await read(), 'waits');
  await f.stat(B)();
  t.strictSame([await read(), f.stores()], [0, ['9:z']]);
});

t.test('a local write(2) may not have raised the size yet', async (t) => {
  const f = await served();
  await f.write(A, 0n)();
  t.strictSame([await f.stat(A)(), await f.stat(B)(), f.stores()], [0, 0, []], 'its thread is back');
  await f.write(A, 1n)();
  t.strictSame([await f.stat(B)(), f.stores()], ['waits', ['1:x']], 'another thread asks');

  const g = await served();
  await g.write(0, 0n)();
  t.equal(await g.stat(0)(), 'waits', 'threads of another PID namespace are not the same thread');

  const h = await served();
  await h.write(A, 0n)();
  h.ask(0, OP.RELEASE, h.ino, 0n, O_WRONLY, 0, 0n);
  t.strictSame([await h.stat(B)(), h.stores()], [0, []], 'the file was closed');
});

t.test('if that byte can be mapped, the kernel is made to ignore the reply instead', async (t) => {
  const f = await served();
  f.open(A, O_RDWR);
  await f.write(A, 0n)();
  f.stores();
  t.equal(await f.stat(B)(), 0);
  t.strictSame(f.device.notifications.map((n) => [n.code, n.message.readBigInt64LE(24)]),
    [[NOTIFY.INVAL_INODE, -1n]]);
});

t.test('no STORE is sent where it is needless or harmful', async (t) => {
  const cases: Record<string, (f: Served) => Promise<unknown>> = {
    'the size is unchanged': (f) => f.loseLock(),
    'this mount set the size': (f) => f.truncate(A, 40n)(),
    'the kernel needs the new mode': async (f) => {
      await f.appendElsewhere('abc');
      f.chmodDirectly(0o600);
    },
    'READs may be waiting for a smaller size': async (f) => {
      await f.write(A, 500n, O_APPEND)();
      await f.appendElsewhere('abc');
    },
    'a mapping may have changed the byte': async (f) => {
      f.open(A, O_RDWR);
      await f.appendElsewhere('abc');
      f.chmodDirectly(0o600);
      await f.stat(A)();
    },
    'the byte is offline': async (f) => {
      await f.appendElsewhere('abc');
      f.nextRead(() => { throw new Wait(new Promise(() => undefined), { unlock: true }); });
    },
    'the byte is unreadable': async (f) => {
      await f.appendElsewhere('abc');
      f.nextRead(() => Promise.reject(errnoError('EIO')));
    },
  };
  for (const [what, prepare] of Object.entries(cases)) {
    const f = await served();
    await prepare(f);
    t.strictSame([await f.stat(B)(), f.stores()], [0, []], what);
  }
  const f = await grown();
  t.strictSame([await f.stat(B, ROOT)(), f.stores()], [0, []], 'a directory');
});

t.test('a STORE that the kernel had no inode for is repeated by the next request', async (t) => {
  const f = await grown();
  const first = f.stat(B);
  await first();
  f.deliver(-2);
  t.equal(await first(), 0);
  t.strictSame([await f.stat(B)(), f.stores()], ['waits', ['9:z', '9:z']]);
});

t.test('without a truncate, no time limit applies to the STORE of a mapped file', async (t) => {
  const f = await grown();
  f.open(A, O_RDWR);
  const stat = f.stat(B);
  t.equal(await stat(10_000), 'waits');
  const truncate = f.truncate(C, 20n);
  t.strictSame([await stat(300), await truncate()], [0, 0]);
});

t.test('no STORE is sent until a local truncate has returned', async (t) => {
  const proofs: Record<string, (f: Served) => Promise<unknown>> = {
    'its thread closes a file': (f) => f.ask(A, OP.FLUSH, f.ino, 0n, 0, 0, 0n)(),
    'its thread calls stat(2)': (f) => f.stat(A)(),
    'any thread writes': (f) => f.write(C, 0n)(),
    'its thread stays silent': (f) => f.clock.advance(2000),
  };
  for (const [what, prove] of Object.entries(proofs)) {
    const f = await served();
    await f.truncate(A, 1n)();
    await f.appendElsewhere('b');
    t.strictSame([await f.stat(B)(), f.stores()], [0, []], 'it may be waiting for a READ');
    await prove(f);
    f.deliver();
    await f.clock.advance(0);
    await f.appendElsewhere('c');
    t.strictSame([await f.stat(B)(), f.stores()], ['waits', ['2:c']], what);
  }
});

t.test('a truncate overtakes a STORE that may wait for it, whose page is dropped', async (t) => {
  const f = await grown();
  f.open(A, O_RDWR);
  const [stat, truncate] = [f.stat(B), f.truncate(C, 20n)];
  await f.read(A)();
  t.strictSame([await stat(300), await truncate(), f.stores()], [0, 0, ['9:z']]);
  let drained = false;
  void f.loseLock().then(() => { drained = true; });
  await stat(1000);
  t.notOk(drained, 'the lock outlasts the STORE');
  f.deliver();
  await stat();
  t.ok(drained);
});

t.test('a drain drops the page that the STORE of an admitted truncate leaves', async (t) => {
  const f = await served();
  await f.appendElsewhere('z');
  const drained = f.loseLock();
  const truncate = f.truncate(B, 50n);
  t.strictSame([await truncate(), f.stores()], ['waits', ['0:z']]);
  f.deliver();
  await drained;
  t.equal(await truncate(), 0);
  t.strictSame(f.device.notifications.map((n) => [n.code, n.message.readBigInt64LE(32)]),
    [[NOTIFY.INVAL_INODE, BigInt(PAGE)]]);
});
