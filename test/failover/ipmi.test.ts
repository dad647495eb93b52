/**
 * Fencing with the real `fence_ipmilan` against `ipmi_sim`, which listens on the loopback interface
 * of the surviving host. The stopped leader on the other host is powered off.
 */
import { spawn, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { Background } from '../lib/background.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts, mountsBelow } from '../lib/clustermounts.js';
import { BMC_PASSWORD, skipWithoutIpmi, startBmc } from '../lib/ipmi.js';
import type { Result } from '../lib/mounted.js';
import { freePort } from '../lib/mounted.js';
import { NetHosts, skipWithoutNetns } from '../lib/netns.js';
import { programPath, tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const skip = skipWithoutNetns() || skipWithoutIpmi();

/** Also shortens the heartbeat timeout: only now, so that no earlier stall causes an election. */
async function startFenced(t: Test, node: ClusterNode, config: string): Promise<Background> {
  const { prefix, runDir } = node.host;
  const fenced = new Background(spawn('setpriv', ['--pdeathsig', 'KILL', ...prefix,
    process.execPath, programPath('scoutfs-fenced'), '-c', config], {
    stdio: ['ignore', 'pipe', 'pipe'], env: { ...process.env, SCOUTFS_RUN_DIR: runDir } }));
  t.teardown(() => { fenced.child.kill('SIGKILL'); });
  await until(() => fenced.out.includes('started'), 'scoutfs-fenced has started');
  fs.writeFileSync(node.control('mount_options', 'quorum_heartbeat_timeout_ms'), '2000');
  await until(() => /^timeout_in_secs [01]\./m.test(node.show('quorum/status')),
    'a heartbeat has restarted the timeout');
  return fenced;
}

t.test('a hung leader is powered off through IPMI', { skip }, async (t) => {
  const { dir, remove } = tempDir('ipmi');
  const net = new NetHosts(dir, 2);
  const cluster = await ClusterMounts.make('ipmi', { members: 2, hosts: net.hosts });
  t.teardown(async () => {
    await cluster.end();
    net.end();
    remove();
  });
  const [victim, survivor] = [cluster.node(0), cluster.node(1)];
  await victim.mount();
  await survivor.mount();
  fs.writeFileSync(victim.p('file'), 'synced', { flush: true });
  const { pid, rid } = victim;
  const { prefix } = survivor.host;
  const bmc = await startBmc({ dir, port: 6230, prefix, onPowerOff: `kill -KILL ${pid}` });
  t.teardown(() => bmc.stop());

  const [config, table] = [join(dir, 'fenced.conf'), join(dir, 'table')];
  fs.writeFileSync(config, `SCOUTFS_FENCED_DELAY=0.2\nSCOUTFS_FENCED_AGENTS=${table}\n`);
  const check = (line: string): Promise<Result> => {
    fs.writeFileSync(table, `${line}\n`, { mode: 0o600 });
    return survivor.scoutfs('fenced', '--check', '-c', config);
  };
  const line = bmc.tableLine(victim.host.addr);
  t.match(await check(bmc.tableLine('10.9.9.9').replace(BMC_PASSWORD, 'wrong')), {
    status: 1,
    out: /^10\.9\.9\.9: FAILED: .*line 1: fence_ipmilan status .*\n10\.77\.0\.1: FAILED: .*no line/,
  }, 'a wrong password, and a member without a line');
  t.strictSame(await check(line),
    { status: 0, out: '10.77.0.1: power is on (fence_ipmilan)\n', err: '' });
  t.ok(bmc.isOn(), 'a check changes nothing');

  const fenced = await startFenced(t, survivor, config);
  victim.stop();
  await until(() => fenced.out.includes(`rid ${rid}: fenced`), 'the leader is fenced');
  t.strictSame([bmc.isOn(), victim.pid], [false, 0]);
  t.equal(await fs.promises.readFile(survivor.p('file'), 'utf8'), 'synced');
  t.notMatch(fenced.out + fenced.err, BMC_PASSWORD);
  const copied = await check(`${line}\n${bmc.tableLine(survivor.host.addr)}`);
  t.match([copied.status, ...copied.out.split('\n')], [1, '10.77.0.1: power is off',
    /^10\.77\.0\.2: FAILED: .*line 2: fence_ipmilan reports that this host is off/,
    /^10\.77\.0\.2: FAILED: .*line 2: 10\.77\.0\.1 has the same fence device/,
  ], 'a line that names the device of another host');

  // The host has rebooted and has a new mount. Fencing its old rid must harm nothing.
  for (const mnt of [victim.mnt, ...mountsBelow(victim.host.runDir)]) {
    spawnSync('umount', ['-i', '-l', mnt]);
  }
  fs.rmSync(victim.host.runDir, { recursive: true });
  await victim.mount();
  const fenceLocal = (device: string, id: string): Promise<Result> =>
    victim.scoutfs('fence-local', device, id);
  t.match(await fenceLocal(cluster.meta, rid), { status: 1, err: /cannot tell/ },
    'the daemon of the other host has the same image open and could be that mount');
  await survivor.kill();
  t.match(await fenceLocal(cluster.meta, rid), { status: 0, out: /not running/ });
  t.not(victim.pid, 0);
  t.match(await fenceLocal(cluster.meta, 'ffffffffffffff00'), { status: 1 }, 'a whole slot');
  t.match(await fenceLocal(cluster.data, rid), { status: 1 }, 'not a metadata device');
  t.match(await fenceLocal(cluster.meta, victim.rid), { status: 0, out: /was killed/ });
  t.equal(victim.pid, 0);
});

t.test('the local host is never powered off, even if the program fails', { skip }, async (t) => {
  const { dir, remove } = tempDir('ipmi');
  // With separate run directories the leader cannot identify the daemon, so the request stays open.
  const hosts = [1, 2].map((i) =>
    ({ prefix: [], addr: `127.0.0.${i}`, runDir: join(dir, `run${i}`) }));
  const cluster = await ClusterMounts.make('ipmi', { members: 2, hosts });
  const bmc = await startBmc({ dir, port: await freePort() });
  t.teardown(async () => {
    await bmc.stop();
    await cluster.end();
    remove();
  });
  const [victim, survivor] = [cluster.node(0), cluster.node(1)];
  await victim.mount();
  await survivor.mount();
  const [config, table] = [join(dir, 'fenced.conf'), join(dir, 'table')];
  fs.writeFileSync(table, bmc.tableLine(victim.host.addr), { mode: 0o600 });
  fs.writeFileSync(config,
    `SCOUTFS_FENCED_DELAY=0.2\nSCOUTFS_FENCED_RUN=/bin/false\nSCOUTFS_FENCED_AGENTS=${table}\n`);
  const fenced = await startFenced(t, survivor, config);
  const { rid } = victim;
  victim.stop();
  await until(() => /is this host|powering off/.test(fenced.out), 'the request is handled');
  t.match(fenced.out, /false exited with status 1\n.* 127\.0\.0\.1 is this host/);
  t.strictSame([bmc.isOn(), survivor.show('fence', rid, 'fenced'),
    survivor.show('fence', rid, 'error')], [true, '0', '0']);
});
