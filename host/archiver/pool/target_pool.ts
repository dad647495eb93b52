/**
 * The targets of a policy as the agent and the commands use them: with the marker check, a limit on
 * parallel transfers, retries, and a record of failures that makes callers back off.
 *
 * There are two ways to transfer an object, and both keep to the target's `parallel`:
 *   - `target.io.get` and `put` take a slot for that one call, ahead of the queued containers.
 *     Catalogue parts use this.
 *   - `withSlots` holds one slot of each target for a whole task, which may read and write at
 *     once. The task must use the views that it is given, or it would wait for its own slot.
 *
 * If the target's program has a queue, `queue_slots.ts` and `write_runs.ts` set the limits instead.
 *
 * A target that hangs must delay only what needs it (`targets/stall.ts`). It is *silent* while its
 * marker or catalogue listing is stalled, and then counts as down. It is *jammed* while stalled
 * transfers hold all its slots; tasks that have an alternative then do not queue for one.
 *
 * Reads and writes are tracked separately, because a full or read-only target can still stage.
 * Tasks acquire several targets in one order, so they cannot deadlock. Sequential targets come
 * first, so that a task that queues for a tape drive holds no slot of a disk.
 */
import type { Clock } from '../../env/clock.js';
import { Pipeline } from '../../env/pipeline.js';
import { nowMs } from '../../observe/archive/stored.js';
import { asScoutfsError, assert } from '../../observe/errors.js';
import type { TapeHealth } from '../../observe/archive/tape_health.js';
import type { Log } from '../../observe/log.js';
import { backoffMs, forEachLimit, hasMoreThan } from '../../util/async.js';
import type { Turn } from '../../util/semaphore.js';
import { Semaphore } from '../../util/semaphore.js';
import { PART_PREFIX } from '../catalogue/part.js';
import type { CodecEnv } from '../codec/container_codec.js';
import { ContainerCodec } from '../codec/container_codec.js';
import { SealedCatalogue, storedKey } from '../codec/sealed_catalogue.js';
import type { TargetSpec } from '../policy/policy.js';
import type { Features } from '../targets/features.js';
import { NO_FEATURES } from '../targets/features.js';
import { Latency } from '../targets/latency.js';
import { checkMarker, formOf, versionsWithMarker, withMarker } from '../targets/marker.js';
import type { MarkerCheck } from '../targets/marker_cache.js';
import { MarkerCache } from '../targets/marker_cache.js';
import type { Locks } from '../targets/object_lock.js';
import { locksOf } from '../targets/object_lock.js';
import type { Access, TargetProblem } from '../targets/problem.js';
import { BACKGROUND_SHARE_MIN, RateLimit } from '../targets/rate_limit.js';
import type { RetryBudget } from '../targets/retry.js';
import { withRetries } from '../targets/retry.js';
import type { Kind } from '../targets/stall.js';
import {
  LATENCY_FACTOR, STALL_MS, StallError, StallGuard, StallWatch, withWatch,
} from '../targets/stall.js';
import type { Target, Versions } from '../targets/target.js';
import { TargetError, UnavailableError, failureOf } from '../targets/target.js';
import { DEFAULT_TUNING } from '../tuning.js';
import type { SlotKind } from './queue_slots.js';
import { QueueSlots } from './queue_slots.js';
import { ReadBacks } from './read_backs.js';
import { RUN_MS_MAX, WriteRuns } from './write_runs.js';

const BACKOFF_FIRST_MS = 500;
/** A probe detects cheaply that a target is up again; other write failures cost an upload. */
const BACKOFF_DOWN_MAX_MS = 10_000;
const BACKOFF_WRITE_MAX_MS = 300_000;

