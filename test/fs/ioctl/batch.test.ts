/**
 * The batch ioctls on a fake mount, through the library's codec: waits at every point, changes
 * during those waits, a full or failing device, corruption, limits and malformed buffers.
 * `test/archiver/mounted/batch.test.ts` compares them with the single calls.
 */
import { setImmediate, setTimeout } from 'node:timers/promises';
import koffi from 'koffi';
import t from 'tap';
import { Batches } from '../../../host/api/batch.js';
import type { CreateRequest, Expected, InodeDescription } from '../../../host/api/batch.js';
import { fitsCarry } from '../../../host/api/carried.js';
import { FS_ZONE, INODE_TYPE } from '../../../host/core/format.js';
import { EXPECT_CTIME, EXPECT_DATA_SEQ, EXPECT_META_SEQ, KEEP_CTIME, REQUEST, RESULT }
  from '../../../host/fs/batch/format.js';
import type { IoctlName } from '../../../host/fs/ioctl/table.js';
import { SET_MODE } from '../../../host/fs/vfs.js';
import { Wait } from '../../../host/mount/op.js';
import type { ErrnoName } from '../../../host/observe/errors.js';
import { ERRNO, errnoError } from '../../../host/observe/errors.js';
import { Archive, BLOCK, ioctl } from '../../lib/archive.js';
import { File } from '../../lib/fakefile.js';
import { keyString } from '../../lib/fakeitems.js';
import type { FakeOptions } from '../../lib/fakemount.js';
import { FakeMount, nameOf, newEntry } from '../../lib/fakemount.js';

const NAMES = ['DESCRIBE_INODES', 'RECORD_INODES', 'RELEASE_INODES', 'STAGE_INODES',
  'CREATE_FILES'] as const;
const DATA = { dataBytesMax: 65536 };
const hidden = (name: string): Buffer => Buffer.from(`scoutfs.hide.${name}`);
const value = Buffer.from('1');
const errnos = (results: { errno: string | null }[]): unknown[] => results.map((r) => r.errno);

class Site {
  readonly m: FakeMount;
  readonly batches: Batches;
  /** How often a call has yielded to the event loop. */
  turns = 0;
  /** The requests of the last call. */
  sent: Uint8Array = new Uint8Array(0);

  constructor(o: FakeOptions = {}) {
    this.m = new FakeMount(o);
    Object.assign(this.m.clock, { nextTurn: () => Promise.resolve(this.turns += 1) });
    this.batches = new Batches(async (name, requests, results, fields) => {
      this.sent = requests;
      const result = await this.raw(name, requests, results, { ...fields });
      if (typeof result === 'string') throw errnoError(result as ErrnoName);
      return result;
    });
  }

  async raw(name: IoctlName, requests: Uint8Array, results: Uint8Array,
    more: Record<string, number | bigint> = {}): Promise<number | string> {
    const { result } = await ioctl(this.m, 1, name, {
      requestsPtr: koffi.address(requests), requestsBytes: requests.length,
      resultsPtr: koffi.address(results), resultsBytes: results.length, ...more,
    });
    // The buffers must stay alive until here.
    return requests.length + results.length >= 0 ? result : -1;
  }

  async file(name: string, data: Uint8Array): Promise<File> {
    const file = await File.make({}, this.m, name);
    await file.write(0, data);
    return file;
  }

  async describe({ ino }: File): Promise<InodeDescription> {
    const [found] = await this.batches.describe([BigInt(ino)], DATA);
    if (!found?.inode) throw new Error(`inode ${ino}: ${found?.errno}`);
    return found.inode;
  }

  /** All expectations, as they are now. */
  async expected(file: File): Promise<Required<Expected>> {
    const { ino, dataVersion, dataSeq, metaSeq, ctimeNs } = await this.describe(file);
    return { ino, dataVersion, dataSeq, metaSeq, ctimeNs };
  }
}

