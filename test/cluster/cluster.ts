/**
 * One run of a simulated cluster: some mounts, work, faults, and what must hold.
 *
 *   begin --> work under faults --> faults end, dead mounts come back --> all work ends
 *   --> some are away for a while (absence.ts) --> every mount sees what the model says
 *   --> changes are listed in time (feed.ts) --> unmount --> check
 *
 * With the fsync workload, crashes after fsyncs (crashes.ts) replace the absence and the feed
 * check, and only even seeds have the other faults. The sharing workload has its own crashes
 * (sharers.ts) in that place.
 *
 * The seed determines a run, event for event. `trace` records the events; `violations` is empty
 * when the cluster behaved correctly.
 */
import { ROOT_INO } from '../../host/core/constants.js';
import { checkVolume } from '../../host/tools/check.js';
import type { Log } from '../../host/observe/log.js';
import type { CutReport } from '../lib/sim_device.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import type { SimVolume, SimVolumeOptions } from '../lib/simmount.js';
import { SIM_CHECK, SimMount, simVolume } from '../lib/simmount.js';
import { compareReplays, countRecords, shrinkSyncLog } from '../lib/sync_log_oracle.js';
import { Absence } from './absence.js';
import { Agents } from './agents.js';
import { Crashes } from './crashes.js';
import { FeedCheck } from './feed.js';
import { Lockers } from './file_locks.js';
import { Holders } from './holds.js';
import { Journal } from './journal.js';
import { installMemoryPool, releaseMemories } from './memory.js';
import { Model, ModelMount } from './model.js';
import { Nemesis } from './nemesis.js';
import { Observer } from './observe.js';
import type { Checks } from './oracles.js';
import { LockOracle, WriterOracle, locksOf, noChecks } from './oracles.js';
import { Restarts } from './restarts.js';
import { Sharers } from './sharers.js';
import type { Variants } from './variants.js';
import { FEW_LOCKS_OPTION, applyVariants } from './variants.js';
import { Worker } from './work.js';
import { ClusterWorld, NO_FAULTS } from './world.js';

/** Simulated time in which everything must be well again after the last fault. */
const SETTLE_LIMIT_MS = 200_000;
/** Upper bound for a correct run. */
const SENT_MAX = 60_000;
/** Mounts of a cluster, one is drawn. */
const SIZES = [3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 6, 7] as const;
/** Longer than heartbeats and elections take. */
const STEADY_MS = 8000;
const IDLE_LIMIT_MS = 60_000;
/** With less, what one change may need is more than there is, and every change is committed. */
const CORE_MB = 24;
/** Search files are compacted within a run, not once in a while. */
const COMPACT_DELAY_MAX_MS = 10_000;
/** The share of commits that are compared with a replay of their sync log. */
const COMPARE_ONE_IN = 3;
const READ_BYTES = 1 << 20;
const UNMOUNT_LIMIT_MS = 120_000;
/** Room for the reserves of seven mounts. */
const META_BYTES = 64 * 2 ** 30;
const DATA_BYTES = 64 * 2 ** 30;

export interface RunOptions extends Variants {
  /** mount options that all mounts get, in addition to those from the seed */
  options?: string;
  /** operations of each caller */
  operations?: number;
  /** how long faults happen, simulated */
  faultMs?: number;
  /** no faults at all */
  calm?: boolean;
  /** the fsync workload (work.ts) and its crashes */
  fsyncs?: boolean;
  /** the sharing workload (sharers.ts) and its crashes */
  sharing?: boolean;
  /** restarts of daemons (restarts.ts) */
  restarts?: boolean;
  /** further options for mkfs */
  volume?: SimVolumeOptions;
}

export interface RunResult {
  seed: number;
  mounts: number;
  violations: string[];
  faults: number;
  faultKinds: Map<string, number>;
  operations: number;
  simulatedMs: number;
  messages: number;
  /** how often each oracle ran */
  checks: Checks;
  trace: string[];
}

/** A host of the cluster and what runs on it. */
export class Member {
  mount: SimMount | null = null;
  life: ModelMount | null = null;
  starting = false;
  /** on its way to a clean unmount */
  leaving = false;
  /** its callers at work, and what they are doing, for the report of a hang */
  readonly doing = new Map<object, string>();
  left = 0;
  /** its next mount is read-only */
  isReadOnly = false;

  constructor(readonly nr: number, readonly slotNr: number | null) {}

  get name(): string {
    return `m${this.nr}`;
  }
}

