/**
 * One round of scoutfs against restic: both copy a directory from the same mount to a folder beside
 * the volume's images, and bring it back into the mount. Each step starts after a remount, and ends
 * with its data committed.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { allThreadsNs } from '../measure.js';
import type { Cost, Site } from './tools.js';
import { finished } from './tools.js';

const CLOCK_TICK_MS = 10;

export type Times = Pick<Cost, 'ms' | 'cpuMs' | 'daemonMs'>;

export interface Round {
  ours: Record<'copy' | 'release' | 'stage', Cost>;
  restic: Record<'backup' | 'restore', Times>;
  /** The size of the target and of the repository after the copy. */
  storedBytes: Record<'ours' | 'restic', number>;
}

function bytesBelow(dir: string): number {
  return execFileSync('find', [dir, '-type', 'f', '-printf', '%s\n'], { encoding: 'utf8' })
    .split('\n').reduce((sum, size) => sum + Number(size), 0);
}

/** The CPU time of the children that have exited: cutime and cstime of proc_pid_stat(5). */
function childrenCpuMs(): number {
  const fields = readFileSync('/proc/self/stat', 'utf8').replace(/.*\) /s, '').split(' ');
  return (Number(fields[13]) + Number(fields[14])) * CLOCK_TICK_MS;
}

async function restic(site: Site, ...args: string[]): Promise<Times> {
  const env = { PATH: process.env['PATH'], RESTIC_PASSWORD: 'benchmark',
    RESTIC_REPOSITORY: join(site.rig.dir, 'restic'), RESTIC_CACHE_DIR: join(site.rig.dir, 'cache') };
  const [cpuMs, daemonNs] = [childrenCpuMs(), allThreadsNs(site.rig.daemonPid)];
  const startMs = performance.now();
  await finished(spawn('restic', ['--quiet', ...args],
    { env, cwd: site.rig.mnt, stdio: ['ignore', 'ignore', 'pipe'] }), `restic ${args[0]}`);
  site.sync();
  return { ms: performance.now() - startMs, cpuMs: childrenCpuMs() - cpuMs,
    daemonMs: (allThreadsNs(site.rig.daemonPid) - daemonNs) / 1e6 };
}

/**
 * @param sample a file below `dir`, which shows that no step has skipped its work
 * @param isOursFirst alternates between rounds
 */
export async function resticRound(site: Site, dir: string, sample: string, isOursFirst: boolean):
Promise<Round> {
  const cold = <T>(step: () => Promise<T>): Promise<T> => {
    site.remount();
    return step();
  };
  const both = async (ours: () => Promise<Cost>, theirs: () => Promise<Times>):
  Promise<[Cost, Times]> => {
    if (isOursFirst) return [await cold(ours), await cold(theirs)];
    const theirTimes = await cold(theirs);
    return [await cold(ours), theirTimes];
  };
  await restic(site, 'init');
  const [copy, backup] =
    await both(() => site.archive('run', '--once'), () => restic(site, 'backup', dir));
  const storedBytes = { ours: bytesBelow(join(site.rig.dir, 'target')),
    restic: bytesBelow(join(site.rig.dir, 'restic')) };
  const release = await cold(() => site.archive('release', site.path(dir)));
  site.expectOffline(sample, true);
  const [stage, restore] = await both(() => site.archive('stage', site.path(dir)),
    () => restic(site, 'restore', 'latest', '--target', 'restored'));
  site.expectOffline(sample, false);
  const diff = spawnSync('diff', ['-rq', site.path(dir), site.path('restored', dir)]);
  if (diff.status !== 0) throw new Error(`the staged files differ: ${String(diff.stdout)}`);
  return { ours: { copy, release, stage }, restic: { backup, restore }, storedBytes };
}
