/**
 * `repair` after the loss of a log tree's leaf whose keys span the volume. A small memory budget
 * stands for a large volume. The oracle is docs/reference/offline-tools.md, "Memory".
 */
import { isDeepStrictEqual } from 'node:util';
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_MAGIC_BTREE, BLOCK_SM_SIZE, DT_FIFO, DT_REG, ROOT_INO, SUPER_BLKNO }
  from '../../host/core/format.js';
import { keyBytes } from '../../host/core/keys.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { superBlockOf, writeVolume } from '../../host/tools/rewrite/rewrite.js';
import { VolumeEditor, compareKey } from '../lib/damage.js';
import { inodeItems, linkItems, xattrItems } from '../lib/samples.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { seededRandom } from '../lib/treespace.js';
import type { Pair } from './disk.js';
import { contentsOf } from './oracle.js';
import type { Contents } from './oracle.js';
import { edited, repaired, volumeAfter, zeroBlocks } from './scripted.js';
import { pairOf } from './volumes.js';

/** The inodes, their entries and the xattrs each exceed the limit on their own. */
const FILES = 8200;
const XATTRS = 16_000;
const LIMIT = { memoryLimitBytes: 6 << 20 };
const CHILDREN = 2;
const FIRST_FILE = 4096;
/** The inode group of the last file. */
const LAST_GROUP = 12_288;
/** The first xattrs have values that span a leaf. */
const LARGE = { count: 4, bytes: 60_000 };
/** The deletions of this many xattrs fill several leaves. */
const TOTALS = 2500;

const xattrName = (i: number): string => `user.dir.${i}`;
const names = Array.from({ length: FILES }, (_, i) => `f${i}`);
const items = [
  ...inodeItems({ ino: ROOT_INO, mode: 0o40755, nlink: 2, nextPos: 3 + FILES,
    size: 'children'.length + names.join('').length }, 1),
  ...inodeItems({ ino: CHILDREN, mode: 0o100600, nextXattr: XATTRS }, 1),
  ...linkItems(ROOT_INO, 'children', 2, CHILDREN, DT_REG),
  ...Array.from({ length: XATTRS }, (_, i) =>
    xattrItems(CHILDREN, i, xattrName(i), Buffer.alloc(i < LARGE.count ? LARGE.bytes : 1))).flat(),
  ...names.flatMap((name, i) => [...inodeItems({ ino: FIRST_FILE + i, mode: 0o10644 }, 1),
    ...linkItems(ROOT_INO, name, 3 + i, FIRST_FILE + i, DT_FIFO)]),
].sort((a, b) => compareKey(a.key, b.key))
  .map(({ key, seq, value }) => ({ key: keyBytes(key), seq: Number(seq), value }));

/** The changes stay in a log tree. */
async function largeVolumeAfter(change: (m: SimMount) => Promise<void>): Promise<Pair> {
  const w = new SimWorld(1);
  const v = await simVolume(w, { metaBytes: 6 * 2 ** 30, dataBytes: 64 << 20 });
  const sb = { ...(await w.run(readOfflineSuper(v.meta))).sb, nextIno: 4 * FIRST_FILE };
  const built = await writeVolume({ items, inodeCount: 2 + FILES, maxSeq: sb.seq }, sb,
    { write: async (blkno, block) => { v.meta.writeSync(blkno * BLOCK_LG_SIZE, block); } },
    { ...sb, random: seededRandom(1) });
  v.meta.writeSync(SUPER_BLKNO * BLOCK_SM_SIZE, superBlockOf(built.sb));

  const m = await w.run(SimMount.start(w.host(1), v, { options: 'meta_reuse=0' }));
  await w.run(m.kernel.openByHandle(CHILDREN));
  await w.run(change(m));
  await w.run(m.unmount());
  return pairOf(v);
}

function logLeaves({ meta, data }: Pair): number[] {
  const v = new VolumeEditor(meta, data);
  return v.logs().filter(({ itemRoot }) => itemRoot.height > 0)
    .flatMap(({ itemRoot }) => v.blocks(itemRoot, 0));
}

