/** Replay of hand-built sync logs, on every path that reclaims a mount. Spec: sync-log.md 7. */
import t from 'tap';
import { DATA_EXTENT_TYPE, FS_ZONE, LogTrees, ROOT_INO } from '../../host/core/format.js';
import { keyBytes, makeKey } from '../../host/core/keys.js';
import { fitsReplay } from '../../host/disk/sync_log/limits.js';
import { pageOffset } from '../../host/disk/sync_log/location.js';
import { makeWalker } from '../../host/disk/tree.js';
import { LockKind } from '../../host/mount/lock_kinds.js';
import { MODE_WRITE } from '../../host/mount/op.js';
import { encode } from '../../host/net/messages.js';
import { makeLog } from '../../host/observe/log.js';
import { PROBE_OFFSET } from '../../host/disk/probe_block.js';
import { replaySyncLog } from '../../host/server/sync_log_replay.js';
import { refuseCorruptSyncLog } from '../../host/super/refusal.js';
import { checkVolume } from '../../host/tools/check.js';
import { viewOf } from '../../host/util/bytes.js';
import { seeded } from '../lib/core.js';
import { isRollbackMark } from '../lib/rollback_marks.js';
import {
  FakeClient, damage, errnoOf, inodeKey, makeVolume, mount, partsOf, startServer,
} from '../lib/server.js';
import type { TestServer, Volume } from '../lib/server.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { TestLog } from '../lib/sync_log.js';
import type { Put } from '../lib/sync_log.js';
import { seededRandom } from '../lib/treespace.js';

const [OLD, NEW] = [1, 3];
/** The default of `scoutfs umount`. */
const UMOUNT_TIMEOUT_MS = 120_000;
const block = (fill: number): Uint8Array => new Uint8Array(4096).fill(fill);
const firstByte = async (m: SimMount, ino: number): Promise<unknown> =>
  (await m.kernel.read(ino, 0, 1))[0];
const findings = async (v: SimVolume): Promise<string[]> =>
  (await checkVolume(v.meta, v.data)).findings.map((f) => `${f.id} ${f.message}`);

interface Scene {
  w: SimWorld; v: SimVolume; victim: SimMount; other: SimMount; rest: SimMount[]; log: TestLog;
  ino: number; lines: string[];
}

/** The victim's log moves another mount's file to a new block, with new contents. */
async function scene(slots: number, victimLeads: boolean): Promise<Scene> {
  const w = new SimWorld(slots);
  const v = await simVolume(w, { slots, syncLog: true });
  const lines: string[] = [];
  const o = { background: false, log: makeLog('info', (_, line) => lines.push(line)) };
  const all = await w.run(Promise.all(
    Array.from({ length: slots }, (_, i) => SimMount.start(w.host(i + 1), v, o))));
  const victim = all.find((m) => m.client.member?.isLeader === victimLeads) as SimMount;
  const rest = all.filter((m) => m !== victim);
  const other = rest[0] ?? victim;
  const ino = await w.run(other.kernel.writeFile(ROOT_INO, 'file', block(OLD)));
  await w.run(victim.kernel.mkdir(ROOT_INO, 'dir'));
  const { locks, trans } = victim.client;
  locks.unlock(await w.run(locks.lock(LockKind.inode, ino, MODE_WRITE)), MODE_WRITE);
  await w.run(trans.commit());
  await w.run(trans.tree.dataExtents.refill(1));
  const { blkno } = trans.tree.dataExtents.cached;
  const { ref, height } = (await TestLog.open(v.meta, other.rid)).lt.itemRoot;
  let old = 0;
  makeWalker(v.meta).btree(ref, height, { problem: () => undefined, block: (_, items) => {
    old = items.find((i) => i.key.type === DATA_EXTENT_TYPE)?.val.getUint32(0, true) ?? 0;
  } });
  const key = makeKey({ zone: FS_ZONE, first: BigInt(ino), type: DATA_EXTENT_TYPE, third: 1n });
  const value = new Uint8Array(16);
  viewOf(value).setUint32(0, blkno, true);
  const log = await TestLog.open(v.meta, victim.rid);
  log.append([
    (e, at) => e.putItem(at, keyBytes(key), trans.seq + 1000, value),
    (e, at) => e.putExtent(e.putExtent(at, 'alloc', blkno, 1), 'free', old, 1),
    (e, at) => e.putData(at, blkno, block(2)),
  ]);
  log.append([(e, at) => e.putData(at, blkno, block(NEW))]);
  log.append([(e, at) => e.putData(at, blkno, block(4))]);
  log.invert(log.nextPage - 1, 512, 512);
  return { w, v, victim, other, rest, log, ino, lines };
}

