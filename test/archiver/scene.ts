/** A simulated cluster with one mount and two targets, for scripted tests of the agent. */
import { runOnce } from '../../host/archiver/agent/once.js';
import { runAgent } from '../../host/archiver/agent/agent.js';
import type { Effects, Mode } from '../../host/archiver/store/context.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { Context } from '../../host/archiver/store/context.js';
import {
  checkPolicyChange, initArchive, newTargets, readPolicy, storePolicy,
} from '../../host/archiver/commands/setup.js';
import type { ArchiveStatus } from '../../host/archiver/commands/status.js';
import { StatusReader } from '../../host/archiver/commands/status.js';
import { Stop } from '../../host/archiver/stop.js';
import type { Pipeline } from '../../host/env/pipeline.js';
import { randomFrom } from '../../host/env/random.js';
import { silentLog } from '../../host/observe/log.js';
import { seeded } from '../lib/core.js';
import { SimClock } from '../lib/simclock.js';
import { KEYS, syncCodec } from './codec_rig.js';
import { MemoryTarget } from './memory_target.js';
import type { LibraryOptions } from './queueing_target.js';
import { QueueingTarget } from './queueing_target.js';
import { SimCluster, countBlocks } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';

export const FLAGS = 'scoutfs.hide.sam_flags';
export const TWO = 'targets: {near: {folder: /n}, far: {folder: /f}}\nrules: [{copies: [near, far]}]\n';
export const ONE = 'targets: {near: {folder: /n}}\nrules: [{copies: [near]}]\n';
export const TAPE = 'targets: {far: {command: /tape, sequential: true}}\n';
export const AT_ONCE = 'after: 0s\nrelease: {idle: 0s}\n';
export const ON_DEMAND = 'after: 0s\n';

export function bytesOf(name: string, length = 5000): Buffer {
  return Buffer.alloc(length, `<${name}>`);
}

export class Scene {
  readonly clock = new SimClock();
  readonly cluster = new SimCluster(this.clock);
  readonly mount = this.cluster.mount();
  readonly near = new MemoryTarget('near');
  far: MemoryTarget;
  /** The identity files. */
  readonly secrets = new Map<string, string>([['/id', KEYS[0].identity]]);
  pipeline: Pipeline | undefined;
  tuning: Effects['tuning'];
  private readonly below = seeded(7);

  constructor(isCold: boolean) {
    this.far = new MemoryTarget('far', isCold);
  }

  static async start(policy: string, isCold = false): Promise<Scene> {
    const s = new Scene(isCold);
    await s.clock.until(initArchive(s.effects(), readPolicy(Buffer.from(policy), 'policy')));
    return s;
  }

  /** The target `far` is a tape library. */
  static async withTape(policy: string, options?: LibraryOptions):
  Promise<{ s: Scene; tape: QueueingTarget }> {
    const s = new Scene(false);
    const tape = s.far = new QueueingTarget('far', s.clock, options);
    await s.clock.until(initArchive(s.effects(), readPolicy(Buffer.from(policy), 'policy')));
    tape.resetCounts();
    return { s, tape };
  }

  effects(volume = this.mount.volume()): Effects {
    return {
      volume, clock: this.clock, log: silentLog, process: { host: 'sim', pid: 1 },
      random: randomFrom((length) => Uint8Array.from({ length }, () => this.below(256))),
      openTarget: ({ name }) => (name === 'near' ? this.near : this.far),
      codec: syncCodec(this.secrets), ...this.pipeline && { pipeline: this.pipeline },
      tuning: { segmentBytes: 65_536, smallBytes: 8192, waiterBusyPollMs: 100,
        waiterIdlePollMs: 500, ...this.tuning },
    };
  }

  with<T>(fn: (ctx: Context) => Promise<T>, volume?: SimVolume, mode: Mode = 'command'):
  Promise<T> {
    return this.clock.until((async () => {
      await using ctx = await Context.open(this.effects(volume), { mode });
      return await fn(ctx);
    })());
  }

  /** @returns what was left undone */
  once(volume?: SimVolume): Promise<string[]> {
    return this.with(async (ctx) => (await runOnce(ctx)).undone, volume);
  }

  agent(mount = this.mount, noStage = false): SimVolume {
    const volume = mount.volume();
    void runAgent(this.effects(volume), new Stop(this.clock), { noStage });
    return volume;
  }

  status(): Promise<ArchiveStatus> {
    this.cluster.commitAll();
    return this.with((ctx) => new StatusReader(ctx).read({ probe: true }), undefined, 'probe');
  }

  setPolicy(text: string, confirm = false, volume?: SimVolume): Promise<void> {
    const { policy } = readPolicy(Buffer.from(text), 'policy');
    return this.with(async (ctx) => {
      const added = await newTargets(ctx, policy);
      const { permit } = await checkPolicyChange(ctx, text, added, { confirm });
      await storePolicy(ctx, permit, added, { confirm });
    }, volume);
  }

  async write(...names: string[]): Promise<void> {
    for (const name of names) await this.mount.write(name, bytesOf(name));
  }

  read(name: string): Promise<Buffer> {
    return this.clock.until(this.mount.read(name), 10 * MINUTE_MS);
  }

  offline(...names: string[]): string[] {
    return names.filter((name) => countBlocks(this.mount.find(name), 'offline') > 0);
  }

  copied(...names: string[]): string[] {
    return names.filter((name) => {
      const { xattrs, dataVersion } = this.mount.find(name);
      return xattrs.has(`scoutfs.hide.arc.${dataVersion}`);
    });
  }

  flags(name: string): string | undefined {
    return this.mount.find(name).xattrs.get(FLAGS)?.toString();
  }

  containers(target = this.near): string[] {
    return [...target.objects.keys()].filter((key) => key.startsWith('c/'));
  }

  /** Flips a bit in a file's data. */
  corrupt(target: MemoryTarget, name: string): void {
    for (const key of this.containers(target)) {
      const at = target.objects.get(key)?.bytes.indexOf(bytesOf(name)) ?? -1;
      if (at >= 0) target.corrupt(key, at);
    }
  }
}
