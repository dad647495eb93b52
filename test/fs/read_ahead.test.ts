/**
 * Readahead for handles that bypass the page cache (decision 64): its device reads, and that it
 * never returns data that a read of the device would not.
 */
import type { Test } from 'tap';
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { O_NOATIME } from '../../host/env/arch.js';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { seeded } from '../lib/core.js';
import { SimArchive } from '../lib/simarchive.js';
import type { SimKernel } from '../lib/simkernel.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const BLOCK = 4096;
const MIB = 1 << 20;
const MIB_BLOCKS = MIB / BLOCK;
const READS_PER_MIB_MAX = 16;
const O_RDWR = 2;
const PUNCH_HOLE = 3;
const ZERO_RANGE = 17;

class File {
  readonly k: SimKernel;
  readonly archive: SimArchive;

  constructor(readonly s: Scene, readonly ino: number, readonly bytes: Buffer) {
    this.k = s.m.kernel;
    this.archive = new SimArchive(s.m);
  }

  /** @throws if the data is wrong */
  async read(block: number, lenBytes = BLOCK): Promise<void> {
    const at = Math.round(block * BLOCK);
    const got = await this.k.readRdwr(this.ino, at, lenBytes);
    if (!this.bytes.subarray(at, at + lenBytes).equals(got)) {
      throw new Error(`wrong data in block ${block}`);
    }
  }

  async scan(first = 0, end = this.bytes.length / BLOCK): Promise<void> {
    for (let block = first; block < end; block++) await this.read(block);
  }

  /** Changes the expected contents. @returns the new bytes */
  expect(block: number, lenBlocks: number, byte: number): Buffer {
    return this.bytes.subarray(block * BLOCK, (block + lenBlocks) * BLOCK).fill(byte);
  }

  /** Punches two blocks. */
  punch(block: number): Promise<void> {
    return this.k.fallocate(this.ino, PUNCH_HOLE, block * BLOCK, this.expect(block, 2, 0).length);
  }

  async release(block: number, lenBlocks: number): Promise<bigint> {
    const { dataVersion } = await this.archive.stat(this.ino);
    await this.archive.release(this.ino, block, lenBlocks, dataVersion);
    return dataVersion;
  }
}

class Scene {
  private files = 0;

  private constructor(readonly w: SimWorld, readonly v: SimVolume, readonly m: SimMount) {}

  static async start(): Promise<Scene> {
    const w = new SimWorld(1, { latencyMaxMs: 1 });
    const v = await simVolume(w);
    return new Scene(w, v, await w.run(SimMount.start(w.host(1), v)));
  }

  /** An open file in one extent, each of whose blocks has other contents. */
  async file(lenBlocks: number): Promise<File> {
    const { kernel: k } = this.m;
    const { ino } = await k.create(ROOT_INO, `f${this.files++}`);
    const bytes = Buffer.alloc(lenBlocks * BLOCK);
    for (let i = 0; i < lenBlocks; i++) bytes.fill(`${ino}:${i} `, i * BLOCK, (i + 1) * BLOCK);

    await k.fallocate(ino, 0, 0, bytes.length);
    for (let at = 0; at < bytes.length; at += MIB) {
      await k.write(ino, at, bytes.subarray(at, at + MIB));
    }
    await k.fsync(ino);
    return new File(this, ino, bytes);
  }

  /** @returns what `work` reads from the data device */
  async cost(work: () => Promise<unknown>): Promise<{ reads: number; blocks: number }> {
    const cost = { reads: 0, blocks: 0 };
    this.v.data.begun = ({ kind, bytes }) => {
      if (kind !== 'read') return;
      cost.reads += 1;
      cost.blocks += bytes.length / BLOCK;
    };
    await work();
    this.v.data.begun = null;
    return cost;
  }
}

const s = await Scene.start();
t.teardown(() => s.w.run(s.m.unmount()));

function test(name: string, run: (t: Test) => Promise<void>): void {
  // The pause lets the windows of earlier tests become idle.
  void t.test(name, (tt) => s.w.run(s.w.clock.sleep(2000).then(() => run(tt))));
}

