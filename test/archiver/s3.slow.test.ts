/**
 * The S3 target against a mock server: cold classes, faults, addressing, TLS and the keys file.
 */
import { once } from 'node:events';
import * as fs from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import { writeMarker } from '../../host/archiver/targets/marker.js';
import { parseKeys, readKeys } from '../../host/archiver/targets/s3_keys.js';
import { partBytesFor } from '../../host/archiver/targets/s3_upload.js';
import type { Target } from '../../host/archiver/targets/target.js';
import { collect } from '../../host/archiver/targets/target.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { realClock } from '../../host/env/clock.js';
import { MIB, chunked, conformance, listed, outcome, toArray, viaLoopback } from './conformance.js';
import type { Fault } from './mock_s3.js';
import { MOCK_KEY_ID, MOCK_SECRET, errorReply } from './mock_s3.js';
import { KEYS, KEYS_TEXT, LARGE, SMALL, dir, noOpenssl, open, setup, tlsServer } from './s3_rig.js';

t.test('conformance', async (t) => {
  const { s3, target } = await setup(t);
  s3.objects.set('p/not a key\x01&', { bytes: SMALL, storageClass: 'STANDARD', restore: 'none' });
  await conformance(t, target);
  t.equal(s3.uploads.size, 0);
});

t.test('connections are kept alive, also after errors', async (t) => {
  const { s3, target } = await setup(t);
  for (let i = 0; i < 5; i++) {
    await target.put('x', [SMALL]);
    await collect(target.get('x', { offset: 5, length: 100_000 }));
    await outcome(collect(target.get('absent')));
    await target.stat('x');
  }
  t.ok(s3.connections <= 4, `${s3.connections} connections for 20 requests`);
});

t.test('cold classes', async (t) => {
  const { s3, target } = await setup(t, ', class: deep_archive');
  t.equal(target.cold, true);
  await target.put('n/1', [SMALL], { warm: true });
  t.ok((await collect(target.get('n/1'))).equals(SMALL));
  await target.thaw('n/1');
  t.equal(s3.count('RestoreObject'), 0);
  await target.put('c/small', [SMALL]);
  await target.put('c/large', chunked(LARGE, MIB));
  s3.objects.set('p/c/tiered',
    { bytes: SMALL, storageClass: 'INTELLIGENT_TIERING', restore: 'none' });
  for (const key of ['c/small', 'c/large', 'c/tiered']) {
    const bytes = key === 'c/large' ? LARGE : SMALL;
    t.strictSame(await target.stat(key), { size: bytes.length, state: 'cold' });
    t.match(await outcome(collect(target.get(key))), /^cold/);
    await Promise.all([target.thaw(key), target.thaw(key)]);
    t.equal((await target.stat(key)).state, 'thawing');
    t.match(await outcome(collect(target.get(key))), /^cold/);
    Object.assign(s3.objects.get(`p/${key}`) ?? {}, { restore: 'done' });
    t.equal((await target.stat(key)).state, 'warm');
    t.ok((await collect(target.get(key))).equals(bytes));
  }
  t.equal((await setup(t, ', class: GLACIER_IR')).target.cold, false);
});

t.test('transient faults of every step of an upload are retried', async (t) => {
  const { s3, target } = await setup(t);
  const faults: Record<string, Fault> = {
    'status 503': () => errorReply(503, 'SlowDown'),
    'an error inside a 200': () => errorReply(200, 'InternalError'),
    'a lost reply': (_, serve) => { serve(); return 'reset'; },
    'corruption in transit': (request, serve) => {
      request.body = Buffer.concat([request.body, Buffer.from(' ')]);
      return serve();
    },
  };
  for (const op of ['PutObject', 'CreateMultipartUpload', 'UploadPart',
    'CompleteMultipartUpload']) {
    for (const [name, fault] of Object.entries(faults)) {
      const bytes = op === 'PutObject' ? SMALL : LARGE;
      const before = s3.count(op);
      s3.objects.clear();
      s3.failNext(op, 1, fault);
      await target.put('x', chunked(bytes, MIB));
      t.ok(s3.objects.get('p/x')?.bytes.equals(bytes), `${op}: ${name}`);
      t.equal(s3.count(op) - before, op === 'UploadPart' ? 3 : 2);
    }
  }
});