t.test('a cycle with waits, commits and short allocations, on both formats', async (t) => {
  for (let seed = 1; seed <= 10; seed++) {
    const s = new Site({ seed, waitChance: 0.1, dryChance: 0.2, shortChance: 0.5,
      formatVersion: 1 + seed % 2 });
    const data = Buffer.alloc(14 * BLOCK + seed, `${seed}.`).fill(0, BLOCK, 3 * BLOCK);
    const file = await s.file('f', data.subarray(0, BLOCK));
    await file.write(3 * BLOCK, data.subarray(3 * BLOCK));
    // Blocks past EOF make the release take a second transaction.
    await file.fallocate(1, 20 * BLOCK, BLOCK);
    const set = ['a', 'srch.b', 'totl.1.2.3'].map((name) => ({ name: hidden(name), value }));
    const statuses = [
      ...await s.batches.record([{ ...await s.expected(file), set }]),
      ...await s.batches.release([await s.expected(file)]),
    ];
    t.has(await s.describe(file),
      { data: null, onlineBlocks: 0n, offlineBlocks: 13n, preallocBlocks: 0n });
    statuses.push(...await s.batches.stage([{ ...await s.expected(file), data }]));
    t.strictSame(errnos(statuses), [null, null, null]);
    const d = await s.describe(file);
    t.has({ ...d, xattrsNr: d.xattrs.length, isEqual: d.data?.equals(data) }, {
      onlineBlocks: 13n, offlineBlocks: 0n, retention: false, projectId: 0n, xattrsNr: 3,
      isEqual: true,
    });
    t.strictSame([...file.bad(), ...s.m.failures, s.m.srchLog.length], [1]);
  }
});

t.test('idle files are described and changed within one tick', async (t) => {
  const s = new Site();
  const data = Buffer.alloc(BLOCK + 1, 'idle');
  const files = [await s.file('a', data), await s.file('b', data), await s.file('c', data)];
  const requests = [];
  for (const file of files) {
    const { ino, dataVersion } = await s.expected(file);
    requests.push({ ino, dataVersion, data, set: [{ name: hidden('srch.totl.1.2.3'), value }] });
  }

  // A slice reads the clock at its start and after each inode.
  let ticks = new Set<number>();
  let tick = 0;
  Object.assign(s.m.clock, { monotonicMs: () => {
    ticks.add(tick);
    queueMicrotask(() => { tick += 1; });
    return 0;
  } });

  await s.batches.describe(requests.map((r) => r.ino), {});
  t.equal(ticks.size, 1, 'describe');
  for (const op of ['record', 'release', 'stage'] as const) {
    ticks = new Set();
    t.strictSame([errnos(await s.batches[op](requests)), ticks.size], [[null, null, null], 1], op);
  }
  for (const file of files) t.strictSame([await file.read(0, 2 * BLOCK), file.bad()], [data, []]);
  t.equal(s.m.alloc.freed.length, 3);
});

t.test('a change that the allocator stops midway continues, unless the file changes', async (t) => {
  const data = Buffer.alloc(3 * BLOCK, 'partial').fill(0, BLOCK, 2 * BLOCK);
  for (const op of ['release', 'stage'] as const) {
    for (const isChanged of [false, true]) {
      const s = new Site();
      const { alloc } = s.m;
      const file = await s.file('f', op === 'stage' ? data : data.subarray(0, BLOCK));
      if (op === 'stage') await new Archive(file).release(0, 3);
      else await file.write(2 * BLOCK, data.subarray(2 * BLOCK));
      const request = { ...await s.expected(file), data };
      s.m.newSeq();

      // The allocator serves one block, and then needs one read.
      let calls = 0;
      let read: Promise<unknown> | null = null;
      const missOnce = (): void => {
        if (++calls === 1 || calls > 3) return;
        read ??= Promise.resolve().then(async () => {
          s.m.newSeq();
          if (isChanged) await file.setattr({ valid: SET_MODE });
        });
        throw new Wait(read);
      };
      const [take, free] = [alloc.alloc.bind(alloc), alloc.free.bind(alloc)];
      alloc.alloc = () => {
        missOnce();
        return take(1);
      };
      alloc.free = (blkno, countBlocks) => {
        missOnce();
        free(blkno, countBlocks);
      };

      const statuses = errnos(await s.batches[op]([request]));
      const after = await s.describe(file);
      const offlineBlocks = { release: isChanged ? 1n : 2n, stage: isChanged ? 2n : 0n }[op];
      t.strictSame([statuses, after.offlineBlocks, file.bad()],
        [[isChanged ? 'ESTALE' : null], offlineBlocks, []], `${op}, changed: ${isChanged}`);
      t.not(after.metaSeq, request.metaSeq, 'the same request is stale now');
      if (op === 'stage' && !isChanged) t.strictSame(after.data, data);
    }
  }
});

