/**
 * One seeded run of the archive manager: two mounts with an agent and users on each, and three
 * targets.
 *
 *   chaos    users work while agents, daemons and targets are killed, stalled and corrupted
 *   calm     faults stop; every file must get its copies, and every blocked user must continue
 *   idle     files are released, read, verified and healed; no ctime may change
 *   empty    all files are deleted; all containers must go
 *
 * Only one target of a run ever returns wrong bytes, so one copy of a released file is intact.
 */
import type * as Agent from '../../../host/archiver/agent/agent.js';
import type * as Contexts from '../../../host/archiver/context.js';
import type * as Setup from '../../../host/archiver/setup.js';
import type * as Tasks from '../../../host/archiver/tasks.js';
import { randomFrom } from '../../../host/env/random.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { makeLog } from '../../../host/observe/log.js';
import { seeded } from '../../lib/core.js';
import { SimClock } from '../../lib/simclock.js';
import { MemoryTarget } from '../memory_target.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster, contentsOf, countBlocks } from '../sim_cluster.js';
import type { SimVolume } from '../sim_volume.js';
import type { Violation } from './oracles.js';
import { Oracles } from './oracles.js';
import { ProcessTarget } from './process_target.js';
import { DIRECTORIES, Workload, isOpenInAgent, userFiles } from './workload.js';

/** The code under test; a mutation is another instance of it. */
export type Manager = typeof Agent & typeof Contexts & typeof Setup & typeof Tasks;

export const VICTIMS = ['agent', 'daemon', 'target'] as const;
export type Victim = (typeof VICTIMS)[number];

export interface RunOptions {
  seed: number;
  /** Instead of random faults: a short run with this one, at a step that changes something. */
  only?: { step: number; victim: Victim };
  trace?: (line: string) => void;
}

export interface RunResult {
  violations: Violation[];
  /** how often things happened */
  counts: Record<string, number>;
  /** the kinds of steps at which something was killed */
  killedAt: Set<string>;
  steps: number;
}

const TUNING = {
  containerBytes: 40_000, segmentBytes: 16_384, smallBytes: 6000, batchFiles: 6, fileParallel: 3,
  waiterBusyPollMs: 250, waiterIdlePollMs: 1000, pollMs: 1000, heartbeatMs: 4000,
  catalogueMs: 20_000, retryMs: 40_000, rescanMs: 100_000, abandonMs: 60_000, thawPollMs: 4000,
  coldKeepMs: 30_000,
};
const CHAOS_MS = 100_000;
const SHORT_CHAOS_MS = 25_000;
const PHASE_LIMIT_MS = 900_000;
const FOREIGN_KEY = 'c/1000.abcd.tar';
const RECORD_OR_FAILED = /hide\.(arc\.\d|srch\.arc\.failed)/;
const CHANGING_STEP = new RegExp('^(setx|removex|touch|release|stage|move|write|truncate|create|'
  + 'unlink|sync|target (put|get|delete|abort|thaw).* [cn]/)');

interface Process {
  volume: SimVolume;
  stoppedUntilMs: number;
}

class World {
  readonly result: RunResult = { violations: [], counts: {}, killedAt: new Set(), steps: 0 };
  private readonly clock = new SimClock();
  private readonly cluster = new SimCluster(this.clock);
  private readonly below: (n: number) => number;
  private readonly targets: MemoryTarget[];
  /** the target that can return wrong bytes */
  private readonly flaky: MemoryTarget;
  private readonly oracles: Oracles;
  private readonly workload: Workload;
  private readonly mounts: SimMount[];
  private readonly knowsSpare = new WeakSet<SimVolume>();
  private readonly settings: { after: number; stay: number; idle: string; keep: number };
  private hasSpare = false;
  private hasFaults = false;
  private isOver = false;

