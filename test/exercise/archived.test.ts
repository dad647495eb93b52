/**
 * Good data never fails its check: the data exerciser on two mounts, beside agents that copy,
 * release and stage its files at once.
 *
 * Each round begins when most files have a copy, so that their first change meets a record. Some
 * are then still open and mapped, and some are offline. A reader on each mount runs beside the
 * changes, and nightly also archive commands. Between rounds, an exerciser can change its mount.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import { realClock } from '../../host/env/clock.js';
import { openFile } from '../../host/index.js';
import { recordName } from '../../host/observe/archive/record.js';
import { withTimeout } from '../../host/util/async.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { commit, nightly, skipWithoutFuse } from '../lib/mounted.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import { until } from '../lib/until.js';
import { Worker } from './drive.js';
import { Random } from './exerciser.js';
import type { Order } from './worker.js';

const LONG = nightly();
const SEEDS = seedRange(LONG ? 10 : 1);
const ROUNDS = LONG ? 60 : 2;
const ROUND_OPS_MAX = 120;
const ROUND_LIMIT_MS = 240_000;
const COPIED_SHARE = 0.7;
const READ_BYTES = 256 << 10;
const READ_PAUSE_MS = 10;
const TOP = 'files';
/** These can fail for a file that changes meanwhile. A mismatch leaves a conflict. */
const RACING_COMMANDS = [['release'], ['stage'], ['verify', '--online']] as const;

t.setTimeout(LONG ? 4 * 3_600_000 : 600_000);

/** An exerciser that reaches its directory through a symlink to one of the mounts. */
class MovingWorker {
  private readonly worker: Worker;
  private readonly link: string;

  constructor(node: ClusterNode, seed: number) {
    this.link = join(node.cluster.dir, `link${node.nr}`);
    fs.symlinkSync(node.p(TOP), this.link);
    this.worker = new Worker('archived', join(this.link, `w${node.nr}`), seed);
  }

  /** @throws what differed from the model */
  async order(what: Order): Promise<void> {
    const difference = await this.worker.order(what);
    if (difference !== null) throw new Error(difference);
  }

  /** Closes its files, and opens them on `node` from now on. */
  async moveTo(node: ClusterNode): Promise<void> {
    await this.order('pause');
    fs.unlinkSync(this.link);
    fs.symlinkSync(node.p(TOP), this.link);
  }

  stop(): void {
    this.worker.stop();
  }
}

function filesOn(node: ClusterNode): Promise<string[]> {
  return Array.fromAsync(fs.promises.glob(node.p(TOP, '*', '*')));
}

/** Reads the start or the end of random files. Their contents are changing, so any are right. */
async function readUntil(signal: AbortSignal, node: ClusterNode, random: Random): Promise<void> {
  const paths = await filesOn(node);
  const buffer = Buffer.alloc(READ_BYTES);
  while (!signal.aborted) {
    const flags = random.oneIn(3) ? fs.constants.O_DIRECT : fs.constants.O_RDONLY;
    await using file = await fs.promises.open(random.pick(paths), flags);
    const { size } = await file.stat();
    await file.read(buffer, 0, READ_BYTES, random.oneIn(3) ? 0 : Math.max(0, size - READ_BYTES));
    await sleep(READ_PAUSE_MS);
  }
}

async function hasRecord(path: string): Promise<boolean> {
  await using file = await openFile(path, 'scan');
  const { dataVersion: version } = await file.stat();
  return await file.getXattr(recordName({ version, generation: 0 })) !== null;
}

/** The agents are still copying the other files when the changes begin. */
async function areMostCopied(cluster: ClusterMounts): Promise<boolean> {
  // An agent finds only committed changes.
  for (const node of cluster.nodes) commit(node.mnt);

  const found = await Promise.all((await filesOn(cluster.node(0))).map(hasRecord));
  return found.filter(Boolean).length >= COPIED_SHARE * found.length;
}

