/**
 * Volumes with rebuilt trees: the same items on devices of other sizes, and no findings from
 * `scoutfs check`.
 */
import { createHash } from 'node:crypto';
import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { BLOCK_LG_SIZE, BTREE_MAX_VAL_LEN, FS_ZONE, SuperBlock } from '../../host/core/format.js';
import { keyBytes, makeKey } from '../../host/core/keys.js';
import { checkVolume } from '../../host/tools/check.js';
import { TreeCursor } from '../../host/tools/check/cursor.js';
import { Reporter } from '../../host/tools/check/report.js';
import { walkContext } from '../../host/tools/check/walk.js';
import { BlockOut } from '../../host/tools/rewrite/out.js';
import { openSource } from '../../host/tools/rewrite/source.js';
import { TreeBuilder } from '../../host/tools/rewrite/tree.js';
import { readOfflineSuper, readSupers } from '../../host/disk/super.js';
import type { Device } from '../../host/env/device.js';
import { openDevice } from '../../host/env/device.js';
import { realRandom } from '../../host/env/random.js';
import { dumpTo, loadFrom } from '../lib/dumps.js';
import { MemDevice } from '../lib/memdevice.js';
import { skipWithoutZstd, tempDir, unpackFixture } from '../lib/shared.js';

/** The items of a volume, newest versions only, as one hash. */
function itemsOf(meta: Device, sb: SuperBlock): string {
  const hash = createHash('sha256');
  for (const { key, value } of openSource(meta, sb).items) hash.update(key).update(value);
  return hash.digest('hex');
}

t.test('trees are rebuilt for smaller devices', { skip: skipWithoutZstd() }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-dump');
  t.teardown(remove);
  // Two mounts, one crashed, and everything there is.
  for (const name of ['two-mounts', 'dirty-crash', 'small-tree', 'empty-v1']) {
    const sub = join(dir, name);
    mkdirSync(sub);
    const old = await openDevice(unpackFixture(name, sub).meta, { readOnly: true });
    const path = join(sub, 'dump');
    await dumpTo(path, old);
    const { sb } = await readOfflineSuper(old);
    const [meta, data] = [new MemDevice('meta', 100 << 20), new MemDevice('data', 16 * 2 ** 30)];
    await loadFrom(path, meta, data);
    const report = await checkVolume(meta, data);
    t.strictSame([report.findings, report.notes], [[], []], `${name}: check is clean`);
    const now = await readSupers(meta, data);
    t.equal(itemsOf(meta, now.meta), itemsOf(old, sb), `${name}: has the same items`);
    t.equal(now.meta.totalMetaBlocks, 1600);
    t.equal(now.meta.fmtVers, sb.fmtVers);
    const small = new MemDevice('small', 1 << 20);
    await loadFrom(path, meta, small, { force: true, offline: true });
    const offline = await checkVolume(meta, small);
    t.strictSame(offline.findings, [], `${name}: check is clean without file data`);
    t.equal(offline.summary.mappedDataBlocks, 0);
    t.equal(offline.summary.entries, report.summary.entries);
    await old.close();
    rmSync(sub, { recursive: true });
  }
});

t.test('a metadata device that is just large enough', { skip: skipWithoutZstd() }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-dump');
  t.teardown(remove);
  const old = await openDevice(unpackFixture('dirty-crash', dir).meta, { readOnly: true });
  const path = join(dir, 'dump');
  await dumpTo(path, old);
  await old.close();
  const data = new MemDevice('data', 2 ** 30);
  const tiny = new MemDevice('tiny', 1033 * BLOCK_LG_SIZE);
  const text = await loadFrom(path, tiny, data).then(() => '', (e: unknown) => String(e));
  const needed = Number(/ (\d+) \(\S+ \S+\) are needed; use a larger device/.exec(text)?.[1]);
  t.equal(tiny.units.size, 0, 'nothing was written');
  await t.rejects(loadFrom(path, new MemDevice('less', (needed - 1) * BLOCK_LG_SIZE), data),
    { code: 'DEVICE_TOO_SMALL' });
  const enough = new MemDevice('enough', needed * BLOCK_LG_SIZE);
  await loadFrom(path, enough, data);
  t.strictSame((await checkVolume(enough, data)).findings, []);
});

t.test('a tree of three levels', async (t) => {
  const meta = new MemDevice('meta', 2 ** 30);
  const out = new BlockOut(7n, realRandom, {
    write: (blkno, block) => meta.write(blkno * BLOCK_LG_SIZE, block),
  });
  const tree = new TreeBuilder(out);
  const value = new Uint8Array(BTREE_MAX_VAL_LEN);
  // A leaf has 59 of these, a parent 825 leaves.
  const items = 825 * 59 + 1;
  for (let i = 1; i <= items; i++) {
    tree.add({ key: keyBytes(makeKey({ zone: FS_ZONE, first: BigInt(i) })), seq: 1, value });
    await out.drain();
  }
  const root = tree.finish();
  await out.drain();
  t.equal(root.height, 3);
  const report = new Reporter(10);
  const none = SuperBlock.read(new DataView(new ArrayBuffer(SuperBlock.size)), 0);
  const ctx = walkContext(meta,
    { ...none, hdr: { ...none.hdr, fsid: 7n }, totalMetaBlocks: out.nextBlkno }, { report });
  const cursor = new TreeCursor(ctx, { root, name: 'the tree', place: 'the fs tree' });
  let seen = 0;
  while (cursor.next()) seen++;
  t.equal(seen, items);
  t.strictSame([report.findings, report.notes], [[], []]);
});
