/** What metrics, alert rules, `doctor` and the dashboard derive from an agent's report. */
import { spawnSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { AgentReport, TargetReport } from '../../host/observe/archive/agent_report.js';
import { REPORT_FILE, REPORT_VALID_MS, parseReport }
  from '../../host/observe/archive/agent_report.js';
import { archiveOf } from '../../host/admin/dashboard/archive.js';
import { ARCHIVE_CHECKS } from '../../host/admin/doctor/archive_checks.js';
import type { Facts, MountFacts } from '../../host/admin/doctor/finding.js';
import type { Clock } from '../../host/env/clock.js';
import type { MountInfo } from '../../host/env/os/rundir.js';
import { AgentFile } from '../../host/super/metrics/agent_file.js';
import { ARCHIVE } from '../../host/super/metrics/archive_table.js';
import type { Sample } from '../../host/super/metrics/sample.js';
import { repoDir, tempDir } from '../lib/shared.js';
import { sampleReport } from './sample_report.js';

function target(more: Partial<TargetReport>): TargetReport {
  return { name: 'near', kind: 'folder', state: 'up', errors: 0, missingCopies: 0, badCopies: 0,
    ...more };
}

function mountWith(report: AgentReport | null, more: Partial<MountFacts> = {}): MountFacts {
  return { mount: { mountPoint: '/mnt/a', fsid: 1n } as MountInfo, stopped: false, logPath: null,
    files: new Map([[REPORT_FILE, report === null ? '' : JSON.stringify(report)]]), ...more };
}

function findings(...mounts: MountFacts[]): string[] {
  const facts = { mounts } as unknown as Facts;
  return ARCHIVE_CHECKS.flatMap(({ name, find }) =>
    find(facts).map((f) => `${f.level} ${name}: ${f.text}`));
}

t.test('a report carries no free text', async (t) => {
  const report = sampleReport();
  t.strictSame(parseReport(JSON.stringify({ ...report, secret: 'x',
    targets: report.targets.map((one) => ({ ...one, message: 'x' })) })), report);
  for (const bad of ['', 'null', '{}', { failingLoops: '1' }, { startedMs: -1 }, { volume: {} },
    { targets: [target({ name: '<b>' })] }, { targets: [{ ...target({}), state: 'key' }] },
    { stageLatency: { counts: [1], sumMs: 1 } }]) {
    const text = typeof bad === 'string' ? bad : JSON.stringify({ ...report, ...bad });
    t.throws(() => parseReport(text), { message: /^archive_agent: invalid / }, JSON.stringify(bad));
  }
});

t.test('the control file follows the life of the agent', async (t) => {
  let nowMs = 0;
  const file = new AgentFile({ monotonicMs: () => nowMs } as Clock);
  const gauges = (): Record<string, number> => Object.fromEntries(ARCHIVE.flatMap((m) => {
    const value = 'read' in m ? m.read({ agent: file.report } as Sample) : null;
    return value === null ? [] : [[m.name.replace('scoutfs_archive_', ''), value]];
  }));
  const write = (more: Partial<AgentReport>): void => {
    file.write(JSON.stringify(sampleReport(more)));
  };
  t.strictSame([file.read(), gauges()], ['', {}], 'no agent, no metrics');
  write({});
  t.hasStrict(gauges(),
    { agent_up: 1, uncopied_bytes: 8192, uncopied_age_seconds: 20, target_errors_total: 3 });
  t.equal(gauges()['expiring_targets'], 0);
  write({ targets: [target({ expiresMs: 1 }), target({ name: 'far' })] });
  t.equal(gauges()['expiring_targets'], 1);
  write({ startedMs: 1, running: false });
  t.equal(gauges()['agent_up'], 1, 'the exit of an older agent changes nothing');
  nowMs += REPORT_VALID_MS;
  t.strictSame(gauges(), { agent_up: 0 }, 'a killed agent leaves no stale figures');
  write({ startedMs: 1 });
  t.equal(gauges()['agent_up'], 1, 'any agent can take over');
  write({ startedMs: 1, running: false });
  t.strictSame(gauges(), { agent_up: 0 }, 'a clean exit shows at once');
  const most = Number.MAX_SAFE_INTEGER;
  const largest = sampleReport({ targets: Array.from({ length: 32 }, () =>
    target({ name: 'x'.repeat(32), errors: most, missingCopies: most, badCopies: most })) });
  t.ok(JSON.stringify(largest).length < file.bytesMax / 2, 'the largest policy fits');
});

t.test('doctor', async (t) => {
  const facts = { mounts: [mountWith(null), mountWith(null, { files: null })] } as unknown as Facts;
  t.strictSame(ARCHIVE_CHECKS.flatMap((c) => [...c.find(facts), c.okText(facts)]),
    ARCHIVE_CHECKS.map(() => ''), 'silent without an archive');
  t.strictSame(findings(mountWith(sampleReport())), [], 'healthy');
  const cases: [MountFacts, RegExp][] = [
    [mountWith(null, { stateDir: { isDirectory: true, uid: 0, mode: 0o2700 } }),
      /^warning archive agent: no archive agent/],
    [mountWith(sampleReport({ running: false })), /^warning archive agent: no archive agent/],
    [mountWith(sampleReport({ stages: false })), /^note archive agent: .*ENODATA/],
    [mountWith(sampleReport({ tasks: [{ name: 'sweep', successAgeSec: null, overdue: true }] })),
      /^warning archive agent: .*task sweep is overdue/],
    [mountWith(sampleReport({ passes: [{ name: 'audit', progress: null, remainingMs: null,
      durationMs: 90_000, intervalMs: 60_000, tooSlow: true }] })),
    /^warning archive agent: the audit pass cannot meet its interval of 60 s: .* about 90 s/],
    [mountWith(sampleReport({}, { uncopiedAgeSec: 4000, complete: false, estimated: true })),
      /^warning archive copies: about 2 files/],
    [mountWith(sampleReport({ openTips: 1 })), /^warning archive history: .*nothing old expires/],
    [mountWith(sampleReport({ repeatedBytes: 2 ** 41 })),
      /^warning archive history: .*at least 2(\.0+)? TiB on each/],
    [mountWith(sampleReport({ failingLoops: 2 })), /^warning archive agent: .*2 failing tasks/],
    [mountWith(sampleReport({}, { ageSec: 1200 })), /^warning archive agent: .*for 20 min/],
    [mountWith(sampleReport({ targets: [target({ state: 'full' }), target({ name: 'far' })] })),
      /^warning archive targets: target near is full/],
    [mountWith(sampleReport({ targets: [target({ state: 'down' })] })), /^trouble archive targets/],
    [mountWith(sampleReport({ targets: [target({ badCopies: 1, missingCopies: 1 })] })),
      /^warning archive copies: target near has 1 bad copy/],
    [mountWith(sampleReport({}, { lostContainers: 1, lostBytes: 2048 })),
      /^trouble archive copies: 2\.0 KiB in 1 container/],
    [mountWith(sampleReport({}, { unrecoverableAgeSec: 91_000 })), /^warning .*not recoverable yet/],
    [mountWith(sampleReport({}, { unrecoverableAgeSec: 91_000, complete: false })),
      /^warning .*may not be recoverable yet/],
    [mountWith(sampleReport({}, { uncopiedAgeSec: 4000 })), /^warning archive copies: 2 files/],
    [mountWith(sampleReport({}, { copyOverdueSec: 4000 })), /^warning archive copies: 2 files/],
    [mountWith(sampleReport({}, { recoveryOverdueSec: 4000 })), /^warning .*not recoverable yet/],
    [mountWith(sampleReport({}, { conflicts: 2 })),
      /^trouble archive copies: the contents of 2 files/],
    [mountWith(sampleReport({}, { clockJumpSec: 7200 })),
      /^warning archive copies: a host's clock/],
    [mountWith(sampleReport({}, { failedFiles: 1 })), /^warning archive copies: 1 file could not/],
  ];
  for (const [mount, wanted] of cases) {
    const found = findings(mount);
    t.equal(found.length, 1);
    t.match(found[0], wanted, String(wanted));
  }
  const failed = mountWith(sampleReport({}, { failedFiles: 1 }));
  t.equal(findings(failed, failed).length, 1, 'once per volume');
});

t.test('tape libraries', async (t) => {
  const reportWith = (...pools: object[]): AgentReport => sampleReport(
    { targets: pools.map((more) => target({ tape: { drives: 2, wanted: [], ...more } })) });
  for (const [health, wanted] of [
    [{}, /^$/], [{ faultyDrives: 1 }, /^warning .*1 drive with a fault$/], [{ faultyDrives: 2 }, /^trouble/],
    [{ faultyChangers: 1 }, /changer/], [{ cleaningRequests: 1 }, /cleaning/], [{ rejectedCartridges: 1 }, /rejected/],
    [{ wantedCartridges: 2, wanted: ['A1'] }, /2 absent cartridges .*: A1 and others$/],
    [{ writableCartridges: 1 }, /^note/], [{ writableCartridges: 0 }, /^warning .*0 writable/],
  ] as const) t.match(findings(mountWith(reportWith(health))).join(), wanted);
  const okText = (health: object): string | undefined => ARCHIVE_CHECKS.find(({ name }) => name === 'tape libraries')
    ?.okText({ mounts: [mountWith(reportWith(health))] } as unknown as Facts);
  t.match([okText({ faultyDrives: 0 }), okText({})], [/no faults/, /unknown drive state/]);
  const agent = reportWith({ writableCartridges: 9 }, { writableCartridges: 1 });
  t.strictSame(ARCHIVE.flatMap((m) => 'read' in m && m.name.includes('_tape_') ? m.read({ agent } as Sample) ?? [] : []),
    [4, 1], 'all drives, the emptiest pool, and nothing that is unknown');
});

t.test('the dashboard combines the agents of a volume', async (t) => {
  t.equal(archiveOf([mountWith(null)]), null);
  const panel = archiveOf([mountWith(sampleReport()), mountWith(null), mountWith(sampleReport(
    { targets: [target({ name: 'far', state: 'down', errors: 4 })] }, { ageSec: 9, queued: 7 }))]);
  t.strictSame(panel?.agents.map((a) => a.state), ['running', 'not running', 'running']);
  t.strictSame(panel?.targets.map((one) => [one.name, one.state, one.errors]),
    [['near', 'up', 0], ['far', 'down', 7]]);
  t.equal(panel?.volume?.queued, 0, 'the newest figures');
  t.strictSame(panel?.stages, { count: 8, meanSecs: 0.52625, p99BelowSecs: 10 });
});

const skip = spawnSync('promtool', ['--version']).status === 0 ? false : 'no promtool';
t.test('alerts fire', { skip }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-rules');
  t.teardown(remove);
  const test = (alert: string, fires: boolean, series: Record<string, string>): object => ({
    interval: '1m',
    input_series: Object.entries(series).map(([name, values]) => ({ values, series:
      `scoutfs_${name.includes('{') ? name.replace('{', '{fsid="1",') : `${name}{fsid="1"}`}` })),
    promql_expr_test: [{ eval_time: '30m', exp_samples: fires ? [{ labels: '{}', value: 1 }] : [],
      expr: `count(ALERTS{alertstate="firing",alertname=~"Scoutfs(Archive)?${alert}"})` }],
  });
  const late = (age: number): Record<string, string> => ({ archive_uncopied_bytes: '9x30',
    archive_uncopied_age_seconds: `${age}x30`, archive_copy_delay_seconds: '7200x30' });
  const tests = [
    test('.*', false, { server_connected: '1x30' }),
    test('.*', false, { server_connected: '1x30', archive_agent_up: '1x30', ...late(7300),
      'archive_targets{state="up"}': '2x30', archive_bad_copies: '0x30' }),
    test('.*', false, { 'quorum_members{state="down"}': '0x30', quorum_spare_members: '1x30' }),
    test('.*', false, { corruptions_present: '0x30', corruptions_total: '2x30',
      volume_unmountable: '0x30', log_merge_stalled: '0x30', scrub_time_seconds: '0x30' }),
    test('CorruptMetadata', true, { corruptions_present: '1x30' }),
    test('CorruptMetadata', true, { corruptions_present: '0x30', corruptions_total: '0x10 1x20' }),
    test('VolumeUnmountable', true, { volume_unmountable: '1x30' }),
    test('MergeStalled', true, { log_merge_stalled: '0x10 1x20' }),
    test('ScrubOverdue', true, { scrub_time_seconds: '-1400000x30' }),
    test('DumpOverdue', false, { dump_time_seconds: '-80000x30' }),
    test('DumpOverdue', true, { dump_time_seconds: '-100000x10 stale' }),
    test('DumpOverdue', false,
      { dump_time_seconds: '-100000x30', dump_period_seconds: '90000x30' }),
    test('DumpOverdue', true, { dump_time_seconds: '-200000x30', dump_period_seconds: '90000x30' }),
    test('MemberDown', true, { 'quorum_members{state="down"}': '0x10 1x20' }),
    test('QuorumNoSpare', true, { quorum_spare_members: '1x10 0x20' }),
    test('SpaceLow', true,
      { volume_size_bytes: '100x30', volume_free_bytes: '20x30', volume_reserved_bytes: '18x30' }),
    test('AgentDown', true, { server_connected: '1x30', archive_agent_up: '1x10 0x20' }),
    test('AgentDown', true, { server_connected: '1x30', archive_agent_up: '1x10 stale' }),
    test('CopiesOverdue', true, late(11_000)),
    ...[89_000, 91_000].map((age) => test('ChangesUnrecoverable', age > 90_000, { ...late(0),
      archive_unrecoverable_age_seconds: `${age}x30`, archive_copy_max_delay_seconds: '86400x30' })),
    test('CopiesOverdue', true, { ...late(7000), archive_copy_overdue_seconds: '4000x30' }),
    test('ChangesUnrecoverable', true, { archive_unrecoverable_age_seconds: '7000x30',
      archive_recovery_overdue_seconds: '4000x30' }),
    test('DataLost', true, { archive_lost_bytes: '5x30' }),
    test('Conflict', true, { archive_conflicts: '1x30' }),
    test('OpenTip', true, { archive_open_tips: '1x30' }),
    test('OpenTip', false, { archive_open_tips: '0x30' }),
    test('TargetExpires', true, { archive_expiring_targets: '1x30' }),
    test('TargetExpires', false, { archive_expiring_targets: '0x30' }),
    test('RepeatedCopies', true, { archive_repeated_bytes: '5x30' }),
    test('RepeatedCopies', false, { archive_repeated_bytes: '0x30' }),
    test('KitOutdated', true, { archive_kit_outdated: '1x30' }),
    test('KitOutdated', false, { archive_kit_outdated: '0x30' }),
    test('ClockJump', true, { archive_clock_jump_seconds: '86400x30' }),
    test('BadCopies', true, { archive_bad_copies_found_total: '0x10 1x20' }),
    test('TargetUnavailable', true, { 'archive_targets{state="full"}': '1x30' }),
    test('Tape.*', false, { archive_tape_faulty_drives: '0x30', archive_tape_writable_cartridges: '2x30' }),
    ...Object.entries({ Fault: 'faulty_changers', NeedsCleaning: 'cleaning_requests', Wanted: 'wanted_cartridges',
      Rejected: 'rejected_cartridges', PoolLow: 'writable_cartridges' })
      .map(([alert, name]) => test(`Tape${alert}`, true, { [`archive_tape_${name}`]: '1x30' })),
    test('TargetErrors', true, { archive_target_errors_total: '0+1x30' }),
    test('AgentFailing', true, { archive_status_age_seconds: '1000x30' }),
    test('TaskOverdue', false, { 'archive_task_overdue{task="sweep"}': '0x30' }),
    test('TaskOverdue', true, { 'archive_task_overdue{task="sweep"}': '0x10 1x20' }),
    test('StageSlow', true, { 'archive_stage_duration_seconds_bucket{le="600"}': '0x30',
      'archive_stage_duration_seconds_bucket{le="3600"}': '0+1x30',
      'archive_stage_duration_seconds_bucket{le="+Inf"}': '0+1x30' }),
  ];
  const path = join(dir, 'test.yml');
  writeFileSync(path,
    JSON.stringify({ rule_files: [join(repoDir, 'packaging', 'prometheus-rules.yml')], tests }));
  const r = spawnSync('promtool', ['test', 'rules', path], { encoding: 'utf8' });
  t.equal(r.status, 0, 'promtool test rules', { output: r.stdout + r.stderr });
});