t.test('an upload that cannot finish fails and is aborted', async (t) => {
  const { s3, target } = await setup(t);
  const cases: [string, Fault, RegExp][] = [
    ['CompleteMultipartUpload', () => errorReply(200, 'InternalError'), /^down: .*InternalError/],
    ['CompleteMultipartUpload', () => ({ status: 200, body: '  ' }), /^down/],
    ['CompleteMultipartUpload', () => errorReply(404, 'NoSuchUpload'), /^down/],
    ['UploadPart', () => errorReply(507, 'XMinioStorageFull'), /^full/],
    ['UploadPart', () => errorReply(403, 'QuotaExceeded'), /^full/],
  ];
  for (const [op, fault, expected] of cases) {
    s3.failNext(op, Infinity, fault);
    t.match(await outcome(target.put('x', chunked(LARGE, MIB))), expected);
    t.strictSame([s3.objects.has('p/x'), s3.uploads.size], [false, 0]);
  }
});

t.test('backoff grows, honours Retry-After and ends', async (t) => {
  const sleeps: number[] = [];
  const clock = { ...realClock, sleep: async (ms: number) => { sleeps.push(ms); } };
  const { s3, target } = await setup(t, '', { clock });
  s3.fault = () => ({ status: 502, body: '<html>Bad Gateway' });
  t.match(await outcome(target.stat('x')), /^down: .*HTTP 502/);
  t.strictSame(sleeps.map((ms, i) => ms >= 100 << i && ms < 200 << i), [true, true, true, true]);
  s3.failNext('DeleteObject', 1, () => ({ status: 429, headers: { 'retry-after': '7' } }));
  await target.delete('x');
  t.equal(sleeps.at(-1), 7000);
});

t.test('memory is bounded while the server is slow', async (t) => {
  const { s3, target } = await setup(t, ', parallel: 2');
  let produced = 0;
  const source = function* (): Generator<Buffer> {
    for (; produced < 200; produced++) yield LARGE.subarray(0, MIB);
  };
  s3.failNext('UploadPart', Infinity, () => 'stall');
  const result = outcome(target.put('x', source()));
  while (s3.count('UploadPart') < 6) await sleep(10);
  await sleep(100);
  t.strictSame([s3.count('UploadPart'), produced], [6, 56]);
  target.close();
  t.match(await result, /^down/);
  t.equal(partBytesFor(2 ** 30), 8 * MIB);
  t.ok(partBytesFor(2 ** 40) * 10_000 > 1.2 * 2 ** 40);
});

t.test('downloads', async (t) => {
  const { s3, target } = await setup(t);
  await target.put('x', [SMALL]);
  const range = { offset: 70_000, length: 200_000 };
  const faults: Record<string, Fault> = {
    'resets': (_, serve) => {
      const reply = serve();
      return (reply.body?.length ?? 0) > 30_000
        ? { ...reply, cut: { bytes: 30_000, then: 'reset' } } : reply;
    },
    'status 200 for a range': (_, serve) => ({ ...serve(), status: 200, headers: {} }),
    'Range ignored': () => ({ status: 200, body: SMALL }),
  };
  for (const [name, fault] of Object.entries(faults)) {
    s3.failNext('GetObject', Infinity, fault);
    t.ok((await collect(target.get('x'))).equals(SMALL), name);
    t.ok((await collect(target.get('x', range))).equals(SMALL.subarray(70_000, 270_000)), name);
  }
  const failures: [Fault, RegExp][] = [
    [() => ({ status: 404, body: '<html>not found</html>' }), /^down/],
    [() => errorReply(404, 'NoSuchBucket'), /^refused/],
    [() => ({ status: 206, body: '' }), /^down: .*the reply ends before/],
    [() => ({ status: 206, headers: { 'content-range': 'bytes 80000-80000/300000' }, body: 'x' }),
      /^down: .*Content-Range/],
    [() => ({ ...errorReply(301, 'PermanentRedirect'),
      headers: { 'x-amz-bucket-region': 'eu-2' } }), /^refused: .*set region: eu-2/],
  ];
  for (const [fault, expected] of failures) {
    s3.failNext('GetObject', Infinity, fault);
    t.match(await outcome(collect(target.get('x', range))), expected);
  }
});

t.test('a silent server times out', async (t) => {
  const { s3, target } = await setup(t, ', timeout: 100ms');
  s3.fault = () => 'stall';
  t.match(await outcome(target.put('x', [SMALL])), /^down: .*no progress for 0.1 s/);
  s3.fault = () => ({ status: 200, body: SMALL, cut: { bytes: 10, then: 'stall' } });
  t.match(await outcome(collect(target.get('x'))), /^down: .*no progress for 0.1 s/);
});

