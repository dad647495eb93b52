/**
 * The targets of a policy as the agent uses them: with the marker check, a limit on parallel
 * transfers, and a record of failures that makes callers back off.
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
import type { Target } from './targets/target.js';
import { failureOf } from './targets/target.js';
import type { Turn } from './tasks.js';
import { Semaphore } from './tasks.js';

const BACKOFF_FIRST_MS = 500;
/** A probe detects cheaply that a target is up again; other write failures cost an upload. */
const BACKOFF_DOWN_MAX_MS = 10_000;
const BACKOFF_WRITE_MAX_MS = 300_000;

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
  readonly slots: Semaphore;
  /** Failed operations since the start. */
  errors = 0;
  private readonly failing = new Map<Access,
    { problem: TargetProblem; backoffMs: number; retryAtMs: number }>();

  constructor(readonly spec: TargetSpec, private readonly raw: Target,
    private readonly archiveId: string, private readonly clock: Clock, private readonly log: Log) {
    this.name = spec.name;
    this.io = withMarker(raw, archiveId);
    this.slots = new Semaphore(spec.parallel);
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
    if (!this.isWorthTrying(access)) return false;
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
    clock: Clock, log: Log) {
    this.all = specs.map((spec) => new PooledTarget(spec, open(spec), archiveId, clock, log));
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

  problems(): TargetProblem[] {
    return this.all.flatMap((t) => [t.problem('read') ?? [], t.problem('write') ?? []].flat());
  }

  close(): void {
    for (const target of this.all) target.io.close();
  }
}

/** Runs a task that holds one transfer slot of each target. */
export function withSlots<T>(targets: readonly PooledTarget[], task: () => Promise<T>,
  turn?: Turn): Promise<T> {
  const [first, ...rest] = [...new Set(targets)].sort((a, b) => (a.name < b.name ? -1 : 1));
  return first === undefined ? task() : first.slots.run(() => withSlots(rest, task, turn), turn);
}