t.test('a failed read of the allocator is the status of the inode', async (t) => {
  for (const op of ['release', 'stage'] as const) {
    const s = new Site();
    const file = await s.file('f', value);
    if (op === 'stage') await new Archive(file).release(0, 1);
    const request = { ...await s.expected(file), data: value };

    const miss = (): never => { throw new Wait(Promise.reject(errnoError('EIO'))); };
    Object.assign(s.m.alloc, { alloc: miss, free: miss });

    t.strictSame([errnos(await s.batches[op]([request])), file.bad()], [['EIO'], []], op);
    // Node reports an unhandled rejection at the end of the turn, which fails the test.
    await setImmediate();
  }
});

t.test('release drops cached pages, and waits for a read in flight', async (t) => {
  const events: string[] = [];
  const note = (event: string) => (): Promise<void> => {
    events.push(`${event}, ${s.m.alloc.freed.length} freed`);
    return Promise.resolve();
  };
  const s: Site = new Site({ kernel: { dropPages: note('pages'), dropAttributes: note('attributes') } });
  const data = Buffer.alloc(100 * BLOCK, 'in use');
  const [cached, reading] = [await s.file('c', data), await s.file('r', data)];
  await s.m.commit();

  await cached.read(0, BLOCK, { direct: false });
  await s.batches.release([await s.expected(cached)]);
  t.strictSame(events.splice(0), ['pages, 0 freed', 'attributes, 1 freed']);

  const request = await s.expected(reading);
  const read = s.m.device.read.bind(s.m.device);
  let released: Promise<unknown> | undefined;
  s.m.device.read = async (offset, buf) => {
    released ??= s.batches.release([request]);
    await Promise.race([released, setTimeout(30)]);
    await note('read')();
    await read(offset, buf);
  };
  t.ok((await reading.read(0, data.length)).equals(data));
  await released;
  t.strictSame(events, ['read, 1 freed', 'attributes, 2 freed']);
});

t.test('stage wakes a read that waits for the data', async (t) => {
  const s = new Site();
  const file = await s.file('f', value);
  await new Archive(file).release(0, 1);
  const request = { ...await s.expected(file), data: value };

  let read: Buffer | null = null;
  void file.read(0, BLOCK).then((bytes) => { read = bytes; });
  await setImmediate();
  t.equal(read, null);

  t.strictSame(errnos(await s.batches.stage([request])), [null]);
  await setImmediate();
  t.strictSame(read, value);
});

t.test('each staged file passes the throttle once, also in concurrent calls', async (t) => {
  const s = new Site({ waitChance: 0.3 });
  const requests = [];
  for (const name of ['a', 'b']) {
    const file = await s.file(name, value);
    await new Archive(file).release(0, 1);
    requests.push({ ...await s.expected(file), data: value });
  }

  const throttled: bigint[] = [];
  s.m.buffer.throttle = (_lenBytes, ino: number) => {
    throttled.push(BigInt(ino));
    return setImmediate();
  };
  const statuses = await Promise.all(requests.map((request) => s.batches.stage([request])));
  t.strictSame([errnos(statuses.flat()), throttled.sort()],
    [[null, null], requests.map((r) => r.ino)]);
});

t.test('a call has 1,024 inodes', async (t) => {
  const inos = Array.from({ length: 1100 }, (_, i) => BigInt(i + 1));
  const sizes: number[] = [];
  const batches = new Batches((_name, requests, results) => {
    const nr = requests.length / REQUEST.END;
    sizes.push(nr);
    for (let i = 0; i < nr; i++) results[i * RESULT.END] = RESULT.END;
    return Promise.resolve(nr);
  });
  const statuses = await batches.release(inos.map((ino) => ({ ino, dataVersion: 0n })));
  t.equal(statuses.map((r) => r.ino).join(), inos.join());
  t.strictSame(sizes, [1024, 76]);

  const refusing = new Batches(() => Promise.reject(errnoError('EINVAL')));
  await t.rejects(refusing.describe(inos, {}), errnoError('EINVAL'));

  const s = new Site();
  await s.batches.describe(Array<bigint>(1024).fill(0n), {});
  t.equal(s.sent.length, 1024 * REQUEST.END, 'the daemon accepts them');
});