export class Cluster {
  readonly world: ClusterWorld;
  readonly members: Member[] = [];
  readonly model: Model;
  /** Called when an fsync has succeeded. */
  onFsync: ((m: Member) => void) | null = null;
  private readonly journal: Journal;
  private readonly writers: WriterOracle;
  private readonly locks: LockOracle;
  private readonly observers: Observer[] = [];
  private readonly checks = noChecks();
  private readonly agents: Agents;
  readonly lockers: Lockers;
  readonly sharers: Sharers | null;
  private readonly holders: Holders;
  private options = '';

  private constructor(world: ClusterWorld, readonly volume: SimVolume,
    private readonly opts: RunOptions) {
    this.world = world;
    this.journal = new Journal(volume.meta, (rid) => world.processOf(rid) !== undefined);
    this.model = new Model(this.journal, (text) => { world.note(text); }, ROOT_INO);
    this.agents = new Agents({
      below: world.below, note: (text) => { world.note(text); },
      mounts: () => this.members.flatMap(({ mount, leaving }) =>
        leaving || mount?.process.alive() !== true ? [] : [mount]),
      use: (mount) => this.use(mount),
    });
    this.lockers = Lockers.begin({
      below: world.below, checks: this.checks, note: (text) => { world.note(text); },
      violated: (what) => { this.model.violated(what); },
      leaves: (mount) => this.members.some((m) => m.mount === mount && m.leaving),
      use: (mount) => this.use(mount, 'file locks'),
    });
    this.holders = new Holders({
      below: world.below, checks: this.checks, meta: volume.meta, mounts: () => this.liveMounts(),
      note: (text) => { world.note(text); }, violated: (what) => { this.model.violated(what); },
      leaves: (mount) => this.members.some((m) => m.mount === mount && m.leaving),
      use: (mount) => this.use(mount, 'a hold'),
    });
    this.sharers = opts.sharing !== true ? null
      : new Sharers(this, this.checks, this.journal.hasUpstreamFormat);
    this.locks = new LockOracle(() => this.liveMounts(), this.model, this.checks);
    this.writers = new WriterOracle(world, this.model, this.journal, this.locks, this.checks);
  }

  /** Runs one seed from its beginning to its end. */
  static async run(seed: number, opts: RunOptions = {}): Promise<RunResult> {
    const variants = applyVariants(opts);
    installMemoryPool();
    try {
      return await Cluster.runSeed(seed, opts);
    } finally {
      releaseMemories();
      variants.dispose();
    }
  }

  private static async runSeed(seed: number, opts: RunOptions): Promise<RunResult> {
    const world = new ClusterWorld(seed);
    world.readsInPlace = opts.fewLocks === true && opts.noReadsInPlace !== true;
    const isSmall = opts.fsyncs === true || opts.sharing === true;
    const mounts = isSmall ? 3 + world.below(2) : SIZES[world.below(SIZES.length)] ?? 3;
    const slots = mounts >= 5 && world.below(2) === 0 ? 5 : 3;
    // Each `check` takes time in proportion to the size.
    const metaBytes = isSmall ? META_BYTES / 2 : META_BYTES;
    const volume = await simVolume(world,
      { slots, metaBytes, dataBytes: DATA_BYTES, ...opts.volume });
    const cluster = new Cluster(world, volume, opts);
    cluster.options = `quorum_heartbeat_timeout_ms=${2000 + world.below(4) * 1000
    },tcp_keepalive_timeout_ms=${3001 + world.below(3) * 4000},orphan_scan_delay_ms=${
      1000 + world.below(5000)},${opts.options ?? ''}`;
    if (opts.fewLocks === true) cluster.options = `${FEW_LOCKS_OPTION},${cluster.options}`;
    for (let nr = 1; nr <= mounts; nr++) {
      cluster.members.push(new Member(nr, nr <= slots ? nr - 1 : null));
    }
    world.note(`seed ${seed}: ${mounts} mounts, ${slots} slots, ${cluster.options}`);
    const escaped = (e: unknown): void => {
      cluster.model.violated(`an error escaped: ${String(e instanceof Error ? e.stack : e)}`);
    };
    process.on('unhandledRejection', escaped);
    process.on('uncaughtException', escaped);
    const stopCounting = countRecords(cluster.checks);
    try {
      await cluster.scenario();
    } catch (e) {
      const { message } = asScoutfsError(e);
      cluster.model.violated(`the run broke off: ${message}${
        e instanceof Error && process.env['SIM_STACK'] !== undefined ? e.stack ?? '' : ''}`);
    }
    stopCounting();
    cluster.sharers?.end();
    process.off('unhandledRejection', escaped);
    process.off('uncaughtException', escaped);
    return cluster.result(seed);
  }

