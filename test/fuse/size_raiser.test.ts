/**
 * Raises the size of a fake kernel. The test decides when a STORE takes effect and returns.
 */
import t from 'tap';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { OP } from '../../host/fuse/protocol.js';
import { Wait } from '../../host/mount/op.js';
import { ERRNO } from '../../host/observe/errors.js';
import { simSession } from './simsession.js';

const [READER, TRUNCATER] = [4242, 4343];

/** An open, empty file whose lock has gone to a mount that has appended 100 bytes. */
async function extended() {
  const kernel = { size: 0n, isVisible: true, isStuck: false };
  const thread = { isBusy: false, isBlocked: false, cpuMs: 0 };
  const refresh = async () => null;
  const probe = async () => {
    if (kernel.isStuck) await new Promise(() => undefined);
    return kernel.isVisible ? { size: kernel.size, refresh } : null;
  };
  const s = await simSession({ probe }, false, { threadStateOf: () => ({ ...thread }) });
  const stores: { size: bigint; end(): void }[] = [];
  Object.assign(s.device, {
    notifyUnreadable: (message: Uint8Array) => new Promise((resolve) => {
      const size = Buffer.from(message).readBigUInt64LE(24) + 1n;
      stores.push({ size, end: () => { resolve(-ERRNO.EFAULT); } });
    }),
  });
  const extend = async () => {
    await s.loseLock();
    s.appendDirectly('x'.repeat(100));
  };
  await extend();
  const attr = s.attrDirectly();

  /** @returns a function that advances time, and tells whether the push has its response */
  const push = (size: number, mode = attr.mode) => {
    let isDone = false;
    void s.session.raiseSize({ ...attr, size, mode }).then(() => { isDone = true; });
    return async (afterMs: number) => s.clock.advance(afterMs).then(() => isDone);
  };
  const read = () => s.send(READER, OP.READ, s.ino, 0n, 0n, 4096, 0, 0n, 0, 0);
  const parkRead = () => {
    Object.assign(s.vfs, { getattr: () => { throw new Wait(new Promise(() => undefined)); } });
    read();
  };
  return { ...s, kernel, thread, stores, extend, push, read, parkRead };
}

t.test('a push gets its response when the STORE has returned', async (t) => {
  const f = await extended();
  const isDone = f.push(100);
  t.equal(await isDone(200), false);
  f.stores[0]?.end();
  t.equal(await isDone(0), true);
  t.equal((await f.read()(0))?.body.length, 100);
  t.strictSame(f.stores.map(({ size }) => size), [100n], 'the READ needs no further STORE');
});

t.test('a READ that waits for the lock of the sender does not block its pushes', async (t) => {
  const f = await extended();
  f.parkRead();
  const isDone = f.push(100);
  t.equal(await isDone(200), false, 'while the kernel has the old size');
  f.kernel.size = 100n;
  t.equal(await isDone(2), true);
  t.equal(await f.push(200)(0), true);
  t.equal(f.stores.length, 1, 'only one thread waits for the page');
});

t.test('a push has a time limit', async (t) => {
  t.equal(await (await extended()).push(100)(1001), true, 'a STORE that never returns');

  const f = await extended();
  f.kernel.isVisible = false;
  f.parkRead();
  t.equal(await f.push(100)(25), true, 'a reader without a descriptor');

  const stuck = await extended();
  stuck.kernel.isStuck = true;
  stuck.parkRead();
  t.equal(await stuck.push(100)(1001), true, 'a probe that never returns');
});

t.test('a READ and an OPEN wait for a size that nobody has pushed', async (t) => {
  const f = await extended();
  const read = f.read();
  t.equal(await read(200), undefined);
  f.kernel.size = 100n;
  t.equal((await read(2))?.body.length, 100, 'although the STORE waits for its page');
  f.stores[0]?.end();

  await f.extend();
  const open = f.send(READER, OP.OPEN, f.ino, 0, 0);
  t.equal(await open(200), undefined);
  f.stores[1]?.end();
  t.equal((await open(0))?.error, 0);
  t.strictSame(f.stores.map(({ size }) => size), [100n, 200n]);
});

t.test('an overwrite does not cancel the size that a READ waits for', async (t) => {
  const f = await extended();
  f.read();
  f.send(TRUNCATER, OP.WRITE, f.ino, 0n, 0n, 1, 0, 0n, 1, 0, Buffer.from('y'));
  await f.clock.advance(10);
  t.strictSame(f.stores.map(({ size }) => size), [100n]);
});

t.test('nor does one while the STORE waits for a thread', async (t) => {
  const f = await extended();
  for (let size = 1; size <= 8; size++) await f.push(size)(0);
  const read = f.read();
  await read(10);
  f.send(TRUNCATER, OP.WRITE, f.ino, 0n, 0n, 1, 0, 0n, 1, 0, Buffer.from('y'));
  await read(10);
  t.ok(f.stores.length < 8, 'some wait');

  for (const store of f.stores) store.end();
  await read(10);
  t.equal(f.stores.at(-1)?.size, 100n);
});

t.test('no push makes the kernel ignore new permissions', async (t) => {
  const f = await extended();
  t.equal(await f.push(100, 0o100600)(0), true);
  t.strictSame(f.stores, []);

  f.chmodDirectly(0o600);
  f.thread.isBusy = true;
  await f.send(TRUNCATER, OP.GETATTR, f.ino, 0, 0, 0n)(0);
  await f.extend();
  await f.push(200, 0o100600)(100);
  t.strictSame(f.stores, [], 'until the caller of their reply has run');
  f.thread.isBusy = false;
  await f.clock.advance(2);
  t.equal(f.stores.length, 1);
});

t.test('a STORE waits for a truncate to return, but its sender does not', async (t) => {
  const f = await extended();
  await f.send(TRUNCATER, OP.SETATTR, f.ino, SET_SIZE, 0, 0n, 0n, new Uint8Array(64))(10);
  Object.assign(f.thread, { isBusy: true, isBlocked: true });
  await f.extend();
  t.equal(await f.push(100)(100), true);
  t.equal(f.stores.length, 0);

  Object.assign(f.thread, { isBusy: false, isBlocked: false });
  await f.clock.advance(2);
  t.strictSame(f.stores.map(({ size }) => size), [100n]);
});
