/**
 * Late writeback and buffered WRITEs, against a fake Linux 6.1 whose notifications the test
 * completes (docs/decisions/0015).
 */
import t from 'tap';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { NOTIFY, OP, O_APPEND, O_RDWR, WRITE_CACHE } from '../../host/fuse/protocol.js';
import { MODE_READ, MODE_WRITE, Wait } from '../../host/mount/op.js';
import { simSession } from './simsession.js';

const PAGE = 4096;
const TID = 11;

/** An empty file that is open O_RDWR. */
async function served() {
  const s = await simSession({ probe: () => Promise.resolve(null) }, true);
  const { device, ino } = s;
  const ask = (opcode: number, ...parts: (number | bigint | Uint8Array)[]) => {
    const reply = s.send(TID, opcode, ino, ...parts);
    return async (afterMs = 0) => (await reply(afterMs))?.error ?? 'waits';
  };
  await ask(OP.OPEN, O_RDWR, 0)();
  const write = (offset: number, len: number, flags = 0, writeFlags = 0) => ask(OP.WRITE, 0n,
    BigInt(offset), len, writeFlags, 0n, O_RDWR | flags, 0, Buffer.alloc(len, 'x'));
  return {
    ...s, ask, write,
    writeBack: () => write(0, PAGE, 0, WRITE_CACHE),
    read: (len = PAGE) => ask(OP.READ, 0n, 0n, len, 0, 0n, 0, 0),
    /** Blocks the notifications with this code. @returns a function that completes them */
    block: (blocked: number) => {
      let unblock = (): void => undefined;
      const done = new Promise<number>((go) => { unblock = () => { go(0); }; });
      device.onNotify = (code) => (code === blocked ? done : 0);
      return unblock;
    },
    /** The invalidations of pages since the last call, as [offset, length]. */
    dropped: () => device.notifications.splice(0).filter((n) => n.code === NOTIFY.INVAL_INODE)
      .map(({ message }) => [24, 32].map((at) => Number(message.readBigInt64LE(at))))
      .filter(([offset]) => offset !== -1),
    /** Starts a drain. @returns a function that advances the clock and returns whether it ended */
    drain: (...from: Parameters<typeof s.loseLock>) => {
      let ended = false;
      void s.loseLock(...from).then(() => { ended = true; });
      return (afterMs: number) => s.clock.advance(afterMs).then(() => ended);
    },
  };
}

type Served = Awaited<ReturnType<typeof served>>;

t.test('a drain from READ does not wait for writeback that waits for the lock', async (t) => {
  const f = await served();
  Object.assign(f.vfs, { write: () => new Promise(() => undefined) });
  t.equal(await f.writeBack()(), 'waits');
  t.equal(await f.drain(MODE_READ)(0), true);
});

t.test('a page that is read during a drain to READ is dropped by the next drain', async (t) => {
  const f = await served();
  await f.write(0, 2 * PAGE)();
  await f.loseLock();
  await f.ask(OP.READ, 0n, BigInt(PAGE), PAGE, 0, 0n, 0, 0)();
  await f.writeBack()();
  const downgrade = f.session.drain.drain(0, MODE_WRITE, MODE_READ);
  await f.clock.advance(1);
  f.ask(OP.RELEASE, 0n, O_RDWR, 0, 0n);
  t.equal(await f.read()(10), 0);
  await downgrade;
  f.dropped();
  t.strictSame([await f.drain(MODE_READ)(0), f.dropped()], [true, [[0, 2 * PAGE]]]);
});

t.test('a drain pauses as long as the kernel may hold back writeback', async (t) => {
  const causes: Record<string, (f: Served) => Promise<unknown>> = {
    'earlier writeback': (f) => f.writeBack()(),
    'a truncate': (f) => f.ask(OP.SETATTR, SET_SIZE, 0, 0n, BigInt(PAGE), new Uint8Array(64))(),
  };
  for (const [what, cause] of Object.entries(causes)) {
    const f = await served();
    await f.write(0, PAGE)();
    await cause(f);
    const ended = f.drain();
    t.equal(await ended(4), false, `after ${what}`);
    await f.writeBack()();
    t.strictSame([await ended(5), await ended(1)], [false, true], 'again after each late copy');
    await f.read()();
    t.equal(await f.drain()(0), true, 'not for pages that were only read');
  }
});

