/**
 * `ls --at`, `ls --deleted` and `diff` on small histories. Part N is written at second N.
 */
import t from 'tap';
import type { Access } from '../../../host/archiver/catalogue/access.js';
import { objectName } from '../../../host/archiver/state/ledger.js';
import type { Segment } from '../../../host/archiver/state/record.js';
import { DIR, FILE, SYMLINK, deleted, keyOf, line } from '../catalogue/crafted.js';
import { Archive, archived, file, recordOf, sourceOf, xattr } from './archive.js';
import { diff, listAt, listDeleted } from './browsing.js';

t.test('ls --at shows what restore can return, and reads no container', async (t) => {
  const a = new Archive(t);
  const [[kept], [lost]] = [await a.pack([a.near], 'kept'), await a.pack([a.near], 'lost')];
  a.part([line(2, DIR, [[1, 'd']]), archived(3, [[2, 'edited']], kept),
    archived(4, [[2, 'lost']], lost)]);
  a.part([file(3, [[2, 'edited']], 2, 99), file(5, [[1, 'new']], 1, 5)]);
  a.near.objects.delete('c/2.00.tar');
  await a.near.put('c/2.01.tar', [Buffer.alloc(1024)]);
  t.strictSame((await listAt(a, 'd', 1999)).lines, ['d/edited restorable', 'd/lost unavailable']);
  const { rows, lines } = await listAt(a, '/', 2000);
  t.strictSame(lines, ['d restorable', 'd/edited older', 'd/lost unavailable', 'new no-copy']);
  t.strictSame([rows[1]?.inode.size, a.counted['near']?.containerGets], [4n, 0]);
  t.strictSame((await listAt(a, '/', 1000, { depth: 1 })).lines, ['d restorable']);
  t.strictSame((await listAt(a, 'new', 1000)).lines, ['missing']);
  await t.rejects(listAt(a, 'd', 500), { message: /begins at 1970-01-01 00:00:01/ });
  await t.rejects(listAt(a, '.scoutfs-archive', 1000), { message: /not a path/ });
});

t.test('ls --deleted distinguishes deletions, moves and replacements', async (t) => {
  const a = new Archive(t);
  a.part([line(2, DIR, [[1, 'old']]), line(3, FILE, [[2, 'carried']]), line(4, FILE, [[2, 'x']]),
    line(5, FILE, [[1, 'saved']]), line(6, FILE, [[1, 'link1'], [1, 'link2']]),
    line(7, DIR, [[1, 'again']]), line(8, FILE, [[7, 'first']])]);
  a.part([deleted(4), deleted(5), line(9, FILE, [[1, 'saved']]), deleted(7), deleted(8)]);
  a.part([line(2, DIR, [[1, 'renamed']]), line(6, FILE, [[1, 'link2']]),
    line(10, DIR, [[1, 'again']]), line(11, FILE, [[10, 'second']])]);
  a.part([deleted(11)]);
  t.strictSame((await listDeleted(a, '/')).lines, ['again/first restorable deleted 2000',
    'again/second restorable deleted 4000', 'link1 restorable deleted 3000',
    'old restorable moved 3000', 'old/x restorable deleted 2000']);
  t.strictSame((await listDeleted(a, 'old/carried')).lines, ['old/carried restorable moved 3000']);
  t.strictSame((await listDeleted(a, 'saved')).lines, []);
  t.strictSame((await listDeleted(a, 'never')).lines, ['missing']);
});

t.test('the last state of a deleted file can be in an interim part', async (t) => {
  const a = new Archive(t);
  const [old, edited, saved, moved] = await a.pack([a.near], 'old', 'edited', 'saved', 'moved');
  const second = (ino: number, name: string, data: Segment): string =>
    file(ino, [[1, name]], 2, data.length, [recordOf(2, data)]);
  a.part([archived(2, [[1, 'edited']], old), archived(3, [[1, 'saved']], old),
    archived(4, [[1, 'moved']], old)]);
  a.part([second(2, 'edited', edited), second(5, 'saved', saved), second(4, 'moved', moved)]);
  // The regular part defers the changes of the directory, so the lines of part 1 hold again.
  a.part([], { previous: 1 });
  a.part([deleted(2), deleted(3), second(4, 'new', moved)]);

  const { rows, lines } = await listDeleted(a, '/');
  t.strictSame(lines, ['edited restorable deleted 4000', 'moved restorable moved 4000',
    'saved restorable deleted 4000']);
  t.strictSame(rows.map(({ inode }) => inode.version), [2n, 2n, 2n]);

  await a.restore(['edited', 'moved', 'saved']);
  t.strictSame(a.files(), { edited: 'edited', moved: 'moved', saved: 'saved' });
});

