/**
 * Transfers of the S3 target: parallel ranges, throttling, expired tokens, checksums and proxies.
 */
import { createHash } from 'node:crypto';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { once } from 'node:events';
import * as fs from 'node:fs';
import * as http from 'node:http';
import type { AddressInfo } from 'node:net';
import { connect } from 'node:net';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Test } from 'tap';
import t from 'tap';
import { S3Error } from '../../host/archiver/targets/s3_client.js';
import { S3Connections } from '../../host/archiver/targets/s3_connections.js';
import { StallWatch } from '../../host/archiver/targets/stall.js';
import type { Receipt, Target } from '../../host/archiver/targets/target.js';
import { collect } from '../../host/archiver/targets/target.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { realClock } from '../../host/env/clock.js';
import { threadedHttpClient } from '../../host/env/http_threads.js';
import { Pipeline } from '../../host/env/pipeline.js';
import { SimClock } from '../lib/simclock.js';
import { MIB, chunked, noise, outcome } from './conformance.js';
import type { Fault } from './mock_s3.js';
import { CHECKSUM, errorReply } from './mock_s3.js';
import { KEYS, KEYS_TEXT, LARGE, SMALL, dir, noOpenssl, open, setup, tlsServer } from './s3_rig.js';

/** Five ranges. */
const HUGE = noise(32 * MIB + 5);

async function withHuge(t: Test, options = ''): ReturnType<typeof setup> {
  const rig = await setup(t, options);
  rig.s3.objects.set('p/c/x', { bytes: HUGE, storageClass: 'STANDARD', restore: 'none' });
  return rig;
}

/** Time passes only in `sleep`, and at once. */
function fastClock() {
  const time = { ms: 0 };
  return { time, clock: { ...realClock, monotonicMs: () => time.ms,
    sleep: async (ms: number) => { time.ms += ms; } } };
}

t.test('parallel sets the number of ranges, and a paused reader blocks no other', async (t) => {
  for (const [parallel, ranges] of [['1', 3], ['2', 5], ['2, limit: 8M', 2]] as const) {
    const { s3, target } = await withHuge(t, `, parallel: ${parallel}`);
    s3.failNext('GetObject', ranges, (_, serve) =>
      ({ ...serve(), body: SMALL, cut: { bytes: 10, then: 'stall' } }));
    const paused = target.get('c/x')[Symbol.asyncIterator]();
    t.match(await paused.next(), { value: { length: 10 } }, 'a slow range is passed on early');
    while (s3.count('GetObject') < ranges) await sleep(5);
    t.ok((await collect(target.get('c/x'))).equals(HUGE));
    await paused.return?.();
    await target.stat('c/x');
    t.equal(s3.count('GetObject'), ranges + 5, 'cancelled ranges are not repeated');
  }
});

t.test('large bodies are transferred by worker threads, in pooled buffers', async (t) => {
  const { target } = await setup(t);
  const methods = new Set<string>();
  const note = (message: unknown): void => {
    methods.add((message as { request: http.ClientRequest }).request.method);
  };
  subscribe('http.client.request.start', note);
  t.teardown(() => unsubscribe('http.client.request.start', note));
  await target.put('c/x', [LARGE]);
  await target.put('c/y', target.get('c/x'));
  const { buffers, budget } = realTargetIo.pipeline;
  const { allocations } = buffers;
  t.ok((await collect(target.get('c/y'))).equals(LARGE));
  t.strictSame([...methods], ['POST', 'HEAD'], 'the requests of the event loop');
  t.strictSame([buffers.allocations, budget.reservedBytes], [allocations, 0]);
});

t.test('the byte budget limits the connections, and a high parallel raises it', async (t) => {
  for (const [parallel, budgetMiB, expected] of [[4, 0, 1], [4, 32, 3], [16, 160, 48]] as const) {
    const pipeline = new Pipeline({ budgetBytes: budgetMiB * MIB });
    using share = new S3Connections({ parallel }, pipeline).join(8 * MIB, parallel === 16);
    const held = Array.from({ length: 99 }, () => share.tryAcquire()).filter((c) => c !== null);
    for (const release of held) release();
    t.strictSame([held.length, pipeline.budget.reservedBytes], [expected, 0]);
  }
});

t.test('faults of parallel ranges', async (t) => {
  const { s3, target } = await withHuge(t);
  const read = async (fault: Fault, times: number): Promise<[unknown, number]> => {
    s3.requests.length = 0;
    s3.failNext('GetObject', times, fault);
    const result = await collect(target.get('c/x', { offset: 7, length: 17 * MIB }))
      .then((bytes) => bytes.equals(HUGE.subarray(7, 7 + 17 * MIB)), String);
    return [result, s3.count('GetObject')];
  };
  t.strictSame(await read((_, serve) => ({ ...serve(), cut: { bytes: 999, then: 'reset' } }), 3),
    [true, 6], 'each range resumes');
  t.strictSame(await read(() => ({ status: 200, body: HUGE }), 9), [true, 3], 'Range is ignored');
  t.match(await read(() => errorReply(403, 'AccessDenied'), 9), [/AccessDenied/, 1]);
  t.match(await read(({ headers }, serve) =>
    (headers.range?.includes('=7-') === true ? serve() : errorReply(404, 'NoSuchKey')), 9),
  [/HTTP 404/]);
});

