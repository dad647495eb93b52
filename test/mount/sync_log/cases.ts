/** Scripted cases for fsync through the sync log. A power cut and a check follow each (scene.ts). */
import assert from 'node:assert/strict';
import {
  BLOCK_SM_SIZE, QUORUM_BLKNO, QUORUM_EVENT_ELECT, ROOT_INO,
} from '../../../host/core/constants.js';
import { pageOffset, syncLogBlocks } from '../../../host/disk/sync_log/location.js';
import type { IoctlName } from '../../../host/fs/ioctl/table.js';
import { IOCTLS } from '../../../host/fs/ioctl/table.js';
import { MODE_WRITE } from '../../../host/mount/op.js';
import type { Fallback } from '../../../host/mount/sync_log/writer.js';
import {
  encodeQuorumBlock, quorumEvent, readQuorumBlock,
} from '../../../host/server/quorum/quorum_block.js';
import { SyncLogRecovery } from '../../../host/server/sync_log_recovery.js';
import { patch } from '../../cluster/mutation_kit.js';
import { TAGS, probeIndex } from '../../lib/fsync_indexes.js';
import type { DeviceIo, Fate } from '../../lib/sim_device.js';
import { SimMount } from '../../lib/simmount.js';
import { TestLog } from '../../lib/sync_log.js';
import { Scene } from './scene.js';

const LARGE_BYTES = 300 << 10;
type Work = (s: Scene) => Promise<void>;
const onLeader = (work: Work) => (): Promise<void> => Scene.run(false, work);
const onFollower = (work: Work) => (): Promise<void> => Scene.run(true, work);

/** After `cause`, one fsync commits. The next transaction has a log again. */
async function fallsBack(s: Scene, why: Fallback, cause: () => unknown): Promise<void> {
  const before = s.count(`sync_log_fallback_${why}`);
  await s.logged('before');
  await cause();
  await s.write('during');
  assert.ok(await s.fsync(), `no commit after ${why}`);
  assert.equal(s.count(`sync_log_fallback_${why}`), before + 1);
  await s.logged('after');
}

function failOnce(s: Scene, kind: DeviceIo['kind'], fate: Fate): void {
  s.v.meta.faults = (io) => {
    if (io.kind !== kind || io.user !== s.m.process.name) return 'do';
    s.v.meta.faults = null;
    return fate;
  };
}

function ioctl({ m }: Scene, name: IoctlName, fields: object = {}): Promise<unknown> {
  const { cmd, arg } = IOCTLS[name];
  const input = arg.encode(fields);
  return m.process.callers.lend(input, (at) =>
    m.kernel.ioctl(ROOT_INO, cmd, input, arg.size, 0, at));
}

async function writeMany(s: Scene, files: number): Promise<void> {
  for (let i = 0; i < files; i++) await s.write(`many${i}`, 1);
}

/** Logs a file. @returns the part of the server that has granted the lease */
async function firstRecord(s: Scene): Promise<SyncLogRecovery> {
  const servers: SyncLogRecovery[] = [];
  const undo = patch(SyncLogRecovery, 'lease', (real) => function lease(rid) {
    servers.push(this as SyncLogRecovery);
    return real.call(this, rid);
  });
  await s.logged('a').finally(undo);
  return servers[0] as SyncLogRecovery;
}

/** Replays the log, and forgets the eviction as a new leader would. */
async function replayAndForget(s: Scene, server: SyncLogRecovery): Promise<void> {
  await server.afterFence(s.m.rid);
  (server as unknown as { trees: { evicted: Set<bigint> } }).trees.evicted.clear();
}

async function overwriteDirectly(s: Scene, lenBytes: number): Promise<void> {
  await s.logged('a', lenBytes);
  await s.write('a', lenBytes, true);
  s.keepDeviceWrites();
}