/** A transfer that fails after this long has run into a timeout. */
const TIMED_OUT_MS = 10_000;
/** Loading a cartridge and positioning it takes minutes. */
const SEQUENTIAL_STALL_MS = 600_000;
/** For a caller that gains nothing by giving up early. */
const REQUIRED_STALL_MS = 120_000;
const SILENCE_POLL_MS = 250;
const STEP_LIMIT_MS_MIN = 300_000;
/** A step queues for a slot, writes and reads back. It reads the marker around each request. */
const STEP_TRANSFERS = 3;
const STEP_REQUESTS = 30;
/** An unavailable object is reported until no reader has asked for it for this long. */
const UNAVAILABLE_MS = 120_000;
const UNAVAILABLE_MAX = 32;
/** A changer may reply only after its current move. */
const CHANGER_MOVE_MS = 120_000;
/** A drive can be added, or can fail. */
const FEATURES_VALID_MS = 60_000;
/** One pipe, and the process behind it, can be slower than a drive. */
const FEEDS_PER_DRIVE = 4;
/** What each key adds to the stall limit of `locateAll`. */
const LOCATE_KEY_MS = 10;
const LOOKUPS_PARALLEL = 4;

export interface Retries {
  /** For calls on `PooledTarget.io`. */
  single: RetryBudget;
  /** For tasks in `withSlots`. */
  held: RetryBudget;
}

/** The agent repeats its tasks by itself, and must fail over to another target at once. */
const AGENT_RETRIES: Retries = {
  single: { transferMs: 1500, probeMs: 0 }, held: { transferMs: 0, probeMs: 0 },
};

/** A target whose slot the caller holds. Its `io` does not wait for another one. */
export interface HeldTarget
  extends Pick<PooledTarget, 'name' | 'io' | 'codec' | 'succeeded' | 'failed'> {
  readonly pipeline: Pipeline;
  /** Null unless the target is sequential. */
  readonly readBacks:
    { run(read: (held: HeldTarget) => Promise<unknown>, key: string): Promise<unknown> } | null;
  /** Only for an upload to a program that queues: lets the next one send its data. */
  readonly sent: (() => void) | undefined;
  /** Of the calls on this `io`. */
  readonly watch: StallWatch;
  /** Keeps the slot until `work` has ended, even if the task returns earlier. */
  retain(work: Promise<unknown>): void;
}

/** What the users of a pool do not wait for. */
export interface Skips {
  /** Calls that should be prompt and have stalled. */
  silent: boolean;
  /** Stalled uploads and stage requests. Only an agent lives long enough to finish them later. */
  transfers: boolean;
}

export interface SlotTurn extends Turn {
  /** Staging and the catalogue go first under a `limit`. */
  hasPriority?: boolean;
  /** The task uploads to the target. */
  writes?: boolean;
  /** `preempt` takes the slot away. The task retains no work, and ends at its next chunk. */
  isPreemptible?: boolean;
}

interface Slot {
  sent?: () => void;
  release: () => void;
}

export type { TargetProblem };

export class PooledTarget {
  readonly name: string;
  /** It encrypts the catalogue. Containers pass unchanged: `store/objects.ts` applies `codec`. */
  readonly io: Target;
  /** Null for a plain target. */
  readonly codec: ContainerCodec | null = null;
  readonly sealed: SealedCatalogue | null = null;
  /** Null without `lock`. */
  readonly locks: Locks | null;
  /** Null if `io.delete` always removes the data. */
  readonly versions: Versions | null;
  /** Null unless the target is sequential. */
  readonly readBacks: ReadBacks<HeldTarget> | null;
  /** Replaces `readBacks` while the program announces a queue. */
  readonly runs: WriteRuns<HeldTarget>;
  readonly markerCheck: MarkerCheck;
  /** Failed operations since the start. */
  errors = 0;
  /** Failed writes and listings on `io`, which their callers report. */
  failedCalls = 0;
  /** When a container was last read or written, and how many have been unreadable since. */
  transferredMs = -Infinity;
  failedObjects = 0;
  /** When this host was last seen to lack a drive that other hosts may have. */
  cutOffMs = -Infinity;
  /** The latest result of `features`. */
  announced = NO_FEATURES;
  private lastReply = NO_FEATURES;
  private firstFeatures: Promise<void> | null = null;
  private featuresUntilMs = -Infinity;
  private readonly slots: Semaphore;
  private readonly queueSlots: QueueSlots;
  private readonly prioritySlots: Semaphore;
  private readonly rateLimit: RateLimit | null;
  private readonly heldIo: Target;
  private readonly guard: StallGuard;
  private readonly probeIo: Target;
  /** Of the tasks in a slot. */
  private readonly latency = new Latency();
  private probing: Promise<void> | null = null;
  /** The watches of stalled tasks. */
  private readonly stalled = new Set<StallWatch>();
  private readonly preempted = new WeakSet<StallWatch>();
  /** Each function frees the slot of a running task. */
  private readonly preemptible = new Set<() => void>();
  /** The error of the latest task that timed out in its slot. */
  private timeout: TargetError | null = null;
  private borrowers = 0;
  private isRequired = false;
  private readonly failing = new Map<Access,
    { problem: TargetProblem; delayMs: number; retryAtMs: number; isStall: boolean }>();
  private readonly unavailable = new Map<string, { problem: TargetProblem; untilMs: number }>();

