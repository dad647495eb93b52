/** Credentials files, `credential_process`, server-side encryption and endpoint names. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { targetPaths } from '../../host/admin/archive/target_paths.js';
import { keyFileWarnings } from '../../host/archiver/commands/key_warnings.js';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import { parseKeys } from '../../host/archiver/targets/s3_keys.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { realClock } from '../../host/env/clock.js';
import { realCodecIo } from '../../host/env/codec_io.js';
import { tempDir } from '../lib/shared.js';
import { outcome, targetOf } from './conformance.js';
import { MOCK_KEY_ID, MOCK_SECRET, MockS3, errorReply } from './mock_s3.js';

const { dir, remove } = tempDir('s3-access');
t.teardown(remove);
const [KEYS, PROGRAM] = [join(dir, 'keys'), join(dir, 'get keys')];
const pair = (id: string): string => `aws_access_key_id = ${id}\naws_secret_access_key = s/${id}\n`;
const keysOf = (id: string) => ({ accessKeyId: id, secretAccessKey: `s/${id}` });
const parse = (text: string, profile?: string) => parseKeys(Buffer.from(text), profile);
const policyOf = (url: string, more = '') =>
  parsePolicy(Buffer.from(`targets: {t: {s3: "${url}", keys: ${KEYS}, ${more}}}`), 'p');

async function setup(t: Test, keys: string, settings: string) {
  fs.writeFileSync(KEYS, keys, { mode: 0o600 });
  const [s3, time] = [await new MockS3().start(), { sec: 0, nsec: 0 }];
  const target = targetOf(`{s3: "http://127.0.0.1:${s3.port}/bucket", keys: ${KEYS}, ${settings}}`,
    { clock: { ...realClock, now: () => time, monotonicMs: () => time.sec * 1000 } });
  t.teardown(() => {
    target.close();
    s3.stop();
  });
  return { s3, target, time, put: () => outcome(target.put('x', [])) };
}

t.test('profiles', async (t) => {
  const text = `[work] # note\n${pair('W')}[default]\n${pair('D')}[profile "a b"]\n${pair('A')}`
    + 's3 =\n  addressing_style = path\n[profile role]\nrole_arn = arn:x\nsource_profile = work\n'
    + '[profile sso]\nsso_session = x\n[profile empty]\n';
  t.strictSame([undefined, 'work', 'a b'].map((name) => parse(text, name)), ['D', 'W', 'A'].map(keysOf));
  t.match(parse(text, 'role'), /^line 13: role_arn is not supported; .*credential_process/);
  t.match(parse(text, 'sso'), /sso_session is not supported/);
  t.match(parse(text, 'empty'), /^no access key id/, 'nothing is inherited from default');
  t.match(parse(text, 'Work'), /no section \[Work\]/);
  t.match(parse(`[a]\n${pair('A')}[b]\n${pair('B')}`), /'profile: NAME'/);
  t.strictSame(parse(`[default]\nregion = x\n[only]\n${pair('O')}`), keysOf('O'));
  t.strictSame(parse('// a\n{"AccessKey":{"AccessKeyId":"J","SecretAccessKey":"s\\/J"}}'), keysOf('J'));
  t.strictSame(parse(String.raw`credential_process = "/a b/c" --x='$y #z' d\ e ""`),
    { command: ['/a b/c', '--x=$y #z', 'd e', ''] });
  t.match(parse('credential_process = "/a b'), /unmatched quote/);
});

t.test('keys beside role_arn work, and it is named', async (t) => {
  const { s3, put } = await setup(t, `[default]\nrole_arn = x\n${pair(MOCK_KEY_ID)}`, '');
  t.equal(await put(), 'ok');
  t.match(await keyFileWarnings(policyOf('http://127.0.0.1/b'), realTargetIo, realCodecIo),
    [/line 2: role_arn is not supported/]);
  s3.fault = () => errorReply(403, 'AccessDenied');
  t.match(await put(), /role_arn is not supported.*set sse/);
});

t.test('credential_process', async (t) => {
  const config = `[default]\n${pair('D')}[profile p]\ncredential_process = "${PROGRAM}" hidden`;
  const { s3, time, put } = await setup(t, config, 'profile: p');
  const program = (script: string): void => {
    fs.writeFileSync(PROGRAM, `#!/bin/sh\necho >>"$0.runs"\n${script}\n`, { mode: 0o700 });
  };
  const issue = (token: string, hour: number): string => `echo '${JSON.stringify({
    Version: 1, AccessKeyId: MOCK_KEY_ID, SecretAccessKey: MOCK_SECRET, SessionToken: token,
    Expiration: `1970-01-01T0${hour}:00:00+00:00` })}'`;
  const at = async (minute: number) => {
    time.sec = minute * 60;
    return [(await Promise.all([put(), put()])).join(), fs.statSync(`${PROGRAM}.runs`).size,
      s3.requests.at(-1)?.headers['x-amz-security-token']];
  };
  t.match(await put(), /^refused: .*credential_process failed \(ENOENT\)/);
  program(issue('first', 1));
  t.strictSame([await at(0), await at(45)], [['ok,ok', 1, 'first'], ['ok,ok', 1, 'first']]);
  program('exit 1');
  t.strictSame(await at(52), ['ok,ok', 2, 'first'], 'valid keys outlast a failure');
  program(issue('second', 2));
  t.strictSame(await at(58), ['ok,ok', 3, 'second']);
  program(issue('third', 2));
  s3.failNext('PutObject', 1, () => errorReply(400, 'ExpiredToken'));
  await put();
  t.strictSame(await at(58), ['ok,ok', 4, 'third'], 'a refused token is replaced');
  time.sec = 3 * 3600;
  for (const [script, message] of [[issue('hidden', 2), /have expired/], ['echo hidden', /JSON/],
    ['echo hidden >&2; exit 3', /status 3/], ['yes hidden', /TOO_LARGE/]] as const) {
    program(script);
    const result = await put();
    t.ok(message.test(result) && !result.includes('hidden'), result);
  }
  program('sleep 600');
  t.match(await (await setup(t, config, 'profile: p, timeout: 50ms')).put(), /^down: .*timeout/);
});

t.test('the only access keys of a file still apply beside a credential_process', async (t) => {
  for (const first of ['default', 'a']) {
    const text = `[${first}]\ncredential_process = /a\n[b]\ncredential_process = /b\n[c]\n${pair('C')}`;
    t.match(parse(text), { ...keysOf('C'), warning: /credential_process .*profile/ });
    t.strictSame(parse(text, first), { command: ['/a'] });
  }
});

t.test('a credential_process that other users can replace does not run', async (t) => {
  const [bin, link] = [join(dir, 'bin'), join(dir, 'link')];
  const program = join(bin, 'program');
  fs.mkdirSync(bin, 0o755);
  fs.writeFileSync(program, '#!/bin/sh\nexit 3\n', { mode: 0o755 });
  fs.symlinkSync(program, link);
  const { put } = await setup(t, `credential_process = ${link}`, '');
  for (const path of [program, bin, dir]) {
    fs.chmodSync(path, 0o757);
    t.match(await put(), `other users can write to ${path};`);
    fs.chmodSync(path, 0o755);
  }
  t.match(await put(), /status 3/);
  t.strictSame((await targetPaths(policyOf('http://127.0.0.1/b'))).map(({ path }) => path),
    [KEYS, link], 'it must not be on the volume');
});

t.test('only the requests that create an object have the encryption headers', async (t) => {
  const arn = 'arn:aws:kms:eu-west-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab';
  const { s3, target, put } = await setup(t, pair(MOCK_KEY_ID), `sse: SSE-KMS, sse_key: "${arn}"`);
  await put();
  await target.putAsLarge?.('y', Buffer.from('y'));
  await target.stat('y');
  await target.verifiesChecksums?.();
  t.strictSame(s3.requests.flatMap(({ op, headers }) => Object.entries(headers)
    .flatMap(([name, value]) => (name.includes('encryption') ? `${op} ${String(value)}` : []))),
  ['PutObject', 'CreateMultipartUpload', 'CreateMultipartUpload']
    .flatMap((op) => [`${op} aws:kms`, `${op} ${arn}`]));
});

t.test('region and addressing follow from the host name', async (t) => {
  for (const [host, region, addressing] of [
    ['bucket.vpce-1a2b-5e6f.s3.eu-west-1.vpce.amazonaws.com', 'eu-west-1', 'path'],
    ['bucket.vpce-1a2b-5e6f-us-east-2a.s3.us-east-2.vpce.amazonaws.com', 'us-east-2', 'path'],
    ['mine.bucket.vpce-1a2b-5e6f.s3.eu-west-1.vpce.amazonaws.com', 'eu-west-1', 'virtual'],
    ['s3.eusc-de-east-1.amazonaws.eu', 'eusc-de-east-1', 'path'],
    ['mine.s3.eusc-de-east-1.amazonaws.eu', 'eusc-de-east-1', 'virtual'],
    ['mine.s3-fips.dualstack.us-gov-west-1.amazonaws.com', 'us-gov-west-1', 'virtual'],
    ['s3.cn-north-1.amazonaws.com.cn', 'cn-north-1', 'path'],
  ] as const) t.has(policyOf(`https://${host}/x`).targets[0], { region, addressing }, host);
});

t.test('invalid settings are refused', async (t) => {
  for (const [settings, message] of [['sse: yes', /AES256, aws:kms/], ['sse_key: k', /needs 'sse/],
    ['lock: 30', /from 1s to 10y/], ['lock: 30y', /from 1s to 10y/],
    ['lock_mode: governance', /needs lock/],
    ['lock: 9d, lock_ignore: [2026-01-01, 2026-01-02]', /with a zone/],
    ['lock: 9d, lock_ignore: 2026-01-01T00:00Z', /\[FROM, TO\]/]] as const) {
    t.throws(() => policyOf('http://127.0.0.1/b', settings), message);
  }
});
