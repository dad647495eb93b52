/**
 * Containers, written and repacked, as GNU tar and sha256sum read them.
 */
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import type { Test } from 'tap';
import t from 'tap';
import type { Member, Placed } from '../../host/archiver/format/container.js';
import { ContainerWriter } from '../../host/archiver/format/container.js';
import type { StoredCopy } from '../../host/archiver/format/container_repack.js';
import { GAPS_MAX, repack, storedRange } from '../../host/archiver/format/container_repack.js';
import { decodeRecords, encodeHeaders } from '../../host/archiver/format/tar.js';
import { TARGET_README } from '../../host/archiver/targets/readme.js';
import type { Chunks, Range } from '../../host/archiver/targets/target.js';
import { collect } from '../../host/archiver/targets/target.js';
import { tempDir } from '../lib/shared.js';
import { MIB, chunked, noise } from './conformance.js';

interface Input extends Partial<Member> {
  path: Buffer;
  bytes: Buffer;
  source?: Chunks;
}

type Stored = StoredCopy & { bytes: Buffer };

const TIME = { sec: 1_700_000_000, nsec: 123_456_789 };
const PLAIN = { mode: 0o100640, uid: 0, gid: 0, mtime: TIME, comment: '{"ino":7}' };
const OK = { status: 0, stdout: '', stderr: '' };
const raw = (text: string): Buffer => Buffer.from(text, 'latin1');
const sha256 = (bytes: Buffer): string => createHash('sha256').update(bytes).digest('hex');

function sh(dir: string, script: string):
{ status: number | null; stdout: string; stderr: string } {
  const { status, stdout, stderr } = spawnSync('bash', ['--norc', '-ec', script],
    { cwd: dir, encoding: 'latin1', env: { PATH: process.env['PATH'], TZ: 'UTC' } });
  return { status, stdout, stderr };
}

function directory(t: Test): string {
  const { dir, remove } = tempDir('container');
  t.teardown(remove);
  return dir;
}

async function write(inputs: readonly Input[]): Promise<{ copy: Stored; placed: Placed[] }> {
  const writer = new ContainerWriter('42', TIME);
  const placed: Placed[] = [];
  const bytes = await collect((async function* () {
    for (const input of inputs) {
      const member = yield* writer.add({ ...PLAIN, size: input.bytes.length, ...input },
        input.source ?? chunked(input.bytes, 300_001));
      if (member.error === null) writer.confirm(member);
      placed.push(member);
    }
    yield* writer.finish();
  })());
  const { size, sha256: stored } = writer.stored;
  return { copy: { bytes, size, sha256: stored, gaps: [] }, placed };
}

async function repacked(source: Stored, live: readonly Range[]): Promise<Stored> {
  let copy: StoredCopy = source;
  const bytes = await collect((async function* () {
    copy = yield* repack((async function* () { yield* chunked(source.bytes, 7001); })(), source,
      live);
  })());
  return { ...copy, bytes };
}

/** Runs the recovery commands of the README on the targets, which must print nothing else. */
function extract(t: Test, copy: Stored, dir = directory(t)): string {
  t.strictSame([copy.size, copy.sha256], [copy.bytes.length, sha256(copy.bytes)]);
  fs.writeFileSync(join(dir, 'CONTAINER.tar'), copy.bytes);
  const [tar, check] = TARGET_README.match(/(?:tar --extract|sha256sum --check) [^&]*/g) ?? [];
  t.strictSame(sh(dir,
    `container=CONTAINER.tar; ${tar} --warning=no-timestamp; ${check} --strict; rm *.tar`), OK);
  return dir;
}