  constructor(readonly spec: TargetSpec, private readonly raw: Target,
    private readonly archiveId: string, private readonly clock: Clock, private readonly log: Log,
    retries: Retries,
    private readonly pool:
    Pick<TargetPool, 'all' | 'skips' | 'noteStall' | 'pipeline' | 'isSpaceShort' | 'markers'>,
    codecEnv?: CodecEnv) {
    this.name = spec.name;
    this.locks = locksOf(raw);
    this.slots = new Semaphore(spec.parallel);
    this.prioritySlots = new Semaphore(spec.parallel);
    this.rateLimit = spec.limit === undefined ? null : new RateLimit(clock, spec.limit);
    this.guard = new StallGuard(spec.name, clock, () => pool.skips.silent, spec.kind !== 'folder',
      (kind) => this.stallMsOf(kind));
    this.probeIo = this.guard.wrap(raw);
    const form = formOf(spec);
    this.versions = versionsWithMarker(raw, archiveId, form);
    if (raw.versions) raw.versions.warn = (text) => { log.warn(`target ${spec.name}: ${text}`); };
    this.markerCheck = pool.markers.of(archiveId, spec);
    const guarded = this.guard.wrap(withRetries(raw, clock, retries.single));
    const limited =
      this.limited(this.paced(withMarker(guarded, archiveId, form, this.markerCheck), true));
    this.heldIo = withMarker(withRetries(raw, clock, retries.held), archiveId, form);
    if (form !== 'plain') {
      assert(codecEnv !== undefined, 'a target of format 2 has the effects of its codec');
      this.codec = new ContainerCodec(spec, codecEnv, clock, pool.pipeline);
      const { keys } = this.codec;
      if (keys !== null) keys.warn = (text) => { log.warn(`target ${spec.name}: ${text}`); };
      this.sealed = keys && new SealedCatalogue(limited, keys, archiveId, codecEnv.random);
    }
    this.io = this.sealed?.io ?? limited;
    this.readBacks = spec.sequential ? new ReadBacks(clock, (task) => this.withSlot(task)) : null;
    this.queueSlots = new QueueSlots(clock);
    this.runs = new WriteRuns({
      clock, share: spec.confirm === 'checksum' ? spec.confirmSample ?? 0 : 1,
      features: () => this.announced, isSpaceShort: () => pool.isSpaceShort,
      locate: (keys) => this.locateAll(keys),
      withSlot: (task) => this.withSlot(task, { urgent: true }),
    });
  }

  /** Only the first call waits for the program. Later ones refresh in the background. */
  async features(): Promise<Features> {
    if (this.spec.sequential && this.clock.monotonicMs() >= this.featuresUntilMs) {
      const asked = this.askFeatures();
      this.firstFeatures ??= asked;
    }
    await this.firstFeatures;
    return this.announced;
  }

  async health(): Promise<TapeHealth | null> {
    return (await this.features()).health ? await this.raw.health?.() ?? null : null;
  }

