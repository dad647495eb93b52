/**
 * A cluster of three whose fence device fails: `doctor` reports the device and then the blocked
 * cluster, and `fenced --confirm-off` refuses a running host and confirms a dead one. The hosts are
 * network namespaces, and the fence agent is a script.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { ClusterNode, Host } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipUnlessNightly, skipWithoutFuse } from '../lib/mounted.js';
import { NetHosts, skipWithoutNetns } from '../lib/netns.js';
import { tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const skip = skipWithoutFuse() || skipWithoutNetns();

/** Each host is on, unless the file `dark.ADDRESS` exists. Every request is logged. */
function writeConfig(dir: string, addrs: readonly string[]): string {
  fs.writeFileSync(join(dir, 'agent'), `#!/bin/sh
eval "$(cat)"; echo "$action $plug" >> ${dir}/calls
[ ! -e ${dir}/dark.$plug ] || { echo "Login with $password timed out" >&2; exit 1; }
`, { mode: 0o755 });
  fs.writeFileSync(join(dir, 'table'),
    addrs.map((a) => `${a} ${dir}/agent plug=${a} password=hunter2\n`).join(''), { mode: 0o600 });
  fs.writeFileSync(join(dir, 'conf'), `SCOUTFS_FENCED_AGENTS=${dir}/table\n`);
  return join(dir, 'conf');
}

/** The warnings and problems, without those of this machine's own configuration. */
async function findings(node: ClusterNode): Promise<string[]> {
  const { out } = await node.scoutfs('doctor', '-q', node.mnt);
  return out.split(/^(?=warning|trouble)/m).filter((text) => text !== '');
}

const problemsEnd = (node: ClusterNode): Promise<void> => until(async () =>
  !(await findings(node)).some((text) => text.startsWith('trouble')), 'doctor finds no problem');

void t.test('a dead fence device and a dead host', { skip, timeout: 400_000 }, async (t) => {
  const { dir, remove } = tempDir('confirm-off');
  const net = new NetHosts(dir, 3);
  const cluster = await ClusterMounts.start('confirm-off', { members: 3, hosts: net.hosts });
  t.teardown(async () => {
    await cluster.end();
    net.end();
    remove();
  });

  const victim = await cluster.newLeader();
  const [one, two] = cluster.nodes.filter((n) => n !== victim) as [ClusterNode, ClusterNode];
  const { addr } = victim.host;
  const config = writeConfig(dir, net.hosts.map((h) => h.addr));
  const fenced = (node: ClusterNode, ...args: string[]) =>
    node.scoutfs('fenced', '-c', config, ...args);
  const calls = (): string => fs.readFileSync(join(dir, 'calls'), 'utf8');
  const darken = (node: ClusterNode): void => {
    fs.writeFileSync(join(dir, `dark.${node.host.addr}`), '');
  };

  darken(victim);
  const daemons = [one, two].map((node) => node.start(['fenced', '-c', config]));
  t.teardown(() => { for (const { child } of daemons) child.kill('SIGKILL'); });
  await until(() => daemons.every((d) => d.err.includes('timed out')), 'the test at the start');
  const callsBefore = calls();
  t.match(await findings(one), [new RegExp(`^warning +fence agent .*device of ${addr} .*table: ` +
    `line ${victim.nr + 1}: .*Login with \\*\\*\\* timed out`)], 'doctor reports the device');
  t.equal(calls(), callsBefore, 'without asking it');

  fs.rmSync(join(dir, `dark.${addr}`));
  t.match(await fenced(one, '--check'), { status: 0 });
  t.strictSame(await findings(one), [], 'a repaired device is healthy after --check');

  const running = await fenced(one, '--confirm-off', addr, '--yes', '--force');
  t.equal(running.status, 1, 'a running host is refused, even by force');
  for (const sign of ['reports on', 'accepts connections', 'TCP reset', 'is connected']) {
    t.match(running.err, sign);
  }
  t.match(await fenced(one, '--confirm-off', '10.77.0.99', '--yes'),
    { status: 1, err: /no volume of this host has a mount or a quorum slot there/ });

  darken(two);
  net.partition(two.nr);
  t.match(await fenced(one, '--confirm-off', two.host.addr, '--yes'),
    { status: 1, err: /is not off, so nothing was confirmed: .*answers through/ },
    'a host that has lost only its network and its fence device is refused');
  net.reconnect(two.nr);
  fs.rmSync(join(dir, `dark.${two.host.addr}`));

  fs.writeFileSync(victim.p('file'), 'text', { flush: true });
  darken(victim);
  cluster.setHeartbeatTimeout(2000);
  await victim.kill();
  await until(() => daemons.every((d) => d.err.includes('error: rid')), 'both have failed to fence');
  for (const node of [one, two]) {
    const found = await findings(node);
    t.equal(found.length, 1, `one finding: ${found.join('')}`);
    t.match(found[0], new RegExp(`^trouble +fencing .*line ${victim.nr + 1}: .*timed out[^]*` +
      `on this host: scoutfs fenced --confirm-off ${addr}\n`));
  }

  t.match(await fenced(one, '--confirm-off', addr, '--yes'), { status: 1, err: /TCP reset.*--force/ },
    'only the daemon is dead');
  t.match(await fenced(one, '--confirm-off', addr, '--force'),
    { status: 1, out: /corrupts the volume/, err: /nothing was confirmed: add --yes/ });
  t.match(one.show('debug', 'pending'), /^server /m, 'the cluster still blocks');

  net.partition(victim.nr);
  t.match(await fenced(one, '--confirm-off', addr, '--yes'), { status: 0, out: /are fenced\.\n$/ });
  t.equal(await fs.promises.readFile(two.p('file'), 'utf8'), 'text', 'the cluster continues');
  t.match(await fenced(two, '--confirm-off', addr, '--yes'), { status: 0, out: /nothing was changed/ });
  await t.resolves(problemsEnd(one));
});

