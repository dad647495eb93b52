/**
 * Repair and rebuild of invalid items, partly readable leaves, and the choice of `lost+found`.
 * The oracles are docs/reference/repair-report.md and, for dumps, docs/prepare.md.
 */
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, DATA_EXTENT_TYPE, DIRENT_TYPE, DT_DIR, DT_FIFO, DT_REG,
  FS_ZONE, INODE_TYPE, ROOT_INO, SEF_OFFLINE, SEF_UNWRITTEN, XATTR_TYPE }
  from '../../host/core/format.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { realSyncScratch } from '../../host/env/scratch.js';
import { num } from '../../host/tools/check/keys.js';
import { MemoryBudget } from '../../host/tools/check/memory.js';
import { anonymized } from '../../host/tools/rewrite/anonymous.js';
import { writeVolume } from '../../host/tools/rewrite/rewrite.js';
import type { RebuildOptions } from '../../host/tools/rewrite/rewrite.js';
import { openSource } from '../../host/tools/rewrite/source.js';
import { FS_CASES } from '../tools/damage_fs.js';
import { VolumeEditor, viewOf } from '../lib/damage.js';
import type { KeyMatch } from '../lib/damage.js';
import { addSamples, extentItem, firstFree, inodeItems, linkItems, xattrItems } from
  '../lib/samples.js';
import { seededRandom } from '../lib/treespace.js';
import { compare, contentsOf } from './oracle.js';
import { edited, refusalOf, repaired, volumeAfter, zeroBlocks } from './scripted.js';
import type { Edit } from './scripted.js';

const HEADER_BLKNO = 24;
const INODE_UID = 76;
const SECTOR_BYTES = 512;

const base = (await volumeAfter()).fork();
const editor = new VolumeEditor(base.meta, base.data);
const s = addSamples(editor);
base.data.poke(s.blkno * BLOCK_SM_SIZE, new Uint8Array(7 * BLOCK_SM_SIZE).fill(1));
const before = await contentsOf(base.meta);
const leaf = editor.sb().fsRoot.ref.blkno;

const itemOf = (ino: number, type: number): KeyMatch =>
  ({ zone: FS_ZONE, first: BigInt(ino), type });
const corrupt = (what: string): Edit => (v) => {
  const found = FS_CASES.find((c) => c.what === what);
  if (found === undefined) throw new Error(`no case '${what}'`);
  found.corrupt(v, s);
};

/** Makes a sector in the unused middle of the leaf unreadable. */
const badSector: Edit = (_, { meta }) => {
  meta.unreadable.add((leaf + 0.5) * BLOCK_LG_SIZE / BLOCK_SM_SIZE);
};

/** Repairs, and verifies that the report explains every difference. @returns the losses */
async function lossesOf(...edits: Edit[]): Promise<string[]> {
  const after = await repaired(edited(base, ...edits));
  const { violations } = compare(before, after, after.report, { leaves: [], hasHiddenFlip: false });
  return [...violations, ...after.report.status === 'consistent' ? ['no damage'] : after.lines];
}

await t.test('an invalid item affects only its own file', async (t) => {
  for (const [what, losses] of Object.entries({
    'stored under another hash': [],
    'the type of another file': [],
    'data of a fifo': [],
    'a block of two files': [],
    'a slash': ['lost+found'],
    'mode of no file type': ['removed /big file'],
    'a size above the maximum': ['removed /big file'],
    'no final NUL': ['removed /ln'],
    'entries of a fifo': ['names /pipe/e', 'lost+found /pipe/e'],
    'the root is a socket': ['attributes /'],
  })) t.strictSame(await lossesOf(corrupt(what)), losses, what);
});

await t.test('damage that users cannot see is no loss', async (t) => {
  t.strictSame(await lossesOf((v) => { v.removeItem(itemOf(s.orphan, INODE_TYPE)); }), [],
    'the inode of an unlinked file');
  t.strictSame(await lossesOf((v) => {
    v.editValue(itemOf(s.dir, DIRENT_TYPE), (_, bytes) => { bytes.fill(0, -1); });
  }), [], 'the name in one of the three items of a link');
});

await t.test('the older of two entries with one name is reported with its path', async (t) => {
  const { lines } = await repaired(edited(base, corrupt('two entries of one name')));
  t.strictSame(lines, ['names /d/e', 'lost+found /d/e']);
});

await t.test('a loss in the archive manager\'s directory is marked', async (t) => {
  const { report } = await repaired(edited(base, (v) => {
    v.addItems(...linkItems(ROOT_INO, '.scoutfs-archive', 50, s.orphan + 1, DT_DIR));
  }));
  t.match(report, { losses: [{ kind: 'attributes', archive: 'state' }], notes: [/archive adopt/] });
});