export const CASES = {
  'no file data by default': () => Scene.run(false, async (s) => {
    await s.logged('a');
    const log = await (await TestLog.open(s.v.meta, s.m.rid)).read();
    assert.ok(log.entries.bytes.length < BLOCK_SM_SIZE, 'the log has file data');
  }, false),
  'direct overwrite by default': () => Scene.run(false, (s) => overwriteDirectly(s, 4096), false),
  'direct overwrite of logged data': onLeader((s) => overwriteDirectly(s, 4096)),
  'direct overwrite of a partial block': onFollower((s) => overwriteDirectly(s, 512)),
  'direct overwrite with a full log': onLeader(async (s) => {
    s.log.pagesMax = 2;
    await overwriteDirectly(s, 4096);
  }),
  'direct overwrite of a record in flight': onLeader(async (s) => {
    const resume = await s.stalledRecord();
    await Promise.all([s.write('stalled', 4096, true), s.w.clock.sleep(100).then(resume)]);
    s.keepDeviceWrites();
  }),
  'one write and one flush': onLeader(async (s) => {
    const counts = (): number[] => [s.v.meta, s.v.data].flatMap(({ stats }) =>
      [stats.writes, stats.flushes]).concat(s.count('net_send_messages'));
    await s.logged('a');
    const before = counts();
    await s.logged('b');
    await s.fsync();
    assert.deepEqual(counts().map((n, i) => n - (before[i] ?? 0)), [1, 1, 0, 0, 0]);
  }),
  'whole transaction': onLeader(async (s) => {
    await s.logged('short-lived');
    await s.remove('short-lived');
    await s.remove('old');
    await s.write('a');
    await s.logged('direct', 8192, true);
  }),
  'replay equals commit, with early writes': onLeader(async (s) => {
    await writeMany(s, 120);
    await s.logged('a');
    await s.w.clock.sleep(100);
    assert.ok(s.m.client.trans.tree.space.dirtyBlocks > 5, 'no early write');
    for (const name of ['many0', 'many119', 'old']) await s.remove(name);
    await s.logged('many1');
    assert.ok(await s.fsync(ROOT_INO), 'no commit for the root');
    assert.equal(s.checks.replaysCompared, 1);
  }),
  'large write': onLeader(async (s) => {
    await s.logged('a');
    await s.logged('b', LARGE_BYTES);
  }),
  'large overwrite of logged data': onLeader((s) =>
    fallsBack(s, 'buffer_full', () => s.write('before', LARGE_BYTES))),
  'large overwrite in a log of 0.4.0': onLeader(async (s) => {
    // That release does not track the logged blocks.
    s.log.capture.hasLogged = () => false;
    await s.logged('a');
    await s.logged('a', LARGE_BYTES);
  }),
  'group commit': onLeader(async (s) => {
    const resume = await s.stalledRecord();
    const fsyncs = [];
    for (const name of 'abcde') fsyncs.push(s.fsync(await s.write(name)));
    await Promise.all([resume(), ...fsyncs]);
    assert.deepEqual([s.count('sync_log_records'), s.count('sync_log_fsyncs')], [2, 6]);
  }),
  'threads in an fsync loop': onLeader(async (s) => {
    const { metaDevice } = s.m.client.vol;
    const flush = metaDevice.flush.bind(metaDevice);
    metaDevice.flush = () => s.w.clock.sleep(5).then(flush);
    await Promise.all([1, 2, 3, 4].map(async (thread) => {
      for (let i = 0; i < 10; i++) {
        await s.w.clock.sleep(thread / 2);
        await s.logged(`${thread}.${i}`);
      }
    }));
    assert.ok(s.count('sync_log_records') <= 12, 'the threads take turns');
  }),
  'fsyncs behind a stalled record': onLeader(async (s) => {
    await s.stalledRecord();
    void s.fsync();
    await s.w.clock.sleep(10);
    void s.fsync(await s.write('a'));
    await s.w.clock.sleep(100);
  }),
  'commit behind a stalled record': onLeader(async (s) => {
    const { commits } = s;
    const resume = await s.stalledRecord();
    const commit = s.m.client.trans.commit();
    await s.w.clock.sleep(1000);
    assert.equal(s.commits, commits, 'the blocks of a write in flight were freed');
    await Promise.all([resume(), commit]);
  }),
  'reserved blocks': onLeader(async (s) => {
    const { lt } = await TestLog.open(s.v.meta, s.m.rid);
    assert.equal(s.m.client.trans.tree.space.availNr, lt.metaAvail.firstNr - syncLogBlocks(lt));
  }),
  'tagged xattrs and quota rules': onLeader(async (s) => {
    for (const tag of TAGS) assert.deepEqual(await probeIndex(tag, s.m, await s.write(tag)), []);
    await fallsBack(s, 'unsupported', () => ioctl(s, 'ADD_QUOTA_RULE', { limit: 1000n }));
  }),
  'limits': onLeader(async (s) => {
    const { log, log: { capture }, m: { client: { trans } } } = s;
    capture.limits.itemBytes = 4096;
    await fallsBack(s, 'buffer_full', () => writeMany(s, 10));
    await fallsBack(s, 'log_full', () => { log.pagesMax = 5; });
    log.pagesMax = Infinity;
    await fallsBack(s, 'replay_limit', () => { capture.usage.frees = 1e6; });
    await fallsBack(s, 'space_low', () => {
      trans.tree.dataExtents.low = true;
      return s.remove('old');
    });
  }),
  'double free': onLeader(async (s) => {
    const { dataExtents } = s.m.client.trans.tree;
    await dataExtents.refill(1);
    const { blkno } = dataExtents.alloc(1) as { blkno: number };
    dataExtents.free(blkno, 1);
    await fallsBack(s, 'error', () => { dataExtents.free(blkno, 1); });
  }),
  'failed write, flush and list read': onFollower(async (s) => {
    await fallsBack(s, 'error', () => { failOnce(s, 'write', 'fail'); });
    await fallsBack(s, 'error', () => { failOnce(s, 'flush', 'hide'); });
    await s.fsync(ROOT_INO);
    await s.write('a');
    failOnce(s, 'read', 'fail');
    assert.ok(await s.fsync());
  }),
  'forced unmount during the data flush': onFollower(async (s) => {
    await s.write('a', LARGE_BYTES);
    s.v.data.begun = (io) => { if (io.kind === 'flush') s.m.client.force(); };
    const { writes } = s.v.meta.stats;
    await assert.rejects(s.fsync(), { errno: 'ENOLINK' });
    assert.equal(s.v.meta.stats.writes, writes);
  }),
  'queries of committed state': onLeader(async (s) => {
    assert.deepEqual(await probeIndex('meta_seq', s.m, await s.write('a')), []);
    for (const name of ['STATFS_MORE', 'ALLOC_DETAIL'] as const) {
      const { commits } = s;
      // ALLOC_DETAIL has no room for its result.
      const query = (): Promise<unknown> => ioctl(s, name).catch(() => null);
      await s.logged('a').then(query);
      await s.write('b').then(query);
      assert.equal(s.commits, commits + 1, `${name} commits only if there are records`);
    }
    await s.fsync();
  }),
  'lock handover': onFollower(async (s) => {
    await s.logged('a');
    await s.verify(s.leader);
  }),
  'survivor waits for the lock': onFollower(async (s) => {
    await s.logged('a');
    s.m.crash();
    await s.verify(s.leader);
  }),
  'lost leader': onFollower(async (s) => {
    await s.logged('a');
    s.leader.crash();
    while (s.m.client.client.isConnected) await s.w.clock.sleep(10);
    void s.fsync(await s.write('b'));
    await s.w.clock.sleep(100);
    assert.deepEqual([s.count('sync_log_records'), s.count('sync_log_fallback_no_leader')], [1, 1]);
  }),
  'failover during a lease request': onFollower(async (s) => {
    const resume = await s.stalledRecord();
    s.leader.crash();
    await Promise.all([resume(), SimMount.start(s.w.host(1), s.v)]);
    assert.equal(s.count('sync_log_fsyncs'), 1);
  }),
  'leader without device access': onFollower(async (s) => {
    await s.write('a');
    s.v.meta.faults = (io) => io.user === s.m.process.name ? 'do' : 'fail';
    void s.fsync();
    await s.w.clock.sleep(100);
    assert.deepEqual([s.count('sync_log_records'), s.count('sync_log_fsyncs')], [1, 0]);
  }),
  'leader replaced in its own slot': onLeader(async (s) => {
    await s.write('a');
    const block = await readQuorumBlock(s.v.meta, 0, s.m.client.vol.metaSuper.hdr.fsid);
    quorumEvent(block, QUORUM_EVENT_ELECT).term += 1;
    s.v.meta.writeSync(QUORUM_BLKNO * BLOCK_SM_SIZE, encodeQuorumBlock(block));
    s.fsync().catch(() => null);
    await s.w.clock.sleep(50);
    assert.equal(s.count('sync_log_fsyncs'), 0);
    assert.equal(s.m.client.client.isConnected, false, 'the server is still running');
  }),
  'unmount with a bad sector in the empty log': onFollower(async (s) => {
    const { location } = await TestLog.open(s.v.meta, s.m.rid);
    let failures = 0;
    s.v.meta.faults = (io) => {
      if (io.offset !== pageOffset(location, 0)) return 'do';
      failures += 1;
      return 'fail';
    };
    const unmounted = s.m.unmount().then(() => true);
    assert.ok(await Promise.race([unmounted, s.w.clock.sleep(5000)]), 'the unmount hangs');
    assert.ok(failures > 0, 'the bad sector was not read');
  }),
  'O_SYNC write beside a deletion that waits for its lock': onFollower(async (s) => {
    const [ino, unlinked] = [await s.write('a'), await s.write('b')];
    const { kernel, client: { fs } } = s.m;
    await kernel.lookup(s.dir, 'b');
    await s.remove('b');
    let tookMs = Infinity;
    await kernel.run(async (op, call) => {
      op.lockInode(ino, MODE_WRITE);
      void s.leader.kernel.read(ino, 0, 1);
      // New users of a revoked lock wait from 4 to 8 s.
      await s.w.clock.sleep(4100);
      kernel.forget(unlinked);
      const beganMs = s.w.clock.monotonicMs();
      await fs.fsync(op, call, ino);
      tookMs = s.w.clock.monotonicMs() - beganMs;
    });
    assert.ok(tookMs < 100, `the write has stalled for ${tookMs} ms`);
  }),
  'record after an earlier leader has replayed': onFollower(async (s) => {
    await replayAndForget(s, await firstRecord(s));
    await assert.rejects(s.logged('b'), { errno: 'ENOLINK' });
    assert.match(String(s.m.broken), /has fenced this mount/);
  }),
  'commit after an earlier leader has replayed': onFollower(async (s) => {
    const server = await firstRecord(s);
    const { metaDevice } = s.m.client.vol;
    const flush = metaDevice.flush.bind(metaDevice);
    metaDevice.flush = () => flush().then(() => replayAndForget(s, server));
    await s.write('b');
    void s.fsync(ROOT_INO);
    await s.w.clock.sleep(5000);
  }),
  'replayed while it can still write': onFollower(async (s) => {
    const replayed = (await firstRecord(s)).afterFence(s.m.rid);
    for (let i = 0; i < 20 && s.m.broken === null; i++) {
      await s.logged(`f${i}`).catch(() => null);
      await s.w.clock.sleep(50);
    }
    assert.equal(await replayed, null);
  }),
};
