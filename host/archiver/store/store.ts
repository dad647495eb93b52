/**
 * The effects, the volume's state, and one policy with its targets: the part of a `Context` that
 * its services in this folder work with.
 */
import type { Clock } from '../../env/clock.js';
import type { CodecIo } from '../../env/codec_io.js';
import { Pipeline } from '../../env/pipeline.js';
import type { Random } from '../../env/random.js';
import type { Scratch } from '../../env/scratch.js';
import { nowMs } from '../../observe/archive/stored.js';
import type { Log } from '../../observe/log.js';
import type { CatalogueDeps } from '../catalogue/catalogue.js';
import { Catalogue } from '../catalogue/catalogue.js';
import type { IndexLimits } from '../catalogue/index/indexer.js';
import type { Processes } from '../catalogue/owner_record.js';
import type { Spill } from '../spill/spill_table.js';
import { WriterQueue } from '../catalogue/writer_queue.js';
import { parsePolicy } from '../policy/parser.js';
import type { FileFacts, Placement, Policy, TargetSpec } from '../policy/policy.js';
import { compileRules } from '../policy/policy.js';
import { idOf } from '../policy/revision.js';
import type { PoolOptions } from '../pool/target_pool.js';
import { TargetPool } from '../pool/target_pool.js';
import type { Uptime } from '../state/elapsed.js';
import type { ArchiveId, KeepHold, State, StoredPolicy } from '../state/state.js';
import type { Stats } from '../stats.js';
import { Stop } from '../stop.js';
import type { MarkerCache } from '../targets/marker_cache.js';
import type { Target } from '../targets/target.js';
import type { Tuning } from '../tuning.js';
import { DEFAULT_TUNING } from '../tuning.js';
import type { Volume } from '../volume/volume.js';
import type { AgentWatch } from './heartbeat.js';

export interface TargetFile {
  ino: bigint;
  /** Names target, file and remedy. */
  problem: string;
}

export interface Effects {
  volume: Volume;
  clock: Clock;
  random: Random;
  log: Log;
  /** Gets a line for each deleted container and catalogue part. By default `log.info` does. */
  logDeletion?: (line: string) => void;
  openTarget(spec: TargetSpec): Target;
  /** By default, one without threads. */
  pipeline?: Pipeline;
  /** Required for compressed and encrypted targets. */
  codec?: CodecIo;
  /** The files on the volume that the targets need on this host. */
  targetFiles?: (policy: Policy) => Promise<TargetFile[]>;
  /** Identifies this process in `status`. */
  process: { host: string; pid: number };
  processes?: Processes;
  /** Counts towards `keep`. By default only the time within this process does. */
  uptime?: () => Uptime;
  /** For the large tables of a pass. Without it, they stay in memory. */
  scratch?: Scratch;
  tuning?: Partial<Tuning>;
  catalogue?: Pick<CatalogueDeps, 'limits' | 'baseIntervalMs' | 'uploadMs'>;
  /** Without it, the keeper writes no index of the catalogue. */
  index?: { scratch: Scratch; freeBytes?: () => Promise<number>; limits?: Partial<IndexLimits> };
}

/**
 * How a process treats a target that stalls. A `probe` skips silent targets, and an `agent` also
 * leaves stalled transfers running (`Skips`).
 */
export type Mode = 'command' | 'probe' | 'agent';

export interface OpenOptions {
  stats?: Stats;
  mode?: Mode;
  agentWatch?: AgentWatch;
  markers?: MarkerCache | undefined;
}

function keysIdOf({ targets }: Policy): string {
  return idOf(targets.flatMap(({ name, encrypt }) => (encrypt ? [name, encrypt] : [])));
}

export class Store {
  readonly volume: Volume;
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Log;
  readonly logDeletion: (line: string) => void;
  readonly tuning: Tuning;
  readonly spill: Spill;
  readonly pipeline: Pipeline;
  readonly policy: Policy;
  readonly policyText: string;
  /** As last seen, for restoring a lost state. Deletions ask `keepInForce`. */
  keepHold: KeepHold | null;
  /** As last seen: the same text can get a new revision. */
  policyRevision: number;
  /** Changes with the policy's meaning, not with its comments. */
  readonly policyId: string;
  readonly place: (file: FileFacts) => Placement;
  readonly targets: TargetPool;
  readonly catalogue: Catalogue;
  readonly uptime: () => Uptime;
  readonly stop: Stop;
  /** The ranges that this process is reading, by inode; see `readRange`. */
  readonly reading = new Map<bigint, { offset: number; length: number }[]>();

  protected constructor(readonly effects: Effects, readonly state: State,
    readonly archive: ArchiveId, stored: StoredPolicy, readonly stats: Stats,
    readonly mode: Mode, readonly agentWatch: AgentWatch, markers?: MarkerCache) {
    const { volume, clock, random, log } = effects;
    this.volume = volume;
    this.clock = clock;
    this.random = random;
    this.log = log;
    this.logDeletion = effects.logDeletion ?? ((line) => { log.info(line); });
    this.tuning = { ...DEFAULT_TUNING, ...effects.tuning };
    this.pipeline = effects.pipeline ?? new Pipeline();
    this.spill = { scratch: effects.scratch, chars: this.tuning.spillChars };
    this.policyText = stored.text;
    this.keepHold = stored.hold;
    this.policyRevision = stored.revision;
    this.policy = parsePolicy(Buffer.from(stored.text), 'the stored policy');
    this.policyId = idOf(this.policy);
    this.place = compileRules(this.policy);
    // With a single target, a command has nothing else to do than to wait for it.
    const silent = mode !== 'command' || this.policy.targets.length > 1;
    const skips = { silent, transfers: mode === 'agent' };
    this.targets = this.openTargets(this.policy.targets, { markers, skips });
    const { host, pid } = effects.process;
    const uptime = effects.uptime ?? (() => ({ boot: `${host}:${pid}`, ms: clock.monotonicMs() }));
    this.uptime = uptime;
    this.stop = new Stop(clock);
    const queue = new WriterQueue({ ...effects, stop: this.stop,
      heartbeatMs: this.tuning.heartbeatMs, turnLimitMs: () => this.targets.stepLimitMs });
    this.catalogue = new Catalogue({ volume, clock, random, log, uptime, archiveId: archive.id,
      queue, targets: this.targets.all.map((target) => target.io), logDeletion: this.logDeletion,
      keepMs: this.policy.keepMs, keysId: keysIdOf(this.policy),
      processes: effects.processes, policyRevision: () => this.policyRevision,
      ...effects.catalogue });
    this.stop.onStop(() => { this.targets.close(); });
  }

  /** Also for targets as another policy has them. The caller closes them. */
  openTargets(specs: readonly TargetSpec[], options?: PoolOptions): TargetPool {
    const { effects, pipeline, random } = this;
    const codec = effects.codec && { io: effects.codec, random };
    return new TargetPool(specs, (spec) => effects.openTarget(spec), this.archive.id, this.clock,
      this.log, { ...options, pipeline, codec });
  }

  /** In milliseconds since 1970. */
  now(): number {
    return nowMs(this.clock);
  }
}
