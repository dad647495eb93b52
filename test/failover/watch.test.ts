/**
 * A host that boots systemd monitors itself after `setup --notify`: each fault causes one
 * notification, and its repair another. The first case waits for the timer, and the others start
 * its service.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { SingleHost, skipWithoutSingleHost, sparseDevices } from '../lib/single_host.js';
import { until } from '../lib/until.js';

/** The name has what a unit file would expand. */
const PROGRAM = '\'/root/notify "%n" $HOME\\x\'';
const SCRIPT = '#!/bin/sh\n[ ! -e /root/broken ] && cat >>/root/messages';
const DUMP_UNIT = 'scoutfs-dump@dev-mapper-a.meta';
const HEALTH_DIR = '/var/lib/scoutfs/health';
const REPORT = '/run/scoutfs/f.*/archive_agent';
const DAEMON = '$(cut -d " " -f 1 /run/scoutfs/.mounts/*/pid)';
const SETUP = 'scoutfs setup /mnt/a';
/** The recovery point can follow a repair by minutes. */
const HEALTHY = /^No problems found/;

const timerEvery = (span: string): string => `cd /etc/systemd/system
  mkdir -p scoutfs-doctor.timer.d
  printf '%s\\n' [Timer] OnActiveSec= On{Active,UnitInactive}Sec=${span} AccuracySec=1 \\
    >scoutfs-doctor.timer.d/test.conf
  systemctl daemon-reload; systemctl restart scoutfs-doctor.timer`;