t.test('describe ends before an inode whose xattrs do not fit', async (t) => {
  const s = new Site({ waitChance: 0.1 });
  const file = await s.file('f', value);
  const large = Buffer.alloc(3000, 'several items');
  await s.batches.record([{ ...await s.expected(file), set: [{ name: hidden('a'), value: large }] }]);
  t.strictSame((await s.describe(file)).xattrs, [{ name: hidden('a'), value: large, hidden: true }]);

  const twice = Buffer.concat([s.sent, s.sent]);
  const results = Buffer.alloc(8000);
  const outcomes = [];
  for (const resultsBytes of [8000, 6000, 3000]) {
    const nr = await s.raw('DESCRIBE_INODES', twice, results, { resultsBytes });
    outcomes.push([nr, results.readUInt32LE(RESULT.ERRNO)]);
  }
  t.strictSame(outcomes, [[2, 0], [1, 0], [1, ERRNO.E2BIG]]);
});

t.test('describe makes progress with any limit of the replies', async (t) => {
  const { batches } = new Site();
  for (const replyBytesMax of [0, 1]) {
    const found = await batches.describe(Array<bigint>(1025).fill(0n), { replyBytesMax });
    t.equal(found.length, 1024, `${replyBytesMax} bytes`);
  }
});

t.test('a few descriptions fit into CARRY, and a large one gets a second call', async (t) => {
  const s = new Site();
  const [small, large] = [await s.file('small', value), await s.file('large', value)];
  const set = [{ name: hidden('a'), value: Buffer.alloc(20_000, 'large') }];
  await s.batches.record([{ ...await s.expected(large), set }]);

  const carried: boolean[] = [];
  const batches = new Batches(async (name, requests, results) => {
    carried.push(fitsCarry(name, [requests, results]));
    return Number(await s.raw(name, requests, results));
  });
  const found = await batches.describe([small, large, small].map((f) => BigInt(f.ino)), {});
  t.strictSame(found.map(({ inode }) => inode?.xattrs.map((x) => x.value.length)), [[], [20_000], []]);
  t.strictSame(carried, [true, true, false]);
});

const ATTRIBUTES = { mode: 0o104640, uid: 7, gid: 8, size: 5000n, atimeNs: -1n, mtimeNs: 2n,
  ctimeNs: 3n, crtimeNs: 4n << 40n, dataVersion: 1n << 63n, retention: true, projectId: 9n << 32n };
const newFile = (name: string, more: Partial<CreateRequest> = {}): CreateRequest =>
  ({ ...ATTRIBUTES, dirIno: 1n, name: Buffer.from(name), offline: true, xattrs: [], ...more });

t.test('files are created whole, with waits and commits at every point', async (t) => {
  // user::rw- user:5:r-- group::--- mask::r-- other::---
  const acl = Buffer.from('02000000' + '01000600ffffffff' + '0200040005000000' + '04000000ffffffff'
    + '10000400ffffffff' + '20000000ffffffff', 'hex');
  const plain = [{ name: hidden('srch.totl.1.2.3'), value }, { name: Buffer.from('user.a'), value },
    { name: Buffer.from('system.posix_acl_access'), value: acl }];
  const xattrs = [...plain, { name: hidden('seq'), value: Buffer.from('<\0>'), hasDataSeq: true }];
  const texts = (all: CreateRequest['xattrs']): string[] =>
    all.map((x) => `${x.name.toString()}=${x.value.toString('hex')}`).sort();
  for (let seed = 1; seed <= 10; seed++) {
    const s = new Site({ seed, waitChance: 0.05 });
    const other = await s.file('f', value);
    const made = await s.batches.create([newFile('a', { xattrs }), newFile('a', { uid: 0 }),
      newFile('hole', { xattrs, offline: false })]);
    t.strictSame([errnos(made), made[1]?.ino], [[null, 'EEXIST', null], made[0]?.ino]);
    for (const [i, { inode }] of (await s.batches.describe(made.map((m) => m.ino), {})).entries()) {
      t.has(inode, { ...ATTRIBUTES, nlink: 1, onlineBlocks: 0n, offlineBlocks: i < 2 ? 2n : 0n });
      t.strictSame(texts(inode?.xattrs ?? []),
        texts([...plain, { name: hidden('seq'), value: Buffer.from(`<${inode?.dataSeq}>`) }]));
    }
    t.strictSame([...other.bad(), ...s.m.failures, s.m.srchLog.length], [2]);
  }
});

