/**
 * Repair after several faults at once, on failing devices, and its rarer refusals. The oracles are
 * docs/repair.md and docs/reference/repair-report.md.
 */
import { deepStrictEqual } from 'node:assert';
import { createHash } from 'node:crypto';
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_MAGIC_BTREE, BLOCK_SM_SIZE, FS_ZONE, LOG_TREES_ZONE, LogTrees,
  QUORUM_EVENT_BEGIN, ROOT_INO, SUPER_BLKNO, SuperBlock } from '../../host/core/format.js';
import { configuredSlots, slotArray } from '../../host/disk/quorum_slots.js';
import { hashBuckets } from '../../host/disk/tree.js';
import { refOf } from '../../host/tools/check/blocks.js';
import { ONES } from '../../host/tools/check/keys.js';
import { probeOutdated } from '../../host/tools/repair/newer.js';
import { readTorn } from '../../host/tools/repair/torn.js';
import { versionAt } from '../../host/tools/repair/version.js';
import { OwnQuorumBlock } from '../../host/server/quorum/own_block.js';
import { VolumeEditor, viewOf } from '../lib/damage.js';
import { MemDevice } from '../lib/memdevice.js';
import { quotaItem } from '../lib/samples.js';
import { SimArchive } from '../lib/simarchive.js';
import type { SimMount } from '../lib/simmount.js';
import { Pair } from './disk.js';
import { compare, contentsOf } from './oracle.js';
import { edited, refusalOf, repaired, volumeAfter, zeroBlocks, zeroSuper } from './scripted.js';
import type { Edit } from './scripted.js';

const SECTORS = BLOCK_LG_SIZE / BLOCK_SM_SIZE;
/** Offset of the zone of the first item in a leaf. */
const FIRST_ZONE = 81;
const LARGE_BLOCKS = 400;

/** Fills several leaves. The files `b` take several transactions. */
const create = (prefix: string) => async ({ kernel }: SimMount): Promise<void> => {
  for (let i = 0; i < 8; i++) {
    const bytes = prefix === 'a' && i === 0 ? LARGE_BLOCKS * BLOCK_SM_SIZE : 1000;
    const ino = await kernel.writeFile(ROOT_INO, `${prefix}${i}`, Buffer.alloc(bytes, 'data'));
    await kernel.setxattr(ino, 'user.pad', Buffer.alloc(9000, 'pad'));
    if (prefix === 'b' && i % 2 === 1) await kernel.fsync(ino);
  }
};

/** The blocks with file system items and all parents, including older copies. */
function itemBlocks({ meta, data }: Pair): number[] {
  const v = new VolumeEditor(meta, data);
  return [...meta.written].filter((b) => viewOf(v.readBlock(b)).getUint32(4, true)
    === BLOCK_MAGIC_BTREE && v.readNode(b).items.some((i) => i.key.zone <= FS_ZONE));
}

const base = await volumeAfter(create('a'), create('b'), create('c'));
const before = await contentsOf(base.meta);
const editor = new VolumeEditor(base.meta, base.data);
const sb = editor.sb();
const logRoot = editor.logs().map((lt) => lt.itemRoot).find((root) => root.height > 1);
if (logRoot === undefined) throw new Error('no log tree has a parent');
const [fsLeaf = 0] = editor.blocks(sb.fsRoot, 0);
const logsRoots = [...base.meta.written].filter((b) =>
  editor.readBlock(b)[FIRST_ZONE] === LOG_TREES_ZONE);
const loseSuper: Edit = (_, { meta }) => { zeroSuper(meta); };
const loseAllocator = zeroBlocks(...sb.metaAlloc.map((a) => a.root.ref.blkno).filter(Boolean));
/** A misdirected write: the header has another block number. */
const strayCopy: Edit = (v) => { v.writeBlock(sb.totalMetaBlocks - 1, v.readBlock(fsLeaf)); };
const editDataSuper = (fields: Partial<SuperBlock>): Edit => (v) => {
  v.editSmall('data', SUPER_BLKNO, (b) => {
    SuperBlock.write(b, 0, { ...SuperBlock.read(b, 0), ...fields });
  });
};
const editSuper = (fields: Partial<SuperBlock>): Edit => (v) => {
  v.editSuper((s) => { Object.assign(s, fields); });
};

/** Repairs, and verifies that the report explains every difference. */
async function verified(what: string, ...edits: Edit[]): ReturnType<typeof repaired> {
  const after = await repaired(edited(base, ...edits));
  const { violations } = compare(before, after, after.report, { leaves: [], hasHiddenFlip: false });
  deepStrictEqual({ what, violations }, { what, violations: [] });
  return after;
}