t.test('monitoring', { skip: skipUnlessNightly() || skipWithoutSingleHost() }, async (t) => {
  const host = new SingleHost(t);
  const outcome = (script: string): Promise<string> =>
    host.run(`exec 2>&1; ${script} && echo status 0 || echo status $?`);
  const onTerminal = (command: string): Promise<string> => host.run(`ln -sf pts/ptmx /dev/ptmx
    NO_COLOR=1 script -qec 'scoutfs ${command} 2>/dev/null' /dev/null | tr -d '\\r'`);
  const takeMessages = async (): Promise<string[]> =>
    (await host.run('cat messages; : >messages')).split(/^scoutfs on \S+: /m).slice(1);
  const check = (): Promise<string> => host.run(`systemctl start scoutfs-doctor || :
    systemctl is-failed scoutfs-doctor || :`);
  const awaitHealth = (): Promise<unknown> => until(async () =>
    (await outcome('sleep 5; scoutfs doctor -q')) === 'status 0', 'doctor is satisfied', 300_000);

  const expectOne = async (expected: RegExp, what: string): Promise<void> => {
    await check();
    t.equal(await check(), expected === HEALTHY ? 'inactive' : 'failed', `${what}: the unit`);

    const messages = await takeMessages();
    t.comment(messages.join(''));
    t.equal(messages.length, 1, `${what}: one message`);
    t.match(messages[0], expected);
  };

  await host.install();
  await host.run(`echo '${SCRIPT}' >${PROGRAM}; chmod 755 ${PROGRAM}; mkdir -p /backup
    rm -f /etc/updatedb.conf; umask 77
    scoutfs setup ${sparseDevices('a')} --target=/backup/{near,other} --notify ${PROGRAM} /mnt/a`);
  t.match(await takeMessages(), [/^Test message/]);
  t.equal(await outcome('scoutfs doctor -q'), 'status 0', 'a new host is healthy');
  t.match(await host.run(`${SETUP} --notify ${PROGRAM}`), '[1/1] Send a test message');
  t.match(await takeMessages(), [/^Test message/]);
  t.match(await outcome(`${SETUP} --notify /bin/false`), /exited with status 1.*\nstatus 1$/);

  await host.run(`seq 1000 >/mnt/a/file; scoutfs archive copy /mnt/a/file
    systemctl start scoutfs-scrub; scoutfs recover --drill --images /dev/mapper scoutfs-mnt-a.kit`);
  await host.until(`grep recoveryPointSec ${REPORT}`);
  for (const command of ['doctor', 'archive status -p /mnt/a']) {
    const brief = await onTerminal(command);
    t.comment(brief);
    t.match(brief, /^No problems found\.\n[^]*recoverable up to 2/);
    t.ok(brief.split('\n').length <= 10, `${command} is brief`);
    t.match(await onTerminal(`${command} --verbose`), /^No problems[^]*\n(ok|tasks) /);
    t.match(await host.run(`scoutfs ${command}`), /^((ok|note) +kernel|archive) /, 'in a pipe');
  }
  t.match(await onTerminal('doctor'), /dump: \d.*scrub: \d.*kit: \d.*drill: \d/);

  await host.run(`systemctl stop ${DUMP_UNIT}.timer; ${timerEvery('5')}`);
  await host.until('systemctl is-failed scoutfs-doctor');
  t.match((await takeMessages()).join('|'), /^1 warning[^|]*dumps are off[^|]*$/);
  await host.run(SETUP);
  await host.until('test -s messages');
  await host.run(timerEvery('1d'));
  await expectOne(HEALTHY, 'the timer has seen the dumps start');

  await host.run('systemctl stop scoutfs-archive@mnt-a');
  await expectOne(/^1 warning[^]*no archive agent/, 'the agent stops');
  t.match(await onTerminal('archive status -p /mnt/a'), /^1 warning/);
  await host.run(SETUP);
  await host.until(`grep recoveryPointSec ${REPORT}`);
  await expectOne(HEALTHY, 'the agent starts');

  await host.run('mv /backup/{near,away}');
  await until(async () => (await host.run(`sleep 2; cat ${REPORT}`)).includes('"down"'),
    'the idle agent has noticed the outage', 480_000);
  await check();
  await t.rejects(host.run(`systemctl start ${DUMP_UNIT}`));
  await expectOne(/target near is unreachable[^]*No recovery point/, 'a target stops');
  await host.run(`mv /backup/{away,near}; systemctl start ${DUMP_UNIT}`);
  await awaitHealth();
  await expectOne(HEALTHY, 'the target is back');

  await host.run('systemctl start --no-block scoutfs-doctor; scoutfs restart /mnt/a');
  t.equal(await check(), 'inactive');
  t.strictSame(await takeMessages(), [], 'a restart is no fault');

  await host.run('touch broken; systemctl disable --now scoutfs-scrub.timer');
  await check();
  t.match(await outcome('scoutfs doctor -q'), 'notifications are not being delivered');
  await host.shutDown();
  await host.boot();
  await host.until(`grep recoveryPointSec ${REPORT}`);
  await host.run(`rm broken; ${SETUP}`);
  await check();
  t.match(await takeMessages(), [/^No problems[^]*scrub is off/], 'delivered after a reboot');

  await host.run('umount /mnt/a');
  t.match(await outcome('scoutfs doctor /mnt/a'), /no volume is mounted here[^]*status 3$/);
  t.match(await outcome(`systemctl stop ${DUMP_UNIT}.timer; scoutfs doctor -q`),
    /not mounted[^]*dumps are off[^]*status 1$/);
  await host.run(`${SETUP}; cp -a ${HEALTH_DIR} .; mount -t tmpfs -o size=1m none ${HEALTH_DIR}
    cp -a health/. ${HEALTH_DIR}; cat /dev/zero >${HEALTH_DIR}/fill || kill -STOP ${DAEMON}`);
  await expectOne(/problem[^]*is stopped/, 'the mount hangs, and the system disk is full');

  await host.run(`kill -CONT ${DAEMON}; umount ${HEALTH_DIR}; systemctl stop mnt-a.mount
    dpkg -r scoutfs`);
  t.notMatch(await host.run('systemctl list-units; ls /etc/systemd/system/*.wants'),
    'scoutfs-doctor', 'the removal of the package leaves no unit');
});
