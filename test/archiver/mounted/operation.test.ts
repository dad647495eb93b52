/**
 * Operating the archive manager on real mounts: the demo and the commands that it prints, metrics,
 * `doctor`, `report`, the dashboard, unmounting, and the systemd unit.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { CheckedFinding } from '../../../host/admin/doctor/examine.js';
import { Background } from '../../lib/background.js';
import { Browser, skipWithoutBrowser } from '../../lib/browser.js';
import { Rig, freePort, nightly, skipUnlessNightly, skipWithoutFuse } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';
import { boot, skipWithoutSystemd } from '../../lib/systemd.js';
import { until } from '../../lib/until.js';
import { agentsOf } from './demo_agents.js';

const how = { skip: skipWithoutFuse(), timeout: 600_000 };
const nightlyOnly = { ...how, skip: how.skip || skipUnlessNightly() };
const WAIT_MS = 180_000;
const SECRET = 'wJalrXUtnFEMIK7MDENGbPxRfiCYDUMMYKEY';
t.setTimeout(1_800_000);

function start(rig: Rig, ...args: string[]): Background {
  return new Background(spawn(process.execPath, [programPath('scoutfs'), ...args],
    { env: rig.env, stdio: ['ignore', 'pipe', 'pipe'] }));
}

/** Runs the first `count` archive commands that the demo has printed. @returns their outputs */
function tryDemo(rig: Rig, printed: string, count = Infinity): string[] {
  const scoutfs = `scoutfs() { "${process.execPath}" "${programPath('scoutfs')}" "$@"; }`;
  const lines = printed.split('\n').filter((line) => /scoutfs archive|for i/.test(line));
  return lines.slice(0, count).map((line) =>
    execFileSync('bash', ['-ec', `${scoutfs}; npx() { "$@"; }; ${line}`],
      { encoding: 'utf8', env: rig.env, timeout: WAIT_MS }));
}

