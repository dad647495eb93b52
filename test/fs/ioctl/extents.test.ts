/** FIEMAP, and the exchange that carries it and all other ioctls past the kernel. */
import t from 'tap';
import type { FileExtent } from '../../../host/api/extents.js';
import { extentsOf } from '../../../host/api/extents.js';
import type { Syscalls } from '../../../host/env/os/syscalls.js';
import { CARRY, CARRY_ARG, CARRY_BYTES } from '../../../host/fs/ioctl/carried.js';
import { Fiemap, IOCTLS } from '../../../host/fs/ioctl/table.js';
import { asScoutfsError, errnoError } from '../../../host/observe/errors.js';
import { Archive, BLOCK } from '../../lib/archive.js';
import { File } from '../../lib/fakefile.js';
import type { FakeMount } from '../../lib/fakemount.js';

/** The kernel's part: it copies the exchange in and out. */
async function pass(m: FakeMount, ino: number, cmd: number, bytes: Uint8Array): Promise<number> {
  if (cmd !== CARRY) throw errnoError('EOPNOTSUPP');
  const out = { result: 0, data: new Uint8Array(0) };
  const request = { fh: 0, cmd, arg: 0n, input: bytes.slice(), outMaxBytes: bytes.length,
    isDir: false };
  await m.run((op) => { m.fs.ioctl(op, m.caller, ino, request, out); });
  bytes.set(out.data);
  return out.result;
}

async function extents(f: File): Promise<FileExtent[]> {
  const sys: Syscalls = {
    ioctl: (_fd, cmd, bytes) => pass(f.m, f.ino, cmd, bytes),
    openInode: () => Promise.resolve(0), addressOf: () => 0n,
  };
  const found: FileExtent[] = [];
  for await (const e of extentsOf(sys, 3)) found.push(e);
  return found;
}

/** `first+blocks` and what it is; `!` marks the last one. */
const texts = (found: readonly FileExtent[]): string[] => found.map((e) =>
  `${e.offset / 4096n}+${e.length / 4096n}${e.unknown ? ' offline' : ''}${
    e.unwritten ? ' unwritten' : ''}${e.last ? '!' : ''}`);

/** FIEMAP with these fields. @returns the extent count, or the errno */
async function fiemap(f: File, fields: Parameters<typeof Fiemap.encode>[0]):
Promise<number | string> {
  const bytes = new Uint8Array(CARRY_BYTES);
  new DataView(bytes.buffer).setUint32(0, IOCTLS.FIEMAP.cmd, true);
  bytes.set(Fiemap.encode(fields), CARRY_ARG);
  return pass(f.m, f.ino, CARRY, bytes).then(
    () => Fiemap.read(new DataView(bytes.buffer), CARRY_ARG).mappedExtents,
    (e: unknown) => asScoutfsError(e).errno);
}

t.test('extents of a file', async (t) => {
  const f = await File.make({ waitChance: 0.2 });
  t.strictSame(await extents(f), [], 'none');
  await f.write(0, Buffer.alloc(6 * BLOCK, 1));
  const archive = new Archive(f);
  t.equal(await archive.release(2, 1), 0);
  await f.fallocate(1, 8 * BLOCK, 2 * BLOCK);
  const found = await extents(f);
  t.strictSame(texts(found), ['0+2', '2+1 offline', '3+3', '8+2 unwritten!']);
  t.strictSame(found.map((e) => e.physical > 0n), [true, false, true, true]);

  t.equal(await fiemap(f, { length: 1n }), 1, 'counted, with no room for any');
  t.equal(await fiemap(f, { start: 4096n, length: 8192n, extentCount: 9 }), 2, 'what it touches');
  t.equal(await fiemap(f, { length: 2n ** 63n, extentCount: 3 }), 3, 'as many as fit');
  t.equal(await fiemap(f, { start: 2n ** 64n - 1n, length: 2n ** 63n, extentCount: 3 }), 0);
  t.equal(await fiemap(f, { length: 0n }), 'EINVAL');
  t.equal(await fiemap(f, { length: 1n, flags: 2 }), 'EBADR');
  t.equal(await fiemap(new File(f.m, 1), { length: 1n }), 'EOPNOTSUPP', 'a directory');
  t.equal(await fiemap(f, { length: 2n ** 63n, extentCount: 1000 }), 4, 'more room than it sent');
});

t.test('more extents than fit in one reply', async (t) => {
  const f = await File.make({});
  for (let i = 0; i < 700; i++) await f.write(2 * i * BLOCK, Buffer.alloc(1, 1));
  const found = await extents(f);
  t.equal(found.length, 700);
  t.ok(found.every((e, i) => e.offset === BigInt(2 * i * BLOCK)), 'in order, each once');
  t.equal(await fiemap(f, { length: 2n ** 63n, extentCount: 1000 }), 'EFAULT', 'they do not fit');
});

t.test('a wrapped ioctl behaves like the direct one', async (t) => {
  const f = await File.make({});
  const ask = async (cmd: number, length = CARRY_BYTES): Promise<string> => {
    const bytes = new Uint8Array(length);
    if (length >= 4) new DataView(bytes.buffer).setUint32(0, cmd, true);
    return pass(f.m, f.ino, CARRY, bytes).then(String, (e: unknown) => asScoutfsError(e).errno);
  };
  t.equal(await ask(IOCTLS.STAT_MORE.cmd), '0');
  f.m.admin = false;
  t.equal(await ask(IOCTLS.INO_PATH.cmd), 'EPERM', 'needs the same privileges');
  t.equal(await ask(0x4048e81a), 'ENOTTY');
  t.equal(await ask(CARRY), 'ENOTTY', 'no nesting');
  t.equal(await ask(IOCTLS.STAT_MORE.cmd, 100), 'EINVAL', 'too short');
});