async function runRound(cluster: ClusterMounts, workers: MovingWorker[], random: Random,
  releases: boolean): Promise<void> {
  const { nodes } = cluster;
  const archive = (...words: string[]): Promise<unknown> => {
    const node = random.pick(nodes);
    return node.scoutfs('archive', ...words, node.p(TOP));
  };

  for (const worker of workers) {
    if (releases || random.oneIn(2)) await worker.moveTo(random.pick(nodes));
  }
  await until(() => areMostCopied(cluster), 'the agents have copied most files', ROUND_LIMIT_MS);
  if (releases) await archive('release');

  const exercise = async (worker: MovingWorker): Promise<void> => {
    if (random.oneIn(4)) await worker.order('resume');
    await worker.order({ run: 1 + random.below(ROUND_OPS_MAX) });
  };
  const ended = new AbortController();
  const command = LONG && random.oneIn(3) ? archive(...random.pick(RACING_COMMANDS)) : null;
  await Promise.all([
    Promise.all([command, ...workers.map(exercise)]).finally(() => { ended.abort(); }),
    ...nodes.map((node) => readUntil(ended.signal, node, random)),
  ]);
}

for (const seed of SEEDS) {
  const options = { ...SEEDED, skip: skipWithoutFuse() };
  void t.test(`${ROUNDS} rounds, seed ${seed}`, options, async (t) => {
    const cluster = await ClusterMounts.start('exercise-archived',
      { members: 1, clients: 1, mixesKernelCache: true });
    const { nodes } = cluster;
    const first = cluster.node(0);
    const stops: (() => void)[] = [];
    t.teardown(async () => {
      for (const stop of stops) stop();
      await cluster.end();
    });

    const policy = join(cluster.dir, 'policy');
    fs.writeFileSync(policy, [`targets: {near: {folder: ${join(cluster.dir, 'near')}}}`,
      'after: 0s', 'release: {idle: 1s, stay: 0s}', `recall: ${seed % 2 ? 'range' : 'whole'}`,
    ].join('\n'));
    await first.must('archive', 'init', '-p', first.mnt, policy);
    fs.mkdirSync(first.p(TOP));

    const agents = nodes.map((node) => node.start(['archive', 'run', '-p', node.mnt]));
    const workers = nodes.map((node) => new MovingWorker(node, 2 * seed + node.nr));
    stops.push(...agents.map(({ child }) => () => { child.kill('SIGKILL'); }),
      ...workers.map((worker) => () => { worker.stop(); }));
    await Promise.all(workers.map((worker) => worker.order({ run: ROUND_OPS_MAX / 2 })));

    const random = new Random(seed);
    for (let round = 1; round <= ROUNDS; round++) {
      const running = runRound(cluster, workers, random, round % 5 === 2).then(() => true);
      if (await withTimeout(realClock, ROUND_LIMIT_MS, running) !== true) {
        throw new Error(`round ${round} hangs: ${(await first.waits()).join('; ')}`);
      }
    }

    await Promise.all(workers.map((worker) => worker.order('resume')));
    await first.must('archive', 'verify', '--online', first.p(TOP));
    const status = await first.scoutfs('archive', 'status', '-p', first.mnt, '--json');
    t.match(JSON.parse(status.out), { conflicts: { files: 0 } }, 'no agent has found a mismatch');
    t.strictSame(agents.map(({ child }) => child.exitCode), [null, null], 'the agents still run');
    t.strictSame(cluster.loggedErrors(), []);

    const metric = (name: string): number[] => nodes.map((node) =>
      (JSON.parse(node.show('debug', 'metrics')) as Record<string, number>)[name] ?? NaN);
    t.strictSame(metric('scoutfs_data_mismatches_total'), [0, 0], 'no mount has found a mismatch');
    const checked = metric('scoutfs_data_checked_bytes_total');
    t.ok(checked.every((bytes) => bytes > 0), `bytes checked: ${checked.join(', ')}`);
    for (const name of ['scoutfs_released_bytes_total', 'scoutfs_staged_bytes_total']) {
      t.ok(metric(name).some((bytes) => bytes > 0), `${name}: ${metric(name).join(', ')}`);
    }
    t.comment(`unchecked reads: ${metric('scoutfs_data_unchecked_reads_total').join(', ')}`);
  });
}
