/**
 * `check` and `repair` of an inode with very many xattrs, like the catalogue's `children`. A small
 * memory budget stands for a large volume. The oracle is docs/reference/offline-tools.md, "Memory".
 */
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, DT_REG, FS_ZONE, INODE_TYPE, ROOT_INO, SUPER_BLKNO, SrchFile }
  from '../../host/core/format.js';
import { keyBytes } from '../../host/core/keys.js';
import { checkVolume } from '../../host/tools/check.js';
import { MemoryBudget } from '../../host/tools/check/memory.js';
import { xattrOf } from '../../host/tools/repair/inode.js';
import { KEPT_XATTR_ITEMS, Node } from '../../host/tools/repair/node.js';
import { idAt } from '../../host/tools/repair/version.js';
import { superBlockOf, writeVolume } from '../../host/tools/rewrite/rewrite.js';
import { VolumeEditor, compareKey, item, key, viewOf } from '../lib/damage.js';
import type { Item } from '../lib/damage.js';
import { indxKey, inodeItems, linkItems, xattrItems } from '../lib/samples.js';
import { seededRandom } from '../lib/treespace.js';
import type { Pair } from './disk.js';
import { contentsOf } from './oracle.js';
import { edited, repaired, volumeAfter, zeroBlocks } from './scripted.js';
import type { Edit } from './scripted.js';

const N = 60_000;
const INO = 1024;
const NAME = 'children';
const INODE_MODE = 84;
/** Less than 100 bytes for each xattr, including all buffers. */
const CHECK_LIMIT = { memoryLimitBytes: 5 << 20 };
const REPAIR_LIMIT = { memoryLimitBytes: 10 << 20 };

const stored = ({ key, seq, value }: Item): { key: Uint8Array; seq: number; value: Uint8Array } =>
  ({ key: keyBytes(key), seq: Number(seq), value });
const sorted = (items: Item[]): Item[] => items.sort((a, b) => compareKey(a.key, b.key));

/** Every thousandth has several parts. The srch entries stand for those of archived files. */
const xattrs = Array.from({ length: N }, (_, id) => xattrItems(INO, id,
  `scoutfs.hide.srch.arc.dir.${id}`, Buffer.alloc(id % 1000 === 0 ? 2000 : 4, id))).flat();

async function crowdedVolume(): Promise<Pair> {
  const pair = (await volumeAfter()).fork();
  const sb = { ...new VolumeEditor(pair.meta, pair.data).sb(), nextIno: 2 * INO };
  const total = Buffer.alloc(16);
  total.writeUInt32LE(7, 0);
  total.writeUInt32LE(1, 8);
  const items = sorted([
    ...inodeItems({ ino: ROOT_INO, mode: 0o40755, nlink: 2, size: NAME.length, nextPos: 3 }, 1),
    ...inodeItems({ ino: INO, mode: 0o100600, nextXattr: N + 2 }, 1),
    ...linkItems(ROOT_INO, NAME, 2, INO, DT_REG), ...xattrs,
    ...xattrItems(INO, N, 'scoutfs.totl.a.1.2.3', Buffer.from('7')),
    item(key(12, 1, 0, 2, 3), total),
    ...xattrItems(INO, N + 1, 'scoutfs.indx.a.1.2', Buffer.alloc(0)),
    item(indxKey(1n, 2n, BigInt(INO), BigInt(N + 1))),
  ]).map(stored);

  const built = await writeVolume({ items, inodeCount: 2, maxSeq: sb.seq }, sb,
    { write: async (blkno, block) => { pair.meta.poke(blkno * BLOCK_LG_SIZE, block); } },
    { ...sb, random: seededRandom(1) });
  pair.meta.poke(SUPER_BLKNO * BLOCK_SM_SIZE, superBlockOf(built.sb));
  return pair;
}

const base = await crowdedVolume();
const before = (await contentsOf(base.meta)).files.get(INO)?.xattrs ?? new Map<string, string>();

const findingsOf = async ({ meta, data }: Pair): Promise<string[]> =>
  (await checkVolume(meta, data, CHECK_LIMIT)).findings.map((f) => f.id);

/** A leaf that has only xattrs, far behind the first ones. */
const lateLeaf = (v: VolumeEditor, fromEnd = 5): number =>
  v.blocks(v.sb().fsRoot, 0).at(-fromEnd) ?? 0;
const loseLateLeaf: Edit = (v, pair) => { zeroBlocks(lateLeaf(v))(v, pair); };

