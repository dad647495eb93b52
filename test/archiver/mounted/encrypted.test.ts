/**
 * An encrypted and compressed Garage bucket as the only target of a real mount: what the bucket
 * discloses, and recovery with the second identity alone, by `rebuild` and by the manual's recipes.
 *
 * The keys come from `age-keygen`. Each search for a secret has a control that must find something.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { constants, gunzipSync } from 'node:zlib';
import t from 'tap';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import { openTarget } from '../../../host/archiver/targets/open.js';
import { collect } from '../../../host/archiver/targets/target.js';
import { realTargetIo } from '../../../host/env/archive_io.js';
import { realEnv } from '../../../host/env/env.js';
import { ArchiveRig } from '../catalogue/rig.js';
import { ODD_NAMES, below, bytesOf, describeTree, makeTree } from '../catalogue/tree.js';
import { skipWithoutGarage, startGarage } from '../../lib/garage.js';
import type { Result } from '../../lib/mounted.js';
import { sh, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';

const skip = skipWithoutFuse() || skipWithoutGarage() || skipWithout('age');
const MIB = 2 ** 20;
const ALL = { scoutfs: true, allTimes: true };
const XATTR = { name: 'user.classification', value: 'board-members-only' };
/** Their names and contents are long enough not to occur in ciphertext by chance. */
const FILES = new Map([
  ['confidential/salaries.csv', Buffer.from('employee 4711 earns 98765 a year\n')],
  ['confidential/minutes.txt', Buffer.from('the merger is postponed again\n'.repeat(100_000))],
  ['confidential/photograph.raw', bytesOf('photograph', 300_001)],
]);
/** The holes between these offsets are large enough to split the file into segments. */
const SEGMENTED = { path: 'confidential/machine.img', offsets: [0, 30 * MIB, 60 * MIB],
  data: (offset: number) => bytesOf(`segment ${offset}`, 8192), size: 64 * MIB + 1 };

interface Key {
  file: string;
  recipient: string;
  identity: string;
}

/** Keeps everything that the commands print. */
class RecordingRig extends ArchiveRig {
  output = '';

  override scoutfs(...args: string[]): Result {
    const result = super.scoutfs(...args);
    this.output += result.out + result.err;
    return result;
  }

  override async withAgent<T>(work: () => Promise<T>): Promise<T> {
    const agent = spawn(process.execPath, [this.program, 'archive', 'run', '-p', this.mnt],
      { env: this.env, stdio: ['ignore', 'ignore', 'pipe'] });
    agent.stderr.on('data', (bytes: Buffer) => { this.output += String(bytes); });
    const closed = once(agent, 'close');
    try {
      return await work();
    } finally {
      agent.kill('SIGTERM');
      await closed;
    }
  }
}

function generateKey(file: string): Key {
  execFileSync('age-keygen', ['-o', file], { stdio: 'ignore' });
  const text = fs.readFileSync(file, 'utf8');
  return { file, recipient: /age1\w+/.exec(text)?.[0] ?? '',
    identity: /AGE-SECRET-KEY-1\w+/.exec(text)?.[0] ?? '' };
}

/** The 32 bytes of a Bech32 identity. */
function scalarOf(identity: string): Buffer {
  const bits = Array.from(identity.slice('AGE-SECRET-KEY-1'.length), (letter) =>
    'QPZRY9X8GF2TVDW0S3JN54KHCE6MUA7L'.indexOf(letter).toString(2).padStart(5, '0')).join('');
  return Buffer.from(BigInt(`0b${bits.slice(0, 256)}`).toString(16).padStart(64, '0'), 'hex');
}

async function writeFiles(mnt: string): Promise<void> {
  await makeTree(mnt, MIB);
  fs.mkdirSync(join(mnt, 'confidential'));
  for (const [path, bytes] of FILES) {
    fs.writeFileSync(join(mnt, path), bytes);
    execFileSync('setfattr', ['-n', XATTR.name, '-v', XATTR.value, join(mnt, path)]);
  }
  const fd = fs.openSync(join(mnt, SEGMENTED.path), 'w');
  for (const at of SEGMENTED.offsets) fs.writeSync(fd, SEGMENTED.data(at), 0, undefined, at);
  fs.ftruncateSync(fd, SEGMENTED.size);
  fs.closeSync(fd);
}

/** The SHA-256 of each file. Names have one character per byte. */
function contentsOf(dir: string, names: readonly string[]): Record<string, string> {
  return Object.fromEntries(names.map((name) => [name, fs.existsSync(below(dir, name))
    ? createHash('sha256').update(fs.readFileSync(below(dir, name))).digest('hex') : 'missing']));
}

