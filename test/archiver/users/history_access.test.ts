/** What a user gets from catalogues in which permissions change. No volume restricts it further. */
import t from 'tap';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import type { PartEntry } from '../../../host/archiver/catalogue/state.js';
import { StateFiles } from '../../../host/archiver/catalogue/state.js';
import { Browser } from '../../../host/archiver/restore/browse.js';
import { realFileSystem } from '../../../host/archiver/restore/directory.js';
import type { TreeDirectory } from '../../../host/archiver/restore/tree.js';
import type { Call } from '../../../host/archiver/restore/user/calls.js';
import { CurrentPermissions } from '../../../host/archiver/restore/user/current_permissions.js';
import type { KnownParts } from '../../../host/archiver/restore/user/known_parts.js';
import { readKnownParts } from '../../../host/archiver/restore/user/known_parts.js';
import { remoteFileSystem } from '../../../host/archiver/restore/user/remote_tree.js';
import { ALL } from '../../../host/archiver/restore/user/rights.js';
import { ServedTree } from '../../../host/archiver/restore/user/served_tree.js';
import { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import { State } from '../../../host/archiver/state/state.js';
import { MARKER_KEY } from '../../../host/archiver/targets/marker.js';
import { catalogueJson } from '../../../host/cli/archive/recovery.js';
import { printVersions } from '../../../host/cli/archive/versions.js';
import type { Args, CommandIo } from '../../../host/cli/command.js';
import { asScoutfsError, errnoError, publicError } from '../../../host/observe/errors.js';
import { DIR, deleted, idOf, inode, keyOf, line } from '../catalogue/crafted.js';
import type { Options } from '../restore/archive.js';
import { Archive, archived, file, recordOf, sourceOf, xattr } from '../restore/archive.js';
import { SimCluster } from '../sim_cluster.js';
import { ALICE, BOB } from './in_process.js';

const PRIVATE_DIR = 0o40700;
const PRIVATE = { mode: 0o100600 };
const OWN = { uid: BOB.uid, mode: 0o100600 };
const REFUSED = /not in catalogue part \d+ .*, or you may not read it/;

function asBob(more: Options = {}, log: string[] = [], volume: Partial<CurrentPermissions> = {},
  known?: KnownParts): Options {
  const [all, none] = [() => Promise.resolve(ALL), () => Promise.resolve(null)];
  const access = new UserAccess(BOB,
    { rights: all, at: none, ofInode: all, ofSuccessor: none, ownerOf: none, ...volume }, known);
  return { ...more, forUser: { access, log: (message) => log.push(message) } };
}

/** Restores through the calls to a user's process. @param onWrite sees the data that it gets */
function throughCalls(onWrite: (bytes: Uint8Array) => void, log?: string[]): Options {
  const tree = new ServedTree(realFileSystem, () => undefined);
  const call = async (method: keyof ServedTree, ...args: unknown[]): Promise<unknown> => {
    if (method === 'write') onWrite(args[1] as Uint8Array);
    return await (tree[method] as (...all: unknown[]) => Promise<unknown>)(...args);
  };
  return asBob({ args: { fileSystem: remoteFileSystem(call as Call<ServedTree>, BOB.uid) } }, log);
}

/** The paths of `ls --at`, or without a time of `ls --deleted`. */
async function listed(a: Archive, atMs?: number): Promise<string[]> {
  await using recovery = await a.open(asBob({ atMs }));
  const [browser, paths] = [new Browser(recovery, [sourceOf('d')], null), [] as string[]];
  for await (const { path } of atMs === undefined ? browser.listDeleted() : browser.listAt()) {
    paths.push(path.join('/'));
  }
  return paths;
}

const dir = (mode: number, more: Partial<InodeLine> = {}): string =>
  line(2, mode, [[1, 'd']], more);
const sizes = async (a: Archive, path: string): Promise<number[]> =>
  (await a.versions(path, asBob())).versions.map(({ inode }) => Number(inode.size));

t.test('opening a file or directory reveals nothing from before', async (t) => {
  const closed = { file: [[dir(DIR)], PRIVATE], directory: [[dir(PRIVATE_DIR)], {}],
    root: [[line(1, PRIVATE_DIR, []), dir(DIR)], {}] } as const;
  for (const [what, [lines, mode]] of Object.entries(closed)) {
    const a = new Archive(t);
    const [secret, open] = await a.pack([a.near], 'secret', 'open');
    a.part([...lines, archived(3, [[2, 'f']], secret, mode),
      archived(4, [[2, 'gone']], secret, mode), archived(5, [[2, 'saved']], secret, mode)]);
    // `f` is rewritten in place and `saved` by rename. Neither has a new copy yet.
    a.part([dir(DIR), file(3, [[2, 'f']], 2, 4, [recordOf(1, secret)]), deleted(4), deleted(5),
      file(6, [[2, 'saved']], 1, 4)]);
    await a.restore('d');
    t.strictSame(a.files(), { 'd/f': 'secret', 'd/saved': 'secret' }, `${what}: root falls back`);
    t.equal((await a.restore('d', asBob())).status, 1);
    t.strictSame(a.files(), {}, `${what}: the user does not`);
    await t.rejects(a.restore('d/gone', asBob()), REFUSED);
    await t.rejects(a.restore('d/f', asBob({ atMs: 1000 })), REFUSED);
    a.part([dir(DIR), file(3, [[2, 'f']], 2, 4, [recordOf(2, open)])]);
    t.strictSame(await sizes(a, 'd/f'), [4]);
  }
});

t.test('a user falls back to an earlier version that was readable', async (t) => {
  const a = new Archive(t);
  const [old] = await a.pack([a.near], 'old');
  a.part([dir(DIR), archived(3, [[2, 'f']], old), archived(4, [[2, 'saved']], old),
    archived(7, [[2, 'given']], old, { ...PRIVATE, uid: ALICE.uid })]);
  a.part([dir(DIR), file(3, [[2, 'f']], 2, 9, [recordOf(1, old)]), deleted(4),
    file(5, [[2, 'saved']], 1, 9), file(6, [[2, 'own']], 2, 9, [recordOf(1, old)], OWN),
    file(7, [[2, 'given']], 2, 9, [recordOf(1, old)], OWN)]);
  await a.restore('d', asBob());
  t.strictSame(a.files(), { 'd/f': 'old', 'd/saved': 'old', 'd/own': 'old' },
    'but not to the private contents from before a chown');
});

t.test('a chmod protects earlier versions, also after the deletion', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([dir(DIR), archived(3, [[2, 'f']], text), archived(4, [[1, 'g']], text),
    archived(5, [[1, 'open']], text)]);
  a.part([dir(PRIVATE_DIR), archived(4, [[1, 'g']], text, PRIVATE)]);
  a.part([2, 3, 4, 5].map(deleted));
  await a.index();
  const { report } = await a.restore('/', asBob({ atMs: 1000 }));
  t.strictSame(a.files(), { open: 'text' });
  t.strictSame(report.problems.map(({ path, kind }) => `${path} ${kind}`), ['d denied', 'g denied']);
  for (const path of ['d/f', 'g']) await t.rejects(sizes(a, path), /no version can be restored/);
});

