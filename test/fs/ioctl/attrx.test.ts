/** SET_ATTR_X, GET_ATTR_X and SETATTR_MORE: every check in its order; all or nothing. */
import { constants as O } from 'node:fs';
import koffi from 'koffi';
import t from 'tap';
import { InodeAttrX } from '../../../host/fs/ioctl/table.js';
import { Archive, BLOCK, ioctl } from '../../lib/archive.js';
import { File, errno } from '../../lib/fakefile.js';
import type { FakeOptions } from '../../lib/fakemount.js';
import { FakeMount, nameOf, newEntry, newOpen } from '../../lib/fakemount.js';

const [META_SEQ, DATA_SEQ, VERSION, ONLINE, OFFLINE, CTIME, CRTIME, SIZE, RETENTION, PROJECT] =
  Array.from({ length: 10 }, (_, i) => 1n << BigInt(i)) as
  [bigint, bigint, bigint, bigint, bigint, bigint, bigint, bigint, bigint, bigint];
const ALL = (1n << 10n) - 1n;
const U64_MAX = 2n ** 64n - 1n;

async function file(m: FakeMount, name: string): Promise<Archive> {
  const out = newEntry();
  await m.run((op) => {
    m.fs.create(op, m.caller, 1, nameOf(name), 0o100644, 0, 0, out, newOpen());
  });
  return new Archive(new File(m, out.ino));
}

type AttrX = ReturnType<typeof InodeAttrX.decode>;

/** @returns the struct as the caller has it afterwards, or the errno */
async function get(a: Archive, xMask: bigint, xFlags = 0n): Promise<AttrX | string> {
  const memory = Buffer.from(InodeAttrX.encode({ xMask, xFlags }));
  const { result } = await ioctl(a.f.m, a.f.ino, 'GET_ATTR_X', koffi.address(memory));
  return typeof result === 'string' ? result : InodeAttrX.decode(memory);
}

t.test('set: validation', async (t) => {
  const m = new FakeMount();
  const f = await file(m, 'f');
  const old = await file(m, 'old');
  await old.f.write(0, Buffer.from('x'));
  const root = new Archive(new File(m, 1));
  m.admin = false;
  t.equal(await f.setAttrX({}), 'EPERM', 'capability is first');
  m.admin = true;
  t.equal(await f.setAttrX({ xFlags: 2n }), 0, 'mask 0');
  t.equal(await f.setAttrX({ xMask: 1n << 10n }), 'EINVAL');
  t.equal(await f.setAttrX({ xMask: CTIME, xFlags: 2n }), 'EINVAL');
  const before = await get(f, ALL);
  for (const [a, fields] of [
    [f, { xMask: VERSION | CTIME, ctimeSec: 5n }], [old, { xMask: VERSION, dataVersion: 3n }],
    [old, { xMask: SIZE }], [root, { xMask: SIZE }], [root, { xMask: VERSION, dataVersion: 3n }],
    [f, { xMask: SIZE, size: 1n }], [f, { xMask: VERSION, dataVersion: 3n, xFlags: 1n }],
    [f, { xMask: VERSION | SIZE, dataVersion: 3n, xFlags: 1n }],
    [f, { xMask: VERSION | SIZE, dataVersion: 3n, size: 2n ** 63n }],
    [root, { xMask: RETENTION, bits: 1n }], [root, { xMask: RETENTION }],
  ] as [Archive, Record<string, bigint>][]) {
    t.equal(await a.setAttrX(fields), 'EINVAL', Object.keys(fields).join(' '));
  }
  t.strictSame(await get(f, ALL), before, 'nothing was applied');
  await f.f.fallocate(1, 0, BLOCK);
  t.equal(await f.setAttrX({ xMask: VERSION | SIZE, dataVersion: 3n, size: 1n, xFlags: 1n }),
    'EINVAL', 'preallocated blocks are extents too');
  t.strictSame(f.f.bad(), []);
});

t.test('get returns the values that were set', async (t) => {
  const m = new FakeMount({ waitChance: 0.2 });
  const f = await file(m, 'f');
  const { dataSeq } = await f.stat();
  const want = {
    dataVersion: U64_MAX, size: 5n * 4096n + 1n, ctimeSec: 2n ** 40n, ctimeNsec: 3, crtimeSec: 9n,
    crtimeNsec: 4, projectId: U64_MAX - 1n,
  };
  m.newSeq();
  t.equal(await f.setAttrX({ ...want, xMask: ALL & ~RETENTION, xFlags: 1n, onlineBlocks: 7n },
    { flags: O.O_RDONLY }), 0, 'through any descriptor; counts are ignored');
  t.match(await get(f, ALL), { ...want, dataSeq, onlineBlocks: 0n, offlineBlocks: 6n, bits: 0n });
  t.equal(await f.stage(0, Buffer.alloc(5 * BLOCK + 1, 1)), 5 * BLOCK + 1);
  await f.f.write(0, Buffer.from('new'));
  t.equal((await f.stat()).dataVersion, 1n, 'the version wraps around');
  t.strictSame(f.f.bad(), []);
});