  private async askFeatures(): Promise<void> {
    this.featuresUntilMs = Infinity;
    const features = await this.raw.features?.() ?? NO_FEATURES;
    // One timeout on a busy host must not stop a streaming drive.
    if (features !== NO_FEATURES || this.lastReply === NO_FEATURES) this.announced = features;
    this.lastReply = features;
    this.featuresUntilMs = this.clock.monotonicMs() + FEATURES_VALID_MS;
    this.queueSlots.resize(this.feeds, Math.max(1, this.announced.queue));
  }

  /** How many uploads send their data at once to a program that queues. */
  get feeds(): number {
    const drives = this.announced.drives ?? 1;
    // An upload that waits for spool space holds a slot of its other targets. Readers keep one.
    const spare = this.pool.all.flatMap(({ spec }) => (spec.sequential ? [] : spec.parallel - 1));
    return Math.max(this.spec.parallel, drives, Math.min(FEEDS_PER_DRIVE * drives, ...spare));
  }

  /** Whether a put could take a drive away from the reads of this process. */
  get isOnlyReading(): boolean {
    return this.queueSlots.isReading && !this.runs.isActive;
  }

  /**
   * The known positions, by key. The first word of a position names the medium, and positions sort
   * in tape order. That is only an optimisation, so a failure means that a position is unknown.
   */
  async locateAll(keys: readonly string[]): Promise<Map<string, string>> {
    const positions = new Map<string, string>();
    if (keys.length > 1 && (await this.features()).locateAll) {
      const call = this.guard.call('other', keys.length * LOCATE_KEY_MS, (watch) =>
        watch.call(this.raw.locateAll?.(keys) ?? Promise.resolve(positions)));
      return await call.catch(() => positions);
    }

    await forEachLimit(keys, LOOKUPS_PARALLEL, async (key) => {
      const position = await this.io.locate(key).catch(() => null);
      if (position !== null) positions.set(key, position);
    });
    return positions;
  }

  /** See `Target.checkUploaded`. */
  async checkUploaded(key: string): Promise<void> {
    const check = this.raw.checkUploaded?.bind(this.raw);
    if (check === undefined) return;
    const extraMs = this.spec.sequential ? CHANGER_MOVE_MS : 0;
    await this.guard.call('other', extraMs, (watch) => watch.call(check(key)));
  }

  /** See `Target.verifyMedium`. @param key as `io` lists it */
  async verifyMedium(key: string): Promise<string> {
    const verify = this.raw.verifyMedium?.bind(this.raw);
    if (verify === undefined || !this.spec.sequential) return '';
    return this.withSlot(() => verify(this.sealed === null ? key : storedKey(key)));
  }

  async checkExpiry(key?: string): Promise<void> {
    const check = this.raw.checkExpiry?.bind(this.raw);
    if (check === undefined) return;
    await this.guard.call('other', 0, (watch) => watch.call(check(key, watch.onProgress)));
  }

  get lifecycleDenial(): string | null {
    return this.raw.lifecycleDenial ?? null;
  }

  async isCached(key: string): Promise<boolean | null> {
    return await this.raw.isCached?.(key) ?? null;
  }

  async hidesUploads(): Promise<boolean> {
    return await this.raw.hidesUploads?.() ?? false;
  }

  get isJammed(): boolean {
    const holders = [...this.stalled].filter((watch) => !this.preempted.has(watch));
    return holders.length >= this.spec.parallel;
  }

  get hasStalledTransfer(): boolean {
    return this.stalled.size > 0;
  }

  /** See `TargetPool.stepLimitMs`. */
  get stepLimitMs(): number {
    // Under a limit, the containers in the slots take long, and a read-back shows no progress.
    const queuedBytes = this.spec.parallel * DEFAULT_TUNING.containerBytes;
    return STEP_TRANSFERS * this.transferStallMs + STEP_REQUESTS * this.guard.latencyMs('list') +
      (this.rateLimit?.durationMs(queuedBytes) ?? 0) / BACKGROUND_SHARE_MIN + this.queueMs;
  }

