/**
 * `scoutfs restart` on a single host: applications see only a pause, whether it succeeds, is
 * refused or falls back. A kill at any step is an ordinary crash.
 *
 * SCOUTFS_SAVE_STATE=FILE keeps the state of a restart, for test/fixtures/restart.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { standInForModule } from '../lib/module_stand_in.js';
import { nightly, skipWithoutFuse } from '../lib/mounted.js';
import { OTHER_NODE } from '../lib/packages.js';
import { restartFaults, startUser } from '../lib/restarts.js';
import { programPath } from '../lib/shared.js';
import { until } from '../lib/until.js';

const HOW = { skip: skipWithoutFuse(), timeout: 1_200_000 };
const BEFORE_CUT = ['rehearse', 'shed', 'pause'];
const STEPS = nightly() ? [...BEFORE_CUT, 'cut', 'exec', 'restore', 'greet'] : ['cut', 'greet'];

t.test('applications see only a pause', HOW, async (t) => {
  const cluster = await ClusterMounts.make('restart', { members: 1, options: 'request_readers=1' });
  t.teardown(() => cluster.end());
  const arm = restartFaults(cluster);
  const node = cluster.node(0);
  await node.mount();

  const { pid, rid } = node;
  const endUser = await startUser('holder', node.p('work'), node.control('rid'));
  fs.writeFileSync(node.control('mount_options/lock_idle_count'), '77');
  const fails = async (reason: RegExp, what: string) => {
    t.match(await node.scoutfs('restart', node.mnt), { status: 1, err: reason }, what);
  };
  const restartWith = (nodePath: string) =>
    spawnSync(nodePath, [programPath('scoutfs'), 'restart', node.mnt],
      { env: { ...process.env, SCOUTFS_RUN_DIR: cluster.run }, encoding: 'utf8' });

  t.match(await node.scoutfs('restart', node.p('work')), { status: 1, err: `name ${node.mnt}` });

  arm('child', 'throw');
  await fails(/not restarted: the new program cannot take over: .*injected/, 'a failed rehearsal');

  fs.renameSync(cluster.data, `${cluster.data}.moved`);
  await fails(/data.img no longer names the mounted device/, 'a renamed device');
  fs.renameSync(`${cluster.data}.moved`, cluster.data);

  const hold = fs.openSync(node.control('hold'), 'r+');
  await fails(/an online dump or check is running/, 'a hold');
  fs.closeSync(hold);

  fs.copyFileSync(process.execPath, node.p('node'));
  t.match(restartWith(node.p('node')), { status: 1, stderr: /node is stored on this volume/ });

  const request = JSON.stringify({ id: 'x', node: '/bin/true', main: '/x', timeoutMs: 1000 });
  const unprivileged = spawnSync('setpriv', ['--bounding-set=-sys_admin', 'tee',
    node.control('restart')], { input: request, encoding: 'utf8' });
  t.match(unprivileged.stderr, /Operation not permitted/, 'uid 0 alone cannot choose a program');

  arm('restore', 'throw');
  await fails(/the old one continues: injected failure/, 'the fallback');

  const copy = `${arm('restore', 'copy')}.json`;
  const restarted = restartWith(OTHER_NODE);
  t.equal(restarted.status, 0, restarted.stdout + restarted.stderr);
  t.equal(fs.readlinkSync(`/proc/${pid}/exe`), fs.realpathSync(OTHER_NODE));
  fs.copyFileSync(copy, process.env['SCOUTFS_SAVE_STATE'] ?? join(cluster.dir, 'state'));

  t.strictSame([node.pid, node.rid], [pid, rid]);
  t.equal(node.show('mount_options/lock_idle_count'), '77');
  t.match((await node.scoutfs('mkfs', '-A', '-f', '-Q', '0,127.0.0.1,1', cluster.meta,
    cluster.data)).err, /in use/, 'the devices stay claimed');
  t.equal(await endUser(), '');

  arm('restore', 'SIGTERM');
  await node.scoutfs('restart', node.mnt);
  await until(() => node.pid === 0, 'a signal during the restart has unmounted the volume');
  const { findings, summary } = await cluster.checkReport();
  t.strictSame(findings, []);
  t.equal(summary.mountedClients, 0);
});

t.test("file locks stop a restart of the leader beside upstream's module", HOW, async (t) => {
  const cluster = await ClusterMounts.make('restart', { members: 2 });
  t.teardown(() => cluster.end());
  const [leader, module] = [cluster.node(0), cluster.node(1)];
  standInForModule(module);
  await leader.mount();
  await module.mount();

  const endUser = await startUser('holder', leader.p('work'), leader.control('rid'));
  t.match(await leader.scoutfs('restart', leader.mnt),
    { status: 1, err: new RegExp(`not restarted: file locks are held.*${module.rid}`) });
  t.ok(leader.isLeader);
  t.equal(await endUser(), '');

  t.match(await leader.scoutfs('restart', leader.mnt),
    { status: 0, err: new RegExp(`warning: .*file locks.*${module.rid}`) });
});

t.test('a kill at any step is an ordinary crash', HOW, async (t) => {
  const cluster = await ClusterMounts.make('restart-kill', { members: 1 });
  t.teardown(() => cluster.end());
  const arm = restartFaults(cluster);
  const node = cluster.node(0);

  for (const step of STEPS) {
    await node.mount();
    fs.writeFileSync(node.p('synced'), step, { flush: true });
    fs.writeFileSync(node.p('unsynced'), step);
    arm(step, 'SIGKILL');
    t.match(await node.scoutfs('restart', node.mnt),
      { status: 1, err: /the daemon has exited during the restart/ }, step);

    await node.must('umount', node.mnt);
    await node.mount();
    t.equal(fs.readFileSync(node.p('synced'), 'utf8'), step);
    if (!BEFORE_CUT.includes(step)) t.equal(fs.readFileSync(node.p('unsynced'), 'utf8'), step);

    await node.umount();
    t.strictSame(await cluster.check(), []);
  }
});

t.test('SIGTERM ends a successor that has no leader', HOW, async (t) => {
  const cluster = await ClusterMounts.make('restart-alone', { members: 1, clients: 1 });
  t.teardown(() => cluster.end());
  const arm = restartFaults(cluster);
  const [leader, node] = [cluster.node(0), cluster.node(1)];
  await leader.mount();
  await node.mount();

  const { pid } = node;
  arm('restore', 'SIGSTOP');
  let err = '';
  const restarting = until(async () => {
    ({ err } = await node.scoutfs('restart', node.mnt));
    return !err.includes('under less load');
  }, 'the restart has ended', 600_000);
  await until(() => {
    if (err !== '' && !err.includes('under less load')) throw new Error(err);
    return fs.readFileSync(`/proc/${pid}/stat`, 'utf8').includes(') T ');
  }, 'the successor has stopped', 600_000);

  process.kill(leader.pid, 'SIGKILL');
  process.kill(pid, 'SIGCONT');
  process.kill(pid, 'SIGTERM');
  await restarting;
  t.match(err, /the daemon has exited during the restart/);
  t.match(node.logText(), /restart: cancelled by a signal/);
});
