/** Directories that a user has restored in part, and changes of owner in shared directories. */
import type { Test } from 'tap';
import t from 'tap';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import type { TreeDirectory } from '../../../host/archiver/restore/tree.js';
import { OwnerRules } from '../../../host/archiver/restore/user/owner_rules.js';
import { ALL } from '../../../host/archiver/restore/user/rights.js';
import { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import { DIR, deleted, inode, line } from '../catalogue/crafted.js';
import type { Options } from '../restore/archive.js';
import { Archive, archived, file, recordOf } from '../restore/archive.js';
import { ALICE, BOB } from './in_process.js';

const SHARED = 0o42775;
const LATER_NS = 2_000_000_000n;
const OF_ALICE = { uid: ALICE.uid };
const OF_BOB = { uid: BOB.uid, mode: 0o100600 };
const RESTORED = { ...OF_ALICE, crtime: LATER_NS };
const WRITTEN = { ...RESTORED, mtime: LATER_NS };
const needsRoot = { skip: process.getuid?.() !== 0 && 'needs root' };

function bobsAccess(): UserAccess {
  const all = (): Promise<number> => Promise.resolve(ALL);
  const none = (): Promise<null> => Promise.resolve(null);
  return new UserAccess({ ...BOB, groups: [BOB.gid] },
    { rights: all, at: none, ofInode: all, ofSuccessor: none, ownerOf: none });
}

const asBob = (): Options => ({ forUser: { access: bobsAccess(), log: () => undefined } });
const top = (ino: number, mode: number, more: Partial<InodeLine> = {}): string =>
  line(ino, mode, [[1, 'd']], more);

type FileLine = (ino: number, dir: number, name: string, more: Partial<InodeLine>) => string;

async function deletedProject(t: Test, subMode = DIR):
Promise<{ a: Archive; old: FileLine; edited: FileLine }> {
  const a = new Archive(t);
  const [first, second] = await a.pack([a.near], 'old', 'edited');
  const old: FileLine = (ino, dir, name, more) => archived(ino, [[dir, name]], first, more);
  a.part([top(2, SHARED, { uid: 0 }), old(3, 2, 'a', OF_ALICE), old(4, 2, 'b', OF_BOB),
    line(5, subMode, [[2, 's']], OF_ALICE), old(6, 5, 'b', OF_BOB), old(7, 2, 'junk', OF_ALICE)]);
  a.part([2, 3, 4, 5, 6, 7].map(deleted));
  return { a, old, edited: (ino, dir, name, more) => archived(ino, [[dir, name]], second, more) };
}

t.test("a colleague's partial restore hides no files", needsRoot, async (t) => {
  const { a, old, edited } = await deletedProject(t);
  const restored = (ino: number, crtime = LATER_NS): string[] => [
    top(ino, SHARED, { ...WRITTEN, crtime }), edited(ino + 1, ino, 'a', WRITTEN),
    line(ino + 2, DIR, [[ino, 's']], { ...RESTORED, crtime })];
  const check = async (when: string): Promise<void> => {
    for (const options of [asBob(), {}]) {
      // The catalogue cannot tell whether Alice has left out `junk`, or restored and deleted it.
      t.match(await a.restore('d', options),
        { status: 4, report: { exceptions: [{ kind: 'omitted', reason: /--at @1\b/ }] } }, when);
      t.strictSame(a.files(), { 'd/a': 'edited', 'd/b': 'old', 'd/s/b': 'old' }, when);
    }
    t.strictSame([a.stat('d').uid, a.stat('d/s').uid], [0, ALICE.uid]);
  };

  a.part(restored(10));
  await check('while it exists');
  t.equal((await a.restore(['d', 'd/a'], { args: { batchPaths: 1 } })).status, 1);
  t.match(a.err, /^d: .*--at @1\b/m, 'a long list reports them');

  a.part([10, 11, 12].map(deleted));
  await check('after its removal');
  a.part(restored(20, 2n * LATER_NS));
  await a.index();
  await check('after a second one');

  a.part([old(30, 20, 'b', { ...OF_BOB, crtime: LATER_NS })]);
  a.part([deleted(30)]);
  await a.restore('d');
  t.strictSame(a.files(), { 'd/a': 'edited', 'd/s/b': 'old' }, 'a later deletion counts');
});

t.test('a partial restore reveals nothing of a private directory', async (t) => {
  const { a } = await deletedProject(t, 0o40700);
  a.part([top(10, SHARED, RESTORED), line(11, DIR, [[10, 's']], RESTORED)]);
  await a.restore('d', asBob());
  t.strictSame(a.files(), { 'd/b': 'old' });
  t.notMatch(a.err, 's/b');
});

t.test('rm -r and mkdir are no partial restore', async (t) => {
  const { a, edited } = await deletedProject(t);
  a.part([top(10, SHARED, WRITTEN), edited(11, 10, 'a', WRITTEN)]);
  await a.restore('d');
  t.strictSame(a.files(), { 'd/a': 'edited' });
});

t.test('nor is a new directory of another user, with preserved mtimes', needsRoot, async (t) => {
  for (const uid of [0, BOB.uid]) {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    a.part([top(2, DIR, { uid }), archived(3, [[2, 'same']], text, { uid }),
      archived(4, [[2, 'obsolete']], text, { uid })]);
    a.part([2, 3, 4].map(deleted));
    a.part([top(10, DIR, WRITTEN), archived(11, [[10, 'same']], text, RESTORED)]);

    await a.restore('d');
    t.strictSame([a.files(), a.stat('d').uid], [{ 'd/same': 'text' }, ALICE.uid]);
  }
});

t.test('a later chown or chmod of a partial restore stays', needsRoot, async (t) => {
  for (const [uid, mode] of [[0, SHARED], [BOB.uid, SHARED], [ALICE.uid, 0o40700]] as const) {
    const { a } = await deletedProject(t);
    a.part([top(10, SHARED, RESTORED)]);
    a.part([top(10, mode, { ...RESTORED, uid })]);

    await a.restore('d');
    t.strictSame([a.files(), a.stat('d').uid], [{ 'd/b': 'old' }, uid]);
    t.match(a.err, /includes 1 deleted name/);
  }
});

t.test('an older version in an unfinished restore is no new work', needsRoot, async (t) => {
  const a = new Archive(t);
  const [first, second, other] = await a.pack([a.near], 'one', 'second', 'from elsewhere');
  a.part([top(2, DIR), archived(3, [[2, 'a']], first)]);
  a.part([archived(3, [[2, 'a']], second)]);
  a.part([2, 3].map(deleted));
  a.part([top(10, 0o41700, WRITTEN), archived(11, [[10, 'a']], first, RESTORED)]);
  t.equal((await a.restore('d', { overwrite: true })).status, 0);

  a.part([deleted(11), archived(12, [[10, 'a']], other, RESTORED)]);
  await t.rejects(a.restore('d', { overwrite: true }), /new or changed files/, 'but cp -p is');
});

t.test('nor is a version that only a record describes', needsRoot, async (t) => {
  const a = new Archive(t);
  const [first] = await a.pack([a.near], 'one');
  a.part([top(2, DIR), file(3, [[2, 'a']], 2, 9, [recordOf(1, first, { mtimeNs: 7n })])]);
  a.part([2, 3].map(deleted));
  a.part([top(10, 0o41700, WRITTEN), archived(11, [[10, 'a']], first, { ...RESTORED, mtime: 7n })]);

  await a.restore('d', { overwrite: true });
  t.strictSame(a.files(), { 'd/a': 'one' });
});

t.test('work in an unfinished restore is reported, and not reverted', needsRoot, async (t) => {
  const { a, old, edited } = await deletedProject(t);
  a.part([top(10, 0o43700, WRITTEN), old(11, 10, 'a', RESTORED)]);
  t.equal((await a.restore('d', { overwrite: true })).status, 0);

  a.part([edited(11, 10, 'a', WRITTEN), edited(12, 10, 'g', WRITTEN)]);
  t.equal((await a.restore('d')).status, 1);
  t.match(a.err, /^d: .*--at @4\b/m);
  await t.rejects(a.restore('d', { overwrite: true }), /--at @4\b.*--at @1\b/);
  await a.restore('d', { atMs: 4000 });
  t.strictSame(a.files(), { 'd/a': 'edited', 'd/g': 'edited' });
});

t.test('chmod go= and a rebuild are no unfinished restore', async (t) => {
  const a = new Archive(t);
  const [old, edited] = await a.pack([a.near], 'old', 'edited');
  a.part([top(2, 0o43770, OF_ALICE), archived(3, [[2, 'f']], old)]);
  a.unwritten.add(old.container);
  a.part([top(8, 0o43700, OF_ALICE), archived(9, [[8, 'f']], edited)], { previous: 0, base: 2 });
  await a.restore('d');
  t.strictSame(a.files(), { 'd/f': 'edited' });
});

t.test("a user does not get root's sticky directory or drop box", async (t) => {
  const rules = new OwnerRules(bobsAccess());
  for (const mode of [SHARED, 0o43770, 0o41777, 0o41733, 0o40733]) {
    const directory = inode(2, mode, [], { uid: 0, gid: BOB.gid });
    const refusal = await rules.whyNotInPlace(directory, {} as TreeDirectory, null, false);
    t.equal(refusal?.kind, mode === SHARED ? undefined : 'denied', mode.toString(8));
  }
});

t.test('a chown affects no file with the same name in another directory', async (t) => {
  const { a, old } = await deletedProject(t);
  a.part([line(10, DIR, [[1, 'e']]), old(11, 10, 'b', OF_BOB)]);
  a.part([old(11, 10, 'b', { ...OF_BOB, ...OF_ALICE }), top(12, DIR),
    old(13, 12, 'b', { ...OF_BOB, ...OF_ALICE })]);
  await a.restore('/', { ...asBob(), atMs: 1000 });
  t.equal(a.files()['d/b'], 'old');
});

t.test('a save by rename and a chown within one part bind the former owner', async (t) => {
  const { a, old } = await deletedProject(t);
  const given = { ...OF_BOB, ...OF_ALICE };
  a.part([old(10, 1, 'f', OF_BOB)]);
  const { user, current } = bobsAccess();
  const access = new UserAccess(user, { ...current,
    at: async () => ({ ...given, dev: 0n, ino: 11, gid: 0, acl: null }),
    rights: async ({ ino }) => (ino === 10 ? 0 : ALL) });
  await t.rejects(a.restore('f', { forUser: { access, log: () => undefined } }), /may not read/);

  a.part([deleted(10), old(11, 1, 'f', given)]);
  await t.rejects(a.restore('f', { ...asBob(), atMs: 3000 }), /may not read/);
});
