/** The codec of format 2 against the `age` and `gzip` programs, and with bad input. */
import { execFileSync } from 'node:child_process';
import { createCipheriv } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { crc32, deflateRawSync } from 'node:zlib';
import t from 'tap';
import { BLOCK_HEADER } from '../../host/archiver/catalogue/part.js';
import { decryptRun, parseHeader, payloadKeyOf, unwrapFileKey }
  from '../../host/archiver/codec/age.js';
import { parseIdentities, recipientOf } from '../../host/archiver/policy/age_keys.js';
import { ContainerCodec } from '../../host/archiver/codec/container_codec.js';
import { FRAME_BYTES, TableBuilder, framesOf } from '../../host/archiver/codec/frames.js';
import { SealedCatalogue } from '../../host/archiver/codec/sealed_catalogue.js';
import type { Keyring } from '../../host/archiver/codec/keyring.js';
import { scanContainer } from '../../host/archiver/format/container_repack.js';
import type { Encoding } from '../../host/archiver/state/ledger.js';
import type { TargetSpec } from '../../host/archiver/policy/policy.js';
import { readPolicy } from '../../host/archiver/commands/setup.js';
import { encodeHeaders } from '../../host/archiver/format/tar.js';
import { collect } from '../../host/archiver/targets/target.js';
import { realCodecIo } from '../../host/env/codec_io.js';
import { realEnv } from '../../host/env/env.js';
import { Pipeline } from '../../host/env/pipeline.js';
import { seeded } from '../lib/core.js';
import { KEYS } from './codec_rig.js';
import { MemoryTarget, flipped } from './memory_target.js';

const [A, B, C] = KEYS;
const ENCRYPT = `encrypt: [${A.recipient}, ${B.recipient}], identity: /id`;
const PART = 'n/000000000001.1-0123456789abcdef.gz';
const dir = t.testdir({ a: A.identity, b: B.identity });
const run = (program: string, args: string[], input: Buffer): Buffer =>
  execFileSync(program, args, { input, maxBuffer: 1 << 28, stdio: 'pipe' });
const noAge = !(process.env['PATH'] ?? '').split(':').some((d) => fs.existsSync(join(d, 'age'))) &&
  'no age program';

function specOf(settings: string): TargetSpec {
  const text = `targets: {far: {folder: /f, ${settings}}}`;
  return readPolicy(Buffer.from(text), 'p').policy.targets[0] as TargetSpec;
}

function codecOf(settings: string, identity: string = A.identity, pipeline?: Pipeline):
ContainerCodec {
  return new ContainerCodec(specOf(settings), { random: realEnv.random,
    io: { ...realCodecIo, readSecret: () => Promise.resolve(identity) } }, realEnv.clock, pipeline);
}

const noise = (length: number): Buffer =>
  createCipheriv('aes-128-ctr', Buffer.alloc(16), Buffer.alloc(16)).update(Buffer.alloc(length));
const text = (length: number): Buffer => Buffer.alloc(length, 'the same line again\n');
const MIXED = Buffer.concat([text(700_000), noise(900_001), Buffer.alloc(800_000), noise(70_000)]);

async function store(codec: ContainerCodec, data: Buffer) {
  const target = new MemoryTarget('far');
  let encoding = null as unknown as Encoding;
  await target.put('c/1', (async function* () { ({ encoding } = yield* codec.encode([data])); })());
  return { target, encoding, bytes: await collect(target.get('c/1')) };
}

const decode = (codec: ContainerCodec, bytes: Buffer): Promise<Buffer> =>
  collect(codec.decode((async function* () { yield bytes; })()));

t.test('age and gzip decode our objects, with either identity', { skip: noAge }, async (t) => {
  // The second size makes the frames end exactly with a chunk of age.
  for (const data of [text(1024), noise(65_536 - 33), noise(FRAME_BYTES), MIXED]) {
    const { bytes } = await store(codecOf(`compress: gzip, ${ENCRYPT}`), data);
    for (const key of ['a', 'b']) {
      const plain = run('gzip', ['-d'], run('age', ['-d', '-i', join(dir, key)], bytes));
      t.ok(plain.equals(data), `${data.length} bytes, identity ${key}`);
    }
  }
  const { bytes } = await store(codecOf('compress: gzip'), MIXED);
  t.ok(run('gzip', ['-d'], bytes).equals(MIXED), 'without encryption');
});