  /** For a run and its read-back, on any host, and for the waits of a program that is alive. */
  private get queueMs(): number {
    if (this.announced.queue === 0 && this.announced.drives !== 0) return 0;
    const isHung = this.hasStalledTransfer || this.guard.isOpen('put');
    return 2 * RUN_MS_MAX + (isHung ? 0 : this.queueSlots.longestWaitMs);
  }

  /** How long a transfer may make no progress. An upload also waits for the marker. */
  private get transferStallMs(): number {
    const { guard, latency, spec } = this;
    return Math.max(spec.sequential ? SEQUENTIAL_STALL_MS : STALL_MS,
      LATENCY_FACTOR * Math.max(latency.ms, guard.latencyMs('marker') + guard.latencyMs('put')));
  }

  /** How long a call on `io` may make no progress. Its transfers are those of the catalogue. */
  private stallMsOf(kind: Kind): number {
    const patientMs = Math.max(this.transferStallMs, REQUIRED_STALL_MS);
    if (this.isRequired) return patientMs;
    // A tape program loads a cartridge before it says that it lacks a container.
    if (kind === 'stat' && this.spec.sequential === true) return this.transferStallMs;
    if (kind !== 'put' && kind !== 'get') return STALL_MS;
    // A read can fail over, and an agent can fill the target later.
    return this.pool.all.length > 1 ? this.transferStallMs : patientMs;
  }

  /** For a command that fails without this target: waits for late replies, now and from now on. */
  async require(): Promise<void> {
    if (this.isRequired) return;
    this.isRequired = true;
    const { clock, guard } = this;
    const endMs = clock.monotonicMs() + this.stallMsOf('marker');
    while ((guard.isSilent || guard.isOpen('stat')) && clock.monotonicMs() < endMs) {
      await clock.sleep(SILENCE_POLL_MS);
    }
  }

  /** Runs a task that holds one transfer slot. @throws StallError if jammed and `hasAlternative` */
  async withSlot<T>(task: (held: HeldTarget) => Promise<T>, turn: SlotTurn = {}): Promise<T> {
    const { sent, release } = await this.acquireSlot(turn.writes === true ? 'feed' : 'get', turn);
    const retained: Promise<unknown>[] = [];
    const held = this.hold(retained, turn.hasPriority === true, sent);
    held.watch.onChange(() => {
      if (held.watch.isStalled) this.stalled.add(held.watch);
      else this.stalled.delete(held.watch);
      const queues = [this.slots, this.prioritySlots, this.queueSlots, this.runs];
      for (const queue of this.isJammed ? queues : []) queue.turnAway(new StallError(this.name));
      if (held.watch.isStalled) this.pool.noteStall();
    });
    const preempt = (): void => {
      this.preempted.add(held.watch);
      release();
    };
    if (turn.isPreemptible === true) this.preemptible.add(preempt);
    const startMs = this.clock.monotonicMs();
    try {
      return await task(held);
    } catch (e) {
      if (this.clock.monotonicMs() - startMs >= TIMED_OUT_MS) this.noteTimeout(e);
      throw e;
    } finally {
      this.preemptible.delete(preempt);
      if (retained.length > 0) void Promise.allSettled(retained).then(release);
      else if (!this.preempted.has(held.watch)) release();
    }
  }

  /** Frees the slots of preemptible tasks at once, because a hung call cannot be cancelled. */
  preempt(): void {
    for (const free of this.preemptible) free();
    this.preemptible.clear();
  }

  private async acquireSlot(kind: SlotKind, turn: SlotTurn): Promise<Slot> {
    const hasQueue = this.spec.sequential === true && (await this.features()).queue > 0;
    if (turn.hasAlternative === true && this.isJammed) throw new StallError(this.name);
    if (hasQueue) return this.acquireQueued(kind, turn);
    // A throttled upload holds a slot of each of its targets for minutes, so readers get their
    // own. The `parallel` of a program can be its number of drives.
    const hasOwn = turn.hasPriority === true && this.spec.kind !== 'command' &&
      this.pool.all.some(({ spec }) => spec.limit !== undefined);
    const slots = hasOwn ? this.prioritySlots : this.slots;
    await slots.acquire(turn);
    return { release: () => { slots.release(); } };
  }