t.test('any bytes in names', async (t) => {
  const everyByte = Array.from({ length: 255 }, (_, i) => String.fromCharCode(i + 1)).join('')
    .replace('/', '');
  const names = ['plain', '-', '--help', ' lead', 'trail ', '*star', 'new\nline', 'cr\r', 'b\\n',
    '$(touch x)', '\xff\xfe', '\xc3\xa4/\xe6\x97\xa5', 'a'.repeat(100), 'b'.repeat(101), everyByte,
    `${'d'.repeat(99)}/x`, `${'\xe9'.repeat(255)}/`.repeat(14) + 'deep', '\xc3\xa4'.repeat(100),
    // Record lengths around the step from three to four digits.
    ...[985, 986, 987, 988, 989, 990, 991]
      .map((n) => `${'e'.repeat(199)}/`.repeat(4).padEnd(n, 'f'))];
  const sizes = [0, 1, 511, 512, 513, 2 * MIB + 1];
  const inputs = names.map((name, i) => ({ path: raw(name), bytes: noise(sizes[i] ?? 10, i) }));
  const { copy, placed } = await write(inputs);
  const dir = extract(t, copy);
  for (const [i, { path, bytes }] of inputs.entries()) {
    const { offset = 0, length = 0, sha256: hash } = placed[i] ?? {};
    t.ok(fs.readFileSync(Buffer.concat([raw(`${dir}/`), path])).equals(bytes));
    t.ok(copy.bytes.subarray(offset, offset + length).equals(bytes));
    t.equal(hash, sha256(bytes));
  }
  t.equal(sh(dir, 'wc -l <.scoutfs-archive/42.sha256').stdout, `${names.length}\n`);
  t.equal(sh(dir, 'find . -type f -printf x').stdout.length, names.length + 1);
  extract(t, await repacked(copy, placed.filter((_, i) => i % 2 === 0)));
});

t.test('owners, modes, times and xattrs', async (t) => {
  const xattrs = [['user.a=b%3D', 'x\n\0\xff=1'], ['user.\xe9 \n', ''],
    ['user.long', 'v'.repeat(2000)]]
    .map(([name = '', value = '']) => ({ name: raw(name), value: raw(value) }));
  const { copy } = await write([
    { path: raw('a'), bytes: raw('a'), mode: 0o104751, uid: 4_000_000_000, gid: 2 ** 21 },
    { path: raw('b'), bytes: raw('b'), mtime: { sec: -2n, nsec: 250_000_000 }, xattrs,
      atime: TIME, ctime: TIME },
    { path: raw('c'), bytes: raw('c'), mtime: { sec: 2 ** 33, nsec: 1 } },
  ]);
  const dir = directory(t);
  fs.writeFileSync(join(dir, 'x'), copy.bytes);
  t.match(sh(dir, 'tar -tvf x --numeric-owner --full-time').stdout,
    /^-rwsr-x--x 4000000000\/2097152 +1 2023-11-14 22:13:20.123456789 a\n.*\n.* 2242-03-16 /);
  extract(t, copy, dir);
  t.equal(fs.statSync(join(dir, 'b'), { bigint: true }).mtimeNs, -1_750_000_000n);
  const skip = sh(dir, 'setfattr -n user.probe x').status === 0 ? false : 'no setfattr or xattrs';
  await t.test('xattrs', { skip }, async (t) => {
    for (const { name, value } of xattrs) {
      const escaped = name.toString('hex').replace(/../g, '\\x$&');
      t.equal(sh(dir, `getfattr --only-values -n $'${escaped}' b`).stdout,
        value.toString('latin1'));
    }
  });
});

t.test('a member above 8 GiB', async (t) => {
  const [dir, size] = [directory(t), 2 ** 33 + 512];
  const headers = encodeHeaders({ ...PLAIN, path: raw('huge'), size });
  t.equal(decodeRecords(headers.subarray(512, headers.indexOf(0, 512))).get('size'), `${size}`);
  fs.writeFileSync(join(dir, 'x'), headers);
  fs.truncateSync(join(dir, 'x'), headers.length + size);
  fs.appendFileSync(join(dir, 'x'), (await write([])).copy.bytes);
  const { stdout, stderr } = sh(dir, 'tar -tvf x');
  t.match(stdout, / 8589935104 .* huge\n.*42\.sha256\n$/);
  t.equal(stderr, '');
});

