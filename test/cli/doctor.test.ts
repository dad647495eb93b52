/**
 * `scoutfs doctor` on fake machines, with prepared files of /proc, /sys and /etc, devices and
 * control trees. Each row is a problem that must be reported once it is injected, and not before.
 * Problems on real mounts: test/mounted/doctor.test.ts.
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import t from 'tap';
import { clustersOf } from '../../host/admin/cluster_view.js';
import { undecidedChecks } from '../../host/admin/doctor/evidence.js';
import { examine } from '../../host/admin/doctor/examine.js';
import { findingLines } from '../../host/admin/doctor/lines.js';
import { gather, problemLines, restricted } from '../../host/admin/doctor/facts.js';
import type { Facts, Level, MountFacts, SetupFacts, VolumeFacts }
  from '../../host/admin/doctor/finding.js';
import { findReadableFiles } from '../../host/admin/doctor/readable_files.js';
import { redactor } from '../../host/admin/doctor/redact.js';
import { inspectStateDir, probeModuleMounts } from '../../host/admin/doctor/state_probe.js';
import { statusPath } from '../../host/admin/fencing/status.js';
import * as F from '../../host/core/format.js';
import { slotArray } from '../../host/disk/quorum_slots.js';
import type { DeviceProbe } from '../../host/env/device/probe.js';
import { realEnv } from '../../host/env/env.js';
import type { AgentReport } from '../../host/observe/archive/agent_report.js';
import { viewOf } from '../../host/util/bytes.js';
import { sampleReport } from '../archiver/sample_report.js';
import { tempDir } from '../lib/shared.js';
import { systemWith } from '../lib/system_files.js';

const GIB = 1024 ** 3;
const HOUR_SEC = 3600;
const NOW_SEC = 1_800_000_000;
const DISK = '/sys/dev/block/8:16';

/** A healthy host: what all rows begin with. */
const HOST: Readonly<Record<string, string>> = {
  '/proc/sys/kernel/osrelease': '6.18.1\n', '/dev/fuse': 'x',
  '/proc/sys/fs/fuse/default_request_timeout': '0\n',
  '/proc/sys/net/ipv4/ip_local_port_range': '32768\t60999\n',
  '/sbin/mount.scoutfs': '#!/bin/sh\nnode=\'/bin/sh\' program=\'/bin/sh\'\n',
  '/sbin/umount.fuseblk.scoutfs': '#!/bin/sh\nnode=\'/bin/sh\' program=\'/bin/sh\'\n',
  '/etc/fstab': 'UUID=1 / ext4 defaults 0 1\n',
  '/etc/updatedb.conf': '',
  '/proc/meminfo': 'MemTotal: 8000000 kB\nMemAvailable: 4000000 kB\n',
  '/proc/7/cmdline': 'node\0/bin/sh\0{}\0', '/proc/7/net/tcp': 'head\n',
  '/proc/8/cmdline': 'node\0/usr/lib/scoutfs-fenced.js\0',
  [statusPath()]: '{"pid":8,"lines":[],"failed":[]}',
  [`${DISK}/ro`]: '0\n', [`${DISK}/size`]: String(100 * GIB / 512),
  [`${DISK}/device/state`]: 'running\n', [`${DISK}/queue/rotational`]: '0\n',
  [`${DISK}/queue/scheduler`]: '[none] mq-deadline\n',
  [`${DISK}/queue/write_cache`]: 'write back\n',
  [`${DISK}/device/scsi_disk/0:0:0:0/cache_type`]: 'write back\n',
};

const VOLUME = [
  'meta total 1600000 free 1400000 reserved 40000', 'data total 26000000 free 20000000',
  'log_trees open 1 finalized 0', 'srch logs 1 sorted 1 compacting 0', 'orphans 0', ''].join('\n');

function device(path: string): DeviceProbe {
  return { path, state: 'read', kind: 'block', majMin: '8:16', sizeBytes: 0, unallocatedBytes: 0,
    belowFreeBytes: Infinity, blocks: new Uint8Array(0) };
}

function superBlock(): F.SuperBlock {
  const sb = F.SuperBlock.read(viewOf(new Uint8Array(F.SuperBlock.size)), 0);
  sb.totalMetaBlocks = 100 * GIB / F.BLOCK_LG_SIZE;
  sb.totalDataBlocks = 100 * GIB / F.BLOCK_SM_SIZE;
  sb.qconf.slots = slotArray([1, 2, 3].map((nr) => ({ nr, addr: 0x0a090000 + nr, port: 5000 })));
  return sb;
}

