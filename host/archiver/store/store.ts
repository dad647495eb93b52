/**
 * The part of a `Context` that the files below it in this folder work with.
 */
import type { Clock } from '../../env/clock.js';
import type { Pipeline } from '../../env/pipeline.js';
import type { Random } from '../../env/random.js';
import type { Log } from '../../observe/log.js';
import type { Catalogue } from '../catalogue/catalogue.js';
import type { Spill } from '../spill/spill_table.js';
import type { FileFacts, Placement, Policy } from '../policy/policy.js';
import type { TargetPool } from '../pool/target_pool.js';
import type { State } from '../state/state.js';
import type { Stats } from '../stats.js';
import type { Stop } from '../stop.js';
import type { Tuning } from '../tuning.js';
import type { Volume } from '../volume/volume.js';
import type { AgentWatch } from './heartbeat.js';

export interface Store {
  readonly effects: { process: { host: string; pid: number } };
  readonly volume: Volume;
  readonly state: State;
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Log;
  readonly tuning: Tuning;
  readonly spill: Spill;
  readonly pipeline: Pipeline;
  readonly policy: Policy;
  readonly place: (file: FileFacts) => Placement;
  readonly targets: TargetPool;
  readonly catalogue: Catalogue;
  readonly stop: Stop;
  readonly stats: Stats;
  readonly agentWatch: AgentWatch;
  /** The ranges that this process is reading, by inode; see `readRange`. */
  readonly reading: Map<bigint, { offset: number; length: number }[]>;
  /** In milliseconds since 1970. */
  now(): number;
}