t.test('a chmod after a save by rename protects the replaced file', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const at = (ino: number, name: string, more = {}): string => archived(ino, [[2, name]], text, more);
  a.part([dir(DIR), at(3, 'closed'), at(4, 'reopened'), at(5, 'last')]);
  a.part([dir(DIR), ...[3, 4, 5].map(deleted), at(6, 'closed', PRIVATE), at(7, 'reopened', PRIVATE),
    at(8, 'last', PRIVATE)]);
  // Anyone who can write to the directory could create the next `closed`.
  a.part([dir(DIR), deleted(6), at(7, 'reopened'), at(9, 'closed')]);
  await a.restore('d', asBob({ atMs: 1000 }));
  t.strictSame(a.files(), { 'd/reopened': 'text' });
  await a.restore('d/closed', asBob());
  t.strictSame(a.files(), { closed: 'text' }, 'a later file is not affected');
});

t.test('a private file protects its path also in a directory that replaces another', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([line(4, DIR, [[1, 'new']]), archived(5, [[4, 'f']], text, PRIVATE), dir(DIR),
    archived(3, [[2, 'f']], text)]);
  a.part([deleted(2), deleted(3), line(4, DIR, [[1, 'd']])]);
  a.part([deleted(5)]);
  await t.rejects(a.restore('d/f', asBob({ atMs: 1000 })), REFUSED);
});

