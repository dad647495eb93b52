/**
 * A mount's handle on its quorum member, which runs in a thread of its own so that a
 * long commit of the server never delays a file operation, nor the reverse a heartbeat.
 *
 * `stop` leaves cleanly. `force` terminates the thread immediately: nothing more is sent or
 * written, as after a crash, so the next leader fences this mount. A thread that exits by itself
 * has failed, which is reported once.
 */
import type { Env } from '../../env/env.js';
import type { Endpoint } from '../../env/net.js';
import type { Thread } from '../../env/thread.js';
import { prepareThread } from '../../env/thread.js';
import { programUrl } from '../../env/paths.js';
import type { KeyRing } from '../../net/key/key_ring.js';
import type { Corruption } from '../../observe/corruption_log.js';
import type { Log, LogLevel } from '../../observe/log.js';
import { ScoutfsError } from '../../observe/errors.js';
import type { TriggerName } from '../../observe/triggers.js';
import type { FenceView } from '../fence.js';
import type {
  FromMember, MemberConfig, MemberOptions, MemberView, PlainError, ToMember,
} from './member_protocol.js';
import type { ServerStatus } from './quorum_agent.js';

/** Callbacks for the member's events. */
export interface MemberEvents {
  role?(isLeader: boolean): void;
  server?(status: ServerStatus): void;
  /** A server of ours could not start or stops because of an error, or the agent failed. */
  serverFailed?(error: ScoutfsError): void;
  /** Our server has met a corrupt block. */
  corrupt?(corruption: Corruption): void;
  /** The fence requests of our server have changed; empty without one. */
  fences?(requests: FenceView[]): void;
  /** The member has stopped permanently; the mount continues as a plain client. */
  failed?(error: ScoutfsError): void;
}

/** The thread's reply to a status request. */
export interface MemberState {
  /** the status file (quorum.md 8) */
  text: string;
  counters: Float64Array;
  /** mounts that our server is connected to */
  clients: number;
  armed: readonly TriggerName[];
  /** by slot: how long our pre-votes have had no reply */
  unansweredMs: ReadonlyMap<number, number>;
}

/** The state of a stopped member. */
const GONE: MemberState = {
  text: 'role 0 (follower)\n', counters: new Float64Array(0), clients: 0, armed: [],
  unansweredMs: new Map(),
};

const WORKER = programUrl('server/quorum/worker.js');

function revived(e: PlainError): ScoutfsError {
  return new ScoutfsError(e.code, e.errno, { message: e.message });
}

export class MemberHandle {
  isLeader = false;
  serverStatus: ServerStatus = 'down';
  fences: FenceView[] = [];
  /** The mounts that our server has asked to fence since this member was last elected. */
  readonly fenceVictims = new Set<bigint>();
  private nextId = 1;
  private readonly statusWaits = new Map<number, (s: MemberState) => void>();
  private readonly views = new Map<number, (text: string) => void>();
  private started: { resolve: () => void; reject: (e: ScoutfsError) => void } | null = null;
  private last: MemberState = GONE;
  private ended = false;
  private stopError: ScoutfsError | null = null;
  private readonly gone: Promise<void>;

  private constructor(private readonly thread: Thread<ToMember, FromMember>,
    private readonly log: Log, private readonly events: MemberEvents) {
    thread.onMessage((m) => { this.received(m); });
    this.gone = new Promise((resolve) => {
      thread.onEnd((error) => {
        this.threadEnded(error);
        resolve();
      });
    });
  }

  /** Preloads the thread, for a process that will start a member. */
  static prepare(): void {
    prepareThread(WORKER);
  }

  /** Starts a member. @throws (rejects) the one-line reason, e.g. EADDRINUSE */
  static async start(env: Env, config: MemberConfig, log: Log, events: MemberEvents = {}):
  Promise<MemberHandle> {
    const thread = env.startThread<ToMember, FromMember>(WORKER, config);
    const handle = new MemberHandle(thread, log, events);
    await new Promise<void>((resolve, reject) => { handle.started = { resolve, reject }; });
    return handle;
  }

  /** The status file (quorum.md 8). */
  async status(): Promise<string> {
    return (await this.state()).text;
  }

  /** What the thread has counted, for `Counters.addSnapshot`. */
  async counters(): Promise<Float64Array> {
    return (await this.state()).counters;
  }