t.test('a misplaced append has a time limit only for the page that it may lock', async (t) => {
  const cases = [
    { offset: 0, len: 2 * PAGE, mayLock: false }, { offset: 0, len: PAGE + 10, mayLock: false },
    { offset: 10, len: 10, mayLock: true }, { offset: 10, len: PAGE - 10, mayLock: true },
  ];
  for (const { offset, len, mayLock } of cases) {
    const f = await served();
    f.appendDirectly('a'.repeat(3 * PAGE));
    await f.read(2 * PAGE)();
    const unblock = f.block(NOTIFY.INVAL_INODE);
    const write = f.write(offset, len, O_APPEND);
    t.equal(await write(mayLock ? 250 : 10_000), mayLock ? 0 : 'waits', `${offset}+${len}`);
    unblock();
    t.equal(await write(), 0);
  }
});

t.test('its STORE follows a drop that has outlasted the limit, unless the file changes', async (t) => {
  for (const truncates of [false, true]) {
    const f = await served();
    f.appendDirectly('a'.repeat(100));
    await f.read()();
    const stores = () => f.device.notifications.filter((n) => n.code === NOTIFY.STORE).length;
    const unblock = f.block(NOTIFY.INVAL_INODE);
    t.strictSame([await f.write(10, 10, O_APPEND)(10_000), stores()], [0, 0]);
    if (truncates) await f.ask(OP.SETATTR, SET_SIZE, 0, 0n, 5n, new Uint8Array(64))();
    unblock();
    await f.clock.advance(0);
    t.equal(stores(), truncates ? 0 : 1);
  }
});

t.test('it does not wait for a last page that was never cached', async (t) => {
  const f = await served();
  f.appendDirectly('a');
  t.strictSame([await f.write(0, PAGE + 10, O_APPEND)(), f.dropped()], [0, [[0, PAGE]]]);
});

t.test('the whole pages of a WRITE that a STORE admits are dropped with the lock', async (t) => {
  const f = await served();
  await f.loseLock();
  f.appendDirectly('a'.repeat(PAGE + 100));
  const unblock = f.block(NOTIFY.STORE);
  const stat = f.ask(OP.GETATTR, 0, 0, 0n);
  await stat();
  const plain = f.vfs.write.bind(f.vfs);
  Object.assign(f.vfs, { write: () => { throw new Wait(new Promise(() => undefined)); } });
  const write = f.write(0, PAGE + 10);
  Object.assign(f.vfs, { write: plain });
  t.strictSame([await write(), await write(250)], ['waits', 0]);
  unblock();
  await stat();
  await f.ask(OP.RELEASE, 0n, O_RDWR, 0, 0n)();
  f.dropped();
  t.strictSame([await f.drain()(0), f.dropped()], [true, [[0, PAGE]]]);
});

t.test('a drain from READ with cached pages does not wait for late writeback', async (t) => {
  const f = await served();
  await f.write(0, PAGE)();
  Object.assign(f.vfs, { write: () => new Promise(() => undefined) });
  t.equal(await f.writeBack()(), 'waits');
  t.equal(await f.drain(MODE_READ)(0), true);
});

t.test('a buffered WRITE finishes while all threads for notifications wait for it', async (t) => {
  const f = await served();
  f.appendDirectly('a'.repeat(3 * PAGE));
  await f.read(3 * PAGE)();
  f.device.onNotify = (_code, message) =>
    (message.readBigInt64LE(24) === BigInt(PAGE) ? new Promise(() => undefined) : 0);
  for (let i = 0; i < 32; i++) void f.session.drain.dropPages(f.ino, PAGE, PAGE);
  t.equal(await f.write(0, PAGE + 10, O_APPEND)(1000), 0);
});

t.test('of many parked READs, only readahead fails', async (t) => {
  const f = await served();
  Object.assign(f.vfs, { read: () => { throw new Wait(new Promise(() => undefined)); } });
  const refused = async (tidOf: (i: number) => number, len: number): Promise<number> => {
    f.device.replies.length = 0;
    for (let i = 0; i < 640; i++) {
      await f.send(tidOf(i), OP.READ, f.ino, 0n, 0n, len, 0, 0n, 0, 0)(0);
    }
    return f.device.replies.length;
  };
  t.equal(await refused((i) => 100 + i, PAGE), 0, 'one page for each thread');
  t.equal(await refused(() => 0, PAGE), 0, 'threads in another PID namespace');
  t.equal(await refused(() => 0, 2 * PAGE), 640, 'several pages');
  t.equal(await refused(() => TID, PAGE), 638, 'all but the last READs of one thread');
});

t.test('late writeback of an edge page keeps its bytes outside the changed range', async (t) => {
  const f = await served();
  f.appendDirectly('a'.repeat(PAGE));
  await f.read()();
  await f.session.drain.dropPages(f.ino, 100, 200);
  await f.writeBack()();

  const reply = await f.send(TID, OP.READ, f.ino, 0n, 0n, PAGE, 0, 0n, 0, 0)(0);
  t.ok(Buffer.alloc(PAGE, 'x').fill('a', 100, 300).equals(reply?.body ?? Buffer.alloc(0)));
});
