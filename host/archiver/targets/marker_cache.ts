/**
 * The last successful check of each target's marker, shared by an agent and its monitor.
 *
 * It spares the marker reads of the calls that an idle agent repeats all day (`CallOptions`).
 * Every other call reads the marker, so no release or deletion of data depends on this cache.
 *
 * Invariants
 *   - a failed check, or a failed routine call, ends the validity of the last check
 *   - a routine listing is accepted without a check only if it has an object that is known to be
 *     on this target, so unmounted or foreign storage is noticed at once
 *   - a routine put is always followed by a check, which the deletion of its predecessor uses
 */
import type { Clock } from '../../env/clock.js';
import type { TargetSpec } from '../policy/policy.js';
import type { Chunks, ObjectEntry, PutOptions, Target } from './target.js';

/** Longer than the interval of the owner's lease renewals, each of which reads the marker. */
const VALID_MS = 6 * 60_000;

export class MarkerCheck {
  /** An object that was on the target at a check. Other storage in its place would lack it. */
  knownKey: string | null = null;
  private passedMs = -Infinity;

  constructor(private readonly clock: Clock) {}

  get isValid(): boolean {
    return this.clock.monotonicMs() - this.passedMs < VALID_MS;
  }

  /** Runs a check of the marker, and records its result. */
  async record(check: Promise<void>): Promise<void> {
    await check.catch((e: unknown) => this.fail(e));
    this.passedMs = this.clock.monotonicMs();
  }

  /** @throws the error */
  fail(e: unknown): never {
    this.passedMs = -Infinity;
    throw e;
  }
}

export class MarkerCache {
  private readonly checks = new Map<string, MarkerCheck>();

  constructor(private readonly clock: Clock) {}

  /** Any change of the target in the policy needs a new check. */
  of(archiveId: string, spec: TargetSpec): MarkerCheck {
    const id = JSON.stringify([archiveId, spec]);
    const check = this.checks.getOrInsertComputed(id, () => new MarkerCheck(this.clock));
    return check;
  }
}

/** The routine calls of `withMarker`. */
export class RoutineCalls {
  /** @param check reads the marker, and records the result in `cached` */
  constructor(private readonly target: Target, private readonly cached: MarkerCheck,
    private readonly check: () => Promise<void>) {}

  async *list(prefix: string, after?: string): AsyncGenerator<ObjectEntry> {
    const { cached } = this;
    if (cached.isValid && cached.knownKey !== null) {
      const entries = await this.entries(prefix, after);
      if (entries.some(({ key }) => key === cached.knownKey)) return yield* entries;
    }

    await this.check();
    const entries = await this.entries(prefix, after);
    await this.check();

    // The last key is in every listing of this prefix, wherever that starts.
    cached.knownKey = entries.reduce((last, { key }) => (key > last ? key : last), '');
    yield* entries;
  }

  async put(key: string, data: Chunks, options: PutOptions): Promise<void> {
    if (!this.cached.isValid) await this.check();
    await this.target.put(key, data, options).catch((e: unknown) => this.cached.fail(e));
    await this.check();
    this.cached.knownKey = key;
  }

  async delete(key: string): Promise<void> {
    if (!this.cached.isValid) await this.check();
    await this.target.delete(key).catch((e: unknown) => this.cached.fail(e));
  }

  private async entries(prefix: string, after?: string): Promise<ObjectEntry[]> {
    const entries: ObjectEntry[] = [];
    try {
      for await (const entry of this.target.list(prefix, after)) entries.push(entry);
    } catch (e) {
      this.cached.fail(e);
    }
    return entries;
  }
}
