/**
 * A two-mount cluster holds more than its data device: real files are written through both
 * mounts and read back through the other, while agents are killed at random and the first target is
 * corrupted. The nightly form has a 1 GiB data device and 3 GiB of files. The small form runs only
 * with the sync log; the mounted suite has `never_full.test.ts`.
 *
 * Kills are triggered by progress rather than by time, so that a loaded machine can finish.
 */
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import type { Background } from '../../lib/background.js';
import type { ClusterNode } from '../../lib/clustermounts.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { nightly, skipUnlessNightly, skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';
import { wantsSyncLog } from '../../lib/sync_log_mode.js';

const MIB = 1 << 20;
const DEVICE_BYTES = (nightly() ? 1024 : 64) * MIB;
const TOTAL_BYTES = (nightly() ? 3 : 1.5) * DEVICE_BYTES;
const KILLS_PER_PHASE = nightly() ? 10 : 2;
const KILL_DELAY_MAX_MS = 1500;
/** Writers pause above this fill level. Preallocation can double the space of new files. */
const PAUSE_LEVEL = 0.6;
const READERS = 3;
const TIMEOUT_MS = nightly() ? 3_600_000 : 600_000;
const SEED = process.env['SCOUTFS_SEED'] ?? '1';
const skip = skipWithoutFuse() || (!wantsSyncLog() && skipUnlessNightly());
t.setTimeout(TIMEOUT_MS);

const sha256 = (data: Buffer | string): string => createHash('sha256').update(data).digest('hex');
let draws = 0;
const below = (n: number): number => parseInt(sha256(`${SEED} ${draws++}`).slice(0, 8), 16) % n;

function find(...args: string[]): string[] {
  return execFileSync('find', [...args, '-type', 'f', '-print0'],
    { encoding: 'utf8', maxBuffer: 1 << 28 }).split('\0').filter((path) => path !== '').sort();
}

/** Programs and libraries of this host, and a small source file after every few. Never ends. */
function* sources(): Generator<string> {
  const large = find('/usr/bin', ...nightly() ? ['/usr/lib'] : [], '-xdev', '-size', '+2048k',
    '-size', `-${DEVICE_BYTES / 16 / 1024}k`);
  const small = find(join(repoDir, 'host'));
  for (;;) {
    const from = below(4) === 0 ? small : large;
    yield from[below(from.length)] ?? '';
  }
}

class Agents {
  kills = 0;
  readonly all: Background[] = [];
  private readonly running: Background[];
  private killing = Promise.resolve();
  private nextKillBytes = TOTAL_BYTES / KILLS_PER_PHASE / 2;
  private bytes = 0;

  constructor(private readonly nodes: readonly ClusterNode[]) {
    this.running = nodes.map((node) => this.start(node));
  }

  /** Counts transferred bytes, and sometimes schedules the kill and restart of an agent. */
  progress(bytes: number): void {
    this.bytes += bytes;
    if (this.bytes < this.nextKillBytes) return;
    this.nextKillBytes += TOTAL_BYTES / KILLS_PER_PHASE;
    const [nr, delayMs] = [below(this.nodes.length), below(KILL_DELAY_MAX_MS)];
    this.killing = this.killing.then(async () => {
      await sleep(delayMs);
      this.running[nr]?.child.kill('SIGKILL');
      await this.running[nr]?.ended;
      this.kills++;
      this.running[nr] = this.start(this.nodes[nr] as ClusterNode);
    });
  }

  async stop(signal: NodeJS.Signals): Promise<void> {
    await this.killing;
    for (const { child } of this.running) child.kill(signal);
    await Promise.all(this.running.map(({ ended }) => ended));
  }

  private start(node: ClusterNode): Background {
    const agent = node.start(['archive', 'run', '-p', node.mnt],
      { env: { UV_THREADPOOL_SIZE: '16' } });
    this.all.push(agent);
    return agent;
  }
}

/** Deletes, truncates or flips bits in the containers of a target. @returns how many */
function corrupt(target: string): number {
  const containers = find(join(target, 'c'), '-name', '*.tar');
  for (const [i, path] of containers.entries()) {
    const { size } = fs.statSync(path);
    if (i % 4 === 1) fs.rmSync(path);
    else if (i % 4 === 3) fs.truncateSync(path, below(size));
    else {
      const [fd, byte] = [fs.openSync(path, 'r+'), Buffer.alloc(1)];
      for (let at = below(Math.min(size, MIB / 2)); at < size; at += MIB / 2) {
        fs.readSync(fd, byte, 0, 1, at);
        fs.writeSync(fd, byte.map((b) => b ^ 1), 0, 1, at);
      }
      fs.closeSync(fd);
    }
  }
  return containers.length;
}

