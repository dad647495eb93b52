/**
 * The scrub finds corruption in every block that `check` reads, and reports nothing else, also
 * while the volume changes and reuses its blocks.
 */
import t from 'tap';
import { rateLimit } from '../../host/admin/pacing.js';
import * as F from '../../host/core/format.js';
import { checkVolume } from '../../host/tools/check.js';
import { readOnlyDevice } from '../../host/disk/read_only.js';
import { scrubVolume } from '../../host/disk/scrub.js';
import type { Device } from '../../host/env/device.js';
import { errnoError } from '../../host/observe/errors.js';
import { VolumeEditor } from '../lib/damage.js';
import { nightly } from '../lib/mounted.js';
import { OverlayDevice } from '../lib/overlay.js';
import { SimClock } from '../lib/simclock.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { corruptionGroups } from '../lib/corruption_groups.js';

const SECTOR_BYTES = 4096;

/** A view of a device in which `seen` may change or reject each large block that is read. */
function through(meta: Device, seen: (blkno: number, bytes: Uint8Array) => void): Device {
  return readOnlyDevice(meta.path, meta.sizeBytes, (offset, bytes) => {
    meta.readSync(offset, bytes);
    if (bytes.length === F.BLOCK_LG_SIZE) seen(offset / F.BLOCK_LG_SIZE, bytes);
  });
}

const groups = await corruptionGroups(t);
const editorOf = (name: string): VolumeEditor =>
  groups.find(([n]) => n === name)?.[1] as VolumeEditor;

void t.test('reads the blocks that check reads', async (t) => {
  for (const name of ['log trees of a crashed mount', 'merges', 'freeing', 'srch files']) {
    const { meta, data } = editorOf(name);
    const [checked, scrubbed] = [new Set<number>(), new Set<number>()];
    const { notes } = await checkVolume(through(meta, (b) => checked.add(b)), data);
    const { bad } = await scrubVolume(through(meta, (b) => scrubbed.add(b)), { data });
    t.strictSame(bad, [], name);
    t.strictSame([...scrubbed].filter((b) => !checked.has(b)), [], 'no free block');
    const lost = notes.map((n) => n.blkno);
    const missed = [...checked].filter((b) => !scrubbed.has(b) && !lost.includes(b));
    const editor = editorOf(name);
    const magicOf = (b: number): number => Buffer.from(editor.readBlock(b)).readUInt32LE(4);
    // One of the compactions is deleting its inputs.
    const isDeleted = (b: number): boolean => name === 'srch files' &&
      (magicOf(b) === F.BLOCK_MAGIC_SRCH_BLOCK || magicOf(b) === F.BLOCK_MAGIC_SRCH_PARENT);
    t.strictSame(missed.filter((b) => !isDeleted(b)), [], 'all blocks in use');
    t.ok([...scrubbed].some(isDeleted) || name !== 'srch files', 'the other srch files');
  }
});

void t.test('names exactly the corrupt block', async (t) => {
  const { meta } = editorOf('srch files');
  const all = new Set<number>();
  await scrubVolume(through(meta, (b) => all.add(b)));
  const damages: [id: string, damage: (bytes: Uint8Array) => void][] = [
    ['BLOCK_CHECKSUM', (bytes) => { bytes.fill(0xa5, 15 * SECTOR_BYTES); }],
    ['BLOCK_READ', () => { throw errnoError('EIO'); }],
    // A lost write leaves another valid block.
    ['BLOCK_HEADER', (bytes) => { meta.readSync(([...all].find((b) =>
      b !== Number(Buffer.from(bytes).readBigUInt64LE(24))) ?? 0) * F.BLOCK_LG_SIZE, bytes); }],
  ];
  const step = nightly() ? 1 : Math.ceil(all.size / 12);
  for (const [n, blkno] of [...all].filter((_, i) => i % step === 0).entries()) {
    const [id, damage] = damages[n % damages.length] as (typeof damages)[number];
    const device = through(meta, (b, bytes) => { if (b === blkno) damage(bytes); });
    const { bad } = await scrubVolume(device, n % 2 === 0 ? {}
      : { vitalBlocksMax: 1, blknos: new Set([blkno]) });
    t.strictSame(bad.map((b) => [b.id, b.blkno]), [[id, blkno]], bad[0]?.structure ?? '');
  }
  const named = await scrubVolume(meta, { vitalBlocksMax: 1, blknos: new Set([...all, 2 ** 40]) });
  t.strictSame(named.unreached, [2 ** 40], 'a block that is not in use is reported as unverified');
  let reads = 0;
  const flaky = through(meta, () => { if (++reads === 9) throw errnoError('EIO'); });
  t.match(await scrubVolume(flaky), { bad: { length: 0 }, restarts: 1 }, 'one failed read');
});