  constructor(private readonly manager: Manager, private readonly options: RunOptions) {
    const below = this.below = seeded(Math.imul(options.seed + 1, 0x9e3779b1));
    const pick = <T>(...items: T[]): T => items[below(items.length)] as T;
    const isShort = options.only !== undefined;
    this.settings = isShort ? { after: 0, stay: 0, idle: '2s', keep: 4 } : {
      after: pick(0, 0, 4), stay: pick(0, 6), idle: pick('0s', '8s', '20s', 'never'),
      keep: pick(0, 20, 60),
    };
    this.targets = [new MemoryTarget('near'), new MemoryTarget('far', !isShort && below(4) === 0),
      new MemoryTarget('spare')];
    for (const target of this.targets) target.chunkBytes = 7000;
    this.flaky = this.target('near');
    this.cluster.capacityBytes = pick(110, 160, 1000) * 4096;
    this.oracles = new Oracles(this.cluster, this.targets, {
      keepMs: this.settings.keep * 1000, abandonMs: TUNING.abandonMs,
      required: (paths, by) => this.required(paths, this.knowsSpare.has(by), true),
    });
    this.workload = new Workload(this.cluster, this.oracles, below);
    this.mounts = [this.cluster.mount(), this.cluster.mount()];
  }

  async run(): Promise<void> {
    const { clock, oracles, mounts } = this;
    for (const path of DIRECTORIES) mounts[0]?.mkdir(path);
    oracles.archiveId = await clock.until(
      this.manager.initArchive(this.effects(this.spawn(0)), this.policy()));
    this.flaky.objects.set(FOREIGN_KEY, { bytes: Buffer.from('not ours'), state: 'warm' });
    this.hasFaults = true;
    for (const nr of [0, 1]) this.startAgent(nr);
    await this.chaos();
    this.hasFaults = false;
    for (const phase of ['calm', 'idle', 'empty'] as const) {
      if (oracles.violations.length === 0) await this[phase]();
    }
    this.isOver = true;
    await oracles.finish();
    this.result.violations = oracles.violations;
    Object.assign(this.result.counts, oracles.seen);
  }

  private target(name: string): MemoryTarget {
    return this.targets.find((target) => target.name === name) as MemoryTarget;
  }

  private count(what: string, by = 1): void {
    this.result.counts[what] = (this.result.counts[what] ?? 0) + by;
  }

  private trace(text: string): void {
    this.options.trace?.(`${(this.clock.monotonicMs() / 1000).toFixed(3)} ${text}`);
  }

  private policy(): Setup.PolicyFile {
    const { after, stay, idle, keep } = this.settings;
    const names = this.hasSpare ? ['near', 'far', 'spare'] : ['near', 'far'];
    return this.manager.readPolicy(Buffer.from(`targets:
${names.map((name) => `  ${name}: {folder: /${name}, verify: 80s, parallel: ${
  1 + this.options.seed % 3}}`).join('\n')}
rules:
  - {match: "tmp/**", copies: []}
  - {match: "one/**", copies: [far]}
  - {match: "pin/**", copies: [near, far], release: never}
  - {copies: [${names.join()}]}
after: ${after}s
release: {high: 60%, low: 40%, stay: ${stay}s, idle: ${idle}}
keep: ${keep}s
`), 'policy');
  }

  /** The rules of `policy`, evaluated without the manager. */
  private required(paths: readonly string[], hasSpare: boolean, toRelease: boolean):
  string[] | null {
    const tops = paths.map((path) => path.split('/')[0]);
    const copies = tops.flatMap((top) => (top === 'tmp' ? [] : top === 'one' ? ['far']
      : top !== 'pin' && hasSpare ? ['near', 'far', 'spare'] : ['near', 'far']));
    return toRelease && (copies.length === 0 || tops.includes('pin')) ? null : copies;
  }

  private spawn(nr: number): Process {
    const process = { volume: (this.mounts[nr] as SimMount).volume(), stoppedUntilMs: 0 };
    process.volume.onStep = (op) => this.step(process, op);
    return process;
  }

  private effects(process: Process): Contexts.Effects {
    const { volume } = process;
    return {
      volume, clock: this.clock, tuning: TUNING, process: { host: 'sim', pid: 1 },
      random: randomFrom((length) => Uint8Array.from({ length }, () => this.below(256))),
      catalogue: { limits: { inodes: 12, removals: 5, smallDirectoryBytes: 4 },
        baseIntervalMs: 70_000 },
      log: makeLog('info', (level, text) => {
        this.trace(`mount ${volume.mount.rid} ${level}: ${text}`);
        if (/assertion|is not a function|of (undefined|null)|malformed/.test(text)) {
          this.oracles.violate(5, `the agent logged: ${text}`);
        }
        for (const word of ['new copy', 'cold storage', 'bad copy']) {
          if (text.includes(word)) this.count(word);
        }
      }),
      openTarget: ({ name }) => {
        if (name === 'spare') this.knowsSpare.add(volume);
        return new ProcessTarget(this.target(name), this.oracles, async (op) => {
          if (!volume.isKilled) await this.step(process, op, this.target(name));
          if (volume.isKilled) await new Promise(() => undefined);
        });
      },
    };
  }

