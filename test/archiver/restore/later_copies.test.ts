/**
 * `--at` selects the version of a file, and a later catalogue part may have its copy.
 * In the crafted archives, part N is written at second N.
 */
import t from 'tap';
import type { Test } from 'tap';
import { PartBuilder, partId, partKey } from '../../../host/archiver/catalogue/part.js';
import { CONFLICT } from '../../../host/archiver/state/record.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { DAY_MS } from '../../../host/archiver/tuning.js';
import { ARCHIVE, DIR, deleted, idOf, keyOf, line } from '../catalogue/crafted.js';
import { ONE, Scene } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { Archive, archived, file, findings, recordOf, xattr } from './archive.js';
import { listAt, listDeleted } from './browsing.js';
import { archive, discard, put, rebuildIn, restoreIn, takeover, textsOf, treeOf } from './site.js';

const AT = { atMs: 2000 };
const LINKS: [number, string][] = [[1, 'f']];

/** Part 1 has `f` with the contents "old". Part 2 lists its version 2, which has no copy yet. */
async function waitingForCopy(t: Test): Promise<Archive> {
  const a = new Archive(t);
  const [old] = await a.pack([a.near, a.far], 'old');
  a.part([archived(2, LINKS, old)]);
  a.part([file(2, LINKS, 2, 4, [recordOf(1, old)])]);
  return a;
}

/** Another volume continues part 1 too, half a second later. */
async function writeRivalOfPart2(a: Archive, text: string): Promise<void> {
  const id = partId(2, 2500, new Uint8Array(8));
  const builder = new PartBuilder();
  builder.add(text);
  await a.near.put(partKey(id),
    [builder.finish({ archive: ARCHIVE, id, previous: idOf(1), base: 1 })]);
}

t.test('each way in which a file can change between that time and its copy', async (t) => {
  const a = new Archive(t);
  const [old] = await a.pack([a.near], 'old');
  a.part([line(2, DIR, [[1, 'd']]), archived(3, [[2, 'edited']], old),
    ...Array.from({ length: 2000 }, (_, i) => line(100 + i, DIR, [[1, `other${i}`]]))]);
  a.part([
    file(3, [[2, 'edited']], 2, 4, [recordOf(1, old)]),
    file(4, [[2, 'renamed']], 1, 4),
    file(5, [[2, 'link1'], [2, 'link2']], 1, 4),
    file(6, [[2, 'touched']], 1, 4),
    file(7, [[2, 'overwritten']], 1, 4),
    file(8, [[2, 'upload.tmp']], 1, 4),
  ]);
  const [edited, renamed, linked, touched, overwritten, upload] =
    await a.pack([a.near], 'edit', 'move', 'link', 'time', 'over', 'temp');
  a.part([
    file(3, [[2, 'edited']], 2, 4, [recordOf(2, edited)]),
    archived(4, [[1, 'elsewhere']], renamed),
    archived(5, [[2, 'link2']], linked),
    archived(6, [[2, 'touched']], touched, { mtime: 9n, mode: 0o100600 }),
    file(7, [[2, 'overwritten']], 2, 99, [recordOf(1, overwritten)]),
    archived(8, [[1, 'upload']], upload),
  ]);
  a.part([3, 4, 5, 6, 7, 8].map(deleted));

  const expected = { 'd/edited': 'edit', 'd/link1': 'link', 'd/link2': 'link',
    'd/overwritten': 'over', 'd/renamed': 'move', 'd/touched': 'time', 'd/upload.tmp': 'temp' };
  for (const isIndexed of [false, true]) {
    if (isIndexed) await a.index({ blockChars: 4000 });

    const restored = await a.restore('d', { ...AT, effects: { tuning: { spillChars: 100 } } });
    t.strictSame([restored.status, findings(restored), a.files()], [0, [], expected]);
    t.equal(a.partsRead.length === 0, isIndexed);
    t.match(a.stat('d/touched'), { mtimeMs: 1000, mode: 0o100644 }, 'the attributes of that time');
    t.equal(a.stat('d/link1').nlink, 2);

    const { lines } = await listAt(a, 'd', AT.atMs);
    t.strictSame(lines, Object.keys(expected).map((path) => `${path} restorable`));
  }

  const rebuilt = await a.rebuild(AT);
  t.strictSame([rebuilt.status, findings(rebuilt)], [0, []]);
  t.strictSame(rebuilt.leaves.get('d/edited')?.contents?.record.segments, [edited]);
});

