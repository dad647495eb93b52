/**
 * READs and changes at EOF, against a fake kernel whose cached size the test controls. It forces
 * orders of events that a real kernel (`coherence/ends`) produces only by chance.
 */
import t from 'tap';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { NOTIFY, OP, O_APPEND, O_RDWR } from '../../host/fuse/protocol.js';
import { ERRNO } from '../../host/observe/errors.js';
import type { body } from './simdevice.js';
import { O_WRONLY, simSession } from './simsession.js';

const PAGE = 4096;
const [TID, OTHER_TID] = [4242, 4343];

/** A served file of 100 bytes. `kernel.size` null: the caller cannot be looked at. */
async function served(extra = {}) {
  const kernel = { size: 100n as bigint | null, looks: 0, refreshes: 0 };
  const refresh = () => new Promise(() => { kernel.refreshes++; });
  const look = () => {
    kernel.looks++;
    return Promise.resolve(kernel.size === null ? null : { size: kernel.size, refresh });
  };
  const { device, vfs, ino, send, lastUnique, loseLock, appendDirectly, truncateDirectly } =
    await simSession({ probe: look }, false, extra);
  /** @returns a function that advances time and gives the reply's length, its error or 'waits' */
  const askAs = (tid: number, opcode: number, ...parts: Parameters<typeof body>) => {
    const answer = send(tid, opcode, ino, ...parts);
    return async (afterMs = 0) => {
      const reply = await answer(afterMs);
      return reply === undefined ? 'waits' : reply.error || reply.body.length;
    };
  };
  const ask = askAs.bind(null, TID);
  const write = (offset: bigint, len: number, flags = 0) =>
    ask(OP.WRITE, 0n, offset, len, 0, 0n, O_WRONLY | flags, 0, Buffer.alloc(len, 'x'));
  write(0n, 100);
  device.notifications.length = 0;
  return {
    device, kernel, vfs, write, loseLock, appendDirectly, truncateDirectly,
    stat: (tid = TID) => askAs(tid, OP.GETATTR, 0, 0, 0n),
    openRdwr: () => ask(OP.OPEN, O_RDWR, 0),
    read: (tid = TID) => askAs(tid, OP.READ, 0n, 0n, PAGE, 0, 0n, 0, 0),
    cut: (size: bigint) => ask(OP.SETATTR, SET_SIZE, 0, 0n, size, new Uint8Array(64)),
    signal: () => ask(OP.INTERRUPT, BigInt(lastUnique())),
    notified: () => device.notifications.splice(0).map((n) => n.code),
  };
}

t.test('the size in the kernel is not probed when it is known', async (t) => {
  const f = await served();
  t.equal(await f.read()(), 100);
  f.cut(0n);
  await f.write(0n, 10)();
  t.equal(await f.read()(), 10, 'a write implies that the earlier truncate is complete');
  t.equal(f.kernel.looks, 0);
});

t.test('a READ waits until the kernel has seen a truncate', async (t) => {
  const f = await served();
  f.cut(10n);
  const read = f.read();
  f.signal();
  t.equal(await read(500), 'waits', 'in spite of a signal');
  t.equal(f.kernel.refreshes, 1, 'one process makes the kernel ask');
  f.kernel.size = 10n;
  t.equal(await read(100), 10);
  const { looks } = f.kernel;
  t.equal(await f.read()(), 10);
  t.equal(f.kernel.looks, looks, 'what was seen is kept');
});

t.test('the wait of a READ for a truncate has a time limit', async (t) => {
  for (const [size, limitMs, want] of [[100n, 2100, -ERRNO.EIO], [null, 1, 10]] as const) {
    const f = await served({ log: (line: string) => t.match(line, /size from before a truncate/) });
    f.kernel.size = size;
    f.cut(10n);
    t.equal(await f.read()(limitMs), want, `a size that stays ${size}`);
  }
});

