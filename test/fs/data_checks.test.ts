/**
 * Archived files on a device that returns wrong bytes. A reader gets the archived bytes or EIO, and
 * data that is right never gives EIO.
 */
import { hash, randomBytes } from 'node:crypto';
import koffi from 'koffi';
import t from 'tap';
import { Batches } from '../../host/api/batch.js';
import { encodeRecord } from '../../host/archiver/state/record.js';
import { FS_ZONE, XATTR_TYPE } from '../../host/core/constants.js';
import { OPEN_OFFLINE, O_DIRECT, O_NOATIME } from '../../host/env/arch.js';
import { STAGE_VERIFIED_MAGIC } from '../../host/fs/ioctl/table.js';
import type { ReadIn } from '../../host/fs/vfs.js';
import { FALLOC_KEEP_SIZE, FALLOC_PUNCH_HOLE, SET_SIZE } from '../../host/fs/vfs.js';
import { Wait } from '../../host/mount/op.js';
import { checkOf, piecesName } from '../../host/observe/archive/pieces.js';
import type { FileRecord, Segment } from '../../host/observe/archive/record.js';
import { CONFLICT, VERIFIED, recordName } from '../../host/observe/archive/record.js';
import { ledgerPath } from '../../host/observe/archive/state_dir.js';
import { encodeJson } from '../../host/observe/archive/stored.js';
import { Archive, BLOCK, ioctl } from '../lib/archive.js';
import { File, errno } from '../lib/fakefile.js';
import { keyString } from '../lib/fakeitems.js';
import { FakeMount, nameOf, newEntry } from '../lib/fakemount.js';

const MIB = 1 << 20;
const PIECE = 4 * MIB;
const O_RDWR = 2;
const AGENT = O_NOATIME | OPEN_OFFLINE;
const AGENT_DIRECT = AGENT | O_DIRECT;
const CONTAINER = 77n;

/** A file whose bytes are on the device only, and the agent's side of it. */
class Archived {
  readBytes = 0;

  constructor(readonly m: FakeMount, readonly file: File, readonly bytes: Buffer) {
    const read = m.device.readSync.bind(m.device);
    m.device.readSync = (offset, buf) => {
      this.readBytes += buf.length;
      read(offset, buf);
    };
  }

  static async unrecorded(sizeBytes: number, m = new FakeMount(), name = 'f'): Promise<Archived> {
    const a = new Archived(m, await File.make({}, m, name), randomBytes(sizeBytes));
    for (let at = 0; at < sizeBytes; at += MIB) await a.file.write(at, a.part(at, MIB));
    await a.dropCaches();
    return a;
  }

  static async make(sizeBytes: number, m?: FakeMount, name?: string): Promise<Archived> {
    const a = await Archived.unrecorded(sizeBytes, m, name);
    await a.record();
    if (sizeBytes > 2 * PIECE) await a.storePieces();
    return a;
  }

  get archive(): Archive {
    return new Archive(this.file);
  }

  part(offset: number, length: number): Buffer {
    return this.bytes.subarray(offset, offset + length);
  }

  segment(offset = 0, length = this.bytes.length): Segment {
    const sha256 = hash('sha256', this.part(offset, length));
    return { offset, length, container: CONTAINER, at: this.file.ino, sha256 };
  }

  async dropCaches(): Promise<void> {
    await this.m.commit();
    this.m.fs.lockLost(this.file.ino, 1, 0);
  }

  setXattr(name: string, value: Uint8Array | null, ino = this.file.ino): Promise<void> {
    return this.m.run((op) => { this.m.fs.hiddenXattrs.write(op, ino, name, value); });
  }

  /** @returns its name */
  async record(more: Partial<FileRecord> = {}): Promise<string> {
    const { dataVersion: version, dataSeq } = await this.archive.stat();
    const record = { version, generation: 0, dataSeq, size: this.bytes.length,
      segments: [this.segment()], ...more };
    await this.setXattr(recordName(record), encodeRecord(record));
    return recordName(record);
  }

