/**
 * What added mounts cost the leader, counted in the simulator.
 *
 * Every mount does the same paced work in its own directory, with the real client, server and merge
 * code and all background loops. If the cluster scales linearly, the cost per unit of work does not
 * depend on the number of mounts. The phases are:
 *
 *   files  creates, with an fsync after every hundred
 *   data   fallocate at the rate of a fast disk; the leader sees allocations, never file data
 *   merge  a forced merge of all log trees, until the merge is complete
 *
 * Messages are the requests and responses that the leader sends and receives. Commits are super
 * block writes. Both are exact. The leader's CPU time is its share of the profiler's samples,
 * times the CPU time of this process, so other load on the machine has little effect on it.
 *
 * Device operations take 0.5 ms on average, and each mount works for 10 simulated seconds. JIT
 * compilation raises the CPU time of short runs.
 */
import { Session } from 'node:inspector/promises';
import type { Profiler } from 'node:inspector';
import { BLOCK_SM_SIZE, ROOT_INO, SUPER_BLKNO } from '../../host/core/format.js';
import { C, Counters } from '../../host/observe/counters.js';
import type { SimVolume } from '../../test/lib/simmount.js';
import { SimMount, simVolume } from '../../test/lib/simmount.js';
import { SimWorld } from '../../test/lib/simworld.js';
import { optionsOf } from '../options.js';
import { columns } from '../output.js';

const MIB = 2 ** 20;
const GIB = 2 ** 30;
const STEP_MS = 1000;
const FILES_PER_STEP = 100;
const BYTES_PER_STEP = 512 * MIB;
/** Device operations take half of this on average. */
const LATENCY_MAX_MS = 1;
const MERGE_POLL_MS = 250;
const SAMPLE_US = 500;
/** Modules that only the leader's thread runs. */
const LEADER = /\/host\/(server\/(?!feed_holders)|net\/net_server)/;
/** Modules of the mounts and of the simulation, whose time is not the leader's. */
const NOT_LEADER = /\/host\/(fs|mount|super)\/|\/test\/lib\/|feed_holders/;
/** After an await, the stack of a tree lookup no longer shows its caller, usually the leader. */
const TREES = /\/host\/core\/trees/;

const opts = optionsOf('node dist/bench/scale/index.js [--mounts 2,8,32,64] [--seconds 10]', {
  mounts: { type: 'string', default: '2,8,32,64' },
  seconds: { type: 'string', default: '10' },
});
const steps = Number(opts.seconds);

interface Cost {
  messages: number;
  commits: number;
  leaderMs: number;
  /** of all mounts and the simulation */
  totalMs: number;
  /** metadata blocks that all mounts read */
  reads: number;
  simulatedMs: number;
}

/** The share of the busy samples whose innermost identifying frame is the leader's. */
function leaderShare({ nodes }: Profiler.Profile): number {
  const byId = new Map(nodes.map((n) => [n.id, n]));
  let [leader, all] = [0, 0];
  const visit = (node: Profiler.ProfileNode | undefined, owner: 'leader' | 'other' | null): void => {
    if (node === undefined || node.callFrame.functionName === '(idle)') return;
    const { url } = node.callFrame;
    const now = LEADER.test(url) || (owner === null && TREES.test(url)) ? 'leader'
      : NOT_LEADER.test(url) ? 'other' : owner;
    all += node.hitCount ?? 0;
    if (now === 'leader') leader += node.hitCount ?? 0;
    for (const id of node.children ?? []) visit(byId.get(id), now);
  };
  visit(nodes[0], null);
  return leader / all;
}

class Cluster {
  private constructor(private readonly world: SimWorld, private readonly volume: SimVolume,
    private readonly mounts: readonly { mount: SimMount; dir: number }[],
    private readonly leader: SimMount) {}

  static async start(count: number): Promise<Cluster> {
    const world = new SimWorld(count, { latencyMaxMs: LATENCY_MAX_MS });
    const volume = await simVolume(world, { metaBytes: 1024 * GIB, dataBytes: 16_384 * GIB });
    const leader = await world.run(SimMount.start(world.host(1), volume,
      { coreMemoryMb: 64, serverMemoryMb: 192, mergeMemoryMb: 192 }));
    const mounts = [];
    for (let nr = 1; nr <= count; nr++) {
      const mount = nr === 1 ? leader : await world.run(SimMount.start(world.host(nr), volume,
        { slotNr: null, coreMemoryMb: 64, mergeMemoryMb: 192 }));
      mounts.push({ mount, dir: (await world.run(mount.kernel.mkdir(ROOT_INO, `d${nr}`))).ino });
    }
    return new Cluster(world, volume, mounts, leader);
  }

