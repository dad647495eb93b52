/**
 * When the fencing daemon tests its devices, and what `doctor` makes of the results. The agent is a
 * script, and the test sets the time.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { areDevicesTested, deviceFindings } from '../../host/admin/doctor/fence_devices.js';
import type { Facts } from '../../host/admin/doctor/finding.js';
import { VOLUME_CHECKS } from '../../host/admin/doctor/volume_checks.js';
import { parseAgentTable } from '../../host/admin/fencing/agent_table.js';
import { loadedLines } from '../../host/admin/fencing/check.js';
import { defaultFencedConfig } from '../../host/admin/fencing/config.js';
import { DeviceWatch } from '../../host/admin/fencing/device_watch.js';
import { writeDaemonStatus } from '../../host/admin/fencing/status.js';
import { realClock } from '../../host/env/clock.js';
import { realEnv } from '../../host/env/env.js';
import { realSystem } from '../../host/env/os/system_files.js';
import { until } from '../lib/until.js';

function setUp(t: Test, password: string) {
  const dir = t.testdir();
  process.env['SCOUTFS_RUN_DIR'] = join(dir, 'run');
  fs.writeFileSync(join(dir, 'calls'), '');
  fs.writeFileSync(join(dir, 'agent'), `#!/bin/sh
cd "${dir}"; eval "$(cat)"; echo $action >> calls
[ $password != hanging ] || exec sleep 600
[ $password = valid ] || [ -e repaired ] || { echo "Unable to log in" >&2; exit 1; }
`, { mode: 0o755 });

  let minutes = 0;
  const clock = { ...realClock, monotonicMs: () => minutes * 60_000,
    now: () => ({ sec: minutes * 60, nsec: 0 }) };
  const load = (word: string) => {
    const devices = parseAgentTable(`10.0.0.2 ${dir}/agent password=${word}`, 'table');
    writeDaemonStatus({ pid: 8, loadedSec: minutes * 60, lines: loadedLines(devices), failed: [] });
    return { ...defaultFencedConfig(), devices };
  };
  let setup = load(password);
  const watch = new DeviceWatch({ env: { ...realEnv, clock }, setup: () => setup,
    out: () => undefined, err: () => undefined });

  const system = { ...realSystem, read: (path: string) =>
    (path === '/proc/8/cmdline' ? 'node\0scoutfs-fenced\0' : realSystem.read(path)) };
  const facts = (): Facts =>
    ({ system, nowSec: minutes * 60, isRoot: true, mounts: [] }) as unknown as Facts;
  return {
    dir, watch, facts,
    reload: (word: string) => { setup = load(word); },
    skip: (more: number) => { minutes += more; },
    calls: () => fs.readFileSync(join(dir, 'calls'), 'utf8').split('\n').slice(0, -1),
    doctor: () => deviceFindings(facts()).map((f) => `${f.level} ${f.text}`).join('\n'),
    async run(forMinutes: number) {
      for (const end = minutes + forMinutes; minutes < end; minutes++) {
        watch.poll();
        await watch.ended();
      }
    },
  };
}

t.test('a working device is asked for its status at the start and hourly', async (t) => {
  const s = setUp(t, 'valid');
  t.match(s.doctor(), /^note .*not tested yet/);
  t.notOk(areDevicesTested(s.facts()));

  await s.run(150);
  t.strictSame(s.calls(), ['status', 'status', 'status']);
  t.equal(s.doctor(), '');

  s.skip(120);
  t.match(s.doctor(), /^warning .*has not been tested for/, 'an old result proves nothing');
});

t.test('a failed device is retried rarely, and a repair ends the finding', async (t) => {
  const s = setUp(t, 'expired');
  await s.run(70);
  t.match(s.doctor(), /^warning .*10\.0\.0\.2.*table: line 1: .*Unable to log in$/);
  t.equal(s.calls().length, 3, 'at once, after a minute, and then hourly');

  s.reload('valid');
  await s.run(1);
  t.equal(s.doctor(), '', 'a corrected table');

  s.reload('wrong');
  await s.run(5);
  fs.writeFileSync(join(s.dir, 'repaired'), '');
  await s.run(60);
  t.equal(s.doctor(), '', 'a repaired device');
});

t.test('a logged failure of fencing is a note once the device has passed a later test', async (t) => {
  const s = setUp(t, 'valid');
  const levels = (...addrs: string[]): string[] => {
    const mounts = addrs.map((addr) => `mount 9 at ${addr}`).join(', ');
    const lines = [`a mount could not be fenced: ${mounts}; stopping it`,
      'the fence agent failed for mount 9 at 10.0.0.2']
      .map((text) => ({ level: 'error', time: '1970-01-01T00:10:00.000Z', text }));
    const logs = [{ path: '/log', sizeBytes: 1, text: '', lines }];
    const found = VOLUME_CHECKS.find(({ name }) => name === 'logs')?.find({ ...s.facts(), logs });
    return [...new Set(found?.map(({ level }) => level))];
  };

  await s.run(20);
  t.strictSame(levels('10.0.0.2'), ['warning'], 'not after an earlier test');

  s.reload('wrong');
  await s.run(1);
  t.strictSame(levels('10.0.0.2'), ['warning'], 'not after a failed test');

  s.reload('valid');
  await s.run(1);
  t.strictSame(levels('10.0.0.2'), ['note']);
  t.strictSame(levels('10.0.0.3', '10.0.0.2'), ['warning'], 'not for a host without a device');
  t.strictSame(levels(), ['warning'], 'not for an unknown host');
});

t.test('a cancelled test has no result, and is repeated', async (t) => {
  const s = setUp(t, 'hanging');
  for (const count of [1, 2]) {
    s.watch.poll();
    await until(() => s.calls().length === count, 'the agent runs');
    s.watch.cancel();
    await s.watch.ended();
    t.match(s.doctor(), /^note .*not tested yet/);
    s.skip(1);
  }
});
