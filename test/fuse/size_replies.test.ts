/**
 * A reply with a larger size waits for callers that may still zero the page past the earlier EOF.
 * The test controls which callers are busy; the real kernel (`coherence/ends`) produces these
 * orders only by chance.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import { kernelSizes } from '../../host/env/fuse/kernel_size.js';
import type { EntryOut } from '../../host/fs/vfs.js';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { OP, O_APPEND, WRITE_CACHE } from '../../host/fuse/protocol.js';
import { O_WRONLY, ROOT, simSession } from './simsession.js';

const [A, B, C] = [11, 12, 13];

/** An open file, in an open directory. A is busy. */
async function served() {
  const busy = new Set([A]);
  const { device, vfs, ino, send, loseLock } = await simSession({
    probe: () => Promise.resolve(null), isBusy: (tid) => Promise.resolve(busy.has(tid)),
  });
  send(B, OP.OPENDIR, ROOT, 0, 0);
  let grownBytes = 0;
  for (const name of ['getattr', 'lookup'] as const) {
    const plain = vfs[name].bind(vfs) as (...args: unknown[]) => void;
    Object.assign(vfs, { [name]: (...args: unknown[]) => {
      plain(...args);
      const { attr } = args.at(-1) as EntryOut;
      attr.size = Math.max(Number(attr.size), grownBytes);
    } });
  }
  /** @returns what tells so much later that the request waits, or its error */
  const ask = (...request: Parameters<typeof send>) => {
    const answer = send(...request);
    return async (afterMs = 0) => (await answer(afterMs))?.error ?? 'waits';
  };
  return {
    busy, ino, ask,
    cut: (tid: number, size: bigint) =>
      ask(tid, OP.SETATTR, ino, SET_SIZE, 0, 0n, size, new Uint8Array(64)),
    beginDrain: () => {
      device.onNotify = () => new Promise(() => undefined);
      void loseLock();
    },
    stat: (tid: number, nodeid = ino) => ask(tid, OP.GETATTR, nodeid, 0, 0, 0n),
    write: (tid: number, offset: bigint, flags = 0, writeFlags = 0) =>
      ask(tid, OP.WRITE, ino, 0n, offset, 1, writeFlags, 0n, O_WRONLY | flags, 0, Buffer.from('x')),
    growElsewhere: async () => {
      await loseLock();
      grownBytes += 10;
    },
  };
}

type Served = Awaited<ReturnType<typeof served>>;

/** A has been answered 10 bytes, and the file has 20. */
async function behind(): Promise<Served> {
  const f = await served();
  await f.growElsewhere();
  f.stat(A);
  await f.growElsewhere();
  return f;
}

const RAISERS = {
  GETATTR: (f: Served) => f.stat(B),
  STATX: (f: Served) => f.ask(B, OP.STATX, f.ino, 0, 0, 0n, 0, 0),
  LOOKUP: (f: Served) => f.ask(B, OP.LOOKUP, ROOT, 'f'),
  SETATTR: (f: Served) => f.cut(B, 50n),
  FALLOCATE: (f: Served) => f.ask(B, OP.FALLOCATE, f.ino, 0n, 0n, 50n, 0, 0),
  'WRITE behind the end': (f: Served) => f.write(B, 50n),
  'WRITE that appends': (f: Served) => f.write(B, 0n, O_APPEND),
};

for (const [what, raise] of Object.entries(RAISERS)) {
  t.test(`${what} waits until the caller with a smaller size sleeps`, async (t) => {
    const f = await behind();
    const answer = raise(f);
    t.equal(await answer(5), 'waits');
    f.busy.clear();
    t.equal(await answer(1), 0);
  });
}

t.test('or until it asks again', async (t) => {
  for (const again of [(f: Served) => f.stat(A),
    (f: Served) => f.ask(A, OP.READ, f.ino, 0n, 0n, 4096, 0, 0n, 0, 0)]) {
    const f = await behind();
    const answer = f.stat(B);
    t.equal(await again(f)(), 0, 'nobody waits for its own answer');
    t.equal(await answer(1), 0);
  }
});

