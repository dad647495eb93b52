/**
 * The heartbeat that each agent stores in the volume (`agent/roster.ts`), and how to read them.
 */
import type { Clock } from '../../env/clock.js';
import type { Counters, Latency } from '../../observe/archive/counters.js';
import { LeaseObserver } from '../../observe/archive/lease_observer.js';
import type { PassReport } from '../../observe/archive/passes.js';
import { ARC, nowMs } from '../../observe/archive/stored.js';
import type { TargetProblem } from '../pool/target_pool.js';
import type { State } from '../state/state.js';
import type { Tuning } from '../tuning.js';
import { getJson } from '../volume/volume.js';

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

export interface WatchedAgent {
  heartbeat: Heartbeat;
  /** For how long the heartbeat has been unchanged. */
  silentMs: number;
  isAlive: boolean;
}

/** Decides which agents are alive. An agent keeps one watch through all its contexts. */
export class AgentWatch {
  private readonly observer: LeaseObserver;
  private observedMs = -Infinity;

  constructor(private readonly clock: Clock) {
    this.observer = new LeaseObserver(clock);
  }

  /** @param heartbeats all that the volume has now */
  observe(heartbeats: readonly Heartbeat[], heartbeatMs: number): WatchedAgent[] {
    const { clock, observer } = this;
    const deadMs = MISSED_BEATS_MAX * heartbeatMs;
    const isContinuous = clock.monotonicMs() - this.observedMs < deadMs;
    this.observedMs = clock.monotonicMs();
    observer.keep(heartbeats.map(({ id }) => id));

    return heartbeats.map((heartbeat) => {
      const { id, at, beat } = heartbeat;
      // Without a recent observation, only the wall clock can tell the age of a new value.
      const estimateMs = Math.min(Math.max(0, nowMs(clock) - at), deadMs);
      const initialAgeMs = isContinuous && observer.hasSeen(id) ? 0 : estimateMs;
      const silentMs = observer.unchangedMs(id, beat, initialAgeMs);
      return { heartbeat, silentMs, isAlive: silentMs < deadMs };
    });
  }
}

export interface Watcher {
  readonly state: State;
  readonly tuning: Tuning;
  readonly agentWatch: AgentWatch;
}

export async function watchedAgents({ agentWatch, state, tuning }: Watcher):
Promise<WatchedAgent[]> {
  return agentWatch.observe(await readHeartbeats(state), tuning.heartbeatMs);
}

export async function liveAgents(ctx: Watcher): Promise<Heartbeat[]> {
  const agents = await watchedAgents(ctx);
  return agents.filter(({ isAlive }) => isAlive).map(({ heartbeat }) => heartbeat);
}
