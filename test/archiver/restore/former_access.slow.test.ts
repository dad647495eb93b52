/**
 * An older version is readable by nobody who could not read it, and a file whose permissions have
 * never changed keeps them.
 */
import type { Test } from 'tap';
import t from 'tap';
import { planInterim } from '../../../host/archiver/catalogue/interim.js';
import type { Batch } from '../../../host/archiver/catalogue/journal.js';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import type { Report } from '../../../host/archiver/restore/report.js';
import { DIR, deleted, line } from '../catalogue/crafted.js';
import { ONE, Scene } from '../scene.js';
import type { SimCluster, SimMount } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import { Archive, archived, file, recordOf, xattr } from './archive.js';
import { adoptIn, put, rebuildIn, restoreIn } from './site.js';

const UID = process.getuid?.() ?? 0;
const mode = (bits: number): Partial<InodeLine> => ({ mode: 0o100000 | bits });
const closed = ({ exceptions }: Report): string[] =>
  exceptions.filter(({ kind }) => kind === 'owner_only').map(({ path }) => path);

/** Checks `restore` and `rebuild`, with and without the index. */
async function expectMode(t: Test, a: Archive, path: string, bits: number, isReported: boolean):
Promise<void> {
  for (const isIndexed of [false, true]) {
    if (isIndexed) await a.index();
    const { report } = await a.restore('/');
    t.strictSame([a.stat(path).mode & 0o777, closed(report).includes(path)], [bits, isReported]);

    const rebuilt = await a.rebuild();
    const { mode = 0 } = rebuilt.leaves.get(path)?.inode ?? {};
    t.strictSame([mode & 0o777, closed(rebuilt.report).includes(path)], [bits, isReported]);
  }
}

const CHANGES: [title: string, before: Partial<InodeLine>, after: Partial<InodeLine>,
  bits: number, isReported: boolean][] = [
  ['unchanged', mode(0o660), mode(0o660), 0o660, false],
  ['made readable', mode(0o600), mode(0o644), 0o600, true],
  ['made stricter', mode(0o644), mode(0o640), 0o640, false],
  ['made executable', mode(0o644), mode(0o755), 0o755, false],
  ['given to another group', { ...mode(0o640), gid: 77 }, mode(0o640), 0o600, true],
  ['without its Windows ACL', { xattrs: [xattr('security.NTACL', 'x')] }, {}, 0o600, true],
];

for (const [title, before, after, bits, isReported] of CHANGES) {
  t.test(`a file that was edited and ${title}`, async (t) => {
    for (const keepsRecord of [true, false]) {
      const a = new Archive(t);
      const [secret] = await a.pack([a.near, a.far], 'secret');
      const records = keepsRecord ? [recordOf(1, secret)] : [];
      a.part([archived(2, [[1, 'f']], secret, before)]);
      a.part([file(2, [[1, 'f']], 2, 9, records, after)]);
      a.part([file(2, [[1, 'f']], 3, 9, records, after)]);
      await expectMode(t, a, 'f', bits, isReported);
    }
  });
}

t.test('a version that was shared before the edit stays shared', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near, a.far], 'data');
  a.part([archived(2, [[1, 'f']], data, mode(0o600))]);
  a.part([archived(2, [[1, 'f']], data)]);
  a.part([file(2, [[1, 'f']], 2, 9, [recordOf(1, data)])]);
  await expectMode(t, a, 'f', 0o644, false);
});

t.test('no line has the permissions of the version', async (t) => {
  const a = new Archive(t);
  const [secret] = await a.pack([a.near, a.far], 'secret');
  a.part([file(2, [[1, 'f']], 2, 9, [recordOf(1, secret)])]);
  await expectMode(t, a, 'f', 0o600, true);
});

t.test('an early release has recorded only the lines before and after the version', async (t) => {
  for (const bits of [0o600, 0o644]) {
    const a = new Archive(t);
    const [first, second] = await a.pack([a.near, a.far], 'first', 'second');
    a.part([archived(2, [[1, 'f']], first, mode(bits))]);
    a.part([file(2, [[1, 'f']], 3, 9, [recordOf(2, second)])]);
    await expectMode(t, a, 'f', bits, bits === 0o600);
  }
});

t.test('the file that had the name was edited and made readable', async (t) => {
  const a = new Archive(t);
  const [secret] = await a.pack([a.near, a.far], 'secret');
  a.part([archived(2, [[1, 'f']], secret, mode(0o600))]);
  a.part([file(2, [[1, 'f']], 2, 9, [recordOf(1, secret)])]);
  a.part([deleted(2), file(3, [[1, 'f']], 1, 9)]);
  await expectMode(t, a, 'f', 0o600, true);
});

t.test('an inconsistent copy has the permissions of its first line', async (t) => {
  for (const [first, bits] of [[0o600, 0o600], [0o644, 0o644]] as const) {
    const a = new Archive(t);
    const [data] = await a.pack([a.near, a.far], 'data');
    const record = recordOf(1, data, { generation: 1, dataSeq: 0n, inconsistentMs: 1 });
    a.part([file(2, [[1, 'f']], 2, 9, [record], mode(first))]);
    a.part([file(2, [[1, 'f']], 3, 9, [record])]);
    await expectMode(t, a, 'f', bits, first === 0o600);
  }
});