  private result(seed: number): RunResult {
    const { world, model } = this;
    let faults = 0;
    for (const n of world.wire.faults.values()) faults += n;
    return {
      seed, mounts: this.members.length, faults, faultKinds: world.wire.faults,
      violations: model.violations,
      operations: this.observers.reduce((n, o) => n + o.operations, 0),
      simulatedMs: world.nowMs, messages: world.wire.sent, checks: this.checks,
      trace: world.notes,
    };
  }

  /** The host with the server that wrote last. */
  get leader(): Member | null {
    return this.members.find((m) => m.nr === this.writers.leaderHost) ?? null;
  }

  /** The term of the server that wrote last. */
  get term(): number {
    return this.writers.term;
  }

  violated(what: string): void {
    this.model.violated(what);
  }

  liveMounts(): SimMount[] {
    return this.members.map((m) => m.mount).filter((m) => m?.process.alive() === true)
      .filter((m): m is SimMount => m !== null);
  }

  private async scenario(): Promise<void> {
    const { world, members, opts, sharers } = this;
    const fsyncs = opts.fsyncs === true;
    const hasFaults = opts.calm !== true && !(fsyncs && world.seed % 2 === 1);
    const operations = opts.operations ?? (fsyncs && hasFaults ? 40 : sharers === null ? 12 : 4);
    for (const m of members) {
      m.left = operations;
      this.start(m);
      await world.clock.advance(world.below(300));
    }
    await this.until(() => members.some((m) => m.mount !== null), 'the first mount');
    const restarts = opts.restarts === true ? new Restarts(world, this) : null;
    restarts?.start();
    if (hasFaults) {
      const nemesis = new Nemesis(world, this);
      await nemesis.run(opts.faultMs ?? 8000 + world.below(20_000));
    }
    restarts?.stop();
    await this.settle();
    const compare = (): Promise<void> => this.compare(members);
    const crashes = opts.calm === true ? []
      : [() => sharers?.crashes() ?? new Crashes(world, this).run()];
    const phases = fsyncs || sharers !== null ? [compare, ...crashes, compare] : [
      () => this.stay(), () => this.absence(), compare,
      () => new FeedCheck(world, this, this.checks).run(),
    ];
    if (restarts !== null) phases.unshift(() => this.stay(), () => restarts.withoutFaults());
    for (const phase of phases) if (this.model.violations.length === 0) await phase();
    if (this.model.violations.length === 0) await this.unmountAll();
  }

  /** Mounts on a host, and lets callers work there. */
  start(m: Member): void {
    const { world } = this;
    // One that is fenced while it mounts never says so: its host is empty then.
    const starting = m.starting && world.host(m.nr).processes.size > 0;
    if (starting || m.mount?.process.alive() === true) return;
    m.starting = true;
    world.wire.hostUp(world.host(m.nr).addr);
    const process = (): boolean => world.host(m.nr).processes.size > 0;
    SimMount.start(world.host(m.nr), this.volume, {
      slotNr: m.slotNr, options: `${m.isReadOnly ? 'ro,' : ''}${this.options}`,
      coreMemoryMb: CORE_MB, serverMemoryMb: 12, mergeMemoryMb: 12, log: this.log(m),
    }).then((mount) => { this.mounted(m, mount); }, (e: unknown) => {
      m.starting = false;
      world.note(`${m.name} could not mount: ${asScoutfsError(e).message}`);
      if (!process()) world.clock.after(1000, () => { this.start(m); });
    });
  }

  log(m: Member): Log {
    const line = (level: string) => (text: string): void => {
      this.world.note(`${m.name} ${level}: ${text}`);
    };
    const log: Log = {
      error: line('error'), warn: line('warn'), info: line('info'), debug: () => undefined,
      trace: () => undefined, enabled: (l) => l !== 'debug' && l !== 'trace',
      level: 'info', setLevel: () => undefined, withPrefix: () => log,
    };
    return log;
  }