  private async acquireQueued(kind: SlotKind, turn: Turn): Promise<Slot> {
    const { sent, release } = await this.queueSlots.acquire(kind, turn);
    if (kind !== 'feed') return { release };
    const leave = await this.runs.admit(turn).catch((e: unknown) => {
      release();
      throw e;
    });
    return { sent, release: () => { leave(); release(); } };
  }

  private paced(target: Target, hasPriority: boolean): Target {
    return this.rateLimit?.wrap(target, hasPriority) ?? target;
  }

  private hold(retained: Promise<unknown>[], hasPriority: boolean, sent?: () => void): HeldTarget {
    const watch = new StallWatch(this.name, this.clock, this.transferStallMs);
    const measure = (): void => {
      this.latency.add(watch.longestMs, this.clock.monotonicMs());
      watch.longestMs = 0;
    };
    const io = this.paced(withWatch(this.heldIo, watch), hasPriority);
    return {
      name: this.name, io, watch, codec: this.codec,
      sent, readBacks: sent ? this.runs : this.readBacks, pipeline: this.pool.pipeline,
      retain: (work) => { retained.push(work); },
      succeeded: (access) => {
        measure();
        [this.transferredMs, this.failedObjects] = [this.clock.monotonicMs(), 0];
        this.succeeded(access);
      },
      failed: (access, e) => {
        // An upload that was dropped for being late fails only once the target has replied.
        if (e instanceof StallError && !watch.isStalled) measure();
        this.failed(access, e);
      },
    };
  }

  /**
   * Runs a task for which the holder of a slot is waiting, such as the stage of a file that a copy
   * reads. It takes no slot, and while it runs neither do the calls on `io`.
   */
  async withBorrowedSlot<T>(task: (held: HeldTarget) => Promise<T>): Promise<T> {
    this.borrowers++;
    try {
      return await task(this.hold([], true));
    } finally {
      this.borrowers--;
    }
  }

  private noteTimeout(e: unknown): void {
    if (e instanceof StallError) return;
    if (e instanceof TargetError && e.kind === 'down' && e.target === this.name) this.timeout = e;
  }

  /** @returns the function that releases the slot @throws if the target timed out meanwhile */
  private async acquire(kind: SlotKind): Promise<() => void> {
    if (this.borrowers > 0) return () => undefined;
    const before = this.timeout;
    const { release } = await this.acquireSlot(kind,
      { urgent: true, hasPriority: true, hasAlternative: this.pool.skips.silent });
    if (this.timeout === null || this.timeout === before) return release;
    // The caller has waited through one timeout already.
    release();
    throw this.timeout;
  }

  private limited(target: Target): Target {
    const acquire = (kind: SlotKind): Promise<() => void> => this.acquire(kind);
    const count = (e: unknown): never => {
      this.failedCalls++;
      throw e;
    };
    return {
      ...target,
      async put(key, data, options) {
        const release = await acquire('smallPut');
        await target.put(key, data, options).catch(count).finally(release);
      },
      async *list(prefix, after, options) {
        try {
          yield* target.list(prefix, after, options);
        } catch (e) {
          count(e);
        }
      },
      async *get(key, range) {
        const release = await acquire(key.startsWith('c/') ? 'get' : 'smallGet');
        try {
          yield* target.get(key, range);
        } finally {
          release();
        }
      },
    };
  }

  noteCutOff(): void {
    this.cutOffMs = this.clock.monotonicMs();
  }

  problem(access: Access): TargetProblem | null {
    return this.failing.get(access)?.problem ?? null;
  }

  /** Why objects were unavailable to recent readers. */
  notices(): TargetProblem[] {
    const atMs = this.clock.monotonicMs();
    for (const [message, { untilMs }] of this.unavailable) {
      if (untilMs < atMs) this.unavailable.delete(message);
    }
    return [...this.unavailable.values()].map(({ problem }) => problem);
  }