/** Each reads about 2 MiB, after its preparation. */
const SCANS: Record<string, (f: File) => Promise<() => Promise<unknown>>> = {
  'in blocks': async (f) => () => f.scan(),
  'in unaligned pieces': async (f) => async () => {
    for (let at = 0; at < f.bytes.length; at += 3000) await f.read(at / BLOCK, 3000);
  },
  'by two readers, beside random reads': async (f) => {
    await f.k.setattr(f.ino, { valid: SET_SIZE, size: 8192 * MIB });
    return async () => {
      for (let i = 0; i < MIB_BLOCKS; i++) {
        await f.read(i);
        await f.read(MIB_BLOCKS + i);
        if (i < 3) continue;

        // These are in a hole, so they cost no device reads.
        for (let n = 20 * i; n < 20 * (i + 1); n++) await f.k.readRdwr(f.ino, (99 + n) * MIB, 1);
      }
    };
  },
  'that rewrites each block': async (f) => async () => {
    for (let i = 0; i < 2 * MIB_BLOCKS; i++) {
      await f.read(i);
      await f.k.write(f.ino, i * BLOCK, f.expect(i, 1, 7));
    }
  },
  'of a punched file': async (f) => {
    for (let i = 0; i < 2 * MIB_BLOCKS; i += 8) await f.punch(i);
    return () => f.scan();
  },
  'of a partly online file': async (f) => {
    await f.release(300, 50);
    return () => f.scan(0, 300).then(() => f.scan(350));
  },
};

for (const [name, prepare] of Object.entries(SCANS)) {
  test(`a scan ${name}`, async (t) => {
    const f = await s.file(2 * MIB_BLOCKS);
    const { reads, blocks } = await s.cost(await prepare(f));
    t.ok(reads <= 2 * READS_PER_MIB_MAX, `${reads} device reads`);
    t.ok(blocks <= 2.5 * MIB_BLOCKS, `of ${blocks} blocks`);
    f.k.release(f.ino);
  });
}

test('random reads, O_DIRECT and agents read exactly their blocks', async (t) => {
  const f = await s.file(2 * MIB_BLOCKS);
  t.strictSame(await s.cost(async () => {
    for (let i = 0; i < 50; i++) await f.read(i * 31 % 50 * 10);
  }), { reads: 50, blocks: 50 }, 'random');

  await f.scan(0, 100);
  for (const handle of [{ fh: O_RDWR }, { fh: O_RDWR | O_NOATIME, mayReadAhead: true }]) {
    t.strictSame(await s.cost(async () => {
      for (let i = 100; i < 120; i++) await f.k.readBy(f.ino, i * BLOCK, BLOCK, true, handle);
    }), { reads: 20, blocks: 20 }, 'although a window has them');
  }
  f.k.release(f.ino);
});

test('short scans in quick succession all get a window', async (t) => {
  const [scans, strideBlocks] = [80, 20];
  const f = await s.file(scans * strideBlocks);
  const { reads } = await s.cost(async () => {
    for (let i = scans - 1; i >= 0; i--) await f.scan(i * strideBlocks, i * strideBlocks + 10);
  });
  t.ok(reads <= 3 * scans, `${reads} device reads`);
  f.k.release(f.ino);
});

test('a window does not span long gaps between extents', async (t) => {
  const lenBlocks = 64;
  const f = await s.file(20 * lenBlocks);
  // One block in 20 moves to a file of its own, and keeps its place on the device.
  const { ino } = await f.k.tmpfile(ROOT_INO);
  const scattered = new File(s, ino, Buffer.alloc(lenBlocks * BLOCK));
  for (let i = 0; i < lenBlocks; i++) {
    await f.archive.move(f.ino, ino, { fromBlock: 20 * i, toBlock: i, lenBlocks: 1 });
    f.bytes.copy(scattered.bytes, i * BLOCK, 20 * i * BLOCK, (20 * i + 1) * BLOCK);
  }

  t.equal((await s.cost(() => scattered.scan())).blocks, lenBlocks);
  for (const each of [ino, f.ino]) f.k.release(each);
});

test('an unreadable block fails only its own read, and one window', async (t) => {
  const f = await s.file(2 * MIB_BLOCKS);
  let firstOffset = 0;
  s.v.data.begun = ({ offset }) => { firstOffset = offset; };
  await f.read(0);

  const bad = firstOffset + 250 * BLOCK;
  let failures = 0;
  s.v.data.faults = ({ kind, offset, bytes }) => {
    if (kind !== 'read' || bad < offset || bad >= offset + bytes.length) return 'do';
    failures += 1;
    return 'fail';
  };
  await s.cost(() => f.scan(1, 250));
  t.equal(failures, 1);
  await t.rejects(f.read(250), { code: 'EIO' });
  const { reads } = await s.cost(() => f.scan(251));
  t.ok(reads < 128, `readahead resumes: ${reads} device reads`);
  t.equal(failures, 2);

  s.v.data.faults = null;
  f.k.release(f.ino);
});