await t.test('a repair stops if its evidence does not fit in memory', async (t) => {
  t.capture(MemoryBudget.prototype, 'tryCharge', () => false);
  t.match(await refusalOf(edited(base, corrupt('listed, but not found'))), /memory of this host/);
});

await t.test('a repair in place needs free space', async (t) => {
  const pair = edited(await volumeAfter(), (v) => {
    v.editSuper((sb) => { sb.totalMetaBlocks = 1031; });
  });
  t.match(await refusalOf(pair), /are free.*another device with --output/);
});

await t.test('a quota rule from an older copy is restored and reported', async (t) => {
  const { lines, quota } = await repaired(edited(base, (v) => {
    const [copy, blkno] = [v.readBlock(leaf), firstFree(v)];
    viewOf(copy).setBigUint64(HEADER_BLKNO, BigInt(blkno), true);
    v.writeBlock(blkno, copy);
  }, zeroBlocks(leaf)));
  t.strictSame([lines.includes('quota'), quota], [true, before.quota]);
});

await t.test('an invalid quota rule is dropped, and the others stay', async (t) => {
  const { lines, quota } = await repaired(edited(base, corrupt('operation 2')));
  t.strictSame([lines, quota], [['quota'], before.quota]);
});

await t.test('an unreadable ACL restricts the file and removes its capabilities', async (t) => {
  const { report, files } = await repaired(edited(base, (v) => {
    v.addItems(...xattrItems(s.file, 4, 'security.capability', new Uint8Array(20)),
      ...xattrItems(s.file, 5, 'system.posix_acl_access', Buffer.from('not an ACL')));
    v.editItem({ ...itemOf(s.file, XATTR_TYPE), third: 3n },
      (i) => ({ ...i, value: new Uint8Array(0) }));
  }));
  t.match(report.losses, [{ kind: 'xattrs', ino: s.file, restricted: { mode: 0o644 } }]);
  t.equal(files.get(s.file)?.mode, 0o100600);
  t.equal(files.get(s.file)?.xattrs.has('security.capability'), false);
});

await t.test('an invalid extent of a file without online data is no loss', async (t) => {
  const ino = s.orphan + 1;
  for (const [size, offline] of [[0, 0], [5000, 0], [5000, 2]] as const) {
    const { lines, files } = await repaired(edited(base, (v) => {
      v.addItems(...inodeItems({ ino, mode: 0o100644, size, offline }, v.sb().seq),
        ...linkItems(ROOT_INO, 'f', 50, ino, DT_REG), extentItem(ino, 0, 2, 0, 0x80));
    }));
    const file = files.get(ino);
    t.strictSame([lines, file?.size, file?.data !== ''], [[], size, offline > 0]);
  }
});

