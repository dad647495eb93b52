/** `restore`, `rebuild` and `versions` with corrupt metadata, failing targets and interruptions. */
import t from 'tap';
import type { Test } from 'tap';
import { Catalogue } from '../../../host/archiver/catalogue/catalogue.js';
import { objectName, readLedger } from '../../../host/archiver/state/ledger.js';
import { CONFLICT } from '../../../host/archiver/state/record.js';
import { MARKER_KEY } from '../../../host/archiver/targets/marker.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { realRandom } from '../../../host/env/random.js';
import { silentLog } from '../../../host/observe/log.js';
import {
  ARCHIVE, DIR, FILE, deleted, idOf, keyOf, line, uninflatablePart,
} from '../catalogue/crafted.js';
import { SimCluster } from '../sim_cluster.js';
import { Archive, archived, file, findings, recordOf, xattr } from './archive.js';

const KEY = 'c/1.00.tar';
const NEAR = { targets: ['near'] };
const HEADER = { catalogue: 1, archive: ARCHIVE, id: idOf(2), previous: idOf(1), base: 1 };

/** Part 1 has the file `f`, whose only copy is on near. */
async function oneFile(t: Test, isFarCold = false): Promise<Archive> {
  const a = new Archive(t, isFarCold);
  a.part([archived(2, [[1, 'f']], (await a.pack([a.near], 'data'))[0])]);
  return a;
}

t.test('the targets must belong to exactly one archive', async (t) => {
  const a = await oneFile(t);
  await a.far.put(MARKER_KEY, [Buffer.from('{"format":1,"archive":"other"}')]);
  await t.rejects(a.rebuild(), /different archives/);
  a.near.unmounted = true;
  a.far.failing = 'refused';
  await t.rejects(a.rebuild(), /no archive found: target near has no marker; target far/);
});

t.test('a malformed ledger loses no data', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near], 'data');
  a.ledgers.set(1n, [xattr(objectName('copy', { target: 'near', key: KEY }), '{')]);
  a.part([archived(2, [[1, 'f']], data)]);
  t.strictSame([(await a.restore('/')).status, a.files()], [0, { f: 'data' }]);
  t.match(a.err, /ledger 1/);
  const { status, volume } = await a.rebuild();
  t.match([status, await readLedger(volume, 1n)], [0, { copies: [{ key: KEY, bad: null }] }]);
});

t.test('a malformed line or record does not hide the earlier version', async (t) => {
  const a = await oneFile(t);
  const [other] = await a.pack([a.near], 'other');
  a.part([file(2, [[1, 'f']], 2, 9, [recordOf(2, other)]).slice(0, -1)]);
  a.part([file(2, [[1, 'f']], 2, 3, [recordOf(2, other)])]); // longer than its file
  a.part([file(2, [[1, 'f']], 3, 7, [xattr('scoutfs.hide.arc.3', '{')])]);
  t.strictSame([findings(await a.restore('f')), a.files()],
    [['f older not_copied'], { f: 'data' }]);
});

t.test('a malformed conflict mark still keeps both versions', async (t) => {
  const a = new Archive(t);
  const [good, bad] = await a.pack([a.near], 'good', 'g00d');
  a.part([file(2, [[1, 'f']], 1, 4,
    [recordOf(1, good), recordOf(1, bad, { generation: 1 }), xattr(CONFLICT, '{')])]);
  const { status, leaves } = await a.rebuild();
  t.match([status, JSON.parse(String(leaves.get('f')?.contents?.conflict))],
    [1, { kept: [/arc\.1$/] }]);
});

t.test('a part with an invalid header is a gap', async (t) => {
  const a = await oneFile(t);
  for (const header of ['{', ...[{ previous: idOf(2) }, { base: 3 }, { catalogue: 0 }]
    .map((more) => JSON.stringify({ ...HEADER, ...more }))]) {
    await a.near.put(keyOf(2), [uninflatablePart(header)]);
    await t.rejects(a.restore('/'), /--allow-gaps/);
    t.match(a.err, /invalid header/);
  }
});

t.test('a part that cannot be inflated does not hide the history before it', async (t) => {
  const a = new Archive(t);
  const [f, gone] = await a.pack([a.near], 'f', 'gone');
  a.part([archived(2, [[1, 'f']], f), archived(3, [[1, 'gone']], gone)]);
  a.part([], { targets: [] });
  await a.near.put(keyOf(2), [uninflatablePart(JSON.stringify(HEADER))]);
  a.part([file(2, [[1, 'f']], 2, 9), deleted(3)]);
  for (const how of ['without an index', 'with an index']) {
    const { status } = await a.restore(['f', 'gone'], { allowGaps: true });
    t.strictSame([status, a.files()], [1, { f: 'f', gone: 'gone' }], how);
    t.match([await a.versions('f'), a.err], [{ isComplete: false }, /part 2/]);
    await a.index();
  }
});

t.test('versions names the cause if no part is readable', async (t) => {
  const a = await oneFile(t);
  a.near.corrupt(keyOf(1), 30);
  await t.rejects(a.versions('f', NEAR), /make all targets available/);
});