/** Copies the stored bytes of all objects into `dir`. @returns their keys */
async function download(rig: ArchiveRig, dir: string): Promise<string[]> {
  const [spec] = parsePolicy(fs.readFileSync(rig.policy), 'policy').targets;
  if (spec === undefined) throw new Error('no target');
  const target = openTarget(spec, { ...realEnv, io: realTargetIo });
  const keys: string[] = [];
  for await (const { key } of target.list('')) keys.push(key);
  for (const key of keys) {
    fs.mkdirSync(dirname(join(dir, key)), { recursive: true });
    fs.writeFileSync(join(dir, key), await collect(target.get(key)));
  }
  target.close();
  return keys;
}

/** The bytes, and the output of gunzip at each gzip signature in them. */
function withGunzipped(bytes: Buffer): Buffer[] {
  const [all, signature] = [[bytes], Buffer.of(0x1f, 0x8b, 8)];
  for (let at = bytes.indexOf(signature); at >= 0; at = bytes.indexOf(signature, at + 1)) {
    try {
      all.push(gunzipSync(bytes.subarray(at), { finishFlush: constants.Z_SYNC_FLUSH }));
    } catch {
      // The signature occurs in ciphertext by chance.
    }
  }
  return all;
}

/** The labels of the secrets that occur as they are, in hex, or in Base64 at any alignment. */
function search(haystacks: readonly Buffer[], secrets: ReadonlyMap<string, Buffer>): string[] {
  const formsOf = (secret: Buffer): (Buffer | string)[] => [secret, secret.toString('hex'),
    ...[0, 1, 2].flatMap((skipped) => (['base64', 'base64url'] as const).map((encoding) =>
      secret.subarray(skipped, secret.length - (secret.length - skipped) % 3).toString(encoding)))];
  return [...secrets].filter(([, secret]) => formsOf(secret)
    .some((form) => haystacks.some((bytes) => bytes.includes(form)))).map(([label]) => label);
}

function userSecrets(): Map<string, Buffer> {
  const names = [...FILES.keys(), SEGMENTED.path].flatMap((path) => path.split('/'));
  return new Map([
    ...[...names, XATTR.name, XATTR.value].map((text) => [text, Buffer.from(text)] as const),
    ...[...FILES].flatMap(([path, bytes]) => [
      [`contents of ${path}`, bytes.subarray(0, 24)] as const,
      [`SHA-256 of ${path}`, createHash('sha256').update(bytes).digest()] as const]),
    ['contents of a segment', SEGMENTED.data(0).subarray(0, 24)],
  ]);
}

function runRecipe(script: string, cwd: string): Result {
  const { status, stdout, stderr } =
    spawnSync('bash', ['--norc', '-c', script], { cwd, encoding: 'utf8' });
  // GNU tar warns about the tree's times before 1970 and in the future.
  const err = stderr.replace(/^tar: .*time stamp.*\n/gm, '');
  return { status: status ?? -1, out: stdout, err };
}