t.test('a private file protects its path also after a directory above it is moved', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const sub = line(3, DIR, [[2, 'sub']]);
  const at = (ino: number, name: string, more = {}): string =>
    archived(ino, [[3, name]], text, more);
  a.part([dir(DIR), sub, at(4, 'closed'), at(5, 'reopened')]);
  a.part([dir(DIR), sub, deleted(4), deleted(5), at(6, 'closed', PRIVATE),
    at(7, 'reopened', PRIVATE)]);
  a.part([dir(DIR), sub, at(7, 'reopened')]);
  a.part([line(2, DIR, [[1, 'moved']])]);
  await a.restore('d', asBob({ atMs: 1000 }));
  t.strictSame(a.files(), { 'd/sub/reopened': 'text' });
  await t.rejects(sizes(a, 'd/sub/closed'), /no version can be restored/);
});

t.test('a move into a private directory protects a file, also after the deletion', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const names = ['hidden', 'public', 'linked', 'back', 'closed-later'];
  const to = (ino: number, ...dirs: number[]): string =>
    archived(ino, dirs.map((parent) => [parent, `moved${ino}`]), text);
  const others = (mode: number, laterMode: number): string[] => [line(10, mode, [[1, 'home']]),
    line(11, DIR, [[10, 'sub']]), line(12, DIR, [[1, 'open']]), line(13, laterMode, [[1, 'later']])];
  const own = (parent: number): string => line(8, DIR, [[parent, 'own']], { uid: BOB.uid });
  a.part([dir(DIR), ...names.map((name, i) => archived(3 + i, [[2, name]], text)), own(2),
    archived(9, [[8, 'carried']], text)]);
  a.part([...others(PRIVATE_DIR, DIR), to(3, 11), to(4, 12), to(5, 11, 12), to(6, 11), to(7, 13),
    own(11)]);
  a.part([...others(PRIVATE_DIR, PRIVATE_DIR), to(6, 12)]);
  const check = async (when: string): Promise<void> => {
    await a.restore('d', asBob({ atMs: 1000 }));
    t.strictSame(Object.keys(a.files()).sort(), ['d/back', 'd/linked', 'd/public'], when);
    await t.rejects(sizes(a, 'd/hidden'), /no version can be restored/);
  };
  await check('before the catalogue has the deletion');
  a.part([...others(DIR, DIR), ...[3, 4, 5, 6, 7, 8, 9].map(deleted)]);
  await a.index();
  await check('after the directories were opened');
});

/** Starts a chain, as `rebuild` and `adopt` do. */
const newChain = (number: number): { previous: number; base: number } =>
  ({ previous: 0, base: number });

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

const UNVERIFIED = /catalogue part \d+ is missing or unreadable, so permissions/;

function corrupt(a: Archive, number: number): void {
  for (const target of [a.near, a.far]) target.objects.get(keyOf(number))?.bytes.fill(0);
}