void t.test('small blocks', async (t) => {
  const editor = editorOf('blocks').fork();
  const { fsid } = editor.sb().hdr;
  const zero = (dev: 'meta' | 'data', blkno: number): void => {
    editor.editSmall(dev, blkno, (_, bytes) => bytes.fill(0), false);
  };
  zero('meta', F.QUORUM_BLKNO + 13);
  zero('data', F.SUPER_BLKNO);
  const { bad } = await scrubVolume(editor.meta, { data: editor.data });
  t.strictSame(bad.map((b) => [b.id, b.blkno, b.isVital]),
    [['DATA_SUPER_BLOCK', 16, true], ['QUORUM_BLOCK', 30, false]]);
  zero('meta', F.SUPER_BLKNO);
  await t.rejects(scrubVolume(editor.meta), { code: 'BAD_SUPER' }, 'maybe not a volume');
  t.match((await scrubVolume(editor.meta, { fsid })).bad, [{ id: 'SUPER_BLOCK', isVital: true }]);
});

void t.test('a volume that changes during the scrub', async (t) => {
  const w = new SimWorld(1);
  const v = await simVolume(w);
  const m = await w.run(SimMount.start(w.host(1), v));
  const value = Buffer.alloc(800);
  const inos: number[] = [];
  for (let n = 0; n < 300; n++) {
    const { ino } = await w.run(m.kernel.create(F.ROOT_INO, `file-${n}`));
    await w.run(m.kernel.setxattr(ino, 'user.a', value));
    inos.push(ino);
  }
  await w.run(m.client.trans.sync());
  const editor = new VolumeEditor(new OverlayDevice(v.meta), new OverlayDevice(v.data));
  const leaves = (): number[] => editor.logs().flatMap((lt) => editor.blocks(lt.itemRoot, 0));
  const inUse = async (): Promise<Set<number>> => {
    const blknos = new Set<number>();
    await checkVolume(through(v.meta, (b) => blknos.add(b)), v.data);
    return blknos;
  };
  // The worst case: after each step a commit, and all blocks that it has freed are overwritten.
  let [live, commits] = [await inUse(), 0];
  const pace = async (): Promise<void> => {
    const ino = inos[100 + commits++ * 37 % 200] ?? 0;
    await w.run(m.kernel.setxattr(ino, 'user.a', value.fill(commits)));
    await w.run(m.client.trans.sync());
    live = await inUse();
  };
  const stable = leaves()[1];
  const device = through(v.meta, (b, bytes) => {
    if (!live.has(b) || b === stable) bytes.fill(0xa5, 0, SECTOR_BYTES);
  });
  const { bad, restarts } = await scrubVolume(device, { pace });
  t.ok(stable !== undefined && leaves().includes(stable), 'the bad leaf has stayed in use');
  t.strictSame(bad.map((b) => b.blkno), [stable], 'only that leaf is reported');
  t.ok(restarts > 3, `${restarts} restarts in ${commits} commits`);
});

void t.test('the rate limit', async (t) => {
  const clock = new SimClock();
  const limit = rateLimit(clock, 16 * F.BLOCK_LG_SIZE);
  const read = async (from: number): Promise<number> => {
    const beganMs = clock.monotonicMs();
    for (let n = 1; n <= 160; n++) await clock.until(limit(from + n), 60_000);
    return clock.monotonicMs() - beganMs;
  };
  t.equal(await read(0), 10_000);
  await clock.advance(60_000);
  t.equal(await read(160), 9000, 'a pause allows a burst of one second');
});
