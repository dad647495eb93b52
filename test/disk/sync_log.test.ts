/** The sync log's format, its reader, and its bit in the super blocks. Spec: sync-log.md. */
import t from 'tap';
import { XATTR_TOTL_ZONE } from '../../host/core/format.js';
import { keyBytes, makeKey } from '../../host/core/keys.js';
import { readSupers } from '../../host/disk/super.js';
import { netChanges } from '../../host/disk/sync_log/changes.js';
import { Entries } from '../../host/disk/sync_log/entries.js';
import { pageOffset, syncLogBlocks } from '../../host/disk/sync_log/location.js';
import { encodeRecord } from '../../host/disk/sync_log/pages.js';
import { runSteps } from '../../host/env/turns.js';
import { changeFormatVersion, changeSyncLog } from '../../host/tools/change_format_version.js';
import { prepareEmptyDataDevice } from '../../host/tools/prepare_empty_data_device.js';
import { seeded } from '../lib/core.js';
import { FakeClient, damage, inodeKey, makeVolume, mount, startServer } from '../lib/server.js';
import { SimDevice } from '../lib/sim_device.js';
import { simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { TestLog } from '../lib/sync_log.js';
import type { Put } from '../lib/sync_log.js';
import { seededRandom } from '../lib/treespace.js';

const volume = await makeVolume({ syncLog: true });
const server = await startServer(volume);
await mount(server, 5n);
const { getTransSeq: seq } = await new FakeClient(volume, 5n).get(server);
await server.server.stop();
const base = await TestLog.open(volume.meta, 5n);
const newLog = (meta = volume.meta.copy()): TestLog =>
  new TestLog(meta, base.sb, base.lt, base.location);
const key = (ino: number): Uint8Array => keyBytes(inodeKey(ino));
const data = (blkno: number, fill = 1, blocks = 1): Put =>
  (e, at) => e.putData(at, blkno, new Uint8Array(blocks * 4096).fill(fill));
const env = {
  clock: { monotonicMs: () => 0, sleep: () => Promise.resolve() }, random: seededRandom(1),
};

t.test('the stored bytes are those of the specification', async (t) => {
  const e = new Entries(new Uint8Array(232).fill(0xee));
  let at = e.putItem(0, key(9), 7, Uint8Array.of(0xab));
  at = e.putForget(e.putItem(at, key(9), 7, null), key(9));
  at = e.putExtent(e.putExtent(at, 'alloc', 2 ** 40, 3), 'free', 64, 1);
  e.putData(e.putDataFlushed(e.putInodeCount(at, -2n)), 65, new Uint8Array(0));
  const page = Buffer.from(encodeRecord({ fsid: 1n, transSeq: 2, rid: 3n, listSeq: 4n }, 5, e.bytes,
    new Uint8Array(4096).fill(0xee)));
  const k = [9, 0, 0, 0, 0, 0, 0x041000, 0];
  t.strictSame(Array.from({ length: 72 }, (_, i) => page.readInt32LE(4 + 4 * i)), [
    0x676f6c73, 1, 0, 2, 0, 3, 0, 4, 0, 5, 5, 232, 0,
    1, 41, ...k, 7, 0, 0xab, 0, 2, 40, ...k, 7, 0, 3, 32, ...k, 4, 16, 0, 256, 3, 0,
    5, 16, 64, 0, 1, 0, 6, 8, -2, -1, 8, 0, 7, 8, 65, 0, 0]);
  t.strictSame([8185, 4092, 1024, 7].map((firstNr) =>
    syncLogBlocks({ ...base.lt, metaAvail: { ...base.lt.metaAvail, firstNr } })),
  [512, 511, 128, 0]);
});

t.test('random logs: round trip, net effect, and one bad sector', async (t) => {
  for (let seed = 1; seed <= 20; seed++) {
    const [below, log] = [seeded(seed * 7919), newLog()];
    const [items, blocks] = [new Map<number, number>(), new Map<number, number>()];
    const put: Put = (e, at) => {
      const [kind, n, len] = [below(30), 64 + below(300), below(897)];
      if (kind === 0) blocks.clear();
      else if (kind < 4) blocks.set(n, len & 255);
      else if (kind < 10) items.delete(n);
      else items.set(n, len);
      return kind === 0 ? e.putDataFlushed(at) : kind < 4 ? data(n, len)(e, at)
        : kind < 10 ? e.putForget(at, key(n)) : e.putItem(at, key(n), seq, new Uint8Array(len));
    };
    const records = [0, 1, 2].map(() =>
      ({ page: log.nextPage, bytes: log.append(Array<Put>(40 + below(60)).fill(put)) }));
    const { state, entries: e } = await log.read(true);
    const net = runSteps(netChanges(e));
    t.equal(JSON.stringify([state, [...net.data].map(([n, bytes]) => [n, bytes[0]]),
      net.items.map((at) => [Number(e.key(at).first), e.value(at).length])]),
    JSON.stringify(['complete', [...blocks], [...items].sort(([a], [b]) => a - b)]));
    const bad = below(log.nextPage);
    log.invert(bad, below(8) * 512, 512);
    const prefix = records.filter((r) => r.page <= bad).slice(0, -1);
    const after = await log.read(true);
    t.equal(after.state, prefix.length === 2 ? 'torn' : 'corrupt');
    t.ok(Buffer.concat(prefix.map((r) => r.bytes)).equals(after.entries.bytes));
  }
});

t.test('pages of other logs are ignored', async (t) => {
  for (const other of [{ fsid: 1n }, { rid: 6n }, { transSeq: seq - 1 }, { listSeq: 1n }]) {
    const log = newLog();
    log.append([data(64)], { ...log.location.id, ...other });
    t.equal((await log.read(true)).state, 'empty');
  }
});

t.test('neither a large hole nor a read error is the end of the log', async (t) => {
  const meta = volume.meta.copy();
  const log = newLog(meta);
  log.append([data(64)]);
  const bad = pageOffset(log.location, 2);
  meta.faults = (io) => io.offset <= bad && bad < io.offset + io.bytes.length ? 'fail' : 'do';
  t.has(await log.read(), { state: 'unreadable', records: 1 });
  meta.faults = null;
  log.nextPage = log.location.pages - 2;
  log.append([data(64)]);
  t.has(await log.read(), { state: 'corrupt', records: 1 });
});

t.test('an invalid entry is corruption, also in the last record', async (t) => {
  const patched = (offset: number, byte: number): Put => (e, at) => {
    const end = e.putItem(at, key(1), seq, Uint8Array.of(1));
    e.bytes[at + offset] = byte;
    return end;
  };
  const invalid: Put[] = [
    ...[0, 2, 3, 4, 5, 6, 7, 8, 9].map((kind) => patched(0, kind)),
    patched(7, 255), patched(39, 1), patched(47, 255), patched(55, 1),
    data(63), data(base.sb.totalDataBlocks - 1, 1, 2), (e, at) => e.putExtent(at, 'free', 64, 0),
    (e, at) => e.putItem(at, key(1), seq - 1, null),
    (e, at) => e.putItem(at, key(1), seq, new Uint8Array(897)),
    (e, at) => e.putForget(at, keyBytes(makeKey({ zone: XATTR_TOTL_ZONE }))),
  ];
  for (const put of invalid) {
    const log = newLog();
    log.append([put]);
    t.equal((await log.read()).state, 'corrupt');
  }
});

function storedOn(device: SimDevice): number {
  const block = Buffer.alloc(4096);
  device.peek(65536, block);
  return block.readUInt32LE(40);
}

t.test('the bit survives commits and offline changes', async (t) => {
  t.equal(storedOn(volume.meta), 0x10002);
  await t.rejects(changeSyncLog(volume.meta, volume.data, false, env), /mount and unmount it once/);
  const v = await simVolume(new SimWorld(1), { syncLog: true, fmtVers: 1 });
  t.has((await readSupers(v.meta, v.data)).meta, { fmtVers: 1, syncLog: true });
  await changeFormatVersion(v.meta, v.data, 2, env);
  const other = new SimDevice('other', v.data.sizeBytes);
  await prepareEmptyDataDevice(v.meta, other, env);
  t.strictSame([v.meta, v.data, other].map(storedOn), [0x10002, 0x10002, 0x10002]);
});

t.test('an interrupted change prevents mounting until it is repeated', async (t) => {
  const v = await makeVolume();
  for (const isOn of [true, false]) {
    const before = v.data.copy();
    await changeSyncLog(v.meta, v.data, isOn, env);
    v.data = before;
    await t.rejects(readSupers(v.meta, v.data), /repeat scoutfs sync-log/);
    t.match(await damage(v), [/CHK_SUPER_VERSION/]);
    await changeSyncLog(v.meta, v.data, isOn, env);
    t.strictSame([v.meta, v.data].map(storedOn), isOn ? [0x10002, 0x10002] : [2, 2]);
    t.strictSame(await damage(v), []);
  }
});