/** Of a volume with that head. Its entries are confirmed unless they state otherwise. */
async function knownParts(a: Archive, written: number,
  entries: Record<number, Partial<PartEntry>> = {}, floor = 1): Promise<KnownParts> {
  const volume = new SimCluster(a.clock).mount().volume();
  await (await State.create(volume))[Symbol.asyncDispose]();
  await using files = await StateFiles.open(volume);
  await files.update(() => ({ head: idOf(written), next: a.parts + 1, floor }));
  for (let n = floor; n <= written || n in entries; n++) {
    await files.setPart(n, { ids: [idOf(n)], timeMs: 0, size: 1, confirmed: true, ...entries[n] });
  }
  return await readKnownParts(volume);
}

/** Each writes the part with that number, so that its lines cannot be read. */
const FAULTS: Record<string, (a: Archive, number: number, lines: string[]) => void> = {
  corrupt(a, number, lines) {
    a.part(lines);
    corrupt(a, number);
  },
  invalid(a, _, lines) {
    a.part(lines.map((text) => text.slice(0, -1)));
  },
  missing(a, _, lines) {
    a.part(lines, { targets: [] });
  },
};

for (const [fault, writeUnreadable] of Object.entries(FAULTS)) {
  t.test(`a chmod protects a file although its part is ${fault}`, async (t) => {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    a.part([dir(DIR), archived(3, [[2, 'f']], text), archived(4, [[2, 'own']], text, OWN)]);
    writeUnreadable(a, 2, [dir(DIR), archived(3, [[2, 'f']], text, PRIVATE)]);
    const known = await knownParts(a, 2);
    const earlier = (volume = {}): Options => asBob({ atMs: 1000 }, [], volume, known);

    await t.rejects(a.restore('d/f', earlier()), REFUSED);
    t.match(a.err, UNVERIFIED);
    await t.rejects(a.restore('d/never', earlier()), REFUSED);
    t.match(a.err, UNVERIFIED, 'the warning does not reveal whether a path exists');
    await t.rejects(a.restore('d', earlier()), REFUSED);
    await t.rejects(a.versions('d/f', earlier()), /no version can be restored/);

    await a.restore('d/own', earlier());
    t.strictSame(a.files(), { own: 'text' }, 'the volume shows that the directory is open');
    const ofInode = async ({ ino }: InodeLine): Promise<number | null> => (ino === 2 ? null : ALL);
    await t.rejects(a.restore('d/own', earlier({ ofInode })), REFUSED, 'unless it was deleted');
  });

  t.test(`a private file protects its path although its part is ${fault}`, async (t) => {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    a.part([dir(DIR), archived(3, [[2, 'f']], text)]);
    a.part([dir(DIR), deleted(3)]);
    writeUnreadable(a, 3, [dir(DIR), archived(4, [[2, 'f']], text, PRIVATE)]);
    a.part([dir(DIR), deleted(4)]);
    await t.rejects(a.restore('d/f', asBob({ atMs: 1000 })), REFUSED);
  });
}

t.test('an unreadable part restricts the history only until the next base', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const open = archived(4, [[2, 'open']], text);
  a.part([dir(DIR), archived(3, [[2, 'f']], text), open]);
  a.part([archived(3, [[2, 'f']], text, PRIVATE).slice(0, -1)]);
  a.part([dir(DIR)]);
  a.part([dir(DIR), deleted(3)]);
  a.unwritten.add(text.container);
  a.part([dir(DIR), open], { base: 5 });
  await t.rejects(a.restore('d/f', asBob()), REFUSED, 'part 3 still has the outdated mode');
  t.strictSame(await listed(a), []);
  t.strictSame([(await a.restore('d', asBob())).status, a.files()], [0, { 'd/open': 'text' }]);

  a.part([deleted(2), deleted(4)], { base: 5 });
  t.strictSame([(await a.restore('d', asBob())).status, a.files()], [1, { 'd/open': 'text' }],
    'a removal that began before that base');
  t.match(a.err, /files may be missing; ask root/);
  t.notMatch(a.err, /--at/);
});