function members(...states: string[]): string {
  return states.map((state, i) => `slot ${i + 1} addr 10.9.0.${i + 1}:5000 state ${state} rid ${
    state === 'absent' ? '0' : String(i + 1).padStart(16, '0')} term 4\n`).join('');
}

interface Prepared {
  /** Files of the host in place of those above; empty: not there. */
  host?: Record<string, string>;
  control?: Record<string, string>;
  volume?: Partial<VolumeFacts>;
}

function factsOf(dir: string, { host = {}, control = {}, volume = {} }: Prepared): Facts {
  const files = { ...HOST, ...host };
  for (const [path, text] of Object.entries(files)) {
    fs.mkdirSync(dirname(join(dir, path)), { recursive: true });
    fs.writeFileSync(join(dir, path), text);
  }
  const mount: MountFacts = {
    stopped: false, logPath: null,
    files: new Map(Object.entries({
      'quorum/status': 'term 4\nrole 0 (follower)\nlast_recv from 2 term 4 type 1 secs_since 0.1\n',
      'quorum/is_leader': '0', 'debug/members': members('begun', 'leader', 'begun'),
      'debug/volume': VOLUME, 'log_level': 'info\n', 'cluster_key': 'key 1\n', ...control,
    })),
    mount: { ident: 'f.000000.r.000000', dir: '', fsid: 1n, rid: 1n, pid: 7, startTime: '1',
      alive: true, mountPoint: '/mnt/a', connection: null, dataDevice: '/dev/d',
      metaDevice: '/dev/m', quorumSlotNr: 1 },
  };
  return {
    nowSec: NOW_SEC, isRoot: true, system: systemWith(dir), mounts: [mount], dead: [],
    clusters: clustersOf([mount]), logs: [],
    volumes: [{ meta: device('/dev/m'), data: device('/dev/d'), sb: superBlock(), fault: null,
      mounts: [mount], writers: [], latestEvent: { sec: NOW_SEC, slot: 1 }, ...volume }],
  };
}

/** The mount leads; `state`: how it knows the member of slot 2. */
const led = (state: string): Record<string, string> => ({
  'quorum/is_leader': '1', 'debug/members': members('leader', 'begun', 'begun'),
  'debug/mounts': ['connected', state, 'connected'].map((now, i) => `rid ${
    String(i + 1).padStart(16, '0')} addr 10.9.0.${i + 1}:5000 quorum 1 state ${now}\n`).join(''),
});

const connection = (resent: string): string => 'head\n' +
  `   0: 0100090A:9C40 0200090A:1388 01 00000800:00000000 01:00000014 ${resent} 0 0 1\n`;