t.test('a file that is refused leaves nothing behind', async (t) => {
  const s = new Site();
  const other = await s.file('f', value);
  const named = (...names: string[]): Partial<CreateRequest> =>
    ({ xattrs: names.map((name) => ({ name: hidden(name), value })) });
  const cases: [string | null, Partial<CreateRequest>][] = [
    ['EINVAL', { name: Buffer.from('a/b') }], ['ENAMETOOLONG', { name: Buffer.alloc(257, 'x') }],
    ['EINVAL', { mode: 0o40755 }], ['EINVAL', { uid: 2 ** 32 }], ['EINVAL', { gid: 2 ** 32 - 1 }],
    ['EINVAL', { size: 1n << 63n }], ['EINVAL', { dataVersion: 0n }], ['ENOENT', { dirIno: 999n }],
    ['ENOTDIR', { dirIno: BigInt(other.ino) }], ['EINVAL', named('a', 'a')],
    ['EINVAL', named('srch.a', 'totl.x')], ['E2BIG', named(...Array.from('abcdefghijklmnopq'))],
    ['E2BIG', { xattrs: [{ name: hidden('a'), value: Buffer.alloc(40_000) }] }], [null, {}],
  ];
  t.strictSame(errnos(await s.batches.create(cases.map(([, more]) => newFile('new', more)))),
    cases.map(([errno]) => errno));
  t.strictSame([...other.bad(), ...s.m.failures, s.m.srchLog.length], [0]);
  t.strictSame(errnos(await new Site({ formatVersion: 1 }).batches.create(
    [newFile('a'), newFile('a', { retention: false, projectId: 0n })])), ['EOPNOTSUPP', null]);
});

t.test('describe counts unwritten blocks only if all of them lie past EOF', async (t) => {
  const s = new Site();
  const prealloc = async (file: File): Promise<unknown> => (await s.describe(file)).preallocBlocks;
  const file = await s.file('f', value);
  t.equal(await prealloc(file), 0n);
  await file.fallocate(1, BLOCK, 2 * BLOCK);
  await file.fallocate(1, 20 * BLOCK, 3 * BLOCK);
  t.equal(await prealloc(file), 5n);
  await file.write(2 * BLOCK, value);
  t.equal(await prealloc(file), null, 'an unwritten block before EOF');
  const sparse = await s.file('sparse', value);
  for (let nr = 1; nr < 16; nr++) await sparse.write(2 * nr * BLOCK, value);
  t.equal(await prealloc(sparse), 0n, '16 extents');
  await sparse.write(40 * BLOCK, value);
  t.equal(await prealloc(sparse), null, '17 extents');
});

t.test('each expectation is compared', async (t) => {
  const s = new Site();
  const now = { ...await s.expected(await s.file('f', value)), data: value };
  const stale = (['dataVersion', 'dataSeq', 'metaSeq', 'ctimeNs'] as const)
    .map((field) => ({ ...now, [field]: now[field] + 1n }));
  for (const op of ['record', 'release', 'stage'] as const) {
    t.strictSame(errnos(await s.batches[op](stale)), Array(4).fill('ESTALE'), op);
  }
});

t.test('expectations are compared again after a wait', async (t) => {
  const s = new Site();
  const file = await s.file('f', value);
  await new Archive(file).release(0, 1);
  const request = { ...await s.expected(file), data: value };
  s.m.buffer.room = () => {
    s.m.buffer.room = () => null;
    s.m.newSeq();
    return Promise.resolve().then(async () => { await file.setattr({ valid: SET_MODE }); });
  };
  t.strictSame(errnos(await s.batches.stage([request])), ['ESTALE']);
  t.equal((await s.describe(file)).offlineBlocks, 1n);
});

