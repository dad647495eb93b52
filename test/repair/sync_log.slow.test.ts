/** The offline tools on a volume with sync log records. Spec: sync-log.md 9. */
import * as fs from 'node:fs';
import t from 'tap';
import { ROOT_INO } from '../../host/core/format.js';
import { readOfflineSuper, readSupers } from '../../host/disk/super.js';
import { pageOffset } from '../../host/disk/sync_log/location.js';
import { hasLoggedFsyncs } from '../../host/super/sync_log_probe.js';
import { unmountedSnapshot } from '../../host/admin/online.js';
import { realClock } from '../../host/env/clock.js';
import { changeSyncLog } from '../../host/tools/change_format_version.js';
import { changeQuorumConfig } from '../../host/tools/change_quorum_config.js';
import { checkVolume } from '../../host/tools/check.js';
import { mkfs } from '../../host/tools/mkfs.js';
import { prepareEmptyDataDevice } from '../../host/tools/prepare_empty_data_device.js';
import { printVolume } from '../../host/tools/print.js';
import { printSyncLogs } from '../../host/tools/print_sync_log.js';
import type { RepairReport } from '../../host/tools/repair.js';
import { configuredSlots } from '../../host/disk/quorum_slots.js';
import { scoutfs } from '../lib/cli.js';
import { dumpTo, loadFrom } from '../lib/dumps.js';
import { SimDevice } from '../lib/sim_device.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { TestLog } from '../lib/sync_log.js';
import { ENV, copyOf, mountAndRead, repair, scene } from './sync_log_scene.js';

const { crashed, committed, log: { sb, lt, location, nextPage } } = await scene();
const [ALL, LAST_COMMIT] = ['kabc', 'kx'];
/** The large block that starts with the super block. */
const SUPER = 1;
const LIST = lt.metaAvail.ref.blkno;
const slots = configuredSlots(sb.qconf.slots);

function erased(from: SimVolume, ...blknos: number[]): SimVolume {
  const v = copyOf(from);
  for (const b of blknos) v.meta.writeSync(b * 65536, new Uint8Array(b === SUPER ? 4096 : 65536));
  v.meta.flushSync();
  return v;
}

const logOf = (v: SimVolume): TestLog =>
  Object.assign(new TestLog(v.meta, sb, lt, location), { nextPage });
const losses = (r: RepairReport): string[] => r.losses.map((l) => l.kind + l.paths.join());
const writes = (v: SimVolume): number => v.meta.stats.writes + v.data.stats.writes;
const isOn = async (v: SimVolume): Promise<boolean> =>
  (await readSupers(v.meta, v.data)).meta.syncLog === true;
const newMeta = (): SimDevice => new SimDevice('meta', crashed.meta.sizeBytes);

t.test('live records are reported, and left for the next mount', async (t) => {
  const v = copyOf(crashed);
  const { findings, summary } = await checkVolume(v.meta, v.data, { readsFreeBlocks: true });
  t.strictSame([findings, summary.sync_log_records], [[], 3]);
  t.match(await repair(v), { status: 'consistent', notes: [/next mount replays 3/] });
  t.ok(await hasLoggedFsyncs(ENV.random, v.meta, sb));
  t.notOk(await hasLoggedFsyncs(ENV.random, committed.meta, sb));
  let text = '';
  const opts = { write: (piece: string): void => { text += piece; } };
  await printSyncLogs(v.meta, printVolume(v.meta, opts), opts);
  t.match(text, /state complete records 3\n.* free blkno.*record 3 .*name c\n.* data blkno/s);
  await t.rejects(changeSyncLog(v.meta, v.data, false, ENV), { code: 'IN_USE' });
  await t.rejects(prepareEmptyDataDevice(v.meta, v.data, ENV), { code: 'IN_USE' });
  t.equal(writes(v), 0);
  await changeQuorumConfig(v.meta, slots, false, true, ENV);
  t.equal(await mountAndRead(v), ALL);
});

for (const [what, blknos] of Object.entries({
  'the list': [LIST], 'the super block': [SUPER],
  'data_avail': [lt.dataAvail.root.ref.blkno], 'the bloom block': [lt.bloomRef.blkno],
})) {
  t.test(`repair replays without ${what}`, async (t) => {
    const v = erased(crashed, ...blknos);
    const plan = await repair(v, { dryRun: true });
    t.strictSame([plan.status, losses(plan), writes(v)], ['repaired', [], blknos.length]);
    t.strictSame(await repair(v), plan);
    t.strictSame([await mountAndRead(v, true), await isOn(v)], [ALL, true]);
    t.notMatch((await repair(erased(v, SUPER), { dryRun: true })).notes.join(), /sync log/);
  });
}