  async storePieces(): Promise<void> {
    const { m, bytes } = this;
    const out = { ...newEntry(), ino: 1 };
    for (const name of ledgerPath(CONTAINER).split('/').map(nameOf)) {
      const dir = out.ino;
      await m.run((op) => { m.fs.lookup(op, m.caller, dir, name, out); });
      if (out.ino !== 0) continue;
      await m.run((op) => { m.fs.mkdir(op, m.caller, dir, name, 0o700, 0, out); });
    }

    const hashes = Buffer.concat(Array.from({ length: Math.ceil(bytes.length / PIECE) },
      (_, nr) => hash('sha256', this.part(nr * PIECE, PIECE), 'buffer'))).toString('base64');
    const value = { bytes: PIECE, hashes, check: checkOf(this.segment(), PIECE, hashes) };
    await this.setXattr(piecesName(this.segment()), encodeJson(value), out.ino);
  }

  /** Flips a bit of the block at an offset. @returns a function that undoes it */
  corrupt(offset: number): () => void {
    const start = this.part(offset, 32);
    const block = this.m.device.units.values().find((unit) => start.equals(unit.subarray(0, 32)));
    if (block === undefined) throw new Error(`offset ${offset} is not on the device`);

    const flip = (): void => { block[40] = (block[40] ?? 0) ^ 1; };
    flip();
    return flip;
  }

  read(offset: number, length = BLOCK, more: Partial<ReadIn> = {}): Promise<string> {
    return this.file.read(offset, length, more).then(
      (got) => (got.equals(this.part(offset, length)) ? 'right' : 'wrong'),
      (e: unknown) => errno(Promise.reject(e as Error)));
  }

  /** A lookup reads a byte to raise the kernel's size, and continues after a thrown error. */
  readForLookup(): Promise<unknown> {
    const { m } = this;
    return m.run((op) => {
      try {
        return m.fs.read(op, m.caller, this.file.ino,
          { fh: AGENT, offset: 0, size: 1, direct: true, stored: true, forWrite: false });
      } catch (e) {
        if (e instanceof Wait) throw e;
        return 'continues';
      }
    });
  }

  async readAll(stepBytes = 128 << 10): Promise<string[]> {
    const results = new Set<string>();
    for (let at = 0; at < this.bytes.length; at += stepBytes) {
      results.add(await this.read(at, stepBytes));
    }
    return [...results];
  }
}

function batchesOf(m: FakeMount): Batches {
  return new Batches(async (name, requests, results, fields) => {
    const { result } = await ioctl(m, 1, name, { ...fields,
      requestsPtr: koffi.address(requests), requestsBytes: requests.length,
      resultsPtr: koffi.address(results), resultsBytes: results.length });
    return Number(result);
  });
}

t.test('only a corrupt unit fails, and is reported', async (t) => {
  for (const at of [0, PIECE + BLOCK, 3 * PIECE]) {
    const a = await Archived.make(3 * PIECE + 100);
    a.corrupt(at);
    const units = [0, 1, 2, 3].map((nr) => nr * PIECE);
    const results = [];
    for (const offset of units) results.push(await a.read(offset, 10));
    const bad = at - at % PIECE;
    t.strictSame(results, units.map((offset) => (offset === bad ? 'EIO' : 'right')), `at ${at}`);
    t.equal(await a.read(Math.max(0, bad - BLOCK), 2 * BLOCK), 'EIO', 'no short read');

    await a.m.clock.advance(0);
    t.match(a.m.fs.mismatches.save(), [{ ino: a.file.ino, offset: bad }]);
    t.match(a.m.failures, [/^'f' \(inode \d+\) differs .* resolve --keep copy PATH.*--keep disk/]);
  }
});

t.test('each byte is read from the device once, and checked once a day', async (t) => {
  const a = await Archived.make(5 * PIECE + 12_345);
  const blockBytes = Math.ceil(a.bytes.length / BLOCK) * BLOCK;
  t.strictSame([await a.readAll(), a.readBytes], [['right'], blockBytes]);

  await a.dropCaches();
  const costOfRead = async (): Promise<number> => {
    a.readBytes = 0;
    t.equal(await a.read(PIECE), 'right');
    return a.readBytes;
  };
  t.equal(await costOfRead(), BLOCK, 'the verdict outlasts the lock');
  await a.m.clock.advance(24 * 3600_000);
  t.equal(await costOfRead(), PIECE, 'a random read starts no readahead');
});