test('more readers than windows neither thrash nor evict small files', async (t) => {
  const { kernel: k } = s.m;
  const small = await k.writeFile(ROOT_INO, 'small', Buffer.alloc(100, 1));
  const files: File[] = [];
  for (let i = 0; i < 40; i++) files.push(await s.file(32));

  const { blocks } = await s.cost(async () => {
    for (let i = 0; i < 32; i++) await Promise.all(files.map((f) => f.read(i)));
  });
  t.equal(blocks, 40 * 32, 'each block is read once');
  t.equal((await s.cost(() => k.read(small, 0, 100))).reads, 0);
  for (const f of files) k.release(f.ino);
});

/** Each changes blocks 20 and 21. */
const CHANGES: Record<string, (f: File) => Promise<unknown>> = {
  'a write': (f) => f.k.write(f.ino, 20 * BLOCK, f.expect(20, 2, 1)),
  'a direct write': (f) => f.k.write(f.ino, 20 * BLOCK, f.expect(20, 2, 1), undefined, false, true),
  'mmap writeback': (f) => f.k.run((op, call) => s.m.client.fs.write(op, call, f.ino, {
    fh: 0, offset: 20 * BLOCK, data: f.expect(20, 2, 1), append: false, cached: true,
    killSuidgid: false, writtenAt: 0,
  })),
  'a truncate': async (f) => {
    await f.k.setattr(f.ino, { valid: SET_SIZE, size: 20 * BLOCK + 5 });
    await f.k.setattr(f.ino, { valid: SET_SIZE, size: f.bytes.fill(0, 20 * BLOCK + 5).length });
  },
  ...Object.fromEntries([PUNCH_HOLE, ZERO_RANGE].map((mode) => [`fallocate ${mode}`, (f: File) => {
    f.bytes.fill(0, 20 * BLOCK + 5, 22 * BLOCK);
    return f.k.fallocate(f.ino, mode, 20 * BLOCK + 5, 2 * BLOCK - 5);
  }])),
  'release and stage': async (f) =>
    f.archive.stage(f.ino, 20, f.expect(20, 2, 1), await f.release(20, 2)),
  'blocks that move out, change and move back': async (f) => {
    const { ino } = await f.k.tmpfile(ROOT_INO);
    await f.archive.move(f.ino, ino, { fromBlock: 20, toBlock: 0, lenBlocks: 2 });
    await f.k.write(ino, 0, f.expect(20, 2, 1));
    await f.archive.move(ino, f.ino, { fromBlock: 0, toBlock: 20, lenBlocks: 2 });
  },
  'a write by another mount': async (f) => {
    const other = await SimMount.start(s.w.host(2), s.v, { slotNr: null });
    await other.kernel.write(f.ino, 20 * BLOCK, f.expect(20, 2, 1));
    await other.unmount();
  },
};

for (const [name, change] of Object.entries(CHANGES)) {
  test(`a scan sees ${name}`, async (t) => {
    const f = await s.file(64);
    await f.scan(0, 18);
    t.equal((await s.cost(() => f.scan(18, 23))).reads, 0, 'a window has the blocks');

    await change(f);
    await f.k.fsync(ROOT_INO);
    await t.resolves(f.scan(19));
    f.k.release(f.ino);
  });
}

test('a window does not keep data that changes while it is being read', async (t) => {
  const f = await s.file(64);
  await f.scan(0, 2);

  // The device has read the old data, and its completion is late.
  const { data } = s.v;
  const read = data.readFor.bind(data);
  data.readFor = (...args) => read(...args).then(() => s.w.clock.sleep(1000));
  const reading = f.read(2);
  await s.w.clock.sleep(10);
  data.readFor = read;

  await f.k.write(f.ino, 5 * BLOCK, f.expect(5, 1, 1));
  await f.k.fsync(f.ino);
  await reading;
  await t.resolves(f.scan(3));
  f.k.release(f.ino);
});

test('scans among random writes and holes', async (t) => {
  const f = await s.file(MIB_BLOCKS);
  const below = seeded(1);
  await t.resolves((async () => {
    for (let i = 0, at = 0; i < 600; i++) {
      const block = (at + below(40) + MIB_BLOCKS - 8) % (MIB_BLOCKS - 2);
      const kind = below(30);
      if (kind === 0) await f.punch(block);
      else if (kind < 4) await f.k.write(f.ino, block * BLOCK, f.expect(block, 1 + below(2), i));
      if (kind < 3) await f.k.fsync(f.ino);

      const lenBlocks = 1 + below(3);
      await f.read(at, lenBlocks * BLOCK);
      at = (at + lenBlocks) % MIB_BLOCKS;
    }
  })());
});
