/** A user's permissions follow a file across `rebuild` and `adopt`, which change inode numbers. */
import t from 'tap';
import type { CurrentPermissions } from '../../../host/archiver/restore/user/current_permissions.js';
import { ALL } from '../../../host/archiver/restore/user/rights.js';
import { DIR, deleted, line } from '../catalogue/crafted.js';
import { Archive, archived } from '../restore/archive.js';
import {
  OWN, PRIVATE, PRIVATE_DIR, REFUSED, asBob, dir, newChain, sizes,
} from './crafted_access.js';

for (const chains of [1, 2]) {
  t.test(`a later change protects the versions from before ${chains} rebuilds`, async (t) => {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    const names = ['same', 'renamed', 'deleted', 'hidden', 'closed', 'purged', 'early', 'own'];
    // Pairs share a crtime, and each rebuild gives a file the number of its neighbour.
    let shift = 0;
    const inoOf = (name: string): number => 10 + (names.indexOf(name) + shift) % names.length;
    const at = (name: string, place: [number, string], more = {}): string =>
      archived(inoOf(name), [place], text,
        { crtime: BigInt(names.indexOf(name) >> 1), ...name === 'own' && OWN, ...more });
    const sub = (i: number, mode: number, place: [number, string]): string =>
      line(30 + 10 * shift + i, mode, [place], { crtime: 8n });
    const base = (): string[] => [dir(DIR), line(3, PRIVATE_DIR, [[1, 'priv']]),
      ...names.map((name) => at(name, [2, name])),
      ...[0, 1, 2].flatMap((i) => [sub(i, DIR, [2, `sub${i}`]),
        archived(100 + 10 * shift + i, [[30 + 10 * shift + i, 'f']], text, { crtime: 9n })])];
    a.part([...base(), archived(4, [[30, 'gone']], text), archived(5, [[32, 'gone']], text)]);
    a.part([4, 5].map(deleted));
    for (shift = 1; shift < chains; shift++) a.part(base(), newChain(2 + shift));
    // These two are moved before the rebuilt volume has written a part.
    a.part([...base().filter((each) => !/"(early|own)"/.test(each)),
      at('early', [3, 'early']), at('own', [3, 'own'])], newChain(2 + chains));
    a.part([at('renamed', [1, 'new']), deleted(inoOf('deleted')), at('hidden', [3, 'hidden']),
      at('closed', [2, 'closed.new'], PRIVATE), at('purged', [3, 'purged']),
      sub(0, PRIVATE_DIR, [2, 'sub0.new']), sub(1, DIR, [3, 'sub1']), sub(2, DIR, [1, 'sub2'])],
    { base: 2 + chains });
    a.part([deleted(inoOf('purged')), line(3, PRIVATE_DIR, [[1, 'priv']])], { base: 2 + chains });
    for (const effects of [{}, { tuning: { spillChars: 200 } }]) {
      await a.restore('d', asBob({ atMs: 1000, effects }));
      t.strictSame(Object.keys(a.files()).sort(),
        ['d/deleted', 'd/own', 'd/renamed', 'd/same', 'd/sub2/f', 'd/sub2/gone']);
      await a.index();
    }
    for (const path of ['d/hidden', 'd/closed', 'd/early', 'd/sub0/gone', 'd/sub1/f']) {
      await t.rejects(a.restore(path, asBob({ atMs: 1000 })), REFUSED, path);
      await t.rejects(sizes(a, path), /no version can be restored/, path);
    }
    t.strictSame(await sizes(a, 'd/renamed'), [4]);
  });
}

t.test('the volume protects the versions from before a rebuild without a part', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const names = ['open', 'closed', 'moved', 'deleted', 'old-name'];
  const at = (i: number, more = {}): string => archived(3 + i, [[2, names[i] ?? '']], text, more);
  a.part([dir(DIR), ...names.map((_, i) => at(i))]);
  a.part([deleted(6), archived(7, [[1, 'new-name']], text)]);
  const live = new Map([['0 d', ALL], ['3 d/open', ALL], ['4 d/closed', 0], ['7 new-name', ALL]]);
  const ofSuccessor = (crtime: bigint, path: readonly Buffer[]): Promise<number | null> =>
    Promise.resolve(live.get(`${crtime} ${path.join('/')}`) ?? null);
  const check = async (ofInode: CurrentPermissions['ofInode']): Promise<void> => {
    await a.restore('d', asBob({ atMs: 1000 }, [], { ofInode, ofSuccessor }));
    t.strictSame(Object.keys(a.files()).sort(), ['d/deleted', 'd/old-name', 'd/open']);
  };
  await check(() => Promise.resolve(null));
  // Only the volume shows that `closed` and `moved` are now in a private directory.
  a.part([dir(DIR), ...[0, 1, 2].map((i) => at(i, { ino: 20 + i }))], newChain(3));
  await check(({ ino }) => Promise.resolve(ino === 21 || ino === 22 ? 0 : ALL));
});