t.test('a small file is checked in the read that serves it', async (t) => {
  const size = BLOCK - 100;
  const a = await Archived.make(size);
  t.strictSame([await a.read(0), a.readBytes], ['right', BLOCK]);
  await a.file.write(size, Buffer.from('x'), { append: true });
  t.equal(a.readBytes, 2 * BLOCK, 'an append reads the old block, and repeats no check');

  const b = await Archived.make(size);
  const recover = b.corrupt(0);
  t.strictSame([await b.read(0), b.m.fs.mismatches.save().length], ['EIO', 1]);
  recover();
  await b.m.clock.advance(60_000);
  t.strictSame([await b.read(0), b.m.fs.mismatches.save()], ['right', []]);

  const c = await Archived.make(size);
  c.corrupt(0);
  t.equal(await c.readForLookup(), 'continues');
});

t.test('a READ that runs again does not deadlock with a release', { timeout: 20_000 }, async (t) => {
  for (const cause of ['a wrong device read', 'a write']) {
    let dropPages = (): Promise<void> => Promise.resolve();
    const m = new FakeMount(
      { kernel: { dropPages: () => dropPages(), dropAttributes: () => Promise.resolve() } });
    const a = await Archived.unrecorded(3 * BLOCK, m);
    await a.file.fallocate(FALLOC_PUNCH_HOLE | FALLOC_KEEP_SIZE, BLOCK, BLOCK);
    a.part(BLOCK, BLOCK).fill(0);
    if (cause !== 'a write') await a.record();
    await a.dropCaches();

    // The kernel's invalidation waits for the READ's reply. A READ that runs meanwhile is admitted.
    const [dropping, replied] = [Promise.withResolvers<null>(), Promise.withResolvers<null>()];
    let duringDrain = false;
    dropPages = async () => {
      duringDrain = true;
      dropping.resolve(null);
      await replied.promise;
    };

    const read = m.device.read.bind(m.device);
    let releasing: Promise<unknown> | undefined;
    m.device.read = async (offset, buf) => {
      m.device.read = read;
      await read(offset, buf);
      if (cause === 'a write') await a.file.write(0, a.part(0, BLOCK));
      else buf[0] = (buf[0] ?? 0) ^ 1;
      releasing = a.archive.release(2, 1);
      await dropping.promise;
    };

    const readahead = { fh: 0, offset: 0, size: 3 * BLOCK, direct: false, forWrite: false };
    const bytes = await m.run((op) =>
      m.fs.read(Object.assign(op, { duringDrain }), m.caller, a.file.ino, readahead));
    replied.resolve(null);
    await releasing;
    t.ok(a.bytes.equals(bytes), `after ${cause}`);
  }
});

t.test('the cached contents of a new file prove nothing about the device', async (t) => {
  const m = new FakeMount();
  const a = new Archived(m, await File.make({}, m, 'f'), randomBytes(BLOCK));
  await a.file.write(0, a.bytes, { direct: false });
  await m.commit();
  await a.record();
  a.corrupt(0);
  t.equal(await a.read(0, BLOCK, { direct: false, fh: 0 }), 'right');

  await a.dropCaches();
  t.equal(await a.read(0), 'EIO');
});

t.test('more readers than buffers', async (t) => {
  const m = new FakeMount();
  const files = [];
  for (let nr = 0; nr < 10; nr++) files.push(await Archived.make(2 * PIECE - nr, m, `f${nr}`));
  const results = await Promise.all(files.map((a) => a.readAll(MIB - BLOCK)));
  t.strictSame([...new Set(results.flat())], ['right']);
});

t.test('holes are hashed as zeros, and ranges between segments are not', async (t) => {
  const a = await Archived.unrecorded(40 * BLOCK + 100);
  for (const [block, nr] of [[2, 3], [10, 20]] as const) {
    await a.file.fallocate(FALLOC_PUNCH_HOLE | FALLOC_KEEP_SIZE, block * BLOCK, nr * BLOCK);
    a.part(block * BLOCK, nr * BLOCK).fill(0);
  }
  await a.record({ segments: [a.segment(0, 10 * BLOCK), a.segment(30 * BLOCK, 10 * BLOCK + 100)] });
  a.corrupt(40 * BLOCK);
  t.strictSame([await a.read(0, 30 * BLOCK), await a.read(29 * BLOCK, 2 * BLOCK)],
    ['right', 'EIO']);
});