t.test('--output replays, but not over data that has changed since', async (t) => {
  const [v, output] = [copyOf(crashed), newMeta()];
  await repair(v, { output: newMeta() });
  await repair(v, { output });
  t.strictSame([await mountAndRead({ ...v, meta: output }), v.meta.stats.writes], [ALL, 0]);
  v.data.writeSync(Math.max(...v.data.writtenUnits) * 4096, new Uint8Array(4096));
  await t.rejects(repair(v, { output: newMeta() }), /not safe to replay/);
  await t.rejects(mountAndRead(v), { code: 'SYNC_LOG_OUTDATED' });
});

t.test('a mistaken mkfs without the log', async (t) => {
  const [v, output] = [copyOf(crashed), newMeta()];
  await mkfs(v.meta, v.data, { slots, force: true, allowSmallSize: true },
    { ...ENV, clock: realClock, remark: () => undefined });
  await repair(v, { output });
  t.equal(await mountAndRead({ ...v, meta: output }), ALL);
});

const B_AND_C = ['fsync', 'outdated/dir', 'removed/dir/b', 'removed/dir/c'];
for (const [what, damage, lost, left] of [
  ['corrupt', (v) => { logOf(v).invert(3, 100); }, B_AND_C, 'ka'],
  ['unreadable', (v) => {
    const bad = pageOffset(location, 3);
    v.meta.faults = (io) => io.offset <= bad && bad < io.offset + io.bytes.length ? 'fail' : 'do';
  }, B_AND_C, 'ka'],
  ['contradictory', (v) => {
    logOf(v).append([(e, at) => e.putExtent(at, 'alloc', sb.totalDataBlocks - 1, 1)]);
  }, ['fsync'], ALL],
] satisfies [string, (v: SimVolume) => void, string[], string][]) {
  for (const blknos of what === 'corrupt' ? [[], [LIST]] : [[]]) {
    t.test(`${what} log: repair needs the option (lost lists: ${blknos.length})`, async (t) => {
      const v = erased(crashed, ...blknos);
      damage(v);
      const before = writes(v);
      t.match((await checkVolume(v.meta, v.data, { readsFreeBlocks: true })).findings.at(-1),
        { id: 'CHK_SYNC_LOG', message: /scoutfs repair/ });
      await t.rejects(repair(v), /--discard-sync-log/);
      t.equal(writes(v), before);
      t.strictSame(losses(await repair(v, { discardsSyncLog: true })), lost);
      t.equal(await mountAndRead(v), left);
    });
  }
}

t.test('what the commands print for an empty, a torn and a corrupt log', async (t) => {
  const dir = t.testdir();
  const run = async (v: SimVolume, ...args: string[]): Promise<string> => {
    const unit = new Uint8Array(4096);
    for (const name of ['meta', 'data'] as const) {
      const fd = fs.openSync(`${dir}/${name}`, 'w');
      fs.ftruncateSync(fd, v[name].sizeBytes);
      for (const nr of v[name].writtenUnits) {
        v[name].peek(nr * unit.length, unit);
        fs.writeSync(fd, unit, 0, unit.length, nr * unit.length);
      }
      fs.closeSync(fd);
    }
    const { status, stdout, stderr } = await scoutfs(dir, ...args, 'meta', 'data');
    return `${stdout}${stderr}exit ${status}`;
  };
  const [torn, corrupt] = [copyOf(crashed), copyOf(crashed)];
  logOf(torn).invert(nextPage - 1, 100);
  logOf(corrupt).invert(3, 100);
  t.match(await run(committed, 'sync-log', 'status'), /commit: 0\nexit 0/);
  t.match(await run(torn, 'sync-log', 'status'), /commit: 2\nignoring 1 incomplete .*\nexit 0/);
  t.match(await run(corrupt, 'sync-log', 'status'), /bad checksum.*repair --crashed meta data\nexit 1/);
  t.match(await run(torn, 'check'), /1 CHK_SYNC_LOG_TORN.* 2 valid records\n.*exit 0/s);
  const discard = ['repair', '--crashed', '--discard-sync-log'];
  t.match(await run(corrupt, ...discard, '-n'), /1 inode is restricted.*--keep-permissions/s);
  t.match(await run(corrupt, ...discard), /^(?!.*--keep-permissions).*is restricted.*exit 3/s);
});

t.test('a power cut at each flush of a repair', async (t) => {
  const v = erased(crashed, SUPER, LIST);
  // The log is then where the repair would write first.
  const block = new Uint8Array(65536);
  v.meta.readSync(pageOffset(location, 0), block);
  const probe = copyOf(v);
  let firstOffset = 0;
  probe.meta.begun = (io): void => { if (io.kind === 'write') firstOffset ||= io.offset; };
  await repair(probe);
  v.meta.writeSync(firstOffset, block);
  const moved = erased(v, location.blknos[0] ?? 0);
  const images: SimVolume[] = [];
  moved.meta.begun = moved.data.begun = (io): void => {
    if (io.kind !== 'flush') return;
    images.push({ meta: moved.meta.copy({}), data: moved.data.afterCut({}, 'lost').device });
  };
  await repair(moved);
  t.ok(images.length >= 5);
  for (const image of images) {
    t.strictSame([losses(await repair(image)), await mountAndRead(image)], [[], ALL]);
  }
});