void t.test('a host without a slot that has rebooted and joined again',
  { skip: skipUnlessNightly() || skip, timeout: 400_000 }, async (t) => {
    const { dir, remove } = tempDir('confirm-off');
    const net = new NetHosts(dir, 2);
    const [here, there] = net.hosts as [Host, Host];
    const cluster = await ClusterMounts.start('confirm-off-client',
      { members: 1, clients: 2, hosts: [here, there, there] });
    t.teardown(async () => {
      await cluster.end();
      net.end();
      remove();
    });

    const [member, old, current] = cluster.nodes as [ClusterNode, ClusterNode, ClusterNode];
    const oldRid = old.rid;
    const currentRid = current.rid;
    const config = writeConfig(dir, [here.addr, there.addr]);
    fs.writeFileSync(join(dir, `dark.${there.addr}`), '');
    const daemon = member.start(['fenced', '-c', config]);
    t.teardown(() => { daemon.child.kill('SIGKILL'); });

    fs.writeFileSync(old.p('file'), 'text', { flush: true });
    await old.kill();
    await until(() => daemon.err.includes('error: rid'), 'fencing has failed');
    t.match((await findings(member)).filter((text) => text.startsWith('trouble')),
      [`scoutfs fenced --confirm-off ${there.addr}\n`]);

    const confirm = (...args: string[]) =>
      member.scoutfs('fenced', '-c', config, '--confirm-off', there.addr, '--yes', ...args);
    t.match(await confirm(), { status: 1, err: `mount ${currentRid} ` });

    const forced = await confirm('--force');
    t.match(forced, { status: 0, out: `confirmed the request for mount ${oldRid}` });
    t.notMatch(forced.out, new RegExp(`${currentRid}.* count as fenced`));
    t.equal(await fs.promises.readFile(current.p('file'), 'utf8'), 'text', 'the live mount stays');
    await t.resolves(problemsEnd(member));
  });