t.test('a file that fails or changes does not affect the others', async (t) => {
  const bytes = noise(1000);
  const failing = function* (): Generator<Buffer> {
    yield bytes.subarray(0, 10);
    throw Object.assign(new Error('read'), { code: 'EIO' });
  };
  const reusing = function* (): Generator<Buffer> {
    const buffer = Buffer.alloc(100);
    for (const chunk of chunked(bytes, 100)) yield buffer.fill(chunk);
  };
  const { copy, placed } = await write([failing(), [noise(5)], [bytes, bytes], reusing()]
    .map((source, i) => ({ path: raw(`f${i}`), bytes, source })));
  t.strictSame(placed.map(({ error }) => error?.code), ['EIO', 'SIZE_CHANGED', 'SIZE_CHANGED',
    undefined]);
  t.equal(sh(extract(t, copy), 'cat .scoutfs-archive/*').stdout, `${sha256(bytes)}  f3\n`);
});

function holds(copy: Stored, live: readonly Placed[]): boolean {
  return live.every((member) => {
    const at = storedRange(copy.gaps, member);
    return at !== null &&
      sha256(copy.bytes.subarray(at.offset, at.offset + at.length)) === member.sha256;
  });
}

t.test('repacking twice keeps exactly the live members', async (t) => {
  const members = fc.array(fc.record({ size: fc.nat(1500), lives: fc.nat(2) }), { maxLength: 12 });
  await fc.assert(fc.property(members, async (list) => {
    const inputs = list.map(({ size }, i) => ({ path: raw(`f${i}`), bytes: noise(size, i) }));
    const { copy: first, placed } = await write(inputs);
    let copy = first;
    for (const round of [1, 2]) {
      const isLive = (_: unknown, i: number): boolean => (list[i]?.lives ?? 0) >= round;
      copy = await repacked(copy, placed.filter(isLive));
      const fresh = (await write(inputs.filter(isLive))).copy;
      const dead = placed.filter((member, i) => !isLive(member, i) && member.length > 0);
      if (!holds(copy, placed.filter(isLive)) || !copy.bytes.equals(fresh.bytes) ||
        dead.some((member) => storedRange(copy.gaps, member) !== null)) return false;
    }
    return true;
  }), { seed: 1, numRuns: 60 });
  t.pass();
});

t.test('the number of gaps is limited, and old gaps stay', async (t) => {
  const count = 2 * GAPS_MAX + 40;
  const { copy, placed } = await write(Array.from({ length: count },
    (_, i) => ({ path: raw(`f${i}`), bytes: Buffer.alloc(i < 40 ? 1 : 600, i) })));
  const even = placed.filter((_, i) => i % 2 === 0);
  const once = await repacked(copy, even);
  t.equal(once.gaps.length, GAPS_MAX);
  t.ok(holds(once, [...even, ...placed.slice(0, 40)]), 'the smallest dead runs remain');
  const fewer = even.filter((_, i) => i !== 5 && i !== 100);
  const twice = await repacked(once, fewer);
  t.equal(twice.gaps.length, GAPS_MAX);
  t.ok(holds(twice, fewer));
  t.ok(twice.size < once.size);
  t.equal(spawnSync('tar', ['-t'], { input: twice.bytes }).stdout.toString().split('\n').length - 2,
    fewer.length + 18);
});

t.test('repacking refuses a corrupt source and unknown live ranges', async (t) => {
  const { copy, placed } = await write(['a', 'b']
    .map((n) => ({ path: raw(n), bytes: noise(700) })));
  const live = placed.slice(1);
  const bad = { code: 'BAD_CONTAINER' };
  for (let at = 0; at < copy.size; at += 257) {
    const bytes = Buffer.from(copy.bytes);
    bytes.writeUInt8(bytes.readUInt8(at) ^ 4, at);
    await t.rejects(repacked({ ...copy, bytes }, live), bad);
    await t.rejects(repacked({ ...copy, bytes: copy.bytes.subarray(0, at) }, live), bad);
  }
  await t.rejects(repacked(copy, [{ offset: 1537, length: 10 }]), bad);
  await t.rejects(repacked(await repacked(copy, live), placed), bad);
});
