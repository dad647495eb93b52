/** A simulated mount with the sync log, and the files that its fsyncs have promised. */
import assert from 'node:assert/strict';
import { ROOT_INO } from '../../../host/core/constants.js';
import type { SyncLogWriter } from '../../../host/mount/sync_log/writer.js';
import type { CounterName } from '../../../host/observe/counters.js';
import { checkVolume } from '../../../host/tools/check.js';
import type { SimVolume } from '../../lib/simmount.js';
import { SIM_CHECK, SimMount, simVolume } from '../../lib/simmount.js';
import { SimWorld } from '../../lib/simworld.js';
import { compareReplays, noSyncLogChecks } from '../../lib/sync_log_oracle.js';

const OPTIONS = { background: false, coreMemoryMb: 32 };

export class Scene {
  readonly checks = noSyncLogChecks();
  private readonly wrong: string[] = [];
  /** Null for a removed file. */
  private readonly written = new Map<string, Uint8Array | null>();
  private promised = new Map<string, Uint8Array | null>();
  private fill = 0;

  /** @param m does the work, in `dir` */
  private constructor(readonly w: SimWorld, readonly v: SimVolume, readonly leader: SimMount,
    readonly m: SimMount, readonly dir: number) {
    compareReplays(m, v, { checks: this.checks, violated: (what) => { this.wrong.push(what); } });
  }

  /** Runs a case, cuts the power, and verifies the volume. @throws what went wrong */
  static async run(isFollower: boolean, work: (s: Scene) => Promise<void>, logsData = true):
  Promise<void> {
    const w = new SimWorld(1, { latencyMaxMs: 1 });
    const v = await simVolume(w, { syncLog: true, logsData });
    const leader = await w.run(SimMount.start(w.host(1), v, OPTIONS));
    const m = !isFollower ? leader
      : await w.run(SimMount.start(w.host(2), v, { ...OPTIONS, slotNr: null }));
    const s = new Scene(w, v, leader, m, (await w.run(m.kernel.mkdir(ROOT_INO, 'dir'))).ino);
    await w.run(s.write('old').then(() => m.client.trans.commit()));
    await w.run(work(s));
    assert.deepEqual(s.wrong, []);
    for (const device of [v.meta, v.data]) {
      device.faults = null;
      device.cut('lost');
    }
    w.powerCut();
    const next = await w.run(SimMount.start(w.host(1), v, OPTIONS));
    await w.run(s.verify(next).then(() => next.unmount()));
    const { findings } = await checkVolume(v.meta, v.data, SIM_CHECK);
    assert.deepEqual([...findings.map((f) => f.id), ...v.meta.violations], []);
  }

  get log(): SyncLogWriter { return this.m.client.trans.syncLog as SyncLogWriter; }
  get commits(): number { return this.m.client.trans.stats.commits; }
  count(name: CounterName): number { return this.m.client.counters.get(name); }

  /** Creates or overwrites a file, which must not shrink. @returns its inode */
  async write(name: string, lenBytes = 4096, isDirect = false): Promise<number> {
    const { kernel: k } = this.m;
    const bytes = new Uint8Array(lenBytes).fill(1 + this.fill++ % 255);
    const { ino } = await k.lookup(this.dir, name) ?? await k.mknod(this.dir, name, 0o100644);
    await k.write(ino, 0, bytes, undefined, false, isDirect);
    k.forget(ino);
    this.written.set(name, bytes);
    return ino;
  }

  async remove(name: string): Promise<void> {
    await this.m.kernel.unlink(this.dir, name);
    this.written.set(name, null);
  }

  /** @returns whether it has committed */
  async fsync(ino = this.dir): Promise<boolean> {
    const { commits } = this;
    const covered = new Map(this.written);
    await this.m.kernel.fsync(ino);
    this.promised = covered;
    return this.commits > commits;
  }

  /** The last writes must survive without an fsync, as on a device with a protected cache. */
  keepDeviceWrites(): void {
    this.v.data.flushSync();
    this.promised = new Map(this.written);
  }

  /** Writes a file, whose fsync must use the log. */
  async logged(name: string, lenBytes?: number, isDirect?: boolean): Promise<number> {
    const ino = await this.write(name, lenBytes, isDirect);
    assert.equal(await this.fsync(), false, `the fsync of ${name} has committed`);
    return ino;
  }

  /** Starts an fsync whose record stalls before the device. @returns the function that resumes it */
  async stalledRecord(): Promise<() => Promise<unknown>> {
    const { metaDevice } = this.m.client.vol;
    const write = metaDevice.write.bind(metaDevice);
    await this.write('stalled');
    return new Promise((stalled) => {
      const done = this.fsync();
      metaDevice.write = async (offset, bytes) => {
        metaDevice.write = write;
        await new Promise((resume) => { stalled(() => { resume(null); return done; }); });
        await write(offset, bytes);
      };
    });
  }

  async verify({ kernel: k }: SimMount): Promise<void> {
    for (const [name, bytes] of this.promised) {
      const attr = await k.lookup(this.dir, name);
      const found = attr === null ? new Uint8Array(0) : await k.read(attr.ino, 0, 1 << 20);
      assert.ok(bytes === null ? attr === null : Buffer.compare(found, bytes) === 0,
        `the fsync of ${name} is lost`);
    }
  }
}