const PROBLEMS: readonly [what: string, check: string, Level, RegExp, Prepared][] = [
  ['an old kernel', 'kernel', 'note', /Linux 6\.12.* kernel_cache=1 has no effect/,
    { host: { '/proc/sys/kernel/osrelease': '6.12.3\n' } }],
  ['no FUSE', 'fuse', 'trouble', /dev\/fuse: is missing/, { host: { '/dev/fuse': '' } }],
  ['a FUSE request timeout', 'fuse', 'warning', /default_request_timeout is 60 s/,
    { host: { '/proc/sys/fs/fuse/default_request_timeout': '60\n' } }],
  ['mount helpers that point to a removed Node', 'helpers', 'trouble',
    /mount\.scoutfs: runs \/no\/node,/,
    { host: { '/sbin/mount.scoutfs': '#!/bin/sh\nnode=\'/no/node\' program=\'/bin/sh\'\n' } }],
  ['fstab without helpers', 'helpers', 'trouble', /not installed/,
    { host: { '/sbin/mount.scoutfs': '', '/etc/fstab': '/dev/d /x scoutfs _netdev 0 0\n' } }],
  ['mounted before the network', 'fstab', 'warning', /\/x y: has no _netdev/,
    { host: { '/etc/fstab': '/dev/d /x\\040y scoutfs noauto,metadev_path=/dev/m 0 0\n' } }],
  ['in fstab and not mounted', 'fstab', 'warning', /not mounted/,
    { host: { '/etc/fstab': '/dev/d /not/there scoutfs _netdev 0 0\n' } }],
  ['no fence daemon', 'fence agent', 'warning', /scoutfs-fenced is not running/,
    { host: { '/proc/8/cmdline': 'bash\0' } }],
  ['a pending fence request', 'fencing', 'trouble',
    /fencing of 10\.9\.0\.3, .*scoutfs-fenced is not running/,
    { host: { '/proc/8/cmdline': 'bash\0' }, control: Object.fromEntries(Object.entries({
      rid: '0000000000000009', ipv4_addr: '10.9.0.3', reason: 'client_reconnect',
      elapsed_secs: '12', fenced: '0', error: '0',
    }).map(([name, text]) => [`fence/0000000000000009/${name}`, text])) }],
  ['no memory', 'memory', 'warning', /of memory is available/,
    { host: { '/proc/meminfo': 'MemTotal: 8000000 kB\nMemAvailable: 100000 kB\n' } }],
  ['an offline disk', 'devices', 'trouble', /reports it as offline/,
    { host: { [`${DISK}/device/state`]: 'offline\n' } }],
  ['one of several paths is broken', 'devices', 'warning', /the path sdzz to it is transport-offline/,
    { host: { [`${DISK}/slaves/sdzz`]: 'x', '/sys/block/sdzz/device/state': 'transport-offline\n' } }],
  ['write protection', 'write protection', 'trouble', /metadata device is write-protected/,
    { host: { [`${DISK}/ro`]: '1\n' } }],
  ['a cache that is not flushed', 'write caches', 'trouble', /is set not to flush/,
    { host: { [`${DISK}/queue/write_cache`]: 'write through\n' } }],
  ['a host-local cache', 'write caches', 'trouble', /other hosts read stale blocks/,
    { host: { [`${DISK}/bcache/state`]: 'clean\n' } }],
  ['a slow scheduler', 'schedulers', 'warning', /bfq/,
    { host: { [`${DISK}/queue/scheduler`]: 'none [bfq]\n' } }],
  ['a single path of a multipath device', 'other users', 'warning', /is a component of dm-3/,
    { host: { [`${DISK}/holders/dm-3`]: 'x' } }],
  ['a port in the ephemeral range', 'quorum', 'note', /10\.9\.0\.1:5000.*ephemeral range/,
    { host: { '/proc/sys/net/ipv4/ip_local_port_range': '1024 60999\n' } }],
  ['packets that are too large', 'packets', 'warning', /2048 bytes are unacknowledged after 7 /,
    { host: { '/proc/7/net/tcp': connection('00000007') } }],
  ['no heartbeats from the leader', 'members', 'trouble', /no heartbeat from the leader for 9 s/,
    { control: { 'quorum/status': 'last_recv from 2 term 4 type 1 secs_since 9.5\n' } }],
  ['a missing member', 'members', 'warning', /2 of 3 members are up/,
    { control: { 'debug/members': members('begun', 'leader', 'absent') } }],
  ['a fenced member', 'members', 'warning', /slot 3 .* is down: it was fenced/,
    { control: { 'debug/members': `${members('begun', 'leader', 'begun').trim()} standing gone` } }],
  ['a member that the leader has lost', 'members', 'trouble', /slot 3 .* is unreachable/,
    { control: { 'debug/members': `${members('begun', 'leader', 'begun').trim()} link down` } }],
  ['a slot that was mounted again before fencing', 'members', 'warning', /previous mount 0a has/,
    { control: { 'debug/members': `${members('begun', 'leader', 'begun').trim()} unfenced 0a` } }],
  ['a slow metadata device', 'members', 'note', /were not checked/,
    { control: { 'debug/members': '' } }],
  ['a replaced leader', 'members', 'trouble', /slot 3 .* is unreachable/,
    { control: { 'debug/members': members('begun', 'leader', 'leader').replace(/4\n$/, '3') } }],
  ['no reachable leader', 'members', 'trouble', /no connection to a leader for 6 s/,
    { control: { 'debug/pending': 'server secs_since 6.5 no server: refused\n' } }],
  ['a reconnecting member', 'members', 'note', /slot 2 .* waiting for this member to reconnect/,
    { control: led('recovering') }],
  ['a member that is down', 'members', 'trouble', /slot 2 .* is unreachable/,
    { control: led('fencing') }],
  ['a corrupt quorum block', 'members', 'trouble', /slot 3 .*corrupt/,
    { control: { 'debug/members': members('begun', 'leader', 'unreadable') } }],
  ['a Node that was replaced', 'upgrade', 'warning', /process 7\) runs an outdated installation/,
    { host: { '/proc/7/maps': '1000-2000 r-xp 0 08:01 5 /usr/bin/node (deleted)\n' } }],
  ['a program that was removed', 'daemons', 'warning', /its program \/no\/daemon\.js no longer exists/,
    { host: { '/proc/7/cmdline': 'node\0/no/daemon.js\0{}\0' } }],
  ['stalled device I/O', 'waits', 'trouble', /has waited for device for 31 s: write/,
    { control: { 'debug/pending': 'device secs_since 31.5 write /dev/m offset 0\n' } }],
  ['space that runs out soon', 'space', 'warning', /for 10 days at the rate of the last 24 hours/,
    { control: { 'debug/volume': `${VOLUME}before secs_since ${24 * HOUR_SEC}.0 meta 1400000 ` +
      'data 22000000\n' } }],
  ['a stalled merge', 'work left over', 'trouble', /merge has been running for 700 s/,
    { control: { 'debug/volume': `${VOLUME}log_merge seq 5 secs_since 700.1\n` } }],
  ['a mount that holds back the feed', 'change feed', 'trouble',
    /mount 00000000000000ab at 10.0.0.2 has held back the change feed for 40 s/,
    { control: { 'debug/volume':
      `${VOLUME}feed_held rid 00000000000000ab addr 10.0.0.2 seq 7 secs_since 40.1\n` } }],
  ['offline data that is not staged', 'waits', 'warning', /900 s for offline data: ino 12 /,
    { control: { 'debug/pending': 'offline secs_since 900.1 ino 12 iblock 0 ops read requests 1\n' } }],
  ['a probe of the metadata that failed', 'damage', 'warning', /could not be verified/,
    { volume: { badBlocks: null } }],
  ['a bad block that prevents mounting', 'damage', 'trouble', /block 77 is corrupt and prevents/,
    { control: { 'debug/corruption': 'block 77 id BLOCK_CHECKSUM vital 1 secs_since 3.0\n' } }],
  ['merges that keep failing', 'stalled merges', 'trouble', /kept failing for 60 s/,
    { control: { 'debug/corruption': 'merge_stalled secs_since 60.000000000\n' } }],
  ['detected corruption', 'damage', 'trouble', /corrupt_dirent_name_len/,
    { control: { 'counters/corrupt_dirent_name_len': '2\n' } }],
];

