/**
 * A mount's Prometheus metrics: names, buckets, the manual page, and the thread that serves them,
 * with a fake mount.
 */
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import * as http from 'node:http';
import { connect, createServer } from 'node:net';
import type { AddressInfo, Socket } from 'node:net';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import t from 'tap';
import type { Test } from 'tap';
import { realEnv } from '../../host/env/env.js';
import { parseHttpAddress } from '../../host/env/http_address.js';
import { parseOptions, shownOptions } from '../../host/mount/options.js';
import { ChannelCounters } from '../../host/fuse/channel.js';
import { KIND_OF_OP } from '../../host/fuse/op_kinds.js';
import { OP } from '../../host/fuse/protocol.js';
import { makeLog } from '../../host/observe/log.js';
import { OP_KINDS, OpTimes, TIME_BOUNDS_SEC } from '../../host/observe/op_times.js';
import { PENDING_KINDS } from '../../host/observe/pending.js';
import { expositionText } from '../../host/super/metrics/exposition.js';
import { metricsPage } from '../../host/super/metrics/page.js';
import type { Sample } from '../../host/super/metrics/sample.js';
import { MetricsThread } from '../../host/super/metrics/serve.js';
import { METRICS, valuesOf } from '../../host/super/metrics/table.js';
import { sampleReport } from '../archiver/sample_report.js';
import { freePort } from '../lib/mounted.js';
import { repoDir, tempDir } from '../lib/shared.js';

/** Series of one mount: what a Prometheus that watches hundreds of them can bear. */
const SERIES_MAX = 654;

const times = new OpTimes();
const tape = {
  drives: 2, busyDrives: 1, faultyDrives: 0, cleaningRequests: 0, faultyChangers: 0, queuedWrites: 3,
  queuedReads: 4, queueAgeSec: 5, wantedCartridges: 0, rejectedCartridges: 0, writableCartridges: 6,
  wanted: [],
};
const sample: Sample = {
  members: { up: 2, down: 1, unmounted: 0 }, reservedBytes: 1, hasSyncLog: true,
  counter: (name) => name.length, times, channel: new ChannelCounters(), parked: 1,
  kernelInodes: 2, locks: 3, offlineWaiters: 4, spaceWaiters: 0, isConnected: true,
  commits: { retries: 5, itemsWritten: 6 },
  commitStages: { items: 1, blocks: 2, devices: 3, server: 4, next: 5 },
  core: { calls: 1, waits: 1, blocksRead: 7, blocksWritten: 8 },
  waits: Object.fromEntries(PENDING_KINDS.map((kind) => [kind, { nr: 1, oldestSecs: 2.5 }])) as
    Sample['waits'],
  quorum: { role: 'leader', term: 9 },
  mounts: { connected: 3, lost: 1, recovering: 0, fencing: 0 },
  space: { metadata: { total: 100, free: 10 }, data: { total: 1000, free: 500 }, inodes: 11 },
  work: { openLogTrees: 3, finalizedLogTrees: 0, mergeSecs: 1, orphans: 2, srchLogs: 1,
    srchSorted: 2, srchCompacting: 3 },
  agent: sampleReport({ targets: sampleReport().targets.map((target) => ({ ...target, tape })) }),
  corruption: { blocks: [], total: 1, mergeStalledMs: null, scrubSec: 14 },
  dumpSec: 15,
  dumpPeriodSec: 250,
  process: { cpuSecs: 1.5, residentBytes: 12, startSec: 13 },
};

t.test('names follow the conventions, and series are few', async (t) => {
  t.equal(new Set(METRICS.map((m) => m.name)).size, METRICS.length, 'no name twice');
  for (const { name, type, help } of METRICS) {
    t.match(name, /^(scoutfs|process)_[a-z_]+$/, name);
    t.equal(name.endsWith('_total'), type === 'counter', `${name}: _total says that it only grows`);
    t.notMatch(name, /_(ms|millis|kb|mb|blocks|usec)(_|$)/, `${name}: base units`);
    t.notMatch(help, /[|\n]|\.$/, `${name}: fits a cell`);
  }
  const series = METRICS.reduce((sum, m) => sum +
    ('label' in m ? m.label.values.length : 1) *
    (m.type === 'histogram' ? TIME_BOUNDS_SEC.length + 3 : 1), 0);
  t.ok(series <= SERIES_MAX, `${series} series`);
});