interface Written {
  name: string;
  sha256: string;
  bytes: number;
}

async function writeAll(nodes: readonly ClusterNode[], agents: Agents, atHalf: () => void):
Promise<Written[]> {
  await using first = await openMountedVolume(nodes[0]?.mnt ?? '');
  await using second = await openMountedVolume(nodes[1]?.mnt ?? '');
  const files: Written[] = [];
  let [total, unpaced] = [0, 0];
  for (const source of sources()) {
    const data = await fs.promises.readFile(source);
    const nr = files.length % nodes.length;
    const name = `dir${nr}/file${files.length}`;
    await fs.promises.writeFile(join(nodes[nr]?.mnt ?? '', name), data);
    files.push({ name, sha256: sha256(data), bytes: data.length });
    agents.progress(data.length);
    if (total < TOTAL_BYTES / 2 && total + data.length >= TOTAL_BYTES / 2) atHalf();
    total += data.length;
    if (total >= TOTAL_BYTES) break;
    if ((unpaced += data.length) < DEVICE_BYTES / 16) continue;
    unpaced = 0;
    await Promise.all([first.sync(), second.sync()]);
    while ((await first.space()).freeBytes < (1 - PAUSE_LEVEL) * DEVICE_BYTES) await sleep(200);
  }
  return files;
}

/** Reads each file through the mount that did not write it. @returns those that differ */
async function readAll(nodes: readonly ClusterNode[], agents: Agents, files: readonly Written[]):
Promise<string[]> {
  const wrong: string[] = [];
  const queue = files.entries();
  await Promise.all(Array.from({ length: READERS }, async () => {
    for (const [i, file] of queue) {
      const found = await fs.promises.readFile(join(nodes[(i + 1) % 2]?.mnt ?? '', file.name))
        .then(sha256, String);
      if (found !== file.sha256) wrong.push(`${file.name}: ${found}`);
      agents.progress(file.bytes);
    }
  }));
  return wrong;
}

void t.test(`${TOTAL_BYTES / MIB} MiB on a device of ${DEVICE_BYTES / MIB} MiB, seed ${SEED}`,
  { skip, timeout: TIMEOUT_MS }, async (tt) => {
    const cluster = await ClusterMounts.make('archive-overflow',
      { members: 1, clients: 1, dataBytes: DEVICE_BYTES });
    const { nodes } = cluster;
    let agents: Agents | null = null;
    tt.teardown(async () => {
      for (const { child } of agents?.all ?? []) child.kill('SIGKILL');
      await cluster.end();
    });
    for (const node of nodes) {
      await node.mount();
      fs.mkdirSync(join(node.mnt, `dir${node.nr}`));
    }
    const [policy, near] = [join(cluster.dir, 'policy'), join(cluster.dir, 'near')];
    const { mnt } = cluster.node(0);
    fs.writeFileSync(policy, JSON.stringify({
      targets: { near: { folder: near }, far: { folder: join(cluster.dir, 'far') } },
      after: '0s', release: { high: '40%', low: '10%', stay: '0s' },
    }));
    await cluster.must('archive', 'init', '-p', mnt, policy);
    agents = new Agents(nodes);

    let corrupted = 0;
    const files = await writeAll(nodes, agents, () => { corrupted = corrupt(near); });
    tt.ok(corrupted > 0, `${files.length} files written; ${corrupted} containers corrupted`);
    tt.strictSame(await readAll(nodes, agents, files), [], 'all files read back identical');
    await agents.stop('SIGTERM');
    tt.ok(agents.kills >= 2 * KILLS_PER_PHASE, `${agents.kills} agents were killed`);
    tt.strictSame(agents.all.filter(({ child }) => (child.exitCode ?? 0) !== 0).map((a) => a.err),
      [], 'no agent failed by itself');
    tt.match(agents.all.map(({ err }) => err).join(''), /bad copy: target near/, 'corruption was logged');

    // Corruption that no read has found is found by verification.
    await cluster.node(0).scoutfs('archive', 'verify', '-p', mnt, 'near');
    await cluster.must('archive', 'run', '--once', '-p', mnt);
    const verified = await cluster.node(0).scoutfs('archive', 'verify', '-p', mnt, 'near');
    tt.match(verified, { status: 0, out: / 0 bad, 0 unreachable/ }, verified.out.trim());
    for (const node of [...nodes].reverse()) await cluster.must('umount', node.mnt);
    tt.strictSame(await cluster.check(), []);
  });
