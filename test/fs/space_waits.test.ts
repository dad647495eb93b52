/**
 * write(2), fallocate(2) and mmap at the reserve, with `SpaceWaits` on a simulated clock.
 * The test plays the agent: it publishes the promise, reads the demand and frees blocks.
 */
import { constants } from 'node:fs';
import t from 'tap';
import { OPEN_OFFLINE } from '../../host/env/arch.js';
import type { SleepReason } from '../../host/env/os/sleep_reason.js';
import type { ReadIn } from '../../host/fs/vfs.js';
import { SET_SIZE } from '../../host/fs/vfs.js';
import type { SpaceDemand } from '../../host/observe/archive/space_protocol.js';
import { PROMISE, demandOf } from '../../host/observe/archive/space_protocol.js';
import { decodeJson, encodeJson, nowMs } from '../../host/observe/archive/stored.js';
import { SpaceWaits } from '../../host/super/space_waits.js';
import { File, errno } from '../lib/fakefile.js';
import { FakeMount, newEntry, newOpen } from '../lib/fakemount.js';

const BLOCK = 4096;
const MIB = 1 << 20;
const DEVICE_BYTES = 32 * MIB;
const RESERVE_BYTES = 2 * MIB;

class Rig {
  readonly m: FakeMount;
  demand: SpaceDemand | null = null;
  blockedOn: bigint[] = [];
  exhaustedSeq = 0n;
  reserveBytes = RESERVE_BYTES;
  /** What the agent's clock is ahead of the mount's. */
  skewMs = 0;
  hasPromised = true;
  /** When the agent was killed. */
  endedMs = Infinity;
  onPublish = (): void => undefined;
  private freeBlocks: number;
  private openedAvail: number;
  private allocatedBlocks = 0;
  private spentBlocks = 0;

  constructor(freeBytes: number, agent: 'local' | 'remote', deviceBytes = DEVICE_BYTES) {
    this.openedAvail = this.freeBlocks = freeBytes / BLOCK;
    this.m = new FakeMount({ dataBlocks: deviceBytes / BLOCK,
      spaceGate: (m) => this.makeGate(m, agent) });
    const { alloc } = this.m;
    const take = alloc.alloc.bind(alloc);
    alloc.alloc = (blocks) => {
      const got = this.freeBlocks === 0 ? 'ENOSPC' : take(Math.min(blocks, this.freeBlocks));
      if (typeof got === 'string') return got;
      this.freeBlocks -= got.count;
      this.allocatedBlocks += got.count;
      return got;
    };
  }

  get freeBytes(): number {
    return this.freeBlocks * BLOCK;
  }

  file(): Promise<File> {
    return File.make({}, this.m);
  }

  commit(): void {
    [this.openedAvail, this.spentBlocks] = [this.freeBlocks, this.allocatedBlocks];
    this.m.newSeq();
  }

  release(bytes: number): void {
    this.freeBlocks += bytes / BLOCK;
    this.commit();
  }

  /** @returns a function that lets time pass, and returns 'waiting' or how the call has ended */
  start(call: Promise<unknown>): (ms?: number) => Promise<string> {
    let result = 'waiting';
    void errno(call).then((ended) => { result = ended; });
    return async (ms = 3000) => {
      await this.m.clock.advance(ms);
      return result;
    };
  }

  private makeGate({ clock }: FakeMount, agent: string): SpaceWaits {
    const [free, opened, spent] =
      [() => this.freeBlocks, () => this.openedAvail, () => this.spentBlocks];
    const waits = new SpaceWaits({
      clock, localPromise: `${PROMISE}local`, transSeq: () => this.m.transSeq,
      pool: { get totalAvail() { return free(); }, get openedAvail() { return opened(); },
        get spentBlocks() { return spent(); } },
      reclaim: () => Promise.resolve().then(() => { this.commit(); }),
      refill: () => Promise.resolve().then(() => { this.commit(); }),
      freeBlocks: () => Promise.resolve(this.openedAvail),
      readPromises: () => {
        if (!this.hasPromised) return Promise.resolve(new Map());
        const ageMs = Math.max(clock.monotonicMs() % 10_000, clock.monotonicMs() - this.endedMs);
        return Promise.resolve(new Map([[PROMISE + agent, encodeJson({
          at: nowMs(clock) - ageMs + this.skewMs, validMs: 30_000,
          reserveBytes: this.reserveBytes, exhaustedSeq: this.exhaustedSeq,
          blockedOn: this.blockedOn })]]));
      },
      publish: (value) => Promise.resolve().then(() => {
        this.demand = value && demandOf(decodeJson(value, 'demand'));
        this.onPublish();
      }),
    });
    waits.hasAgent = () => agent === 'local';
    return waits;
  }
}

void t.test("another mount's agent is never blocked by this mount's inode lock", async (tt) => {
  const r = new Rig(0, 'remote');
  const f = await r.file();
  const after = r.start(f.fallocate(0, 0, 16 * MIB));
  await after();
  r.release(8 * MIB);
  await after();
  // Its setxattr on that file is merely slow.
  r.blockedOn = [BigInt(f.ino)];
  tt.strictSame([await after(), r.freeBytes > MIB], ['waiting', true], 'at the reserve');
  r.release(12 * MIB);
  tt.equal(await after(), 'ok');
});

