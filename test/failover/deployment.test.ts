/**
 * Follows docs/cluster.md as written, on hosts that boot systemd (test/lib/machines.ts), with
 * the installed .deb, a cluster key, and fence_ipmilan against simulated BMCs.
 *
 * Every block of the page runs, in order, on the hosts that its first line names. The test does
 * what the prose asks for (it waits, and switches a host on), and verifies the page's claims. All
 * traffic between the hosts is captured, and must contain no plaintext message. The test also cuts
 * the power of all hosts, and replaces a host that has failed together with its BMC.
 *
 * Nightly only. In CI, `setup` boots systemd, `ipmi` fences, and `cluster_key` captures traffic.
 */
import { exec } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { Test } from 'tap';
import t from 'tap';
import { KEYED_MAGIC } from '../../host/net/key/cluster_key.js';
import type { Captured } from '../lib/capture.js';
import { Capture, packetsIn } from '../lib/capture.js';
import type { Site } from '../lib/cluster_site.js';
import { LOG, backgroundSetup, leaderOf, makeSite, skipWithoutSite, textOn }
  from '../lib/cluster_site.js';
import { parseExamples } from '../lib/doc_examples.js';
import type { Machine } from '../lib/machines.js';
import { skipUnlessNightly, skipWithout } from '../lib/mounted.js';
import { fixturesDir, repoDir } from '../lib/shared.js';
import { wantsSyncLog } from '../lib/sync_log_mode.js';
import { until } from '../lib/until.js';

const MEMBERS = 3;
const FAILOVER_LIMIT_MS = 120_000;
/** Each writer syncs this many more files before the drill continues. */
const FILES_PER_STEP = 3;
/** As the page says, `setup` exits with 5 until its command has run on the other hosts. */
const ACCEPT_WAITING = 'scoutfs() { command scoutfs "$@" || [ $?$1 = 5setup ]; }\n';
/** The unencrypted start of a keyed datagram: magic, two sessions, counter and length. */
const DATAGRAM_HEADER_BYTES = 50;
const TLS_HANDSHAKE = Buffer.from([22, 3]);
/** Every message of upstream's protocol has small 64-bit numbers. Ciphertext has no such run. */
const ZERO_RUN = Buffer.alloc(6);

function isPlaintext({ protocol, payload }: Captured): boolean {
  const startsWith = (bytes: Buffer): boolean => payload.subarray(0, bytes.length).equals(bytes);
  if (protocol === 'udp') {
    return !startsWith(KEYED_MAGIC) || payload.includes(ZERO_RUN, DATAGRAM_HEADER_BYTES);
  }
  return !startsWith(KEYED_MAGIC) && !startsWith(TLS_HANDSHAKE) && payload.includes(ZERO_RUN);
}

/** The blocks of cluster.md and host-failure.md that have not run yet. */
class Page {
  private readonly examples = parseExamples(['cluster.md', 'host-failure.md']
    .map((name) => fs.readFileSync(join(repoDir, 'docs', name), 'utf8')).join('\n'));

  readonly blocks = this.examples.steps.map((step) => (wantsSyncLog()
    ? step.shell : step.shell.replace('--encrypt', '$& --no-sync-log')));

  readonly errors = this.examples.errors;

  /** Takes the next block, which must be for these hosts. */
  next(hosts: string): string {
    const block = this.blocks.shift() ?? '';
    if (!block.startsWith(`# On ${hosts}\n`)) throw new Error(`not for ${hosts}: ${block}`);
    return ACCEPT_WAITING + block;
  }

  /** Runs the next block on all `machines` at once. @returns their outputs */
  run(hosts: string, machines: readonly Machine[]): Promise<string[]> {
    const block = this.next(hosts);
    return Promise.all(machines.map((m) => m.run(block)));
  }
}

function isMounted(m: Machine): boolean {
  try {
    return fs.readFileSync(m.path('/proc/1/mounts'), 'utf8').includes(' /mnt/archive ');
  } catch {
    return false; // powered off
  }
}

