/**
 * The promises of docs/monitoring.md, on a fake host with the real checks: the checks after
 * `setup`, the recovery point, and which changes cause a notification. Under real systemd:
 * test/failover/watch.test.ts.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { dumpRecordPath } from '../../host/admin/doctor/dump_check.js';
import type { SetupFacts } from '../../host/admin/doctor/finding.js';
import { needsAttention } from '../../host/admin/doctor/finding.js';
import { setupEntries } from '../../host/admin/doctor/setup_probe.js';
import { verdictOf } from '../../host/admin/doctor/verdict.js';
import { checkProgram, deliver } from '../../host/admin/notify_program.js';
import type { ArchiveStatus } from '../../host/archiver.js';
import type { StatusFacts } from '../../host/cli/archive/status_verdict.js';
import { verdictLines } from '../../host/cli/archive/status_verdict.js';
import { terminalLines } from '../../host/cli/commands/doctor.js';
import type { Clock } from '../../host/env/clock.js';
import { realClock } from '../../host/env/clock.js';
import type { UnitState } from '../../host/env/os/systemd.js';
import { REPORT_FILE } from '../../host/observe/archive/agent_report.js';
import { STARTING } from '../../host/super/host_sync.js';
import type { Host } from './watch_host.js';
import { DAY_SEC, DUMPS_OFF, DUMP_FAILED, DUMP_SERVICE, DUMP_TIMER, EMPTIED, HEALTHY, NOT_UPLOADED,
  NOW_SEC, NO_AGENT, REMOUNTED, REWORDED, Timer, UNMOUNTED, check, device, dir, down, factsOf, io,
  members, systemOf, withTarget, withoutStatus } from './watch_host.js';

t.test('the checks after setup', async (t) => {
  const ran = (days: number, passed = true): SetupFacts['runs']['dump'] =>
    ({ sec: NOW_SEC - days * DAY_SEC, passed });
  const masked = { isMasked: true, isActive: false };
  const history = (state: Partial<UnitState>): Host =>
    ({ units: { 'scoutfs-history@mnt-a.service': { isActive: false, ...state } } });
  const rows: [Host, RegExp][] = [
    [{}, /^$/],
    [{ days: 400, runs: { dump: ran(1), scrub: ran(14) } }, /^$/],
    [{ days: 400, runs: { dump: null },
      units: { [DUMP_TIMER]: masked, 'scoutfs-scrub.timer': masked } }, /^$/],
    [DUMPS_OFF, /^the hourly metadata dumps are off.* scoutfs setup \/mnt\/a$/],
    [{ ...DUMPS_OFF, setup: { mount: null } }, /^the hourly.* scoutfs setup \/mnt\/a$/],
    [{ units: { 'scoutfs-doctor.timer': { isEnabled: false } } }, /^the regular health check/],
    [{ units: { 'scoutfs-supervisor@mnt-a.service': { isActive: false } } }, /after a crash/],
    [{ units: { 'scoutfs-doctor.service': { exitStatus: 3 } } }, /^notifications are not/],
    [{ units: { 'scoutfs-fenced.service': { isEnabled: false } } }, /at the next boot/],
    [history({ isRestarting: true }), /^its history view is down: scoutfs-history@mnt-a/],
    [history({ hasFailed: true }), /^its history view is down/],
    [history({ hasFailed: true, isEnabled: false }), /^$/],
    [history({}), /^$/],
    [{ ...history({ hasFailed: true }), ...UNMOUNTED }, /^$/],
    [{ setup: { units: 'unknown' } }, /not checked/],
    [{ setup: { options: ['cluster_key=/etc/key'] } }, /next mount will fail/],
    [{ setup: { record: null }, units: { 'scoutfs-doctor.timer': { isEnabled: false } } }, /^$/],
    [{ ...DUMPS_OFF, setup: { record: null } }, /^the hourly/],
    [REMOUNTED, /not uploaded to all targets/],
    [{ ...REMOUNTED, ...NOT_UPLOADED }, /^.*not uploaded to target t-1.*$/],
    [DUMP_FAILED, /^the last metadata dump has failed/],
    [{ runs: { dump: ran(1.1) } }, /^a dump is overdue.*26\.4 h/],
    [{ runs: { dump: ran(4) }, setup: { dumpPeriodSec: 3 * DAY_SEC } }, /^$/],
    [{ runs: { dump: ran(4.1) }, setup: { dumpPeriodSec: 3 * DAY_SEC } }, /^a dump is overdue/],
    [{ runs: { dump: ran(-30) } }, /^a dump is overdue: the clock/],
    [{ days: 15 }, /^a scrub is overdue/],
    [{ runs: { scrub: ran(1, false) } }, /bad blocks/],
    [{ runs: { drill: ran(180) } }, /^a drill is overdue/],
    [{ runs: { drill: ran(1, false) } }, /drill has failed/],
    [{ report: { kitSec: null } }, /no recovery kit/],
    [{ report: { lacksOwnership: true } }, /^the volume does not own its archive/],
    [EMPTIED, /^target t-1 lacks archived objects/],
    [withoutStatus(60), /^$/],
    [withoutStatus(1200), /^the agent has not read the archive's status for 20 min/],
    [{ setup: { record: null, hasFailedSetup: true } }, /^its background setup has failed.*t\/a$/],
  ];

  for (const [host, expected] of rows) {
    const found = (await check(host)).findings.filter(needsAttention);
    t.match(found.map((f) => `${f.text} ${f.advice}`).join('\n'), expected, JSON.stringify(host));
  }
});

t.test('a host without a notification program', async (t) => {
  const adviceOf = async (host: Host): Promise<unknown[]> => (await check(host)).findings
    .filter(({ text }) => text.includes('notifications')).map((f) => [f.level, f.advice]);
  const setup = { lacksNotify: true };

  t.strictSame(await adviceOf({ setup }), [['note', 'scoutfs setup --notify PROGRAM /mnt/a']]);
  t.strictSame(await adviceOf({}), []);
  t.strictSame(await adviceOf({ setup, units: { 'scoutfs-doctor.timer': { isMasked: true } } }), []);

  const facts = await factsOf({ setup });
  for (const isVerbose of [false, true]) {
    const lines = terminalLines(facts, verdictOf(facts), isVerbose, { ...io, columns: 0 });
    t.equal(lines.filter((line) => line.includes('sends no notifications')).length, 1);
    t.match(lines[0], /^No problems found/);
  }
});

t.test("a kit that was written after the agent's report", async (t) => {
  const outdated = { kitSec: 5, kitOutdated: true as const };
  for (const report of [{ kitSec: null }, outdated]) {
    const { findings, volumes } = await check({ report, mount: { kitSec: 9 } });
    t.strictSame(findings.filter(needsAttention), []);
    t.hasStrict(volumes, [{ recovery_point_sec: 77, last: { kit_sec: 9 } }]);
  }

  const { findings } = await check({ report: outdated, mount: { kitSec: 5 } });
  t.match(findings.filter(needsAttention), [{ text: /kit is outdated/ }], 'the same kit');
});

t.test('a join that the background setup has cancelled', async (t) => {
  const wants = 'mnt-a.mount.wants';
  const link = { [`/etc/systemd/system/${wants}/scoutfs-setup@mnt-a.service`]: '' };
  const found = (files: Record<string, string>): string => verdictOf({
    nowSec: NOW_SEC, isRoot: true, mounts: [], dead: [], volumes: [], logs: [], clusters: [],
    system: { ...systemOf(files), names: () => [wants] },
  }).findings.filter((f) => f.check === 'setup').map((f) => f.text).join();

  t.match(found(link), 'has not joined its cluster');
  t.equal(found({ ...link, '/etc/fstab': '/dev/d /mnt/a scoutfs _netdev' }), '', 'still waiting');
  t.equal(found({}), '');
});

t.test('a mounted volume of setup without its line in fstab', async (t) => {
  const record = { '/var/lib/scoutfs/health/mnt-a.setup': '{"sec":1,"fsid":"1","archiveId":"a"}' };
  const line = '/dev/d /mnt/a scoutfs _netdev';
  const found = async (files: Record<string, string>): Promise<string> =>
    (await check({ files })).findings.filter((f) => f.check === 'setup').filter(needsAttention)
      .map((f) => f.text).join();

  t.match(await found({ ...record, '/etc/fstab': `#${line}` }), 'may not be mounted at boot');
  t.equal(await found({ ...record, '/etc/fstab': line }), '');
  t.equal(await found({}), '', 'another volume');
});

t.test('the forecast for data space', async (t) => {
  const level = async (free: number, host: Host = {}): Promise<string | undefined> => {
    const space = `data total 100 free ${free}\nbefore secs_since ${DAY_SEC} data 90\n`;
    return (await check({ ...host, space })).findings.find((f) => f.check === 'space')?.level;
  };

  t.equal(await level(50), 'note');
  t.equal(await level(50, NO_AGENT), 'warning');
  t.equal(await level(10), 'warning');
});

t.test('only volumes of setup get these checks', async (t) => {
  const count = (files: Record<string, string>): number => setupEntries(systemOf(
    { '/etc/fstab': '/dev/d /mnt/a scoutfs metadev_path=/dev/m 0 0\n', ...files })).length;
  const dropIn = { [`/etc/systemd/system/${DUMP_SERVICE}.d/10-setup.conf`]: '' };

  t.equal(count({}), 0, 'a line that the administrator has written');
  t.equal(count(dropIn), 1, 'the setup of release 0.4.0');
  t.equal(count({ '/etc/scoutfs/mnt-a/policy.yaml': '' }), 1, 'an interrupted setup');
  t.equal(count({ ...dropIn, '/etc/fstab': '' }), 0, 'an undone setup');
  t.equal(count({ '/etc/systemd/system/mnt-a.mount.wants/scoutfs-setup@mnt-a.service': '' }), 1,
    'a setup that continues in the background');
});

t.test("doctor's recovery point needs present evidence", async (t) => {
  t.equal((await check({})).volumes[0]?.recovery_point_sec, 77);
  for (const host of [NO_AGENT, down('t-1'), { volume: { lostContainers: 1 } },
    { report: { kitSec: null } }, { runs: { drill: { sec: NOW_SEC, passed: false } } },
    { report: { kitOutdated: true as const } }, { setup: { mount: null } }]) {
    t.equal((await check(host)).volumes[0]?.recovery_point_sec, null, JSON.stringify(host));
  }
});

t.test('the loss of the archive is reported although tasks were already failing', async (t) => {
  const timer = new Timer();
  t.match(await timer.run({ report: { failingLoops: 2 } }), '2 failing tasks');
  t.match(await timer.run({ report: { failingLoops: 2, lacksOwnership: true } }), 'does not own');
});

t.test('a missing object hides no later fault', async (t) => {
  const timer = new Timer();
  t.match(await timer.run(EMPTIED), 'lacks archived objects');
  t.match(await timer.run({ report: { ...EMPTIED.report, failingLoops: 1 } }), 'failing task');
});

t.test('only a new sample ends the alert on missing objects', async (t) => {
  const timer = new Timer();
  await timer.run(EMPTIED);

  t.match(await timer.run(down('t-1')), /Not confirmed as repaired:\n.*lacks archived objects/,
    'the agent restarts during an outage');
  t.ok((await check(down('t-1'))).undecided.includes('archive objects'));

  const targets = (down('t-2').report?.targets ?? [])
    .map((target) => (target.state === 'up' ? { ...target, lacksObjects: false } : target));
  t.match(await timer.run({ report: { targets } }), /No longer found:\n[^]*lacks archived objects/,
    'the outage of another target does not matter');
});

t.test('a lost identity file', async (t) => {
  const timer = new Timer();
  const lost = withTarget({ lacksIdentity: true });

  t.match(await timer.run(lost), /New:\n.*t-1 cannot be decrypted[^]*kit .*--install/);
  t.match(await timer.run({ report: { ...lost.report, failingLoops: 1 } }), /New:\n.*failing task/);
  t.match(await timer.run({}), HEALTHY);
});

t.test('the verdict of archive status', async (t) => {
  const healthy = { at: 3_600_000, unrecoverableAgeMs: 600_000, uncopied: { complete: true },
    lost: { containers: 0 }, noData: { files: 0 }, failed: { files: 0 }, conflicts: { files: 0 },
    uncatalogued: { inodes: 0 }, uninspectedContainers: 0, catalogue: { baseMs: 1 },
    targets: [{ reachable: true, problems: [] }], agents: [{ alive: true }], lastOnce: null,
    owner: { owned: true }, overdue: { copyMs: 0, recoveryMs: 0 } };
  const text = (change: object, more: Partial<StatusFacts> = {}): string => verdictLines({
    status: { ...healthy, ...change } as unknown as ArchiveStatus, problems: [],
    isKitOutdated: false, isFeedStalled: false, ...more }, io).join('\n');

  t.match(text({}), /^No problems found\.\n.* up to 1970-01-01 00:50:00 UTC \(10 min ago\)\.$/);
  t.match(text({ agents: [] }), /^1 warning\.\n.*no agent[^]*No recovery point/);
  t.match(text({ agents: [], unrecoverableAgeMs: 0 }), 'recoverable up to');
  t.match(text({ overdue: { copyMs: 7_200_000, recoveryMs: 0 } }), /^1 warning/);
  t.match(text({}, { isFeedStalled: true }), /^1 warning[^]*No recovery point/);
  for (const change of [{ targets: [] }, { targets: [{ reachable: false, problems: [] }] },
    { lost: { containers: 1 } }, { catalogue: { baseMs: null } }, { uninspectedContainers: 1 },
    { unrecoverableAgeMs: 0, uncopied: { complete: false } }]) {
    t.match(text(change), 'No recovery point', JSON.stringify(change));
  }
});

t.test('one message for a fault, and one for its repair', async (t) => {
  const timer = new Timer();
  for (const host of [DUMPS_OFF, NO_AGENT, down('t-1')]) {
    t.equal(await timer.run({}), '');
    t.equal(await timer.run(host, {}), '', 'a brief fault');
    t.equal(await timer.run(DUMP_FAILED, host), '', 'two brief faults');
    t.match(await timer.run(host), /: 1 warning\.\n\nNew:\n/);

    timer.reboot();
    t.equal(await timer.run(host), '');
    t.equal(await timer.run({}, host), '', 'a brief repair');
    t.match(await timer.run({}), HEALTHY);
  }
});

t.test('ages and counts are no news, but a second fault is', async (t) => {
  const timer = new Timer();
  const late = (n: number, complete: boolean): Host => ({ days: 15 * n, volume: { complete,
    failedFiles: n, lostContainers: n, lostBytes: n ** 5, uncopiedFiles: n, uncopiedBytes: n ** 6,
    uncopiedAgeSec: 4000 * n, unrecoverableAgeSec: 100_000 * n, ageSec: 1000 * n } });

  t.match(await timer.run(late(1, true)), '1 problem, 5 warnings');
  t.equal(await timer.run(late(500, false)), '');
  t.match(await timer.run(down('t-1')), /New:\n.*t-1/);
  t.match(await timer.run(down('t-1', 't-2')), /New:\n.*t-2[^]*Still present:\n.*t-1/);
  t.match(await timer.run(down('t-1', 't-2', 't-3')), '3 problems');
});

t.test('a reworded finding is no news, and still explains its consequences', async (t) => {
  const timer = new Timer();
  t.match(await timer.run(down('t-1')), 'New:');

  timer.release = REWORDED;
  t.equal(await timer.run(down('t-1')), '');
  t.equal(await timer.run({ ...NOT_UPLOADED, ...down('t-1') }), '');
  t.match(await timer.run({ ...NOT_UPLOADED, ...down('t-2') }), 'New:', 'another target');
});

t.test('an alert that 0.7.0 has stored under another key neither ends nor repeats', async (t) => {
  const timer = new Timer();
  t.match(await timer.run(down('t-1')), 'New:');

  timer.reboot();
  const path = join(timer.root, 'var/state');
  const stored: unknown = JSON.parse(fs.readFileSync(path, 'utf8'));
  fs.writeFileSync(path,
    JSON.stringify(stored, (name, value: unknown) => (name === 'key' ? 'from the text' : value)));

  t.equal(await timer.run(down('t-1')), '');
  t.match(await timer.run(down()), 'No longer found');
});

t.test('an alert that 0.5.0 has stored without an id is not reported as ended', async (t) => {
  const timer = new Timer();
  await timer.run(down('t-1'));

  timer.reboot();
  const path = join(timer.root, 'var/state');
  fs.writeFileSync(path, fs.readFileSync(path, 'utf8').replaceAll('"id":', '"other":'));
  t.notMatch(await timer.run(down('t-1')), 'No longer found');
});

t.test('different faults of one check and subject are different alerts', async (t) => {
  const overdue = (name: 'copy' | 'heal'): Host =>
    ({ report: { tasks: [{ name, successAgeSec: null, overdue: true }] } });
  const writing = (program: string, pid: number): Host =>
    ({ devices: { writers: [{ path: '/m.img', writer: `${program} (${pid})`, program }] } });
  const rows: [Host, Host][] = [
    [overdue('copy'), overdue('heal')],
    [DUMPS_OFF, { units: { 'scoutfs-scrub.timer': { isActive: false } } }],
    [withTarget({ state: 'down' }), withTarget({ state: 'full' })],
    [{ space: 'data total 100 free 5\n' }, { space: 'data total 9 free 9\nmeta total 100 free 5' }],
    [{ runs: { drill: { sec: 1, passed: true } } }, { runs: { drill: { sec: 1, passed: false } } }],
    [writing('dd', 1), writing('mkfs.xfs', 2)],
  ];

  for (const [first, second] of rows) {
    const timer = new Timer();
    t.match(await timer.run(first), 'New:');
    t.match(await timer.run(second), 'New:', JSON.stringify(second));
  }

  const timer = new Timer();
  await timer.run(writing('dd', 1));
  t.equal(await timer.run(writing('dd', 2)), '', 'another process of the same program');
});

t.test('the consequences of a failed target', async (t) => {
  const timer = new Timer();
  await timer.run(down('t-1'));
  t.equal(await timer.run({ ...NOT_UPLOADED, report: { ...down('t-1').report, failingLoops: 2 } }),
    '');
  t.equal(await timer.run(NOT_UPLOADED), '', 'the repair waits for the next dump');
  t.match(await timer.run({}), HEALTHY);

  await timer.run(down('t-1'));
  let sent = '';
  for (let minutes = 0; minutes <= 120; minutes += 5) sent += await timer.run(NOT_UPLOADED);
  t.match(sent, /New:\n.*not uploaded/, 'one that lasts is a fault of its own');
});

t.test('an open alert hides no unrelated fault', async (t) => {
  const record = (name: 'dump_upload' | 'dump_space', fields: object): Host =>
    ({ files: { [dumpRecordPath('a', name)]: JSON.stringify(fields) } });
  const failed = (names: string[] | null): Host =>
    record('dump_upload', { device: '/dev/m', failed: names });
  const rows: [Host, Host, RegExp][] = [
    [down('t-1'), failed(['t-1', 't-2']), /New:\n.*not uploaded to target t-2/],
    [down('t-1'), failed(null), /New:\n.*not uploaded to any target/],
    [{ second: down('t-1') }, NOT_UPLOADED, /New:\n.*not uploaded to target t-1/],
    [{ files: { '/etc/fstab': '/dev/d /mnt/a scoutfs noauto 0 0\n', '/sbin/mount.scoutfs': '' } },
      DUMP_FAILED, /New:\n.*dump has failed/],
    [{ files: { '/proc/7/cmdline': 'node\0/gone.js\0' } }, DUMP_FAILED, /New:\n.*dump has failed/],
    [record('dump_space', { dir: '/dumps', keep: 9, dumpBytes: 1, roomBytes: 5 }), REMOUNTED,
      /New:\n.*not uploaded to all targets/],
  ];

  for (const [open, fault, expected] of rows) {
    const timer = new Timer();
    t.match(await timer.run(open), 'New:');
    t.match(await timer.run({ ...open, ...fault }), expected);
  }
});

t.test('the dump of a mount that does not respond', async (t) => {
  const timer = new Timer();
  const hung = { mount: { files: null } };
  t.match(await timer.run(hung), 'not responding');
  t.equal(await timer.run({ ...hung, ...DUMP_FAILED }), '');
  t.equal(await timer.run(DUMP_FAILED), '', 'the repair waits for the next dump');
  t.match(await timer.run({}), HEALTHY);
});

t.test('an alert without evidence hides its consequences for two hours at most', async (t) => {
  const timer = new Timer();
  await timer.run(down('t-1'));
  await timer.run(NO_AGENT);

  const host = { ...NO_AGENT, ...NOT_UPLOADED };
  t.equal(await timer.run(host), '');
  let sent = '';
  for (let minutes = 0; minutes <= 120; minutes += 5) sent += await timer.run(host);
  t.match(sent, /New:\n.*not uploaded[^]*Not confirmed as repaired:\n.*t-1/);
});

t.test('an upload fails before the agent notices the outage', async (t) => {
  const timer = new Timer();
  const outage = { ...NOT_UPLOADED, ...down('t-1') };
  t.match(await timer.run(NOT_UPLOADED), 'New:');
  for (const host of [REMOUNTED, outage, { ...outage, volume: { copyOverdueSec: DAY_SEC } },
    outage, NOT_UPLOADED]) t.equal(await timer.run(host), '');
  t.match(await timer.run({}), HEALTHY);

  await timer.run(NOT_UPLOADED);
  t.match(await timer.run({ ...outage, ...down('t-2') }), /New:\n.*t-2/, 'another target');
  for (let minutes = 0; minutes < 15; minutes += 5) await timer.run(NOT_UPLOADED);
  t.match(await timer.run(outage), /New:\n.*t-1 is unreachable/, 'a later outage');
});

t.test('a lack of evidence is no repair', async (t) => {
  const timer = new Timer();
  await timer.run(DUMP_FAILED);
  t.equal(await timer.run({ units: { [DUMP_SERVICE]: { exitStatus: null } } }), '', 'a dump runs');

  await timer.run(down('t-1'));
  t.equal(await timer.run(withoutStatus(1)), '', 'the agent starts');
  const targets = (down().report?.targets ?? [])
    .map((target) => ({ ...target, unprobed: true as const }));
  t.equal(await timer.run({ report: { targets } }), '', 'its first probe hangs');
  t.match(await timer.run(NO_AGENT), /no archive agent[^]*Not confirmed as repaired:\n.*t-1/);

  let sent = '';
  for (let minutes = 0; minutes <= 180; minutes += 5) sent += await timer.run(NO_AGENT);
  t.equal(sent, '', 'however long it lasts');
});

t.test('a probe that fails ends no alert', async (t) => {
  const logged = { mount: { logPath: '/log' } };
  const rows: Record<string, [fault: Host, unknown: Host]> = {
    'quorum blocks': [members('absent'), {}],
    'systemd': [DUMPS_OFF, { setup: { units: 'unknown' } }],
    'result of the dump': [DUMP_FAILED, { setup: { units: 'unknown' } }],
    'health record': [{ days: 15 }, { setup: { record: null } }],
    'free space': [{ space: 'data total 100 free 5\n' }, {}],
    'state directory': [{ mount: { stateDir: 'lost' } }, { mount: { stateDir: 'busy' } }],
    'recovery kit': [{ report: { kitSec: null } }, { control: { [REPORT_FILE]: '' } }],
    'sync': [{ control: { 'debug/sync': 'sync no: no loop device\n' } },
      { control: { 'debug/sync': `sync no: ${STARTING}\n` } }],
    'device': [{ devices: { meta: device('read', 1) } }, { devices: { meta: device('silent') } }],
    'sync logs': [{ devices: { syncLogs: { records: null, corruption: 'corrupt' } } },
      { devices: { syncLogs: null } }],
    'log': [{ ...logged, logs: [{ path: '/log', sizeBytes: 2 ** 40, text: '', lines: [] }] },
      logged],
  };

  for (const [name, [fault, unknown]] of Object.entries(rows)) {
    const timer = new Timer();
    t.match(await timer.run(fault), 'New:', name);
    t.notMatch(await timer.run(unknown), 'No longer found', name);
  }
});

t.test('a volume without evidence holds only its own alerts', async (t) => {
  const rows: [fault: Host, repaired: Host][] = [[down('t-1'), {}], [NOT_UPLOADED, {}],
    [members('absent'), members('begun')], [{ units: { 'scoutfs-fenced.service':
      { isEnabled: false } } }, {}], [{ files: { '/proc/meminfo': 'MemAvailable: 1 kB' } }, {}]];

  for (const second of [UNMOUNTED, NO_AGENT]) {
    for (const [fault, repaired] of rows) {
      const timer = new Timer();
      t.match(await timer.run({ ...fault, second }), 'New:');
      t.match(await timer.run({ ...repaired, second }), 'No longer found');
      t.match(await timer.run({ ...fault, second }), 'New:');
    }
  }

  for (const fault of [down('t-1'), NOT_UPLOADED, members('absent')]) {
    const timer = new Timer();
    await timer.run({ ...fault, second: {} });
    t.equal(await timer.run({ ...UNMOUNTED, second: {} }), '', 'its own');
  }
});

t.test('an undelivered message', async (t) => {
  const timer = new Timer();
  timer.isProgramBroken = true;
  for (const host of [DUMPS_OFF, DUMPS_OFF, {}]) await t.rejects(timer.run(host), /not delivered/);

  timer.reboot();
  timer.isProgramBroken = false;
  t.match(await timer.run({}), /No longer found:\n.*dumps are off/);
  t.equal(await timer.run({}), '');
});

t.test('a state that is corrupt, or cannot be written', async (t) => {
  const timer = new Timer();
  fs.writeFileSync(join(timer.root, 'var'), '');
  t.match(await timer.run(DUMPS_OFF), 'New:');
  t.equal(await timer.run(DUMPS_OFF), '');

  fs.truncateSync(join(timer.root, 'run/state'), 20);
  t.match(await timer.run(DUMPS_OFF), 'New:');
});

t.test('the program', async (t) => {
  const path = join(dir, 'a b; $c');
  const write = (text: string, mode = 0o755): string => {
    fs.writeFileSync(path, text);
    fs.chmodSync(path, mode);
    return path;
  };
  const send = (script: string, clock = realClock): Promise<void> =>
    deliver(clock, write(`#!/bin/sh\n${script}\n`), 'text\n', { PATH: '/usr/bin:/bin' });
  const fast: Clock = { ...realClock, after: (ms, fn) => realClock.after(ms / 500, fn) };

  t.throws(() => { checkProgram(path); }, /without arguments/);
  t.throws(() => { checkProgram(write('', 0o644)); }, /chmod \+x/);
  t.throws(() => { checkProgram(write('', 0o777)); }, /other users/);
  t.throws(() => { checkProgram(write('#!/bin/sh\r\n')); }, /line ends/);

  const shared = fs.mkdtempSync(join(dir, 'shared'));
  fs.symlinkSync(write(''), join(shared, 'link'));
  fs.symlinkSync(join(shared, 'link'), join(dir, 'link'));
  t.doesNotThrow(() => { checkProgram(join(dir, 'link')); });
  fs.chmodSync(shared, 0o777);
  for (const parent of [shared, dir]) {
    t.throws(() => { checkProgram(join(parent, 'link')); }, /who can change .*shared/);
  }

  await send('cat >"$0.out"');
  t.equal(fs.readFileSync(`${path}.out`, 'utf8'), 'text\n');
  await t.rejects(send('echo no route >&2; exit 7'), /status 7 \(no route\)/);
  await t.rejects(send('sleep 100', fast), /within 60 s and was killed/);
});

const AS_ROOT = { skip: process.geteuid?.() !== 0 && 'needs root' };

t.test('a program of another user', AS_ROOT, async (t) => {
  const parent = fs.mkdtempSync(join(dir, 'owned'));
  const path = join(parent, 'notify');
  fs.writeFileSync(path, '', { mode: 0o755 });
  t.doesNotThrow(() => { checkProgram(path); });

  fs.chownSync(path, 1234, 0);
  t.throws(() => { checkProgram(path); }, /can be changed by other users/);
  fs.chownSync(path, 0, 0);
  fs.chownSync(parent, 1234, 0);
  t.throws(() => { checkProgram(path); }, /who can change .*owned/);
});