t.test('a file is truncated during a device read', async (t) => {
  const f = await served();
  const now = f.vfs.read.bind(f.vfs);
  const later = (...args: Parameters<typeof now>) => Promise.resolve().then(() => now(...args));
  Object.assign(f.vfs, { read: later });
  const read = f.read();
  f.cut(10n);
  t.equal(await read(100), 'waits');
  f.kernel.size = 10n;
  t.equal(await read(100), 10);
});

t.test('a READ waits after an append that the kernel placed past EOF', async (t) => {
  const writer = { isBusy: true, cpuMs: 0 };
  const f = await served({ threadStateOf: () => ({ ...writer }) });
  f.write(500n, 10, O_APPEND);
  const read = f.read(OTHER_TID);
  t.equal(await read(200), 'waits', 'although the writer has not raised the size yet');
  f.kernel.size = 510n;
  writer.isBusy = false;
  t.equal(await read(100), 'waits');
  f.kernel.size = 110n;
  t.equal(await read(100), 110);
});

t.test('a file does not grow until a caller has applied its lower size', async (t) => {
  const caller = { isBusy: true, cpuMs: 0 };
  const f = await served({ threadStateOf: () => ({ ...caller }) });
  await f.loseLock();
  f.truncateDirectly(10);
  t.equal(await f.stat(OTHER_TID)(), 104);
  const write = f.write(100n, 10, O_APPEND);
  t.equal(await write(200), 'waits', 'the caller would zero the appended bytes');
  caller.isBusy = false;
  t.equal(await write(5), 8);
});

t.test('a steady appender cannot keep the kernel from lowering its size', async (t) => {
  const writer = { isBusy: true, cpuMs: 0 };
  const f = await served({
    threadStateOf: (tid: number) => (tid === TID ? { ...writer } : { isBusy: false, cpuMs: 0 }),
  });
  await f.loseLock();
  f.truncateDirectly(10);
  await f.write(100n, 10, O_APPEND)();
  f.kernel.size = 110n;
  const [read, stat] = [f.read(OTHER_TID), f.stat(OTHER_TID)];
  t.equal(await stat(50), 'waits', 'the writer would raise the size again');

  const next = f.write(110n, 10, O_APPEND);
  t.strictSame([await stat(50), await next()], [104, 'waits']);
  f.kernel.size = 20n;
  t.strictSame([await read(100), await next()], [20, 8]);
});

t.test('without a reader, a busy appender delays a stat only briefly', async (t) => {
  const f = await served({ threadStateOf: (tid: number) => ({ isBusy: tid === TID, cpuMs: 0 }) });
  await f.loseLock();
  f.truncateDirectly(10);
  await f.write(100n, 10, O_APPEND)();
  t.equal(await f.stat(OTHER_TID)(20), 104);
});

t.test('a zero-padded page is invalidated before the file grows over it', async (t) => {
  const f = await served();
  f.read();
  await f.write(50n, 10, O_APPEND)();
  t.strictSame(f.notified(), [NOTIFY.INVAL_INODE, NOTIFY.STORE]);
  await f.write(110n, 10, O_APPEND)();
  t.strictSame(f.notified(), [], 'once');
});

t.test('a size is raised before a change only if it is too small', async (t) => {
  for (const [size, want] of [[100n, []], [null, []], [50n, [NOTIFY.STORE]]] as const) {
    const f = await served();
    // The kernel has been sent 50 and 100, and may have ignored either.
    f.openRdwr();
    await f.cut(50n)();
    await f.loseLock();
    f.appendDirectly('y'.repeat(50));
    f.read();
    f.notified();
    f.kernel.size = size;
    f.device.onNotify = () => new Promise(() => undefined);
    t.equal(await f.cut(200n)(300), 104, 'answered also when the page stays locked');
    t.strictSame(f.notified(), want, `the kernel has ${size}`);
    f.cut(300n);
    t.equal(f.kernel.looks, 1, 'one look for each time that others had the lock');
  }
});
