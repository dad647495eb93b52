/**
 * Which version of each file `restore` and `rebuild` choose, what they report, and their status.
 */
import { mkdirSync, utimesSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import t from 'tap';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { needsOf } from '../../../host/archiver/catalogue/needs.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { currentRecord } from '../../../host/archiver/catalogue/records.js';
import { rangeIn } from '../../../host/archiver/store/fetch.js';
import { objectName, readLedger } from '../../../host/archiver/state/ledger.js';
import type { Segment } from '../../../host/archiver/state/record.js';
import { CONFLICT, referenceName } from '../../../host/archiver/state/record.js';
import type { Contents } from '../../../host/archiver/restore/contents.js';
import { recordXattrs } from '../../../host/archiver/restore/contents.js';
import type { Leaf } from '../../../host/archiver/restore/versions.js';
import { SpillMap } from '../../../host/archiver/spill/spill_map.js';
import { ARCHIVE, DIR, deleted, idOf, keyOf, line } from '../catalogue/crafted.js';
import { Archive, archived, file, findings, recordOf, xattr } from './archive.js';

t.test('a file whose last change has no copy comes back older', async (t) => {
  const a = new Archive(t);
  const [edited, renamed, bare, lost] =
    await a.pack([a.near, a.far], 'edited', 'secret', 'bare', 'lost');
  a.part([archived(2, [[1, 'edited']], edited), archived(4, [[1, 'bare']], bare),
    archived(3, [[1, 'renamed']], renamed, { mode: 0o100600, xattrs: [xattr('user.old', '')] }),
    archived(5, [[1, 'lost-xattrs']], lost)]);
  a.part([
    file(2, [[1, 'edited']], 2, 50, [recordOf(1, edited, { mtimeNs: 7_000_000_000n })],
      { holes: [[0n, 1n]] }),
    deleted(3), file(6, [[1, 'renamed']], 1, 9, [xattr('user.new', '')]),
    file(4, [[1, 'moved']], 3, 2), file(5, [[1, 'lost-xattrs']], 1, 4),
  ]);
  const older = ['edited', 'moved', 'renamed'].map((path) => `${path} older not_copied`);
  const restored = await a.restore('/');
  t.strictSame([restored.status, findings(restored)], [0, older]);
  t.strictSame(a.files(),
    { edited: 'edited', 'lost-xattrs': 'lost', moved: 'bare', renamed: 'secret' });
  t.strictSame(['edited', 'moved'].map((path) => a.stat(path).mtimeMs), [7000, 1000]);
  t.equal(a.stat('renamed').mode, 0o100600, "another inode's data keeps its permissions");
  t.match(a.err, /^edited: older version \(6 bytes, mtime 1970-01-01 00:00:07 UTC\)/m);
  const again = await a.restore('/', { keep: true });
  t.strictSame([again.status, again.report.counts.unchanged, findings(again)], [0, 4, older]);

  const rebuilt = await a.rebuild();
  t.strictSame([rebuilt.status, findings(rebuilt)], [4, older]);
  t.match(rebuilt.leaves.get('edited')?.inode, { size: 6n, version: 1n });
  t.strictSame(rebuilt.leaves.get('edited')?.inode.holes, []);
  t.strictSame(rebuilt.leaves.get('renamed')?.inode.xattrs.map(({ name }) => name.toString())
    .filter((name) => name.startsWith('user.')), ['user.old']);
});

t.test('a released file without its record comes back under a rule without copies', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near, a.far], 'data');
  a.part([archived(2, [[1, 'x']], data)]);
  a.part([file(2, [[1, 'x.tmp']], 1, 4, [], { unrecorded: true })]);
  t.strictSame([(await a.restore('/')).status, a.files()], [0, { 'x.tmp': 'data' }]);
});

t.test('a file that has got a rule without copies comes back older', async (t) => {
  const a = new Archive(t);
  const [moved, saved, latin1] = await a.pack([a.near, a.far], 'moved', 'saved', 'latin1');
  a.part([archived(2, [[1, 'x']], moved), archived(3, [[1, 'y.tmp']], saved),
    archived(4, [[1, '\xe9.tmp']], latin1)]);
  a.part([file(2, [[1, 'x.tmp']], 2, 9), deleted(3), deleted(4), file(5, [[1, 'y.tmp']], 1, 9),
    file(6, [[1, '\xe9.tmp']], 1, 9)]);
  t.strictSame(findings(await a.rebuild()),
    ['x', 'y', '\udce9'].map((name) => `${name}.tmp older not_copied`));
});