t.test('a part that only an unreachable target has does not count as expired', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([dir(DIR), archived(3, [[2, 'f']], text)]);
  a.part([dir(DIR), deleted(3)]);
  a.part([dir(DIR), archived(4, [[2, 'f']], text, PRIVATE)], { targets: [a.far] });
  a.part([dir(DIR), deleted(4)], { base: 4 });
  a.far.objects.delete(MARKER_KEY);
  await t.rejects(a.restore('d/f', asBob({ atMs: 1000 })), REFUSED);
});

t.test('an interrupted upload and expired parts restrict nothing', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([dir(DIR), archived(3, [[2, 'f']], text)]);
  a.part([dir(DIR), deleted(3)]);
  corrupt(a, 2);
  a.part([dir(DIR), deleted(3)], { previous: 1 });
  a.part([], { targets: [] });
  a.part([dir(DIR)], { base: 5 });
  await a.restore('d/f', asBob({ atMs: 1000 }));
  t.strictSame(a.files(), { f: 'text' });
  t.notMatch(a.err, UNVERIFIED);
});

/** Each continues a history of two parts. */
type Continuation = (a: Archive) => Promise<KnownParts>;

function withoutPart3(a: Archive): void {
  a.part([], { targets: [] });
  a.part([dir(DIR), deleted(3)], { base: 4 });
}

function withInterimParts(a: Archive, targets = [a.near]): Promise<KnownParts> {
  a.part([dir(DIR)], { targets });
  corrupt(a, 3);
  a.part([dir(DIR)]);
  a.part([dir(DIR)], { previous: 2 });
  return knownParts(a, 5, { 3: { confirmed: false }, 4: { confirmed: false } });
}

const HARMLESS: Record<string, Continuation> = {
  'an interrupted upload of the newest part'(a) {
    a.part([dir(DIR)]);
    corrupt(a, 3);
    return knownParts(a, 2, { 3: { confirmed: false } });
  },
  'a corrupt interim part': (a) => withInterimParts(a),
  'a missing interim part': (a) => withInterimParts(a, []),
  'an expired part during an outage'(a) {
    withoutPart3(a);
    a.far.objects.delete(MARKER_KEY);
    return knownParts(a, 4, { 3: { expired: true } });
  },
  'a part below the floor during an outage'(a) {
    withoutPart3(a);
    a.far.objects.delete(MARKER_KEY);
    return knownParts(a, 4, {}, 4);
  },
};

const RESTRICTING: Record<string, Continuation> = {
  'a corrupt later part of another volume'(a) {
    a.part([dir(DIR)]);
    corrupt(a, 3);
    return knownParts(a, 2);
  },
  'a lost part before the newest base'(a) {
    withoutPart3(a);
    return knownParts(a, 4);
  },
  'the unreachable last part of an adopted chain'(a) {
    a.part([dir(DIR)], { targets: [a.far] });
    a.part([dir(DIR)], newChain(4));
    a.far.objects.delete(MARKER_KEY);
    return knownParts(a, 4, { 3: { confirmed: false, size: undefined } });
  },
};

for (const [what, write] of Object.entries({ ...HARMLESS, ...RESTRICTING })) {
  t.test(`${what} restricts ${what in HARMLESS ? 'nothing' : 'earlier versions'}`, async (t) => {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    a.part([dir(DIR), archived(3, [[2, 'f']], text)]);
    a.part([dir(DIR)]);
    const options = asBob({ atMs: 1000 }, [], { ofSuccessor: async () => ALL }, await write(a));

    if (what in HARMLESS) await a.restore('d/f', options);
    else await t.rejects(a.restore('d/f', options), REFUSED);
    t.strictSame(a.files(), what in HARMLESS ? { f: 'text' } : {});
    t.equal(UNVERIFIED.test(a.err), what in RESTRICTING);
  });
}