t.test('record makes all changes or none', async (t) => {
  const s = new Site({ formatVersion: 1 });
  const file = await s.file('f', value);
  const [a, b] = [{ name: hidden('a'), value }, { name: hidden('b'), value }];
  await s.batches.record([{ ...await s.expected(file), set: [a] }]);
  const [before, expected] = [await s.describe(file), await s.expected(file)];
  const large = Buffer.alloc(60_000);
  const cases = [
    ['EEXIST', { ...a, create: true }], ['EEXIST', { ...b, create: true }],
    ['EINVAL', { name: Buffer.from('user.visible.name'), value }],
    ['EINVAL', { name: Buffer.from('scoutfs.srch.visible'), value }],
    ['EINVAL', { name: hidden('a\0b'), value }],
    ['EINVAL', { name: hidden('totl.1.2.3'), value: Buffer.from('text') }],
    ['EOPNOTSUPP', { name: hidden('indx.1.2'), value: Buffer.alloc(0) }],
    ['ERANGE', { name: hidden('n'.repeat(255)), value }],
    ['E2BIG', { ...a, value: Buffer.alloc(65_536) }],
    ['E2BIG', { ...a, value: large }, { ...b, value: large }],
  ] as const;
  t.strictSame(errnos(await s.batches.record(cases.map(([, ...set]) =>
    ({ ...expected, set: [b, ...set] })))), cases.map(([errno]) => errno));
  t.strictSame(errnos(await s.batches.record([{ ...expected, remove: [b.name] }])), [null]);
  t.strictSame(await s.describe(file), before);
  await s.batches.record([{ ...expected, set: [a, b, { ...b, value: large }], remove: [a.name] }]);
  t.strictSame((await s.describe(file)).xattrs.map((x) => [x.name, x.value.length]),
    [[b.name, large.length]], 'in order');
});

t.test('record can keep the ctime', async (t) => {
  const s = new Site();
  const file = await s.file('f', value);
  const ctimes = [(await s.describe(file)).ctimeNs];
  Object.assign(s.m.clock, { now: () => ({ sec: 1_800_000_000, nsec: 0 }) });
  for (const [name, keepCtime] of [['a', true], ['b', false]] as const) {
    await s.batches.record([{ ...await s.expected(file), set: [{ name: hidden(name), value }], keepCtime }]);
    ctimes.push((await s.describe(file)).ctimeNs);
  }
  t.equal((await s.describe(file)).xattrs.length, 2);
  t.equal(ctimes[1], ctimes[0]);
  t.not(ctimes[2], ctimes[0]);
});

t.test('stage refuses other sizes, and does not wait for space', async (t) => {
  const s = new Site({ dataBlocks: 1003 });
  const data = Buffer.alloc(2 * BLOCK, 1);
  const file = await s.file('f', data);
  await new Archive(file).release(0, 2);
  const { ino, dataVersion } = await s.expected(file);
  t.strictSame(errnos(await s.batches.stage([value, Buffer.alloc(65_537), data, data]
    .map((bytes) => ({ ino, dataVersion, data: bytes })))),
  ['EINVAL', 'E2BIG', 'ENOSPC', 'ENOSPC']);
  t.strictSame(file.bad(), []);
});

t.test('limits per inode', async (t) => {
  const s = new Site();
  const { m } = s;
  const files = [await s.file('x', value), await s.file('l', value), await s.file('e', value)];
  const [xattrs, links, extents] = files as [File, File, File];
  for (let i = 1; i <= 130; i++) {
    await m.run((op) => {
      m.fs.setxattr(op, m.caller, xattrs.ino, nameOf(`user.${i}`), new Uint8Array(700), 0);
    });
    await m.run((op) => {
      m.fs.link(op, m.caller, links.ino, 1, nameOf(`${i}`.padEnd(200, 'n')), newEntry());
    });
    await extents.write(2 * i * BLOCK, value);
  }
  t.strictSame(errnos(await s.batches.describe(files.map((f) => BigInt(f.ino)), DATA)),
    ['E2BIG', 'E2BIG', null]);
  t.strictSame(errnos(await s.batches.release([await s.expected(extents)])), ['E2BIG']);
});

t.test('describe merges device reads, and an error affects one inode', async (t) => {
  const s = new Site();
  const { device } = s.m;
  const files: File[] = [];
  for (let i = 0; i < 5; i++) files.push(await s.file(`f${i}`, Buffer.alloc(100, i)));
  await s.m.commit();
  const describe = async (): Promise<unknown[]> =>
    (await s.batches.describe(files.map((f) => BigInt(f.ino)), DATA))
      .map(({ errno, inode }) => errno ?? inode?.data?.[99]);
  const read = device.read.bind(device);
  let reads = 0;
  let before = (_blkno: number, _nr: number): Promise<unknown> => Promise.resolve(reads += 1);
  device.read = async (offset, buf) => {
    await before(offset / BLOCK, buf.length / BLOCK);
    await read(offset, buf);
  };
  t.strictSame([await describe(), reads], [[0, 1, 2, 3, 4], 1]);

  let nowMs = 0;
  Object.assign(s.m.clock, { monotonicMs: () => nowMs += 1 });
  t.strictSame([await describe(), reads, s.turns], [[0, 1, 2, 3, 4], 2, 4], 'also across turns');

  before = async () => files[3]?.write(0, Buffer.alloc(100, 9));
  t.strictSame(await describe(), [0, 1, 2, 'EBUSY', 4], 'a write during the read');

  before = (blkno, nr) => (blkno <= 1001 && 1001 < blkno + nr
    ? Promise.reject(errnoError('EIO')) : Promise.resolve());
  s.m.plant(keyString(FS_ZONE, files[4]?.ino ?? 0, INODE_TYPE, 0, 0, 0), new Uint8Array(7));
  t.strictSame(await describe(), [0, 'EIO', 2, 9, 'EIO'], 'a bad sector and a corrupt inode');
  t.equal(s.m.failures.length, 2, 'both are logged');
});