function syncedOn(m: Machine): number {
  return textOn(m, '/var/tmp/drill.sums').split('\n').length - 1;
}

async function writersProgress(machines: readonly Machine[]): Promise<void> {
  await Promise.all(machines.map((m) => {
    const goal = syncedOn(m) + FILES_PER_STEP;
    return until(() => syncedOn(m) >= goal, `${m.name} syncs files`, FAILOVER_LIMIT_MS);
  }));
}

/** Starts with a stopped cluster, and ends with the members mounted. */
async function changeAddress(t: Test, page: Page, members: readonly Machine[]): Promise<void> {
  await members[2]?.run('ip address del 10.0.0.3/24 dev eth; ip address add 10.0.0.13/24 dev eth');
  await page.run('node1', members.slice(0, 1));
  for (const out of await page.run('node2, node3', members.slice(1))) {
    t.match(out, '10.0.0.13: power is on', 'the new address can be fenced');
  }
  await backgroundSetup(members);
}

/** @param addHost installs the package and joins the cluster */
async function replaceHost(t: Test, page: Page, site: Site, addHost: string): Promise<void> {
  const [node1, dead, node3] = site.machines;
  if (node1 === undefined || dead === undefined || node3 === undefined) throw new Error('hosts');
  await dead.run('echo before > /mnt/archive/replaced; sync /mnt/archive/replaced');
  await site.bmcs[dead.nr]?.stop();
  await promisify(exec)(dead.powerOffCommand);
  await node1.run(page.next('node1').replace('--confirm-off', '--yes $&'));
  await node3.run('echo between >> /mnt/archive/replaced');
  dead.replaceDisk();
  await site.deliver(dead, '10.0.1.12');
  await page.run('node1, node3', [node1, node3]); // table
  t.match(await dead.run(`${addHost}\nscoutfs cluster /mnt/archive`), '3 of 3 members are up',
    'the slot is in use again');
  t.equal(await dead.run('cat /mnt/archive/replaced'), 'before\nbetween\n');
  t.ok(site.machines.every((m) => m.isOn), 'no other host was fenced');
}

const skip = skipUnlessNightly() || skipWithoutSite() || skipWithout('tcpdump');

t.test('plaintext is detected', async (t) => {
  const recorded = packetsIn(join(fixturesDir, 'wire-two-nodes', 'capture.pcap'));
  t.strictSame(new Set(recorded.map((p) => p.protocol)), new Set(['tcp', 'udp']));
  t.strictSame(recorded.filter((p) => !isPlaintext(p)), [], 'in every packet of upstream\'s');
});