t.test('an upload that is sending buffered parts is not stalled', async (t) => {
  const { target } = await setup(t);
  let calls = 0;
  await target.put('x', [LARGE], { onProgress: () => { calls++; } });
  t.ok(calls > 0);
  const clock = new SimClock();
  const watch = new StallWatch('t', clock);
  const put: Target['put'] = async (_key, _data, options) => {
    for (let i = 0; i < 10; i++) await clock.sleep(5000).then(options?.onProgress);
  };
  await t.resolves(clock.until(watch.unlessStalled(watch.put({ ...target, put }, 'x', []))));
});

t.test('SlowDown repeats one request, until the timeout', async (t) => {
  const { time, clock } = fastClock();
  const { s3, target } = await setup(t, '', { clock });
  const throttle = (untilMs: number): void => {
    s3.fault = ({ op, query }, serve) => (time.ms < untilMs &&
      (query.get('partNumber') === '2' || op === 'GetObject')
      ? errorReply(503, 'SlowDown') : serve());
  };
  throttle(45_000);
  await target.put('x', [LARGE]);
  t.equal(s3.requests.filter(({ query }) => query.get('partNumber') === '1').length, 1);
  throttle(time.ms + 45_000);
  t.ok((await collect(target.get('x'))).equals(LARGE), 'the read-back waits too');
  throttle(time.ms + 80_000);
  t.match(await outcome(target.put('y', [LARGE])), /^down: .*SlowDown/);
  t.equal(s3.uploads.size, 0);
});

t.test('an expired token repeats one request with the renewed token', async (t) => {
  const { time, clock } = fastClock();
  const { s3, url } = await setup(t);
  const keys = join(dir, 'token.keys');
  const target = open(t, `{s3: "${url}", keys: ${keys}}`, { clock });
  const renew = (token: string): void => {
    fs.writeFileSync(keys, `${KEYS_TEXT}aws_session_token = ${token}\n`, { mode: 0o600 });
  };
  renew('token-1');
  s3.fault = ({ headers, query }, serve) => {
    if (query.get('partNumber') !== '2' || headers['x-amz-security-token'] === 'token-2') {
      return serve();
    }
    if (time.ms > 20_000) renew('token-2');
    return errorReply(400, 'ExpiredToken');
  };
  await target.put('x', [LARGE]);
  t.equal(s3.requests.filter(({ query }) => query.get('partNumber') === '1').length, 1);
  s3.failNext('HeadObject', 1, () => errorReply(400, 'ExpiredToken'));
  t.equal((await target.stat('x')).size, LARGE.length);
  time.ms += 60_000;
  s3.fault = () => errorReply(400, 'ExpiredToken');
  t.match(await outcome(collect(target.get('x'))), /^refused: .*renew the session token/);
  t.equal(s3.count('GetObject'), 5, 'a lasting fault is reported promptly');
});

async function receiptOf(target: Target, bytes = SMALL): Promise<Receipt | null> {
  let receipt: Receipt | null = null;
  await target.put('c/x', chunked(bytes, MIB), { onReceipt: (given) => { receipt = given; } });
  return receipt;
}

t.test('a server that verifies checksums confirms an object without a download', async (t) => {
  const { s3, target } = await setup(t);
  s3.failNext('CreateMultipartUpload', 5, () => 'reset');
  t.match(await outcome(receiptOf(target)), /^down/, 'an outage is no result of the test');
  t.equal(await target.verifiesChecksums?.(), true);
  const ofSource = Object.assign(new S3Error('refused', 'other', 'HTTP 400'), { status: 400 });
  const source = { [Symbol.iterator]: (): never => { throw ofSource; } };
  await t.rejects(target.put('c/x', source, { onReceipt: () => undefined }), /HTTP 400/);
  for (const bytes of [SMALL, LARGE]) {
    s3.failNext('UploadPart', 1, (request, serve) => {
      request.body.fill(0, 0, 8);
      return serve();
    });
    t.strictSame(await receiptOf(target, bytes),
      { size: bytes.length, sha256: createHash('sha256').update(bytes).digest('hex') });
    t.ok(s3.objects.get('p/c/x')?.bytes.equals(bytes));
  }
  t.strictSame([s3.count('GetObject'), s3.count('AbortMultipartUpload'), s3.uploads.size],
    [0, 1, 0]);
});

t.test('the checksum test has its own key, and its HTTP 500 fails no upload', async (t) => {
  const { s3, target } = await setup(t, '', { clock: fastClock().clock });
  s3.fault = ({ query }, serve) =>
    (query.get('partNumber') === '2' ? errorReply(500, 'InternalError') : serve());
  t.equal(await receiptOf(target).catch(String), null);
  t.strictSame(s3.requests.filter(({ key }) => key === 'p/c/x').map(({ op }) => op), ['PutObject']);
  t.equal(s3.requests[1]?.headers['x-amz-sdk-checksum-algorithm'], 'SHA256', 'for Object Lock');
});