t.test('versions gives the first time that selects a version', async (t) => {
  const a = await waitingForCopy(t);
  const [copy] = await a.pack([a.near], 'new!');
  a.part([file(2, LINKS, 2, 4, [recordOf(2, copy)])]);

  const { versions } = await a.versions('f');
  t.strictSame(versions.map(({ atMs, inode }) => [atMs, inode.size]), [[1000, 3n], [2000, 4n]]);
});

t.test('a path that was renamed before its copy is restorable without a time', async (t) => {
  const a = new Archive(t);
  a.part([file(2, LINKS, 1, 4)]);
  const [copy] = await a.pack([a.near], 'data');
  a.part([archived(2, [[1, 'g']], copy)]);

  t.strictSame((await listDeleted(a, 'f')).lines, ['f restorable moved 2000']);
  t.strictSame([(await a.restore('f')).status, a.files()], [0, { f: 'data' }]);
});

t.test('other contents are never taken for those of that time', async (t) => {
  const rolledBack = { previous: 0, base: 3 };
  const cases = {
    'overwritten before its copy': { version: 3 },
    'another inode': { ino: 9, crtime: 2n },
    'a reused inode number': { crtime: 77n },
    'a reused data version': { dataSeq: 8n },
    'a reused transaction number after a rollback': { mtime: 9n, header: rolledBack },
    'a reused transaction number in a split brain': { mtime: 9n, isSplit: true },
    'changed during its copy': { inconsistentMs: 2500 },
  };
  for (const [name, each] of Object.entries(cases)) {
    const { ino, version, crtime, dataSeq, mtime, header, inconsistentMs, isSplit } = {
      ino: 2, version: 2, crtime: 2n, dataSeq: 2n, mtime: 2_000_000_000n, header: {},
      inconsistentMs: undefined, isSplit: false, ...each };
    const a = await waitingForCopy(t);
    const [copy] = await a.pack([a.near], 'else');
    const record = recordOf(version, copy, { dataSeq, mtimeNs: mtime, inconsistentMs });
    const later = file(ino, LINKS, version, 4, [record], { crtime, dataSeq, mtime });
    if (isSplit) await writeRivalOfPart2(a, later);
    a.part(isSplit ? [] : [later], header);

    const restored = await a.restore('f', AT);
    t.strictSame([findings(restored), a.files()], [['f older not_copied'], { f: 'old' }], name);
  }
});

t.test('a later copy that the sweep has removed', async (t) => {
  const a = await waitingForCopy(t);
  const [copy, neighbour] = await a.pack([a.near], 'new!', 'neighbour');
  a.part([file(2, LINKS, 2, 4, [recordOf(2, copy)])]);
  const expected = [1, ['f newer_unreachable', 'f older unreachable'], { f: 'old' }];

  a.near.objects.delete('c/2.00.tar');
  let restored = await a.restore('f', AT);
  t.strictSame([restored.status, findings(restored), a.files()], expected, 'deleted');
  t.strictSame((await listAt(a, 'f', AT.atMs)).lines, ['f older']);

  a.ledgers.delete(2n);
  await a.copy(2n, a.near, '01', [neighbour]);
  a.part([]);
  restored = await a.restore('f', AT);
  t.strictSame([restored.status, findings(restored), a.files()], expected, 'repacked');
});

t.test('a later copy was itself replaced', async (t) => {
  const a = await waitingForCopy(t);
  const [first] = await a.pack([a.near], 'new!');
  a.part([file(2, LINKS, 2, 4, [recordOf(2, first)])]);
  const [rotten] = await a.pack([a.near], 'nEw!');
  a.part([file(2, LINKS, 2, 4, [recordOf(2, first), recordOf(2, rotten, { generation: 1 }),
    xattr(CONFLICT, '{}')])]);
  a.part([file(2, LINKS, 2, 4, [recordOf(2, rotten, { generation: 1 })])]);
  const [again] = await a.pack([a.near], 'new!');
  a.part([file(2, LINKS, 2, 4, [recordOf(2, again, { generation: 2 })])]);

  a.near.corrupt('c/2.00.tar', first.at);
  t.strictSame([(await a.restore('f', AT)).status, a.files()], [0, { f: 'new!' }], 'corrupt');
  a.near.objects.delete('c/2.00.tar');
  t.strictSame([(await a.restore('f', AT)).status, a.files()], [0, { f: 'new!' }], 'missing');
  t.strictSame([(await a.restore('f', { atMs: 3000 })).status, a.files()], [0, { f: 'new!' }],
    'also for a time that has the first copy');
});

