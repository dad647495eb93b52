/**
 * Lock turns, the data backlog and the pause between commits (decision 45), on simulated mounts.
 * The tests count operations, commits and flushed bytes.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import type { Device } from '../../host/env/device.js';
import { LockKind } from '../../host/mount/lock_kinds.js';
import type { SimDevice } from '../lib/sim_device.js';
import { SimArchive } from '../lib/simarchive.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimProcess } from '../lib/simworld.js';
import { SimWorld } from '../lib/simworld.js';

const MIB = 1 << 20;
const LINE = new Uint8Array(128);
/** The time between two calls of a process. */
const THINK_MS = 0.5;

class World extends SimWorld {
  ioMs = 2;
  /** Flushes of the data device wait for this. */
  stall: Promise<void> | null = null;
  private readonly volume = simVolume(this);

  async mount(nr: number): Promise<SimMount> {
    return this.run(SimMount.start(this.host(nr), await this.volume,
      { background: false, slotNr: nr === 1 ? 0 : null }));
  }

  /** Repeats each call in a process of its own. @returns how often each has run */
  loops(forMs: number, ...calls: ((i: number) => Promise<unknown>)[]): Promise<number[]> {
    const endMs = this.clock.monotonicMs() + forMs;
    return this.run(Promise.all(calls.map(async (call) => {
      let i = 0;
      while (this.clock.monotonicMs() < endMs) {
        await call(i++);
        await this.clock.sleep(THINK_MS);
      }
      return i;
    })));
  }

  override openFor(p: SimProcess, device: SimDevice): Device {
    const open = super.openFor(p, device);
    const flush = open.flush.bind(open);
    if (device.path === 'data') open.flush = () => this.stall?.then(flush) ?? flush();
    return open;
  }

  protected override latencyMs(): number { return this.ioMs; }
}

const commitsOf = (...mounts: SimMount[]): number =>
  mounts.reduce((sum, m) => sum + m.client.trans.stats.commits, 0);

for (const ioMs of [2, 500]) {
  t.test(`a reader and a remote writer take turns, with I/O of ${ioMs} ms`, async (t) => {
    const w = new World(1);
    const [a, b] = [await w.mount(1), await w.mount(2)];
    const { ino } = await w.run(a.kernel.create(ROOT_INO, 'log'));
    w.ioMs = ioMs;
    const counts = await w.loops(150 * ioMs,
      (i) => a.kernel.write(ino, i * LINE.length, LINE), () => b.kernel.getattr(ino));
    const commits = commitsOf(a);
    t.ok(commits >= 3 && Math.min(...counts) >= 15 * commits, `${counts.join()} in ${commits}`);
  });
}

t.test('three mounts share directories', async (t) => {
  const w = new World(1);
  const mounts = [await w.mount(1), await w.mount(2), await w.mount(3)] as const;
  const { ino: dir } = await w.run(mounts[0].kernel.mkdir(ROOT_INO, 'd'));
  const creates = await w.loops(600, ...mounts.map(({ kernel }, nr) => async (i: number) => {
    await kernel.lookup(dir, `c${nr}-${i}`);
    await kernel.create(dir, `c${nr}-${i}`);
  }));
  const commits = commitsOf(...mounts);
  t.ok(Math.min(...creates) >= Math.max(3 * commits, Math.max(...creates) / 3),
    `${creates.join()} creates in ${commits} commits`);
  let longestMs = 0;
  const counts = await w.loops(1000, ...mounts.map(({ kernel }, nr) => async (i: number) => {
    const beganMs = w.clock.monotonicMs();
    const [from, to] = nr === 1 ? [dir, ROOT_INO] : [ROOT_INO, dir];
    await kernel.lookup(from, `${nr}-${i}`);
    await kernel.create(from, `${nr}-${i}`);
    await kernel.rename(from, `${nr}-${i}`, to, `${nr}-${i}`);
    longestMs = Math.max(longestMs, w.clock.monotonicMs() - beganMs);
  }));
  t.ok(longestMs < 500, `none starves with several locks: ${counts.join()}, ${longestMs} ms`);
});