await t.test('a lost parent and another lost block', async (t) => {
  for (const [name, root] of Object.entries({ fs: sb.fsRoot, log: logRoot })) {
    for (const leaf of editor.blocks(root, 0).slice(1, 2)) {
      const { files } = await verified(`${name} leaf ${leaf}`, zeroBlocks(root.ref.blkno, leaf));
      t.ok(files.size > before.files.size - 8, 'the files in the other leaves are kept');
    }
  }
  await verified('log root and allocator', zeroBlocks(logRoot.ref.blkno), loseAllocator, strayCopy);
  await verified('logs_root and allocator', zeroBlocks(sb.logsRoot.ref.blkno), loseAllocator);
  await verified('log root checksum and super block', loseSuper, strayCopy, (v) => {
    v.editBlock(logRoot.ref.blkno, (b) => { b.setUint32(0, 0); }, false);
  });
  const { lines } = await verified('an invalid item in logs_root', (v) => {
    v.editNode(sb.logsRoot.ref.blkno, (items) =>
      items.map((i) => ({ ...i, value: i.value.subarray(8) })));
  });
  t.strictSame(lines, [], 'nothing is lost after a clean unmount');
});

await t.test('the super block and every logs_root are lost', async (t) => {
  const { lines } = await verified('all changes are listed', (v) => {
    v.editNode(v.blocks(logRoot, 0)[0] ?? 0,
      (items) => [...items, { ...quotaItem(5n), seq: BigInt(sb.seq) }]);
  }, loseSuper, zeroBlocks(...logsRoots));
  t.ok(lines.includes('quota') && lines.includes('removed /c7'));
});

await t.test('the super block and the newer logs_roots are lost', async (t) => {
  const mergedSeq = Math.max(...editor.blocks(sb.fsRoot, 0)
    .flatMap((b) => editor.readNode(b).items.map((i) => Number(i.seq))));
  const newer = logsRoots.filter((b) => mergedSeq !== Math.max(...editor.readNode(b).items
    .map((i) => LogTrees.read(viewOf(i.value), 0).maxItemSeq)));
  // The remaining versions list log trees that were merged, and whose blocks are overwritten.
  const live = [sb.fsRoot, logRoot].flatMap((root) => [root.ref.blkno, ...editor.blocks(root, 0)]);
  const { lines } = await verified('all changes are listed', loseSuper,
    zeroBlocks(...newer, ...itemBlocks(base).filter((b) => !live.includes(b))));
  t.strictSame(lines.filter((line) => /\/[ab]/.test(line)), [], 'merged files are intact');
});

await t.test('a repair does not guess the fs tree', async (t) => {
  const loseRoot = zeroBlocks(sb.fsRoot.ref.blkno);
  const loseLists = zeroBlocks(...[...sb.serverMetaAvail, ...sb.serverMetaFreed]
    .map((list) => list.ref.blkno).filter(Boolean));
  t.match(await refusalOf(edited(base, loseRoot, loseAllocator, loseLists)), /older copies/);
  t.match(await refusalOf(edited(base, loseRoot, loseSuper)), /older roots lack changes/);
  const rest = [...base.meta.written].filter((b) => b > 1 && b !== sb.dataAlloc.root.ref.blkno);
  t.match(await refusalOf(edited(base, zeroBlocks(...rest), loseSuper)), /all roots are lost/);
});

await t.test('super blocks that do not allow a repair', async (t) => {
  t.match(await refusalOf(edited(base, editSuper({ fmtVers: 9 }), editDataSuper({ fmtVers: 9 }))),
    /format version 9/);
  t.match(await refusalOf(edited(base, editDataSuper({ fmtVers: 1 }))), /change-format-version/);
  const { meta, data, power } = base.fork();
  t.match(await refusalOf(new Pair(meta.above(power, meta.sizeBytes / 2), data)), /enlarge/);
  t.match(await refusalOf(new Pair(data, meta), { output: new MemDevice('new', meta.sizeBytes) }),
    /name the metadata device first/);
  await new OwnQuorumBlock(meta, sb.hdr.fsid, 77n, 0)
    .record(QUORUM_EVENT_BEGIN, 99, { sec: 1_800_000_000, nsec: 0 });
  t.match(await refusalOf(edited(new Pair(meta, data)), { isCrashed: false }), /slot.*--crashed/);

  const pair = edited(base, loseSuper,
    editDataSuper({ qconf: { version: 1, slots: slotArray([]) } }));
  t.match(await refusalOf(pair), /quorum slots are lost.*-Q/);
  await repaired(pair, { slots: configuredSlots(sb.qconf.slots) });
  t.strictSame(new VolumeEditor(pair.meta, pair.data).sb().qconf.slots, sb.qconf.slots);
});

