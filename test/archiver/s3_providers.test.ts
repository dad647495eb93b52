/** Servers that ignore lock headers, refuse a class or a tier, or are slow to connect to. */
import { spawnSync } from 'node:child_process';
import dns from 'node:dns';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:net';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { createServer as createTlsServer } from 'node:tls';
import t from 'tap';
import { ListedNotFoundError } from '../../host/archiver/targets/s3_errors.js';
import { collect, isRefusal } from '../../host/archiver/targets/target.js';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { realClock } from '../../host/env/clock.js';
import { httpClient } from '../../host/env/http_client.js';
import { outcome, targetOf, toArray } from './conformance.js';
import { LockedBucket } from './locked_bucket.js';
import type { MockReply } from './mock_s3.js';
import { errorReply } from './mock_s3.js';
import { KEYS, LARGE, dir, noOpenssl, open, setup } from './s3_rig.js';

const BODY = Buffer.from('data');
const DENIED = errorReply(403, 'AccessDenied');

class ForgetfulBucket extends LockedBucket {
  override add(key: string, bytes: Buffer | null) {
    return super.add(key, bytes);
  }
}

const lockedTarget = ({ io }: LockedBucket, settings = 'lock: 10d') =>
  targetOf(`{s3: "http://127.0.0.1/bucket", keys: /keys, ${settings}}`, { io });
const lockDays = ({ versions }: LockedBucket): number[] =>
  versions.map(({ untilMs }) => Math.max(0, Math.round((untilMs - Date.now()) / DAY_MS)));

t.test('objects are locked although the server ignores the headers', async (t) => {
  for (const mayRead of [true, false]) {
    const bucket = new ForgetfulBucket(realClock);
    bucket.fault = (r) => (!mayRead && /^GET .*(retention|object-lock)/.test(r) ? DENIED : null);
    const target = lockedTarget(bucket);
    await target.put('c/large', [LARGE]);
    await target.putAsLarge?.('README.txt', BODY);
    for (const key of ['c/small', 'n/01', 'd/1', 'n/index1']) await target.put(key, [BODY]);
    t.strictSame(lockDays(bucket), [20, 20, 20, 20, 20, 0]);
  }
});

t.test('an upload without a confirmed lock fails', async (t) => {
  for (const [reply, message] of [[{ status: 200 }, /^refused: .*does not store it/],
    [DENIED, /^refused: .*s3:PutObjectRetention/], [errorReply(500, 'InternalError'), /^down/],
  ] as const) {
    const bucket = new ForgetfulBucket(realClock);
    bucket.fault = (r) => (/^PUT .*retention/.test(r) ? reply : null);
    t.match(await outcome(lockedTarget(bucket).put('c/1', [BODY])), message);
    t.match(await outcome(lockedTarget(bucket).put('n/01', [BODY])), message);
    t.strictSame(bucket.keys('n/'), [], 'no listing shows the unlocked part');
  }
});

t.test('the part of an interrupted writer is locked by a retry', async (t) => {
  const bucket = new LockedBucket(realClock);
  const target = lockedTarget(bucket);
  bucket.add('n/01', BODY);
  await target.put('n/01', [BODY]);
  t.strictSame(lockDays(bucket), [20, 20]);
});

t.test('the lock of a dump is capped, but outlasts the next dump', async (t) => {
  for (const bucket of [new LockedBucket(realClock), new ForgetfulBucket(realClock)]) {
    for (const key of ['c/1', 'd/1']) await lockedTarget(bucket, 'lock: 1y').put(key, [BODY]);
    await lockedTarget(bucket, 'lock: 1y, dumps: {every: 90d}').put('d/2', [BODY]);
    t.strictSame(lockDays(bucket), [730, 60, 180]);
  }
});

t.test('warm objects are STANDARD, unless that class is refused', async (t) => {
  for (const refusal of [errorReply(400, 'InvalidStorageClass'), DENIED]) {
    const { s3, target } = await setup(t);
    const classes = (): unknown[] => s3.requests.splice(0).filter(({ op }) => /^(Put|Create)/.test(op))
      .map(({ headers }) => headers['x-amz-storage-class']);
    await target.put('c/1', [BODY]);
    await target.put('d/1', [BODY], { warm: true });
    await target.putAsLarge?.('d/2', BODY);
    t.strictSame(classes(), [undefined, 'STANDARD', 'STANDARD']);

    s3.fault = ({ headers }, serve) => ('x-amz-storage-class' in headers ? refusal : serve());
    for (const key of ['d/3', 'd/4']) await target.put(key, [BODY], { warm: true });
    t.strictSame(classes(), ['STANDARD', undefined, undefined]);
    t.strictSame(s3.objects.get('p/d/3')?.bytes, BODY);
  }
});

