/**
 * The rules of a shared view that the random histories do not reach: deferred deletions, and an
 * inode that a recovery has brought back with outdated permissions.
 */
import t from 'tap';
import type { Protection } from '../../../host/archiver/restore/user/rights.js';
import type { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import { Audience } from '../../../host/archiver/view/audience.js';
import { ViewSource } from '../../../host/archiver/view/source.js';
import { silentLog } from '../../../host/observe/log.js';
import { DIR, deleted, line } from '../catalogue/crafted.js';
import { Archive, file } from '../restore/archive.js';
import { OWN, PRIVATE, PRIVATE_DIR, asBob, dir, newChain } from '../users/crafted_access.js';
import { BOB } from '../users/in_process.js';
import { itemsOf, kernelOpens, pathOf, restoreAllows } from './audience_oracle.js';

/**
 * The numbers of the parts in which Bob can open a path, by `restore` and in a view from a kit.
 * @param restored the path that he gives to `restore`
 */
async function readableIn(a: Archive, path: string, restored: string[] = []):
Promise<{ restore: number[]; view: number[] }> {
  const recovery = await a.open({});
  await using source = await ViewSource.open(recovery.policy,
    { clock: a.clock, log: silentLog, live: null, openTargets: () => Promise.resolve(recovery) });
  const audience = new Audience(source);

  await using ofBob = await a.open(asBob());
  await ofBob.narrow({ paths: [restored.map((name) => Buffer.from(name))], withTrees: true });

  const parts = { restore: [] as number[], view: [] as number[] };
  for (const item of await itemsOf(source.history.listing)) {
    if (pathOf(item) !== path) continue;

    const { tree, root, entries } = item;
    const shown: Protection[] = [];
    for (const each of [root, ...entries.map(({ inode }) => inode)]) {
      shown.push(await audience.protection(tree, each, BOB.uid));
    }
    if (kernelOpens(BOB, shown)) parts.view.push(tree.head.number);
    if (await restoreAllows(ofBob.access as UserAccess, item)) parts.restore.push(tree.head.number);
  }
  return parts;
}

const SUB = line(3, DIR, [[2, 's']]);
const SECRET = file(4, [[3, 'secret']], 1, 0);

for (const deferred of [[3], [1]]) {
  void t.test(`rm and chmod reveal nothing while inode ${deferred[0]} is deferred`, async (t) => {
    const a = new Archive(t);
    a.part([dir(PRIVATE_DIR), SUB, SECRET, file(5, [[3, 'open']], 1, 0)]);
    a.part([dir(DIR), SUB], { deferred });
    a.part([], { deferred });
    a.part([dir(DIR), SUB, deleted(4)]);
    a.part([], { deferred });

    t.strictSame(await readableIn(a, 'd/s/secret'), { restore: [], view: [] });
    t.strictSame(await readableIn(a, 'd/s/open'), { restore: [4, 5], view: [4, 5] },
      'a deferral alone hides nothing');
  });

  void t.test(`rm and mv reveal nothing while inode ${deferred[0]} is deferred`, async (t) => {
    const [a, moved] = [new Archive(t), line(3, DIR, [[1, 's']])];
    a.part([dir(PRIVATE_DIR), SUB, SECRET]);
    a.part([dir(PRIVATE_DIR), moved], { deferred });
    a.part([moved, deleted(4)]);

    t.strictSame(await readableIn(a, 's/secret'), { restore: [], view: [] });
    t.strictSame(await readableIn(a, 's'), { restore: [3], view: [3] });
  });
}

void t.test('a chmod outlasts a roll-forward that deletes the inode of the dump', async (t) => {
  const a = new Archive(t);
  const kept = file(4, [[2, 'kept']], 1, 0);
  a.part([dir(DIR), file(3, [[2, 'f']], 1, 0, [], PRIVATE), kept]);
  a.part([dir(DIR), file(3, [[2, 'f']], 1, 0), kept], newChain(2));
  a.part([dir(DIR), deleted(3)], { base: 2 });

  t.strictSame(await readableIn(a, 'd/f'), { restore: [], view: [] });
  t.strictSame(await readableIn(a, 'd/kept'), { restore: [1, 2, 3], view: [1, 2, 3] });
});

void t.test('a file that is moved before the first part of a rebuild is left to its owner',
  async (t) => {
    const a = new Archive(t);
    a.part([dir(DIR), file(3, [[2, 'own']], 1, 0, [], { ...OWN, crtime: 7n }),
      file(4, [[2, 'foreign']], 1, 100, [], { crtime: 8n })]);
    a.part([dir(DIR), line(10, PRIVATE_DIR, [[1, 'hidden']]),
      file(11, [[10, 'given away']], 1, 0, [], { ...PRIVATE, crtime: 7n }),
      file(12, [[10, 'foreign']], 1, 100, [], { crtime: 8n })], newChain(2));

    t.strictSame(await readableIn(a, 'd/own', ['d', 'own']), { restore: [1], view: [1] });
    t.strictSame(await readableIn(a, 'd/foreign', ['d', 'foreign']), { restore: [], view: [] });
  });

void t.test('an inode number that a rebuild has reused grants nothing', async (t) => {
  const a = new Archive(t);
  const files = (open: number, closed: number, more = {}): string[] => [dir(DIR),
    file(open, [[2, 'open']], 1, 0, [], { crtime: 7n }),
    file(closed, [[2, 'closed']], 1, 0, [], { crtime: 7n, ...more })];
  const other = (ino: number): string => file(ino, [[2, 'other']], 1, 0, [], { crtime: 8n });
  a.part([...files(3, 4), other(5)]);
  a.part([...files(4, 5, PRIVATE), other(3)], newChain(2));

  t.strictSame(await readableIn(a, 'd/closed'), { restore: [], view: [] });
  t.strictSame((await readableIn(a, 'd/open')).view, [2], 'it has the crtime of the closed file');
  t.strictSame(await readableIn(a, 'd/other'), { restore: [1, 2], view: [1, 2] });
});