  /** Runs an agent, and starts another one after it is killed, as a service manager does. */
  private startAgent(nr: number): void {
    const { clock, manager } = this;
    const process = this.spawn(nr);
    let hasEnded = false;
    manager.runAgent(this.effects(process), new manager.Stop(clock)).catch((e: unknown) => {
      if (process.volume.mount.isUp) this.oracles.violate(5, `an agent ended: ${String(e)}`);
    }).finally(() => { hasEnded = true; });
    const watch = (): void => {
      if (!hasEnded && !process.volume.isKilled) {
        clock.after(2000, watch);
        return;
      }
      process.volume.kill();
      // Sometimes for long enough that the other agent takes over.
      clock.after(this.hasFaults && this.below(4) === 0 ? 40_000 : 500,
        () => { this.startAgent(nr); });
    };
    watch();
  }

  /** A third agent for all shares, as from cron. */
  private async runOnce(): Promise<void> {
    const process = this.spawn(this.below(2));
    try {
      await using ctx = await this.manager.Context.open(this.effects(process));
      await this.manager.runOnce(ctx);
      this.count('once');
    } catch (e) {
      this.trace(`once: ${asScoutfsError(e).message}`);
    }
    process.volume.kill();
  }

  private async changePolicy(): Promise<void> {
    if (this.hasSpare) return;
    this.hasSpare = true;
    // The administrator tries again until it works.
    for (let isStored = false; !isStored;) {
      const process = this.spawn(0);
      process.volume.onStep = null;
      const file = this.policy();
      try {
        await using ctx = await this.manager.Context.open(
          { ...this.effects(process), openTarget: ({ name }) => this.target(name) });
        await this.manager.storePolicy(ctx, file.text, file.policy.targets.slice(2));
        isStored = true;
      } catch {
        await this.clock.sleep(5000);
      }
      process.volume.kill();
    }
    this.count('policy changes');
  }

  private step(process: Process, op: string, target?: MemoryTarget): Promise<void> | undefined {
    const { clock, below } = this;
    const isChange = CHANGING_STEP.test(op) && !op.includes('arc.agent.');
    if (isChange) this.trace(`mount ${process.volume.mount.rid} ${op} ${target?.name ?? ''}`);
    if (this.isOver) process.volume.kill();
    const { only } = this.options;
    if (this.hasFaults && isChange && ++this.result.steps === only?.step) {
      this.kill(only.victim, process, op, target);
    } else if (this.hasFaults && only === undefined && below(isChange ? 150 : 8000) === 0) {
      const victim = VICTIMS[below(5)];
      if (victim !== undefined) this.kill(victim, process, op, target);
      else this.stall(process);
    }
    const stalledMs = process.stoppedUntilMs - clock.monotonicMs();
    if (stalledMs > 0) return clock.sleep(stalledMs);
    return below(isChange ? 3 : 40) === 0 ? clock.sleep(below(40)) : undefined;
  }

  /** SIGSTOP, sometimes for longer than a takeover or than `abandonMs`. */
  private stall(process: Process): void {
    this.count('stalls');
    const stallMs = this.below(this.below(3) === 0 ? 100_000 : 8000);
    process.stoppedUntilMs = this.clock.monotonicMs() + stallMs;
    this.trace(`stall on mount ${process.volume.mount.rid} until ${process.stoppedUntilMs}`);
  }

  private kill(victim: Victim, process: Process, op: string, target?: MemoryTarget): void {
    this.trace(`kill ${victim} of mount ${process.volume.mount.rid} at ${op}`);
    this.count(`killed ${victim}`);
    this.result.killedAt.add(`${victim} at ${op.replace(/[.:](near|far|spare|\d).*/, '')}`);
    if (victim === 'agent') process.volume.kill();
    else if (victim === 'daemon') this.crash(process.volume.mount);
    else this.disturb(target ?? this.targets[this.below(3)] as MemoryTarget, this.below(3));
  }

