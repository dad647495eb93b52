/**
 * The inputs of `scoutfs setup` for clusters: the list of members, the join file, control files,
 * fence devices and their records, the shared devices, and directory targets.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { parseAgentTable } from '../../host/admin/fencing/agent_table.js';
import { deviceKey, tableDigest } from '../../host/admin/fencing/check.js';
import { blockingCause } from '../../host/admin/setup/cluster_blocked.js';
import { sharedDevicesStep } from '../../host/admin/setup/cluster_storage.js';
import { fencingGap } from '../../host/admin/setup/cluster_summary.js';
import { decodeJoinFile, encodeJoinFile } from '../../host/admin/setup/join_file.js';
import { addrsText, givenMembers, slotsFor } from '../../host/admin/setup/members.js';
import type { Setup } from '../../host/admin/setup/plan.js';
import { identifyDirectories } from '../../host/admin/setup/shared_targets.js';
import type { Policy } from '../../host/archiver.js';
import { MARKER_KEY } from '../../host/archiver.js';
import { realEnv } from '../../host/env/env.js';
import { parseIpv4 } from '../../host/env/net.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { tempDir } from '../lib/shared.js';

const parse = (...lists: string[]): number[] => givenMembers({ values: () => lists }) ?? [];

t.test('--members', async (t) => {
  for (const lists of [['10.0.0.1,10.0.0.2,10.0.0.3'], ['10.0.0.1, 10.0.0.2', '10.0.0.3 ']]) {
    t.equal(addrsText(parse(...lists)), '10.0.0.1, 10.0.0.2, 10.0.0.3');
  }

  for (const [list, error] of [
    ['node1,node2,node3', /'node1'.*static IPv4 addresses/],
    ['10.0.0.1,,10.0.0.3', /static IPv4 addresses/],
    ['10.0.0.1,10.0.0.2', /split brain/],
    ['10.0.0.1,10.0.0.2,10.0.0.1', /10.0.0.1 twice/],
    ['127.0.0.1,10.0.0.2,10.0.0.3', /loopback/],
    ['0.0.0.0', /not the address of a host/],
    [Array.from({ length: 16 }, (_, i) => `10.0.0.${i + 1}`).join(), /at most 15/],
  ] as const) {
    t.throws(() => parse(list), error, list);
  }
});

t.test('a host that stays a member keeps its slot number', async (t) => {
  const [a = 0, b = 0, c = 0] = parse('203.0.113.1,203.0.113.2,203.0.113.3');
  const [own = 0] = parse('127.0.0.1');
  const slot = (nr: number, addr: number) => ({ nr, addr, port: 7000 });

  t.strictSame(slotsFor([c, b, own], [slot(0, b), slot(2, a)], 2),
    [slot(0, b), slot(1, c), slot(2, own)]);
});

t.test('the join file', async (t) => {
  const file = { fsid: 'ab', dir: '/mnt/café', meta: '/dev/m', data: '/dev/d', options: ['syncfs'],
    clusterKey: 'key', fenceTable: '# table\n', hosts: [1, 2], kit: 'kit' };
  const text = encodeJoinFile(file);

  t.strictSame(decodeJoinFile(text, 'f'), file);
  t.strictSame(decodeJoinFile(`# cat f\n${text.replaceAll('\n', ' \n\n  ')}$ `, 'f'), file,
    'pasted');

  for (const damaged of [text.slice(0, -2), text.slice(0, -100), text.replace('eyJ', 'eyK')]) {
    t.throws(() => decodeJoinFile(damaged, 'f'), /f is incomplete or has been changed: copy/);
  }
  const wrong = [...Object.keys(file).map((key) => ({ [key]: undefined })), { options: [1] },
    { hosts: ['a'] }, { newerOptions: 1 }, { directories: [null] }];
  for (const fields of wrong) {
    t.throws(() => decodeJoinFile(encodeJoinFile(Object.assign({ ...file }, fields)), 'f'),
      /f has missing or bad fields: copy/, Object.keys(fields).join());
  }
  t.throws(() => decodeJoinFile('', 'f'), /f is not a join file/);
  t.throws(() => decodeJoinFile('[policy]\n', 'f'), /is a recovery kit/);
  t.throws(() => decodeJoinFile(text.replace('file 1', 'file 2'), 'f'), /upgrade scoutfs/);
});

t.test('a blocked cluster is detected in the control files', async (t) => {
  const waiting = (line: string) => blockingCause(new Map([['debug/pending', line]]));
  const member = (fields: string) =>
    blockingCause(new Map([['debug/members', `slot 1 state begun rid 0a term 1 ${fields}`]]));

  t.match(waiting('server secs_since 1.0 no server'), 'no leader');
  t.match(waiting('fence secs_since 1.0 rid 0a'), 'not fenced');
  t.equal(waiting('lock secs_since 1.0 key'), null);
  t.match(member('standing joined link down'), 'not fenced');
  t.equal(member('standing gone link down'), null, 'a fenced member blocks nothing');
});

t.test('only the parameters that select a fence device distinguish two lines', async (t) => {
  const keyOf = (parameters: string, agent = '/bin/true'): string =>
    parseAgentTable(`10.0.0.1 ${agent} ${parameters}`, 'table').map(deviceKey).join();

  for (const same of ['plug=1 ip=a', 'ipaddr=a port=1', 'ip=A plug=1', ...[
    'delay=5', 'power_timeout=9 login-timeout=9 power_wait=1', 'retry_on=2', 'method=cycle',
    'username=u password=p', 'login=u passwd_script=/p', 'lanplus=1 cipher=3', 'verbose=1',
    'ssl_insecure=1', 'snmp_priv_passwd=p', 'ipmitool_path=/i', 'ipport=623', 'ipport=443',
  ].map((option) => `ip=a plug=1 ${option}`)]) {
    t.equal(keyOf(same), keyOf('ip=a plug=1'), same);
  }
  t.equal(keyOf('plug=a port_as_ip=1'), keyOf('ip=a'));
  t.equal(keyOf('ip=a', '/bin/false'), keyOf('ip=a'), 'two agents for one BMC');
  t.not(keyOf('plug=1', '/bin/false'), keyOf('plug=1'), 'two agents without an address');
  t.not(keyOf('ip=a plug=vm'), keyOf('ip=a plug=VM'));

  for (const name of ['plug', 'ipport', 'target', 'uuid', 'nodename', 'managed', 'key', 'other']) {
    t.not(keyOf(`ip=a ${name}=1`), keyOf(`ip=a ${name}=2`), name);
  }
});

t.test('members compare the devices of their tables, and no secrets', async (t) => {
  const digestOf = (parameters: string): string =>
    tableDigest(parseAgentTable(`10.0.0.1 /bin/true ${parameters}`, 'table'));

  for (const same of ['ipaddr=A port=1', 'plug=1 ip=a password=p', 'ip=a plug=1 api_secret=s']) {
    t.equal(digestOf(same), digestOf('ip=a plug=1'), same);
  }
  for (const name of ['ip', 'plug', 'ipport', 'target', 'uuid', 'nodename', 'managed', 'key']) {
    t.not(digestOf(`${name}=1`), digestOf(`${name}=2`), name);
  }
});

t.test('the fence records of the members', async (t) => {
  const [a = 0, b = 0, c = 0, d = 0] = parse('203.0.113.1,203.0.113.2,203.0.113.3,203.0.113.4');
  const [own, alias] = [parseIpv4('127.0.0.1'), parseIpv4('127.0.0.2')];
  /** @param off for each member, the hosts that were off in its test */
  const gap = (members: number[], off: number[][], sources = [own], others: number[] = []) =>
    fencingGap('/mnt', members, new Map(members.map((member, i) =>
      [member, { hosts: [a, b, c, own, alias], off: off[i] ?? [], digest: '' }])), sources, others);

  t.equal(gap([a, b, c], []), null);
  t.match(gap([a, b, c], [], [d]), 'connects from 203.0.113.4, which no member can fence');
  t.match(gap([a, b, c], [[own], [], [own]]),
    /this host as off.*"scoutfs setup \/mnt" on 203.0.113.1, 203.0.113.3\b/,
    'a host that is not a member relies on the tests of the members');
  t.equal(gap([a, b, c], [[b, c]]), null, 'other hosts were off');
  t.equal(gap([a, b, own], [[own, alias]]), null, 'a member has since tested its own device');

  t.match(gap([a, b, own], [[], [], [c]], [own], [c]), '203.0.113.3 as off, although');
  t.equal(gap([a, b, own], [[], [], [c]]), null, 'a host that is off has no mount');
  t.equal(gap([a, b, own], [[c]], [own], [c]), null, 'this member has since found it on');
  t.match(gap([a, b, own], [], [own], [c, d]), 'mounted on 203.0.113.4, which no member can');
});

