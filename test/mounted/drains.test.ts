/**
 * A revoked lock comes back, or its mount aborts (fuse.md 5.10). In each case the holder has a
 * dirty mapped page, whose writeback the drain waits for, and the leader reads the file.
 */
import { spawn, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import type { Test } from 'tap';
import { mountOn } from '../../host/env/os/mount_table.js';
import { Background } from '../lib/background.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { FaultyDevices } from '../lib/faulty_device.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';

const TIMEOUT_MS = 5000;
/** Long enough for doctor to report the drain first. */
const LONG_TIMEOUT_MS = 25_000;
const OUTAGE_MS = TIMEOUT_MS + 4000;
const PAGE = 4096;
/** More than the kernel's limit on background requests. */
const READS = 1200;

t.test('drains', { skip: skipWithoutFuse() }, async (tt) => {
  const cluster = await ClusterMounts.make('drains', { members: 1, clients: 1 });
  const [leader, holder] = [cluster.node(0), cluster.node(1)];
  const devices = await FaultyDevices.start(join(cluster.dir, 'dev'), { data: cluster.data });
  tt.teardown(async () => { await cluster.end(); await devices.end(); });
  holder.devices = { meta: cluster.meta, data: devices.path('data') };
  await leader.mount();
  await holder.mount(`drain_timeout_ms=${TIMEOUT_MS}`);
  const fusectl = join(cluster.dir, 'fusectl');
  fs.mkdirSync(fusectl);
  spawnSync('mount', ['-t', 'fusectl', 'none', fusectl]);

  const isPending = (line: RegExp) => () => line.test(holder.show('debug', 'pending'));
  const create = (name: string, bytes = PAGE): void => {
    fs.writeFileSync(holder.p(name), Buffer.alloc(bytes, 'o'), { flush: true });
  };
  const release = async (name: string, ...range: string[]): Promise<void> => {
    const version = await holder.must('stat', '-s', 'data_version', holder.p(name));
    await holder.must('release', '-V', version.trim(), ...range, holder.p(name));
  };
  /** Stores `new` through a mapping, and then runs Python code. */
  const dirty = async (t: Test, name: string, code = ''): Promise<Background> => {
    const user = new Background(spawn('python3', ['-uc', `import mmap, os, sys, threading
os.chdir(sys.argv[1]); fd = os.open('${name}', os.O_RDWR); m = mmap.mmap(fd, 0); m[:3] = b'new'
print('dirty')\n${code}\ninput()`, holder.mnt]));
    t.teardown(() => { user.child.kill('SIGKILL'); });
    await until(() => user.out !== '', 'the page is dirty');
    return user;
  };
  const read = async (name: string): Promise<string> =>
    (await fs.promises.readFile(leader.p(name), 'latin1')).slice(0, 3);
  /** With 0, the kernel sends no writeback. */
  const setBackgroundMax = (requests: number): void => {
    fs.writeFileSync(`${fusectl}/${mountOn(holder.mnt)?.minor}/max_background`, `${requests}`);
  };
  /**
   * Leaves the fsync of an append waiting for the data device. The append returns before the
   * device hangs, because behind another hung commit it would keep using its lock.
   */
  const hangCommit = async (file: fs.promises.FileHandle): Promise<{ syncing: Promise<void> }> => {
    const isDeviceHung = isPending(/^device secs_since [1-9]/m);
    for (let tries = 0; tries < 5; tries++) {
      await file.write(Buffer.alloc(PAGE, 'x'));
      await devices.set('data', 'hang');
      const fsync = { hasReturned: false };
      const syncing = file.sync().finally(() => { fsync.hasReturned = true; });
      await until(() => fsync.hasReturned || isDeviceHung(), 'the fsync waits or returns');
      if (!fsync.hasReturned) return { syncing };

      // A periodic commit has written the append before the device hung.
      await devices.set('data', 'healthy');
    }
    throw new Error('fsync does not wait for the data device');
  };

  await tt.test('readahead that waits for offline data does not block writeback', async (t) => {
    const prefetchers = {
      'one thread': 'prefetch(i)',
      'many threads': 't = threading.Thread(target=prefetch, args=(i,)); t.start(); t.join()',
    };
    for (const [name, call] of Object.entries(prefetchers)) {
      create(name);
      create(`${name}.offline`, READS * PAGE);
      await release(`${name}.offline`);
      const user = await dirty(t, name, `o = os.open('${name}.offline', os.O_RDONLY)
def prefetch(i): os.posix_fadvise(o, i * ${PAGE}, 1, os.POSIX_FADV_WILLNEED)
for i in range(${READS}): ${call}
print('prefetched')`);
      await until(() => user.out.includes('prefetched'), 'the kernel has sent all readahead');
      t.equal(await read(name), 'new', name);
    }
  });

  await tt.test('nor does a truncate that waits for offline blocks past EOF', async (t) => {
    create('short');
    spawnSync('fallocate', ['-n', '-l', '1M', holder.p('short')]);
    await release('short', '-o', '64K', '-l', '64K');
    const { ino } = fs.statSync(holder.p('short'));
    await dirty(t, 'short', 'os.ftruncate(fd, 1 << 20)');
    await until(isPending(new RegExp(`^offline .* ino ${ino} `, 'm')), 'the truncate waits');
    t.equal(await read('short'), 'new');
  });

  await tt.test('a paused device does not abort the mount', async (t) => {
    create('paused');
    create('synced');
    await dirty(t, 'paused');
    await using file = await fs.promises.open(holder.p('synced'), 'a');
    // The writeback has to wait for this commit.
    const { syncing } = await hangCommit(file);
    const reading = read('paused');
    await sleep(OUTAGE_MS);
    t.match(holder.show('debug', 'pending'), /^drain .* step pages/m);
    await devices.set('data', 'healthy');
    await syncing;
    t.equal(await reading, 'new');
  });

  await tt.test('nor does SIGSTOP in the middle of a drain', async (t) => {
    create('stopped');
    await dirty(t, 'stopped');
    const other = fs.openSync(holder.mnt, 'r');
    setBackgroundMax(0);
    const reading = read('stopped');
    await until(isPending(/^drain .* step pages/m), 'the drain waits');
    holder.stop();
    await sleep(OUTAGE_MS);
    holder.resume();
    await until(isPending(/^drain .* step pages/m), 'the daemon continues');
    setBackgroundMax(1024);
    // RELEASEDIR is a background request, which restarts the kernel's queue.
    fs.closeSync(other);
    t.equal(await reading, 'new');
    t.strictSame(cluster.loggedErrors(), []);
  });

  await tt.test('a stuck drain is reported, and then aborts its mount', async (t) => {
    for (const name of ['one thread', 'many threads']) fs.truncateSync(leader.p(`${name}.offline`));
    await holder.remount(`drain_timeout_ms=${LONG_TIMEOUT_MS}`);
    create('stuck');
    const step = `step pages ino ${fs.statSync(holder.p('stuck')).ino}`;
    await dirty(t, 'stuck');
    setBackgroundMax(0);
    const reading = read('stuck');
    await until(isPending(new RegExp(`^drain secs_since \\d\\d.* ${step}$`, 'm')), 'it is listed');
    t.match((await holder.scoutfs('doctor', holder.mnt)).out.replace(/\s+/g, ' '),
      new RegExp(`has waited for drain .* ${step}`));
    t.equal(await reading, 'ooo', 'the leader continues with the committed data');
    t.match(holder.logText(), new RegExp(`drain_timeout_ms.*${step}.*aborting the mount`));
    await until(() => holder.pid === 0, 'the daemon has exited');
    await leader.umount();
    t.strictSame(await cluster.check(), []);
  });
});
