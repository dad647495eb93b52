/**
 * A bad block stays local in a simulated mount: bloom blocks are bypassed, a merge backs off, and
 * `norecovery` needs no allocator.
 */
import t from 'tap';
import * as F from '../../host/core/format.js';
import { checkVolume } from '../../host/tools/check.js';
import { CorruptionLog, scrubResultText } from '../../host/observe/corruption_log.js';
import { makeLog, silentLog } from '../../host/observe/log.js';
import { VolumeEditor } from '../lib/damage.js';
import { OverlayDevice } from '../lib/overlay.js';
import { SimClock } from '../lib/simclock.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const TEXT = Buffer.from('precious');
const HOUR_MS = 3_600_000;

/** An unmounted volume with one file, in an unmerged log tree. */
async function used(): Promise<{ w: SimWorld; v: SimVolume; ino: number; editor: VolumeEditor }> {
  const w = new SimWorld(1);
  const v = await simVolume(w);
  const m = await w.run(SimMount.start(w.host(1), v));
  const ino = await w.run(m.kernel.writeFile(F.ROOT_INO, 'file', TEXT));
  m.kernel.forgetAll();
  await w.run(m.unmount());
  return { w, v, ino,
    editor: new VolumeEditor(new OverlayDevice(v.meta), new OverlayDevice(v.data)) };
}

function zero(v: SimVolume, blkno: number): void {
  v.meta.writeSync(blkno * F.BLOCK_LG_SIZE, new Uint8Array(F.BLOCK_SM_SIZE));
  v.meta.flushSync();
}

async function contents(w: SimWorld, m: SimMount): Promise<string> {
  const { ino } = await w.run(m.kernel.lookup(F.ROOT_INO, 'file')) ?? { ino: 0 };
  return Buffer.from(await w.run(m.kernel.read(ino, 0, 100))).toString();
}

for (const how of ['corrupt', 'unreadable']) {
  void t.test(`a bloom block that is ${how}`, async (t) => {
    const { w, v, editor } = await used();
    const blkno = editor.logs()[0]?.bloomRef.blkno ?? 0;
    if (how === 'corrupt') zero(v, blkno);
    else v.meta.faults = (io) => io.kind === 'read' && io.offset === blkno * 65536 ? 'fail' : 'do';
    const m = await w.run(SimMount.start(w.host(1), v));
    t.equal(await contents(w, m), 'precious');
    t.strictSame(m.client.corruption.blocks.map((b) => b.blkno), how === 'corrupt' ? [blkno] : []);
    await w.clock.advance(20_000);
    m.kernel.forgetAll();
    await w.run(m.unmount());
    t.strictSame((await checkVolume(v.meta, v.data)).findings, [], 'the merge has freed it');
  });
}

void t.test('a merge that reads a bad block backs off and reports it once', async (t) => {
  const { w, v, editor } = await used();
  const blkno = editor.logs()[0]?.itemRoot.ref.blkno ?? 0;
  const lines: string[] = [];
  const log = makeLog('warn', (_, text) => lines.push(text));
  // The mount's first transaction starts the merge; its server has then cached the block.
  const m = await w.run(SimMount.start(w.host(1), v, { log }));
  const good = editor.readBlock(blkno);
  const { loops, corruption } = m.client;
  await w.run(m.client.client.getLogMerge().then((r) => m.client.client.commitLogMerge(
    { ...r, remain: r.end, flags: F.LOG_MERGE_COMP_ERROR })));
  zero(v, blkno);
  await w.clock.advance(HOUR_MS / 4);
  t.ok(loops.merges >= 5 && loops.merges <= 10, `${loops.merges} attempts, not one every 5 s`);
  t.strictSame(lines.map((line) => line.replace(/(backing off): .*/, '$1')), [
    'log merge is stalled, backing off',
    `BLOCK_HEADER: metadata block ${blkno} is corrupt; unmount on all hosts, then run ` +
      'scoutfs repair META-DEVICE DATA-DEVICE',
  ]);
  t.match(corruption.read(), new RegExp(`^block ${blkno} id BLOCK_HEADER .*\nmerge_stalled `));
  v.meta.writeSync(blkno * F.BLOCK_LG_SIZE, good);
  await w.clock.advance(HOUR_MS / 5);
  t.equal(corruption.mergeStalledMs, null, 'it continues once the block is readable');
});

