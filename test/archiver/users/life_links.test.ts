/** The successors of files that share one crtime, as in a migrated tree. */
import t from 'tap';
import { groupLine, linkLives } from '../../../host/archiver/restore/user/life_links.js';
import type { TracedLife } from '../../../host/archiver/restore/user/lives.js';
import { SpillTable } from '../../../host/archiver/spill/spill_table.js';
import { memoryScratch } from '../catalogue/oracle.js';

const newTable = (): SpillTable => new SpillTable({ scratch: memoryScratch, chars: 1000 });

/** Its data is the member at `at` of one container. */
function lifeOf(chain: number, ino: number, at: number, ...paths: string[]): TracedLife {
  const first = chain * 10;
  return {
    life: { ino, chain, first, last: first, paths, crtime: '0', isDirectory: false, uid: 0,
      rights: 0, isDeleted: false, deletedIn: null },
    traces: paths.map((path) => ({ path, mtime: '1', segments: [['1', at, 1, `hash ${at}`]] })),
  };
}

const LIVES = [
  lifeOf(0, 2, 100, 'a'), lifeOf(0, 3, 200, 'b', 'link'), lifeOf(0, 4, 300, 'c'), lifeOf(0, 5, 400),
  lifeOf(1, 12, 100, 'a'), lifeOf(1, 13, 200, 'link'), lifeOf(1, 14, 300, 'moved'),
];

/** For each inode of the first chain: its successors at its paths, and then those elsewhere. */
async function links(all: TracedLife[], groupCharsMax?: number):
Promise<Record<number, [number[], number[]]>> {
  await using lives = newTable();
  await lives.addAll(all.map(groupLine));

  const found: Record<number, [number[], number[]]> = {};
  for await (const { ino, chain, namesakes, same } of linkLives(lives, newTable, groupCharsMax)) {
    if (chain > 0) continue;
    const [atPaths, elsewhere] = found[ino] ??= [[], []];
    atPaths.push(...namesakes.map((each) => each.ino));
    if (same !== null && !atPaths.includes(same.ino)) elsewhere.push(same.ino);
  }
  return found;
}

t.test('a small group is matched by path and by copy', async (t) => {
  t.strictSame(await links(LIVES), { 2: [[12], []], 3: [[13], []], 4: [[], [14]], 5: [[], []] });
});

t.test('a group that does not fit into memory is matched by path', async (t) => {
  t.strictSame(await links(LIVES, 600),
    { 2: [[12], []], 3: [[13], []], 4: [[], []], 5: [[], []] });
});

t.test('a renamed file without a shared copy is linked by its earlier path', async (t) => {
  const renamed = lifeOf(0, 2, 100, 'a', 'b');
  renamed.life.paths = ['b'];
  t.strictSame(await links([renamed, lifeOf(1, 12, 200, 'a')]), { 2: [[], [12]] });
});
