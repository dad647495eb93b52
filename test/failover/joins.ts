/**
 * Mounts join, leave and are killed while the root directory changes and daemons are paused.
 *
 *   node dist/test/failover/joins.js --joins 200 --seed 1
 *
 * The leader's mount changes the root's entries, times and owner in bursts. In each round, two
 * clients mount, create a file in the root, and unmount or are killed. Short pauses of any daemon
 * stand for a loaded host. The seed fixes the choices, but not the kernel's scheduling.
 *
 * Every step must finish, no mount may abort, every synced file must survive, and the volume must
 * pass `check`.
 */
import { execFile } from 'node:child_process';
import { promises as fsp } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs, promisify } from 'node:util';
import { realClock } from '../../host/env/clock.js';
import { sendSignal } from '../../host/env/os/signal.js';
import { withTimeout } from '../../host/util/async.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { seeded } from '../lib/core.js';
import { ifProgram } from '../lib/program.js';

const CLIENTS = 2;
/** Longer than fencing a killed mount takes. */
const STEP_LIMIT_MS = 90_000;
/** One in this many joins ends with a kill, which blocks the root until the mount is fenced. */
const KILL_PERIOD = 25;
const PAUSE_MAX_MS = 20;
/** Long enough for a lock to count as uncontended, so that the kernel caches the root. */
const QUIET_MAX_MS = 400;

type Choice = (below: number) => number;

/**
 * Only child processes open files. A fork would inherit this process's descriptors, and block it
 * while closing one on a mount that it has paused.
 */
const run = promisify(execFile);

async function step(what: string, work: Promise<unknown>): Promise<void> {
  if (await withTimeout(realClock, STEP_LIMIT_MS, work.then(() => true)) === null) {
    throw new Error(`${what} hangs`);
  }
}

/** An owner other than root makes the kernel fetch the ACL during mount(8)'s path walk. */
async function changeRoot(node: ClusterNode, below: Choice): Promise<void> {
  await fsp.chown(node.mnt, below(4), 0);
  for (let n = below(40); n >= 0; n--) {
    await fsp.mkdir(node.p('new'));
    await fsp.rename(node.p('new'), node.p('renamed'));
    await fsp.rmdir(node.p('renamed'));
    await fsp.utimes(node.mnt, n, n);
    await sleep(below(5));
  }
  if (below(3) === 0) await sleep(below(QUIET_MAX_MS));
}

async function pauseOne(cluster: ClusterMounts, below: Choice): Promise<void> {
  // An exiting daemon removes its record, so its pid cannot be looked up again.
  const { pid } = cluster.node(below(cluster.nodes.length));
  if (pid !== 0) sendSignal(pid, 'SIGSTOP');
  await sleep(1 + below(PAUSE_MAX_MS));
  if (pid !== 0) sendSignal(pid, 'SIGCONT');
  await sleep(below(PAUSE_MAX_MS));
}

async function visit(node: ClusterNode, nr: number, delayMs: number): Promise<void> {
  const name = `join${nr}`;
  await sleep(delayMs);
  await step(`join ${nr}: mount`, node.mount());
  await step(`join ${nr}: create`,
    run('sh', ['-c', `printf ${name} | dd of="$0" conv=fsync`, node.p(name)]));
  await step(`join ${nr}: leaving`, nr % KILL_PERIOD === CLIENTS ? node.kill() : node.umount());
  const reading = run('cat', [node.cluster.node(0).p(name)]);
  await step(`join ${nr}: a read on the leader`, reading);
  if ((await reading).stdout !== name) throw new Error(`join ${nr}: its file has wrong contents`);
}

async function churn(cluster: ClusterMounts, count: number, seed: number): Promise<void> {
  const [delays, changes, pauses] = [seeded(3 * seed), seeded(3 * seed + 1), seeded(3 * seed + 2)];
  let isOver = false;
  const repeat = async (work: () => Promise<void>): Promise<void> => {
    while (!isOver) await work();
  };
  const rounds = async (): Promise<void> => {
    for (let nr = 0; nr < count && !isOver; nr += CLIENTS) {
      await Promise.all(cluster.nodes.slice(1, 1 + count - nr)
        .map((node, i) => visit(node, nr + i, delays(QUIET_MAX_MS))));
    }
  };
  await Promise.all([
    rounds(), repeat(() => pauseOne(cluster, pauses)),
    repeat(() => step('a change of the root', changeRoot(cluster.node(0), changes))),
  ].map((task) => task.finally(() => { isOver = true; })));
}

/** @returns the violations; after a hang, also what each mount waits for */
export async function joins(count: number, seed: number): Promise<string[]> {
  const cluster = await ClusterMounts.make('joins', { members: 1, clients: CLIENTS });
  try {
    await cluster.node(0).mount();
    await churn(cluster, count, seed);
    await cluster.umountAll();
    return [...cluster.loggedErrors().filter((line) => !/fenc/.test(line)),
      ...await cluster.check()];
  } catch (e) {
    return [String(e), ...await cluster.node(0).waits(), ...cluster.nodes.map((n) => n.logTail())];
  } finally {
    await cluster.end();
  }
}

async function main(): Promise<number> {
  const { values } = parseArgs({ options: {
    joins: { type: 'string', default: '200' }, seed: { type: 'string', default: '1' },
  } });
  const startMs = performance.now();
  const problems = await joins(Number(values.joins), Number(values.seed));
  for (const p of problems) console.log(p);
  console.log(`${values.joins} joins with seed ${values.seed} ${problems.length === 0 ? 'passed'
    : 'failed'} after ${Math.round((performance.now() - startMs) / 1000)} s`);
  return problems.length === 0 ? 0 : 1;
}

ifProgram(import.meta.url, main);