t.test('an encrypted and compressed bucket', { skip }, async (t) => {
  const rig = new RecordingRig('encrypted');
  t.teardown(() => { rig.end(); });
  const [garage] = await Promise.all([startGarage(), rig.wipe()]);
  t.teardown(() => garage.stop());
  const site = join(rig.dir, 'site');
  const bucket = join(site, 'bucket');
  fs.mkdirSync(site);
  const node = generateKey(join(rig.dir, 'archive.age'));
  const recovery = generateKey(join(site, 'recovery.age'));
  const recipients = [node.recipient, recovery.recipient].sort();
  rig.writePolicy({ far: garage.target('far').replace(/\}$/, `, compress: gzip, encrypt: [${
    recipients.join(', ')}], identity: ${JSON.stringify(node.file)}}`) });
  const identities = new Map([node, recovery].flatMap(({ file, identity }) => [
    [file, Buffer.from(identity)], [`${file} in lower case`, Buffer.from(identity.toLowerCase())],
    [`${file} decoded`, scalarOf(identity)]] as const));
  const searchMetadata = (): void => {
    rig.umount();
    const image = execFileSync('tar', ['--sparse', '-cf', '-', '-C', rig.dir, 'meta.img'],
      { maxBuffer: 1024 * MIB });
    t.ok(image.includes(node.recipient), 'the metadata device has the policy');
    t.strictSame(search([image], identities), [], 'but no identity');
  };

  rig.mustArchive('init', rig.policy);
  await writeFiles(rig.mnt);
  rig.mustArchive('run', '--once');
  // Empty files and further hard links are only in the catalogue, so tar does not recover them.
  const paths = [...FILES.keys(), 'large', 'sparse', 'docs/deep/er/file', 'setuid',
    'project/inherited', ...ODD_NAMES.map((name) => `docs/${name}`)];
  const contents = contentsOf(rig.mnt, paths);
  const segmented = contentsOf(rig.mnt, [SEGMENTED.path]);
  const tree = await describeTree(rig.mnt, { ...ALL, data: true });

  await t.test('released files are staged on demand', async (t) => {
    rig.mustArchive('release', ...['confidential', 'large', 'sparse'].map((n) => join(rig.mnt, n)));
    for (const path of [...FILES.keys(), SEGMENTED.path]) {
      t.equal(rig.must('stat', '-s', 'online_blocks', join(rig.mnt, path)).trim(), '0', path);
    }
    t.strictSame(await rig.withAgent(() => describeTree(rig.mnt, { ...ALL, data: true })), tree);
  });

  const keys = await download(rig, bucket);
  const containers = keys.filter((key) => key.startsWith('c/'));
  await t.test('status lists the keys, and verify needs none', async (t) => {
    t.match(rig.mustArchive('status'), { targets: [{ keys:
      { needs: [{ recipients, containers: containers.length, catalogue: true }] } }] });
    t.match(rig.must('archive', 'status', '-p', rig.mnt), `far: ${recipients.join(' or ')} for `);
    fs.rmSync(node.file);
    t.match(rig.mustArchive('verify'), { good: containers.length, unreachable: 0 });
    t.match(String(rig.mustArchive('status')['problems']), node.file, 'the identity is missing');
  });

  await t.test('the bucket discloses no name, xattr, contents or hash', async (t) => {
    const encrypted = keys.filter((key) => key.endsWith('.age'));
    t.strictSame(keys.filter((key) => !encrypted.includes(key)).sort(),
      ['README.txt', 'scoutfs-archive.json']);
    const stored = keys.map((key) => fs.readFileSync(join(bucket, key)));
    const secrets = userSecrets();
    t.strictSame(search([Buffer.from(keys.join('\n')), ...stored.flatMap(withGunzipped)],
      new Map([...secrets, ...identities])), []);
    const decrypted = encrypted.flatMap((key) => withGunzipped(execFileSync('age',
      ['--decrypt', '--identity', recovery.file, join(bucket, key)], { maxBuffer: 64 * MIB })));
    t.strictSame(search(decrypted, secrets), [...secrets.keys()], 'all are found once decrypted');
    t.ok(Buffer.concat(stored).length < 2 * MIB, 'the 3 MB of text and the holes are compressed');
  });

  await t.test("the recovery procedure in the target's README.txt", async (t) => {
    const readme = fs.readFileSync(join(bucket, 'README.txt'), 'utf8');
    const script = (/^ {2}target=.*?^ {2}exit .*?$/ms.exec(readme)?.[0] ?? 'false')
      .replace('/archive/', `${bucket}/`).replace('/root/recovery.kit', recovery.file);
    const { err } = runRecipe(script, rig.dir);
    t.equal(err.replace(/^.*socket.*: cannot create it\n/m, ''), '');
    const recovered = join(rig.dir, 'recovered', 'tree');
    t.strictSame(contentsOf(recovered, [...paths, SEGMENTED.path]), { ...contents, ...segmented });
    t.equal(sh(`getfattr --only-values -n ${XATTR.name} confidential/salaries.csv`, recovered),
      XATTR.value);
  });

  searchMetadata();
  await t.test('a new volume is rebuilt with the recovery identity alone', async (t) => {
    await rig.wipe();
    const { status, err } = rig.archive('rebuild', rig.policy);
    t.match({ status, err }, { status: 1, err: node.file }, `without an identity: ${err.trim()}`);
    t.strictSame(fs.readdirSync(rig.mnt), []);
    t.notOk(fs.existsSync(`${rig.mnt}/.scoutfs-archive`), 'no state was created');
    fs.copyFileSync(recovery.file, node.file);
    t.match(rig.mustArchive('rebuild', rig.policy), { problem_count: 0, lost_and_found: 0 });
    t.strictSame(await rig.withAgent(() => describeTree(rig.mnt, { ...ALL, data: true })), tree);
    t.match(rig.mustArchive('verify'), { good: containers.length, unreachable: 0 });
  });
  searchMetadata();
  t.strictSame(rig.check(), []);

  const output = Buffer.from(rig.output + rig.logText());
  t.ok(output.includes('the agent has stopped') && output.includes(node.recipient),
    'logs and reports were recorded');
  t.strictSame(search([output], identities), [], 'they contain no identity');
});