  private mounted(m: Member, mount: SimMount): void {
    const { world } = this;
    m.starting = false;
    m.mount = mount;
    m.life = new ModelMount(mount.rid, `${m.name}/${mount.rid.toString(16).slice(0, 4)}`,
      () => mount.process.alive());
    world.note(`${m.life.name} is mounted`);
    mount.client.loops.compactDelayMs = 500 + world.below(COMPACT_DELAY_MAX_MS);
    this.watchClient(m, mount, m.life);
    this.watchFsyncs(m, mount, m.life);
    m.doing.clear();
    this.resume(m, m.left);
    void this.agents.run(mount);
    this.lockers.start(mount);
    this.sharers?.start(m);
    // A hold makes every mount refuse to restart.
    if (this.opts.restarts !== true || world.seed % 5 === 0) this.holders.start(mount);
  }

  /** Attaches the oracles to the client of a new or restarted daemon. */
  watchClient(m: Member, mount: SimMount, life: ModelMount): void {
    const { world, model } = this;
    this.observers.push(new Observer(model, mount, life, () => world.failing, this.checks));
    this.locks.watch(mount);
    shrinkSyncLog(mount, world.below);
    compareReplays(mount, this.volume, {
      checks: this.checks, violated: (what) => { model.violated(`${m.name}: ${what}`); },
      isDue: () => !world.failing && world.below(COMPARE_ONE_IN) === 0,
    });
  }

  /** An fsync that succeeds promises all changes that its mount made before the call. */
  private watchFsyncs(m: Member, { kernel }: SimMount, life: ModelMount): void {
    // Where an fsync has to commit, a missing commit shows without a crash. The fsync workload
    // does without that, so that its mutations prove the oracle for crashes.
    const allCommit = this.journal.hasUpstreamFormat && this.opts.fsyncs !== true;
    const fsync = kernel.fsync.bind(kernel);
    kernel.fsync = (ino, dataOnly) => {
      const { step } = life;
      const done = fsync(ino, dataOnly);
      done.then(() => {
        if (life.dead) return;
        this.checks.fsyncs += 1;
        this.model.synced(life, step, allCommit || ino === ROOT_INO);
        this.onFsync?.(m);
      }, () => undefined);
      return done;
    };
  }

  /** Starts callers that share some operations. */
  resume(m: Member, operations: number): void {
    const { mount, life } = m;
    if (mount === null || life === null) return;
    m.left = operations;
    const callers = 1 + this.world.below(this.opts.fsyncs === true ? 4 : 2);
    for (let nr = 0; nr < callers; nr++) {
      this.work(m, mount, life, nr, Math.ceil((operations - nr) / Math.max(2, callers)));
    }
  }

  /** Registers a user of the mount other than its workers. @returns the release function */
  use(mount: SimMount, what = 'the archive agent'): () => void {
    const m = this.members.find((x) => x.mount === mount);
    const user = {};
    m?.doing.set(user, what);
    return () => { m?.doing.delete(user); };
  }

  private work(m: Member, mount: SimMount, life: ModelMount, nr: number, share: number): void {
    const { world, model } = this;
    const name = `${life.name}.${nr}`;
    const worker: Worker = new Worker({
      mount, name: String(m.nr), below: world.below,
      // Batch calls take time from the other operations, so most seeds do without.
      batches: world.seed % 3 === 1,
      began: (what) => {
        if (m.life === life) m.doing.set(worker, what);
        world.note(`${name} ${what}`);
      },
      ended: (outcome) => {
        world.note(`${name} ${m.doing.get(worker) ?? ''}: ${outcome}`);
        if (m.life === life) m.doing.set(worker, 'between operations');
        m.left -= 1;
      },
      leaves: () => m.leaving,
      fsyncs: this.opts.fsyncs === true,
      probed: (violations) => {
        this.checks.indexProbes += 1;
        for (const v of violations) model.violated(`${name}: ${v}`);
      },
      pass: () => world.gateOf(mount.process).pass(),
      sleep: (ms) => mount.process.env.clock.sleep(ms),
    }, share);
    m.doing.set(worker, 'starting');
    worker.run().then(() => { m.doing.delete(worker); }, (e: unknown) => {
      model.violated(`${name}: ${asScoutfsError(e).message}`);
    });
  }

  /** Stops a mount's workers and unmounts it, while the other mounts continue. */
  leave(m: Member): void {
    const { mount, life } = m;
    if (mount === null || life === null || m.leaving) return;
    m.leaving = true;
    this.unmountOne(m, mount, life).catch((e: unknown) => {
      this.model.violated(`unmount of ${life.name}: ${asScoutfsError(e).message}`);
    });
  }