t.test('the catalogue shows that a deleted database has changed before its journal', async (t) => {
  for (const [changedSec, expected] of [[2n, ['db conflict']], [4n, []]] as const) {
    const a = new Archive(t);
    const [first, second] = await a.pack([a.near, a.far], 'one', 'two');
    a.part([archived(2, [[1, 'db']], first)]);
    a.part([file(2, [[1, 'db']], 2, 3, [recordOf(2, second)], { mtime: changedSec * 10n ** 9n })]);
    a.part([deleted(2)]);

    const journal = join(a.dir, 'to/db-wal');
    mkdirSync(dirname(journal));
    writeFileSync(journal, 'journal');
    utimesSync(journal, 3, 3);
    t.strictSame(findings(await a.restore('db', { atMs: 1000, keep: true })), expected);
  }
});

t.test('a file that was saved by rename comes back older in a stray directory', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near, a.far], 'data');
  const dir = line(2, DIR, [[1, 'd']]);
  a.part([dir, archived(3, [[2, 'f']], data)]);
  a.part([dir, deleted(3), file(4, [[2, 'f']], 1, 9)]);
  a.part([line(5, DIR, [[1, 'd']])]);
  t.strictSame(findings(await a.rebuild()), ['lost+found/2-d/f older not_copied']);
});

t.test('a file gets its own earlier version, not the file that it has replaced', async (t) => {
  const a = new Archive(t);
  const [own, replaced] = await a.pack([a.near, a.far], 'own', 'replaced');
  const [second, third] = await a.pack([a.far], 'second', 'third');
  a.part([archived(2, [[1, 'new']], own)]);
  a.part([file(2, [[1, 'new']], 2, 6, [recordOf(2, second)])]);
  a.part([archived(3, [[1, 'f']], replaced)]);
  a.part([deleted(3), file(2, [[1, 'f']], 3, 5, [recordOf(3, third)])]);
  const restored = await a.restore('/', { targets: ['near'] });
  t.strictSame([findings(restored), a.files()],
    [['f newer_unreachable', 'f older unreachable'], { f: 'own' }]);
});

t.test('each hard link of an uncopied file gets the last archived file with its name', async (t) => {
  const a = new Archive(t);
  const [f, g] = await a.pack([a.near, a.far], 'old f', 'old g');
  a.part([archived(2, [[1, 'f'], [1, 'f2']], f)]);
  a.part([archived(3, [[1, 'g']], g)]);
  a.part([deleted(2), deleted(3), file(4, [[1, 'f'], [1, 'f2'], [1, 'g'], [1, 'new']], 1, 9)]);
  const older = ['f', 'f2', 'g', 'new'].map((path) => `${path} older not_copied`);

  t.strictSame(findings(await a.restore('/')), older);
  t.strictSame(a.files(), { f: 'old f', f2: 'old f', g: 'old g', new: 'old g' });
  t.strictSame([a.stat('f2').ino, a.stat('new').ino], [a.stat('f').ino, a.stat('g').ino],
    'names with the same contents stay hard links');

  const rebuilt = await a.rebuild();
  t.strictSame(findings(rebuilt), older);
  t.strictSame([...rebuilt.leaves.values()].map(({ contents }) => contents?.record.segments),
    [[f], [f], [g], [g]]);
});

const LINKS = Array.from({ length: 40 }, (_, nr): [number, string] => [1, `f${nr}`]);

/** One uncopied file has taken all names of the archived ones. @returns their container */
async function replaceByLinks(a: Archive, files: (typeof LINKS)[]): Promise<bigint> {
  const [data] = await a.pack([a.near], 'data');
  a.part(files.map((links, nr) => archived(3 + nr, links, data)));
  a.part([...files.map((_, nr) => deleted(3 + nr)), file(2, LINKS, 1, 9)]);
  return data.container;
}

t.test('a plan does not store all hard links of a replaced file for each name', async (t) => {
  const a = new Archive(t);
  await replaceByLinks(a, [LINKS]);
  const map = SpillMap.prototype as { set: (key: string, value: unknown) => Promise<void> };
  const sets = t.capture(map, 'set', map.set);
  await a.rebuild();

  const stored = sets().flatMap(({ args }) => (args[1] as { line?: InodeLine }).line ?? []);
  t.ok(stored.length >= LINKS.length, 'each name has a choice');
  t.ok(stored.flatMap(({ links }) => links).length <= LINKS.length);
});