  files(): Promise<Cost> {
    return this.measure(() => this.paced(async ({ kernel }, dir, step) => {
      for (let i = 0; i < FILES_PER_STEP; i++) {
        const { ino } = await kernel.create(dir, `${step}-${i}`);
        kernel.release(ino);
        kernel.forget(ino);
      }
      await kernel.fsync(dir);
    }));
  }

  data(): Promise<Cost> {
    return this.measure(() => this.paced(async ({ kernel }, dir, step) => {
      const { ino } = await kernel.create(dir, `large${step}`);
      await kernel.fallocate(ino, 0, 0, BYTES_PER_STEP);
      if (step === steps - 1) await kernel.fsync(ino);
      kernel.release(ino);
    }));
  }

  merge(): Promise<Cost> {
    return this.measure(async () => {
      const { client } = this.leader;
      const before = await this.counter(C.log_merge_complete);
      client.member?.armTrigger('log_merge_force_finalize_ours', true);
      await client.trans.commit();
      while (await this.counter(C.log_merge_complete) === before) {
        await this.world.clock.sleep(MERGE_POLL_MS);
      }
    });
  }

  end(): void {
    this.world.powerCut();
  }

  /** One step per second on every mount; the mounts' steps are spread over the second. */
  private async paced(work: (mount: SimMount, dir: number, step: number) => Promise<void>):
  Promise<void> {
    const { mounts, world: { clock } } = this;
    await Promise.all(mounts.map(async ({ mount, dir }, nr) => {
      await clock.sleep(STEP_MS * nr / mounts.length);
      for (let step = 0; step < steps; step++) {
        await Promise.all([work(mount, dir, step), step < steps - 1 && clock.sleep(STEP_MS)]);
      }
    }));
  }

  private async counter(id: number): Promise<number> {
    const counters = new Counters();
    counters.addSnapshot(await this.leader.client.member?.counters() ?? new Float64Array());
    return counters.at(id);
  }

  private async measure(work: () => Promise<void>): Promise<Cost> {
    const { world, volume } = this;
    const cost = { messages: 0, commits: 0, reads: 0 };
    world.net.onWrite = () => { cost.messages += 1; };
    volume.meta.begun = ({ kind, offset, bytes, user }) => {
      if (kind === 'write' && offset === SUPER_BLKNO * BLOCK_SM_SIZE) cost.commits += 1;
      if (kind === 'read' && bytes.length > BLOCK_SM_SIZE && !user.endsWith('server')) {
        cost.reads += 1;
      }
    };
    await profiler.post('Profiler.start');
    const [startMs, startCpu] = [world.clock.monotonicMs(), process.cpuUsage()];
    await world.run(work());
    const totalMs = process.cpuUsage(startCpu).user / 1000;
    const { profile } = await profiler.post('Profiler.stop');
    return {
      ...cost, totalMs, leaderMs: totalMs * leaderShare(profile),
      simulatedMs: world.clock.monotonicMs() - startMs,
    };
  }
}

function row(count: number, c: Cost, units: number): string[] {
  return [String(count), ...[c.messages, c.commits, c.leaderMs, c.totalMs, c.reads]
    .map((n) => (n / units).toFixed(1)), (c.simulatedMs / 1000).toFixed(1)];
}

const profiler = new Session();
profiler.connect();
await profiler.post('Profiler.enable');
await profiler.post('Profiler.setSamplingInterval', { interval: SAMPLE_US });
const heading = (what: string): string[][] =>
  [[`mounts; ${what}`, 'messages', 'commits', 'leader ms', 'total ms', 'reads', 'simulated s']];
const tables = {
  files: heading('per 10,000 files'), data: heading('per GiB'),
  merge: heading('merge, per 10,000 files'),
};
// The first cluster only warms up the JIT compiler.
for (const [i, count] of [8, ...opts.mounts.split(',').map(Number)].entries()) {
  const cluster = await Cluster.start(count);
  const [files, data, merge] = [await cluster.files(), await cluster.data(), await cluster.merge()];
  cluster.end();
  if (i === 0) continue;
  const tenThousands = count * steps * FILES_PER_STEP / 10_000;
  tables.files.push(row(count, files, tenThousands));
  tables.data.push(row(count, data, count * steps * BYTES_PER_STEP / GIB));
  tables.merge.push(row(count, merge, tenThousands));
}
process.stdout.write(`${Object.values(tables).map((t) => columns(t)).join('\n\n')}\n`);