  private async unmountOne(m: Member, mount: SimMount, life: ModelMount): Promise<void> {
    const { world } = this;
    while (m.doing.size > 0 && mount.process.alive()) await world.clock.sleep(10);
    if (!mount.process.alive()) return;
    mount.kernel.forgetAll();
    await mount.unmount();
    world.note(`${life.name} is unmounted`);
    // An unmount keeps everything.
    this.model.synced(life, life.step, true);
  }

  /** A mount's process ends where it is; with its host, or alone. */
  kill(m: Member, withHost: boolean): void {
    const { world } = this;
    const addr = world.host(m.nr).addr;
    if (withHost) world.wire.hostDown(addr);
    for (const p of [...world.host(m.nr).processes]) {
      world.died(p.rid);
      p.kill();
    }
    this.noteDeath(m);
    m.starting = false;
  }

  /** Everything loses power, the devices too. */
  powerCut(): CutReport {
    const report = this.world.powerCut();
    for (const m of this.members) {
      this.noteDeath(m);
      m.starting = false;
    }
    this.model.powerLost();
    this.writers.powerLost();
    return report;
  }

  /** Takes note of mounts that were killed by others. */
  noteDeaths(): void {
    for (const m of this.members) {
      if (m.mount !== null && !m.mount.process.alive()) this.noteDeath(m);
      if (m.starting && world(this).host(m.nr).processes.size === 0) m.starting = false;
      if (m.mount?.broken !== null && m.mount?.broken !== undefined) {
        this.model.violated(`${m.name}: ${m.mount.broken.message}`);
      }
    }
  }

  private noteDeath(m: Member): void {
    m.leaving = false;
    m.mount = null;
    m.life = null;
    m.doing.clear();
  }

  /** Lets time pass until something is so. @throws when it does not come to that */
  async until(done: () => boolean, what: string, limitMs = SETTLE_LIMIT_MS):
  Promise<void> {
    const { world } = this;
    const endMs = world.nowMs + limitMs;
    for (;;) {
      this.noteDeaths();
      if (this.model.violations.length > 0 || done()) return;
      if (world.wire.sent > SENT_MAX) throw new Error(`a storm of ${world.wire.sent} messages`);
      if (world.nowMs >= endMs) {
        this.describe();
        throw new Error(`${what} did not come within ${limitMs / 1000} s`);
      }
      await world.clock.advance(100);
    }
  }

  private describe(): void {
    for (const m of this.members) {
      const doing = [...m.doing.values()].join('; ');
      this.world.note(`${m.name}: ${m.mount === null ? 'not mounted' : 'mounted'} ${doing}`);
      for (const line of m.mount?.client.locks.describe() ?? []) {
        this.world.note(`${m.name}   ${line}`);
      }
    }
  }

  /** Faults have ended: all mounts come back, all work ends. */
  private async settle(): Promise<void> {
    const { world, members } = this;
    world.note('faults end');
    world.rates = NO_FAULTS;
    world.ioTrigger = null;
    world.wire.heal();
    for (const m of members) {
      world.wire.hostUp(world.host(m.nr).addr);
      for (const p of world.host(m.nr).processes) world.gateOf(p).open();
    }
    // Partitioned or paused mounts catch up.
    await world.clock.advance(STEADY_MS);
    await this.until(() => {
      for (const m of members) if (m.mount === null) this.start(m);
      return world.fencing === 0
        && members.every((m) => m.mount !== null && !m.leaving && m.doing.size === 0);
    }, 'the end of all work');
    await this.until(() => this.busy().length === 0, 'the end of all waiting', IDLE_LIMIT_MS);
    for (const what of this.busy()) this.model.violated(what);
  }

  /** Without faults nothing changes: the server stays, and so do the mounts. */
  private async stay(): Promise<void> {
    const { world, members, writers } = this;
    // A newly mounted member may have reached a later term while it was unreachable. It then
    // ignores leaders of earlier terms, and starts another election.
    await world.clock.advance(STEADY_MS);
    const mounts = members.map((m) => m.mount);
    const { term } = writers;
    await world.clock.advance(STEADY_MS);
    this.noteDeaths();
    members.forEach((m, i) => {
      if (m.mount !== mounts[i]) this.model.violated(`${m.name} died although nothing failed`);
    });
    if (writers.term !== term) {
      this.model.violated(`term ${writers.term} followed term ${term} although nothing failed`);
    }
  }

  /** Partitions some mounts for a while, and remounts those that were fenced. */
  private async absence(): Promise<void> {
    await new Absence(this.world, this).run();
    await this.allReturned();
  }

