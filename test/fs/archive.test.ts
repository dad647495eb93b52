/**
 * Release and stage: random operations against a model that knows which blocks are offline, with
 * random waits, short allocations and commits in between.
 */
import t from 'tap';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { DATA_EXTENT_TYPE, FS_ZONE, SEF_OFFLINE } from '../../host/core/constants.js';
import { Archive, BLOCK } from '../lib/archive.js';
import { File } from '../lib/fakefile.js';
import { parseKey, seeded } from '../lib/fakeitems.js';
import type { FakeOptions } from '../lib/fakemount.js';
import { nameOf, newEntry, newOpen } from '../lib/fakemount.js';

const BLOCKS_MAX = 40;
const KEEP_SIZE = 1;

async function another({ m }: File, name: string): Promise<File> {
  const out = newEntry();
  await m.run((op) => {
    m.fs.create(op, m.caller, 1, nameOf(name), 0o100666, 0, 0, out, newOpen());
  });
  return new File(m, out.ino);
}

/** A file as it should be: `data` is what the archive and the file hold together. */
interface Model {
  f: File;
  a: Archive;
  data: Buffer;
  offline: Set<number>;
}

function fill(b: Uint8Array, rnd: () => number): void {
  const start = Math.floor(rnd() * 255);
  for (let i = 0; i < b.length; i++) b[i] = 1 + (start + i * 7 + (i >> 9)) % 255;
}

function grow(m: Model, to: number): void {
  if (to <= m.data.length) return;
  m.data = Buffer.concat([m.data, Buffer.alloc(to - m.data.length)]);
}

function must(got: number | string, want: number | string, what: string): void {
  if (got !== want) throw new Error(`${what}: ${got}, not ${want}`);
}

/** Stages what is offline of blocks `first .. last`, in pieces. */
async function recall(m: Model, first: number, last: number, rnd: () => number): Promise<void> {
  for (let b = first; b <= last;) {
    const len = 1 + Math.floor(rnd() * 9);
    const piece = m.data.subarray(b * BLOCK, Math.min(last + 1, b + len) * BLOCK);
    const staged = piece.length === 0 ? 0 : await m.a.stage(b * BLOCK, piece);
    must(staged, piece.length, `stage ${b} ${len}`);
    for (let i = 0; i < len && b <= last; i++, b++) m.offline.delete(b);
  }
}

/** An operation that waits if and only if one of the blocks is offline. */
async function waiting<T>(m: Model, first: number, last: number, rnd: () => number,
  run: () => Promise<T>): Promise<T> {
  const away = [...m.offline].filter((b) => b >= first && b <= last);
  if (away.length === 0) return run();
  const ended = { yet: false };
  const result = run().finally(() => { ended.yet = true; });
  for (let i = 0; i < 50 && m.f.m.fs.waiters.of(m.f.ino).length === 0; i++) {
    await m.f.m.clock.advance(0);
    await new Promise((resolve) => { setImmediate(resolve); });
  }
  const [waiter] = m.f.m.fs.waiters.of(m.f.ino);
  if (ended.yet || waiter?.block !== Math.min(...away)) {
    throw new Error(`waits for ${waiter?.block}, offline is ${away.join(' ')}`);
  }
  await recall(m, Math.min(...away), Math.max(...away), rnd);
  return result;
}

