/**
 * The stored form of an agent's heartbeat (`store/heartbeat.ts`), and of the summary of a run.
 */
import type { Counters, Latency } from '../../observe/archive/counters.js';
import type { PassReport } from '../../observe/archive/passes.js';
import { fieldsOf } from '../../observe/archive/stored.js';
import type { TargetProblem } from '../targets/problem.js';
import { numberOf } from './decoders.js';

export interface TaskTimes {
  name: string;
  started: number;
  /** null until a step of this process has had work and succeeded */
  succeeded: number | null;
  overdue: boolean;
  /** Why its last attempt was no success. */
  error: string | null;
}

export interface Heartbeat {
  /** `RID.RANDOM` */
  id: string;
  host: string;
  pid: number;
  started: number;
  /** the time of this heartbeat, by the agent's clock */
  at: number;
  beat: number;
  /** false for `run --no-stage` */
  stages: boolean;
  keeper: boolean;
  shares: number;
  /** Absent in agents that leave the verification of copies to the keeper. */
  verifies?: true;
  /** Absent in agents that leave healing to the keeper. */
  heals?: true;
  /** The results of write probes (`agent/reach.ts`). Absent in agents that take no jobs. */
  reached?: string[];
  unreached?: string[];
  /** The targets whose program announces `drives 0`. Absent in agents that take no calls. */
  driveless?: string[];
  /** It leaves its shares and roles to agents that reach more targets. */
  standby?: boolean;
  /** See `agentVersionOf`. */
  version?: number;
  /** Blocks that processes on the agent's mount are waiting for, and the longest wait. */
  waiters: number;
  waitMs: number;
  /** It may have entries for `archive queue`. Absent in agents that do not take that call. */
  hasQueue?: boolean;
  /** Free space that staging is waiting for. */
  wantedBytes: number;
  /** Its users with pending stage requests (`agent/request_room.ts`). Absent in earlier agents. */
  backlogs?: { uid: number; sinceMs: number; wantedBytes: number }[];
  /** With a sequential target: its shares, and former ones whose copies are still in a run. */
  copying?: number[] | undefined;
  counters: Counters;
  stageLatency: Latency;
  /** failed operations by target */
  targetErrors: Record<string, number>;
  problems: TargetProblem[];
  /** the last error of each failing loop */
  errors: Record<string, string>;
  /** Absent in agents of earlier releases. */
  tasks?: TaskTimes[];
  passes?: PassReport[];
}

/** Checks only the time: the reports differ between releases, and `status` passes them on. */
export function decodeHeartbeat(value: unknown, what: string): Heartbeat {
  numberOf(fieldsOf(value, what)['at'], what);
  return value as Heartbeat;
}