/** @returns the losses, and the names of the xattrs that are missing or differ */
async function outcomeOf(pair: Pair): Promise<[lines: string[], names: string[]]> {
  const { lines, files, report } = await repaired(pair, REPAIR_LIMIT);
  const after = files.get(INO)?.xattrs;
  return [report.status === 'consistent' ? ['no damage'] : lines,
    [...before.keys()].filter((name) => after?.get(name) !== before.get(name))];
}

await t.test('check takes the volume', async (t) => {
  t.equal(before.size, N + 2);
  t.strictSame(await findingsOf(base), []);
});

await t.test('ids and padding are corrected anywhere among the xattrs', async (t) => {
  const [first] = sorted([...xattrs]);
  const isSingle = (i: Item): boolean => i.value.length < 100;
  const pair = edited(base, (v) => {
    const other = v.readNode(lateLeaf(v, 9)).items.find(isSingle);
    v.editNode(lateLeaf(v), (items) => {
      const [a, b, c, d] = items.filter(isSingle) as [Item, Item, Item, Item];
      a.key.third = first?.key.third ?? 0n;
      b.key.third = other?.key.third ?? 0n;
      c.key.third = 2n ** 40n;
      d.value[3] = 1;
      return items;
    });
  });
  const ofXattrs = (await findingsOf(pair)).filter((id) => id.startsWith('CHK_XATTR'));
  t.strictSame(ofXattrs.sort(), ['CHK_XATTR_HEADER', ...Array<string>(3).fill('CHK_XATTR_ID')]);
  t.strictSame(await outcomeOf(pair), [[], []]);
});

await t.test('a lost leaf loses only its own xattrs', async (t) => {
  const v = new VolumeEditor(base.meta, base.data);
  const ids = new Set(v.readNode(lateLeaf(v)).items.map((i) => i.key.third));
  const lost = xattrs.filter((i) => i.key.fourth === 0 && ids.has(i.key.third));
  const [lines, names] = await outcomeOf(edited(base, loseLateLeaf));
  t.strictSame(lines, [`xattrs /${NAME}`]);
  t.strictSame(names.sort(), lost.map((i) => xattrOf(i.value).name).sort());
});

await t.test('a lost leaf is restored from among old copies of all leaves', async (t) => {
  const rewritten = edited(base, (v) => { v.editSuper((sb) => { sb.inodeCount++; }); });
  await repaired(rewritten, REPAIR_LIMIT);
  t.strictSame(await outcomeOf(edited(rewritten, loseLateLeaf)), [[], []]);
});

await t.test('an invalid inode is removed with its xattrs, totals and index items', async (t) => {
  const pair = edited(base, (v) => {
    v.editValue({ zone: FS_ZONE, first: BigInt(INO), type: INODE_TYPE },
      (value) => { value.setUint32(INODE_MODE, 0o600, true); });
  });
  const { lines, files } = await repaired(pair, REPAIR_LIMIT);
  t.strictSame([lines, [...files.keys()]], [[`removed /${NAME}`], [ROOT_INO]]);
});

await t.test('a lost srch file takes no memory for its entries', async (t) => {
  const pair = edited(base, (v, p) => {
    const [file] = v.readNode(v.sb().srchRoot.ref.blkno).items as [Item];
    zeroBlocks(SrchFile.read(viewOf(file.value), 0).ref.blkno)(v, p);
  });
  t.match(await findingsOf(pair), { length: 1, 0: /^CHK_BLOCK_/ });
  t.strictSame(await outcomeOf(pair), [[], []]);
});

await t.test('a loaded inode keeps only its first xattrs and those that a repair reads', async (t) => {
  const read = ['system.posix_acl_access', 'system.posix_acl_default', 'security.capability',
    'scoutfs.hide.arc.7', 'scoutfs.hide.arc.copy.tape'];
  const sb = new VolumeEditor(base.meta, base.data).sb();
  const node = new Node(INO, { sb, memory: new MemoryBudget() });
  const items = [...xattrs, ...read.flatMap((name, i) => xattrItems(INO, N + i, name, Buffer.of()))];
  for (const { key, seq, value } of sorted(items).map(stored)) {
    node.add({ id: idAt(viewOf(key), 0), seq, value });
  }
  node.closeXattr();

  const late = node.xattrs.slice(KEPT_XATTR_ITEMS).map(({ value }) => xattrOf(value).name);
  t.strictSame(late.sort(), read.sort());
  t.equal(node.omitted?.hasHidden, true);
});