t.test('one wrong read of the device is no mismatch, and a device can recover', async (t) => {
  const a = await Archived.make(100_000);
  const undo = a.corrupt(0);
  const read = a.m.device.read.bind(a.m.device);
  a.m.device.read = (offset, buf) => read(offset, buf).then(() => {
    a.m.device.read = read;
    undo();
  });
  t.strictSame([await a.read(0), a.m.fs.mismatches.save()], ['right', []]);

  const b = await Archived.make(100_000);
  const recover = b.corrupt(0);
  t.equal(await b.read(0), 'EIO');
  recover();
  await b.m.clock.advance(60_000);
  t.strictSame([await b.read(0), b.m.fs.mismatches.save()], ['right', []]);
});

t.test('a mismatch counts only under the lock', async (t) => {
  const a = await Archived.make(100_000);
  const undo = a.corrupt(0);
  const read = a.m.device.read.bind(a.m.device);
  let reads = 0;
  a.m.device.read = (offset, buf) => read(offset, buf).then(() => {
    a.m.fs.lockLost(a.file.ino, 1, 0);
    if (++reads === 3) undo();
  });
  t.equal(await a.read(0), 'right');
});

t.test('a device error fails the read, and frees the buffers', async (t) => {
  const a = await Archived.make(2 * PIECE);
  const read = a.m.device.read.bind(a.m.device);
  a.m.device.read = (_, buf) => read(-1, buf);
  for (let nr = 0; nr < 10; nr++) t.equal(await a.read(0), 'EIO');

  t.equal(await a.readForLookup(), 'continues');

  a.m.device.read = read;
  t.strictSame([await a.read(0), a.m.fs.mismatches.save()], ['right', []]);
});

t.test('no change builds on corrupt data', async (t) => {
  const size = 2 * PIECE + 100;
  const a = await Archived.make(size);
  const { file } = a;
  a.corrupt(PIECE);
  const { dataVersion } = await a.archive.stat();
  const refused = {
    append: () => file.write(size, Buffer.from('x'), { append: true }),
    overwrite: () => file.write(0, Buffer.from('x')),
    extend: () => file.setattr({ valid: SET_SIZE, size: size + 1 }),
    shrink: () => file.setattr({ valid: SET_SIZE, size: PIECE + 1 }),
    fallocate: () => file.fallocate(0, size, 1),
    punch: () => file.fallocate(FALLOC_PUNCH_HOLE | FALLOC_KEEP_SIZE, 0, BLOCK),
    'a writable mapping': () => file.read(0, BLOCK, { direct: false, forWrite: true }),
  };
  for (const [what, change] of Object.entries(refused)) t.equal(await errno(change()), 'EIO', what);
  t.equal((await a.archive.stat()).dataVersion, dataVersion);

  await file.setattr({ valid: SET_SIZE, size: PIECE });
  t.equal(await a.read(0, MIB), 'right', 'a truncate can remove the corrupt part');
});

t.test('a large file cannot be changed once a reader has found it corrupt', async (t) => {
  const a = await Archived.unrecorded(100_000);
  await a.file.setattr({ valid: SET_SIZE, size: 1024 * MIB });
  await a.record({ size: 1024 * MIB });
  a.corrupt(0);
  t.equal(await a.read(0), 'EIO');

  await a.m.clock.advance(3600_000);
  t.equal(await errno(a.file.write(1024 * MIB, Buffer.from('x'))), 'EIO');
});

t.test("only an agent's direct reads get corrupt bytes", async (t) => {
  const a = await Archived.make(100_000);
  a.corrupt(0);
  t.equal(await a.read(0, BLOCK, { fh: AGENT_DIRECT }), 'wrong');
  t.equal(await a.read(0, BLOCK, { fh: AGENT_DIRECT, direct: false }), 'EIO', 'through mmap');
  t.equal(await a.read(0, BLOCK, { fh: AGENT }), 'EIO', 'as with page_cache=0');
  t.equal(await a.read(0, BLOCK, { fh: O_DIRECT }), 'EIO');
});