t.test('an access policy that denies the checksum test fails no upload', async (t) => {
  const { s3, target } = await setup(t);
  s3.fault = ({ key }, serve) => (key === 'p/c/x' ? serve() : errorReply(403, 'AccessDenied'));
  t.equal(await receiptOf(target).catch(String), null);
  t.ok(s3.objects.get('p/c/x')?.bytes.equals(SMALL));
  s3.fault = (_, serve) => serve();
  t.not(await receiptOf(target), null, 'once the policy allows it');
});

t.test('other servers store the object and confirm nothing', async (t) => {
  for (const checksums of ['echo', 'ignore', 'refuse'] as const) {
    const { time, clock } = fastClock();
    const { s3, target } = await setup(t, '', { clock });
    s3.checksums = checksums;
    t.strictSame([await receiptOf(target), s3.uploads.size], [null, 0], checksums);
    t.ok(s3.objects.get('p/c/x')?.bytes.equals(SMALL));
    [s3.checksums, time.ms] = ['verify', 4_000_000];
    t.not(await receiptOf(target), null, 'after an upgrade of the server');
  }
  const cases: [string, Fault, RegExp][] = [
    ['HeadObject', () => ({ status: 200, body: SMALL }), /^null$/],
    ['HeadObject', () => ({ status: 200, headers: { [CHECKSUM]: 'AAAA-1' } }), /wrong SHA-256/],
    ['CompleteMultipartUpload', () => errorReply(400, 'MalformedXML'), /MalformedXML/],
  ];
  for (const [op, fault, expected] of cases) {
    const { s3, target } = await setup(t);
    s3.failNext(op, Infinity, fault);
    t.match(await receiptOf(target).then(JSON.stringify, String), expected);
    t.equal(await receiptOf(target), null, 'the next upload has no SHA-256');
  }
});

/** Sends everything to one port on loopback, whatever host is requested. */
async function startProxy(t: Test, port: number) {
  const proxy = { url: '', status: 200, requests: [] as string[] };
  const server = http.createServer((req, res) => {
    const { method, headers, url = '' } = req;
    proxy.requests.push(`${method} ${url}`);
    if (proxy.status !== 200) res.writeHead(proxy.status).end();
    else {
      req.pipe(http.request({ host: '127.0.0.1', port, method, headers, path: url },
        (reply) => reply.pipe(res.writeHead(reply.statusCode ?? 0, reply.headers))));
    }
  }).on('connect', ({ url }, socket) => {
    proxy.requests.push(`CONNECT ${url}`);
    if (proxy.status !== 0) socket.write(`HTTP/1.1 ${proxy.status} X\r\n\r\n`);
    pipeline(socket, connect(port, '127.0.0.1'), socket, () => undefined);
  }).listen(0, '127.0.0.1');
  t.teardown(() => { server.close().closeAllConnections(); });
  await once(server, 'listening');
  proxy.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return proxy;
}

t.test('plain HTTP through a proxy', async (t) => {
  const { s3, url } = await setup(t);
  const proxy = await startProxy(t, s3.port);
  const target = open(t, `{s3: "${url}", keys: ${KEYS}, proxy: "${proxy.url}/"}`);
  await target.put('x', [SMALL]);
  t.ok((await collect(target.get('x'))).equals(SMALL));
  t.strictSame(proxy.requests, [`PUT ${url}/x`, `GET ${url}/x`]);
  proxy.status = 407;
  t.match(await outcome(target.stat('x')), /^refused: .*proxy .*407.*without authentication/);
});

t.test('HTTPS through a proxy', { skip: noOpenssl }, async (t) => {
  const { s3, cert } = await tlsServer(t, 'localhost');
  const proxy = await startProxy(t, s3.port);
  const via = (host: string, more = ''): Target => open(t,
    `{s3: "https://${host}:${s3.port}/bucket", keys: ${KEYS}, proxy: "${proxy.url}"${more}}`,
    { io: { ...realTargetIo, httpClient: () => threadedHttpClient(realTargetIo.pipeline, cert) } });
  const target = via('localhost');
  for (let i = 0; i < 3; i++) await target.put('x', [SMALL]);
  t.ok((await collect(target.get('x'))).equals(SMALL));
  t.equal(proxy.requests[0], `CONNECT localhost:${s3.port}`);
  t.ok(proxy.requests.length <= 2, 'tunnels are kept alive');
  await target.put('c/x', [LARGE]);
  t.ok((await collect(target.get('c/x'))).equals(LARGE), 'in worker threads');
  t.equal(s3.connections, proxy.requests.length, 'no connection bypasses the proxy');
  t.equal(s3.failedHandshakes, 0, 'a server that replies at once is not taken for a stale one');
  t.match(await outcome(via('127.0.0.1').stat('x')), /^refused: .*TLS failed/);
  for (const [status, expected] of [[404, /^refused: .*proxy .*404/], [503, /^down: .*proxy .*503/],
    [0, /^down: .*no reply to CONNECT/]] as const) {
    proxy.status = status;
    t.match(await outcome(via('localhost', status === 0 ? ', timeout: 50ms' : '').stat('x')),
      expected);
  }
});