t.test('a directory that was moved back has its own last state of a deleted file', async (t) => {
  const a = new Archive(t);
  const [own, other] = await a.pack([a.near], 'own', 'other');
  a.part([line(2, DIR, [[1, 'd']]), archived(3, [[2, 'f']], own)]);
  a.part([line(2, DIR, [[1, 'aside']]), line(4, DIR, [[1, 'd']]), archived(5, [[4, 'f']], other)]);
  a.part([deleted(4), deleted(5), line(2, DIR, [[1, 'd']])]);
  a.part([deleted(3)]);

  await a.restore(['d/f']);
  t.strictSame(a.files(), { 'd/f': 'own' });
});

t.test('a rebuild reuses inode numbers, which is no change', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near], 'data');
  a.part([line(2, DIR, [[1, 'a']]), line(3, DIR, [[1, 'b']]), archived(4, [[2, 'f']], data),
    line(5, FILE, [[2, 'gone']])]);
  a.part([line(3, DIR, [[1, 'a']]), line(2, DIR, [[1, 'b']]),
    archived(5, [[3, 'f']], data, { crtime: 4n })], { previous: 0, base: 2 });
  t.strictSame((await listDeleted(a, '/')).lines, ['a/gone restorable deleted 2000']);
  t.strictSame((await diff(a, '/', [1000])).lines, ['a/gone deleted']);
});

t.test('diff names what differs', async (t) => {
  const a = new Archive(t);
  const [one, two, again] = await a.pack([a.near], 'one', 'two', 'one');
  a.part([archived(2, [[1, 'edited']], one), archived(3, [[1, 'rewritten']], one),
    file(4, [[1, 'copied']], 1, 3), line(5, FILE, [[1, 'type']]), line(6, DIR, [[1, 'd']]),
    line(7, SYMLINK, [[1, 's']], { target: Buffer.from('a') })]);
  a.part([file(2, [[1, 'edited']], 2, 3, [recordOf(2, two)], { mtime: 1_000_000_000n }),
    file(3, [[1, 'rewritten']], 2, 3, [recordOf(2, again)]),
    archived(4, [[1, 'copied']], one, { atime: 9n, ctime: 9n }),
    deleted(5), line(8, DIR, [[1, 'type']]), line(9, FILE, [[8, 'f']]),
    line(6, 0o40700, [[1, 'd']], { uid: 77, mtime: 9n, xattrs: [xattr('user.a', '')] }),
    deleted(7), line(10, SYMLINK, [[1, 's']], { target: Buffer.from('b') })]);
  t.strictSame((await diff(a, '/', [1000])).lines, ['d attributes mode owner xattrs',
    'edited modified contents', 'rewritten attributes mtime', 's modified contents',
    'type deleted', 'type added', 'type/f added']);
  t.strictSame((await diff(a, 'type/f', [2000, 1000])).lines, ['type/f deleted']);
  t.strictSame((await diff(a, 'type/f', [1000, 1500])).lines, ['missing']);
});

t.test('an incomplete result says so', async (t) => {
  const a = new Archive(t);
  a.part([line(2, FILE, [[1, 'f']])]);
  a.part([line(3, FILE, [[1, 'g']])]);
  a.part([deleted(2), deleted(3)]);
  a.part([], { base: 4 });
  a.far.failing = 'down';
  t.strictSame((await diff(a, '/', [1000])).lines, ['f deleted', 'incomplete']);
  t.strictSame((await listAt(a, '/', 1000)).lines, ['f restorable'], 'a later part is known');
  a.near.corrupt(keyOf(2), 30);
  const o = { targets: ['near'] };
  t.strictSame((await listDeleted(a, '/', o)).lines, ['f restorable deleted 3000', 'incomplete']);
  await t.rejects(listAt(a, '/', 3000, o), { code: 'CATALOGUE_GAP' });
  t.strictSame((await listAt(a, '/', 3000, { ...o, allowGaps: true })).lines, ['incomplete']);
});