t.test('a conflict ends earlier verdicts, and its resolution ends the errors', async (t) => {
  const a = await Archived.make(100_000);
  const first = recordName({ version: (await a.archive.stat()).dataVersion, generation: 0 });
  t.strictSame(await a.readAll(), ['right']);

  a.corrupt(0);
  await a.setXattr(CONFLICT, encodeJson({ since: 0, kept: [first] }));
  t.equal(await a.read(0), 'EIO');

  (await a.file.read(0, BLOCK, { fh: AGENT_DIRECT })).copy(a.bytes);
  await a.record({ generation: 1 });
  t.equal(await a.read(0), 'EIO', 'although the bytes on disk are archived too');
  await a.setXattr(CONFLICT, null);
  t.strictSame(await a.readAll(), ['right']);
});

t.test('staged data is checked, unless the archive manager has just checked it', async (t) => {
  const size = 4 * BLOCK;
  let tempsNr = 0;
  const restage = async (a: Archived, bytes: Buffer, how = 'STAGE'): Promise<void> => {
    await a.archive.release(0, 4);
    if (how.endsWith('STAGE')) {
      const verified = how === 'STAGE' ? 1 : STAGE_VERIFIED_MAGIC;
      const caller = { flags: AGENT | O_RDWR, uid: how === "a user's STAGE" ? 1000 : 0 };
      t.equal(await a.archive.stage(0, bytes, { verified }, caller), bytes.length);
    } else if (how.endsWith('batch')) {
      const { dataVersion } = await a.archive.stat();
      const request = { ino: BigInt(a.file.ino), dataVersion, data: bytes };
      t.has(await batchesOf(a.m).stage([request], how === 'verified batch'), [{ errno: null }]);
    } else {
      const name = `temp${++tempsNr}`;
      const temp = await File.make({}, a.m, name);
      await temp.write(0, bytes);
      if (how === 'verified move') await a.setXattr(VERIFIED, Buffer.alloc(0), temp.ino);
      await a.m.run((op) => { a.m.fs.unlink(op, a.m.caller, 1, nameOf(name)); });
      t.equal(await a.archive.move(temp, { len: BigInt(bytes.length), flags: 1n }), 0);
    }
    await a.dropCaches();
    a.readBytes = 0;
  };

  const a = await Archived.make(size);
  for (const how of ['verified move', 'verified batch', 'verified STAGE']) {
    await restage(a, a.bytes, how);
    t.strictSame([await a.read(0), a.readBytes], ['right', BLOCK], how);
  }
  await a.m.clock.advance(24 * 3600_000);
  a.readBytes = 0;
  t.strictSame([await a.read(0), a.readBytes], ['right', size], 'a day later');

  for (const how of ['STAGE', "a user's STAGE", 'move', 'batch']) {
    await restage(a, randomBytes(size), how);
    t.equal(await a.read(0), 'EIO', how);
    await restage(a, a.bytes, how);
    t.equal(await a.read(0), 'right', 'the verdict is gone with the blocks');
  }
  await restage(a, a.part(0, BLOCK));
  t.equal(await a.read(0), 'right', 'the rest of the unit is not awaited');

  for (const isReadFirst of [false, true]) {
    const b = await Archived.unrecorded(size);
    await b.setXattr(CONFLICT, encodeJson({ since: 0, kept: [await b.record()] }));
    if (isReadFirst) await b.read(0);
    await restage(b, randomBytes(BLOCK), 'verified move');
    t.equal(await b.read(0), 'EIO', 'a part of the side that is in doubt');
    await restage(b, randomBytes(size), 'verified move');
    t.equal(await b.read(0), 'EIO', 'all of it');
  }

  const c = await Archived.unrecorded(size);
  await c.setXattr(CONFLICT, encodeJson({ since: 0, kept: [await c.record()] }));
  await restage(c, randomBytes(size), 'verified batch');
  t.equal(await c.read(0), 'EIO', 'the side that is in doubt, in a batch');
});