await t.test('damage without loss', async (t) => {
  for (const [what, edits] of Object.entries<Edit[]>({
    'an unknown volume option': [editSuper({ volopt: { ...sb.volopt, setBits: 2n } })],
    'a lost super block after a resize': [loseSuper, editDataSuper({ totalDataBlocks: 200 })],
    'an unreadable data super block': [(_, { data }) => { data.unreadable.add(SUPER_BLKNO); }],
    'unreadable block lists': [(_, { meta }) => {
      for (const { ref } of sb.serverMetaAvail) meta.unreadable.add(ref.blkno * SECTORS);
    }],
    'a flipped bit in the only super block': [(v, { data }) => {
      v.editSmall('meta', SUPER_BLKNO, (b) => { b.setUint8(850, b.getUint8(850) ^ 4); }, false);
      zeroSuper(data);
    }],
  })) t.equal((await verified(what, ...edits)).report.status, 'repaired', what);
});

await t.test('zeros at the start of the data device count as overwritten', async (t) => {
  const extents = [...before.files].flatMap(([ino, f]) => f.blocks.map(([b]) => ({ ino, b })))
    .sort((x, y) => x.b - y.b);
  // The samples are several blocks apart after the large file, and each small file has one block.
  for (const { b: end } of extents.filter(({ b }) => b > LARGE_BLOCKS).slice(2, 4)) {
    const { report } = await verified(`up to block ${end}`, (_, { data }) => {
      data.poke(0, new Uint8Array(end * BLOCK_SM_SIZE));
    });
    t.strictSame(new Set(report.losses.map((l) => `${l.kind} ${l.ino}`)),
      new Set(extents.filter(({ b }) => b < end).map(({ ino }) => `removed ${ino}`)));
  }
});

await t.test('files from a bad leaf lose their data with the rest of the device', async (t) => {
  const firstBlkno =
    Math.min(...[...before.files.values()].flatMap((f) => f.blocks.map(([blkno]) => blkno)));
  const pair = edited(base, (v) => {
    v.editBlock(fsLeaf, (b) => { b.setUint8(FIRST_ZONE, b.getUint8(FIRST_ZONE) ^ 1); }, false);
  });

  for (const options of [{ dataOverwrittenBytes: base.data.sizeBytes },
    { dataTruncatedBytes: firstBlkno * BLOCK_SM_SIZE }]) {
    const { files, lines } = await repaired(pair.fork(), options);
    t.strictSame([...files.values()].flatMap((f) => f.blocks), []);
    t.ok(lines.includes('removed /a0'));
  }
});

await t.test('a partial hash table of a leaf without a header proves no key absent', async (t) => {
  const volume = await volumeAfter(async ({ kernel }) => {
    for (let i = 0; i < 40; i++) await kernel.writeFile(ROOT_INO, `f${i}`, Buffer.alloc(0));
  });
  const v = new VolumeEditor(volume.meta, volume.data);
  const root = v.logs().map((lt) => lt.itemRoot).find(({ height }) => height === 1);
  if (root === undefined) throw new Error('no log tree is a single leaf');
  const child = { ref: refOf(root.ref), level: 0, low: null, high: ONES };
  const leaf = viewOf(v.readBlock(root.ref.blkno));
  const ids = hashBuckets(leaf).map(([, offset]) => versionAt(leaf, offset).id);

  const { meta } = volume.fork();
  const start = root.ref.blkno * BLOCK_LG_SIZE;
  meta.poke(start, v.readBlock(root.ref.blkno).fill(0, 0, BLOCK_SM_SIZE).fill(0, -512));
  const torn = readTorn(meta, v.sb(), child);
  if (torn === null) throw new Error('the damage was not located');

  const found = new Set([...torn.items, ...torn.withoutValue].map(({ id }) => id));
  t.ok(found.size > 0 && found.size < ids.length);
  t.strictSame(ids.filter((id) => !found.has(id) && !torn.mayLack(id)), []);
});

await t.test('a data device without a super block is refused if its end is erased', async (t) => {
  const last = Math.max(...[...before.files.values()].flatMap((f) => f.blocks.map(([b]) => b)));
  t.match(await refusalOf(edited(base, (_, { data }) => {
    zeroSuper(data);
    data.poke(last * BLOCK_SM_SIZE, new Uint8Array(BLOCK_SM_SIZE));
  })), `--data-truncated ${last * BLOCK_SM_SIZE};`);
});