t.test('an inconsistent copy gets a line if its permissions change before the part', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near], 'data');
  const record = recordOf(1, data, { generation: 1, dataSeq: 0n, inconsistentMs: 1 });
  const text = file(2, [[1, 'f']], 2, 9, [record], mode(0o600));
  const batch = { timeMs: 1, lines: [{ ino: 2, text }] } as Batch;
  const partsWith = (bits: number): number =>
    planInterim([batch], new Map([[2, file(2, [[1, 'f']], 3, 9, [record], mode(bits))]])).length;
  t.strictSame([0o600, 0o644].map(partsWith), [0, 1]);
});

t.test('a new owner does not get the older version', async (t) => {
  const a = new Archive(t);
  const [secret] = await a.pack([a.near, a.far], 'secret');
  a.part([archived(2, [[1, 'f']], secret, mode(0o600))]);
  a.part([file(2, [[1, 'f']], 2, 9, [recordOf(1, secret)], { ...mode(0o4755), uid: UID + 1 })]);
  t.match((await a.rebuild()).leaves.get('f')?.inode, { uid: UID, mode: 0o100600 });
});

t.test('nor if only its directory was private, or if it would get capabilities', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near, a.far], 'data');
  const chowned = (ino: number, name: string, more: Partial<InodeLine> = {}): string =>
    file(ino, [[1, name]], 2, 9, [recordOf(1, data), ...more.xattrs ?? []], { uid: UID + 1 });
  a.part([line(2, 0o40700, [[1, 'd']]), archived(3, [[2, 'private']], data),
    archived(4, [[1, 'capable']], data), archived(5, [[1, 'public']], data)]);
  a.part([chowned(3, 'private'), chowned(5, 'public'),
    chowned(4, 'capable', { xattrs: [xattr('security.capability', 'x')] })]);

  const { leaves } = await a.rebuild();
  t.strictSame(['private', 'capable', 'public'].map((path) => leaves.get(path)?.inode.uid),
    [UID, UID, UID + 1]);
});

t.test('files of a private directory', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near, a.far], 'data');
  const dirs = [line(2, 0o40770, [[1, 'd']]), line(3, 0o40700, [[1, 'opened']])];
  const edited = (ino: number, ...links: [number, string][]): string =>
    file(ino, links, 2, 9, [recordOf(1, data)]);
  a.part([...dirs, archived(4, [[2, 'stays']], data), archived(5, [[2, 'moved']], data),
    archived(6, [[2, 'a'], [2, 'b']], data), archived(7, [[2, 'linked']], data),
    archived(8, [[3, 'f']], data)]);
  a.part([...dirs, edited(4, [2, 'stays']), edited(5, [1, 'moved']), edited(6, [2, 'a'], [2, 'b']),
    edited(7, [2, 'linked'], [1, 'link']), edited(8, [3, 'f'])]);
  a.part([line(3, DIR, [[1, 'opened']])]);

  await expectMode(t, a, 'd/stays', 0o644, false);
  await expectMode(t, a, 'd/a', 0o644, false);
  await expectMode(t, a, 'moved', 0o600, true);
  t.strictSame(closed((await a.rebuild()).report).sort(),
    ['d/linked', 'link', 'moved', 'opened/f']);
});

t.test('a secret that was removed before the file was shared, on every route', async (t) => {
  const s = await Scene.start(`${ONE}after: 1h\n`);
  const chmod = (path: string, bits: number): void => {
    Object.assign(s.mount.dirty(s.mount.find(path).ino), mode(bits));
  };
  const dump = (): SimCluster => {
    s.cluster.commitAll();
    return s.cluster.clone();
  };
  await s.once();
  const dumps = [dump()];
  await put(s.mount, { config: 'swordfish', shared: 'first' });
  chmod('config', 0o600);
  chmod('shared', 0o660);
  await s.once();
  await s.clock.advance(7_200_000);
  await s.once();
  dumps.push(dump());

  await put(s.mount, { config: 'removed', shared: 'second' });
  chmod('config', 0o644);
  await s.clock.advance(1000);
  await s.once();
  dumps.push(dump());

  const expectModes = (mount: SimMount, route: string): void => {
    t.strictSame(['config', 'shared'].map((path) => mount.find(path))
      .map(({ size, mode: bits }) => [size, bits & 0o777]), [[9, 0o600], [5, 0o660]], route);
  };
  expectModes((await rebuildIn(s)).mount, 'rebuild');
  for (const [nr, each] of dumps.entries()) {
    const mount = loadDump(each, { offline: true }).mount();
    await adoptIn(s, mount, { rollForward: true });
    expectModes(mount, `roll-forward of dump ${nr}`);
  }
  for (const path of ['config', 'shared']) s.mount.unlink(path);
  await restoreIn(s, '/');
  expectModes(s.mount, 'restore');
});