  /** Reports a problem without making the readers of other objects back off. */
  notice(kind: TargetProblem['kind'], message: string): void {
    const notices = this.notices();
    if (!this.unavailable.has(message) && notices.length === UNAVAILABLE_MAX) return;
    if (!this.unavailable.has(message)) this.log.warn(message);
    this.unavailable.set(message, {
      problem: this.unavailable.get(message)?.problem ?? { target: this.name, access: 'read',
        kind, message, since: nowMs(this.clock) },
      untilMs: this.clock.monotonicMs() + UNAVAILABLE_MS,
    });
  }

  /** False while silent, and while backing off after a failure. */
  isWorthTrying(access: Access): boolean {
    if (this.guard.isSilent && this.problem(access) === null) {
      this.failed(access, new StallError(this.name));
    }
    return !this.guard.isSilent && !this.isBackingOff(access);
  }

  private isBackingOff(access: Access): boolean {
    return this.clock.monotonicMs() < (this.failing.get(access)?.retryAtMs ?? 0);
  }

  /** Probes the target, unless it is backing off. */
  async isReachable(access: Access): Promise<boolean> {
    return !this.isBackingOff(access) && await this.probe(access);
  }

  /** Reads the marker, and records the result. Concurrent callers share one read. */
  async probe(access: Access): Promise<boolean> {
    try {
      await (this.probing ??= this.checkHealth().finally(() => { this.probing = null; }));
    } catch (e) {
      this.failed(access, e);
      return false;
    }
    this.succeeded('read');
    if (this.failing.get('write')?.isStall === true) this.succeeded('write');
    return true;
  }

  private async checkHealth(): Promise<void> {
    await this.markerCheck.record(checkMarker(this.probeIo, this.archiveId, formOf(this.spec)));
    if (!this.guard.isOpen('list')) return;
    await hasMoreThan(this.probeIo.list(PART_PREFIX), 0);
  }

  succeeded(access: Access): void {
    if (this.failing.delete(access)) this.log.info(`target ${this.name}: ${access}s work again`);
  }

  /** Records an error. One that is not a TargetError means that a read-back differed. */
  failed(access: Access, e: unknown): void {
    if (access === 'read' && e instanceof UnavailableError) {
      this.notice('unavailable', e.message);
      return;
    }
    const failure = failureOf(e);
    const kind = failure === null || failure === 'missing' || failure === 'cold'
      ? 'corrupt' : failure;
    const { message } = asScoutfsError(e);
    const before = this.failing.get(access);
    if (before?.problem.kind !== kind) this.log.warn(message);
    this.errors++;
    // Concurrent failures count as one attempt.
    if (this.isBackingOff(access)) return;
    const delayMs = backoffMs(before?.delayMs ?? BACKOFF_FIRST_MS / 2, 1,
      access === 'read' || kind === 'down' ? BACKOFF_DOWN_MAX_MS : BACKOFF_WRITE_MAX_MS);
    const since = before?.problem.since ?? nowMs(this.clock);
    this.failing.set(access, {
      problem: { target: this.name, access, kind, message, since },
      delayMs, retryAtMs: this.clock.monotonicMs() + delayMs, isStall: e instanceof StallError,
    });
  }
}

export interface PoolOptions {
  retries?: Retries;
  /** By default, nothing is skipped. */
  skips?: Skips;
  /** Required for compressed and encrypted targets. */
  codec?: CodecEnv | undefined;
  /** By default, one without threads. */
  pipeline?: Pipeline | undefined;
  /** By default, the pool has its own. */
  markers?: MarkerCache | undefined;
}

export class TargetPool {
  readonly all: readonly PooledTarget[];
  readonly skips: Readonly<Skips>;
  readonly pipeline: Pipeline;
  readonly markers: MarkerCache;
  /** The containers whose upload or repair is running in the background. */
  readonly unfinished = new Set<bigint>();
  /** Processes wait for space on the volume. */
  isSpaceShort = false;
  private readonly stallListeners = new Set<() => void>();