t.test('every metric has a value, and unknown values are omitted', async (t) => {
  const values = valuesOf(sample);
  t.strictSame(Object.keys(values).sort(), METRICS.map((m) => m.name).sort());
  t.strictSame(values['scoutfs_quorum_role'], { none: 0, follower: 0, candidate: 0, leader: 1 });
  t.strictSame(values['scoutfs_volume_free_bytes'], { metadata: 10, data: 500 });
  const without = valuesOf({ ...sample, space: null, mounts: null, work: null });
  t.notOk('scoutfs_volume_free_bytes' in without);
  t.notOk('scoutfs_server_mounts' in without);
  t.notOk('scoutfs_orphans' in without);
});

t.test('durations are counted in the correct histogram bucket', async (t) => {
  const own = new OpTimes();
  for (const ms of [0.001, 0.01, 0.0101, 60_000, 60_001]) own.add(0, ms);
  own.add(-1, 5);
  const { buckets, sum } = own.histogram(0);
  t.strictSame([buckets[0], buckets[1], buckets.at(-2), buckets.at(-1)], [2, 1, 1, 1]);
  t.equal(sum.toFixed(3), '120.001');
  t.strictSame(own.histogram(1).buckets.filter((n) => n > 0), [], 'other kinds have nothing');
  t.equal(OP_KINDS[KIND_OF_OP[OP.MKDIR] ?? -1], 'create');
  t.equal(OP_KINDS[KIND_OF_OP[OP.STATFS] ?? -1], 'other');
  t.equal(KIND_OF_OP[OP.BATCH_FORGET], -1, 'no caller waits for it');
});

/** The lines of the last three metrics. */
function processLines(text: string): string[] {
  return text.slice(text.indexOf('# HELP process_cpu_seconds_total')).split('\n');
}

// The next three tests expect the exact text of release 0.7.0.
t.test('escaped labels, and metrics without a value', async (t) => {
  const labels = { fsid: '1', mountpoint: '/a "b"\\\n' };
  t.strictSame(processLines(expositionText({ process_cpu_seconds_total: 1.5 }, labels)), [
    '# HELP process_cpu_seconds_total CPU time of the daemon, all threads',
    '# TYPE process_cpu_seconds_total counter',
    'process_cpu_seconds_total{fsid="1",mountpoint="/a \\"b\\"\\\\\\n"} 1.5',
    '',
    '# HELP process_resident_memory_bytes Resident memory of the daemon',
    '# TYPE process_resident_memory_bytes gauge',
    '',
    '# HELP process_start_time_seconds Daemon start time in Unix seconds',
    '# TYPE process_start_time_seconds gauge',
    '',
  ]);
});

t.test('values that are not finite, without labels', async (t) => {
  const text = expositionText({ process_cpu_seconds_total: NaN,
    process_resident_memory_bytes: Infinity, process_start_time_seconds: -Infinity }, {});
  t.strictSame(text.match(/^\w.*/gm), [
    'process_cpu_seconds_total Nan',
    'process_resident_memory_bytes +Inf',
    'process_start_time_seconds -Inf',
  ]);
});

t.test('a histogram, and the order of labels', async (t) => {
  const waiter = { buckets: [1, 0, 2, 0, 0, 0, 0, 0, 3], sum: 1e21 };
  const values = { scoutfs_archive_stage_duration_seconds: { waiter } };
  const text = expositionText(values, { fsid: '1' });
  t.strictSame(text.match(/^\w.*/gm), [
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="0.01",fsid="1"} 1',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="0.1",fsid="1"} 1',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="1",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="10",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="60",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="600",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="3600",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="43200",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="+Inf",fsid="1"} 6',
    'scoutfs_archive_stage_duration_seconds_sum{trigger="waiter",fsid="1"} 1e+21',
    'scoutfs_archive_stage_duration_seconds_count{trigger="waiter",fsid="1"} 6',
  ]);
});

