/**
 * Real programs of unsupported releases are refused without harm, and each way out works.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { ArchiveRig } from '../archiver/catalogue/rig.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { startUser } from '../lib/restarts.js';
import { until } from '../lib/until.js';
import { OLDEST_RELEASE, buildRelease, skipWithoutCommit } from '../release/build.js';

/** The last release whose daemon is refused, and the last whose agent is. */
const RELEASE_0_6_0 = '989ef19e';
const RELEASE_0_4_0 = '9e52927';
const HOW = { skip: skipWithoutFuse() || skipWithoutCommit(RELEASE_0_4_0), timeout: 600_000 };
const TOO_OLD = 'is older than release 0.7.0';

t.test('a daemon of 0.6.0 needs an unmount, or a step through 0.7.0', HOW, async (t) => {
  const cluster = await ClusterMounts.make('older-release', { members: 1 });
  t.teardown(() => cluster.end());
  const node = cluster.node(0);
  const withProgram = async (commit: string, work: () => Promise<unknown>): Promise<void> => {
    node.host.program = await buildRelease(commit);
    await work();
    delete node.host.program;
  };

  await withProgram(RELEASE_0_6_0, () => node.mount());
  fs.writeFileSync(node.p('file'), 'text');
  t.has(await node.scoutfs('restart', node.mnt), { status: 1,
    err: `scoutfs: restart: ${node.mnt}: not restarted: the daemon ${TOO_OLD}; stop the agents and `
      + 'unmount the volume on all hosts, upgrade them, and mount it again; from 0.5.0 or later, '
      + 'you can instead restart all mounts with 0.7.0 first\n' });

  await node.umount();
  await node.mount();
  t.equal(fs.readFileSync(node.p('file'), 'utf8'), 'text', 'after an unmount');
  await node.umount();

  await withProgram(RELEASE_0_6_0, () => node.mount());
  const endUser = await startUser('holder', node.p('work'), node.control('rid'));
  t.equal((await node.scoutfs('restart', node.mnt)).status, 1);
  await withProgram(OLDEST_RELEASE, () => node.must('restart', node.mnt));
  await node.must('restart', node.mnt);
  t.equal(await endUser(), '', 'an application sees only the pauses');

  await node.umount();
  t.strictSame(cluster.loggedErrors(), []);
  t.strictSame(await cluster.check(), []);
});

t.test('an agent of 0.4.0 prevents a change of policy, and a pin', HOW, async (t) => {
  const rig = new ArchiveRig('older-release');
  t.teardown(() => { rig.end(); });
  const { program } = rig;
  const old = await buildRelease(RELEASE_0_4_0);
  const file = join(rig.mnt, 'file');
  const storedPolicy = (): string => rig.scoutfs('archive', 'policy', '-p', rig.mnt).out;

  rig.program = old;
  await rig.wipe();
  rig.writePolicy({ near: rig.folder('near') });
  rig.mustArchive('init', rig.policy);
  fs.writeFileSync(file, 'text');
  fs.appendFileSync(rig.policy, 'keep: 3d\n');
  rig.mustArchive('run', '--once');
  rig.program = program;

  const agent = spawn(process.execPath, [old, 'archive', 'run', '-p', rig.mnt],
    { env: rig.env, stdio: 'ignore' });
  const exited = once(agent, 'exit');
  try {
    await until(() => (rig.archive('status').json['agents'] as object[]).length > 0, 'the agent');
    const refusal = `(pid ${agent.pid}) ${TOO_OLD}: upgrade or stop it first`;
    t.match(rig.archive('policy', rig.policy), { status: 1, err: refusal });
    t.match(rig.archive('pin', file), { status: 1, err: refusal });
  } finally {
    agent.kill('SIGTERM');
    await exited;
  }

  t.match(rig.archive('policy', rig.policy),
    { status: 1, err: `${TOO_OLD}: upgrade that host; then start its agent` });
  t.notMatch(storedPolicy(), 'keep: 3d');

  rig.umount();
  rig.mount();
  rig.mustArchive('run', '--once');
  rig.mustArchive('policy', rig.policy);
  t.match(storedPolicy(), 'keep: 3d');
  t.equal(rig.archive('pin', file).status, 0);
});