const ROUND_TRIP = [/^copied 1 file/, /^released 1 file, 6\.6 MiB\noffline +copied /,
  /^1000000\nonline +copied /, /^$/, /\n[\d.]+ \w+ +[\d.]+ MiB .* 21 +\//];

void t.test('the demo', how, async (tt) => {
  const rig = new Rig('archive-demo');
  const folder = join(rig.dir, "it's a demo");
  const mnt = join(folder, 'mnt');
  tt.teardown(() => {
    rig.scoutfs('umount', '-l', '-t', '20', mnt);
    rig.end();
  });
  const printed = rig.must('demo', '--archive', '-P', String(await freePort()), folder);
  if (nightly()) {
    tt.match(tryDemo(rig, printed), ROUND_TRIP);
    const sizeOf = (path: string): number => fs.statSync(path).size;
    const written = fs.readdirSync(mnt).reduce((sum, name) => sum + sizeOf(join(mnt, name)), 0);
    tt.ok(written > sizeOf(join(folder, 'data.img')) && written < 2 ** 30, 'a small overflow');
  } else {
    // The last two commands overflow the device, which `never_full` covers.
    const expected = ROUND_TRIP.slice(0, -2);
    tt.match(tryDemo(rig, printed, expected.length), expected);
  }

  rig.must('demo', '--archive', folder);
  tt.equal(agentsOf(rig).length, 1, 'a second run starts no second agent');

  const fd = fs.openSync(join(mnt, 'numbers'), 'r');
  tt.match(rig.scoutfs('umount', mnt), { status: 1, err: /is in use: .*numbers/ });
  fs.closeSync(fd);
  tt.equal(agentsOf(rig).length, 1, 'a failed unmount leaves the agent running');

  // The kernel shortens its name to that of an agent.
  const script = join(rig.dir, 'scoutfs-archive-import');
  fs.writeFileSync(script, '#!/bin/sh -e\nread -r line\n', { mode: 0o755 });
  const job = spawn(script, ['scoutfs', 'archive', 'run'], { cwd: mnt });
  const ended = once(job, 'exit');
  tt.match(rig.scoutfs('umount', mnt), { status: 1, err: /is in use: .*scoutfs-archive/ });
  job.stdin.on('error', () => undefined).end('\n');
  tt.strictSame(await ended, [0, null], "an unmount does not stop the site's script");

  tt.match(rig.scoutfs('umount', mnt),
    { status: 0, err: /stopped the archive agent\n(.*: waiting: .*\n)*$/ });
  tt.strictSame(agentsOf(rig), []);
});

void t.test('the demo of three nodes', nightlyOnly, async (tt) => {
  const rig = new Rig('archive-demo3');
  const demo = start(rig, 'demo', '--archive', '--nodes', '3', '-P', String(await freePort()),
    join(rig.dir, 'demo'));
  tt.teardown(async () => {
    demo.child.kill('SIGINT');
    await demo.ended;
    rig.end();
  });
  await until(() => demo.out.includes('Ctrl-C unmounts'), 'the demo', WAIT_MS);
  tt.equal(agentsOf(rig).length, 3);
  tt.match(tryDemo(rig, demo.out), ROUND_TRIP, 'released on one node, read on another');
  demo.child.kill('SIGINT');
  tt.equal(await demo.ended, 0, demo.err);
  tt.notMatch(demo.out, /cannot unmount cleanly/);
  tt.strictSame(agentsOf(rig), []);
});

void t.test('monitoring', how, async (tt) => {
  const rig = new Rig('archive-<b>&monitoring');
  const started: Background[] = [];
  tt.teardown(() => {
    for (const { child } of started) child.kill('SIGKILL');
    rig.end();
  });
  await rig.mkfs();
  const port = await freePort();
  rig.mount(`metrics=${port}`);
  const metric = (name: string): unknown => {
    const json = fs.readFileSync(join(rig.control, 'debug/metrics'), 'utf8');
    return (JSON.parse(json) as Record<string, unknown>)[`scoutfs_archive_${name}`];
  };
  const doctor = (): string[] =>
    (JSON.parse(rig.scoutfs('doctor', '--json', rig.mnt).out) as { findings: CheckedFinding[] })
      .findings.filter((f) => f.check.startsWith('archive'))
      .map((f) => `${f.level} ${f.check}: ${f.text}`);
  tt.equal(rig.scoutfs('archive', 'run', '-p', rig.mnt).status, 1);
  tt.strictSame([doctor(), metric('agent_up')], [[], undefined], 'nothing without an archive');

  // A command target can print anything, including its credentials.
  const [policy, store, broken] =
    [join(rig.dir, 'policy'), join(rig.dir, 'store'), join(rig.dir, 'broken')];
  fs.writeFileSync(store, `#!/bin/sh
if [ -e '${broken}' ]; then echo 'bad key ${SECRET}' >&2; exit 77; fi
f='${rig.dir}/tape/'$2
case $1 in
  put) mkdir -p "\${f%/*}" && cat >"$f" ;;
  get) [ -e "$f" ] || exit 66; tail -c +$((\${3:-0} + 1)) "$f" | head -c "\${4:--0}" ;;
  list) [ ! -d '${rig.dir}/tape' ] || find '${rig.dir}/tape' -type f -printf '%P %s\\n' ;;
  delete) rm -f "$f" ;;
esac\n`, { mode: 0o755 });
  fs.writeFileSync(policy, JSON.stringify({ after: '1h',
    targets: { near: { folder: join(rig.dir, 'near') }, tape: { command: store } } }));
  rig.must('archive', 'init', '-p', rig.mnt, policy);
  tt.match(doctor(), [/^warning archive agent: no archive agent is running/]);

  const [copied, waiting] = [join(rig.mnt, 'copied'), join(rig.mnt, 'waiting')];
  fs.writeFileSync(copied, 'x'.repeat(5000));
  fs.writeFileSync(waiting, 'y'.repeat(3000));
  rig.must('archive', 'copy', copied);
  rig.must('archive', 'release', copied);
  fs.writeFileSync(broken, '');
  const agent = start(rig, 'archive', 'run', '-p', rig.mnt);
  started.push(agent);
  tt.equal((await fs.promises.readFile(copied)).length, 5000);
  await until(() => metric('uncopied_bytes') === 3000 &&
    metric('archived_bytes') === 5000 && (metric('targets') as { up: number }).up === 1 &&
    JSON.stringify(metric('task_success_age_seconds') ?? {}).includes('"copy"') &&
    JSON.stringify(metric('stage_duration_seconds')).includes('1'), 'the figures', WAIT_MS);
  const text = await (await fetch(`http://127.0.0.1:${port}/metrics`)).text();
  tt.match(text, /^scoutfs_archive_agent_up\{.*\} 1$/m);
  tt.match(text, /^scoutfs_archive_task_success_age_seconds\{task="copy",.*\} [\d.]+$/m);
  tt.match(text, /^scoutfs_archive_task_overdue\{task="sweep",.*\} 0$/m);
  tt.match(text, /^scoutfs_archive_targets\{state="refused",.*\} 1$/m);
  tt.match(text, /^scoutfs_archive_stage_duration_seconds_bucket\{.*le="43200",.*\} 1$/m);
  await tt.test('promtool', { skip: spawnSync('promtool', ['--version']).status === 0 ? false
    : 'no promtool' }, async (t3) => {
    t3.match(spawnSync('promtool', ['check', 'metrics'], { input: text }), { status: 0 });
  });
  tt.ok(doctor().includes('warning archive targets: target tape refuses access'));

  rig.must('report', '--names', join(rig.dir, 'report.tgz'));
  const report = execFileSync('tar', ['-xzOf', join(rig.dir, 'report.tgz')], { encoding: 'utf8' });
  tt.match(report, '"name":"tape","kind":"command","state":"refused"');
  tt.notOk(report.includes(SECRET), 'the report contains no message from a target');

  await tt.test('dashboard', { skip: skipWithoutBrowser() }, async (t3) => {
    const dashboard = start(rig, 'dashboard', rig.mnt);
    started.push(dashboard);
    await until(() => /http:\S+/.test(dashboard.out), 'the address', WAIT_MS);
    const page = await Browser.start();
    t3.teardown(() => page.end());
    await page.setViewport({ width: 390 });
    await page.open(/http:\S+/.exec(dashboard.out)?.[0] ?? '');
    const panel = 'document.querySelector(".archive")?.textContent';
    await page.until(`${panel}?.includes("No copy yet2.9 KiB1 file")`);
    await page.until(`/Copy rate[0-9. KMi]+B.s/.test(${panel})`);
    t3.match(await page.value(panel), rig.mnt, 'text stays text');
    t3.match(await page.value('document.querySelector("#status").textContent'), 'tape: refused');
    t3.ok(await page.value('document.documentElement.scrollWidth <= 390'), 'fits a phone');
    t3.strictSame(page.errors, []);
    dashboard.child.kill('SIGINT');
    await dashboard.ended;
  });

  process.kill(rig.daemonPid, 'SIGSTOP');
  const whileStopped = doctor();
  process.kill(rig.daemonPid, 'SIGCONT');
  tt.strictSame(whileStopped, [], 'doctor does not wait for a stopped mount');

  agent.child.kill('SIGTERM');
  tt.equal(await agent.ended, 0, agent.err);
  tt.strictSame([metric('agent_up'), metric('uncopied_bytes')], [0, undefined]);
});

void t.test('the systemd unit', { ...how, skip: nightly() ? skipWithoutSystemd() : 'nightly only' },
  async (tt) => {
    const rig = new Rig('archive-systemd');
    tt.teardown(() => { rig.end(); });
    await rig.mkfs();
    rig.mount();
    fs.writeFileSync(join(rig.dir, 'policy'), `targets: {near: {folder: ${rig.dir}/near}}\n`);
    fs.writeFileSync(join(rig.mnt, 'file'), 'staged\n');
    rig.must('archive', 'init', '-p', rig.mnt, join(rig.dir, 'policy'));
    for (const step of ['copy', 'release']) rig.must('archive', step, join(rig.mnt, 'file'));
    rig.umount();
    const unit = 'scoutfs-archive@srv-volume.service';
    fs.writeFileSync(join(rig.dir, 'use'), `exec >${rig.dir}/seen 2>&1
timeout 200 cat /srv/volume/file
systemctl stop srv-volume.mount; echo "stop $?"
systemctl show ${unit} -p ActiveState -p Result | sort
systemctl poweroff --no-block 2>/dev/null\n`);
    const output = boot(rig.dir, {
      'srv-volume.mount': `[Mount]\nWhat=${rig.data}\nWhere=/srv/volume\nType=scoutfs\n` +
        `TimeoutSec=200\nOptions=metadev_path=${rig.meta},quorum_slot_nr=0,_netdev\n`,
      'use.service': '[Unit]\nWants=srv-volume.mount\nAfter=srv-volume.mount\n' +
        `[Service]\nType=oneshot\nExecStart=/bin/bash ${rig.dir}/use\n`,
      'test.target': '[Unit]\nRequires=use.service\nAfter=use.service\n',
    }, `set -e; mkdir -p /srv/volume
"${process.execPath}" "${programPath('scoutfs')}" install-helpers >/dev/null
systemctl --root=/ enable ${unit}\n`);
    tt.equal(fs.readFileSync(join(rig.dir, 'seen'), 'utf8'),
      'staged\nstop 0\nActiveState=inactive\nResult=success\n',
      'it starts and stops with its mount', { output });
  });