t.test('the manual page matches the registered metrics', async (t) => {
  t.equal(readFileSync(join(repoDir, 'docs/reference/metrics.md'), 'utf8'), metricsPage(),
    'run `npm run man` after changing a metric');
});

t.test('addresses and files', async (t) => {
  t.strictSame(parseHttpAddress('9400'), { host: '127.0.0.1', port: 9400 });
  t.strictSame(parseHttpAddress('10.1.2.3:80'), { host: '10.1.2.3', port: 80 });
  t.strictSame(parseHttpAddress('[::1]:9400'), { host: '::1', port: 9400 });
  for (const bad of ['', '0', '65536', 'host:9400', ':9400', '1.2.3:9400', '::1:9400', '9400x',
    '10.0.0.1', '[10.0.0.1]:9400', '1.2.3.4:', '-1']) {
    t.throws(() => parseOptions(`metrics=${bad}`), { errno: 'EINVAL', message: /malformed/ },
      `metrics=${bad}`);
  }
  for (const bad of ['x.prom', '/etc/passwd', '/x/']) {
    t.throws(() => parseOptions(`metrics_file=${bad}`), { errno: 'EINVAL', message: /malformed/ },
      bad);
  }
  t.match(shownOptions(parseOptions('metrics=9400,metrics_file="/a,b.prom"')),
    /,metrics=127\.0\.0\.1:9400,metrics_file="\/a,b\.prom",/);
});

interface Got {
  status: number;
  type: string;
  body: string;
}

function ask(port: number, path: string, method = 'GET', headers: http.OutgoingHttpHeaders = {}):
Promise<Got> {
  return new Promise((resolve, reject) => {
    http.request({ host: '127.0.0.1', port, path, method, headers, agent: false }, (res) => {
      let body = '';
      res.setEncoding('utf8').on('data', (text: string) => { body += text; });
      res.on('end', () => {
        resolve({ status: res.statusCode ?? 0, type: res.headers['content-type'] ?? '', body });
      });
    }).on('error', reject).end();
  });
}

/** The thread for a mount that is only `sample`. */
async function started(t: Test, options: string, dir = '/mnt/a'):
Promise<{
  lines: string[]; asked: () => number; warning: string | null; stop: () => Promise<void>;
}> {
  const lines: string[] = [];
  let asked = 0;
  const mount = {
    measure: () => undefined,
    values: async () => {
      asked += 1;
      return valuesOf(sample);
    },
  };
  const metrics = MetricsThread.start(realEnv, makeLog('info', (level, text) => {
    lines.push(`${level} ${text}`);
  }), parseOptions(options), mount, { fsid: 0xabcn, dir });
  if (metrics === null) throw new Error('it was not started');
  t.teardown(() => metrics.thread.stop());
  return { lines, asked: () => asked, warning: await metrics.ready,
    stop: () => metrics.thread.stop() };
}

