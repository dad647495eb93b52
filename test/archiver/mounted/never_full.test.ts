/**
 * With the quick start's policy, `cp -a`, `rsync -a` and `tar x` write through two mounts at once,
 * far more than the data device holds, while another process reads released files and agents are
 * killed. The nightly form writes 2 GiB with each tool onto a device of 512 MiB.
 */
import { execFile, execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import t from 'tap';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import type { Background } from '../../lib/background.js';
import type { ClusterNode } from '../../lib/clustermounts.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { nightly, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';

const MIB = 1 << 20;
const DEVICE_BYTES = (nightly() ? 512 : 48) * MIB;
const TREE_BYTES = (nightly() ? 2048 : 20) * MIB;
const KILLS = nightly() ? 8 : 2;
const TIMEOUT_MS = nightly() ? 7_200_000 : 600_000;
t.setTimeout(TIMEOUT_MS);

const run = (script: string, ...args: string[]): Promise<string> =>
  promisify(execFile)('bash', ['-o', 'pipefail', '-c', script, 'bash', ...args])
    .then(() => 'ok', String);

const logOf = (log: string) => ({ log, at: null, stack: '' });

/** Copies programs and libraries of this host, and some small files. @returns their paths */
function makeTree(dir: string): string[] {
  const find = (...size: string[]): string[] =>
    execFileSync('find', ['/usr/bin', '/usr/lib', '-xdev', '-type', 'f', ...size, '-print0'],
      { encoding: 'utf8', maxBuffer: 1 << 28 }).split('\0').slice(0, -1);
  const large = find('-size', '+1024k', '-size', `-${DEVICE_BYTES / 8 / 1024}k`);
  const small = find('-size', '-64k');
  const paths: string[] = [];
  for (let nr = 0, bytes = 0; bytes < TREE_BYTES; nr++) {
    const from = nr % 2 === 0 ? large : small;
    const source = from[(nr >> 1) % from.length] ?? '';
    const path = join(String(Math.floor(nr / 2 / Math.min(large.length, small.length))), source);
    fs.mkdirSync(dirname(join(dir, path)), { recursive: true });
    fs.copyFileSync(source, join(dir, path));
    bytes += fs.statSync(source).size;
    paths.push(path);
  }
  return paths;
}

void t.test(`3 x ${TREE_BYTES / MIB} MiB onto a device of ${DEVICE_BYTES / MIB} MiB`,
  { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (tt) => {
    const cluster = await ClusterMounts.make('archive-never-full',
      { members: 1, clients: 1, dataBytes: DEVICE_BYTES });
    const [a, b] = [cluster.node(0), cluster.node(1)];
    const agents: Background[] = [];
    /** Includes the agents that were killed. */
    const started: { node: ClusterNode; agent: Background }[] = [];
    tt.teardown(async () => {
      for (const { child } of agents) child.kill('SIGKILL');
      await cluster.end();
    });
    const [tree, policy] = [join(cluster.dir, 'tree'), join(cluster.dir, 'policy')];
    const paths = makeTree(tree);
    await a.mount();
    await b.mount();
    fs.writeFileSync(policy, `targets:\n  near: {folder: ${join(cluster.dir, 'near')}}\n`
      + 'after: 5m\nrelease: {high: 85%, low: 75%}\n');
    await cluster.must('archive', 'init', '-p', a.mnt, policy);
    const startAgent = async (node: ClusterNode): Promise<void> => {
      const agent = agents[node.nr] = node.start(['archive', 'run', '-p', node.mnt]);
      started.push({ node, agent });
      await until(() => agent.err.includes('targets near'), 'an agent');
    };
    await Promise.all(cluster.nodes.map(startAgent));

    const startMs = Date.now();
    const hasRsync = spawnSync('rsync', ['--version']).status === 0;
    let isWriting = true as boolean;
    const failures: string[] = [];
    const noteFailure = async (writer: Promise<string>): Promise<string> => {
      const result = await writer;
      if (result !== 'ok') failures.push(`${new Date().toISOString()} ${result}`);
      return result;
    };
    const writers = Promise.all([
      run('cp -a "$1" "$2/cp"', tree, a.mnt),
      run(`${hasRsync ? 'rsync' : 'cp'} -a "$1/" "$2/rsync"`, tree, b.mnt),
      run('mkdir "$2/tar" && tar -C "$1" -c . | tar -C "$2/tar" -x', tree, a.mnt),
    ].map(noteFailure)).finally(() => { isWriting = false; });
    const reads: string[] = [];
    const reader = (async () => {
      await using volume = await openMountedVolume(b.mnt);
      for (let nr = 0; isWriting; nr++) {
        const path = paths[nr % paths.length] ?? '';
        const copy = join(b.mnt, 'rsync', path);
        await using file = await volume.openPath(join('rsync', path));
        const isReleased = file !== null && (await file.stat()).offlineBlocks > 0;
        if (isReleased) reads.push(await run('cmp "$1" "$2"', join(tree, path), copy));
        await sleep(isReleased ? 500 : 20);
      }
    })();
    let kills = 0;
    // Kills follow the progress, so that a loaded machine can finish.
    while (isWriting && kills < KILLS) {
      await sleep(500);
      const du = spawnSync('du', ['-sb', join(cluster.dir, 'near')], { encoding: 'utf8' });
      const archivedBytes = parseInt(du.stdout, 10);
      if (archivedBytes <= kills * 3 * TREE_BYTES / (KILLS + 1) + MIB) continue;
      const node = cluster.node(kills++ % 2);
      agents[node.nr]?.child.kill('SIGKILL');
      await startAgent(node);
    }
    tt.strictSame(await writers, ['ok', 'ok', 'ok'],
      `written in ${Math.round((Date.now() - startMs) / 1000)} s, with ${kills} agents killed`);
    if (failures.length > 0) {
      // The test runner prints only failed assertions, and a few lines of each.
      tt.fail(`writers started at ${new Date(startMs).toISOString()}`,
        logOf(failures.join('\n')));
      for (const { node, agent } of started) tt.fail(`agent on node ${node.nr}`, logOf(agent.err));
      for (const node of cluster.nodes) tt.fail(`daemon of node ${node.nr}`, logOf(node.logText()));
    }
    await reader;
    tt.strictSame(reads.filter((read) => read !== 'ok'), [], `${reads.length} released files read`);
    if (nightly()) tt.strictSame([hasRsync, kills, reads.length > 0], [true, KILLS, true]);
    const diffs = [['cp', b], ['rsync', a], ['tar', b]] as const;
    tt.strictSame(await Promise.all(diffs.map(([name, node]) =>
      run('diff -r "$1" "$2"', tree, join(node.mnt, name)))), ['ok', 'ok', 'ok'], 'diff -r');
    for (const { child } of agents) child.kill('SIGTERM');
    tt.strictSame(await Promise.all(agents.map(({ ended }) => ended)), [0, 0]);
    for (const node of [b, a]) await cluster.must('umount', node.mnt);
    tt.strictSame(await cluster.check(), []);
  });