  private crash(mount: SimMount): void {
    if (!mount.isUp) return;
    const { cluster, oracles } = this;
    oracles.noteNames();
    // Half of the time the whole host fails.
    if (this.below(2) === 0) for (const process of [...mount.processes]) process.kill();
    mount.crash((ino) => {
      const before = mount.undo.get(ino);
      if (!before || countBlocks(before, 'offline') > 0) return false;
      if (isOpenInAgent(cluster, ino)) return false;
      oracles.tampered.add(ino);
      return true;
    });
    this.mounts[this.mounts.indexOf(mount)] = cluster.mount();
  }

  private disturb(target: MemoryTarget, how: number): void {
    this.trace(`disturb ${target.name} ${how}`);
    if (how === 0) target.failing = 'down';
    else if (how === 1) target.unmounted = true;
    else if (how === 2) target.capacityBytes = 0;
    else if (how === 3) target.corruptPuts = true;
    else target.corruptGets = true;
    this.clock.after(1000 + this.below(20_000), () => {
      Object.assign(target, { failing: null, unmounted: false, capacityBytes: Infinity,
        corruptPuts: false, corruptGets: false });
    });
  }

  /** Corrupts or removes a container, preferably one with a released file, and may read that. */
  private rot(): void {
    const sent = [...this.oracles.objects.values()].filter((o) => !o.isDeleted);
    const victims = sent.filter((o) => o.target === this.flaky.name &&
      this.flaky.objects.has(o.key) && o.recordedMs !== null);
    const released = userFiles(this.cluster).filter(({ node }) => countBlocks(node, 'offline') > 0);
    const file = released[this.below(released.length + 1)];
    const victim = file === undefined ? victims[this.below(victims.length)]
      : victims.findLast((o) => o.members.some((member) => member.ino === file.node.ino));
    if (victim === undefined || this.flaky.unmounted) return;
    this.trace(`rot ${victim.key}`);
    if (file !== undefined && this.below(3) > 0) {
      this.workload.startRead(this.mounts[this.below(2)] as SimMount, file.path);
    }
    if (this.below(4) === 0) {
      this.flaky.objects.delete(victim.key);
      return;
    }
    for (const { data } of victim.members.filter(() => this.below(4) > 0)) {
      this.flaky.corrupt(victim.key, data.byteOffset - victim.bytes.byteOffset);
    }
  }

  private async chaos(): Promise<void> {
    const { clock, below } = this;
    const isRandom = this.options.only === undefined;
    const endMs = clock.monotonicMs() + (isRandom ? CHAOS_MS : SHORT_CHAOS_MS);
    while (clock.monotonicMs() < endMs && this.oracles.violations.length === 0) {
      this.workload.start(this.mounts[below(2)] as SimMount);
      const event = below(isRandom ? 120 : 25);
      if (event < 4 || event > 113) this.rot();
      else if (event < 6) this.oracles.checkCatalogue();
      else if (isRandom && event < 9) this.disturb(this.flaky, 3 + below(2));
      else if (isRandom && event < 11) void this.runOnce();
      else if (isRandom && event === 11) void this.changePolicy();
      await this.pass(below(below(4) === 0 ? 6000 : 1200));
    }
  }

  private async pass(ms: number): Promise<void> {
    await this.clock.advance(ms);
    if (this.below(3) === 0) this.target('far').finishThaws();
  }

  /** Lets time pass until `missing` has nothing to report. */
  private async until(missing: () => string | undefined): Promise<void> {
    const endMs = this.clock.monotonicMs() + PHASE_LIMIT_MS;
    for (let what = missing(); what !== undefined; what = missing()) {
      if (this.oracles.violations.length > 0) return;
      if (this.clock.monotonicMs() > endMs) {
        this.oracles.violate(5, `no progress: ${what}`);
        return;
      }
      await this.pass(3000);
    }
  }

  private async calm(): Promise<void> {
    const { cluster, oracles } = this;
    // Files that are never released could otherwise keep a reader waiting for space indefinitely.
    cluster.capacityBytes = 2 ** 30;
    await this.until(() => {
      if (this.workload.blocked > 0) return `${this.workload.blocked} users are blocked`;
      for (const { path, node } of userFiles(cluster)) {
        const flags = Number(node.xattrs.get('scoutfs.hide.sam_flags') ?? 8);
        if (flags !== 8) return `${path} has the flags ${flags}`;
        // Only a release notices that bytes have changed under the same version.
        if (oracles.tampered.has(node.ino)) continue;
        const holders = oracles.holders(node, [...node.blocks.keys()]);
        const lacking = this.required(cluster.pathsOf(node.ino), this.hasSpare, false)
          ?.filter((name) => !holders.includes(name)) ?? [];
        if (lacking.length > 0) return `${path} (${node.ino}) has no copy on ${lacking.join()}`;
      }
      return undefined;
    });
    oracles.checkCatalogue();
  }