t.test("a corrupt part before a rebuild does not deny the user's own files", async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([dir(DIR), archived(3, [[2, 'own']], text, OWN)]);
  a.part([dir(DIR), deleted(3)]);
  a.part([dir(DIR)]);
  corrupt(a, 3);
  a.part([line(9, DIR, [[1, 'd']])], newChain(4));
  const withSuccessor = (rights: number): Options => asBob({ atMs: 1000 }, [],
    { ofInode: async ({ ino }) => (ino === 2 ? null : ALL), ofSuccessor: async () => rights });

  await a.restore('d/own', withSuccessor(ALL));
  t.strictSame(a.files(), { own: 'text' });
  await t.rejects(a.restore('d/own', withSuccessor(0)), REFUSED);
});

t.test('a hidden path gives the same output as a missing one', async (t) => {
  const outputs = [];
  for (const name of ['guess', 'other']) {
    const a = new Archive(t);
    a.part([dir(PRIVATE_DIR), line(3, DIR, [[2, name]]), line(4, DIR, [[2, `${name}.old`]])]);
    a.part([dir(PRIVATE_DIR), deleted(4)]);
    const { report, chain, removed, omitsDeleted } =
      await a.restore(['d/guess', 'd/guess.old'], asBob());
    outputs.push([report.toJson(), chain.head.number, removed, omitsDeleted, a.err,
      await sizes(a, 'd/guess').catch((e: unknown) => asScoutfsError(e).message)]);
  }
  t.strictSame(outputs[0], outputs[1]);
});

t.test('a directory that is opened during its removal hides what it had lost before', async (t) => {
  for (const mode of [PRIVATE_DIR, DIR]) {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    const sub = line(3, DIR, [[2, 's']]);
    a.part([dir(mode), sub, archived(4, [[3, 'first']], text), archived(5, [[3, 'last']], text)]);
    a.part([dir(DIR), sub, deleted(4)]);
    a.part([2, 3, 5].map(deleted));
    for (const [path, prefix] of [['d', 'd/s'], ['d/s', 's']] as const) {
      t.equal((await a.restore(path, asBob())).status, mode === DIR ? 0 : 1);
      t.strictSame(Object.keys(a.files()).sort(),
        [...mode === DIR ? [`${prefix}/first`] : [], `${prefix}/last`]);
      t.notMatch(a.err, 'first');
    }
  }
});

t.test('a malformed ACL grants nothing', async (t) => {
  const a = new Archive(t);
  a.part([dir(DIR, { xattrs: [xattr('system.posix_acl_access', 'bad')] })]);
  await t.rejects(a.restore('d', asBob()), REFUSED);
});

t.test('the JSON for a user lacks the error of a target that cannot be listed', async (t) => {
  const [a, log] = [new Archive(t), [] as string[]];
  const [segment] = await a.pack([a.near], 'data');
  a.part([archived(2, [[1, 'f']], segment)]);
  a.far.failing = 'refused';

  const results: unknown[] = [];
  const io = { out: () => undefined, result: (value: unknown) => results.push(value) };
  await using recovery = await a.open(asBob({}, log));
  await printVersions({} as Args, io as unknown as CommandIo, recovery, [sourceOf('f')], null);
  await using snapshot = await recovery.load();
  results.push(catalogueJson(recovery, snapshot));

  const redacted = { unreachable: ['a target is unreachable'] };
  t.match(results, [redacted, redacted]);
  t.notMatch(JSON.stringify(results) + a.err, /injected failure/);
  t.match(log.join(), /target far: .*injected failure/);
});

t.test("a target's error goes to the log only", async (t) => {
  const [a, log] = [new Archive(t), [] as string[]];
  const [text] = await a.pack([a.near], 'text');
  a.part([archived(3, [[1, 'f']], text)]);
  a.near.objects.get('c/1.00.tar')?.bytes.fill(0);
  t.equal((await a.restore('f', asBob({}, log))).status, 1);
  t.match(a.err, /f: no readable copy: ask root/);
  t.notMatch(a.err, 'near');
  t.match(log.join(), /target near: .*SHA-256/);
});