t.test('cluster.md and host-failure.md', { skip }, async (t) => {
  const page = new Page();
  t.strictSame(page.errors, [], 'follows the convention for examples');
  const site = await makeSite(t, MEMBERS + 1);
  const { machines, bmcs } = site;
  const capture = await Capture.start(join(site.dir, 'pcap'), site.net.hubPrefix, 'br0');
  site.services.push(capture);
  const [members, node1, node4] =
    [machines.slice(0, MEMBERS), machines.slice(0, 1), machines.slice(MEMBERS)];
  const powerOn = (hosts: readonly Machine[]): Promise<unknown> => Promise.all(hosts.map((m) => {
    bmcs[m.nr]?.powerOn();
    return m.boot();
  }));

  const [install = ''] = page.blocks;
  t.equal(await members[0]?.run('echo $HOSTNAME'), 'node1.example.com\n');
  await page.run('every host', members); // package
  await page.run('node1', node1); // fence table
  page.next('node1'); // setup_cluster.test.ts runs the block for an existing volume
  await page.run('node1', node1); // setup
  const joinCluster = page.next('each joining host');
  const addHost = `${install}\n${joinCluster}`;
  await Promise.all(members.slice(1).map((m) => m.run(joinCluster)));
  await backgroundSetup(members);
  for (const out of await page.run('every host', members)) t.match(out, '3 of 3 members are up');
  t.equal(await members[0]?.run('cat /run/scoutfs/f.*/sync_log'), `${Number(wantsSyncLog())}\n`);

  await page.run('every host', members); // writers
  await writersProgress(members);
  const leader = await leaderOf(members);
  const survivors = members.filter((m) => m !== leader);
  const logBefore = textOn(leader, LOG);
  await page.run('the leader', [leader]);
  const journals = await page.run('the surviving hosts', survivors);
  t.strictSame(machines.filter((m) => !m.isOn || bmcs[m.nr]?.isOn() !== true).map((m) => m.name),
    [leader.name], 'when writes continue, the old leader and no other host is powered off');
  t.notOk(leader.isOn, 'none of its processes is left');
  t.match(journals.join(''), `at IP 10.0.0.${leader.nr + 1} `, 'the journal has the request');
  await writersProgress(survivors);
  await powerOn([leader]);
  await until(() => isMounted(leader), 'the fenced host mounts at boot', FAILOVER_LIMIT_MS);
  t.ok(logBefore !== '' && textOn(leader, LOG).startsWith(logBefore), 'its log has survived');
  const verification = page.next('every host');
  const verify = (when: string): Promise<unknown> => t.resolves(
    Promise.all(members.map((m) => m.run(verification))), `no synced file is lost ${when}`);
  await verify('in the failover');

  await Promise.all(members.map((m) => promisify(exec)(m.powerOffCommand)));
  await powerOn(members);
  await until(() => members.filter((m) => m.isOn).length === 1 && members.some(isMounted),
    'the leader has powered off the other hosts', FAILOVER_LIMIT_MS);
  await members.find((m) => m.isOn)?.run('touch /mnt/archive/writable');
  await powerOn(members.filter((m) => !m.isOn));
  await verify('when all hosts lose power');

  const fencing = page.next('node1, node2, node3');
  for (const m of members) {
    t.match(await m.run(fencing), m.nr === MEMBERS - 1 ? '/mnt/archive is ready'
      : /fencing of 10.0.0.4 is not verified on .*10.0.0.3/, 'every member needs the new table');
  }
  for (const m of node4) {
    t.match(await m.run(addHost), '/mnt/archive is ready', 'a host without a slot joins');
    await t.rejects(m.run('dpkg -r scoutfs'), /unmount all volumes of this host first: \/mnt/);
  }
  const upgrade = page.next('one host at a time');
  const last = await leaderOf(members);
  for (const m of [...members.filter((o) => o !== last), last]) await m.run(upgrade);
  for (const m of node4) {
    fs.writeFileSync(join(m.root, 'root', 'sums'),
      members.map((o) => textOn(o, '/var/tmp/drill.sums')).join(''));
    await t.resolves(m.run('sha256sum --check --strict sums'), 'the added host reads all files');
  }
  const stop = page.next('node4, and then on all members');
  for (const hosts of [node4, members]) await Promise.all(hosts.map((m) => m.run(stop)));
  t.ok(machines.every((m) => m.isOn), 'no other host was fenced');
  await t.resolves(leader.run('scoutfs check /dev/mapper/scoutfs-{meta,data}'), 'check');

  const packets = capture.packets().filter((p) => p.from.startsWith('10.0.0.'));
  for (const [protocol, senders] of [['tcp', machines], ['udp', members]] as const) {
    const sent = packets.filter((p) => p.protocol === protocol);
    t.equal(new Set(sent.map((p) => p.from)).size, senders.length, `${sent.length} ${protocol}`);
  }
  t.strictSame(packets.filter(isPlaintext).slice(0, 1), [], 'no packet is plaintext');

  await changeAddress(t, page, members);
  await replaceHost(t, page, site, addHost);
  t.equal(page.blocks.length, 0, 'every block has run');
});