t.test('we decrypt what age encrypts', { skip: noAge }, async (t) => {
  for (const size of [0, 1, 65_535, 65_536, 65_537, 131_072, 300_000]) {
    const file = run('age', ['-r', C.recipient, '-r', A.recipient], noise(size));
    const header = parseHeader(file);
    const opened = header && unwrapFileKey(header, parseIdentities(A.identity, 'a'));
    if (header === null || opened === null) throw new Error('no stanza matches');
    const whole = { key: payloadKeyOf(opened.fileKey, header.bytes), first: 0, isAtEnd: true };
    const plain = [...decryptRun(whole, [file.subarray(header.bytes.length)])];
    t.ok(Buffer.concat(plain).equals(noise(size)), `${size} bytes`);
    t.equal(unwrapFileKey(header, parseIdentities(B.identity, 'b')), null, 'another identity');
  }
});

t.test('stored sizes', async (t) => {
  const sizeOf = async (settings: string, data: Buffer): Promise<number> =>
    (await store(codecOf(settings), data)).bytes.length / data.length;
  t.ok(await sizeOf('compress: gzip', text(4 << 20)) < 0.02, 'text shrinks');
  t.ok(await sizeOf(`compress: gzip, ${ENCRYPT}`, noise(4 << 20)) < 1.001, 'noise does not grow');
  t.ok(await sizeOf(ENCRYPT, Buffer.alloc(32 << 20)) < 0.002, 'holes, also without compress');
  const [a, b] = [await store(codecOf(ENCRYPT), text(9000)), await store(codecOf(ENCRYPT), text(9000))];
  t.notOk(a.bytes.includes(b.bytes.subarray(-100, -80)), 'each object has its own key');
});

t.test('incompressible data is not deflated', async (t) => {
  // Its bytes are evenly distributed, but deflate would find the repetitions.
  const data = Buffer.concat([Buffer.alloc(8 * FRAME_BYTES, noise(16_384)), text(FRAME_BYTES)]);
  const { bytes } = await store(codecOf('compress: gzip'), data);
  t.equal(Math.round(bytes.length / FRAME_BYTES), 8);
});

t.test('a range costs one request for its own frames', async (t) => {
  const below = seeded(1);
  for (const settings of ['compress: gzip', ENCRYPT, `compress: gzip, ${ENCRYPT}`]) {
    const codec = codecOf(settings);
    const { target, encoding } = await store(codec, MIXED);
    let [requests, wrong, largest] = [0, 0, 0];
    target.onStep = ({ phase }) => { requests += Number(phase === 'begin'); };
    const offsets = [0, FRAME_BYTES - 1, FRAME_BYTES, MIXED.length - 4096,
      ...Array.from({ length: 30 }, () => below(MIXED.length - 4096))];
    for (const offset of offsets) {
      const range = { offset, length: 4096 };
      const bytes = await collect(codec.read(target, 'c/1', encoding, range));
      wrong += Number(!bytes.equals(MIXED.subarray(offset, offset + 4096)));
      largest = Math.max(largest, codec.storedRange(encoding, range).length);
    }
    t.strictSame({ requests, wrong }, { requests: offsets.length, wrong: 0 }, settings);
    t.ok(largest < 2 * FRAME_BYTES + 140_000, 'at most two frames');
    const unknown = codec.read(target, 'c/1', undefined, { offset: 1_000_000, length: 5 });
    t.strictSame(await collect(unknown), MIXED.subarray(1_000_000, 1_000_005), 'without a ledger');
  }
});