t.test("the keeper's needs are linear in the hard links of an uncopied file", async (t) => {
  for (const files of [[LINKS], LINKS.map((link) => [link])]) {
    const a = new Archive(t);
    const container = await replaceByLinks(a, files);
    await using needs = await needsOf(await PartStore.list([a.near], ARCHIVE), {
      headId: idOf(2), containers: new Set([container]), incomplete: new Set(), searchFiles: 1,
      spill: { scratch: undefined, chars: Infinity }, exemptAmong: async () => new Set(),
      seemsExempt: () => false, onPart: () => undefined, warn: () => undefined,
    });

    const all = await needs.of(container);
    const paths = new Set(all.flatMap(({ names }) => names.map(({ path }) => path)));
    t.equal(paths.size, LINKS.length, 'each name needs the container');
    t.ok(all.flatMap(({ names, line }) => [...names, ...line.links]).length <= 3 * LINKS.length);
  }
});

t.test('all hard links of a file get its own earlier version', async (t) => {
  const a = new Archive(t);
  const [own, replaced] = await a.pack([a.near, a.far], 'own', 'replaced');
  a.part([archived(2, [[1, 'f']], own)]);
  a.part([archived(3, [[1, 'g']], replaced)]);
  a.part([deleted(3), file(2, [[1, 'f'], [1, 'g']], 2, 9)]);

  await a.restore('/');
  t.strictSame([a.files(), a.stat('f').nlink], [{ f: 'own', g: 'own' }, 2]);
});

t.test('the same bytes under a higher data version give a file that can be staged', async (t) => {
  const a = new Archive(t);
  const [other, same] = await a.pack([a.near, a.far], 'diff', 'same');
  const [own] = await a.pack([a.far], 'same');
  a.part([file(2, [[1, 'f']], 3, 4, [recordOf(2, other), recordOf(3, same)])]);
  a.part([deleted(2), file(3, [[1, 'f']], 2, 4, [recordOf(2, own)])]);

  const rebuilt = await a.rebuild({ targets: ['near'] });
  const { inode, contents } = rebuilt.leaves.get('f') as Leaf;
  const xattrs = [...recordXattrs(contents as Contents, 9n)]
    .map(([name, value]) => ({ name: Buffer.from(name), value }));
  const staged = currentRecord({ ...inode, dataSeq: 9n, xattrs });
  t.strictSame([findings(rebuilt), staged?.segments], [[], [same]]);
});

t.test('a file that never had a copy is named and not created', async (t) => {
  const a = new Archive(t);
  a.part([file(2, [[1, 'x.tmp']], 1, 5)]);
  const scratch = await a.rebuild();
  t.strictSame([scratch.status, findings(scratch), scratch.leaves.size],
    [1, ['x.tmp not_archived'], 0]);
  t.equal(a.counted['near']?.gets.filter((key) => key === keyOf(1)).length, 2,
    'the snapshot and the filter read the part, but no search for a file that has no copies');
  a.part([file(3, [[1, 'new']], 1, 5)]);
  t.strictSame(findings(await a.restore('/')), ['new not_archived', 'x.tmp not_archived']);
  t.strictSame(a.files(), {});
});

t.test('the newest copy is out of reach', async (t) => {
  const a = new Archive(t);
  const [first] = await a.pack([a.near, a.far], 'first');
  a.part([archived(2, [[1, 'f']], first)]);
  const [second, only] = await a.pack([a.near], 'second', 'only');
  a.part([file(2, [[1, 'f']], 2, 6, [recordOf(1, first), recordOf(2, second)]),
    archived(3, [[1, 'only']], only)]);
  const both = await a.rebuild();
  t.match([both.status, both.leaves.get('f')?.contents?.kept], [0, [{ version: 1n }]],
    'the earlier record stays until far has the new version');
  const downgraded = ['f newer_unreachable', 'f older unreachable'];

  const dropped = await a.rebuild({ targets: ['far'] });
  t.strictSame([dropped.status, findings(dropped)], [1, [...downgraded, 'only no_data']]);
  t.strictSame([...dropped.leaves].map(([path, { inode }]) => [path, inode.version]),
    [['f', 1n], ['only', 1n]], 'a target that left the policy counts as lost');

  await a.restore('f');
  a.near.failing = 'down';
  const down = await a.rebuild();
  t.strictSame([down.status, findings(down)], [1, ['f no_data', 'only no_data']]);
  t.match(down.leaves.get('f')?.contents, { record: { version: 2n }, kept: [{ version: 1n }] },
    'a target that is only down may come back');
  t.strictSame(findings(await a.restore('f', { keep: true, overwrite: true })), []);
  t.strictSame(a.files(), { f: 'second' }, 'a file with the newest contents is already there');
  writeFileSync(join(a.dir, 'to/f'), 'edited');
  t.strictSame(findings(await a.restore('f', { keep: true, overwrite: true })), ['f exists']);
  t.strictSame(a.files(), { f: 'edited' }, 'an outage does not downgrade an existing file');
  t.strictSame(findings(await a.restore('/')), [...downgraded, 'only failed']);
  t.strictSame(a.files(), { f: 'first' });

  a.near.failing = null;
  a.near.objects.delete('c/2.00.tar');
  t.strictSame(findings(await a.rebuild()), [...downgraded, 'only no_data']);
});