void t.test('a starting mount fails when its first server reads a bad block', async (t) => {
  const { w, v } = await used();
  (await w.run(SimMount.start(w.host(1), v))).crash();
  const editor = new VolumeEditor(new OverlayDevice(v.meta), new OverlayDevice(v.data));
  zero(v, editor.sb().dataAlloc.root.ref.blkno);
  const lines: string[] = [];
  const log = makeLog('error', (_, text) => lines.push(text));
  await t.rejects(w.run(SimMount.start(w.host(1), v, { log })), { code: 'NO_SERVER' });
  t.equal(lines.filter((line) => line.includes('cannot reclaim')).length, 1);
});

void t.test('norecovery reads only items, and writes nothing', async (t) => {
  const { w, v, ino, editor } = await used();
  const sb = editor.sb();
  for (const { ref } of [...sb.serverMetaAvail, ...sb.serverMetaFreed, sb.dataAlloc.root,
    ...sb.metaAlloc.map((a) => a.root), ...editor.logs().map((lt) => ({ ref: lt.bloomRef }))]) {
    if (ref.blkno !== 0) zero(v, ref.blkno);
  }
  const writes = (): number => v.meta.stats.writes + v.data.stats.writes;
  const before = writes();
  const m = await w.run(SimMount.start(w.host(1), v, { options: 'norecovery' }));
  t.equal(await contents(w, m), 'precious');
  t.ok((await w.run(m.kernel.statfs())).blocks > 0);
  await t.rejects(w.run(m.kernel.create(F.ROOT_INO, 'new')), { code: 'EROFS' });
  await t.rejects(w.run(m.kernel.setxattr(ino, 'user.a', TEXT)), { code: 'EROFS' });
  await w.clock.advance(60_000);
  m.kernel.forgetAll();
  await w.run(m.unmount());
  t.equal(writes(), before);
});

void t.test('norecovery returns no data once another mount has changed the volume', async (t) => {
  const { w, v, ino } = await used();
  const m = await w.run(SimMount.start(w.host(2), v, { options: 'norecovery' }));
  await w.run(m.kernel.lookup(F.ROOT_INO, 'file'));
  const other = await w.run(SimMount.start(w.host(1), v));
  await w.run(other.kernel.unlink(F.ROOT_INO, 'file'));
  await w.run(other.client.trans.sync());
  await t.rejects(w.run(m.kernel.read(ino, 0, 100)), { message: /has changed/ });
});

void t.test('a scrub result replaces the earlier reports that it covers', async (t) => {
  const clock = new SimClock();
  const log = new CorruptionLog(clock, silentLog);
  const bad = (id: string, blkno: number): { id: string; blkno: number; isVital: boolean } =>
    ({ id, blkno, isVital: false });
  for (const c of [bad('BLOCK_CHECKSUM', 1), bad('BLOCK_HEADER', 2), bad('BTREE_STRUCT', 3)]) {
    log.note(c);
  }
  await clock.advance(60_000);
  log.note(bad('BLOCK_CHECKSUM', 4));
  const result = scrubResultText(10_000, [bad('BLOCK_CHECKSUM', 2), bad('BLOCK_READ', 5)]);
  // Where /bin/sh is bash, each line arrives as a write of its own.
  for (const line of result.split(/(?<=\n)/)) log.write(line);
  t.strictSame(log.blocks.map((b) => b.blkno), [2, 3, 4, 5]);
  t.equal(log.total, 5);
  t.throws(() => { log.write('1\n'); }, { code: 'EINVAL' });
});