  /** Everything at once. */
  state(): Promise<MemberState> {
    if (this.ended) return Promise.resolve(this.last);
    const id = this.nextId++;
    return new Promise((resolve) => {
      this.statusWaits.set(id, resolve);
      this.thread.post({ type: 'status', id });
    });
  }

  /** The text of a debug view of our server. */
  view(name: MemberView): Promise<string> {
    if (this.ended) return Promise.resolve('');
    const id = this.nextId++;
    return new Promise((resolve) => {
      this.views.set(id, resolve);
      this.thread.post({ type: 'view', id, name });
    });
  }

  armTrigger(name: TriggerName, on: boolean): void {
    this.post({ type: 'trigger', name, on });
  }

  setOption(name: keyof MemberOptions, value: number): void {
    this.post({ type: 'option', name, value });
  }

  /** Sends the ring's keys to the thread, now and after each change. */
  followKeys(ring: KeyRing): void {
    const send = (): void => { this.post({ type: 'keys', keys: ring.keys }); };
    ring.onChange(send);
    send();
  }

  setLogLevel(level: LogLevel): void {
    this.post({ type: 'log-level', level });
  }

  /** The administrator's agent has fenced this mount, or failed to. */
  setFenced(rid: bigint): void {
    this.post({ type: 'fenced', rid });
  }

  setFenceError(rid: bigint): void {
    this.post({ type: 'fence-error', rid });
  }

  noteFenceProgress(rid: bigint): void {
    this.post({ type: 'fence-progress', rid });
  }

  /** The leader at `at` is unreachable. */
  leaderUnreachable(at: Endpoint): void {
    this.post({ type: 'unreachable', at });
  }

  /** Stops our server, resigns, leaves. @throws EIO if the stop could not be recorded */
  async stop(): Promise<void> {
    this.post({ type: 'stop' });
    await this.gone;
    if (this.stopError !== null) throw this.stopError;
  }

  /** Terminates the thread immediately. */
  async force(): Promise<void> {
    this.ended = true;
    await this.thread.terminate();
  }

  private post(message: ToMember): void {
    if (!this.ended) this.thread.post(message);
  }

  private received(m: FromMember): void {
    switch (m.type) {
      case 'started':
        this.started?.resolve();
        this.started = null;
        break;
      case 'start-failed':
        this.ended = true;
        this.started?.reject(revived(m.error));
        this.started = null;
        break;
      case 'log':
        this.log[m.level](m.text);
        break;
      case 'role':
        this.isLeader = m.isLeader;
        if (!m.isLeader) this.fenceVictims.clear();
        this.events.role?.(m.isLeader);
        break;
      case 'server':
        this.serverStatus = m.status;
        this.events.server?.(m.status);
        break;
      case 'server-failed':
        this.events.serverFailed?.(revived(m.error));
        break;
      case 'corrupt':
        this.events.corrupt?.(m.corruption);
        break;
      case 'fences':
        this.fences = m.requests;
        for (const { rid } of m.requests) this.fenceVictims.add(rid);
        this.events.fences?.(m.requests);
        break;
      case 'failed':
        this.events.failed?.(revived(m.error));
        break;
      case 'status':
        this.last = m;
        this.statusWaits.get(m.id)?.(this.last);
        this.statusWaits.delete(m.id);
        break;
      case 'view':
        this.views.get(m.id)?.(m.text);
        this.views.delete(m.id);
        break;
      case 'stopped':
        this.ended = true;
        this.stopError = m.error === null ? null : revived(m.error);
        break;
    }
  }

  private threadEnded(error: Error | null): void {
    const unexpected = !this.ended;
    this.ended = true;
    this.last = { ...GONE, counters: this.last.counters };
    this.isLeader = false;
    this.serverStatus = 'down';
    for (const resolve of this.statusWaits.values()) resolve(this.last);
    this.statusWaits.clear();
    for (const resolve of this.views.values()) resolve('');
    this.views.clear();
    if (!unexpected) return;
    const failure = new ScoutfsError('MEMBER_THREAD', 'EIO', {
      message: `the quorum member's thread exited: ${error?.message ?? 'unknown reason'}`,
      cause: error,
    });
    this.log.error(failure.message);
    if (this.started !== null) this.started.reject(failure);
    else this.events.failed?.(failure);
    this.started = null;
  }
}