await t.test('only root can enter the lost+found that is used', async (t) => {
  const dir = s.orphan + 1;
  const newPath = async (mode: number, uid: number, ...edits: Edit[]): Promise<unknown> => {
    const { report } = await repaired(edited(base, corrupt('a directory inside itself'), (v) => {
      v.addItems(...inodeItems({ ino: dir, mode }, v.sb().seq),
        ...linkItems(ROOT_INO, 'lost+found', 50, dir, mode >> 12 === 4 ? DT_DIR : DT_FIFO));
      v.editValue(itemOf(dir, INODE_TYPE), (b) => { b.setUint32(INODE_UID, uid, true); });
    }, ...edits));
    return report.losses.map((l) => l.newPath?.replace(/#\d+/, '#N')).join();
  };
  t.equal(await newPath(0o40700, 0), '/lost+found/#N');
  t.equal(await newPath(0o40710, 0), '/lost+found.1/#N', 'a group can enter it');
  t.equal(await newPath(0o40700, 1000), '/lost+found.1/#N', 'a user owns it');
  t.equal(await newPath(0o10600, 0), '/lost+found.1/#N', 'it is not a directory');
  t.equal(await newPath(0o40700, 0, (v) => {
    v.addItems(...[s.dir, s.subdir].flatMap((n, i) => linkItems(dir, `#${n}`, 2 + i, s.fifo, 0)));
  }), '/lost+found/#N_', 'the name is taken');
});

await t.test('partly readable leaves', async (t) => {
  t.strictSame(await lossesOf(badSector), [], 'all items are recovered, also the quota rule');
  const fromFuture = corrupt('an item of the fs tree from the future');
  for (const edit of [corrupt('the limit changed'), corrupt('an inode of 161 bytes'), fromFuture]) {
    const lines = await lossesOf(edit, badSector);
    t.ok(lines.includes('removed /big file') && lines.includes('quota'),
      'a leaf with further damage is not used');
    t.strictSame(lines.filter((line) => line.startsWith('inode')), []);
  }
});

await t.test('a file whose extents are in a bad sector is removed', async (t) => {
  const ino = s.orphan + 1;
  const { lines } = await repaired(edited(base, (v) => {
    const extents = Array.from({ length: 100 }, (_, i) =>
      extentItem(ino, 2 * i, 1, s.blkno + 100 + i, 0));
    v.addItems(...inodeItems({ ino, mode: 0o100644, size: 1 << 20, online: 100 }, v.sb().seq),
      ...linkItems(ROOT_INO, 'f', 50, ino, DT_REG));
    v.editNode(leaf, (items) => [...items, ...extents]);
    v.editBlock(leaf, (_, bytes) => {
      const at = Buffer.from(bytes).indexOf(extentItem(ino, 0, 1, s.blkno + 150, 0).value);
      bytes.fill(0, at - at % SECTOR_BYTES, at - at % SECTOR_BYTES + SECTOR_BYTES);
    }, false);
  }, badSector));
  t.strictSame(lines.filter((line) => line.startsWith('removed')), ['removed /f']);
});

await t.test('a block that was being staged stays offline when the volume shrinks', async (t) => {
  const pair = base.fork();
  const dataTruncatedBytes = (s.blkno + 3) * BLOCK_SM_SIZE;
  pair.data = pair.data.above(pair.power, dataTruncatedBytes);
  t.strictSame((await repaired(pair, { dataTruncatedBytes })).lines, []);
  const { item } = new VolumeEditor(pair.meta, pair.data)
    .find({ ...itemOf(s.file, DATA_EXTENT_TYPE), second: 14n });
  t.strictSame(item.value, extentItem(s.file, 14, 1, 0, 1).value);
});

await t.test('a file that goes offline keeps its holes, if its extents are complete', async (t) => {
  const ino = s.orphan + 1;
  const extentsAfter = async (online: number): Promise<unknown> => {
    const lost = editor.sb().totalDataBlocks;
    const size = 100 * BLOCK_SM_SIZE;
    const pair = edited(base, (v) => {
      v.addItems(...inodeItems({ ino, mode: 0o100644, size, online, offline: 3 }, v.sb().seq),
        ...linkItems(ROOT_INO, 'f', 50, ino, DT_REG),
        extentItem(ino, 2, 2, lost, 0), extentItem(ino, 4, 3, 0, SEF_OFFLINE),
        extentItem(ino, 20, 5, lost + 10, SEF_UNWRITTEN), extentItem(ino, 99, 1, lost + 20, 0));
    });
    await repaired(pair);

    const { sb } = await readOfflineSuper(pair.meta);
    return Array.from(openSource(pair.meta, sb).items,
      ({ key, value }) => ({ key: key.slice(), flags: value[8] }))
      .filter(({ key }) => key[26] === DATA_EXTENT_TYPE && num(viewOf(key), 0) === ino)
      .map(({ key, flags }) => [num(viewOf(key), 8), num(viewOf(key), 16), flags]);
  };

  // The last block, the length and the flags.
  t.strictSame(await extentsAfter(3), [[6, 5, SEF_OFFLINE], [99, 1, SEF_OFFLINE]]);
  t.strictSame(await extentsAfter(4), [[99, 100, SEF_OFFLINE]], 'any hole can have had data');
});

await t.test('a rebuild of invalid items', async (t) => {
  const rebuilt = async (edit: Edit, opts: Partial<RebuildOptions> = {},
    isAnonymous = false): Promise<Buffer> => {
    const [sb, blocks] = [editor.sb(), [] as Buffer[]];
    const source = openSource(edited(base, edit).meta, sb);
    await writeVolume(isAnonymous ? anonymized(source, new Uint8Array(32), realSyncScratch) : source, sb,
      { write: async (_, block) => { blocks.push(Buffer.from(block)); } },
      { ...sb, random: seededRandom(1), ...opts });
    return Buffer.concat(blocks);
  };
  for (const what of ['a block of two files', 'past the end of the device']) {
    await t.rejects(rebuilt(corrupt(what)), { code: 'BAD_EXTENT' }, what);
    await t.resolves(rebuilt(corrupt(what), { keepFaults: true }));
  }
  // The first part of the xattr is missing, and it follows an ACL, whose value is kept.
  const secrets: Edit = (v) => {
    v.addItems(...xattrItems(s.dir, 0, 'system.posix_acl_access', new Uint8Array(4)),
      ...xattrItems(s.dir, 1, 'user.a', Buffer.alloc(2000, 'secret')).slice(1)
        .map((i) => ({ ...i, key: { ...i.key, second: 0xffffffffn } })),
      ...xattrItems(s.fifo, 0, 'scoutfs.hide.hide.secret', Buffer.from('secret')));
  };
  t.ok((await rebuilt(secrets)).includes('secret'));
  t.notOk((await rebuilt(secrets, {}, true))
    .includes('secret'), 'an anonymous dump has no user data');
});