async function step(m: Model, other: Model, rnd: () => number): Promise<string> {
  const { f, a } = m;
  const at = Math.floor(rnd() * BLOCKS_MAX);
  const len = 1 + Math.floor(rnd() * 12);
  const end = Math.ceil(m.data.length / BLOCK);
  const what = rnd();
  if (what < 0.2) {
    const b = Buffer.alloc(1 + Math.floor(rnd() * 40_000));
    fill(b, rnd);
    const offset = at * BLOCK + (rnd() < 0.5 ? 0 : Math.floor(rnd() * BLOCK));
    await waiting(m, 0, end - 1, rnd, () => f.write(offset, b));
    grow(m, offset + b.length);
    m.data.set(b, offset);
    return `write ${offset} ${b.length}`;
  }
  if (what < 0.3) {
    const size = Math.floor(rnd() * BLOCKS_MAX * BLOCK);
    const last = size === 0 || size === m.data.length ? -1 : Math.ceil(size / BLOCK) - 1;
    await waiting(m, 0, last, rnd, () => f.setattr({ valid: SET_SIZE, size }));
    m.data = m.data.subarray(0, size);
    grow(m, size);
    for (const b of m.offline) if (b * BLOCK >= size) m.offline.delete(b);
    return `truncate ${size}`;
  }
  if (what < 0.55) {
    must(await a.release(at, len), 0, `release ${at} ${len}`);
    m.offline = offlineBlocks(m);
    return `release ${at} ${len}`;
  }
  if (what < 0.7) {
    await recall(m, at, Math.min(end, at + len) - 1, rnd);
    return `stage ${at} ${len}`;
  }
  if (what < 0.78) return punch(m, at, len);
  if (what < 0.88) return move(m, other, at, len, rnd);
  const offset = at * BLOCK + Math.floor(rnd() * BLOCK);
  const size = Math.floor(rnd() * 60_000);
  const last = Math.min(Math.ceil((offset + size) / BLOCK), end) - 1;
  const got = await waiting(m, at, size === 0 ? -1 : last, rnd, () => f.read(offset, size));
  must(Buffer.compare(got, m.data.subarray(offset, offset + size)), 0, `read ${offset} ${size}`);
  return `read ${offset} ${size}`;
}

/** What is offline according to the items; the invariants hold them against the counters. */
function offlineBlocks({ f }: Model): Set<number> {
  const blocks = new Set<number>();
  for (const [k, val] of f.m.items.store) {
    const { zone, first, type, second, third } = parseKey(k);
    const offline = ((val[8] ?? 0) & SEF_OFFLINE) !== 0;
    if (zone !== FS_ZONE || type !== DATA_EXTENT_TYPE || first !== BigInt(f.ino)) continue;
    for (let i = 0; offline && i < third; i++) blocks.add(Number(second) - i);
  }
  return blocks;
}

async function punch(m: Model, at: number, len: number): Promise<string> {
  const before = offlineBlocks(m);
  const got = await m.a.punch(at, len);
  const after = offlineBlocks(m);
  for (const b of before) {
    if (after.has(b)) continue;
    if (b < at || b >= at + len) throw new Error(`punched ${b}`);
    m.data.subarray(b * BLOCK, (b + 1) * BLOCK).fill(0);
  }
  m.offline = after;
  if (got !== 0 && got !== 'EINVAL') throw new Error(`punch: ${got}`);
  return `punch ${at} ${len}: ${got}`;
}

/** Moves blocks here that are not in the way of anything, or finds that they are. */
async function move(m: Model, from: Model, at: number, len: number, rnd: () => number):
Promise<string> {
  const first = Math.floor(rnd() * 10);
  const bytes = Math.min(len * BLOCK, from.data.length - first * BLOCK);
  const got = await m.a.move(from.f, {
    fromOff: BigInt(first * BLOCK), toOff: BigInt(at * BLOCK), len: BigInt(len * BLOCK),
  });
  const expected = bytes <= 0 ? [0] : from.offline.size > 0 || m.offline.size > 0 ? ['ENODATA']
    : [0, 'EINVAL'];
  if (!(expected as unknown[]).includes(got)) throw new Error(`move: ${got}`);
  // What has moved is a hole in the source now.
  for (let i = 0; bytes > 0 && got !== 'ENODATA' && i < len; i++) {
    const part = from.data.subarray((first + i) * BLOCK, (first + i + 1) * BLOCK);
    if (part.length === 0 || part.every((b) => b === 0)) continue;
    const left = await from.f.read((first + i) * BLOCK, BLOCK);
    if (!left.every((b) => b === 0)) continue;
    grow(m, (at + i) * BLOCK + part.length);
    m.data.subarray((at + i) * BLOCK, (at + i + 1) * BLOCK).fill(0);
    m.data.set(part, (at + i) * BLOCK);
    part.fill(0);
  }
  const { size } = await m.f.attr();
  // Moved blocks can hold nothing but zeros, and make the file grow all the same.
  grow(m, Number(size));
  return `move ${first} to ${at}, ${len}: ${got}`;
}

async function whole(m: Model): Promise<Buffer> {
  const parts: Buffer[] = [];
  for (let at = 0; at < m.data.length; at += 1 << 20) parts.push(await m.f.read(at, 1 << 20));
  return Buffer.concat(parts);
}