t.test('a join needs --force if no host responds through either device', async (t) => {
  const { dir, remove } = tempDir('scoutfs-join');
  t.teardown(remove);
  const devices = { meta: join(dir, 'meta'), data: join(dir, 'data') };
  for (const path of Object.values(devices)) fs.writeFileSync(path, Buffer.alloc(2 ** 20));

  let nowMs = 0;
  const clock = { monotonicMs: () => nowMs, sleep: async (ms: number) => { nowMs += 10 * ms; } };
  const check = async (...flags: string[]): Promise<unknown> => sharedDevicesStep({
    io: { env: { ...realEnv, clock } }, args: { flag: (name: string) => flags.includes(name) },
  } as unknown as Setup, devices, false).run();

  await t.rejects(check(), /no other host responds through .*meta or .*data.* --force/);
  await t.resolves(check('force'));
});

t.test('hung directory targets block no other file', { skip: skipUnlessNightly() }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-join');
  t.teardown(remove);
  // The open of a FIFO waits like that of a file on a dead NFS server.
  execFileSync('mkfifo', [join(dir, MARKER_KEY)]);
  const targets = ['a', 'b', 'c', 'd'].map((name) => ({ kind: 'folder', name, folder: dir }));
  const earlier = [{ name: 'b', folder: dir, markerCtimeMs: 1, localTo: null }];

  t.strictSame(await identifyDirectories({ targets } as unknown as Policy, earlier), earlier);
  await t.resolves(fs.promises.stat(dir), 'the thread pool is free');
});
