/**
 * The server notices a rollback of one device, and takes nothing else for one (super.md 3.1).
 */
import t from 'tap';
import { LOAD_GAP } from '../../host/core/load_gap.js';
import { findRollback } from '../../host/disk/rollback_marks.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { realClock } from '../../host/env/clock.js';
import { rollbackRefusal } from '../../host/super/rollback_refusal.js';
import type { Volume as Opened } from '../../host/super/volume.js';
import { mkfs } from '../../host/tools/mkfs.js';
import { dataSuperBlock } from '../../host/tools/prepare_empty_data_device.js';
import type { RepairOptions } from '../../host/tools/repair.js';
import { dumpTo, loadFrom } from '../lib/dumps.js';
import { seededRandom } from '../lib/treespace.js';
import type { TestServer, Volume } from '../lib/server.js';
import { copyVolume, makeVolume, partsOf, startServer } from '../lib/server.js';
import { SimDevice } from '../lib/sim_device.js';
import { SimClock, settle } from '../lib/simclock.js';
import { repair } from '../repair/sync_log_scene.js';

const SUPER_OFFSET = 65536;

const superOf = async (v: Volume) => (await readOfflineSuper(v.meta)).sb;
const olderOf = async (v: Volume) =>
  (await findRollback(v.meta, v.data, await superOf(v)))?.older ?? null;
const refusalOf = async (v: Volume) => rollbackRefusal(
  { metaDevice: v.meta, dataDevice: v.data, metaSuper: await superOf(v) } as unknown as Opened);

const start = (v: Volume) => startServer(v, { openData: () => Promise.resolve(v.data) });

async function commit(s: TestServer) {
  const { commits } = partsOf(s).context;
  await commits.transact(() => Promise.resolve(commits.nextSeq()));
}

/** The second commit falls into the pause after the first marks. */
async function use(v: Volume) {
  const s = await start(v);
  await commit(s);
  await commit(s);
  await s.server.stop();
}

async function usedVolume() {
  const v = await makeVolume();
  await use(v);
  return v;
}

for (const [role, kept] of [['metadata', 'data'], ['data', 'meta']] as const) {
  void t.test(`an older ${role} device gets the counters of a load, once`, async (t) => {
    for (const now of [await makeVolume(), await usedVolume()]) {
      const snapshot = copyVolume(now);
      await use(now);
      t.equal(await olderOf(snapshot), null, 'the whole snapshot is consistent');

      const v = { ...snapshot, [kept]: now[kept] };
      t.equal(await olderOf(v), role);

      // The server of a read-only mount does not write the data device.
      const before = await superOf(v);
      await (await startServer(v)).server.stop();
      const after = await superOf(v);
      t.ok(after.seq - before.seq >= LOAD_GAP && after.nextIno - before.nextIno >= LOAD_GAP);

      await use(v);
      t.equal((await superOf(v)).nextIno, after.nextIno);
      t.equal(await olderOf(v), role, 'no server ends the refusal');
    }
  });

  const rolledBack = async (): Promise<Volume> => {
    const now = await usedVolume();
    const snapshot = copyVolume(now);
    await use(now);
    return { ...snapshot, [kept]: now[kept] };
  };

  void t.test(`no power cut of a server hides an older ${role} device`, async (t) => {
    const old = await rolledBack();
    const opts = { below: () => 0 };
    const v = { ...old, meta: old.meta.copy(opts), data: old.data.copy(opts) };
    const cuts: Volume[] = [];
    v.meta.begun = () => {
      for (const fate of ['kept', 'lost'] as const) {
        cuts.push({ ...v, meta: v.meta.afterCut(opts, fate).device, data: v.data.copy(opts) });
      }
    };
    await use(v);
    t.strictSame([...new Set(await Promise.all(cuts.map(olderOf)))], [role]);
  });

  void t.test(`only its acceptance lets a repair end the refusal of old ${role}`, async (t) => {
    const old = await rolledBack();
    const { nextIno } = await superOf(old);
    const output = new SimDevice('meta', old.meta.sizeBytes);
    const slots = [{ nr: 0, addr: 1, port: 1 }];

    for (const options of [{}, { slots }, { output }] as Partial<RepairOptions>[]) {
      const v = copyVolume(old);
      t.match((await repair(v, options)).notes, [/cannot be mounted yet.*--accept-rollback/]);
      if (options.output !== undefined) v.meta = output;
      t.match(await refusalOf(v), { errno: 'EUCLEAN', message: /--accept-rollback/ });

      t.equal((await repair(v, { rollback: 'accept' })).status, 'repaired');
      t.equal(await refusalOf(v), null);
      t.ok((await superOf(v)).nextIno - nextIno >= LOAD_GAP, 'the archive distrusts the files');
    }
  });

  void t.test(`a load replaces a volume with an older ${role} device`, async (t) => {
    const path = `${t.testdir()}/dump`;
    const v = await rolledBack();
    await use(v);
    await dumpTo(path, v.meta, {});
    await loadFrom(path, v.meta, v.data, { force: true });
    t.equal(await refusalOf(v), null);
  });
}