t.test('the frame table of a huge object is small and exact', async (t) => {
  const table = new TableBuilder();
  const lengthOf = (i: number): number => 200_000 + i % 1000;
  for (let i = 0; i < 1_000_001; i++) table.add(lengthOf(i));
  const built = table.finish();
  t.ok(built.frames.length < 16_000, `${built.frames.length} characters`);
  const { stored, start } = framesOf(built, { offset: 1_000_000 * FRAME_BYTES, length: 1 });
  const sum = (from: number, to: number): number =>
    Array.from({ length: to - from }, (_, i) => lengthOf(from + i)).reduce((a, b) => a + b);
  const first = start / FRAME_BYTES;
  t.strictSame(stored, { offset: sum(0, first), length: sum(first, 1_000_001) });
});

t.test('altered and truncated objects are refused', async (t) => {
  const codec = codecOf(`compress: gzip, ${ENCRYPT}`);
  const { bytes, encoding } = await store(codec, MIXED);
  const headerBytes = Buffer.byteLength(encoding.age?.header ?? '', 'base64');
  const cuts = [0, 10, headerBytes, headerBytes + 65_552, headerBytes + 65_560, bytes.length - 1];
  for (const end of cuts) {
    await t.rejects(decode(codec, bytes.subarray(0, end)), { code: 'BAD_ENCODING' }, `${end} bytes`);
  }
  for (const at of [0, 130, headerBytes - 30, headerBytes - 1, 500_000, bytes.length - 1]) {
    await t.rejects(decode(codec, flipped(bytes, at)), { code: 'BAD_ENCODING' }, `bit at ${at}`);
  }
  await t.rejects(decode(codec, Buffer.concat([bytes, bytes])), { code: 'BAD_ENCODING' });
  await t.rejects(decode(codecOf(ENCRYPT, C.identity), bytes), /cannot decrypt some objects/);
});

t.test('a compression bomb is refused', async (t) => {
  const zeros = Buffer.alloc(100 << 20);
  const frame = Buffer.concat([BLOCK_HEADER, Buffer.alloc(4), deflateRawSync(zeros), Buffer.alloc(8)]);
  frame.writeUInt32LE(frame.length, BLOCK_HEADER.length);
  frame.writeUInt32LE(crc32(zeros), frame.length - 8);
  for (const claimed of [zeros.length, FRAME_BYTES]) {
    frame.writeUInt32LE(claimed, frame.length - 4);
    await t.rejects(decode(codecOf('compress: gzip'), frame), /invalid or too large/);
  }
});

t.test('an object without a ledger cannot fill the memory with members', async (t) => {
  const member = encodeHeaders({ path: Buffer.from('f'), size: 0, mode: 0o100600, uid: 0, gid: 0,
    mtime: { sec: 0, nsec: 1 } });
  await t.rejects(scanContainer((async function* () {
    for (let i = 0; i < 110_000; i++) yield member;
  })()), /too many members/);
});

t.test('an upload that does not decode again is not stored', async (t) => {
  for (const faulty of ['encode frames', 'encrypt']) {
    const pipeline = new Pipeline();
    // The output is well-formed, so only the comparison can show the fault.
    pipeline.run = (task, args, job) => new Pipeline().run(task, args, task.name !== faulty ? job
      : { ...job, input: [flipped(Buffer.concat(job.input ?? []), 9)] });
    const codec = codecOf(`compress: gzip, ${ENCRYPT}`, A.identity, pipeline);
    const target = new MemoryTarget('far', true);
    await t.rejects(target.put('c/1', codec.encode([text(5000)])), /does not decode again/, faulty);
    t.equal(target.objects.size, 0);
  }
});