  /** Remounts the dead, and waits until all work has ended. */
  async allReturned(): Promise<void> {
    const { world, members } = this;
    await this.until(() => {
      for (const m of members) if (m.mount === null) this.start(m);
      return world.fencing === 0 && members.every((m) => m.mount !== null && m.doing.size === 0);
    }, 'the return of all');
  }

  /** Pending work. Deletions continue after the workload. */
  private busy(): string[] {
    const found: string[] = [];
    for (const { mount, name } of this.members) {
      if (mount === null) continue;
      for (const lock of locksOf(mount).values()) {
        if (lock.waiters.length > 0 || lock.reductions.length > 0 || lock.hasUsers) {
          found.push(`${name}: lock ${lock.kind}/${lock.group} is in use`);
        }
      }
      if (mount.client.ops.active > 0) found.push(`${name}: operations are at work`);
    }
    return found;
  }

  /** These mounts see what the model says. */
  async compare(members: readonly Member[]): Promise<void> {
    for (const m of members) {
      const { mount } = m;
      if (mount !== null) {
        await this.finish(this.walk(mount, m.nr === 1), `a tree walk on ${m.name}`);
      }
    }
    const [first] = this.liveMounts();
    if (first !== undefined) await this.finish(this.holders.verifyNoneLeft(first), 'the holds');
  }

  /** Reads another member's private directory. The observer validates results and errors. */
  async visit(mount: SimMount, owner: Member): Promise<void> {
    const done = this.use(mount, `reading the directory of ${owner.name}`);
    try {
      const dir = await mount.kernel.lookup(ROOT_INO, `p${owner.nr}`);
      if (dir !== null) await this.walk(mount, true, dir.ino);
    } catch (e) {
      this.world.note(`${mount.process.name} visits ${owner.name}: ${asScoutfsError(e).message}`);
    }
    done();
  }

  private async walk(mount: SimMount, withData: boolean, top = ROOT_INO): Promise<void> {
    const { kernel: k } = mount;
    const dirs = [top];
    for (let dir = dirs.pop(); dir !== undefined; dir = dirs.pop()) {
      for (const e of await k.readdir(dir)) {
        const attr = await k.lookup(dir, e.name);
        if (attr === null) continue;
        const inode = this.model.get(attr.ino);
        if (inode?.kind === 'dir') dirs.push(attr.ino);
        if (inode?.kind === 'link') await k.readlink(attr.ino);
        for (const name of inode?.xattrs.keys() ?? []) await k.getxattr(attr.ino, name);
        if (withData && inode?.kind === 'file') await k.read(attr.ino, 0, READ_BYTES);
        k.forget(attr.ino);
      }
    }
  }

  /** Lets time pass until the work is done; undefined after a violation. */
  async finish<T>(work: Promise<T>, what: string, limitMs = UNMOUNT_LIMIT_MS):
  Promise<T | undefined> {
    const state: { result?: T; error?: unknown; done: boolean } = { done: false };
    work.then((r) => {
      state.result = r;
      state.done = true;
    }, (e: unknown) => {
      state.error = e;
      state.done = true;
    });
    await this.until(() => state.done, what, limitMs);
    if (state.error !== undefined) {
      throw new Error(`${what}: ${asScoutfsError(state.error).message}`);
    }
    return state.result;
  }

  private async unmountAll(): Promise<void> {
    const { world, members, volume } = this;
    world.note('unmounting');
    const all = members.map(async (m) => {
      await world.clock.sleep(world.below(2000));
      if (m.mount !== null && m.life !== null) await this.unmountOne(m, m.mount, m.life);
    });
    await this.finish(Promise.all(all), 'the unmount of all');
    this.model.decideAll();
    const report = await checkVolume(volume.meta, volume.data, SIM_CHECK);
    for (const f of report.findings) this.model.violated(`check: ${f.id}: ${f.message}`);
    const { inodes, orphans } = report.summary;
    const want = this.reachable();
    if (inodes - orphans !== want) {
      this.model.violated(`check: ${inodes} inodes, ${orphans} of them orphans, instead of ${want}`);
    }
    for (const v of [...volume.meta.violations, ...volume.data.violations]) this.model.violated(v);
  }

  private reachable(): number {
    return [...this.model.inodes.values()].filter((i) => i.nlink > 0).length;
  }
}

function world(c: Cluster): ClusterWorld {
  return c.world;
}
