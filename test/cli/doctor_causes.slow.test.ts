/**
 * `doctor` reports a cause once, keeps independent problems, and notifies of the cause only.
 */
import t from 'tap';
import { isUnexplained } from '../../host/admin/doctor/causes.js';
import { needsAttention } from '../../host/admin/doctor/finding.js';
import { recoveryPoints, summaryText } from '../../host/admin/doctor/verdict.js';
import type { Host } from './watch_host.js';
import { DUMP_FAILED, NOT_UPLOADED, Timer, check, down } from './watch_host.js';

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
  ];

  for (const [host, cause] of faults) {
    t.strictSame(await shown(host), [cause], cause);
    t.ok((await check(host)).findings.some((f) => f.caused_by !== undefined), 'JSON has the rest');
  }
});

t.test('the advice is a complete command', async (t) => {
  const { findings } = await check(BLOCKED);
  t.match(findings.find((f) => f.check === 'fencing')?.advice,
    /run on this host: scoutfs fenced --confirm-off 192\.0\.2\.3$/);
});

t.test('an independent problem stays', async (t) => {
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