void t.test('an fallocate that blocks the local agent does not hang', async (tt) => {
  for (const [lenBytes, expected] of [[7.5 * MIB, 'ok'], [16 * MIB, 'ENOSPC']] as const) {
    const r = new Rig(8 * MIB, 'local');
    const f = await r.file();
    const after = r.start(f.fallocate(0, 0, lenBytes));
    tt.equal(await after(), 'waiting');
    r.blockedOn = [BigInt(f.ino)];
    tt.equal(await after(40_000), expected);
    tt.ok(expected === 'ok' || r.freeBytes > MIB, 'a call that cannot finish leaves the reserve');
  }
});

void t.test('a writer that blocks the agent on a full device waits for a release', async (tt) => {
  const r = new Rig(0, 'local');
  const f = await r.file();
  r.blockedOn = [BigInt(f.ino)];
  const after = r.start(f.write(0, Buffer.alloc(BLOCK, 1)));
  tt.equal(await after(), 'waiting');
  r.release(BLOCK);
  tt.equal(await after(), 'ok');
});

void t.test('the local agent knows of an fallocate that will wait, until it ends', async (tt) => {
  const r = new Rig(8 * MIB, 'local');
  const f = await r.file();
  const demands: [inos: bigint[], hasBlocks: boolean][] = [];
  r.onPublish = () => { demands.push([r.demand?.inos ?? [], r.m.alloc.used.size > 0]); };
  const after = r.start(f.fallocate(0, 0, 16 * MIB));
  tt.equal(await after(), 'waiting');
  tt.strictSame(demands[0], [[BigInt(f.ino)], false], 'before there is anything to copy');
  r.release(4 * MIB);
  tt.equal(await after(), 'waiting');
  tt.ok(demands.every(([inos]) => inos.length === 1), 'and between its waits');
  r.release(8 * MIB);
  tt.equal(await after(5000), 'ok');
  tt.equal(r.demand, null);
  demands.length = 0;
  r.release(4 * MIB);
  tt.equal(await r.start(f.fallocate(0, 0, 18 * MIB))(), 'ok');
  tt.strictSame(demands, [], 'no demand if the missing blocks are free');
});

void t.test('an fallocate that is larger than the device never waits', async (tt) => {
  for (const agent of ['local', 'remote'] as const) {
    const r = new Rig(24 * MIB, agent);
    const f = await r.file();
    tt.equal(await r.start(f.fallocate(0, 0, DEVICE_BYTES + MIB))(), 'ENOSPC', agent);
    tt.equal(r.demand, null);
  }
});

void t.test('large writes leave the reserve to writeback', async (tt) => {
  for (const isSynced of [false, true]) {
    for (const freeBytes of [8 * MIB, 8.25 * MIB, 8.5 * MIB, 8.75 * MIB]) {
      const r = new Rig(freeBytes, 'local');
      const f = await r.file();
      const after = r.start((async () => {
        for (let at = 0; at < 12 * MIB; at += MIB) {
          await f.write(at, Buffer.alloc(MIB, 1));
          if (isSynced) r.commit();
        }
      })());
      tt.equal(await after(), 'waiting');
      // The manual promises three quarters.
      tt.ok(r.freeBytes >= 0.75 * RESERVE_BYTES, `${r.freeBytes} of ${freeBytes} bytes are left`);
      r.release(16 * MIB);
      tt.equal(await after(), 'ok');
    }
  }
});

// Requests have uid 0 for a container's root with idmap=1, and for every user of an overlay.
void t.test('uid 0 without CAP_SYS_ADMIN cannot use the reserve', async (tt) => {
  for (const [idmap, isAdmin] of [[true, true], [true, false], [false, true], [false, false]]) {
    const r = new Rig(RESERVE_BYTES + MIB / 2, 'local');
    const { m } = r;
    if (idmap === true) m.callers.mayUseMappedRoot = () => false;
    m.admin = isAdmin === true;
    Object.assign(m.caller, { uid: 0, gid: 0 });

    const flags = constants.O_RDWR | constants.O_NOATIME | OPEN_OFFLINE;
    const [entry, open] = [newEntry(), newOpen()];
    await m.run((op) => { m.fs.tmpfile(op, m.caller, 1, 0o600, 0, flags, entry, open); });
    const [file, { fh }] = [new File(m, entry.ino), open];
    // The first write makes the mount read the agent's promise.
    await r.start(file.write(0, Buffer.alloc(1), { fh }))();
    tt.equal(await r.start(file.write(BLOCK, Buffer.alloc(MIB), { fh }))(),
      m.admin ? 'ok' : 'waiting', `idmap ${idmap}`);
  }
});

void t.test('an overwrite needs no space', async (tt) => {
  const r = new Rig(RESERVE_BYTES + MIB, 'local');
  const f = await r.file();
  for (let nr = 0; nr < 2; nr++) {
    tt.equal(await r.start(f.write(0, Buffer.alloc(MIB, nr)))(), 'ok');
    r.commit();
  }
});

