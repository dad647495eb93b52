/**
 * `doctor` reports a cause once, keeps independent problems, and notifies of the cause only.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { isUnexplained } from '../../host/admin/doctor/causes.js';
import { gather } from '../../host/admin/doctor/facts.js';
import { needsAttention } from '../../host/admin/doctor/finding.js';
import { recoveryPoints, summaryText, verdictOf } from '../../host/admin/doctor/verdict.js';
import { shortDeviceAdvice } from '../../host/disk/short_device.js';
import { realEnv } from '../../host/env/env.js';
import { scoutfs } from '../lib/cli.js';
import type { Host } from './watch_host.js';
import { DUMP_FAILED, NOT_UPLOADED, Timer, UNMOUNTED, check, dir, down, members, systemOf } from
  './watch_host.js';

const LOCK_WAIT = 'lock secs_since 40.0 start 16\n';
const NO_LEADER = 'server secs_since 40.0 no server\n';

/** Slots 1 and 2 are on other hosts. */
function cluster(second: string, third: string, pending: string): Host {
  return { control: { 'debug/pending': pending, 'debug/members': ['link up', second, third]
    .map((link, nr) => `slot ${nr} addr 192.0.2.${nr + 1}:1 state begun rid 000000000000000${
      nr + 1} term 1 ${link}\n`).join('') } };
}

const space = (free: number): string =>
  `meta total 1000 free 900\ndata total 1000 free ${free}\n`;

async function shown(host: Host): Promise<string[]> {
  return (await check(host)).findings.filter(needsAttention).filter(isUnexplained)
    .map((f) => `${f.check}/${f.id}`);
}

const FSTAB = '/dev/d /mnt/a scoutfs metadev_path=/dev/m,_netdev 0 0\n';
const SHORT: Host = { devices: { fault: 'too small', shortDevice: '/m.img' } };
const RESCAN = shortDeviceAdvice({ isBlockDevice: true, path: '/dev/m' });
const BLOCKED = { ...DUMP_FAILED, ...cluster('link up', 'link down', NO_LEADER + LOCK_WAIT) };

t.test('each fault gives one finding', async (t) => {
  const faults: [Host, string][] = [
    [BLOCKED, 'fencing/unfenced'],
    [cluster('link down', 'link down', NO_LEADER + LOCK_WAIT), 'members/no_quorum'],
    [{ ...DUMP_FAILED, mount: { stopped: true, files: null } }, 'daemons/stopped'],
    [{ ...NOT_UPLOADED, report: { ...down('t-1').report, failingLoops: 1 } },
      'archive targets/down'],
    [{ space: space(5), control: { 'debug/pending': 'space secs_since 40.0 ino 5\n' } },
      'space/low:data'],
    [{ ...SHORT, control: { 'debug/pending': `commit secs_since 40.0 ${RESCAN}\n` } },
      'devices/short:/m.img'],
  ];

  for (const [host, cause] of faults) {
    t.strictSame(await shown(host), [cause], cause);
    t.ok((await check(host)).findings.some((f) => f.caused_by !== undefined), 'JSON has the rest');
  }
});

t.test('a missing mount explains failed and overdue dumps', async (t) => {
  const host = { ...UNMOUNTED, ...DUMP_FAILED, days: 3, runs: { dump: null },
    files: { '/etc/fstab': FSTAB } };
  t.match((await check(host)).findings.find((f) => f.check === 'fstab')?.explains, ['last dump']);
  t.strictSame(await shown(host), ['helpers/missing', 'fstab/unmounted']);
});

t.test('an unmounted volume is lost only if its devices were read', async (t) => {
  for (const name of ['meta', 'data', 'blank', 'blank2']) {
    fs.writeFileSync(join(dir, name), '');
    fs.truncateSync(join(dir, name), 2 ** 33);
  }
  t.match(await scoutfs(dir, 'mkfs', '-A', '-Q', '0,127.0.0.1,1', 'meta', 'data'), { status: 0 });

  const finding = async (meta: string, data: string): Promise<string> => {
    const system = systemOf({ '/etc/fstab':
      `${join(dir, data)} /mnt/a scoutfs metadev_path=${join(dir, meta)},_netdev 0 0\n` });
    const facts = await gather({ ...realEnv, system }, { devices: [join(dir, 'meta')] });
    return verdictOf(facts).findings.filter((f) => f.check === 'fstab')
      .map((f) => `${f.level}: ${f.text}; ${f.advice}`).join('\n').replaceAll(`${dir}/`, '');
  };

  t.match(await finding('blank', 'blank2'),
    /^trouble: the volume is lost: .* on blank and blank2; .* scoutfs recover KIT \/mnt\/a;/);

  // A repair can often replace the super block from the other device.
  for (const found of [await finding('blank', 'data'), await finding('meta', 'blank')]) {
    t.match(found, /^trouble: a device is lost or corrupt: .* on blank; .* scoutfs recover KIT/);
  }

  const notLost = [['meta', 'data'], ['absent', 'absent'], ['blank', 'absent'], ['.', 'data']];
  for (const [meta = '', data = ''] of notLost) {
    t.match(await finding(meta, data), /^warning: is in \/etc\/fstab and not mounted; mount /);
  }
});