t.test('random operations against a model', async (t) => {
  const variants: FakeOptions[] = [
    { seed: 1 },
    { seed: 2, waitChance: 0.1, shortChance: 0.5, preallocBlocks: 16 },
    { seed: 3, waitChance: 0.1, dryChance: 0.3, contigOnly: false, preallocBlocks: 8 },
  ];
  for (const o of variants) {
    const f = await File.make(o);
    const g = await another(f, 'g');
    const models = [f, g].map((file): Model =>
      ({ f: file, a: new Archive(file), data: Buffer.alloc(0), offline: new Set() }));
    const [first, second] = models;
    if (first === undefined || second === undefined) throw new Error('two files');
    const rnd = seeded((o.seed ?? 0) * 77);
    const done: string[] = [];
    for (let i = 0; i < 400; i++) {
      const [m, other] = rnd() < 0.5 ? [first, second] : [second, first];
      try {
        done.push(`${m.f.ino}: ${await step(m, other, rnd)}`);
      } catch (e) {
        throw new Error(`seed ${o.seed}, step ${i}: ${String(e)}\n${done.slice(-8).join('\n')}`);
      }
      const bad = f.bad();
      if (bad.length > 0) {
        throw new Error(`seed ${o.seed}: ${bad.join('; ')}\n${done.slice(-8).join('\n')}`);
      }
      const size = Number((await m.f.attr()).size);
      if (size !== m.data.length) throw new Error(`${done.at(-1)}: size ${size}, ${m.data.length}`);
    }
    for (const m of models) {
      await recall(m, 0, Math.ceil(m.data.length / BLOCK) - 1, rnd);
      t.ok((await whole(m)).equals(m.data), `seed ${o.seed}: contents`);
      t.equal((await m.a.blocks())[1], [...offlineBlocks(m)].length);
    }
    t.strictSame(f.m.failures, []);
  }
});

t.test('files that change while a move waits are checked again', async (t) => {
  const f = await File.make({ seed: 5 });
  const g = await another(f, 'g');
  const [a, source] = [new Archive(f), Buffer.alloc(3 * BLOCK, 5)];
  await f.write(0, Buffer.alloc(2 * BLOCK, 1));
  await g.write(0, source);
  const behind = { fromOff: 0n, toOff: BigInt(4 * BLOCK), len: BigInt(3 * BLOCK) };
  t.strictSame(await Promise.all([a.release(0, 2), a.move(g, behind)]), [0, 'ENODATA']);
  const { dataVersion } = await a.stat();
  t.strictSame(await a.blocks(), [0, 2], 'what is offline can still be staged');
  t.ok((await g.read(0, 3 * BLOCK)).equals(source), 'nothing has moved');
  t.equal(await a.stage(0, Buffer.alloc(2 * BLOCK, 1), { dataVersion }), 2 * BLOCK);
});

t.test('a release during a write causes a short write', async (t) => {
  const f = await File.make({ seed: 1, dryChance: 0.5, shortChance: 0.8, preallocBlocks: 1 });
  const a = new Archive(f);
  await f.write(0, Buffer.alloc(4 * BLOCK, 1));
  const writing = f.write(2 * BLOCK, Buffer.alloc(12 * BLOCK, 2));
  t.equal(await a.release(0, 1), 0);
  await t.rejects(writing, { message: /^short write: \d+ of 49152$/ });
  t.strictSame((await a.blocks())[1], 1);
});

t.test('a write over offline blocks past EOF wakes their waiters', async (t) => {
  const f = await File.make({ seed: 1 });
  const waited = (): number[] => f.m.fs.waiters.of(f.ino).map((w) => w.block);
  await f.write(0, Buffer.alloc(BLOCK, 1));
  await f.fallocate(KEEP_SIZE, BLOCK, BLOCK);
  t.equal(await new Archive(f).release(1, 1), 0);
  const growing = f.setattr({ valid: SET_SIZE, size: 3 * BLOCK });
  await new Promise((resolve) => { setImmediate(resolve); });
  t.strictSame(waited(), [1]);
  await f.write(BLOCK, Buffer.alloc(BLOCK, 2));
  if (t.strictSame(waited(), [])) t.equal((await growing).size, 3 * BLOCK);
});