t.test('get: only the requested fields are written', async (t) => {
  const m = new FakeMount();
  const f = await file(m, 'f');
  await f.f.write(0, Buffer.alloc(3 * BLOCK, 1));
  t.equal(await get(f, 1n << 10n), 'EINVAL');
  t.equal(await get(f, META_SEQ, 2n), 'EINVAL');
  const memory = Buffer.alloc(104, 0xee);
  memory.set(InodeAttrX.encode({ xMask: DATA_SEQ | ONLINE | OFFLINE | CRTIME }).subarray(0, 16));
  t.equal((await ioctl(m, f.f.ino, 'GET_ATTR_X', koffi.address(memory))).result, 0);
  const written = [...memory].flatMap((b, i) => b === 0xee ? [] : [i]);
  t.strictSame([written[0], written.at(-1)], [0, 79]);
  for (const [from, to] of [[16, 24], [32, 40], [56, 68], [80, 104]]) {
    t.ok(memory.subarray(from, to).every((b) => b === 0xee), `${from} to ${to} are as they were`);
  }
  t.equal(memory.readBigUInt64LE(40), 3n);
  t.equal((await ioctl(m, f.f.ino, 'GET_ATTR_X', { xMask: SIZE })).result, 'EFAULT', 'no address');
});

t.test('retention', async (t) => {
  const m = new FakeMount();
  const f = await file(m, 'f');
  await f.f.write(0, Buffer.alloc(BLOCK, 1));
  t.equal(await f.setAttrX({ xMask: RETENTION, bits: 3n }), 0, 'other bits are ignored');
  t.match(await get(f, RETENTION), { bits: 1n });
  t.equal(await errno(f.f.write(0, Buffer.from('x'))), 'EPERM');
  t.equal(await f.setAttrX({ xMask: CTIME, ctimeSec: 5n }), 'EPERM');
  t.equal(await f.setAttrX({ xMask: CTIME | RETENTION, ctimeSec: 5n, bits: 1n }), 'EPERM');
  t.equal(await f.setAttrX({ xMask: PROJECT | RETENTION, projectId: 5n }), 0, 'unless it ends it');
  t.match(await get(f, RETENTION | PROJECT), { bits: 0n, projectId: 5n });
  await f.f.write(0, Buffer.from('x'));
});

t.test('the mount of a recovery keeps the flag, but does not enforce it', async (t) => {
  for (const [isUnrestricted, result] of [[false, 'EPERM'], [true, 'ok']] as const) {
    const m = new FakeMount({ isUnrestricted });
    const files = [await file(m, 'f'), await file(m, 'g'), await file(m, 'h')] as const;
    for (const each of files) await each.setAttrX({ xMask: RETENTION, bits: 1n });
    const [f] = files;

    t.equal(await errno(f.f.write(0, Buffer.from('x'))), result, 'write');
    t.equal(await f.setAttrX({ xMask: CTIME, ctimeSec: 5n }) || 'ok', result, 'SET_ATTR_X');
    t.equal(await errno(m.run((op) => {
      m.fs.rename(op, m.caller, 1, nameOf('f'), 1, nameOf('g'), 0);
    })), result, 'rename');
    t.equal(await errno(m.run((op) => { m.fs.unlink(op, m.caller, 1, nameOf('h')); })), result);
    t.match(await get(f, RETENTION), { bits: 1n });
  }
});

t.test('volumes of format version 1', async (t) => {
  const o: FakeOptions = { formatVersion: 1 };
  const f = await file(new FakeMount(o), 'f');
  for (const xMask of [RETENTION, PROJECT, ALL]) {
    t.equal(await get(f, xMask), 'EOPNOTSUPP');
    t.equal(await f.setAttrX({ xMask }), 'EOPNOTSUPP');
  }
  t.equal(await f.setAttrX({ xMask: PROJECT | 1n << 10n }), 'EINVAL');
  t.match(await get(f, 0xffn), { size: 0n });
});

t.test('the older ioctl, SETATTR_MORE', async (t) => {
  const m = new FakeMount();
  const f = await file(m, 'f');
  const more = async (fields: Record<string, bigint | number>, flags = O.O_RDWR):
  Promise<number | string> => (await ioctl(m, f.f.ino, 'SETATTR_MORE', fields, { flags })).result;
  m.admin = false;
  t.equal(await more({ flags: 2n }, O.O_RDONLY), 'EBADF', 'mode is first');
  t.equal(await more({ flags: 2n }), 'EINVAL', 'flags before capability');
  t.equal(await more({}), 'EPERM');
  m.admin = true;
  t.equal(await more({ iSize: 1n }), 'EINVAL', 'a size needs a version');
  t.equal(await more({ flags: 1n, dataVersion: 7n }), 'EINVAL', 'offline needs a size');
  t.equal(await more({ ctimeSec: 10n, ctimeNsec: 1, crtimeSec: 5n, crtimeNsec: 2 }), 0);
  t.match(await get(f, ALL), { ctimeSec: 10n, ctimeNsec: 1, crtimeSec: 5n, crtimeNsec: 2 });
  t.equal(await more({ dataVersion: 41n, iSize: 4_000_000_000n, flags: 1n }), 0);
  t.match(await get(f, ALL), {
    ctimeSec: 0n, dataVersion: 41n, size: 4_000_000_000n, offlineBlocks: 976_563n,
  });
  t.equal(await more({ dataVersion: 42n }), 'EINVAL', 'only once');
  t.strictSame(f.f.bad(), []);
});