t.test('a call yields four times in 0.25 ms, and between locks', async (t) => {
  const s = new Site();
  await s.batches.describe([1n, 1n, 2048n, 2049n, 1n], {});
  t.equal(s.turns, 2);
  let nowMs = 0;
  Object.assign(s.m.clock, { monotonicMs: () => nowMs += 0.03125 });
  await s.batches.describe(Array<bigint>(40).fill(1n), {});
  t.equal(s.turns, 2 + 19);
  t.equal(s.m.openMap.open.size, 0, 'no inode counts as open');
});

t.test('malformed buffers', async (t) => {
  const s = new Site();
  const file = await s.file('f', Buffer.alloc(5000, 1));
  const { ino, dataVersion } = await s.expected(file);
  await s.batches.describe([ino], {});
  const good = Buffer.from(s.sent);
  const results = Buffer.alloc(4096);
  const changed = (at: number, n: number): Buffer => {
    const bytes = Buffer.from(good);
    bytes.writeUInt32LE(n, at);
    return bytes;
  };
  for (const name of NAMES) {
    const got = [];
    for (const requests of [good.subarray(0, 48), Buffer.concat([good, value]),
      changed(REQUEST.BYTES, 0), changed(REQUEST.BYTES, 64), changed(REQUEST.MASK, 16),
      changed(REQUEST.BODY_BYTES, 2 ** 32 - 1), Buffer.concat(Array<Buffer>(1025).fill(good))]) {
      got.push(await s.raw(name, requests, results));
    }
    for (const more of [{ flags: 2 }, { dataBytesMax: 65_537 }, { resultsBytes: 7 },
      { requestsBytes: 2 ** 32 - 1 }]) got.push(await s.raw(name, good, results, more));
    t.strictSame(got, Array(11).fill('EINVAL'), name);
    t.equal(await s.raw(name, good, results, { requestsPtr: 8n }), 'EFAULT');
    t.equal(await s.raw(name, good, results, { requestsBytes: 0 }), 0);
    t.equal(await s.raw(name, Buffer.concat([good, good]), results, { resultsBytes: 15 }), 1);
  }
  for (const mask of [EXPECT_DATA_SEQ, EXPECT_META_SEQ, EXPECT_CTIME]) {
    t.equal(await s.raw('CREATE_FILES', changed(REQUEST.MASK, mask), results), 'EINVAL');
  }

  const among = (bad: Uint8Array): Buffer => Buffer.concat([good, bad, good]);
  for (const name of NAMES.filter((n) => n !== 'RECORD_INODES')) {
    t.equal(await s.raw(name, among(changed(REQUEST.MASK, KEEP_CTIME)), results), 'EINVAL', name);
  }

  await s.batches.record([{ ino, dataVersion, set: [{ name: hidden('totl.1.2.3'), value }],
    remove: [hidden('srch.a')] }]);
  for (const name of ['DESCRIBE_INODES', 'RELEASE_INODES'] as const) {
    t.equal(await s.raw(name, among(s.sent), results), 'EINVAL', `${name} with a body`);
  }

  const valid = Buffer.concat([s.sent, good]);
  const outcomes = new Set<unknown>();
  for (let i = 0; i < 300; i++) {
    const bytes = Buffer.from(valid);
    const below = (n: number): number => Math.floor(s.m.random() * n);
    bytes[below(bytes.length)] = below(256);
    outcomes.add(await s.raw(NAMES[i % 2 === 0 ? 1 : 3], bytes, results));
  }
  t.strictSame([...outcomes].sort(), [2, 'EINVAL']);
  t.strictSame([...s.m.failures, ...file.bad()], []);
});