for (const deferred of [[3], [1]]) {
  t.test(`rm and then chmod reveal nothing while inode ${deferred[0]} is deferred`, async (t) => {
    const [a, sub] = [new Archive(t), line(3, DIR, [[2, 's']])];
    const [secret, open] = await a.pack([a.near], 'secret', 'open');
    a.part([dir(PRIVATE_DIR), sub, archived(4, [[3, 'secret']], secret),
      archived(5, [[3, 'open']], open)]);
    a.part([dir(DIR), sub], { deferred });
    await t.rejects(a.restore('d/s/secret', asBob()), REFUSED);
    a.part([], { deferred });
    a.part([dir(DIR), sub, deleted(4)]);
    await a.index();
    await t.rejects(a.restore('d/s/secret', asBob()), REFUSED);
    await t.rejects(sizes(a, 'd/s/secret'), /no version/);
    t.notMatch([await listed(a), await listed(a, 3000)].join(), 'secret');
    await a.restore('/', asBob({ atMs: 3000 }));
    t.strictSame(a.files(), {});
    t.strictSame(await listed(a, 4000), ['d/s', 'd/s/open'], 'afterwards the rest is visible');
    a.part([], { deferred });
    t.strictSame(await listed(a, 5000), ['d/s', 'd/s/open'], 'a deferral alone hides nothing');
    a.part([2, 3, 5].map(deleted));
    await a.restore('d', asBob());
    t.strictSame(a.files(), { 'd/s/open': 'open' });
  });
}

t.test('a user gets no bytes from a guessed offset in a repacked container', async (t) => {
  const [a, large] = [new Archive(t), (text: string): Buffer => Buffer.alloc(9 << 20, text)];
  const [, own, secret] = await a.pack([a.near], 'x'.repeat(1 << 20), large('own'), large('secret'));
  a.part([archived(3, [[1, 'f']], own, OWN)]);
  // No ledger names the new object yet, and the old one is corrupt.
  await a.copy(1n, a.near, '01', [own, secret]);
  a.near.objects.get('c/1.00.tar')?.bytes.fill(0);
  const hasSecret: boolean[] = [];
  await a.restore('f', throughCalls((b) => hasSecret.push(Buffer.from(b).includes('secret'))));
  t.strictSame(new Set(hasSecret), new Set([false]));
});

t.test('an exceeded quota ends the restore, and an internal error goes to the log', async (t) => {
  const [a, log] = [new Archive(t), [] as string[]];
  const [text] = await a.pack([a.near], 'text');
  a.part([archived(3, [[1, 'f']], text)]);
  await t.rejects(a.restore('f', throughCalls(() => { throw publicError('EDQUOT', 'quota'); })),
    { message: /^quota; run the same command again/, data: { isPublic: true } });
  await a.restore('f', throughCalls(() => { throw errnoError('EIO', '/secret/path'); }, log));
  t.match(a.err, /^f: ask root/m);
  t.match(log.join(), '/secret/path');
});

t.test('a mount that denies root hides its path, and fails nothing else', async (t) => {
  const root = { openEntry: () => Promise.reject(errnoError('EACCES')) };
  const volume = new SimCluster(new Archive(t).clock).mount().volume();
  const current = new CurrentPermissions(BOB, volume, root as unknown as TreeDirectory);
  t.equal(await current.rights(inode(99, DIR, []), [Buffer.from('sshfs')]), 0);
});

const GIVEN = { ...PRIVATE, uid: ALICE.uid };