for (const path of ['follower', 'leader', 'forced unmount', 'farewell']) {
  t.test(`${path}: the next holder of the lock sees the logged changes`, async (t) => {
    const { w, v, victim, other, rest, ino } = await scene(3, path === 'leader');
    if (path === 'farewell') await w.run(victim.unmount());
    else if (path === 'forced unmount') victim.client.force();
    else victim.crash();
    t.equal(await w.run(firstByte(other, ino)), NEW);
    // The deletion's tombstone must get a greater seq than the replayed item.
    await w.run(other.kernel.unlink(ROOT_INO, 'file'));
    await w.run(Promise.all(rest.map((m) => m.unmount())));
    t.strictSame(await findings(v), []);
  });
}

t.test('a power cut at each write and flush of the replay', async (t) => {
  const { w, v, ino, log } = await scene(1, true);
  w.powerCut();
  const images: SimVolume[] = [];
  const below = seeded(12345);
  const cut = (how: 'random' | 'lost'): number => images.push({
    meta: v.meta.afterCut({ below }, how).device, data: v.data.afterCut({ below }, how).device,
  });
  let isReplayed = false;
  v.meta.begun = v.data.begun = (io): void => {
    if (io.kind === 'read' || isReplayed) return;
    if (images.length === 0 && io.offset !== log.location.nextListBlkno * 65536) return;
    cut('random');
  };
  await w.run(SimMount.start(w.host(1), v,
    { log: makeLog('info', (_, line) => { isReplayed ||= line.includes('replayed 2'); }) }));
  cut('lost');
  t.ok(images.length > 10);
  for (const [i, image] of images.entries()) {
    const next = new SimWorld(100 + i);
    const copy =
      { meta: next.addDevice('meta', 0, image.meta), data: next.addDevice('data', 0, image.data) };
    const m = await next.run(SimMount.start(next.host(1), copy, { background: false }));
    t.equal(await next.run(firstByte(m, ino)), NEW);
    await next.run(m.unmount());
    t.strictSame(await findings(copy), []);
  }
});

t.test('after a failover, an unreadable log holds back locks and the stable seq', async (t) => {
  const { w, v, victim, other, log, ino } = await scene(3, true);
  v.meta.faults = (io) => io.offset === pageOffset(log.location, 0) ? 'fail' : 'do';
  victim.crash();
  const read = firstByte(other, ino);
  t.equal(await w.run(Promise.race([read, w.clock.sleep(45_000)])), undefined);
  t.ok(await w.run(other.client.client.getLastSeq()) < log.lt.getTransSeq);
  v.meta.faults = null;
  t.equal(await w.run(read), NEW);
});

t.test('a corrupt log is kept, and the other mounts can work and unmount', async (t) => {
  const { w, victim, other, rest, log, lines } = await scene(3, false);
  await refuseCorruptSyncLog(other.client.vol, seededRandom(1));
  log.invert(0, 100);
  lines.length = 0;
  victim.crash();
  await w.clock.advance(60_000);
  await w.run(other.client.trans.commit());
  t.strictSame([/^server: the sync log.*scoutfs repair/, /fencing/, /stopping/]
    .map((re) => lines.filter((line) => re.test(line)).length), [1, 1, 0]);
  await t.rejects(refuseCorruptSyncLog(other.client.vol, seededRandom(1)),
    /scoutfs repair --crashed meta data, or try -o ro/);
  await w.run(Promise.all(rest.map((m) => m.unmount())));
  log.invert(0, 100);
  t.equal((await (await TestLog.open(log.meta, victim.rid)).read()).records, 2);
});

for (const victimLeads of [false, true]) {
  const victimName = victimLeads ? 'the leader' : 'a follower';
  t.test(`deletions do not block an unmount after ${victimName} left a corrupt log`, async (t) => {
    const { w, v, victim, other, rest, log } = await scene(3, victimLeads);
    const { ino: dir } = await w.run(other.kernel.mkdir(ROOT_INO, 'own'));
    const ino = await w.run(other.kernel.writeFile(dir, 'doomed', block(OLD)));
    await w.run(other.kernel.open(ino));
    await w.run(other.kernel.unlink(dir, 'doomed'));
    await w.run(other.client.trans.commit());
    log.invert(0, 100);
    victim.crash();
    other.kernel.release(ino);
    await w.clock.advance(60_000);
    const unmounted = Promise.all(rest.map((m) => m.unmount())).then(() => true);
    t.ok(await w.run(Promise.race([unmounted, w.clock.sleep(UMOUNT_TIMEOUT_MS)])));
    log.invert(0, 100);
    const again = await w.run(Promise.all([1, 2, 3].map((nr) => SimMount.start(w.host(nr), v))));
    for (const m of again) t.equal(await w.run(m.kernel.lookup(dir, 'doomed')), null);
    await w.run(Promise.all(again.map((m) => m.unmount())));
    t.strictSame(await findings(v), []);
  });
}