void t.test('a writer that fills the device finds a promise that was just made', async (tt) => {
  for (const agent of ['local', 'remote'] as const) {
    const r = new Rig(BLOCK, agent);
    r.hasPromised = false;
    const f = await r.file();
    const write = (block: number) => r.start(f.write(block * BLOCK, Buffer.alloc(BLOCK, 1)));
    tt.strictSame([await write(0)(10), await write(1)(10)], ['ok', 'ENOSPC'], 'without a promise');

    r.hasPromised = true;
    const after = write(1);
    tt.equal(await after(), 'waiting', agent);
    r.release(8 * MIB);
    tt.equal(await after(), 'ok');
  }
});

void t.test('the promise of space expires when the agent dies, not on clock skew', async (tt) => {
  for (const skewMs of [-120_000, -30_000, 120_000]) {
    const r = new Rig(MIB, 'remote');
    r.skewMs = skewMs;
    const after = r.start((await r.file()).fallocate(0, 0, 4 * MIB));
    tt.equal(await after(60_000), 'waiting', `${skewMs} ms`);
    r.endedMs = 60_000;
    tt.equal(await after(32_000), 'ENOSPC', 'the agent was killed');
  }
  const r = new Rig(MIB, 'remote');
  r.endedMs = -600_000;
  tt.equal(await r.start((await r.file()).fallocate(0, 0, 4 * MIB))(), 'ENOSPC',
    'the agent ended long ago');
});

/** A READ of a read-write handle that fills pages. */
const fill = (f: File, pages = 1, more: Partial<ReadIn> = {}): Promise<Buffer> =>
  f.read(0, pages * BLOCK, { direct: false, forWrite: true, mappable: 'direct', ...more });

async function sparse(r: Rig, reason: SleepReason = 'fault'): Promise<File> {
  r.m.callers.sleepReason = () => Promise.resolve(reason);
  const f = await r.file();
  await f.setattr({ valid: SET_SIZE, size: 8 * MIB });
  return f;
}

void t.test('a page fault on a hole waits at the reserve, but a reader does not', async (tt) => {
  // A small reserve has no room for readahead of holes, so the kernel reads single pages.
  for (const [reserveMib, readahead] of [[2, 'EAGAIN'], [64, 'ok']] as const) {
    const r = new Rig(reserveMib * MIB, 'remote', 16 * reserveMib * MIB);
    r.reserveBytes = reserveMib * MIB;
    const f = await sparse(r);

    const fault = r.start(fill(f));
    tt.strictSame([await fault(), r.demand?.inos], ['waiting', [BigInt(f.ino)]]);
    tt.equal(await r.start(fill(f, 16))(), 'EAGAIN', 'nor does readahead');
    tt.equal(await r.start(fill(f, 16, { mappable: undefined }))(), readahead);
    tt.equal(await r.start(fill(f, 1, { mappable: undefined }))(), 'ok');

    r.release(2 * MIB);
    tt.equal(await fault(), 'ok');
  }
});

void t.test('when the agents give up, only a page fault fails', async (tt) => {
  for (const [reason, mappable, expected] of [
    ['fault', 'direct', 'ENOSPC'], ['fault', 'buffered', 'ENOSPC'], ['other', 'direct', 'ENOSPC'],
    ['other', 'buffered', 'ok'], ['copy', 'direct', 'ok'], ['unknown', 'buffered', 'ENOSPC'],
  ] as const) {
    const r = new Rig(RESERVE_BYTES, 'local');
    r.exhaustedSeq = 1n << 40n;
    const f = await sparse(r, reason);
    tt.equal(await r.start(fill(f, 1, { mappable }))(), expected, `${reason}, ${mappable}`);
  }
});

void t.test('writeback that outlasts the reserve waits for a release', async (tt) => {
  const data = Buffer.alloc(4 * BLOCK, 1);
  for (const isReleased of [true, false]) {
    const r = new Rig(4 * MIB, 'remote');
    const f = await sparse(r);
    await r.start(fill(f))();
    await f.write(3 * BLOCK, Buffer.alloc(BLOCK, 2));
    // Staging takes all blocks but one.
    r.release(BLOCK - r.freeBytes);

    const writeback = r.start(f.write(0, data, { cached: true }));
    tt.strictSame([await writeback(7000), r.demand?.inos], ['waiting', [BigInt(f.ino)]]);
    if (isReleased) r.release(2 * BLOCK);
    tt.equal(await writeback(5000), 'ok', 'it holds up a drain for 10 s at most');

    const stored = isReleased ? data : Buffer.from(data).fill(0, BLOCK, 3 * BLOCK);
    tt.ok((await f.read(0, data.length)).equals(stored), 'each page with a block is stored');
    tt.match(r.m.fs.droppedPages.save(), isReleased ? { length: 0 } : [{ ino: f.ino, pages: 2 }]);
    tt.equal(await errno(Promise.resolve().then(() => { r.m.fs.flush(f.ino); })),
      isReleased ? 'ok' : 'ENOSPC');
  }
});
