/** What a user gets from catalogues in which permissions change. */
import t from 'tap';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { ALL } from '../../../host/archiver/restore/user/rights.js';
import { DIR, deleted, line } from '../catalogue/crafted.js';
import { Archive, archived, file, recordOf, xattr } from '../restore/archive.js';
import {
  OWN, PRIVATE, PRIVATE_DIR, REFUSED, asBob, dir, listed, newChain, sizes,
} from './crafted_access.js';
import { ALICE, BOB } from './in_process.js';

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

t.test('the root is refused to a user who may not list it', async (t) => {
  const a = new Archive(t);
  a.part([line(1, PRIVATE_DIR, [], { uid: ALICE.uid })]);
  await t.rejects(a.restore('/', asBob()), REFUSED);
});