t.test('--at warns of missing parts before a new chain', async (t) => {
  const a = await oneFile(t);
  await t.rejects(a.restore('f', { atMs: 500 }), /begins at 1970-01-01 00:00:01/);
  a.part([], { targets: [] });
  a.part([], { previous: 0, base: 3 });
  await a.restore('f', { atMs: 2500 });
  t.match([a.files(), a.err], [{ f: 'data' }, /between 1 and 3/]);
});

t.test('restore fails if the volume has written a part that no target has', async (t) => {
  const a = await oneFile(t);
  const volume = new SimCluster(a.clock).mount().volume();
  for (const [written, status] of [[1, 0], [2, 1]] as const) {
    t.has(await a.restore('f', { args: { mount: { volume, path: a.dir, written } } }), { status });
  }
  t.match(a.err, /part 2/);
});

t.test('a target that goes down during a rebuild keeps its copies', async (t) => {
  const a = await oneFile(t);
  a.near.onStep = ({ key }) => {
    if (key.startsWith('c/')) throw new TargetError('down', 'near', 'outage');
  };
  const { status, leaves, volume } = await a.rebuild();
  t.strictSame([status, leaves.has('f'), (await readLedger(volume, 1n))?.copies.map((c) => c.bad)],
    [1, true, [null]]);
});

t.test('a copy from after the last part replaces a corrupt one', async (t) => {
  const a = new Archive(t);
  const [, data] = await a.pack([], 'dropped', 'payload');
  await a.copy(1n, a.near, '00', [data]);
  a.part([archived(2, [[1, 'f']], data)]);
  await a.copy(1n, a.far, '01', [data]);
  a.near.objects.get(KEY)?.bytes.fill(1);
  t.strictSame([(await a.restore('f')).status, a.files()], [0, { f: 'payload' }]);
});

t.test('a cold copy from after the last part replaces a lost one', async (t) => {
  const a = await oneFile(t, true);
  await a.copy(1n, a.far, '01');
  a.near.objects.delete(KEY);
  await a.near.put('c/1.02.tar', [Buffer.alloc(1024, 'not a container')]);
  const { status, volume } = await a.rebuild();
  const good = (await readLedger(volume, 1n))?.copies.filter(({ bad }) => bad === null);
  t.strictSame([status, good?.map(({ key, cold }) => [key, cold])], [0, [['c/1.01.tar', true]]]);
  t.strictSame(findings(await a.restore('f')), ['f cold']);
  a.far.finishThaws();
  t.strictSame([(await a.restore('f')).status, a.files()], [0, { f: 'data' }]);
});

t.test('a large file in a bad object comes back older only if it is corrupt itself', async (t) => {
  const a = await oneFile(t);
  const bytes = Buffer.alloc(2 << 20, 'large').fill(0, 8192, 16_384);
  const [large] = await a.pack([a.near], bytes);
  const key = 'c/2.00.tar';
  a.ledgers.get(2n)?.push(
    xattr(objectName('bad', { target: 'near', key }), '{"since":1,"reason":"corrupt"}'));
  a.part([file(2, [[1, 'f']], 2, large.length, [recordOf(2, large)])]);
  await a.restore('f');
  t.ok(a.files()['f'] === bytes.toString());
  a.near.corrupt(key, large.at + large.length - 1);
  t.strictSame([(await a.restore('f')).status, a.files()], [1, { f: 'data' }]);
});

t.test('an interrupted rebuild owns nothing, and continues only from its own part', async (t) => {
  const a = await oneFile(t);
  const volume = new SimCluster(a.clock).mount().volume();
  await t.rejects(a.rebuild({ volume, onLeaf: () => { throw new Error('killed'); } }), /killed/);
  const catalogue = new Catalogue({ volume, targets: [a.near], archiveId: ARCHIVE, clock: a.clock,
    uptime: () => ({ boot: 'host', ms: 0 }), log: silentLog, random: realRandom });
  t.match(await catalogue.ownership(), { owned: false, reason: /rebuild/ });
  a.part([line(3, FILE, [[1, 'later']])]);
  a.near.objects.delete(keyOf(1));
  await t.rejects(a.rebuild({ volume, ...NEAR }), /part 0+1\..* not found/);
  const { status, leaves } = await a.rebuild({ volume });
  t.strictSame([status, [...leaves.keys()]], [1, ['f']]);
  t.match(a.err, /newer catalogue parts/);
});

t.test('strays are rebuilt if lost+found exists, except for former ledgers', async (t) => {
  for (const [mode, paths] of [[DIR, ['lost+found/3-f']],
    [FILE, ['lost+found', 'lost+found.1/3-f']]] as const) {
    const a = new Archive(t);
    a.part([line(2, mode, [[1, 'lost+found']]), line(3, FILE, [[99, 'f']], { uid: 0 }),
      line(4, FILE, [[99, String(2n ** 60n)]], { uid: 0, size: 1n, holes: [[0n, 4096n]] })]);
    t.strictSame([...(await a.rebuild()).leaves.keys()], paths);
  }
});