t.test('a chown binds the former owner, also after the deletion', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const at = (ino: number, name: string, more: Partial<InodeLine> = OWN): string =>
    archived(ino, [[2, name]], text, more);
  a.part([dir(DIR), at(3, 'given'), at(4, 'readable'), at(5, 'saved'), at(6, 'reused'),
    at(7, 'returned')]);
  a.part([dir(DIR), deleted(5), at(8, 'saved'), deleted(6), at(7, 'returned', GIVEN)]);
  a.part([dir(DIR), at(3, 'renamed', GIVEN), at(4, 'readable', { uid: ALICE.uid }),
    at(8, 'saved', GIVEN), at(9, 'reused', GIVEN), at(7, 'returned')]);

  for (const when of ['before', 'after']) {
    await a.restore('d', asBob({ atMs: 1000 }));
    t.strictSame(Object.keys(a.files()).sort(), ['d/readable', 'd/returned', 'd/reused'], when);
    await t.rejects(sizes(a, 'd/given'), /no version can be restored/);
    a.part([dir(DIR), ...[3, 4, 7, 8, 9].map(deleted)]);
    await a.index();
  }
});

t.test('a chown binds the former owner before the next part, and after a rebuild', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([dir(DIR), archived(3, [[2, 'f']], text, OWN)]);
  await t.rejects(a.restore('d/f', asBob({}, [], { ownerOf: async () => ALICE.uid,
    rights: async ({ ino }) => (ino === 3 ? 0 : ALL) })), REFUSED);

  a.part([dir(DIR), archived(9, [[2, 'f']], text, { ...GIVEN, crtime: 3n })], newChain(2));
  await t.rejects(a.restore('d/f', asBob({ atMs: 1000 })), REFUSED);
});

const UNFINISHED_DIR = 0o41700;

for (const uid of [0, ALICE.uid]) {
  t.test(`an unfinished restore of uid ${uid} hides no history`, async (t) => {
    const a = new Archive(t);
    const [text, secret] = await a.pack([a.near], 'text', 'secret');
    a.part([dir(DIR), archived(3, [[2, 'f']], text), archived(4, [[2, 'own']], text, OWN)]);
    a.part([...[2, 3, 4].map(deleted), line(5, UNFINISHED_DIR, [[1, 'd']], { uid, crtime: 5n }),
      archived(6, [[5, 'f']], secret), archived(7, [[5, 'secret']], secret)]);

    for (const when of ['while it exists', 'after its removal']) {
      for (const options of [{}, asBob(), asBob({ atMs: 1000 })]) {
        await a.restore('d', options);
        t.strictSame(a.files(), { 'd/f': 'text', 'd/own': 'text' }, when);
      }
      await a.restore('d/f', asBob());
      t.strictSame(a.files(), { f: 'text' });
      t.strictSame(await listed(a), ['d', 'd/f', 'd/own']);
      await t.rejects(a.restore('d/secret', asBob()), REFUSED);
      a.part([5, 6, 7].map(deleted));
    }
  });
}

t.test('chmod 1700 is no unfinished restore', async (t) => {
  for (const ino of [2, 5]) {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    const withMode = (mode: number): string => line(ino, mode, [[1, 'd']], { uid: ALICE.uid });
    a.part([dir(DIR), archived(3, [[2, 'f']], text)]);
    a.part([...ino === 2 ? [] : [deleted(2)], deleted(3), withMode(DIR)]);
    a.part([withMode(UNFINISHED_DIR), archived(6, [[ino, 'new']], text)]);

    await t.rejects(a.restore('d/f', asBob()), REFUSED);
    await t.rejects(a.restore('d', asBob()), REFUSED);
    await a.restore('d');
    t.strictSame(a.files(), { 'd/new': 'text' }, 'root gets the newest state');
  }
});

t.test('--at uses a later copy, unless access was revoked since', async (t) => {
  const a = new Archive(t);
  a.part([dir(DIR), file(3, [[2, 'open']], 1, 4), file(4, [[2, 'closed']], 1, 6)]);
  const [open, secret] = await a.pack([a.near], 'open', 'secret');
  a.part([dir(DIR), archived(3, [[2, 'open']], open),
    archived(4, [[2, 'closed']], secret, PRIVATE)]);

  const { report } = await a.restore('d', asBob({ atMs: 1000 }));
  t.strictSame(a.files(), { 'd/open': 'open' });
  t.match(report.problems, [{ path: 'd/closed', kind: 'denied' }]);
});