t.test('a truncated or bad object still gives its intact members', async (t) => {
  const a = new Archive(t);
  const [old] = await a.pack([a.near], 'old');
  const [intact, cut] = await a.pack([a.near], 'intact', 'cut');
  a.part([file(2, [[1, 'intact']], 2, 6, [recordOf(1, old), recordOf(2, intact)]),
    file(3, [[1, 'cut']], 2, 3, [recordOf(1, old), recordOf(2, cut)])]);
  const object = a.near.objects.get('c/2.00.tar') ?? { bytes: Buffer.alloc(0) };
  const { bytes } = object;
  const expected = ['cut newer_unreachable', 'cut older unreachable'];
  for (const isMarked of [false, true]) {
    object.bytes = isMarked ? Buffer.from(bytes).fill(0, cut.at) : bytes.subarray(0, cut.at);
    if (isMarked) {
      a.ledgers.get(2n)?.push(xattr(objectName('bad', { target: 'near', key: 'c/2.00.tar' }),
        '{"since":0,"reason":""}'));
      a.unwritten.add(2n);
      a.part([]);
    }
    t.strictSame(findings(await a.restore('/')), expected);
    t.strictSame(a.files(), { cut: 'old', intact: 'intact' });
    t.strictSame(findings(await a.rebuild()), [...expected, 'intact no_data']);
  }
});

t.test('objects that the ledgers of the snapshot do not name are found', async (t) => {
  const a = new Archive(t);
  const [gone, second, , fourth, last] =
    await a.pack([a.near], 'gone', '2nd', 'dead', '4th', 'last');
  const [orphan] = await a.pack([a.far], 'orphan');
  const [unknown] = await a.pack([a.far], 'unknown');
  a.unwritten.delete(3n);
  a.part([...[gone, second, fourth, last].map((s, i) => archived(2 + i, [[1, `f${i}`]], s)),
    archived(6, [[1, 'orphan']], orphan), archived(7, [[1, 'unknown']], unknown)]);
  a.part([deleted(Archive.ledgerIno(2n))]);
  await a.copy(1n, a.far, '01', [second, fourth]);
  const o = { targets: ['far'] };
  t.strictSame(findings(await a.restore('/', o)), ['f0 failed', 'f3 failed']);
  t.strictSame(a.files(), { f1: '2nd', f2: '4th', orphan: 'orphan', unknown: 'unknown' });

  const rebuilt = await a.rebuild(o);
  t.strictSame(findings(rebuilt), ['f0 no_data', 'f3 no_data']);
  const staged = await Promise.all([gone, second, fourth, last, orphan, unknown].map(async (s) => {
    const copy = (await readLedger(rebuilt.volume, s.container))?.copies
      .find(({ target }) => target === 'far');
    const range = copy && rangeIn(copy, s);
    return range && a.far.objects.get(copy.key)?.bytes
      .toString('utf8', range.offset, range.offset + range.length);
  }));
  t.strictSame(staged, [null, '2nd', '4th', null, 'orphan', 'unknown'],
    'the new ledgers are right');
});