t.test('listings are complete or fail', async (t) => {
  const { s3, target } = await setup(t);
  for (const id of ['1', '2', '3', '4', '5']) {
    s3.uploads.set(id, { key: id < '4' ? 'p/c/a' : 'p/c/b', storageClass: '', parts: new Map() });
  }
  t.strictSame((await toArray(target.unfinished('c/'))).map(({ key, id }) => key + id),
    ['c/a1', 'c/a2', 'c/a3', 'c/b4', 'c/b5']);
  const truncated = '<ListBucketResult><IsTruncated>true</IsTruncated>';
  for (const body of ['', '<html/>', truncated, `${truncated}</ListBucketResult>`,
    `${truncated}<NextContinuationToken>same</NextContinuationToken></ListBucketResult>`]) {
    s3.fault = () => ({ status: 200, body });
    t.match(await outcome(listed(target, '')), /^down/, body);
  }
});

t.test('https with virtual-host addressing', { skip: noOpenssl }, async (t) => {
  const host = 'bucket.s3.test.localhost';
  const { s3, cert } = await tlsServer(t, host);
  const connect = (name: string, ca?: string): Target =>
    open(t, `{s3: "https://${name}:${s3.port}/p", keys: ${KEYS}}`,
      { io: { ...realTargetIo, httpClient: () => viaLoopback(ca) } });
  t.match(await outcome(connect(host).stat('x')), /^refused: .*TLS failed/, 'unknown CA');
  t.match(await outcome(connect('bucket.s3.other.localhost', cert).stat('x')), /^refused: .*TLS/);
  t.equal(s3.requests.length, 0);
  const target = connect(host, cert);
  await target.put('x', chunked(LARGE, MIB));
  t.ok((await collect(target.get('x'))).equals(LARGE));
  t.strictSame(await listed(target, ''), [`x ${LARGE.length}`]);
  t.strictSame([...s3.objects.keys()], ['p/x']);
});

t.test('keys come only from a private file, and never appear in errors', async (t) => {
  const { s3, url } = await setup(t);
  process.env['AWS_ACCESS_KEY_ID'] = MOCK_KEY_ID;
  process.env['AWS_SECRET_ACCESS_KEY'] = MOCK_SECRET;
  const path = join(dir, 'other.keys');
  const target = open(t, `{s3: "${url}", keys: ${path}}`);
  const attempt = (): Promise<string> => outcome(target.put('x', [SMALL]));
  t.match(await attempt(), /^refused: .*other\.keys: no such file/);
  fs.writeFileSync(path, KEYS_TEXT);
  fs.chmodSync(path, 0o640);
  t.match(await attempt(), /^refused: .*mode 0640 .*chmod 600/);
  fs.chmodSync(path, 0o600);
  fs.writeFileSync(path, `${MOCK_KEY_ID} ${MOCK_SECRET}`);
  t.match(await attempt(),
    /^refused: target t: keys file \S+: no access key id; expected[^:]*$/);
  t.match(await outcome(open(t, `{s3: "${url}", keys: ${dir}}`).stat('x')), /not a regular file/);
  t.equal(s3.requests.length, 0);
  fs.writeFileSync(path, KEYS_TEXT.replace(MOCK_KEY_ID, 'REVOKED'));
  t.match(await attempt(), /^refused: .*No such key: \[redacted\]; check the keys/);
  fs.writeFileSync(path, `${KEYS_TEXT}aws_session_token = token==\n`);
  t.equal(await attempt(), 'ok', 'new keys are read without a restart');
  t.equal(s3.requests.at(-1)?.headers['x-amz-security-token'], 'token==');
  s3.fault = () => errorReply(400, 'Echo', `${MOCK_SECRET}\n\x9b token== ${MOCK_KEY_ID}`);
  t.match(await attempt(), /Echo: \[redacted\] +\[redacted\] \[redacted\]$/);
});

t.test('forms of the keys file', async (t) => {
  const [id, secret] = [MOCK_KEY_ID, MOCK_SECRET];
  for (const text of [KEYS_TEXT, `# far\n[default]\n${KEYS_TEXT}region = eu-1`, `${id}:${secret}\n`,
    `export AWS_ACCESS_KEY_ID="${id}" # id\nexport AWS_SECRET_ACCESS_KEY='${secret}'`,
    `access_key = ${id}\nsecret_key = ${secret}`,
    `Key name: a\nKey ID: ${id}\nSecret key: ${secret}`,
    `Access key ID,Secret access key\n${id},${secret}\n`,
    `sep=;\n;Access key ID;Secret access key\n;${id};${secret}`, `;access_key=old\n${KEYS_TEXT}`,
    JSON.stringify({ AccessKeyId: id, SecretAccessKey: secret }, null, 2)]) {
    const windows = text.replaceAll('\n', '\r\n');
    for (const bytes of [Buffer.from(text), Buffer.from(`\ufeff${windows}`),
      Buffer.from(`\ufeff${windows}`, 'utf16le')]) {
      t.strictSame(parseKeys(bytes), { accessKeyId: id, secretAccessKey: secret });
    }
  }
  t.match(parseKeys(Buffer.from(`${KEYS_TEXT}[b]\naws_access_key_id = B`)), /^line 4: a second/);
  t.match(parseKeys(Buffer.from(`access_key = ${id}`)), /^no secret key/);
  t.match(parseKeys(Buffer.from(`access_key = ${id}\nsecret_key = “x”`)), /^line 2: /);
});