t.test('findings for simulated host and cluster problems', async (t) => {
  for (const [what, check, level, pattern, prepared] of
    [['', '', 'ok', /./, {}] as const, ...PROBLEMS]) {
    const { dir, remove } = tempDir('doctor');
    const bad = examine(factsOf(dir, prepared)).filter((f) => f.level !== 'ok');
    remove();
    if (what === '') t.strictSame(bad, [], 'a healthy machine');
    else if (bad.length === 1) t.match(bad, [{ check, level, text: /./ }], what);
    const found = bad.find((f) => f.check === check && pattern.test(`${f.subject}: ${f.text}`));
    t.equal(found?.level, what === '' ? undefined : level, `${what}: ${JSON.stringify(bad)}`);
  }
});

t.test('a device that is smaller than its volume gets the commands for its rescan', async (t) => {
  const multipath = {
    [`${DISK}/dm/uuid`]: 'mpath-36001\n', [`${DISK}/dm/name`]: 'data\n',
    [`${DISK}/slaves/sdzz`]: 'x', '/sys/block/sdzz/device/rescan': 'x',
  };
  for (const [host, commands] of [
    [{ [`${DISK}/device/rescan`]: 'x' }, `: echo 1 > ${DISK}/device/rescan`],
    [multipath, ': echo 1 > /sys/block/sdzz/device/rescan; multipathd resize map data'],
    [{}, 'nvme ns-rescan'],
  ] as const) {
    const { dir, remove } = tempDir('doctor');
    const volume = { fault: 'too small', shortDevice: '/dev/d' };
    const bad = examine(factsOf(dir, { host, volume })).filter((f) => f.level !== 'ok');
    remove();
    t.match(JSON.stringify(bad), commands);
    t.notMatch(JSON.stringify(bad), 'repair');
  }
});

t.test('updatedb', async (t) => {
  const dir = t.testdir();
  for (const [config, walks] of [
    ['PRUNEFS="NFS fuse.sshfs"', true], ['PRUNEFS="fuse.scoutfs"', true],
    ['# PRUNEPATHS="/mnt"', true], ['PRUNEPATHS="/mn /mnt/a/b"', true],
    ['PRUNEFS = "nfs FUSEBLK.scoutfs"', false], ['PRUNEPATHS="/tmp /mnt"', false],
    ['PRUNENAMES=".git a"', false],
  ] as const) {
    const facts = factsOf(dir, { host: { '/etc/updatedb.conf': `${config}\n`,
      '/proc/self/mountinfo': '2 1 7:0 / /mnt/a rw - fuseblk.scoutfs /dev/d rw\n' } });
    t.equal(examine(facts).some((f) => f.check === 'updatedb'), walks, config);
  }
});