t.test('a repair through another mount ends the errors', async (t) => {
  const a = await Archived.make(100_000);
  const repair = a.corrupt(0);
  t.equal(await a.read(0), 'EIO');
  repair();
  await a.record({ generation: 2 });
  t.equal(await a.read(0), 'right');
  t.equal(a.m.fs.mismatches.save().length, 1, 'the outdated entry tells doctor of the repair');
});

t.test('only the release of all blocks ends the report of a mismatch', async (t) => {
  const a = await Archived.make(100_000);
  const name = recordName({ version: (await a.archive.stat()).dataVersion, generation: 0 });
  const records = (): string[] => a.m.fs.mismatches.save().map(({ record }) => record);
  a.corrupt(10 * BLOCK);
  t.strictSame([await a.read(0), records()], ['EIO', [name]]);

  await a.archive.release(0, 1);
  t.strictSame([await a.read(10 * BLOCK), records()], ['EIO', [name]]);

  await a.archive.stage(0, a.part(0, BLOCK), { verified: STAGE_VERIFIED_MAGIC });
  t.strictSame([await a.read(0), records()], ['EIO', [name]], 'a good block clears no unit');

  await a.archive.release(0, 25);
  t.notOk(records().includes(name));
});

t.test('no partly released unit of a corrupt file is served', async (t) => {
  const a = await Archived.make(2 * PIECE + 100);
  for (const at of [0, PIECE]) {
    a.corrupt(at);
    t.equal(await a.read(at), 'EIO');
  }
  await a.archive.release(0, 1);
  await a.archive.stage(0, a.part(0, BLOCK));
  t.equal(await a.read(0), 'right');
  t.match(a.m.fs.mismatches.save(), [{ offset: PIECE }], 'the other unit stays listed');

  await a.archive.release(PIECE / BLOCK + 1, 1);
  t.equal(await a.read(PIECE), 'EIO');
});

t.test('a request that a drain has admitted waits for no ledger and no other unit', async (t) => {
  const a = await Archived.make(2 * PIECE + 100);
  a.corrupt(PIECE);
  const admitted = (offset: number): Promise<string> => errno(a.m.run((op) =>
    a.m.fs.read(Object.assign(op, { duringDrain: true }), a.m.caller, a.file.ino,
      { fh: 0, offset, size: BLOCK, direct: false, forWrite: true })));

  t.strictSame([await admitted(0), a.readBytes], ['ok', BLOCK]);
  await a.read(0);
  t.strictSame([await admitted(0), await admitted(PIECE)], ['ok', 'EIO']);
});

t.test('without usable checksums, data is served', async (t) => {
  const other = (a: Archived): Segment[] => [{ ...a.segment(), sha256: '0'.repeat(64) }];
  const cases: Record<string, (a: Archived) => Promise<unknown>> = {
    'an earlier version': (a) => a.record({ version: 0n, segments: other(a) }),
    'an inconsistent copy': (a) => a.record({ inconsistentMs: 1, segments: other(a) }),
    'a malformed record': async (a) => a.setXattr(await a.record(), Buffer.from('{')),
    'a malformed conflict': async (a) => {
      await a.record({ segments: other(a) });
      await a.setXattr(CONFLICT, Buffer.from('{'));
    },
    'a corrupt xattr': async (a) => {
      await a.record();
      a.m.plant(keyString(FS_ZONE, a.file.ino, XATTR_TYPE, 1, 99, 1), new Uint8Array(8));
    },
    'a removed record': async (a) => {
      const name = await a.record({ segments: other(a) });
      await a.read(0);
      await a.setXattr(name, null);
    },
  };
  for (const [what, prepare] of Object.entries(cases)) {
    const a = await Archived.unrecorded(100_000);
    await prepare(a);
    t.strictSame(await a.readAll(), ['right'], what);
  }

  const large = await Archived.unrecorded(2 * PIECE + 1);
  await large.record({ segments: other(large) });
  t.equal(await large.read(0), 'right', 'no ledger');
});

t.test('the record is found among many xattrs', async (t) => {
  const a = await Archived.unrecorded(100_000, new FakeMount({ waitChance: 0.01 }));
  for (let nr = 0; nr < 1700; nr++) await a.setXattr(`user.${nr}`, Buffer.from('x'));
  await a.record({ generation: 3 });
  a.corrupt(0);
  t.equal(await a.read(0), 'EIO');
});