t.test('the endpoint serves Prometheus scrapes and nothing else', async (t) => {
  const port = await freePort();
  const { asked, warning } = await started(t, `metrics=${port}`, '/mnt/"a"\n\\');
  t.equal(warning, null);
  const got = await ask(port, '/metrics');
  t.match(got, { status: 200, type: /^text\/plain; version=0\.0\.4/ });
  t.match(got.body, '# TYPE scoutfs_operation_duration_seconds histogram\n');
  t.match(got.body, '\nscoutfs_quorum_term{fsid="0000000000000abc",' +
    'mountpoint="/mnt/\\"a\\"\\n\\\\"} 9\n', 'a mount point is text whatever it contains');
  t.match(got.body, /_bucket\{operation="lookup",le="\+Inf",.*\} 0\n/);
  const again = await Promise.all([1, 2, 3].map(() => ask(port, '/metrics')));
  t.ok(again.every((a) => a.body === got.body));
  t.ok(asked() <= 2, `the mount was asked ${asked()} times`);
  t.match(await ask(port, '/'), { status: 200, body: /at \/metrics/ });
  t.match(await ask(port, '/metrics', 'HEAD'), { status: 200, body: '' });
  t.match(await ask(port, '/../etc/passwd'),
    { status: 404, body: 'not found; metrics are at /metrics\n' });
  for (const method of ['POST', 'PUT', 'DELETE', 'OPTIONS']) {
    t.match(await ask(port, '/metrics', method), { status: 405 }, method);
  }
  t.match(await ask(port, '/metrics', 'GET', { 'Content-Length': 0 }), { status: 413 });
  t.match(await ask(port, '/metrics', 'GET', { 'X-Long': 'x'.repeat(10_000) }), { status: 431 });
});

t.test('idle connections are limited', async (t) => {
  const port = await freePort();
  await started(t, `metrics=${port}`);
  const sockets = Array.from({ length: 40 }, () => connect(port, '127.0.0.1'));
  const closed = new Set<Socket>();
  await new Promise<void>((resolve) => {
    for (const s of sockets) {
      s.on('error', () => undefined);
      s.on('close', () => { if (closed.add(s).size === 24) resolve(); });
    }
  });
  t.pass('all but 16 are closed at once');
  for (const s of sockets) s.destroy();
});

t.test('idle connections do not block a scrape', async (t) => {
  const port = await freePort();
  await started(t, `metrics=${port}`);
  const open = async (localAddress: string): Promise<Socket> => {
    const socket = connect({ port, host: '127.0.0.1', localAddress }).on('error', () => undefined);
    t.teardown(() => { socket.destroy(); });
    await once(socket, 'connect');
    return socket;
  };
  const early = await open('127.0.0.2');
  for (let i = 0; i < 100; i++) await open('127.0.0.1');
  t.match(await ask(port, '/metrics'), { status: 200 }, 'from the same address');
  early.write('GET /metrics HTTP/1.0\r\n\r\n');
  t.match(await text(early), /^HTTP\/1.1 200/, 'an older connection of another address stays');
  for (let i = 0; i < 40; i++) await open(`127.0.1.${i + 1}`);
  t.match(await ask(port, '/metrics'), { status: 200 }, 'beside many addresses');
});

t.test('an address that cannot be bound', async (t) => {
  const other = createServer();
  await new Promise<void>((resolve) => { other.listen(0, '127.0.0.1', resolve); });
  t.teardown(() => { other.close(); });
  const { port } = other.address() as AddressInfo;
  const taken = await started(t, `metrics=${port}`);
  t.equal(taken.warning,
    `metrics unavailable, retrying: 127.0.0.1:${port} is in use by another program`);
  t.strictSame(taken.lines, [`warn ${taken.warning}`]);
  const foreign = await started(t, 'metrics=192.0.2.1:9400');
  t.match(foreign.warning, '192.0.2.1:9400 is not an address of this host');
});

t.test('a file for node_exporter', async (t) => {
  const { dir, remove } = tempDir('scoutfs-metrics');
  t.teardown(remove);
  const file = join(dir, 'a.prom');
  const { stop } = await started(t, `metrics_file=${file}`);
  const read = (): string => {
    try {
      return readFileSync(file, 'utf8');
    } catch {
      return '';
    }
  };
  while (read() === '') await realEnv.clock.sleep(5);
  t.match(read(), /\nscoutfs_locks\{.*\} 3\n/);
  await stop();
  t.equal(read(), '', 'it goes with the mount');
  const missing = await started(t, 'metrics_file=/nowhere/a.prom');
  while (missing.lines.length === 0) await realEnv.clock.sleep(5);
  t.match(missing.lines, [/^warn metrics_file: ENOENT: .*\/nowhere\/a\.prom/]);
});