t.test('a user sees only the names that their directories allowed at the time', async (t) => {
  const a = new Archive(t);
  const bits = { search: 1, list: 5, read: 4 };
  const access: Access = { allows: async (p, { mode }) => (mode & bits[p]) === bits[p] };
  a.part([line(2, 0o40700, [[1, 'opened']]), line(3, DIR, [[2, 'sub']]),
    line(4, FILE, [[3, 'secret']]), line(5, 0o40711, [[1, 'x']]), line(6, FILE, [[5, 'known']]),
    line(7, 0o100600, [[1, 'private']])]);
  a.part([deleted(4), deleted(6), line(2, DIR, [[1, 'opened']]),
    line(7, 0o100600, [[1, 'private']], { xattrs: [xattr('user.a', 'b')] })]);
  const all = async (path: string): Promise<string[][]> => [await listAt(a, path, 1000, { access }),
    await listDeleted(a, path, { access }), await diff(a, path, [1000], { access })]
    .map(({ lines }) => lines);
  t.strictSame(await all('/'),
    [['opened denied', 'private denied', 'x denied'], [], ['opened attributes mode']]);
  t.strictSame(await all('opened/sub/secret'), await all('opened/sub/never'));
  t.strictSame(await all('x'), await all('never'), 'a directory that cannot be listed');
  t.strictSame(await all('x/known'),
    [['x/known restorable'], ['x/known restorable deleted 2000'], ['x/known deleted']]);
});

t.test('with the index, the cost does not depend on other directories', async (t) => {
  const a = new Archive(t);
  const small: string[] = [];
  for (let i = 0; i < 12; i++) {
    small.push(archived(10 + i, [[2, `f${i}`]], (await a.pack([a.near], `data ${i}`))[0]));
  }
  a.part([line(2, DIR, [[1, 'small']]), line(3, DIR, [[1, 'large']]), ...small,
    ...Array.from({ length: 8000 }, (_, i) => line(100 + i, FILE, [[3, `f${i}`]]))]);
  a.part([deleted(10)]);
  await a.index({ blockChars: 4000 });
  const indexBytes = a.near.objects.get(a.tables()[0] ?? '')?.bytes.length ?? 0;
  const [get, list] = [a.near.get.bind(a.near), a.near.list.bind(a.near)];
  let bytes = 0;
  a.near.get = (key, range) => {
    bytes += range?.length ?? 0;
    return get(key, range);
  };
  a.near.list = (prefix) => {
    if (prefix === 'c/') t.fail('all containers are listed');
    return list(prefix);
  };
  for (const [count, query] of [[12, () => listAt(a, 'small', 1000)],
    [2, () => listAt(a, '/', 1000, { depth: 1 })], [1, () => listDeleted(a, 'small')],
    [0, () => listDeleted(a, '/', { depth: 1 })], [1, () => diff(a, 'small', [1000])]] as const) {
    bytes = 0;
    t.strictSame([(await query()).lines.length, a.partsRead], [count, []]);
    t.ok(bytes > 0 && bytes < indexBytes / 5, `${bytes} of ${indexBytes} bytes`);
  }
});

t.test('ls lists no containers while the ledgers name intact copies', async (t) => {
  const a = new Archive(t);
  const lines: string[] = [];
  for (let i = 0; i < 20; i++) {
    const [segment] = await a.pack([a.near, a.far], `data ${i}`);
    lines.push(file(10 + i, [[1, `f${i}`]], 1 + i % 2, segment.length, [recordOf(1, segment)]));
  }
  a.part(lines);
  const [list, prefixes] = [a.near.list.bind(a.near), [] as string[]];
  a.near.list = (prefix) => {
    if (prefix.startsWith('c/')) prefixes.push(prefix);
    return list(prefix);
  };
  const lost = async (): Promise<string[]> =>
    (await listAt(a, '/', 1000)).lines.filter((each) => !/ (restorable|older)$/.test(each));
  a.near.objects.delete('c/1.00.tar');
  t.strictSame([await lost(), prefixes], [[], []]);
  a.far.objects.delete('c/1.00.tar');
  t.strictSame([await lost(), prefixes], [['f0 unavailable'], ['c/1.']]);
});

t.test('a rebuild can give the target of a symlink the number of the replaced directory',
  async (t) => {
    const a = new Archive(t);
    const [earlier, other] = await a.pack([a.near], 'earlier', 'other');
    a.part([line(2, DIR, [[1, 'cur']]), archived(4, [[2, 'x']], earlier),
      line(3, DIR, [[1, 'new']]), archived(5, [[3, 'x']], other)]);
    a.part([line(2, DIR, [[1, 'new']]), archived(4, [[2, 'x']], other),
      line(3, SYMLINK, [[1, 'cur']], { target: Buffer.from('new') })], { previous: 0, base: 2 });
    const source = { ...sourceOf('new/x'), shown: 'cur/x', literal: sourceOf('cur/x').names };
    await t.rejects(a.restore('new/x', { args: { sources: [source] } }), /--no-dereference/);
  });