t.test('the advice is a complete command', async (t) => {
  const { findings } = await check(BLOCKED);
  t.match(findings.find((f) => f.check === 'fencing')?.advice,
    /run on this host: scoutfs fenced --confirm-off 192\.0\.2\.3$/);
});

t.test('the command that needs --force covers no other host', async (t) => {
  const request = Object.entries({ rid: '9', ipv4_addr: '127.0.0.1', fenced: '0', error: '0' })
    .map(([name, text]) => [`fence/0000000000000009/${name}`, text] as const);
  const adviceOf = async ({ control }: Host): Promise<string | undefined> =>
    (await check({ control: { ...control, ...Object.fromEntries(request) } }))
      .findings.find((f) => f.check === 'fencing')?.advice;

  t.match(await adviceOf(cluster('link up', 'link up', '')), /-off 127\.0\.0\.1 --force$/);
  t.match(await adviceOf(BLOCKED), /-off 192\.0\.2\.3$/);
});

t.test('a follower names the host that knows what a lock waits for', async (t) => {
  const { control } = members('begun');
  const { findings } = await check({ control: { ...control, 'debug/pending': LOCK_WAIT } });
  t.match(findings.find((f) => f.check === 'waits')?.advice,
    "on the leader's host, 10.0.0.1, run scoutfs doctor");
});

t.test('a failure of fencing is reported after the cluster has continued', async (t) => {
  const line = { level: 'error', time: 'then', text: 'the fence agent failed for mount 9' } as const;
  const { findings } =
    await check({ logs: [{ path: '/log', sizeBytes: 1, text: '', lines: [line] }] });
  t.match(findings.filter(needsAttention), [{ check: 'logs', advice: 'fenced --check' }]);
});

t.test('an independent problem stays', async (t) => {
  for (const text of ['slot 2 (192.0.2.3:1): it has another cluster key',
    'the quorum member thread is not responding', 'our server failed: corruption',
    'not taking part in elections until this is fixed: EIO',
    'no leader, and the network of its own address is down: not standing for election']) {
    t.strictSame(await shown(cluster('link up', 'link down', `member secs_since 40.0 ${text}\n`)),
      ['waits/long_wait:member', 'fencing/unfenced'], text);
  }
  t.strictSame(await shown({ ...SHORT, control: { 'debug/pending': LOCK_WAIT } }),
    ['devices/short:/m.img', 'waits/long_wait:lock']);

  const device = cluster('link up', 'link down', `${LOCK_WAIT}device secs_since 40.0 write\n`);
  t.strictSame(await shown(device), ['waits/long_wait:device', 'fencing/unfenced']);

  const feed = `${space(900)}feed_held rid ab addr 192.0.2.9 seq 7 secs_since 40.1\n`;
  t.strictSame(await shown({ ...cluster('link up', 'link down', LOCK_WAIT), space: feed }),
    ['fencing/unfenced', 'change feed/held'], 'of another host');
  t.strictSame(await shown({ ...BLOCKED, space: feed }), ['fencing/unfenced'],
    'unless that host only lacks a leader');
  t.strictSame(await shown({ ...BLOCKED, second: cluster('link up', 'link up', LOCK_WAIT) }),
    ['waits/long_wait:lock', 'fencing/unfenced'], 'of another volume');
  t.strictSame(await shown({ ...NOT_UPLOADED, ...down('t-2') }),
    ['dumps/not_uploaded', 'archive targets/down'], 'of another target');
});

t.test('a notification has the cause, and later what outlasts it', async (t) => {
  const timer = new Timer();
  const first = await timer.run(BLOCKED);
  t.match(first, /: 1 problem\.\n/);
  t.notMatch(first, 'has waited');
  t.equal(await timer.run(BLOCKED), '');

  t.match(await timer.run(cluster('link up', 'link up', LOCK_WAIT)),
    /New:\n.*has waited for lock[^]*No longer found:\n.*fencing/);
});

t.test('the verdict agrees with the recovery point', async (t) => {
  const text = async (host: Host): Promise<string> => {
    const verdict = await check(host);
    return summaryText(verdict.findings, recoveryPoints(verdict));
  };

  t.equal(await text({}), 'No problems found.');
  t.match(await text({ report: { recoveryPointSec: null } as never }), /not confirmed yet\.$/);
});