void t.test('the marks of a running server follow its commits', async (t) => {
  const v = await makeVolume();
  const clock = new SimClock();
  const s = await startServer(v, { clock, openData: () => Promise.resolve(v.data) });
  await commit(s);
  await settle();

  const snapshot = copyVolume(v);
  await commit(s);
  const idle = copyVolume(v);

  await clock.advance(5000);
  t.equal(await olderOf({ ...v, meta: snapshot.meta }), 'metadata');
  t.equal(await olderOf({ ...v, meta: idle.meta }), null);

  await s.server.kill();
  t.equal(await olderOf({ ...v, data: snapshot.data }), 'data');
});

void t.test('a corrupt mark proves nothing', async (t) => {
  const v = await usedVolume();
  await v.data.write(50 * 4096, new Uint8Array(4096).fill(1));
  t.equal(await olderOf(v), null);
});

void t.test('a mount refuses marks that it cannot read, until a repair rewrites them', async (t) => {
  const v = await usedVolume();
  v.data.faults = ({ kind, offset }) => {
    if (offset !== 50 * 4096) return 'do';
    if (kind === 'write') v.data.faults = null;
    return kind === 'write' ? 'do' : 'fail';
  };
  t.match(await refusalOf(v), { errno: 'EIO', message: /--accept-rollback/ });
  await repair(v, { rollback: 'accept' });
  t.equal(await refusalOf(v), null);
});

void t.test('a server reads the marks again after an error', async (t) => {
  for (const isRolledBack of [false, true]) {
    const snapshot = await makeVolume();
    const now = copyVolume(snapshot);
    await use(now);

    const v = isRolledBack ? { ...now, data: snapshot.data } : now;
    const clock = new SimClock();
    v.data.faults = ({ offset }) => (offset === 50 * 4096 ? 'fail' : 'do');
    const s = await startServer(v, { clock, openData: () => Promise.resolve(v.data) });
    const { writes } = v.data.stats;

    v.data.faults = null;
    await clock.advance(61_000);
    await commit(s);
    await s.server.stop();
    t.equal(v.data.stats.writes > writes, !isRolledBack, 'the marks continue');
    t.equal(await olderOf(v), isRolledBack ? 'data' : null, 'the evidence stays');
  }
});

void t.test('a server starts although reads of the data device hang', async (t) => {
  const v = await usedVolume();
  const clock = new SimClock();
  const dataDevice = v.data.open({ name: 'hanging', alive: () => false });
  const { writes } = v.data.stats;
  const openData = () => Promise.resolve(v.data);

  const s = await clock.until(startServer(v, { clock, dataDevice, openData }), 30_000);
  await commit(s);
  await s.server.stop();
  t.equal(v.data.stats.writes, writes, 'it does not overwrite marks that it has not read');
});

void t.test('no power cut and no failure of the data device looks like a rollback', async (t) => {
  for (const fate of ['do', 'fail', 'lose'] as const) {
    const used = await usedVolume();
    const opts = { below: () => 0 };
    const v = { ...used, meta: used.meta.copy(opts), data: used.data.copy(opts) };
    v.data.faults = ({ kind }) => (kind === 'flush' ? fate : 'do');

    const cuts: Volume[] = [];
    const cut = () => {
      for (const [meta, data] of [['kept', 'lost'], ['lost', 'kept']] as const) {
        cuts.push({ ...v, meta: v.meta.afterCut(opts, meta).device,
          data: v.data.afterCut(opts, data).device });
      }
    };
    v.meta.begun = cut;
    v.data.begun = cut;
    await use(v);

    t.ok(v.data.stats.writes > 0, `${fate}: marks were written`);
    t.strictSame([...new Set(await Promise.all(cuts.map(olderOf)))], [null], fate);
  }
});

void t.test('a new data device or a new volume is no rollback', async (t) => {
  const v = await usedVolume();
  const sb = await superOf(v);

  const data = new SimDevice('data', v.data.sizeBytes);
  await data.write(SUPER_OFFSET, dataSuperBlock(sb));
  t.equal(await olderOf({ ...v, data }), null, 'prepare-empty-data-device');

  await mkfs(v.meta, v.data,
    { slots: [{ nr: 0, addr: 1, port: 1 }], allowSmallSize: true, force: true, fsid: v.fsid },
    { clock: realClock, random: seededRandom(8), remark: () => undefined });
  t.equal(await olderOf(v), null, 'mkfs with the same fsid');
});

void t.test('a data device that hangs delays neither a commit nor the stop for long', async (t) => {
  const v = await makeVolume();
  const clock = new SimClock();
  const data = v.data.open({ name: 'hanging', alive: () => false });
  const s = await startServer(v, { clock, openData: () => Promise.resolve(data) });

  await commit(s);
  await commit(s);
  await clock.until(s.server.stop(), 3000);
  t.equal(s.server.status, 'down');
});
