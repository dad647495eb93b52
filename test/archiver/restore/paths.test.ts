/**
 * `restore` with many paths, and the requests that it makes.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Segment } from '../../../host/archiver/state/record.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { DIR, SYMLINK, deleted, keyOf, line } from '../catalogue/crafted.js';
import { Archive, archived, findings } from './archive.js';

const LARGE = Buffer.alloc((1 << 20) + 1, 'large');

t.test('small files take one request per container, within parallel', async (t) => {
  const a = new Archive(t);
  const segments: Segment[][] = [];
  for (let c = 0; c < 12; c++) {
    segments.push(await a.pack([a.near], ...Array.from({ length: 20 }, (_, d) => `${c} ${d}`)));
  }
  const large = await a.pack([a.near], LARGE, LARGE, LARGE);
  a.part([...Array.from({ length: 20 }, (_, d) => line(2 + d, DIR, [[1, `d${d}`]])),
    ...segments.flatMap((members, c) =>
      members.map((s, d) => archived(100 + 20 * c + d, [[2 + d, `f${c}`]], s))),
    ...large.map((s, i) => archived(50 + i, [[1, `large${i}`]], s))]);
  t.match(await a.restore('/'), { status: 0, report: { counts: { files: 243 } } });
  t.match(a.counted['near'], { containerGets: 12 + 3, mostAtOnce: 1 });
  t.match(a.files(), { 'd19/f11': '11 19', 'd0/f3': '3 0' });
  t.ok(a.files()['large2'] === LARGE.toString());
  fs.unlinkSync(join(a.dir, 'to/d7/f7'));
  await a.restore('/', { keep: true });
  t.equal(a.counted['near']?.containerGets, 1, 'a second run fetches only what is missing');
});

t.test('a list keeps its paths and hard links, and shares its reads of the catalogue', async (t) => {
  const a = new Archive(t);
  const [one, two, linked] = await a.pack([a.near], 'one', 'two', 'linked');
  a.part([line(2, DIR, [[1, 'a']], { mode: 0o40750 }), line(3, DIR, [[1, 'b']]),
    archived(4, [[2, 'same']], one), archived(5, [[3, 'same']], two),
    archived(6, [[2, 'x'], [3, 'y'], [1, 'other']], linked), archived(7, [[2, 'unwanted']], one)]);
  const result = await a.restore(['a/same', 'b/y', 'a/x', 'b', 'a/same']);
  t.strictSame([result.status, result.report.counts.hard_links], [0, 1]);
  t.strictSame(a.files(), { 'a/same': 'one', 'a/x': 'linked', 'b/same': 'two', 'b/y': 'linked' });
  t.strictSame([a.stat('a/x').ino, a.stat('a').mode], [a.stat('b/y').ino, 0o40750]);
  t.strictSame(a.counted['near']?.gets.filter((key) => key.startsWith('n/')),
    [keyOf(1), keyOf(1)], 'for the snapshot, and for the history of the named directories');

  fs.chmodSync(join(a.dir, 'to/a'), 0o700);
  const bad = await a.restore(['nothing', '../x', 'a/x'], { keep: true, overwrite: true });
  t.strictSame([bad.status, findings(bad)], [1, ['../x failed', 'nothing not_found']]);
  t.equal(a.stat('a').mode, 0o40700, 'overwrite leaves the ancestors as they are');
  t.match(await a.restore([]), { status: 0 });
});

t.test('paths that were deleted at different times', async (t) => {
  const a = new Archive(t);
  const [f, g, h, l] = await a.pack([a.near], 'f', 'g', 'h', 'l');
  a.part([line(2, DIR, [[1, 'live']]), archived(3, [[2, 'f']], f), archived(4, [[2, 'stays']], g),
    line(5, DIR, [[1, 'gone']]), archived(6, [[5, 'h']], h),
    line(7, SYMLINK, [[2, 'symlink']], { target: Buffer.from('f') }),
    archived(8, [[1, 'l1'], [1, 'l2']], l), line(9, DIR, [[1, 'changed']]),
    archived(10, [[9, 'below']], f)]);
  a.part([deleted(3), archived(8, [[1, 'l2']], l)]);
  a.part([deleted(5), deleted(6), deleted(9), deleted(10), archived(11, [[1, 'changed']], g)]);
  a.part([deleted(7), deleted(8)]);
  const result = await a.restore(
    ['live/f', 'live', 'gone', 'l2', 'l1', 'live/symlink', 'changed', 'changed/below']);
  t.strictSame(findings(result), ['changed/below exists']);
  t.strictSame(a.files(),
    { changed: 'g', 'gone/h': 'h', l1: 'l', l2: 'l', 'live/f': 'f', 'live/stays': 'g' });
  t.strictSame([a.stat('l1').nlink, a.stat('live/symlink').isSymbolicLink()], [2, true]);
  t.match(await a.restore('gone'), { status: 0, chain: { head: { number: 2 } } });
});

t.test('"try later" is repeated, and one unreadable object does not fail the others', async (t) => {
  const a = new Archive(t);
  const lines: string[] = [];
  for (let i = 0; i < 10; i++) {
    lines.push(archived(2 + i, [[1, `f${i}`]], (await a.pack([a.near], `data ${i}`))[0]));
  }
  a.part(lines);
  let steps = 0;
  a.near.chunkBytes = 2;
  a.near.onStep = ({ key, phase }) => {
    const isCounted = phase === 'begin' || key.startsWith('c/');
    if (isCounted && ++steps % 3 === 0) throw new TargetError('down', 'near', 'busy');
  };
  t.match(await a.restore('/', { targets: ['near'] }), { status: 0 });
  t.equal(a.files()['f9'], 'data 9');
  a.near.onStep = ({ op, key }) => {
    if (op === 'get' && key.startsWith('c/1.')) throw new TargetError('down', 'near', 'no tape');
  };
  t.strictSame(findings(await a.restore('/')), ['f0 failed']);

  a.near.onStep = ({ op, key }) => {
    if (op === 'get' && key.startsWith('c/')) a.near.failing = 'down';
  };
  const startMs = a.clock.monotonicMs();
  t.equal((await a.restore('/')).report.problemCount, 10);
  t.ok(a.clock.monotonicMs() - startMs <= 30_000, 'a dead target is waited for once');
});

t.test('a corrupt large segment is read again from another copy', async (t) => {
  const a = new Archive(t);
  const sparse = Buffer.concat([Buffer.alloc(4096), LARGE]);
  const [segment] = await a.pack([a.near, a.far], sparse);
  a.part([archived(2, [[1, 'f']], segment, { holes: [[0n, 4096n]] })]);
  a.near.corrupt('c/1.00.tar', segment.at);
  t.match(await a.restore('f'), { status: 0 });
  t.ok(a.files()['f'] === sparse.toString());
  a.far.corrupt('c/1.00.tar', segment.at);
  t.strictSame([findings(await a.restore('f')), a.files()], [['f failed'], {}]);
});

t.test('a cold, repacked copy is thawed, and the file appears only when it is read', async (t) => {
  const a = new Archive(t, true);
  const [dropped, data, large] = await a.pack([], 'dropped', 'data', LARGE);
  await a.copy(1n, a.far, '01', [data, large]);
  a.part([archived(2, [[1, 'dropped']], dropped), archived(3, [[1, 'f']], data),
    archived(4, [[1, 'large']], large)]);
  t.strictSame([findings(await a.restore('/')), a.files()],
    [['dropped not_archived', 'f cold', 'large cold'], {}]);
  t.match(a.err, /no longer in container 1/);
  a.far.finishThaws();
  t.match(await a.restore(['f', 'large']), { status: 0 });
  t.equal(a.files()['f'], 'data');
});

t.test('--at uses a later repack if the object of that time is corrupt', async (t) => {
  const a = new Archive(t);
  const [, data] = await a.pack([a.near], 'dropped', 'data');
  a.part([archived(2, [[1, 'f']], data)]);
  await a.copy(1n, a.near, '01', [data]);
  a.part([]);
  a.near.objects.get('c/1.00.tar')?.bytes.fill(0);

  await a.restore('f', { atMs: 1000 });
  t.strictSame(a.files(), { f: 'data' });
});

t.test('single parts that have outlived their chain do not answer --at', async (t) => {
  const a = new Archive(t);
  const [first, second] = await a.pack([a.near], 'first', 'second');
  a.part([archived(2, [[1, 'f']], first), line(3, DIR, [[1, 'd']]),
    archived(4, [[3, 'g']], first)]);
  a.part([archived(2, [[1, 'f']], second), deleted(3), deleted(4)]);
  for (let number = 3; number <= 5; number++) a.part([]);
  a.unwritten.add(1n);
  a.part([archived(2, [[1, 'f']], second)], { base: 6 });
  a.part([], { base: 6 });
  for (const number of [2, 3, 5]) {
    for (const { objects } of [a.near, a.far]) objects.delete(keyOf(number));
  }
  for (const atMs of [500, 2500, 4500]) {
    await t.rejects(a.restore('f', { atMs }), { message: /begins at 1970-01-01 00:00:06/ });
  }
  t.match(await a.restore('f', { atMs: 2500, allowGaps: true }), { status: 1 });
  t.match(await a.restore('f', { atMs: 6000 }), { status: 0 });
  await a.restore(['f', 'd/g']);
  t.strictSame(a.files(), { 'd/g': 'first', f: 'second' });
});
