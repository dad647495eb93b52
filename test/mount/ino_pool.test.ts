/** The pools of inode numbers against the vectors, and how they are refilled. */
import t from 'tap';
import { INO_REQUEST_NR, InoPool, InoPools, SpreadInoPool } from '../../host/mount/ino_pool.js';
import { Wait } from '../../host/mount/op.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { vectors } from '../lib/shared.js';

interface Vector { range_first: number; range_nr: number; per_lock: number; events: number[];
  last: number; allocated: number }

void t.test('vectors: ino_alloc', (t) => {
  const all = vectors('fs-vectors.json') as { ino_alloc: Vector[] };
  for (const v of all.ino_alloc) {
    const pool = new InoPool();
    pool.fill({ first: v.range_first, nr: v.range_nr });
    const events: number[] = [];
    let last = -1;
    let allocated = 0;
    for (; !pool.empty; allocated++) {
      const ino = pool.take(v.per_lock);
      if (ino !== last + 1 || last < 0) events.push(ino);
      last = ino;
    }
    t.strictSame(events, v.events);
    t.equal(last, v.last);
    t.equal(allocated, v.allocated);
  }
  t.end();
});

void t.test('directories use the groups of a range in turn, and all numbers', (t) => {
  const pool = new SpreadInoPool(() => false);
  pool.fill({ first: 1000, nr: 2000 });
  const got: number[] = [];
  while (!pool.empty) got.push(pool.take());
  t.strictSame(got.slice(0, 5), [1000, 1024, 2048, 1001, 1025], 'from the first group to the last');
  t.equal(new Set(got).size, 2000, 'each once');
  t.strictSame([Math.min(...got), Math.max(...got)], [1000, 2999], 'none beyond the range');
  t.end();
});

void t.test('directories avoid contended lock groups while they can', (t) => {
  const pool = new SpreadInoPool((ino) => ino < 2048);
  pool.fill({ first: 1024, nr: 1026 });
  const got: number[] = [];
  while (!pool.empty) got.push(pool.take());
  t.strictSame(got.slice(0, 4), [2048, 2049, 1024, 1025]);
  t.equal(got.length, 1026);
  t.end();
});

void t.test('more inode numbers than requested', async (t) => {
  const pools = new InoPools(() => Promise.resolve({ first: 1024, nr: 2 ** 50 }), () => 1024);
  const got = new Set<number>();
  for (let i = 0; i < INO_REQUEST_NR; i++) got.add(await take(pools, true));
  t.ok(Math.max(...got) < 1024 + INO_REQUEST_NR, 'are left alone');
});

async function take(pools: InoPools, isDir: boolean): Promise<number> {
  for (;;) {
    try {
      return pools.take(isDir);
    } catch (e) {
      if (!(e instanceof Wait)) throw e;
      await e.ready;
    }
  }
}

void t.test('directories have a separate pool, unless fewer inodes share a lock', async (t) => {
  let next = 1024;
  let requests = 0;
  let perLock = 1024;
  const pools = new InoPools((nr) => {
    requests += 1;
    next += nr;
    return Promise.resolve({ first: next - nr, nr });
  }, () => perLock);
  const got = await Promise.all([take(pools, false), take(pools, false), take(pools, true)]);
  t.strictSame(got, [1024, 1025, 11264]);
  t.equal(requests, 2, 'concurrent takers share a request');
  perLock = 2;
  t.equal(await take(pools, true), 1026);
  t.equal(await take(pools, false), 2048);
});

void t.test('exhausted inode numbers, and an invalid server response', async (t) => {
  const none = new InoPools(() => Promise.resolve({ first: 0, nr: 0 }), () => 1024);
  t.equal(await take(none, false).catch((e: unknown) => asScoutfsError(e).errno), 'ENOSPC');
  const wraps = new InoPools(
    () => Promise.resolve({ first: Number.MAX_SAFE_INTEGER, nr: 10 }), () => 1024);
  t.equal(await take(wraps, false).catch((e: unknown) => asScoutfsError(e).errno), 'EINVAL');
});

void t.test('a skip discards lower numbers, also those of a pending request', async (t) => {
  let next = 1024;
  const pools = new InoPools(async (nr) => {
    const range = { first: next, nr };
    next += nr;
    await new Promise(setImmediate);
    return range;
  }, () => 1024);
  await take(pools, true);
  t.throws(() => pools.take(false), 'the pool of files waits for the server');

  next = 2 ** 30;
  await pools.discardBelow(next);
  t.equal(await take(pools, false), 2 ** 30);
  t.equal(await take(pools, true), 2 ** 30 + INO_REQUEST_NR);

  await pools.discardBelow(2 ** 30);
  t.equal(await take(pools, false), 2 ** 30 + 1, 'a repetition wastes nothing');
});