t.test('a log that contradicts the allocators stops the mount, and writes no data', async (t) => {
  const { w, v, log } = await scene(1, true);
  log.invert(log.nextPage - 1, 512, 512);
  log.append([(e, at) => e.putExtent(at, 'alloc', log.sb.totalDataBlocks - 1, 1)]);
  w.powerCut();
  let writes = 0;
  v.data.begun = (io) => {
    if (io.kind !== 'write' || io.offset === PROBE_OFFSET) return;
    if (!isRollbackMark(io, 'data')) writes += 1;
  };
  await t.rejects(w.run(SimMount.start(w.host(1), v)), /sync log .* cannot be replayed/);
  t.equal(writes, 0);
});

async function bareServer(): Promise<[Volume, TestServer, FakeClient, TestLog]> {
  const v = await makeVolume({ syncLog: true });
  const s = await startServer(v);
  const client = new FakeClient(v, 5n);
  await mount(s, 5n);
  await client.get(s);
  return [v, s, client, await TestLog.open(v.meta, 5n)];
}

t.test('no server accepts the commit of a fenced mount once its replay has begun', async (t) => {
  const [v, s, client, log] = await bareServer();
  log.append([(e, at) => e.putData(at, 64, block(1))]);
  await client.item(5000, new Uint8Array(8));
  const commit = await client.prepare();
  v.data.faults = (io) => io.kind === 'flush' ? 'fail' : 'do';
  const replay = partsOf(s).syncLogs?.afterFence(5n);
  t.equal(await errnoOf(partsOf(s).trees.commit(5n, commit)), 'ENOLINK');
  t.equal(await errnoOf(partsOf(s).trees.get(5n)), 'ENOLINK');
  t.type(await replay, 'number', 'a failed flush is retried');
  await s.server.stop();
  const next = await startServer(v);
  t.equal(await errnoOf(partsOf(next).trees.commit(5n, commit)), 'ESTALE');
  await next.server.stop();
});

t.test('a log that dirties more blocks than the core holds', async (t) => {
  const [v, s, client, log] = await bareServer();
  const [items, value] = [17_000, new Uint8Array(896)];
  const { length: itemBytes } = log.append(Array.from({ length: items }, (_, i): Put => (e, at) =>
    e.putItem(at, keyBytes(inodeKey(5000 + i * 7919 % items)), log.lt.getTransSeq, value)));
  log.append([(e, at) => e.putInodeCount(at, 7n)]);
  const lt = await replaySyncLog(
    { random: seededRandom(2), meta: v.meta, data: () => Promise.resolve(v.data) },
    log.sb, log.lt, await log.read());
  const used = log.lt.metaAvail.firstNr - lt.metaAvail.firstNr;
  t.ok(used > 460);
  const fits = (firstNr: number): boolean => fitsReplay(
    { ...log.lt, metaAvail: { ...lt.metaAvail, firstNr } },
    { items, itemBytes, allocs: 0, frees: 0 });
  t.strictSame([fits(Math.ceil(used * 8 / 7)), fits(4092)], [false, true]);
  let stored = 0;
  makeWalker(v.meta).btree(lt.itemRoot.ref, lt.itemRoot.height, { problem: () => undefined,
    block: (_, all) => { stored += all.filter((i) => i.valLen === 896).length; } });
  t.strictSame([stored, lt.inodeCountDelta], [items, 7n]);
  await partsOf(s).trees.commit(5n, encode(LogTrees, lt));
  t.strictSame(await damage(v), []);

  const { metaAvail: { firstNr } } = await client.get(s);
  client.space.reserve(firstNr - 20);
  const fill = async (): Promise<void> => {
    for (let i = 0; i < 30; i++) await client.item(5000 + i * 100, value);
  };
  t.equal(await errnoOf(fill()), 'ENOSPC', 'an allocator stops at its reserve');
  await s.server.stop();
});