await t.test('commits of a running server do not make the super block outdated', async (t) => {
  // Later commits have reused the blocks of this super block's lists.
  const serverMetaAvail =
    sb.serverMetaAvail.map((l) => ({ ...l, ref: { blkno: fsLeaf, seq: 1n } }));
  const earlier = { ...sb, seq: 1, serverMetaAvail };
  t.equal(await probeOutdated(base.meta, earlier, 1), null);
  t.equal((await probeOutdated(edited(base, editSuper(earlier)).meta, earlier, 1))?.id,
    'CHK_SUPER_OUTDATED');
});

await t.test('the super block does not switch to blocks that the device has lost', async (t) => {
  const pair = edited(base, zeroBlocks(sb.dataAlloc.root.ref.blkno));
  const write = pair.meta.writeSync.bind(pair.meta);
  pair.meta.writeSync = (offset, buf) => { if (buf.length < BLOCK_LG_SIZE) write(offset, buf); };
  t.match(await pair.repair(), { status: 'not-repaired', reason: /would not be consistent/ });
  t.strictSame(await contentsOf(pair.meta), before);
});

await t.test('--output copies an empty volume that had no predecessor', async (t) => {
  const pair = (await volumeAfter()).fork();
  pair.meta.unreadable.add(100 * SECTORS);
  const { lines } = await repaired(pair, { output: new MemDevice('new', pair.meta.sizeBytes) });
  t.strictSame([lines, pair.power.operations], [[], 0]);
});

await t.test('an unverified file stays online only if its record covers its data', async (t) => {
  const [data, hole] = [Buffer.alloc(BLOCK_SM_SIZE, 'data'), Buffer.alloc(20 * BLOCK_SM_SIZE)];
  const segment = (offset: number, ...parts: Buffer[]): unknown[] => {
    const bytes = Buffer.concat(parts);
    return [offset, bytes.length, '1', 0, createHash('sha256').update(bytes).digest('hex')];
  };
  const lastOffset = data.length + hole.length;
  const [first, last] = [segment(0, data), segment(lastOffset, data)];
  const records = {
    hashedHole: [segment(0, data, hole, data)], skippedHole: [first, last], released: [first, last],
    longRecord: [first, ...Array.from({ length: 20 }, (_, i) =>
      segment((1 + i) * BLOCK_SM_SIZE, hole.subarray(0, BLOCK_SM_SIZE))), last],
    dataBefore: [last], dataAfter: [first], unordered: [last, first], malformed: null,
    unreadable: [first, last],
  };
  const inos = new Map<string, number>();
  const volume = await volumeAfter(async (m) => {
    const [{ kernel }, archive] = [m, new SimArchive(m)];
    for (const [name, segments] of Object.entries(records)) {
      const ino = await kernel.writeFile(ROOT_INO, name, data);
      inos.set(name, ino);
      await kernel.open(ino);
      await kernel.write(ino, lastOffset, data);
      const { dataVersion, dataSeq } = await archive.stat(ino);
      await kernel.setxattr(ino, `scoutfs.hide.arc.${dataVersion}`, Buffer.from(
        JSON.stringify({ size: lastOffset + data.length, dataSeq: `${dataSeq}`, segments })));
      if (name === 'released') await archive.release(ino, 0, 1, dataVersion);
      kernel.release(ino);
    }
    await kernel.writeFile(ROOT_INO, 'deleted', data);
  }, async ({ kernel }) => {
    await kernel.unlink(ROOT_INO, 'deleted');
    await kernel.writeFile(ROOT_INO, 'new', data);
  });
  const { fsRoot } = new VolumeEditor(volume.meta, volume.data).sb();
  const pair = edited(volume,
    zeroBlocks(...itemBlocks(volume).filter((blkno) => blkno !== fsRoot.ref.blkno)));
  const unreadable = (await contentsOf(volume.meta)).files.get(inos.get('unreadable') ?? 0);
  for (const [blkno] of unreadable?.blocks ?? []) pair.data.unreadable.add(blkno);
  const { lines, files } = await repaired(pair);
  t.strictSame([...inos].flatMap(([name, ino]) => (files.get(ino)?.blocks[0] ? name : [])),
    ['hashedHole', 'skippedHole', 'released', 'longRecord']);
  t.strictSame(lines.filter((line) => line.startsWith('offline')),
    ['dataBefore', 'dataAfter', 'unordered', 'malformed', 'unreadable']
      .map((n) => `offline /${n}`));
});