t.test('a deleted file with the contents of a live one does not mislead the search', async (t) => {
  const a = new Archive(t);
  const contents = ['dead', 'same', 'x', 'same', 'twin', 'twin', 'y', 'twin',
    ...Array<string>(40).fill('many')];
  const segments = await a.pack([a.near], ...contents);
  const live = [2, 3, 5, 6, 20, 30, 47];
  a.part(live.map((i) => archived(2 + i, [[1, `f${i}`]], segments[i] as Segment)));
  for (const only of [undefined, segments.slice(1), live.map((i) => segments[i] as Segment)]) {
    a.far.objects.delete('c/1.01.tar');
    await a.copy(1n, a.far, '01', only);
    const rebuilt = await a.rebuild({ targets: ['far'] });
    const copy = (await readLedger(rebuilt.volume, 1n))?.copies.find((c) => c.target === 'far');
    const staged = live.map((i) => {
      const range = copy && rangeIn(copy, segments[i] as Segment);
      return range && a.far.objects.get(copy.key)?.bytes
        .toString('utf8', range.offset, range.offset + range.length);
    });
    t.strictSame([rebuilt.status, staged], [0, live.map((i) => contents[i])]);
  }
});

t.test('several copies with different gaps, and a target under another name', async (t) => {
  const a = new Archive(t);
  const [x, y] = await a.pack([], 'x', 'y');
  await a.copy(1n, a.near, '01', [x]);
  await a.copy(1n, a.near, '02', [y]);
  a.part([archived(2, [[1, 'x']], x), archived(3, [[1, 'y']], y)]);
  for (const [key, object] of a.near.objects) a.far.objects.set(key, object);
  for (const targets of [['near'], ['far']]) {
    t.match(await a.restore('/', { targets }), { status: 0 });
    t.strictSame(a.files(), { x: 'x', y: 'y' });
    t.match(await a.rebuild({ targets }), { status: 0 });
  }
});

t.test('conflicts and incomplete lines are problems', async (t) => {
  const a = new Archive(t);
  const [[first], [good], [rotten]] = [await a.pack([a.near], 'v1'), await a.pack([a.near], 'good'),
    await a.pack([a.near], 'g0od')];
  const mark = '{"since":5,"kept":["scoutfs.hide.arc.1","scoutfs.hide.arc.2"]}';
  a.part([line(3, DIR, [[1, 'd']], { incomplete: true }),
    file(4, [[3, 'empty']], 0, 0, [], { incomplete: true }),
    file(2, [[1, 'f']], 2, 4, [recordOf(1, first), recordOf(2, good),
      recordOf(2, rotten, { generation: 1 }), xattr(CONFLICT, mark)])]);
  const expected = ['d attribute', 'd/empty attribute', 'f conflict'];
  t.strictSame(findings(await a.restore('/')), expected);
  const rebuilt = await a.rebuild();
  t.strictSame([rebuilt.status, findings(rebuilt)], [1, expected]);
  const xattrs = new Map(recordXattrs(rebuilt.leaves.get('f')?.contents as Contents, 9n));
  t.equal(xattrs.get(CONFLICT)?.toString(), mark);
  t.ok([1n, 2n, 3n].every((id) => xattrs.has(referenceName(id))));
  t.strictSame(['1', '2', '2.1'].map((id) =>
    /"dataSeq":"(\d+)"/.exec(String(xattrs.get(`scoutfs.hide.arc.${id}`)))?.[1]), ['0', '9', '9']);
});

t.test('the conflict of a file that was truncated to 0 is a problem', async (t) => {
  const a = new Archive(t);
  const [good] = await a.pack([a.near], 'good');
  const mark = xattr(CONFLICT, '{"since":5,"kept":["scoutfs.hide.arc.1"]}');
  a.part([file(2, [[1, 'f']], 2, 0, [recordOf(1, good), mark])]);
  for (const result of [await a.restore('/'), await a.rebuild()]) {
    t.strictSame([result.status, findings(result)], [1, ['f conflict']]);
  }
});

t.test('an unreachable target may have newer parts', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near, a.far], 'data');
  a.part([archived(2, [[1, 'f']], data)]);
  a.part([]);
  a.part([deleted(2)], { targets: [a.near] });
  a.near.unmounted = true;
  t.strictSame([(await a.restore('f')).status, (await a.rebuild()).status], [1, 1]);
  t.match(a.err, /an unreachable target may have newer catalogue parts/);
  t.strictSame(a.files(), { f: 'data' });
  t.match(await a.restore('f', { atMs: 1500 }), { status: 0 }, 'but none before a known one');
  t.match(await a.rebuild({ targets: ['far'] }), { status: 0 });
});