for (const loss of ['missing', 'corrupt']) {
  t.test(`a symlink is refused although the first part of the rebuild is ${loss}`, async (t) => {
    const a = new Archive(t);
    const [earlier, other] = await a.pack([a.near], 'earlier', 'other');
    a.part([line(2, DIR, [[1, 'cur']]), archived(4, [[2, 'x']], earlier)]);
    const rebuilt = [line(2, DIR, [[1, 'new']]), archived(4, [[2, 'x']], other),
      line(3, SYMLINK, [[1, 'cur']], { target: Buffer.from('new') })];
    a.part(rebuilt, { previous: 0, base: 2 });
    a.unwritten.add(1n);
    a.part(rebuilt, { base: 3 });
    for (const target of [a.near, a.far]) {
      if (loss === 'missing') target.objects.delete(keyOf(2));
      else target.corrupt(keyOf(2), 40);
    }
    const source = { ...sourceOf('new/x'), shown: 'cur/x', literal: sourceOf('cur/x').names };
    await t.rejects(a.restore('new/x', { args: { sources: [source] } }), /--no-dereference/);
  });
}

t.test('a symlink to a renamed directory is followed across several parts', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const names = ['x', 'y', 'z'];
  a.part([line(2, DIR, [[1, 'cur']]), ...names.map((n, i) => archived(4 + i, [[2, n]], text))]);
  a.part([line(2, DIR, [[1, 'new']]),
    line(3, SYMLINK, [[1, 'cur']], { target: Buffer.from('new') })]);
  a.part([]);
  a.part([deleted(5)]);
  const sources = names.map((name) =>
    ({ ...sourceOf(`new/${name}`), shown: `cur/${name}`, literal: sourceOf(`cur/${name}`).names }));
  await a.restore([], { args: { sources, isList: true } });
  t.strictSame(Object.keys(a.files()).sort(), ['new/x', 'new/y', 'new/z']);
});

t.test('a file whose only copy is known to be bad is not called restorable', async (t) => {
  const a = new Archive(t);
  const [marked] = await a.pack([a.near], 'marked');
  const [cut] = await a.pack([a.near], 'cut');
  const [mirrored] = await a.pack([a.near, a.far], 'mirrored');
  a.part([archived(2, [[1, 'marked']], marked), archived(3, [[1, 'cut']], cut),
    archived(4, [[1, 'mirrored']], mirrored)]);

  await a.near.put('c/2.00.tar', [Buffer.alloc(512)]);
  for (const id of [1n, 3n]) {
    const name = objectName('bad', { target: 'near', key: `c/${id}.00.tar` });
    a.ledgers.get(id)?.push(xattr(name, '{"since":1,"reason":"corrupt"}'));
    a.unwritten.add(id);
  }
  a.part([]);

  const expected = ['cut suspect', 'marked suspect', 'mirrored restorable'];
  t.strictSame((await listAt(a, '/', 2000)).lines, expected);
  t.strictSame((await listAt(a, '/', 1000)).lines, expected, 'also before the mark');
});

t.test('a path through a symlink inside a replaced directory is refused', async (t) => {
  const a = new Archive(t);
  const [earlier, other] = await a.pack([a.near], 'earlier', 'other');
  a.part([line(2, DIR, [[1, 'cur']]), line(3, SYMLINK, [[2, 'sub']], { target: Buffer.from('v1') }),
    line(4, DIR, [[2, 'v1']]), archived(5, [[4, 'x']], earlier),
    line(6, DIR, [[1, 'new']]), line(7, DIR, [[6, 'sub']]), archived(8, [[7, 'x']], other),
    line(9, SYMLINK, [[1, 'alias']], { target: Buffer.from('new') })]);
  a.part([...[2, 3, 4, 5].map(deleted),
    line(10, SYMLINK, [[1, 'cur']], { target: Buffer.from('new') })]);
  const restoreVia = (link: string, rest: string, atMs?: number): Promise<{ status: number }> => {
    const shown = `${link}/${rest}`;
    const source =
      { ...sourceOf(`new/${rest}`), shown, literal: sourceOf(shown).names, symlinkDepth: 1 };
    return a.restore(shown, { atMs, overwrite: true, args: { sources: [source] } });
  };

  for (const atMs of [1000, undefined]) {
    for (const rest of ['sub/x', 'sub/']) {
      await t.rejects(restoreVia('cur', rest, atMs), /cur\/sub was a symlink to v1/);
      t.match(await restoreVia('alias', rest, atMs), { status: 0 });
    }
  }
});