t.test('also if it is answered the same size', async (t) => {
  const f = await served();
  await f.growElsewhere();
  f.stat(A);
  const answer = f.write(B, 10n);
  t.equal(await answer(), 'waits');
  f.stat(A);
  t.equal(await answer(1), 0);
});

t.test('after a misplaced append the true size is new to the kernel', async (t) => {
  const f = await served();
  await f.write(B, 5n, O_APPEND)();
  f.stat(A);
  await f.growElsewhere();
  t.equal(await f.stat(B)(), 'waits');
});

t.test('no answer waits while READs may be waiting for it', async (t) => {
  const f = await served();
  await f.write(B, 500n, O_APPEND)();
  f.stat(A);
  await f.growElsewhere();
  t.equal(await f.stat(B)(), 0, 'the kernel has 501 bytes, the file 10');
});

t.test('one that stays busy is waited for briefly, and once', async (t) => {
  const f = await behind();
  t.equal(await f.stat(B)(25), 0);
  await f.growElsewhere();
  t.equal(await f.stat(C)(), 0);
});

t.test('a size change that a drain needs does not wait', async (t) => {
  const f = await behind();
  f.stat(C, ROOT);
  f.beginDrain();
  t.equal(await f.cut(B, 50n)(), 0);
});

t.test('of many callers the first is forgotten', async (t) => {
  for (const [others, want] of [[63, 'waits'], [64, 0]] as const) {
    const f = await served();
    await f.growElsewhere();
    f.stat(A);
    for (let nr = 0; nr < others; nr++) f.stat(100 + nr);
    await f.growElsewhere();
    t.equal(await f.stat(B)(), want, `after ${others} others`);
  }
});

t.test('a WRITE goes on although there are ever new callers', async (t) => {
  const f = await behind();
  const answer = f.write(B, 0n, O_APPEND);
  for (let tid = 100; tid < 170; tid++) {
    f.busy.add(tid);
    f.stat(tid);
    await answer(1);
  }
  t.equal(await answer(), 0);
});

t.test('what cannot show a cleared page does not wait', async (t) => {
  let f = await served();
  await f.growElsewhere();
  f.stat(A);
  t.equal(await f.stat(B)(), 0, 'the same size');
  t.equal(await f.write(B, 5n)(), 0, 'a write within it');
  t.equal(await f.write(B, 50n, 0, WRITE_CACHE)(), 0, 'write-back');

  f = await served();
  for (const offset of [0n, 1n]) {
    f.stat(A);
    t.equal(await f.write(B, offset)(), 0, 'a file that grows on this mount');
  }
  f.cut(A, 40n);
  t.equal(await f.write(B, 40n)(), 0, 'also by a size change');

  f = await served();
  await f.growElsewhere();
  await f.write(B, 50n)();
  f.stat(B);
  await f.write(B, 60n)();
  f.stat(A);
  t.equal(await f.write(B, 90n)(), 0, 'also after it has grown elsewhere');

  f = await served();
  await f.growElsewhere();
  f.stat(A, ROOT);
  await f.growElsewhere();
  t.equal(await f.stat(B, ROOT)(), 0, 'a directory');

  f = await behind();
  f.ask(0, OP.RELEASE, f.ino, 0n, O_WRONLY, 0, 0n);
  t.equal(await f.stat(B)(), 0, 'a file that is closed');
});

t.test('procfs tells who is busy', async (t) => {
  const kernel = kernelSizes('0:0');
  const children = [spawn('sleep', ['60']), spawn('sh', ['-c', 'while :; do :; done'])];
  const ended = Promise.all(children.map((child) => once(child, 'exit')));
  t.teardown(() => { for (const child of children) child.kill(); });
  const [sleeper = 0, spinner = 0] = children.map((child) => child.pid);
  for (let nr = 0; nr < 1000 && await kernel.isBusy(sleeper); nr++) await sleep(10);
  t.notOk(await kernel.isBusy(sleeper), 'not one that sleeps');
  t.ok(await kernel.isBusy(spinner), 'one that computes');
  for (const child of children) child.kill();
  await ended;
  t.notOk(await kernel.isBusy(spinner), 'not one that is gone');
  t.notOk(await kernel.isBusy(0), 'nor one in a namespace that cannot be seen');
});
