/**
 * The archive manager on a simulated volume, connected through its command target to the tape
 * program and its owners on the fake LTO-9 library. All run on one simulated clock.
 *
 * A segment stands for 1 GiB. Its tar headers and tape labels cannot shrink with it, so the whole
 * record takes the drive the time of 1 GiB. Other objects count with the same factor, and therefore
 * take longer than on a real drive.
 *
 * The small containers fit into the agent's buffers, so a real host can be slower. With two hosts,
 * the agents start together on the backlog.
 */
import { runAgent } from '../../host/archiver/agent/agent.js';
import { runOnce } from '../../host/archiver/agent/once.js';
import { permitChange } from '../../host/archiver/commands/losses/survey.js';
import { initArchive, readPolicy, storePolicy } from '../../host/archiver/commands/setup.js';
import { Stop } from '../../host/archiver/stop.js';
import type { Effects } from '../../host/archiver/store/context.js';
import { Context } from '../../host/archiver/store/context.js';
import { openTarget } from '../../host/archiver/targets/open.js';
import { HOUR_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { randomFrom } from '../../host/env/random.js';
import { silentLog } from '../../host/observe/log.js';
import { memoryScratch } from '../../test/archiver/catalogue/oracle.js';
import type { SimMount } from '../../test/archiver/sim_cluster.js';
import { SimCluster, contentsOf, countBlocks } from '../../test/archiver/sim_cluster.js';
import type { Counters, TraceEntry } from '../../test/archiver/tape/fake/state.js';
import type { SiteOptions } from '../../test/archiver/tape/site.js';
import { TapeSite } from '../../test/archiver/tape/site.js';
import { seeded } from '../../test/lib/core.js';
import { spawnOn } from './child.js';

export const GIB = 2 ** 30;
const SEGMENT_BYTES = 32 * 1024;
const CONTAINER_BYTES = SEGMENT_BYTES + 4608;
const RECORD_BYTES = CONTAINER_BYTES + 2048;
/** The default `spool_size` of one drive. */
const SPOOL_BYTES = 48 * CONTAINER_BYTES;

export type Host = 'a' | 'b';

export interface Setup extends Pick<SiteOptions, 'drives' | 'hosts' | 'hasLocalSpools'> {
  isSampled?: boolean;
  /** The rate between the agent and one process of the program. */
  pipeMbPerSec: number;
}

export interface Measurement {
  startMs: number;
  elapsedSec: number;
  mbPerSec: number;
  counters: Counters;
  trace: TraceEntry[];
  /** What the agents and commands have logged. */
  warnings: string[];
}

export class Model implements Disposable {
  /** The segments of each file. Each repeats its own name. */
  private readonly files = new Map<string, Buffer[]>();
  readonly mounts: Record<Host, SimMount>;
  private readonly warnings: string[] = [];
  private readonly below = seeded(1);
  private readonly policy: string;
  private pids = 0;

  private constructor(readonly site: TapeSite, private readonly setup: Setup) {
    const cluster = new SimCluster(site.clock);
    this.mounts = { a: cluster.mount(), b: cluster.mount() };
    this.policy = `targets: {tape: {command: /scoutfs-tape, sequential: true${
      setup.isSampled === true ? ', confirm: checksum, confirm_sample: 2%' : ''}}}\nafter: 0s\n`;
  }

  static async create(setup: Setup): Promise<Model> {
    const site = await TapeSite.labelled({ ...setup, cartridges: 4, scale: GIB / RECORD_BYTES,
      config: `spool_size: ${SPOOL_BYTES * (setup.drives ?? 1)}` });
    const model = new Model(site, setup);
    const policy = readPolicy(Buffer.from(model.policy), 'policy');
    await site.until(initArchive(model.effects('a'), policy));
    return model;
  }

  async command<T>(work: (ctx: Context) => Promise<T>): Promise<T> {
    await using ctx = await Context.open(this.effects('a'));
    return await work(ctx);
  }

  /** The agent runs for as long as the clock does. */
  startAgent(host: Host): void {
    void runAgent(this.effects(host), new Stop(this.site.clock));
  }

  async write(names: readonly string[], gib: number): Promise<void> {
    for (const name of names) {
      const segments = Array.from({ length: Math.ceil(gib) }, (_, i) =>
        Buffer.alloc(Math.min(1, gib - i) * SEGMENT_BYTES, `<${name} ${i}>`));
      this.files.set(name, segments);
      await this.mounts.a.write(name, Buffer.concat(segments));
    }
    this.mounts.a.commit();
  }

  /** Writes, copies and releases files. Later data goes to another cartridge. */
  async fillCartridge(names: readonly string[], gib: number): Promise<void> {
    const { site, site: { rig } } = this;
    const setPolicy = (text: string): Promise<void> =>
      site.until(this.command(async (ctx) => {
        const permit = await permitChange(ctx, { command: 'policy', text, acceptsLoss: false });
        await storePolicy(ctx, permit, []);
      }));
    await this.write(names, gib);
    await setPolicy(`${this.policy}release: {idle: 0s}\n`);
    await site.until(this.command((ctx) => runOnce(ctx)));
    await setPolicy(this.policy);
    if (names.some((name) => countBlocks(this.mounts.a.find(name), 'online') > 0)) {
      throw new Error(`files were not released: ${this.warnings.join('; ')}`);
    }
    for (const name of rig.names.filter((each) => this.containersOn(each).length > 0)) {
      rig.change((s) => { s.capacityBytes[name] = 0; });
    }
    // The program finds the end of the medium only by writing.
    await site.until(site.ok(['put', 'filler'], { input: Buffer.alloc(1) }));
  }

  /** Lets new agents write their owner record, as agents that are running have done. */
  async startIdleAgents(hosts: readonly Host[]): Promise<void> {
    for (const host of new Set(hosts)) this.startAgent(host);
    await this.site.clock.advance(MINUTE_MS);
  }

  /** Starts with empty drives. @param from `write` starts the time at the first byte on tape */
  async measure(gib: number, work: () => Promise<unknown>, from?: 'write'): Promise<Measurement> {
    const { site, site: { clock, rig }, warnings } = this;
    await site.idle();
    rig.unload();
    rig.resetCounters();
    const startMs = clock.monotonicMs();
    await clock.until(work(), HOUR_MS + gib * MINUTE_MS).catch((cause: unknown) => {
      throw new Error(`the workload failed: ${warnings.join('; ')}`, { cause });
    });
    if (site.ownerErrors.length > 0) throw new Error(site.ownerErrors.join());
    const trace = rig.trace();
    const firstMs = trace.find(({ kind }) => kind === from)?.atMs ?? startMs;
    const elapsedSec = (clock.monotonicMs() - firstMs) / SECOND_MS;
    return { startMs, elapsedSec, mbPerSec: gib * GIB / 1e6 / elapsedSec, warnings,
      counters: rig.counters(), trace };
  }

  /** Waits until the files have their records, and compares them with the cartridges. */
  async awaitCopies(names: readonly string[]): Promise<void> {
    for (const name of names) {
      const node = this.mounts.a.find(name);
      while (!node.xattrs.has(`scoutfs.hide.arc.${node.dataVersion}`)) {
        await this.site.clock.sleep(SECOND_MS);
      }
    }
    const stored = new Map(this.containers().map((bytes) => [segmentNameIn(bytes), bytes]));
    for (const segment of names.flatMap((name) => this.files.get(name) ?? [])) {
      const name = segmentNameIn(segment);
      if (stored.get(name)?.includes(segment) !== true) throw new Error(`${name} is not on tape`);
    }
  }

  /** Reads a file sequentially, as an application does, and checks it. */
  async read(name: string, host: Host = 'a'): Promise<void> {
    for (const i of this.files.get(name)?.keys() ?? []) {
      await this.mounts[host].read(name, i * SEGMENT_BYTES, SEGMENT_BYTES);
    }
    this.check(name);
  }

  /** @throws unless the file is online and has its data */
  check(name: string, node = this.mounts.a.find(name)): void {
    const expected = Buffer.concat(this.files.get(name) ?? []);
    if (countBlocks(node, 'offline') > 0 || !contentsOf(node).equals(expected)) {
      throw new Error(`${name} is offline or corrupt`);
    }
  }

  containers(): Buffer[] {
    return this.site.rig.names.flatMap((name) => this.containersOn(name));
  }

  [Symbol.dispose](): void {
    this.site.remove();
  }

  private containersOn(cartridge: string): Buffer[] {
    return this.site.rig.medium(cartridge).files().filter((bytes) => segmentNameIn(bytes) !== '');
  }

  private effects(host: Host): Effects {
    const { site, site: { clock } } = this;
    const random = randomFrom((length) => Uint8Array.from({ length }, () => this.below(256)));
    const bytesPerMs = this.setup.pipeMbPerSec * 1000 * CONTAINER_BYTES / GIB;
    const warn = (message: string): void => { this.warnings.push(`${host}: ${message}`); };
    return {
      volume: this.mounts[host].volume(), clock, random, scratch: memoryScratch,
      log: { ...silentLog, warn, error: warn }, process: { host, pid: ++this.pids },
      openTarget: (spec) => openTarget(spec, { clock, random,
        io: { ...realTargetIo, spawn: (_, args) => spawnOn(site, host, args, bytesPerMs) } }),
      // Waiters are polled less often than by default, which saves CPU time.
      tuning: { containerBytes: SEGMENT_BYTES, segmentBytes: SEGMENT_BYTES,
        smallBytes: SEGMENT_BYTES / 8, mergeBytes: SEGMENT_BYTES / 512,
        waiterBusyPollMs: 100, waiterIdlePollMs: SECOND_MS },
    };
  }
}

function segmentNameIn(bytes: Buffer): string {
  return /<\w+ \d+>/.exec(bytes.toString('latin1'))?.[0] ?? '';
}