for (const ioMs of [2, 20]) {
  t.test(`an fsync loop pauses only for other writers, with I/O of ${ioMs} ms`, async (t) => {
    const w = new World(1);
    const { kernel } = await w.mount(1);
    const { ino } = await w.run(kernel.create(ROOT_INO, 'synced'));
    const sync = (): Promise<void> => kernel.write(ino, 0, LINE).then(() => kernel.fsync(ino));
    w.ioMs = ioMs;
    const [alone = 0] = await w.loops(150 * ioMs, sync);
    const [syncs = 0, creates = 0] =
      await w.loops(150 * ioMs, sync, (i) => kernel.create(ROOT_INO, `f${i}`));
    t.ok(creates * THINK_MS >= 150 * ioMs / 4, `${creates} creates: a quarter of the time`);
    t.ok(syncs >= 0.55 * alone, `${syncs} commits, and ${alone} alone`);
    const [after = 0] = await w.loops(150 * ioMs, sync);
    t.ok(after >= alone - 2, `${after} afterwards`);
  });
}

for (const cause of ['fsync', 'handover', 'neither']) {
  t.test(`a stream to a stalled device after ${cause}`, async (t) => {
    const w = new World(1);
    const [a, b] = [await w.mount(1), await w.mount(2)];
    const { ino } = await w.run(a.kernel.create(ROOT_INO, 'stream'));
    if (cause === 'fsync') await w.run(a.kernel.fsync(ino));
    if (cause === 'handover') await w.run(b.kernel.getattr(ino));
    w.stall = w.clock.sleep(1000);
    let written = 0;
    const stream = (async () => {
      for (; written < 8; written++) await a.kernel.write(ino, written * MIB, new Uint8Array(MIB));
    })();
    await w.clock.advance(500);
    t.equal((await w.run(a.kernel.read(ino, 0, 10))).length, 10, 'readers continue');
    t.equal(written, cause === 'neither' ? 8 : 2, 'MiB accepted');
    t.equal(a.client.locks.peek(LockKind.inode, ino)?.hasUsers, false, 'the writer holds no lock');
    await w.run(stream);
  });
}

for (const kind of ['buffered', 'cached']) {
  t.test(`a stream of ${kind} writes cannot starve other writers`, async (t) => {
    const w = new World(1);
    const { kernel, client } = await w.mount(1);
    const { ino } = await w.run(kernel.create(ROOT_INO, 'stream'));
    await w.run(kernel.write(ino, 16 * MIB, LINE).then(() => kernel.fsync(ino)));
    w.stall = w.clock.sleep(1000);
    const data = new Uint8Array(MIB);
    let written = 0;
    const stream = (async () => {
      for (; written < 8; written++) {
        await kernel.run((op, call) => client.fs.write(op, call, ino, { fh: 0, offset: 0, data,
          append: false, cached: false, killSuidgid: false, writtenAt: 0, [kind]: true }));
      }
      for (; written < 12; written++) await kernel.write(ino, written * MIB, data);
    })();
    await w.clock.advance(500);
    t.equal(written, kind === 'buffered' ? 2 : 12, 'either it is throttled, or no writer is');
    await w.run(stream);
  });
}

t.test('a stage waits for the backlog without its lock', async (t) => {
  const w = new World(1);
  const a = await w.mount(1);
  const { ino } = await w.run(a.kernel.create(ROOT_INO, 'staged'));
  await w.run(a.kernel.write(ino, 8 * MIB, LINE));
  await w.run(a.kernel.fsync(ino));
  const archive = new SimArchive(a);
  const { dataVersion } = await w.run(archive.stat(ino));
  w.stall = w.clock.sleep(1000);
  const staging = archive.stage(ino, 0, new Uint8Array(8 * MIB).fill(1), dataVersion);
  await w.clock.advance(500);
  const byteAt = async (at: number): Promise<unknown> =>
    (await w.run(a.kernel.read(ino, at, 1)))[0];
  t.strictSame([await byteAt(0), await byteAt(4 * MIB)], [1, 0], 'only its start is staged');
  t.equal(a.client.locks.peek(LockKind.inode, ino)?.hasUsers, false);
  t.equal(await w.run(staging), 8 * MIB);
});