t.test('a later part that cannot be read may have the copy', async (t) => {
  const a = await waitingForCopy(t);
  a.part([]);
  a.near.onStep = ({ op, key }) => {
    if (op === 'get' && key === keyOf(3)) throw new TargetError('down', 'near', 'outage');
  };

  const { status } = await a.restore('f', { ...AT, targets: ['near'] });
  t.strictSame([status, a.files()], [1, { f: 'old' }]);
});

t.test('the number of passes over the catalogue does not depend on the files', async (t) => {
  const readsFor = async (count: number): Promise<number> => {
    const a = new Archive(t);
    const inos = Array.from({ length: count }, (_, i) => 2 + i);
    a.part(inos.map((ino) => file(ino, [[1, `f${ino}`]], 1, 4)));
    const copied: string[] = [];
    for (const ino of inos) {
      const [copy] = await a.pack([a.near], 'data');
      copied.push(archived(ino, [[1, `f${ino}`]], copy));
    }
    a.part(copied);

    t.match(await a.restore('/', { atMs: 1000 }), { status: 0 });
    return a.partsRead.length;
  };
  t.equal(await readsFor(30), await readsFor(2));
});

const WANTED = { 'work/edited': 'edited', 'work/created': 'created' };

/** At `atMs` the files of `WANTED` wait for the policy's delay. They are copied, then ruined. */
async function ruinedAfterDelay(): Promise<{ s: Scene; atMs: number }> {
  const s = await Scene.start(`${ONE}after: 1h\nkeep: 1d\n`);
  const archiveAfterDelay = async (): Promise<void> => {
    await s.clock.advance(DAY_MS / 12);
    await archive(s);
  };
  await put(s.mount, { 'work/edited': 'old' });
  await archiveAfterDelay();

  await put(s.mount, WANTED);
  await s.with((ctx) => ctx.volume.sync().then(() => ctx.catalogue.write({ drain: true })));
  await s.clock.advance(1000);
  const atMs = Number(s.cluster.nowNs() / 1_000_000n);

  await archiveAfterDelay();
  await put(s.mount, { 'work/edited': 'ruined', 'work/created': 'ruined' });
  await archiveAfterDelay();
  return { s, atMs };
}

async function sweepPastKeep(s: Scene, mount: SimMount): Promise<void> {
  for (let round = 0; round < 3; round++) {
    await s.clock.advance(2 * DAY_MS);
    await archive(s, mount);
  }
}

for (const released of [false, true]) {
  t.test(`files that are restored ${released ? 'released' : 'online'} outlast keep`, async (t) => {
    const { s, atMs } = await ruinedAfterDelay();

    const restored = await restoreIn(s, 'work', { atMs, overwrite: true, released });
    t.strictSame([restored.status, findings(restored)], [0, []]);
    t.equal(restored.report.counts.released, released ? 2 : 0);

    await sweepPastKeep(s, s.mount);
    t.strictSame(textsOf(await treeOf(s)), { work: '', ...WANTED });
  });
}

t.test('files that are rebuilt from a later copy outlast keep', async (t) => {
  const { s, atMs } = await ruinedAfterDelay();

  const { mount, status } = await rebuildIn(s, { atMs });
  t.equal(status, 0);

  await takeover(s, mount.volume(), true);
  await discard(s, mount);
  const [expiring = ''] = s.containers();
  await sweepPastKeep(s, mount);
  t.notOk(s.containers().includes(expiring), 'the sweep has deleted the version before');
  t.strictSame(textsOf(await treeOf(s, mount)), { work: '', ...WANTED });
});
