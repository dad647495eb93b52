/**
 * The metrics of a real mount reflect its activity, and an unavailable listen address does not
 * prevent mounting.
 */
import { spawn, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { createServer } from 'node:net';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import t from 'tap';
import type { Histogram } from '../../host/observe/op_times.js';
import type { MetricValues } from '../../host/super/metrics/table.js';
import { Rig, freePort, skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const skip = skipWithoutFuse();
const WITH_PROMTOOL = { skip: skipWithout('promtool') };
const FILE_BYTES = 40_960;

function values(rig: Rig): MetricValues {
  return JSON.parse(fs.readFileSync(join(rig.control, 'debug', 'metrics'), 'utf8')) as MetricValues;
}

/** How many operations of a kind were measured. */
function measured(v: MetricValues, kind: string): number {
  const all = v['scoutfs_operation_duration_seconds'] as Record<string, Histogram>;
  return all[kind]?.buckets.reduce((a, b) => a + b, 0) ?? 0;
}

void t.test('metrics reflect activity', { skip }, async (tt) => {
  const rig = new Rig('metrics');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  const port = await freePort();
  rig.mount(`metrics=${port}`);
  const file = join(rig.mnt, 'file');
  fs.writeFileSync(file, Buffer.alloc(FILE_BYTES, 1));
  fs.mkdirSync(join(rig.mnt, 'dir'));
  const fd = fs.openSync(file, 'r');
  fs.fsyncSync(fd);
  fs.closeSync(fd);
  const written = values(rig);
  tt.match(written, { scoutfs_data_written_bytes_total: FILE_BYTES, scoutfs_server_connected: 1,
    scoutfs_quorum_role: { leader: 1 }, scoutfs_server_mounts: { connected: 1 } });
  tt.equal(measured(written, 'create'), 2);
  const stages = written['scoutfs_commit_stage_seconds_total'] as Record<string, number>;
  tt.ok(['items', 'blocks', 'devices', 'server'].every((s) => (stages[s] ?? 0) > 0), 'an fsync');
  tt.ok(measured(written, 'fsync') === 1 && measured(written, 'write') >= 1);

  const version = rig.must('stat', '-s', 'data_version', file).trim();
  rig.must('release', '-V', version, file);
  tt.match(values(rig), { scoutfs_released_bytes_total: FILE_BYTES, scoutfs_offline_waiters: 0 });
  const reader = spawn('cat', [file], { stdio: 'ignore' });
  const read = new Promise((resolve) => { reader.on('exit', resolve); });
  await until(() => values(rig)['scoutfs_offline_waiters'] === 1, 'a reader of offline data');
  const copy = join(rig.dir, 'copy');
  fs.writeFileSync(copy, Buffer.alloc(FILE_BYTES, 1));
  rig.must('stage', '-V', version, copy, file);
  tt.equal(await read, 0, 'it got its data');
  tt.match(values(rig), { scoutfs_staged_bytes_total: FILE_BYTES, scoutfs_offline_waiters: 0 });

  const text = await (await fetch(`http://127.0.0.1:${port}/metrics`)).text();
  tt.match(text, `scoutfs_staged_bytes_total{fsid="`);
  tt.match(text, `,mountpoint="${rig.mnt}"} ${FILE_BYTES}\n`);
  const promtool = spawnSync('promtool', ['check', 'metrics'], { input: text, encoding: 'utf8' });
  tt.match(promtool, { status: 0, stderr: '' }, 'promtool accepts the metrics', WITH_PROMTOOL);
  rig.umount();
  await tt.rejects(fetch(`http://127.0.0.1:${port}/metrics`),
    'the listener is closed after the unmount');
});

void t.test('without a metrics listener', { skip }, async (tt) => {
  const rig = new Rig('metrics-off');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  const other = createServer().listen(0, '127.0.0.1');
  tt.teardown(() => { other.close(); });
  await new Promise((resolve) => { other.once('listening', resolve); });
  const { port } = other.address() as AddressInfo;
  const taken = rig.scoutfs(...rig.mountArgs(`metrics=${port}`));
  tt.match(taken, { status: 0, err: 'scoutfs: warning: metrics unavailable, retrying: ' +
    `127.0.0.1:${port} is in use by another program\n` });
  fs.writeFileSync(join(rig.mnt, 'file'), 'text');
  tt.match(fs.readFileSync(rig.log, 'utf8'), / warn .* metrics unavailable, retrying: /);
  rig.umount();
  rig.mount();
  fs.writeFileSync(join(rig.mnt, 'file'), 'more');
  tt.equal(measured(values(rig), 'write'), 0, 'latencies are not measured before the first scrape');
  fs.writeFileSync(join(rig.mnt, 'file'), 'more');
  tt.ok(measured(values(rig), 'write') > 0);
});

void t.test('the example rules and dashboard use only documented metrics', async (tt) => {
  const page = fs.readFileSync(join(repoDir, 'docs/reference/metrics.md'), 'utf8');
  for (const name of ['prometheus-rules.yml', 'grafana-dashboard.json']) {
    const text = fs.readFileSync(join(repoDir, 'packaging', name), 'utf8');
    const names = new Set(text.match(/\bscoutfs_\w+/g)
      ?.map((n) => n.replace(/_(bucket|sum|count)$/, '')));
    tt.ok(names.size > 8);
    tt.strictSame([...names].filter((n) => !page.includes(`\`${n}\``)), [], name);
  }
  const rules = spawnSync('promtool',
    ['check', 'rules', join(repoDir, 'packaging', 'prometheus-rules.yml')], { encoding: 'utf8' });
  tt.match(rules, { status: 0 }, 'promtool accepts the alert rules', WITH_PROMTOOL);
});
