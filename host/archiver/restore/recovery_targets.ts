/**
 * The targets of a `Recovery`. Its command runs once, so reads are repeated after a "try later".
 */
import type { Clock } from '../../env/clock.js';
import type { CodecIo } from '../../env/codec_io.js';
import type { Pipeline } from '../../env/pipeline.js';
import type { Random } from '../../env/random.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { withTimeout } from '../../util/async.js';
import { FAILOVER_MS, FailoverLister } from '../catalogue/failover_lister.js';
import { PartStore } from '../catalogue/part_store.js';
import type { Policy, TargetSpec } from '../policy/policy.js';
import type { PooledTarget } from '../pool/target_pool.js';
import { TargetPool } from '../pool/target_pool.js';
import { readMarker } from '../targets/marker.js';
import type { RetryBudget } from '../targets/retry.js';
import { withRetries } from '../targets/retry.js';
import type { CallOptions, Target } from '../targets/target.js';

const BUDGET: RetryBudget = { transferMs: 30_000, probeMs: 1500 };
const FAILOVER_BUDGET: RetryBudget = { transferMs: 1500, probeMs: 1500 };
/** A target that has failed a read and then the probe is left alone for this long. */
const DEAD_MS = 300_000;

export interface TargetEffects {
  clock: Clock;
  random: Random;
  openTarget(spec: TargetSpec): Target;
  /** Required for compressed and encrypted targets. */
  codec?: CodecIo;
  pipeline?: Pipeline;
}

/** Reads the markers, but gives up the late ones once a target has named its archive. */
function promptMarkers(targets: readonly Target[], clock: Clock): Promise<string | null>[] {
  const hasId: PromiseWithResolvers<void> = Promise.withResolvers();

  return targets.map(async (target) => {
    const marker = readMarker(target);
    if (typeof await Promise.race([marker, hasId.promise]) === 'string') hasId.resolve();
    return await withTimeout(clock, FAILOVER_MS, marker);
  });
}

/** The archive that the targets belong to. */
async function archiveOf(targets: readonly Target[], clock: Clock, failsOver: boolean):
Promise<string> {
  const markers =
    await Promise.allSettled(failsOver ? promptMarkers(targets, clock) : targets.map(readMarker));
  const ids = new Set(markers.flatMap((m) => m.status === 'fulfilled' ? m.value ?? [] : []));
  const [id, other] = ids;
  if (other !== undefined) {
    throw errnoError('EINVAL', 'the targets of this policy belong to different archives; '
      + 'remove those that you do not mean');
  }
  if (id !== undefined) return id;
  throw errnoError('ENOENT', `no archive found: ${markers.map((m, i) => m.status === 'rejected'
    ? asScoutfsError(m.reason).message : `target ${targets[i]?.name ?? ''} has no marker`)
    .join('; ')}; check the locations in the policy, and that a bucket with Object Lock has lock`);
}

export class RecoveryTargets {
  pool!: TargetPool;
  private lister: FailoverLister | null = null;
  private readonly opened = new Map<TargetSpec, Target>();
  private readonly probes = new Map<PooledTarget, { result: Promise<boolean>; untilMs: number }>();

  constructor(private readonly effects: TargetEffects, private readonly log: Log) {}

  get all(): Target[] {
    return this.pool.all.map((target) => target.io);
  }

  /** Call `close` even if it fails. @returns the first listing */
  async open({ targets }: Policy, archiveId: string | null, failsOverEarly: boolean):
  Promise<PartStore> {
    const { opened, effects, effects: { clock, pipeline, random, codec } } = this;
    if (targets.length === 0) throw errnoError('EINVAL', 'the policy has no targets');
    for (const spec of targets) opened.set(spec, effects.openTarget(spec));

    const failsOver = failsOverEarly && targets.length > 1;
    const id = archiveId ?? await archiveOf(
      [...opened.values()].map((target) => withRetries(target, clock, BUDGET)), clock, failsOver);

    // Such a reader loads no tape, so a tape is no reason to give up early.
    const online = targets.filter(({ sequential }) => sequential !== true);
    const budget = failsOver && online.length > 1 ? FAILOVER_BUDGET : BUDGET;
    this.pool = new TargetPool(targets, (spec) => opened.get(spec) as Target, id, clock, this.log,
      { retries: { single: budget, held: budget }, pipeline,
        skips: { silent: failsOver, transfers: false },
        ...codec && { codec: { io: codec, random } } });
    if (failsOver) this.lister = new FailoverLister(this.all, clock);
    return this.list(id);
  }

  /** A new listing, as from `PartStore.list`. */
  list(archive: string, from?: number, options?: CallOptions): Promise<PartStore> {
    return this.lister?.list(archive, from, options) ??
      PartStore.list(this.all, archive, from, options);
  }

  close(): void {
    for (const target of this.opened.values()) target.close();
  }

  /** One unreadable object must not fail the others, as the agent's backoff would. */
  isWorthTrying(target: PooledTarget): Promise<boolean> {
    if (target.problem('read') === null) return Promise.resolve(true);
    const { clock } = this.effects;
    const last = this.probes.get(target);
    if (last !== undefined && clock.monotonicMs() < last.untilMs) return last.result;
    const result = target.probe('read').then((isUp) => {
      this.probes.set(target, { result, untilMs: isUp ? 0 : clock.monotonicMs() + DEAD_MS });
      return isUp;
    });
    this.probes.set(target, { result, untilMs: Infinity });
    return result;
  }
}