t.test('an obsolete log is not revived', async (t) => {
  const { sb: last } = await readOfflineSuper(committed.meta);
  const outdated = copyOf(committed);
  outdated.meta.writeSync(65536, (await readOfflineSuper(crashed.meta)).block);
  for (const v of [erased(committed, SUPER), erased(committed, last.logsRoot.ref.blkno),
    copyOf(outdated)]) {
    await repair(v);
    t.equal(await mountAndRead(v), 'kabN');
  }
  // The second has no records under its own super block, but later transactions may have some.
  for (const v of [copyOf(outdated), erased(outdated, location.blknos[0] ?? 0)]) {
    await t.rejects(repair(v, { keepsSuper: true }), /--discard-sync-log/);
  }
  t.match(losses(await repair(outdated, { keepsSuper: true, discardsSyncLog: true })).join(),
    /^fsync.*removed\/dir\/a/);
  t.equal(await mountAndRead(outdated), LAST_COMMIT);
});

t.test('a log that depends on a lost commit needs the option', async (t) => {
  const v = erased(crashed, sb.logsRoot.ref.blkno);
  await t.rejects(repair(v), /lost or unfinished commit.*--discard-sync-log/);
  t.match(losses(await repair(v, { discardsSyncLog: true })).join(), /^fsync.*removed\/dir\/c/);
  t.equal(await mountAndRead(v), '');
});

t.test('dumps lack logged data, and a load onto the same device does not revive it', async (t) => {
  const path = `${t.testdir()}/dump`;
  for (const rebuild of [false, true]) {
    const v = copyOf(crashed);
    t.match((await dumpTo(path, v.meta, { skipsCheck: rebuild })).head,
      { sync_log: true, lacks_fsyncs: true, findingsNr: 0 });
    await loadFrom(path, v.meta, v.data, { force: true, rebuild });
    t.strictSame([await isOn(v), await mountAndRead(v)], [false, LAST_COMMIT]);
  }
  const { device } =
    await unmountedSnapshot({ ...ENV, clock: realClock }, { meta: crashed.meta, sb }, 16 << 20);
  for (const hasLateMounts of [true, false]) {
    const { head } = await dumpTo(path, device, { held: { hasLateMounts } });
    t.equal(head.lacks_fsyncs === true, hasLateMounts);
  }
  const [v, meta] = [copyOf(crashed), newMeta()];
  await loadFrom(path, meta, v.data);
  t.equal(await mountAndRead({ ...v, meta }), LAST_COMMIT);
  await t.rejects(repair(v), /only one of the two devices/);
  await changeSyncLog(v.meta, v.data, true, ENV);
  await t.rejects(mountAndRead(v), { code: 'SYNC_LOG_OUTDATED' });
  await repair(v, { replaysSyncLog: true });
  t.equal(await mountAndRead(v), ALL, 'the old metadata device is still usable');
});

t.test('a resize keeps the log on', async (t) => {
  const w = new SimWorld(3);
  const v = { meta: w.addDevice('meta', 2 ** 35), data: w.addDevice('data', 2 ** 35) };
  v.meta.load(crashed.meta);
  v.data.load(crashed.data);
  const m = await w.run(SimMount.start(w.host(1), v, { background: false }));
  await w.run(m.client.client.resizeDevices(
    { newTotalMetaBlocks: 2 ** 19, newTotalDataBlocks: 2 ** 23 }));
  t.strictSame([await isOn(copyOf(v)), await mountAndRead(v)], [true, ALL]);
});

t.test('repair replays what the fsyncs of two mounts have logged', async (t) => {
  const w = new SimWorld(4);
  const v = await simVolume(w, { syncLog: true });
  const one = await w.run(SimMount.start(w.host(1), v, { background: false }));
  const two = await w.run(SimMount.start(w.host(2), v, { background: false, slotNr: null }));
  const { ino: dir } = await w.run(one.kernel.mkdir(ROOT_INO, 'dir'));
  const a = await w.run(one.kernel.writeFile(dir, 'a', Buffer.alloc(1000, 'o')));
  const b = await w.run(two.kernel.writeFile(dir, 'b', Buffer.alloc(1000, 'b')));
  await w.run(one.kernel.open(a));
  await w.run(one.kernel.write(a, 0, Buffer.alloc(1000, 'a')));
  await w.run(Promise.all([one.kernel.fsync(a), two.kernel.fsync(b)]));
  w.powerCut();
  const image = erased(v, SUPER);
  t.match((await repair(image)).notes.join(), /replays 2 sync log records/);
  t.equal(await mountAndRead(image), 'ab');
});
