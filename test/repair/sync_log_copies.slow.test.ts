/**
 * Sync logs on copied and outdated metadata devices, on a data device that refuses writes, and in
 * the commands that replay them in memory. Spec: sync-log.md 9, 10.
 */
import t from 'tap';
import type { Examined } from '../../host/admin/recover/devices.js';
import { showsAbsence } from '../../host/admin/recover/devices.js';
import { BLOCK_SM_SIZE, DATA_DEV_START_BLKNO, ROOT_INO } from '../../host/core/format.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { ReplayedView } from '../../host/server/sync_log_view.js';
import { changeSyncLog } from '../../host/tools/change_format_version.js';
import { changeQuorumConfig } from '../../host/tools/change_quorum_config.js';
import { checkVolume } from '../../host/tools/check.js';
import { WrongDeviceError } from '../../host/tools/repair/wrong_device.js';
import { dumpTo, loadFrom } from '../lib/dumps.js';
import { SimDevice } from '../lib/sim_device.js';
import { SIM_CHECK, SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { ENV, copyOf, mountAndRead, repair } from './sync_log_scene.js';

const OUTDATED = { code: 'SYNC_LOG_OUTDATED' };
const SUPER_OFFSET = 16 * BLOCK_SM_SIZE;
const STAMP_OFFSET = 17 * BLOCK_SM_SIZE;

/** A running mount. Its files are those that `mountAndRead` shows. */
class Site {
  private constructor(readonly w: SimWorld, readonly v: SimVolume, readonly m: SimMount) {}

  /** Mounts a copy of both devices. */
  static async of(image: SimVolume, options = ''): Promise<Site> {
    const w = new SimWorld(7);
    const v = { meta: w.addDevice('meta', 0, image.meta), data: w.addDevice('data', 0, image.data) };
    return new Site(w, v, await w.run(SimMount.start(w.host(1), v, { background: false, options })));
  }

  /** File k is committed, and file a is only in the log. */
  static async logged(logsData = true): Promise<Site> {
    const w = new SimWorld(1);
    const v = await simVolume(w, { syncLog: true, logsData });
    const site = new Site(w, v, await w.run(SimMount.start(w.host(1), v, { background: false })));
    await site.fsync('k', 'k');
    await site.commit();
    await site.fsync('a', 'a');
    return site;
  }

  async fsync(name: string, fill: string, lenBytes = 1000): Promise<void> {
    const { w, m: { kernel } } = this;
    const { ino } = await w.run(kernel.lookup(ROOT_INO, name)) ??
      await w.run(kernel.mknod(ROOT_INO, name, 0o100644));
    await w.run(kernel.write(ino, 0, Buffer.alloc(lenBytes, fill)).then(() => kernel.fsync(ino)));
  }

  commit(): Promise<void> { return this.w.run(this.m.client.trans.commit()); }

  /** Like `change-quorum-config --copy`. */
  async clone(meta: SimDevice): Promise<void> {
    const slots = [{ nr: 0, addr: this.w.host(1).addr, port: 5000 }];
    await changeQuorumConfig(meta, slots, true, false, ENV);
  }
}

/** How the original continues after a snapshot. Each returns its devices. */
const LATER: Record<string, (s: Site) => Promise<SimVolume>> = {
  'a commit': (s) => s.commit().then(() => s.v),
  'an unmount': (s) => s.w.run(s.m.unmount()).then(() => s.v),
  'a large fsync': (s) => s.fsync('x', 'x', 300 << 10).then(() => s.v),
  'a crash and a mount': async (s) => (await Site.of(s.v)).v,
  'a crash': (s) => s.w.clock.advance(20).then(() => {
    s.v.data.flushSync();
    return s.v;
  }),
};

for (const [what, proceed] of Object.entries(LATER)) {
  t.test(`a snapshot replays no file data after ${what}`, async (t) => {
    const s = await Site.logged();
    const meta = s.v.meta.copy({});
    await s.fsync('a', 'N');
    const original = copyOf(await proceed(s));
    const snapshot = { meta, data: original.data };

    for (const options of ['ro', 'rw']) await t.rejects(Site.of(snapshot, options), OUTDATED);
    await t.rejects(repair(snapshot), /has since been used.*--discard-sync-log.*--replay-sync-log/);
    t.equal((await repair(snapshot, { discardsSyncLog: true })).status, 'repaired-with-loss');
    t.equal(await mountAndRead(snapshot), 'k');
    t.match(await mountAndRead(original), /^kx*N$/);
  });
}

t.test('a snapshot replays no file data while its transaction is open on another host', async (t) => {
  const { w, v } = await Site.logged();
  const snapshot = { meta: w.addDevice('snapshot', v.meta.sizeBytes), data: v.data };
  snapshot.meta.load(v.meta);
  await t.rejects(w.run(SimMount.start(w.host(2), snapshot, { slotNr: 0 })),
    /with another metadata device/);
});

t.test('a repair writes no file data to a mounted data device', async (t) => {
  const { w, v } = await Site.logged();
  const snapshot = { meta: v.meta.copy({}), data: v.data };
  await t.rejects(w.run(repair(snapshot, { discardsSyncLog: true, clock: w.clock })),
    /in use by another host/);
});

t.test('a mount joins a volume whose logs have file data', async (t) => {
  const { w, v } = await Site.logged();
  await t.resolves(w.run(SimMount.start(w.host(2), v, { slotNr: null })));
});

for (const hasStamp of [true, false]) {
  t.test(`a crash needs no option, and a clone does (data stamp: ${hasStamp})`, async (t) => {
    const s = await Site.logged();
    const v = copyOf(s.v);
    if (!hasStamp) v.data.writeSync(STAMP_OFFSET, new Uint8Array(BLOCK_SM_SIZE));
    t.equal(await mountAndRead(v), 'ka');

    await s.clone(v.meta);
    await t.rejects(mountAndRead(v), OUTDATED);
    await t.rejects(repair(v), /--replay-sync-log/);
    await t.rejects(repair(v, { rollback: 'defer' }), /--replay-sync-log/, 'recover too');
    t.equal((await repair(v, { replaysSyncLog: true })).status, 'repaired');
    t.equal(await mountAndRead(v), 'ka');
  });
}

t.test('a clone recovers from its own crashes', async (t) => {
  const s = await Site.logged(false);
  const v = copyOf(s.v);
  await s.clone(v.meta);
  const clone = await Site.of(v, 'sync_log_data=1');
  await clone.fsync('b', 'b');
  t.equal(await mountAndRead(clone.v), 'kab');

  await clone.commit();
  await clone.fsync('c', 'c');
  t.ok(clone.m.client.trans.syncLog?.capture.hasLoggedData);
  t.equal(await mountAndRead(clone.v), 'kabc');
});

t.test('file data that a clone writes outdates the log of the original', async (t) => {
  const s = await Site.logged();
  const v = copyOf(s.v);
  await s.clone(v.meta);
  await repair(v, { discardsSyncLog: true });
  const clone = await Site.of(v);
  await clone.fsync('b', 'b');
  await clone.commit();
  await t.rejects(mountAndRead({ meta: s.v.meta, data: clone.v.data }), OUTDATED);
});

t.test('a copy that has reached the server of the original is not outdated by it', async (t) => {
  const { w, v } = await Site.logged();
  const [meta, data] = [w.addDevice('m2', v.meta.sizeBytes), w.addDevice('d2', v.data.sizeBytes)];
  meta.load(v.meta);
  data.load(v.data);
  await w.run(SimMount.start(w.host(2), { meta, data }, { slotNr: null }).catch(() => null));
  const copy =
    { meta: new SimDevice('meta', meta.sizeBytes), data: new SimDevice('data', data.sizeBytes) };
  copy.meta.load(meta);
  copy.data.load(data);
  t.equal(await mountAndRead(copy), 'ka');
});

t.test('a read-only mount of an exact copy leaves the replay to the original', async (t) => {
  const { w, v, m } = await Site.logged();
  m.crash();
  const copy = { meta: w.addDevice('copy', v.meta.sizeBytes), data: v.data };
  copy.meta.load(v.meta);

  await t.rejects(w.run(SimMount.start(w.host(1), copy, { options: 'ro' })), /read-only mount/);
  t.equal(await mountAndRead(v), 'ka');
});

t.test('after a read-write mount of an exact copy, the original is outdated', async (t) => {
  const s = await Site.logged();
  const copy = await Site.of(s.v);
  await t.rejects(mountAndRead({ meta: s.v.meta, data: copy.v.data }), OUTDATED);
});

t.test('--discard-sync-log writes nothing to a wrong data device', async (t) => {
  const { meta, data: { sizeBytes } } = copyOf((await Site.logged()).v);
  const data = new SimDevice('other', sizeBytes);
  await t.rejects(repair({ meta, data }, { discardsSyncLog: true }), { code: 'WRONG_DEVICE' });
  t.equal(data.stats.writes, 0);
});

t.test('the logs in a stale block of logs_root are not replayed in memory', async (t) => {
  const { meta } = copyOf((await Site.logged(false)).v);
  const { sb } = await readOfflineSuper(meta);
  sb.logsRoot.ref.seq ^= 1n;
  const view = await ReplayedView.of(meta, sb, ENV.random);
  t.strictSame(view.logs, []);
  t.match(view.missing, /logs_root is corrupt/);
});

t.test('by default, an outdated snapshot is mounted only after a repair', async (t) => {
  const s = await Site.logged(false);
  const meta = s.v.meta.copy({});
  await s.fsync('b', 'b');
  await s.commit();
  const snapshot = copyOf({ meta, data: s.v.data });

  for (const options of ['ro', 'rw']) await t.rejects(Site.of(snapshot, options), OUTDATED);
  const checked = await checkVolume(meta, snapshot.data, { ...SIM_CHECK, readsFreeBlocks: true });
  t.ok(checked.notes.some(({ id }) => id === 'CHK_SYNC_LOG_STAMP'));
  await t.rejects(repair(snapshot), /newer metadata.*--accept-rollback/);
  t.match(await repair(snapshot, { keepsSuper: true }), { status: 'repaired-with-loss' });
  t.equal(await mountAndRead(snapshot), 'ka');
});

t.test('recover does not overwrite an outdated device with a corrupt super block', async (t) => {
  const s = await Site.logged(false);
  const meta = s.v.meta.copy({});
  await s.fsync('b', 'b');
  await s.commit();

  const { block, sb } = await readOfflineSuper(meta);
  meta.writeSync(SUPER_OFFSET, block.map((byte, i) => (i === block.length - 1 ? byte ^ 1 : byte)));
  const snapshot = copyOf({ meta, data: s.v.data });
  const error = await repair(snapshot).catch((e: unknown) => e);
  t.match(error, { message: /newer metadata/ });

  const examined = (path: string, valid: unknown) => ({ path, sb: valid }) as Examined;
  const isLost = (e: unknown): boolean =>
    showsAbsence(examined(snapshot.meta.path, null), examined('data', sb), e);
  t.notOk(isLost(error));
  t.notOk(isLost(new WrongDeviceError(snapshot.meta, 'doubtful_data', '')), 'nor for another id');
  t.ok(isLost(new WrongDeviceError(snapshot.meta, 'no_metadata', '')));
});

t.test('by default, a read-only mount does not write to the data device', async (t) => {
  const s = await Site.logged(false);
  t.equal((await Site.of(s.v, 'ro')).v.data.stats.writes, 0);
});

t.test('by default, a volume recovers while its data device refuses writes', async (t) => {
  const { w, v, m } = await Site.logged(false);
  m.crash();
  v.data.faults = (io) => (io.kind === 'read' ? 'do' : 'fail');
  const { kernel } = await w.run(SimMount.start(w.host(1), v));
  t.ok(await w.run(kernel.lookup(ROOT_INO, 'a')));
});

for (const [what, firstBadBlkno, status, left] of [
  ['has failed', 0, 'repaired-with-loss', 'kax'],
  ['is full', DATA_DEV_START_BLKNO, 'repaired-with-loss', 'kax'],
  ['works', Infinity, 'consistent', 'kaxc'],
] as const) {
  t.test(`--discard-sync-log with a data device that ${what}`, async (t) => {
    const s = await Site.logged();
    await s.fsync('b', 'x', 300 << 10);
    await s.fsync('c', 'c');
    const v = copyOf(s.v);
    v.data.faults = (io) =>
      (io.kind === 'write' && io.offset >= firstBadBlkno * BLOCK_SM_SIZE ? 'fail' : 'do');

    t.equal((await repair(v, { discardsSyncLog: true })).status, status);
    t.equal((await mountAndRead(v)).replace(/x+/, 'x'), left);
  });
}

for (const logsData of [false, true]) {
  t.test(`check and norecovery show fsynced changes (logged data: ${logsData})`, async (t) => {
    const { w, v, m: { kernel } } = await Site.of((await Site.logged(logsData)).v, 'norecovery');
    const file = await w.run(kernel.lookup(ROOT_INO, 'a'));
    t.equal(Buffer.from(await w.run(kernel.read(file?.ino ?? 0, 0, 3))).toString(), 'aaa');

    const { findings, summary } =
      await w.run(checkVolume(v.meta, v.data, { ...SIM_CHECK, readsFreeBlocks: true }));
    t.strictSame([findings, summary.mappedDataBlocks], [[], 2]);
    t.equal(v.meta.stats.writes + v.data.stats.writes, 0);
  });
}

t.test('a dump has the fsynced changes', async (t) => {
  const path = `${t.testdir()}/dump`;
  const s = await Site.logged(false);
  for (const rebuild of [false, true]) {
    const v = copyOf(s.v);
    const { head } = await dumpTo(path, v.meta, { skipsCheck: rebuild });
    t.strictSame([head.findingsNr, head.lacks_fsyncs], [0, undefined]);

    const meta = new SimDevice('meta', v.meta.sizeBytes);
    await loadFrom(path, meta, v.data, { rebuild });
    t.equal(await mountAndRead({ ...v, meta }), 'ka');
  }
});

t.test('sync-log does not revive the device that a restore has replaced', async (t) => {
  const path = `${t.testdir()}/dump`;
  const s = await Site.logged(false);
  await s.w.run(s.m.unmount());
  const old = copyOf(s.v);
  await dumpTo(path, old.meta, {});
  const meta = new SimDevice('meta', old.meta.sizeBytes);
  await loadFrom(path, meta, old.data, {});

  await t.rejects(changeSyncLog(old.meta, old.data, false, ENV), /outdated/);
  await changeSyncLog(old.meta, old.data, true, ENV);
  await t.rejects(mountAndRead(old), { ...OUTDATED, message: /--accept-rollback meta data$/ });
  await t.rejects(changeSyncLog(old.meta, old.data, false, ENV), /outdated/);

  await changeSyncLog(meta, old.data, true, ENV);
  t.equal(await mountAndRead({ meta, data: old.data }), 'ka');
});

t.test('a snapshot from before the sync log needs a repair', async (t) => {
  const s = await Site.logged(false);
  await s.w.run(s.m.unmount());
  const v = copyOf(s.v);
  await changeSyncLog(v.meta, v.data, false, ENV);
  const meta = v.meta.copy({});
  await changeSyncLog(v.meta, v.data, true, ENV);
  const old = copyOf({ meta, data: (await Site.of(v)).v.data });

  await t.rejects(changeSyncLog(old.meta, old.data, false, ENV), /outdated/);
  await changeSyncLog(old.meta, old.data, true, ENV);
  await t.rejects(mountAndRead(old), OUTDATED);
  const output = new SimDevice('meta', meta.sizeBytes);
  await t.rejects(repair(old, { output }), /--accept-rollback/);

  await repair(old, { output, keepsSuper: true });
  await t.rejects(repair(old, { output: new SimDevice('meta', meta.sizeBytes) }), /--accept-rollback/);

  await repair(old, { keepsSuper: true });
  t.equal(await mountAndRead(old), 'ka');
});

t.test('a repair with an output outdates its input', async (t) => {
  const v = copyOf((await Site.logged(false)).v);
  const output = new SimDevice('meta', v.meta.sizeBytes);
  await repair(v, { output });
  await t.rejects(mountAndRead(v), OUTDATED);
  t.equal(await mountAndRead({ ...v, meta: output }), 'ka');

  const used = await Site.of({ ...v, meta: output });
  const old = copyOf({ meta: v.meta, data: used.v.data });
  await t.rejects(repair(old, { output: new SimDevice('meta', v.meta.sizeBytes) }), /--accept-rollback/);
});

for (const logsData of [false, true]) {
  t.test(`the repair that a mount names accepts a snapshot (logged data: ${logsData})`, async (t) => {
    const s = await Site.logged(logsData);
    const meta = s.v.meta.copy({});
    await s.fsync('a', 'b');
    await s.commit();
    const snapshot = copyOf({ meta, data: s.v.data });

    await t.rejects(mountAndRead(snapshot), /repair --crashed --accept-rollback meta data/);
    t.match(await repair(snapshot, { rollback: 'accept' }), { status: 'repaired-with-loss' });
    t.match(await mountAndRead(snapshot), /^kb?$/);
  });
}