t.test('claiming a target tests a multipart upload', async (t) => {
  const claim = async (fault: Fault): Promise<string> => {
    const { s3, target } = await setup(t);
    s3.fault = fault;
    return writeMarker(target, 'id', 'readme').then(String, (e: unknown) => `refused ${String(e)}`);
  };
  const start = (change: (body: string) => string): Fault => ({ op }, serve) => {
    const reply = serve();
    return op === 'CreateMultipartUpload' ? { ...reply, body: change(String(reply.body)) } : reply;
  };
  t.equal(await claim(start((body) => body.replaceAll('UploadResult', 'Upload'))), 'null',
    'the root element can have any name');
  t.match(await claim(start(() => '<Other></Other>')), /^target \w+: the server ignores multipart/);
  t.match(await claim(({ op }, serve) =>
    (op === 'UploadPart' ? errorReply(403, 'AccessDenied') : serve())), /^refused .*AccessDenied/);
});

t.test('a refused read requests a restore, whatever HEAD states', async (t) => {
  for (const header of ['ongoing-request="false"', 'ongoing-request="false", expiry-date="x"']) {
    const { s3, target } = await setup(t, ', class: GLACIER');
    await target.put('c/a', [SMALL]);
    s3.fault = ({ op }, serve) => {
      const reply = serve();
      return op !== 'HeadObject' ? reply
        : { ...reply, headers: { ...reply.headers, 'x-amz-restore': header } };
    };
    t.match(await outcome(collect(target.get('c/a'))), /^cold/);
    t.equal((await target.stat('c/a')).state, 'cold');
    await target.thaw('c/a');
    t.equal(s3.requests.filter(({ op }) => op === 'RestoreObject').length, 1);
    t.equal((await target.stat('c/a')).state, 'warm', 'the next read is tried');
  }
});

t.test('incomplete replies and permanent errors are not taken for success', async (t) => {
  const { s3, target } = await setup(t, ', class: GLACIER');
  const fail = (op: string, fault: Fault): void => {
    s3.fault = (request, serve) => (request.op === op ? fault(request, serve) : serve());
  };
  await target.put('x', [SMALL]);
  for (const [status, code, hint] of [[501, 'NotImplemented', /^refused/],
    [307, 'TemporaryRedirect', /correct the URL/],
    [403, 'RequestTimeTooSkewed', /clock/]] as const) {
    fail('RestoreObject', () => errorReply(status, code));
    t.match(await outcome(target.thaw('x')), hint);
  }
  fail('UploadPart', () => ({ status: 200 }));
  t.match(await outcome(target.put('y', [LARGE])), /^down: .*no ETag/);
  await target.abort({ key: 'x', id: '' });
  t.notOk(s3.requests.some(({ query }) => query.get('uploadId') === ''), 'an empty upload id');
  t.strictSame(await listed(target, ''), [`x ${SMALL.length}`]);
});

t.test('an object of unknown size is not reported as truncated', async (t) => {
  const server = createServer((_, response) => response.end()).listen(0, '127.0.0.1');
  t.teardown(() => server.close());
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  const target = open(t, `{s3: "http://127.0.0.1:${port}/bucket", keys: ${KEYS}}`);
  t.match(await outcome(target.stat('x')), /^down: .*Content-Length/);
});

t.test('a keys file of another user, or an empty or huge one, is refused', async (t) => {
  const path = join(dir, 'other.keys');
  fs.writeFileSync(path, KEYS_TEXT, { mode: 0o600 });
  if (fs.statSync(path).uid === 0) fs.chownSync(path, 1234, 0);
  const { uid } = fs.statSync(path);
  const readAs = (user: number): Promise<string> =>
    outcome(readKeys('t', path, { ...realTargetIo, uid: () => user }));
  t.match([await readAs(uid), await readAs(uid + 1)], [/^ok$/, /^refused: .*owned by uid/]);
  fs.truncateSync(path, MIB);
  t.match(await readAs(uid), /^refused: .*too large/);
  fs.truncateSync(path, 0);
  t.match(await readAs(uid), /^refused: .*no access key/);
});