t.test('catalogue objects are sealed', async (t) => {
  const target = new MemoryTarget('far');
  const open = (settings: string, identity: string, archive = 'one') => new SealedCatalogue(target,
    codecOf(settings, identity).keys as Keyring, archive, realEnv.random).io;
  const [writer, reader] = [open(ENCRYPT, A.identity), open(ENCRYPT, B.identity)];
  const data = noise(200_000);
  await writer.put(PART, [data]);
  await writer.put('n/index1.x', [data.subarray(0, 5), data.subarray(5)]);
  t.ok((await collect(reader.get(PART))).equals(data), 'the second identity reads it');
  t.strictSame(await collect(reader.get('n/index1.x', { offset: 199_000, length: 1000 })),
    data.subarray(199_000));
  for await (const { size } of reader.list('n/')) t.equal(size, data.length, 'listed size');
  const stored = await collect(target.get(`${PART}.age`));
  if (noAge === false) t.ok(run('age', ['-d', '-i', join(dir, 'b')], stored).equals(data), 'age');

  await t.rejects(collect(open(ENCRYPT, B.identity, 'two').get(PART)), /seal is invalid/);
  await target.put('n/renamed.age', [stored]);
  await t.rejects(collect(reader.get('n/renamed')), /seal is invalid/);
  await target.put('n/unsealed.age', [(await store(codecOf(ENCRYPT), data)).bytes]);
  await t.rejects(collect(reader.get('n/unsealed')), /no seal/);
  const stranger = `encrypt: [${B.recipient}, ${C.recipient}], identity: /id`;
  await open(stranger, C.identity).put('n/forged', [data]);
  await t.rejects(collect(reader.get('n/forged')), /which the policy does not name/);
  t.ok(await collect(open(`${ENCRYPT}, trust: ${C.recipient}`, B.identity).get('n/forged')));

  const keyless = open(ENCRYPT, '');
  await t.resolves(keyless.checkStored?.(PART) as Promise<void>, 'checked without a key');
  for (const at of [50, 300, 3000, 4090, 100_000]) {
    target.objects.set(`${PART}.age`, { bytes: flipped(stored, at), state: 'warm' });
    await t.rejects(keyless.checkStored?.(PART) as Promise<void>, { code: 'TARGET_MISSING' }, `bit ${at}`);
    await t.rejects(collect(reader.get(PART)), { code: 'TARGET_MISSING' }, 'corrupt, not another key');
  }
});

t.test('identity files as editors save them', async (t) => {
  const saved = `# created: today\n\n# public key: ${A.recipient}\n${A.identity}  \n${B.identity}`;
  const crlf = `\ufeff${saved.replaceAll('\n', '\r\n')}`;
  for (const bytes of [Buffer.from(saved), Buffer.from(crlf), Buffer.from(crlf, 'utf16le')]) {
    fs.writeFileSync(join(dir, 'saved'), bytes, { mode: 0o600 });
    const identities = parseIdentities(await realCodecIo.readSecret(join(dir, 'saved')), 'saved');
    t.strictSame(identities.map(({ recipient }) => recipient), [A.recipient, B.recipient]);
  }
  t.throws(() => parseIdentities(`#\n${A.identity.slice(0, -1)}`, 'f'),
    { message: /^f:2: not a valid identity; expected the line AGE-SECRET-KEY-1\.\.\. as/ });
  t.throws(() => parseIdentities(A.recipient, 'f'), /this is a public key/);
  t.throws(() => parseIdentities('# nothing', 'f'), /has no identity/);
});

t.test('policy keys', async (t) => {
  const one = `encrypt: [${A.recipient}, ${A.recipient}], identity: /id`;
  t.throws(() => specOf(one), /needs 2 different recipients.*'recipients: 1'/);
  t.strictSame(specOf(`${one}, recipients: 1`).encrypt?.recipients, [A.recipient]);
  t.throws(() => specOf(ENCRYPT.replace(', identity: /id', '')), /encrypt needs identity/);
  t.throws(() => specOf('identity: /id'), /identity needs encrypt/);
  t.throws(() => specOf(ENCRYPT.replace('age1', 'age1q')), /mistyped/);
  t.throws(() => specOf('compress: zstd'), /gzip or none/);
  t.throws(() => specOf('sequential: true'), /unknown key/);
  t.throws(() => readPolicy(Buffer.from(`targets: {a: {folder: /a}}\n# ${A.identity}`), 'p'),
    { message: /^p:2: this is a private key(?!.*AGE-SECRET)/ });
  t.notOk('compress' in specOf('compress: none'), 'a plain policy keeps its id');
});