t.test('a refused expedited thaw falls back at once, and a throttled one does not', async (t) => {
  for (const [status, code, next] of [[503, 'GlacierExpeditedRetrievalNotAvailable', 'Standard'],
    [400, 'InvalidArgument', 'Standard'], [503, 'SlowDown', 'Expedited']] as const) {
    const { s3, target } = await setup(t, ', class: GLACIER, thaw: expedited');
    await target.put('c/1', [BODY]);
    const tiers: unknown[] = [];
    s3.failNext('RestoreObject', Infinity, ({ body }, serve) => {
      tiers.push(/<Tier>(\w+)/.exec(String(body))?.[1]);
      return tiers.length === 1 ? errorReply(status, code) : serve();
    });

    await target.thaw('c/1');
    t.strictSame(tiers, ['Expedited', next]);
    t.equal((await target.stat('c/1')).state, 'thawing');
  }
});

t.test('an address that takes 600 ms to connect is not abandoned', async (t) => {
  const addresses = ['127.0.0.1', '127.0.0.2'];
  const served: string[] = [];
  let port = 0;
  for (const address of addresses) {
    const server = createServer((socket) => socket.on('error', () => undefined).once('data', () => {
      served.push(address);
      socket.end('HTTP/1.1 407 No\r\nContent-Length: 0\r\n\r\n');
    }));
    t.teardown(() => { server.close(); });
    await once(server.listen(port, address), 'listening');
    ({ port } = server.address() as AddressInfo);
  }

  // After a blocked event loop, Node runs its timers before it sees the connection.
  t.capture(dns, 'lookup', (_host: string, _options: unknown, done: (e: null, all: object[]) => void) => {
    setImmediate(() => {
      done(null, addresses.map((address) => ({ address, family: 4 })));
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 600);
    });
  });

  const url = `http://localhost:${port}`;
  for (const route of [{ origin: url }, { origin: `https://localhost:${port}`, proxy: url }]) {
    const client = httpClient();
    await outcome(client.request(
      { ...route, method: 'GET', path: '/', headers: {}, body: [], timeoutMs: 60_000 }));
    client.close();
    t.strictSame(served.splice(0), ['127.0.0.1']);
  }
});