const differing = (a: Contents, b: Contents): number[] =>
  [...new Set([...a.files.keys(), ...b.files.keys()])]
    .filter((ino) => !isDeepStrictEqual(a.files.get(ino), b.files.get(ino)));

await t.test('the only leaf of a log tree', async (t) => {
  const base = await largeVolumeAfter(async ({ kernel }) => {
    for (let i = 0; i < 5; i++) {
      await kernel.setxattr(CHILDREN, xattrName(20 + i), Buffer.of(2));
      await kernel.removexattr(CHILDREN, xattrName(10 + i));
    }
    await kernel.unlink(ROOT_INO, names.at(-1) ?? '');
    await kernel.fsync(CHILDREN);
    await kernel.writeFile(ROOT_INO, 'new', Buffer.of());
  });
  const before = await contentsOf(base.meta);
  const [leaf = 0, ...others] = logLeaves(base);
  t.strictSame(others, []);

  const torn = await repaired(edited(base, (_, { meta }) => {
    meta.poke(leaf * BLOCK_LG_SIZE + 8 * BLOCK_SM_SIZE, Buffer.alloc(BLOCK_SM_SIZE, 0xff));
  }), LIMIT);
  t.strictSame([torn.report.status, torn.lines, differing(before, torn)], ['repaired', [], []],
    'a torn leaf keeps all its changes');

  const lost = await repaired(edited(base, zeroBlocks(leaf)), LIMIT);
  t.strictSame(differing(before, lost).filter((ino) => ino > CHILDREN && ino < LAST_GROUP), [],
    'the other inode groups are untouched');
  t.ok(isDeepStrictEqual(lost.files.get(CHILDREN)?.xattrs, before.files.get(CHILDREN)?.xattrs),
    'its older copy has the changes of the first commit');
  t.ok(lost.lines.includes('unknown /'), 'the directory of the new file is reported');
});

await t.test('a leaf with new values of late xattrs', async (t) => {
  const base = await largeVolumeAfter(async ({ kernel }) => {
    for (let i = 0; i < LARGE.count; i++) {
      await kernel.setxattr(CHILDREN, xattrName(i), Buffer.alloc(LARGE.bytes, 1));
    }
  });
  const leaf = logLeaves(base).at(-2) ?? 0;
  const { lines } = await repaired(edited(base, (v, pair) => {
    // Without an older copy of the leaf, only the outdated values in the fs tree are left.
    const live = [...logLeaves(base), ...v.blocks(v.sb().fsRoot, 0)].filter((each) => each !== leaf);
    const hasNewValue = (blkno: number): boolean => {
      const block = Buffer.from(v.readBlock(blkno));
      return block.readUInt32LE(4) === BLOCK_MAGIC_BTREE && block.includes(Buffer.alloc(800, 1));
    };
    zeroBlocks(...[...pair.meta.written].filter((b) => !live.includes(b) && hasNewValue(b)))(v, pair);
  }), LIMIT);
  t.strictSame(lines, ['xattrs /children']);
});

await t.test('a leaf with deletions of a removed file that had many totals', async (t) => {
  const base = await volumeAfter(async ({ kernel }) => {
    const ino = await kernel.writeFile(ROOT_INO, 'large', Buffer.of());
    for (let i = 0; i < TOTALS; i++) {
      await kernel.setxattr(ino, `scoutfs.totl.ref.1.2.${i}`, Buffer.from('5'));
    }
    await kernel.writeFile(ROOT_INO, 'next', Buffer.of());
  }, ({ kernel }) => kernel.unlink(ROOT_INO, 'large'));
  const before = await contentsOf(base.meta);

  // The old leaves in free space also have xattrs whose deletions are still readable.
  for (const leaf of logLeaves(base)) {
    const after = await repaired(edited(base, zeroBlocks(leaf)));
    t.strictSame(differing(before, after), [], `block ${leaf}`);
  }
});
