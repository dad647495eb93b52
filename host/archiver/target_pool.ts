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
 * Reads and writes are tracked separately, because a full or read-only target can still stage.
 * Tasks acquire several targets in order of name, so they cannot deadlock.
 */
import type { Clock } from '../env/clock.js';
import { asScoutfsError, assert } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import type { TargetSpec } from './policy.js';
import { nowMs } from './stored.js';
import { checkMarker, withMarker } from './targets/marker.js';
import type { RetryBudget } from './targets/retry.js';
import { withRetries } from './targets/retry.js';
import type { Target } from './targets/target.js';
import { TargetError, failureOf } from './targets/target.js';
import type { Turn } from './tasks.js';
import { Semaphore } from './tasks.js';

const BACKOFF_FIRST_MS = 500;
/** A probe detects cheaply that a target is up again; other write failures cost an upload. */
const BACKOFF_DOWN_MAX_MS = 10_000;
const BACKOFF_WRITE_MAX_MS = 300_000;

/** A transfer that fails after this long has run into a timeout. */
const TIMED_OUT_MS = 10_000;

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
export type HeldTarget = Pick<PooledTarget, 'name' | 'io' | 'succeeded' | 'failed'> &
  { readonly isHeld: true };

export type Access = 'read' | 'write';

export interface TargetProblem {
  target: string;
  access: Access;
  /** `corrupt`: an object that was just written did not read back correctly */
  kind: 'down' | 'full' | 'refused' | 'corrupt';
  message: string;
  since: number;
}

export class PooledTarget {
  readonly name: string;
  readonly io: Target;
  /** Failed operations since the start. */
  errors = 0;
  private readonly slots: Semaphore;
  private readonly held: HeldTarget;
  /** The error of the latest task that timed out in its slot. */
  private timeout: TargetError | null = null;
  private borrowers = 0;
  private readonly failing = new Map<Access,
    { problem: TargetProblem; backoffMs: number; retryAtMs: number }>();

  constructor(readonly spec: TargetSpec, private readonly raw: Target,
    private readonly archiveId: string, private readonly clock: Clock, private readonly log: Log,
    retries: Retries) {
    this.name = spec.name;
    this.slots = new Semaphore(spec.parallel);
    this.io = this.limited(withMarker(withRetries(raw, clock, retries.single), archiveId));
    this.held = {
      name: spec.name, isHeld: true,
      io: withMarker(withRetries(raw, clock, retries.held), archiveId),
      succeeded: (access) => { this.succeeded(access); },
      failed: (access, e) => { this.failed(access, e); },
    };
  }

  /** Runs a task that holds one transfer slot. */
  withSlot<T>(task: (held: HeldTarget) => Promise<T>, turn?: Turn): Promise<T> {
    return this.slots.run(async () => {
      const startMs = this.clock.monotonicMs();
      try {
        return await task(this.held);
      } catch (e) {
        if (this.clock.monotonicMs() - startMs >= TIMED_OUT_MS) this.noteTimeout(e);
        throw e;
      }
    }, turn);
  }

  /**
   * Runs a task for which the holder of a slot is waiting, such as the stage of a file that a copy
   * reads. It takes no slot, and while it runs neither do the calls on `io`.
   */
  async withBorrowedSlot<T>(task: (held: HeldTarget) => Promise<T>): Promise<T> {
    this.borrowers++;
    try {
      return await task(this.held);
    } finally {
      this.borrowers--;
    }
  }

  private noteTimeout(e: unknown): void {
    if (e instanceof TargetError && e.kind === 'down' && e.target === this.name) this.timeout = e;
  }

  /** @returns the function that releases the slot @throws if the target timed out meanwhile */
  private async acquire(): Promise<() => void> {
    if (this.borrowers > 0) return () => undefined;
    const before = this.timeout;
    const release = await new Promise<() => void>((acquired) => {
      void this.slots.run(() => new Promise<void>(acquired), { urgent: true });
    });
    if (this.timeout === null || this.timeout === before) return release;
    // The caller has waited through one timeout already.
    release();
    throw this.timeout;
  }

  private limited(target: Target): Target {
    const acquire = (): Promise<() => void> => this.acquire();
    return {
      ...target,
      async put(key, data, options) {
        const release = await acquire();
        await target.put(key, data, options).finally(release);
      },
      async *get(key, range) {
        const release = await acquire();
        try {
          yield* target.get(key, range);
        } finally {
          release();
        }
      },
    };
  }

  problem(access: Access): TargetProblem | null {
    return this.failing.get(access)?.problem ?? null;
  }

  /** False while backing off after a failure. */
  isWorthTrying(access: Access): boolean {
    return this.clock.monotonicMs() >= (this.failing.get(access)?.retryAtMs ?? 0);
  }

  /** Probes the target, unless it is backing off. */
  async isReachable(access: Access): Promise<boolean> {
    return this.isWorthTrying(access) && await this.probe(access);
  }

  /** Reads the marker, and records the result. */
  async probe(access: Access): Promise<boolean> {
    try {
      await checkMarker(this.raw, this.archiveId);
    } catch (e) {
      this.failed(access, e);
      return false;
    }
    this.succeeded('read');
    return true;
  }

  succeeded(access: Access): void {
    if (this.failing.delete(access)) this.log.info(`target ${this.name}: ${access}s work again`);
  }

  /** Records an error. One that is not a TargetError means that a read-back differed. */
  failed(access: Access, e: unknown): void {
    const failure = failureOf(e);
    const kind = failure === null || failure === 'missing' || failure === 'cold'
      ? 'corrupt' : failure;
    const { message } = asScoutfsError(e);
    const before = this.failing.get(access);
    if (before?.problem.kind !== kind) this.log.warn(message);
    this.errors++;
    // Concurrent failures count as one attempt.
    if (!this.isWorthTrying(access)) return;
    const backoffMs = Math.min(2 * (before?.backoffMs ?? BACKOFF_FIRST_MS / 2),
      access === 'read' || kind === 'down' ? BACKOFF_DOWN_MAX_MS : BACKOFF_WRITE_MAX_MS);
    const since = before?.problem.since ?? nowMs(this.clock);
    this.failing.set(access, {
      problem: { target: this.name, access, kind, message, since },
      backoffMs, retryAtMs: this.clock.monotonicMs() + backoffMs,
    });
  }
}

export class TargetPool {
  readonly all: readonly PooledTarget[];

  constructor(specs: readonly TargetSpec[], open: (spec: TargetSpec) => Target, archiveId: string,
    clock: Clock, log: Log, retries = AGENT_RETRIES) {
    this.all = specs.map((spec) =>
      new PooledTarget(spec, open(spec), archiveId, clock, log, retries));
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

  close(): void {
    for (const target of this.all) target.io.close();
  }
}

/**
 * Runs a task that holds one transfer slot of each target.
 * @param task receives the targets in the given order; one that is listed twice has one slot
 */
export function withSlots<T>(targets: readonly PooledTarget[],
  task: (held: HeldTarget[]) => Promise<T>, turn?: Turn): Promise<T> {
  const views = new Map<PooledTarget, HeldTarget>();
  const acquire = ([first, ...rest]: PooledTarget[]): Promise<T> => first === undefined
    ? task(targets.map((target) => views.get(target) as HeldTarget))
    : first.withSlot((held) => {
      views.set(first, held);
      return acquire(rest);
    }, turn);
  return acquire([...new Set(targets)].sort((a, b) => (a.name < b.name ? -1 : 1)));
}