t.test('lifecycle rules that only one source shows', async (t) => {
  const header = 'expiry-date="Sat, 31 Jan 2099 00:00:00 GMT", rule-id="old%20backups"';
  const rules = (actions: string): MockReply => ({ status: 200, body: '<LifecycleConfiguration>'
    + `<Rule><ID>old backups</ID><Status>Enabled</Status>${actions}</Rule></LifecycleConfiguration>` });
  const check = async (configuration: MockReply, announced: RegExp): Promise<string> => {
    const { s3, target } = await setup(t);
    for (const key of ['c/1', 'c/2', 'n/1']) await target.put(key, [Buffer.from('x')]);
    s3.fault = ({ query, key }, serve) => {
      if (query.has('lifecycle')) return configuration;
      const reply = serve();
      const headers = { ...reply.headers, 'x-amz-expiration': header };
      return announced.test(key) ? { ...reply, headers } : reply;
    };
    return outcome(target.checkExpiry?.('c/2') ?? Promise.resolve());
  };
  const [denied, nothing] = [errorReply(403, 'AccessDenied'), /^none/];
  const transition = '<Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>';
  const harmless = rules(`<Filter><Prefix>p/c/</Prefix></Filter>${transition}`
    + '<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation>'
    + '</AbortIncompleteMultipartUpload><NoncurrentVersionExpiration>'
    + '<NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>');

  t.equal(await check(denied, nothing), 'ok');
  for (const keys of [/c\/1/, /c\/2/, /n\/1/]) {
    t.match(await check(denied, keys), /"old backups" .* 2099-01-31/, `the header of ${keys}`);
  }
  t.equal(await check(harmless, /c\//), 'ok', 'Ceph announces a rule for noncurrent versions');
  t.match(await check(rules(`${transition}<Expiration><Days>365</Days></Expiration>`), nothing),
    /"old backups"/, 'MinIO announces no expiration before a transition');
});

t.test('an unreadable first container does not stop the check of the others', async (t) => {
  const { s3, target } = await setup(t);
  for (const key of ['c/1', 'c/2']) await target.put(key, [Buffer.from('x')]);
  s3.fault = ({ key }, serve) => (key.endsWith('c/1') ? errorReply(403, 'AccessDenied') : serve());
  t.equal(await outcome(target.checkExpiry?.('c/2') ?? Promise.resolve()), 'ok');
  t.match(await outcome(target.checkExpiry?.('c/1') ?? Promise.resolve()), /^refused/);
});

t.test('the check of the rules reports progress after at most two requests', async (t) => {
  const { s3, target } = await setup(t);
  for (const key of ['c/1', 'n/1']) await target.put(key, [Buffer.from('x')]);
  const counts: number[] = [];
  const count = (): void => { counts.push(s3.requests.splice(0).length); };
  s3.requests.length = 0;
  await target.checkExpiry?.('c/1', count);
  count();
  t.equal(Math.max(...counts), 2);
});

t.test('an outage of the key service is retried, and is a fault of the target', async (t) => {
  const { s3, target } = await setup(t);
  await target.put('c/1', [Buffer.from('x')]);
  for (const [code, isOfTarget] of [['KMS.KMSInternalException', true], ['kms:InternalError', true],
    ['InternalError', false]] as const) {
    s3.failNext('GetObject', Infinity, () => errorReply(500, code));
    const before = s3.count('GetObject');
    t.equal(await collect(target.get('c/1')).catch(isRefusal), isOfTarget, code);
    t.ok(s3.count('GetObject') > before + 1);
  }
});

t.test('a 404 for a listed object is a refusal', async (t) => {
  const { s3, target } = await setup(t);
  const longest = `n/${'x'.repeat(198)}`;
  for (const key of ['c/12', 'n/12']) await target.put(key, [BODY]);
  s3.fault = ({ key }, serve) => (key === '' ? serve() : errorReply(404, 'NoSuchKey'));

  for (const [key, expected] of [['c/12', /^refused: .*key service/], ['n/12', /^refused/],
    ['c/1', /^missing/], ['c/13', /^missing/], [longest, /^missing/]] as const) {
    t.match(await outcome(target.stat(key)), expected, key);
    t.match(await outcome(target.thaw(key)), expected, key);
    t.match(await outcome(collect(target.get(key))), expected, key);
    t.match(await outcome(collect(target.get(key, { offset: 1, length: 1 }))), expected, key);
  }

  t.type(await target.stat('c/12').catch((e: unknown) => e), ListedNotFoundError);

  s3.fault = ({ key }) => (key === '' ? DENIED : errorReply(404, 'NoSuchKey'));
  t.match(await outcome(target.stat('c/13')), /^refused/, 'without a listing, nothing is missing');
});

t.test('a certificate with a 1024-bit key has a remedy', { skip: noOpenssl }, async (t) => {
  const [key, cert] = [join(dir, 'weak.key'), join(dir, 'weak.crt')];
  spawnSync('openssl', ['req', '-x509', '-newkey', 'rsa:1024', '-nodes', '-subj', '/CN=localhost',
    '-keyout', key, '-out', cert]);
  const server = createTlsServer(
    { key: readFileSync(key), cert: readFileSync(cert), ciphers: 'DEFAULT@SECLEVEL=0' });
  t.teardown(() => { server.close(); });
  await once(server.listen(0, '127.0.0.1'), 'listening');

  const url = `https://127.0.0.1:${(server.address() as AddressInfo).port}/bucket`;
  const target = open(t, `{s3: "${url}", keys: ${KEYS}, ca: ${cert}}`);
  t.match(await outcome(target.stat('c/1')), /^refused: .*key too weak.* 2048 bits/);
});

t.test('a bucket in the host name, with path addressing', async (t) => {
  const { s3, target } = await setup(t);
  s3.fault = () => errorReply(404, 'NoSuchKey');
  t.match(await outcome(toArray(target.list('n/'))), /^refused: .*'addressing: virtual'/);
});