  private async idle(): Promise<void> {
    const { cluster, oracles } = this;
    const releasable = (): ReturnType<typeof userFiles> => userFiles(cluster).filter(({ node }) =>
      this.required(cluster.pathsOf(node.ino), this.hasSpare, true) !== null);
    if (this.settings.idle !== 'never') {
      await this.until(() => {
        // A partly offline file that fallocate has grown cannot get a record of its new version.
        const file = releasable().find(({ node }) => (countBlocks(node, 'offline') === 0 ||
          [...node.xattrs.keys()].some((n) => n.split('.')[3] === String(node.dataVersion))) &&
          [...node.blocks.values()].some((b) => b.state === 'online' && b.bytes.some(Boolean)));
        return file && `${file.path} (${file.node.ino}) is not released`;
      });
    }
    // Files whose copying is complete: one record, of their version, and no failure mark.
    const settled = releasable().filter(({ node }) => countBlocks(node, 'offline') > 0 &&
      !oracles.requested.has(node.ino) && `scoutfs.hide.arc.${node.dataVersion}` ===
      [...node.xattrs.keys()].filter((name) => RECORD_OR_FAILED.test(name)).join())
      .map(({ node: { ino, ctimeNs } }) => ({ ino, ctimeNs }));
    oracles.copiedTwice.clear();
    for (let count = 0; count < 3; count++) this.rot();
    let unread = 0;
    for (const [i, { path, node }] of userFiles(cluster).entries()) {
      const expected = contentsOf(node);
      unread++;
      (this.mounts[i % 2] as SimMount).read(path).then((bytes) => {
        if (!bytes.equals(expected)) oracles.violate(2, `${path} reads back differently`);
      }, (e: unknown) => { oracles.violate(5, `${path}: ${String(e)}`); }).finally(() => unread--);
    }
    await this.until(() => (unread > 0 ? `${unread} files cannot be read` : undefined));
    await this.pass(30_000);
    for (const { ino, ctimeNs } of settled) {
      if (oracles.isExcused(ino) || oracles.copiedTwice.has(ino)) continue;
      this.count('ctimes compared');
      if (cluster.nodes.get(ino)?.ctimeNs !== ctimeNs) oracles.violate(6, `ctime of ${ino} moved`);
    }
  }

  private async empty(): Promise<void> {
    const { cluster, oracles } = this;
    oracles.checkCatalogue();
    oracles.noteNames();
    for (const { node } of userFiles(cluster)) {
      for (const path of cluster.pathsOf(node.ino)) this.mounts[0]?.unlink(path);
    }
    await this.until(() => {
      const ledger = [...cluster.nodes.keys()].map((ino) => cluster.pathsOf(ino)[0] ?? '')
        .find((path) => /containers\/..\//.test(path));
      return ledger && `${ledger} is not removed`;
    });
    // A kill between two facts, or an upload that outlasts its ledger, leaves an unknown object.
    const left = this.targets.flatMap((target) => [...target.objects.keys()])
      .filter((key) => key.startsWith('c/') && key !== FOREIGN_KEY);
    this.count('leaked objects', left.length);
    const faults = ['killed agent', 'killed daemon', 'killed target', 'stalls', 'once']
      .reduce((sum, name) => sum + (this.result.counts[name] ?? 0), 0);
    if (left.length > 3 * faults) oracles.violate(5, `objects are left: ${left.join()}`);
    if (!this.flaky.objects.has(FOREIGN_KEY)) oracles.violate(3, 'an unknown object was deleted');
    this.count('repacked', [...oracles.objects.values()].filter((o) => o.recordedMs !== null &&
      [...oracles.objects.values()].some((other) => other.container === o.container &&
        other.members.length > o.members.length)).length);
  }
}

export async function simulate(manager: Manager, options: RunOptions): Promise<RunResult> {
  const world = new World(manager, options);
  await world.run();
  return world.result;
}