t.test('unsafe and unsupported keys are refused', async (t) => {
  const keys = (length: number): string => `identity: /id, encrypt: [${
    Array.from({ length }, (_, i) => recipientOf(Buffer.alloc(32, i))).join(', ')}]`;
  t.equal(specOf(keys(16)).encrypt?.recipients.length, 16);
  t.throws(() => specOf(keys(17)), /more than 16/);
  await t.rejects(store(codecOf(ENCRYPT.replace(B.recipient, recipientOf(Buffer.alloc(32)))),
    text(1024)), /not a usable key/, 'a point of low order');
  t.throws(() => specOf(ENCRYPT.replace('/id', '/f/id')), /inside target far/);
  t.doesNotThrow(() => specOf(ENCRYPT.replace('/id', '/f.id')));
  t.throws(() => parseIdentities('age-encryption.org/v1\n-> scrypt', 'f'), /passphrase/);
});

t.test('a corrupt age header is not mistaken for another key', async (t) => {
  const codec = codecOf(ENCRYPT);
  const stored = (await store(codec, text(1024))).bytes.toString('latin1');
  for (const [from, to] of [['-> ', '=> '], [/X25519 .*/, '$& x'], [/X25519 ./, 'X25519 !'],
    [/X25519 .*/, `X25519 ${'A'.repeat(43)}`], ['\n', `\n${'x'.repeat(1 << 20)}`]] as const) {
    await t.rejects(decode(codec, Buffer.from(stored.replace(from, to), 'latin1')),
      { code: 'BAD_ENCODING', message: /age header/ });
  }
});

t.test('corrupt frames are refused without encryption', async (t) => {
  const codec = codecOf('compress: gzip');
  const { bytes } = await store(codec, noise(9000));
  for (const bad of [bytes.subarray(0, -1), Buffer.concat([bytes, bytes]),
    ...[0, 19, 21, 100].map((at) => flipped(bytes, at))]) {
    await t.rejects(decode(codec, bad), { code: 'BAD_ENCODING' });
  }
});

t.test('a range fails if the ledger does not fit the object', async (t) => {
  const codec = codecOf(ENCRYPT);
  const { target, encoding } = await store(codec, text(1024));
  const read = (more: object, length = 1024): Promise<Buffer> =>
    collect(codec.read(target, 'c/1', { ...encoding, ...more }, { offset: 0, length }));
  t.strictSame([await read({}), await read({}, 0)], [text(1024), text(0)]);
  await t.rejects(read({}, 1025), { code: 'BAD_ENCODING' });
  for (const more of [{ frames: '' }, { size: encoding.size - 1 }, { age: undefined },
    { age: { ...encoding.age, header: '' } }]) {
    await t.rejects(read(more), { code: 'BAD_ENCODING' });
  }
});

t.test('a sealed catalogue ignores plain objects and detects truncated ones', async (t) => {
  const target = new MemoryTarget('far');
  const sealed =
    new SealedCatalogue(target, codecOf(ENCRYPT).keys as Keyring, 'one', realEnv.random);
  await target.put(PART, [text(5000)]);
  await sealed.io.put('n/table', [text(5000)]);
  const keys = [];
  for await (const { key } of sealed.io.list('n/')) keys.push(key);
  t.strictSame(keys, ['n/table']);
  await t.rejects(collect(sealed.io.get(PART)), { code: 'TARGET_MISSING' });
  const stored = await collect(target.get('n/table.age'));
  await target.put('n/table.age', [stored.subarray(0, -1)]);
  await t.rejects(collect(sealed.io.get('n/table', { offset: 4999, length: 1 })),
    { code: 'TARGET_MISSING' });
  await target.put('n/renamed.age', [stored]);
  await t.rejects(sealed.describe('n/renamed'), { code: 'TARGET_MISSING' });
});
