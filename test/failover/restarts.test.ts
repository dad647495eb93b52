/**
 * Restarts of leaders and followers on real mounts, under the exercisers, contended file locks and
 * a busy archive agent. No call fails, and no mount is fenced. The same holds for a rolling
 * upgrade from the oldest supported release, whose agent keeps running.
 */
import { exec } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { Test } from 'tap';
import t from 'tap';
import { Worker } from '../exercise/drive.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { nightly, skipWithoutFuse } from '../lib/mounted.js';
import { repeat, restart, runsRelease, startUser } from '../lib/restarts.js';
import { OLDEST_RELEASE, buildRelease, skipWithoutCommit } from '../release/build.js';

const RESTARTS = nightly() ? 50 : 2;
const HOW = { skip: skipWithoutFuse(), timeout: 3_600_000 };
const run = promisify(exec);

/** The agent has to stage what is read here. */
async function archiveRound(node: ClusterNode): Promise<void> {
  const path = node.p('cold/file');
  const original = join(node.cluster.dir, 'original');
  await run(`head -c 2M /dev/urandom | tee ${original} > ${path}`);
  await node.must('archive', 'copy', path);
  await node.must('archive', 'release', path);
  await run(`cmp ${original} ${path}`);
}

/** Mounts the cluster, and calls `restarts` while it is under load. */
async function underLoad(t: Test, cluster: ClusterMounts, restarts: () => Promise<void>):
Promise<void> {
  t.teardown(() => cluster.end());
  await cluster.mountAll();
  const first = cluster.node(0);
  const rids = cluster.nodes.map((n) => n.rid);

  const policy = join(cluster.dir, 'policy');
  for (const dir of [`${policy}.target`, first.p('cold')]) fs.mkdirSync(dir);
  fs.writeFileSync(policy, `targets: {t: {folder: ${policy}.target}}\nafter: 2s\n`
    + 'rules: [{match: "cold/**", copies: [t]}, {copies: []}]\n');
  await first.must('archive', 'init', '-p', first.mnt, policy);
  const agent = first.start(['archive', 'run', '-p', first.mnt]);
  t.teardown(() => agent.child.kill('SIGKILL'));

  const workers = cluster.nodes
    .map((n) => new Worker(n.nr === 1 ? 'names' : 'data', n.p(`w${n.nr}`), n.nr + 1));
  t.teardown(() => { for (const w of workers) w.stop(); });
  const loads = workers.map((w) => repeat(async () => {
    const difference = await w.order({ run: 10 });
    if (difference !== null) throw new Error(difference);
  }));
  loads.push(repeat(() => archiveRound(first)));
  const counters = await Promise.all(cluster.nodes.map((n) => startUser('counter', n.p('count'))));

  await restarts();

  for (const error of await Promise.all(loads.map((end) => end()))) t.equal(error, '');
  const counts = await Promise.all(counters.map((end) => end()));
  t.ok(counts.every((count) => Number(count) > 0), `increments: ${counts.join(' ')}`);
  t.equal(Number(fs.readFileSync(first.p('count'), 'utf8')),
    counts.reduce((sum, count) => sum + Number(count), 0), 'the lock has excluded the others');
  t.strictSame(cluster.nodes.map((n) => n.rid), rids);
  t.equal(agent.child.exitCode, null, 'the agent runs');
  t.notMatch(agent.out + agent.err, / error /);

  agent.child.kill('SIGTERM');
  await agent.ended;
  for (const order of ['pause', 'resume', 'pause'] as const) {
    for (const w of workers) t.equal(await w.order(order), null);
  }
  await cluster.umountAll();
  t.notMatch(cluster.nodes.map((n) => n.logText()).join(), /fencing|fenced/);
  t.strictSame(cluster.loggedErrors(), []);
  t.strictSame(await cluster.check(), []);
}

t.test('restarts under load', HOW, async (t) => {
  const cluster = await ClusterMounts.make('restarts', { members: 3 });
  await underLoad(t, cluster, async () => {
    for (let i = 0; i < RESTARTS; i++) {
      const leader = await cluster.newLeader();
      await restart(i % 2 === 0 ? leader : cluster.node((leader.nr + 1 + (i >> 1) % 2) % 3));
    }
  });
});

t.test(`a rolling upgrade from ${OLDEST_RELEASE} under load`,
  { ...HOW, skip: HOW.skip || skipWithoutCommit(OLDEST_RELEASE) }, async (t) => {
    const program = await buildRelease(OLDEST_RELEASE);
    const cluster = await ClusterMounts.make('restarts', { members: 3 });
    for (const { host } of cluster.nodes) host.program = program;

    await underLoad(t, cluster, async () => {
      // An old leader serves a new mount, and then both releases take part in an election.
      const leader = await cluster.newLeader();
      for (const node of [1, 0, 2].map((offset) => cluster.node((leader.nr + offset) % 3))) {
        t.ok(runsRelease(node, OLDEST_RELEASE), `node ${node.nr} runs the release`);
        delete node.host.program;
        await restart(node);
        t.notOk(runsRelease(node, OLDEST_RELEASE), `node ${node.nr} is upgraded`);
      }
    });
  });
