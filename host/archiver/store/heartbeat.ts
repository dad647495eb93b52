/**
 * The heartbeat that each agent stores in the volume (`agent/roster.ts`), and how to read them.
 */
import type { Counters, Latency } from '../../observe/archive/counters.js';
import type { LeaseObserver } from '../../observe/archive/lease_observer.js';
import type { PassReport } from '../../observe/archive/passes.js';
import { ARC } from '../../observe/archive/stored.js';
import type { TargetProblem } from '../pool/target_pool.js';
import type { State } from '../state/state.js';
import { getJson } from '../volume/volume.js';
import type { Store } from './store.js';

export const AGENT = `${ARC}agent.`;
export const MISSED_BEATS_MAX = 6;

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

/** See `policy/agent_version.ts`. The first two versions do not state theirs. */
export function agentVersionOf({ version, verifies }: Heartbeat): number {
  return version ?? (verifies === true ? 2 : 1);
}

/** Heartbeats are advisory, so malformed ones are skipped. */
export async function readHeartbeats(state: State): Promise<Heartbeat[]> {
  const beats: Heartbeat[] = [];
  for (const name of await state.agentsFile.hiddenXattrNames()) {
    if (!name.startsWith(AGENT)) continue;
    const f = await getJson(state.agentsFile, name).catch(() => null);
    if (f?.['id'] === name.slice(AGENT.length) && typeof f['at'] === 'number') {
      beats.push(f as unknown as Heartbeat);
    }
  }
  return beats.sort((a, b) => (a.id < b.id ? -1 : 1));
}

/** Whether a heartbeat is recent by this host's clock. */
export function isAlive({ at }: Heartbeat, nowMs: number, heartbeatMs: number): boolean {
  return nowMs - at < MISSED_BEATS_MAX * heartbeatMs;
}

export async function liveAgents(state: State, nowMs: number, heartbeatMs: number):
Promise<Heartbeat[]> {
  return (await readHeartbeats(state)).filter((beat) => isAlive(beat, nowMs, heartbeatMs));
}

/** For how long the heartbeat of another agent has been unchanged. */
export function silentMsOf(ctx: Pick<Store, 'now' | 'tuning'>, observer: LeaseObserver,
  { id, at, beat }: Pick<Heartbeat, 'id' | 'at' | 'beat'>): number {
  if (observer.hasSeen(id)) return observer.unchangedMs(id, beat);

  // The wall clock gives a first estimate, which the next beat of a live agent corrects.
  const deadMs = MISSED_BEATS_MAX * ctx.tuning.heartbeatMs;
  return observer.unchangedMs(id, beat, Math.min(Math.max(0, ctx.now() - at), deadMs));
}