t.test("the archive's state on a mount of the kernel module", async (t) => {
  const dir = t.testdir({ mnt: { '.scoutfs-archive': {} }, plain: {} });
  fs.chmodSync(join(dir, 'mnt/.scoutfs-archive'), 0o770);
  const facts = factsOf(dir, { host: { '/proc/self/mountinfo': ['mnt', 'plain']
    .map((name) => `2 1 8:16 / ${dir}/${name} rw - scoutfs /dev/d rw\n`).join('') } });

  const found = examine({ ...facts, moduleMounts: await probeModuleMounts(facts.system) })
    .filter((f) => f.check === 'archive state');
  t.strictSame(found.map((f) => [f.level, f.subject]),
    [['trouble', `${dir}/mnt`], ['trouble', `${dir}/mnt`], ['warning', `${dir}/plain`]]);
  t.match(found.pop(), { text: /could not be checked/ }, 'a plain directory has no totals');
  t.match(found[0], { text: /mode 0770/, advice: /chmod 700 .*mnt\/\.scoutfs-archive/ });
  t.match(found[1], { text: /lacks the archive's id or policy/, advice: /archive adopt/ });

  const env = { ...realEnv, system: facts.system };
  const one = await gather(env, { devices: [`${dir}/mnt`] });
  t.strictSame(examine(one).filter((f) => f.level === 'trouble'), found, 'as the argument');
  t.equal(one.moduleMounts?.length, 1);
  await t.rejects(gather(env, { devices: [dir] }), /no volume is mounted here/);
});

t.test('readable images behind loop devices, and the facts of one volume', async (t) => {
  // TMPDIR may be below a private directory.
  const dir = fs.mkdtempSync('/tmp/scoutfs-image-');
  t.teardown(() => { fs.rmSync(dir, { recursive: true }); });
  const image = join(dir, 'data.img');
  fs.writeFileSync(image, '');
  for (const path of [dir, image]) fs.chmodSync(path, 0o755);

  const base = factsOf(t.testdir(), { host: { [`${DISK}/loop/backing_file`]: `${image}\n` } });
  const readableFiles = await findReadableFiles(base, false);
  t.strictSame(readableFiles, [{ path: image, kind: 'device' }]);

  const facts: Facts = { ...base, readableFiles, moduleMounts: [{ dir: '/b', stateDir: 'lost' }] };
  const own = await restricted(facts, facts.mounts.map((m) => m.mount));
  t.strictSame([own.readableFiles, own.moduleMounts], [readableFiles, []]);
  t.strictSame((await restricted(facts, [])).readableFiles, []);
});

t.test('a failed probe of the state is reported only to root', async (t) => {
  const facts = factsOf(t.testdir(), {});
  const unread = { isDirectory: true, uid: 0, mode: 0o700, lacksIdOrPolicy: null };
  const checks = (changes: Partial<Facts>) => examine({ ...facts, ...changes })
    .filter((f) => f.check.startsWith('archive')).map((f) => f.check);
  const mounts = facts.mounts.map((m) => ({ ...m, stateDir: 'unknown' as const }));

  t.strictSame(checks({ mounts }), ['archive state']);
  t.strictSame(checks({ moduleMounts: [{ dir: '/b', stateDir: unread }] }), ['archive state']);
  t.strictSame(checks({ mounts, isRoot: false }), []);
});

t.test('root is told when the state of a busy mount was not checked', async (t) => {
  const facts = factsOf(t.testdir(), {});
  const mounts = facts.mounts.map((m) => ({ ...m, stateDir: 'busy' as const }));
  const found = examine({ ...facts, mounts }).filter((f) => f.check.startsWith('archive'));

  t.strictSame(found.map((f) => [f.check, f.level]), [['archive state', 'note']]);
  t.match(found[0]?.text, /was not checked/);
});

t.test('the id and policy of the state are not queried while an agent runs', async (t) => {
  const dir = t.testdir({ '.scoutfs-archive': {} });
  for (const running of [true, false]) {
    t.hasStrict(await inspectStateDir(dir, { running }), { lacksIdOrPolicy: !running });
  }
});

t.test('a mount with nostage needs no agent', async (t) => {
  const facts = factsOf(t.testdir(), { control: { options: 'acl,nostage,syncfs\n' } });
  const stateDir = { isDirectory: true, uid: 0, mode: 0o700 };
  const found = examine({ ...facts, mounts: facts.mounts.map((m) => ({ ...m, stateDir })) });
  t.strictSame(found.filter((f) => f.check.startsWith('archive')).map((f) => f.level), ['note']);
});

t.test('a dead agent on a mount with nostage is a warning, unless it is read-only', async (t) => {
  const dir = t.testdir();
  const control = { options: 'acl,nostage,syncfs\n',
    archive_agent: JSON.stringify(sampleReport({ running: false })) };

  for (const [mode, levels] of [['rw', ['warning', 'note']], ['ro', ['note']]] as const) {
    const host = { '/proc/self/mountinfo': `2 1 0:9 / /mnt/a ${mode} - fuse.scoutfs d ${mode}\n` };
    const found = examine(factsOf(dir, { host, control }))
      .filter((f) => f.check === 'archive agent');
    t.strictSame(found.map((f) => f.level), levels, mode);
    t.notMatch(found[0]?.text, /block/);
  }
});

t.test('capacity is suggested for an archive, and a filling one is reported', async (t) => {
  const dir = t.testdir();
  const archive = { isDirectory: true, uid: 0, mode: 0o700 };
  const found = (options: string, stateDir: typeof archive | null, report?: AgentReport) => {
    const agent = report === undefined ? {} : { archive_agent: JSON.stringify(report) };
    const facts = factsOf(dir, { control: { options: `acl,${options}\n`, ...agent } });
    return examine({ ...facts, mounts: facts.mounts.map((m) => ({ ...m, stateDir })) })
      .filter((f) => f.check === 'capacity').map((f) => `${f.level} ${f.id}: ${f.advice}`).join();
  };
  const report = sampleReport({});
  const volume = report.volume && { ...report.volume, archivedBytes: 600 * GIB };

  t.match(found('', archive), /^note unset: add the option capacity=1P/);
  t.match(found('', archive, report), /^note unset/);
  t.equal(found('', null), '', 'no archive');
  t.equal(found('', archive, { ...report, targets: [] }), '', 'an agent for quotas only');
  t.equal(found('capacity=2T', archive, { ...report, volume }), '');
  t.match(found('capacity=1T', archive, { ...report, volume }), /^note filling/);
});

t.test('human-readable output', async (t) => {
  const style = (color: string, text: string): string => `<${color}>${text}`;
  const f = { check: 'x', level: 'trouble' as const, subject: '/mnt/\u001b[2J\n\u202eb', text: 'fails',
    advice: 'do' };
  t.strictSame(findingLines(f, { style }), [`<red>trouble  x${' '.repeat(17)}/mnt/?[2J??b: fails`,
    `${' '.repeat(27)}-> do`], 'names stay text');
  const long = { ...f, subject: '', text: 'many words '.repeat(6).trim(), advice: 'word '.repeat(9).trim() };
  t.strictSame(findingLines(long, { style: (_, text) => text }, 70).map((line) => line.slice(27)), [
    'many words many words many words many words', 'many words many words',
    '-> word word word word word word word word', '   word'], 'they fit the terminal');
  t.strictSame(problemLines(['2026-01-01T00:00:00.000Z error old',
    '2026-01-03T00:00:00.000Z info fine',
    'FATAL ERROR: heap out of memory', '2026-01-03T00:00:01.000Z warn a', ''].join('\n'),
  '2026-01-02T00:00:00').map((l) => [l.level, l.text]),
  [['error', 'FATAL ERROR: heap out of memory'], ['warn', 'a']]);
});

t.test('a report keeps system paths, and redacts lookalikes', (t) => {
  const facts = { mounts: [], dead: ['/dev/shm/mnt'], volumes: [], logs: [],
    system: { read: () => '' } } as unknown as Facts;
  const shown = redactor(facts, '/opt/scoutfs');
  for (const kept of ['open /dev/sdb: busy', 'tmpfs /dev/shm tmpfs rw', 'proc /proc proc rw',
    'see /run/scoutfs/scoutfs.log', 'in /etc']) t.equal(shown(kept), kept);
  for (const path of ['/dev/shm/secret', '/dev-data/secret', '/lib.old/secret', '/sys+/secret']) {
    t.equal(shown(`open ${path}: busy`), 'open <path>: busy', path);
  }
  t.equal(shown('mounted at /dev/shm/mnt'), 'mounted at <mount point 1>');
  t.end();
});

t.test('a report has no part of a mount point name', async (t) => {
  const odd = '/usr/x: secret\'s) \t"secret"\\\nsecret\x1bsecret';
  const texts = {
    log: `2026-01-01T00:00:00.000Z info f.1.r.1 mounted /dev/d at ${
      odd.replace('\\', '\\\\').replace('\n', '\\n')}\n` +
      '2026-01-01T00:00:00.000Z info f.1.r.2 mounted /dev/d at /lib/former: secret\n' +
      '2026-01-01T00:00:00.000Z error mount failed: /mnt/a-secret: not a directory\n' +
      '2026-01-01T00:00:00.000Z error open \'/mnt/bob\'s secret (old) secret\': busy\n',
    fstab: '/dev/d /etc/fs\\040secret scoutfs x-systemd.before=etc-fs\\x20secret.mount 0 0\n',
    mountinfo: `1 2 0:9 / ${odd.replace(/[ \t\n\\]/g, (c) =>
      `\\${c.charCodeAt(0).toString(8).padStart(3, '0')}`)} rw - fuse.scoutfs /dev/d rw\n`,
    finding: `${odd}: its daemon has died`, json: JSON.stringify({ odd }),
  };
  const shown = redactor({ mounts: [], dead: ['/mnt/a', odd], volumes: [],
    logs: [{ path: '/run/scoutfs/scoutfs.log', text: texts.log }],
    system: { read: (path: string) => path === '/etc/fstab' ? texts.fstab : '' },
  } as unknown as Facts, '/opt/scoutfs');
  for (const [what, text] of Object.entries(texts)) t.notMatch(shown(text), /secret/, what);
  t.equal(shown(texts.finding), '<mount point 2>: its daemon has died');
  t.match(shown(texts.log), /mount failed: <path>: not a directory\n/);
});

t.test('only the fencing daemon counts as one', async (t) => {
  const level = (command: string): Level | undefined => examine(factsOf(t.testdir(),
    { host: { '/proc/8/cmdline': `${command.replaceAll(' ', '\0')}\0` } }))
    .find((f) => f.check === 'fence agent')?.level;

  for (const command of ['/usr/libexec/scoutfs/node /lib/scoutfs-fenced.js -c /etc/my.conf',
    'node /usr/bin/scoutfs-fenced', 'node --no-warnings /lib/scoutfs.js fenced --config=/etc/n',
    '/usr/bin/bash /usr/libexec/scoutfs-fenced/scoutfs-fenced']) {
    t.equal(level(command), 'ok', command);
  }
  for (const command of ['journalctl -fu scoutfs-fenced', 'tail -f scoutfs-fenced.conf',
    'man scoutfs-fenced', 'node /lib/scoutfs.js fenced --check', 'node /lib/scoutfs-fenced.js -n',
    'node /lib/scoutfs.js help fenced']) {
    t.equal(level(command), 'warning', command);
  }
});

t.test('a member without a fence device', async (t) => {
  const facts = factsOf(t.testdir(), {});
  const text = (hosts: number[] | null): string => examine({ ...facts, setups: [{ dir: '/mnt/a',
    options: [], mount: null, record: null, units: null, mountPoint: null,
    runs: { dump: null, scrub: null, drill: null },
    fencing: { error: null, addrs: hosts?.map((nr) => 0x0a090000 + nr) ?? null } }] })
    .filter((f) => f.check === 'fence agent').map((f) => `${f.level} ${f.text}`).join('\n');

  t.match(text([1, 2]), /^warning .*no line for 10\.9\.0\.3$/);
  t.match(text([1, 2, 3]), /^ok /);
  t.match(text(null), /^ok /, 'a fence program needs no table');
});

t.test('a mounted host that cannot be fenced', async (t) => {
  const addr = (nr: number): number => 0x0a090000 + nr;
  const [three, four] = [[1, 2, 3].map(addr), [1, 2, 3, 4].map(addr)];
  const factsWith = (setup: Partial<SetupFacts>, prepared: Prepared = {}): Facts => {
    const facts = factsOf(t.testdir(), prepared);
    return { ...facts, setups: [{ dir: '/mnt/a', options: [], mount: facts.mounts[0] ?? null,
      record: null, units: null, mountPoint: null, runs: { dump: null, scrub: null, drill: null },
      ...setup }] };
  };
  const recorded = (...tables: number[][]): Facts => factsWith({ cluster: { withoutSlot: [addr(4)],
    records: tables.map((hosts, i) => ({ member: addr(i + 1), hosts })) } });
  const text = (facts: Facts, check = 'fence agent'): string => examine(facts)
    .filter((f) => f.check === check).map((f) => `${f.level} ${f.text}`).join('\n');

  t.match(text(recorded(four, four, four)), /^ok /);
  t.match(text(recorded(four, three)), /^warning .*10.9.0.4 is not verified on 10.9.0.2$/);
  t.match(text(recorded(four, four, [])), /^warning .*has failed on 10.9.0.3$/);

  const blocked = factsWith(
    { fencing: { error: null, addrs: three }, cluster: { withoutSlot: [addr(4)], records: null } },
    { control: { 'debug/pending': 'lock secs_since 40.0 start 16.0.0.0.0.0\n' } });
  t.match(text(blocked), /^warning .*no line for 10.9.0.4$/);
  t.match(text(blocked, 'waits'), /10.9.0.4.*no line in the table.*start 16/);
  t.ok(undecidedChecks(blocked).get('/mnt/a')?.includes('fence agent'), 'unread is not repaired');
});

t.test('the advice for the corrupt sync log of a fenced mount', async (t) => {
  const rid = '2'.padStart(16, '0');
  const facts = factsOf(t.testdir(), { control: {
    ...led('fencing'), [`fence/${rid}/fenced`]: '1\n',
    'debug/corruption': 'block 77 id SYNC_LOG_CORRUPT vital 1 secs_since 3.0\n',
    'debug/pending': `lock_request secs_since 29.0 16.1024.0.0.0.0 read rid 1 waits_for ${rid}\n`,
  } });
  const lines = ([
    ['error', `server: the sync log of mount ${rid} is corrupt`],
    ['error', 'SYNC_LOG_CORRUPT: metadata block 77 is corrupt'], ['warn', 'fencing'],
  ] as const).map(([level, text]) => ({ time: '', level, text }));
  const text = examine({ ...facts, logs: [{ path: 'log', sizeBytes: 0, text: '', lines }] })
    .map((f) => `${f.text}: ${f.advice}`).join('\n');
  t.notMatch(text, /scrub|resume|no pending fence/);
  t.equal(text.match(/repair --crashed/g)?.length, 3);
  t.match(text, /has failed, and holds the lock.*is fenced, but not reclaimed.*1 warning in/s);
});

t.test('invalid messages are reported for 24 hours', async (t) => {
  const facts = factsOf(t.testdir(), { control: { 'counters/quorum_recv_invalid': '1\n' } });
  const mounts = facts.mounts.map((m) => ({ ...m, logPath: 'log' }));
  const text =
    '2027-01-02T00:00:00.000Z warn f.000000.r.000000 quorum: refused from 10.0.0.9:1: x\n';
  const warns = (logs: Facts['logs']): boolean =>
    examine({ ...facts, mounts, logs }).some((f) => f.check === 'peers' && f.level === 'warning');
  const since = (time: string): Facts['logs'] =>
    [{ path: 'log', sizeBytes: 0, text, lines: problemLines(text, time) }];
  t.ok(warns(since('2027-01-01T00:00:00.000Z')));
  t.notOk(warns(since('2027-01-03T00:00:00.000Z')));
  const tailOf = (tail: string): Facts['logs'] =>
    [{ path: 'log', sizeBytes: GIB, text: tail, lines: [] }];
  t.ok(warns(tailOf('2027-01-15T07:00:00.000Z info x\n')), 'the tail is shorter than a day');
  t.notOk(warns(tailOf(text)));
  t.ok(warns([]), 'without a log, the time is unknown');
});

t.test('a logged data mismatch is reported unless its mount still lists it', async (t) => {
  const control = { data_mismatches: '5 scoutfs.hide.arc.1 0 1\n' };
  const facts = factsOf(t.testdir(), { control });
  const reported = (ident: string, name: string): string => {
    const text = `${ident} ${name} differs from its archived copy at offset 0, so reads fail`;
    const lines = [{ time: '', level: 'error', text }];
    return examine({ ...facts, logs: [{ path: 'log', sizeBytes: 0, text: '', lines }] })
      .filter((f) => f.check === 'logs').map((f) => `${f.level}: ${f.advice}`).join();
  };
  const [ident, warned] = ['f.000000.r.000000', /^warning: .*archive verify .*--online/];
  for (const name of ['"a" (inode 5)', 'inode 5']) t.notMatch(reported(ident, name), /warning/);
  t.match(reported(ident, '"corrupt" (inode 6)'), warned, 'evicted from the list');
  t.match(reported('f.000000.r.000001', '"a" (inode 5)'), warned, 'before a remount');
  t.match(reported(ident, '"inode 5 differs from its archived copy at offset 0" (inode 6)'),
    warned, 'a name that imitates the message');
});