  constructor(specs: readonly TargetSpec[], open: (spec: TargetSpec) => Target, archiveId: string,
    clock: Clock, log: Log,
    { retries = AGENT_RETRIES, codec, skips, pipeline, markers }: PoolOptions = {}) {
    this.markers = markers ?? new MarkerCache(clock);
    this.pipeline = pipeline ?? new Pipeline();
    this.skips = skips ?? { silent: false, transfers: false };
    this.all = specs.map((spec) =>
      new PooledTarget(spec, open(spec), archiveId, clock, log, retries, this, codec));
  }

  /** How long working targets may need to store and confirm one small object. */
  get stepLimitMs(): number {
    return Math.max(STEP_LIMIT_MS_MIN, ...this.all.map((target) => target.stepLimitMs));
  }

  /** Calls `listener` when a transfer stalls. @returns a function that removes it */
  onStall(listener: () => void): () => void {
    this.stallListeners.add(listener);
    return () => this.stallListeners.delete(listener);
  }

  noteStall(): void {
    for (const listener of [...this.stallListeners]) listener();
  }

  /**
   * Waits for the work on a container. An agent leaves it running when a transfer stalls, and
   * continues with other containers.
   * @returns null if the work is unfinished, or earlier work on the container is
   */
  async unlessStalled<T>(id: bigint, start: () => Promise<T>): Promise<T | null> {
    if (!this.skips.transfers) return start();
    if (this.unfinished.has(id)) return null;
    const work = start();
    return new Promise((resolve, reject) => {
      const leave = (): void => {
        this.stallListeners.delete(leave);
        this.leave(id, work);
        resolve(null);
      };
      this.stallListeners.add(leave);
      void work.then(resolve, reject).then(() => this.stallListeners.delete(leave));
    });
  }

  /** Lets work run in the background. If it fails, the ledger still shows what is to be done. */
  leave(id: bigint, work: Promise<unknown>): void {
    this.unfinished.add(id);
    void work.catch(() => undefined).then(() => this.unfinished.delete(id));
  }

  /** Ledgers can name targets that the policy no longer has. */
  find(name: string): PooledTarget | undefined {
    return this.all.find((target) => target.name === name);
  }

  get(name: string): PooledTarget {
    const target = this.find(name);
    assert(target !== undefined, `the policy has the target ${name}`);
    return target;
  }

  /** Those of the named targets that can be written to now. */
  async writable(names: readonly string[]): Promise<PooledTarget[]> {
    const targets = names.map((name) => this.get(name));
    const reachable = await Promise.all(targets.map((target) => target.isReachable('write')));
    return targets.filter((_, i) => reachable[i]);
  }

  /** See `PooledTarget.withBorrowedSlot`. */
  withBorrowedSlots<T>(task: () => Promise<T>): Promise<T> {
    return this.all.reduce((inner, target) => () => target.withBorrowedSlot(inner), task)();
  }

  problems(): TargetProblem[] {
    return this.all.flatMap((t) => [t.problem('read') ?? [], t.problem('write') ?? []].flat());
  }

  /** The problems, and why single objects are unavailable. */
  reports(): TargetProblem[] {
    return [...this.problems(), ...this.all.flatMap((target) => target.notices())];
  }

  close(): void {
    for (const target of this.all) target.io.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

/**
 * Runs a task that holds one transfer slot of each target.
 * @param task receives the targets in the given order; one that is listed twice has one slot
 * @param turn its `source` is only read from
 */
export function withSlots<T>(targets: readonly PooledTarget[],
  task: (held: HeldTarget[]) => Promise<T>, turn?: Turn & { source?: PooledTarget | undefined }):
Promise<T> {
  const views = new Map<PooledTarget, HeldTarget>();
  const acquire = ([first, ...rest]: PooledTarget[]): Promise<T> => first === undefined
    ? task(targets.map((target) => views.get(target) as HeldTarget))
    : first.withSlot((held) => {
      views.set(first, held);
      return acquire(rest);
    }, { ...turn, writes: first !== turn?.source });
  const rankOf = ({ spec }: PooledTarget): string => `${spec.sequential ? 0 : 1}${spec.name}`;
  return acquire([...new Set(targets)].sort((a, b) => (rankOf(a) < rankOf(b) ? -1 : 1)));
}