t.test('a file with the number and crtime of a hidden one does not reveal it', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const at = (ino: number, place: [number, string]): string =>
    archived(ino, [place], text, { crtime: 7n });
  a.part([dir(DIR), at(3, [2, 'hidden']), at(4, [2, 'open'])]);
  a.part([line(9, PRIVATE_DIR, [[1, 'priv']]), at(3, [9, 'hidden'])]);
  a.part([deleted(3)]);
  a.part([dir(DIR), at(3, [2, 'open'])], newChain(4));
  await a.restore('d', asBob({ atMs: 1000 }));
  t.strictSame(a.files(), { 'd/open': 'text' });
});

t.test('the volume protects the later name of a file that a rebuild has brought back', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const files = (suffix: string): string[] =>
    ['closed', 'open'].map((name, i) => archived(3 + i, [[2, name + suffix]], text));
  a.part([dir(DIR), ...files('')]);
  a.part(files('.new'));
  a.part([3, 4].map(deleted));

  const ofSuccessor = (_: bigint, path: readonly Buffer[]): Promise<number | null> =>
    Promise.resolve({ 'd': ALL, 'd/open': ALL, 'd/closed': 0 }[path.join('/')] ?? null);
  await a.restore('d',
    asBob({ atMs: 2000 }, [], { ofInode: () => Promise.resolve(null), ofSuccessor }));
  t.strictSame(a.files(), { 'd/open.new': 'text' });
});

t.test('a file that takes the path of a hidden one in a rebuild does not reveal it', async (t) => {
  const a = new Archive(t);
  const [secret, open] = await a.pack([a.near], 'secret', 'open');
  const together = { crtime: 7n };
  a.part([dir(DIR), archived(3, [[2, 'x']], secret, together),
    archived(4, [[2, 'y']], open, together)]);
  a.part([dir(DIR), line(9, PRIVATE_DIR, [[2, 'priv']]), archived(5, [[9, 'x']], secret, together),
    archived(6, [[2, 'x']], open, together)], newChain(2));
  await a.restore('d', asBob({ atMs: 1000 }));
  t.notOk('d/x' in a.files());
});

t.test('a file that a roll-forward has replaced protects its earlier versions', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const files = (ino: number): string[] => ['hidden', 'open']
    .map((name, i) => archived(ino + i, [[2, name]], text, { crtime: BigInt(i + 1) }));
  a.part([dir(DIR), ...files(3)]);
  a.part([dir(DIR), ...files(3)], newChain(2));
  a.part([deleted(3), deleted(4), ...files(5)], { base: 2 });
  a.part([line(9, PRIVATE_DIR, [[1, 'priv']]), archived(5, [[9, 'f']], text, { crtime: 1n })],
    { base: 2 });
  for (const atMs of [1000, 2000]) {
    await a.restore('d', asBob({ atMs }));
    t.strictSame(a.files(), { 'd/open': 'text' });
  }
});

t.test('the state of a dump does not reveal what its roll-forward has removed', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const dump = [dir(DIR), ...['renamed', 'closed', 'deleted', 'open']
    .map((name, i) => archived(3 + i, [[2, name]], text))];
  const renamed = (ino: number, name: string, crtime: bigint, more = {}): string =>
    archived(ino, [[1, name]], text, { crtime, ...more });
  a.part(dump);
  a.part([renamed(3, 'new', 3n), archived(4, [[2, 'closed']], text, PRIVATE),
    renamed(6, 'public', 6n)]);
  a.part([4, 5].map(deleted));
  // `adopt` catalogues the dump before it rolls forward.
  a.part(dump, newChain(4));
  a.part([...[3, 4, 5, 6].map(deleted), renamed(7, 'new', 3n), renamed(8, 'public', 6n)],
    { base: 4 });
  a.part([renamed(7, 'new', 3n, PRIVATE)], { base: 4 });
  const ofSuccessor = (_: bigint, path: readonly Buffer[]): Promise<number> =>
    Promise.resolve(path.join('/') === 'public' ? ALL : 0);
  for (const atMs of [1000, 4000]) {
    await a.restore('d', asBob({ atMs }, [], { ofSuccessor }));
    t.strictSame(Object.keys(a.files()).sort(), ['d/deleted', 'd/open'], `at ${atMs}`);
  }
  for (const path of ['d/renamed', 'd/closed']) {
    await t.rejects(a.restore(path, asBob({}, [], { ofSuccessor })), REFUSED, path);
  }
});
