/**
 * A quorum member: the election agent and the server it starts and stops.
 *
 *   agent: elected --> start(term) --> starting --up--> up
 *                                         |              | deposed, leaving, or it failed
 *                                         v              v
 *                                       down <------- stopping
 *
 * One incarnation of the server is one `ServerRun`; a new election makes a new one. The agent only
 * ever sees the status, so a start that takes long, fails, or is cancelled halfway never delays a
 * heartbeat. After a failure of its own server the member pauses before it stands again
 * (backoff.ts).
 *
 * An agent whose device or socket fails stops at once, as upstream's does. Once its server is down,
 * a new agent is started, with retries until that succeeds: a brief device outage must not leave a
 * volume without a server. Only losing the slot to another mount, or a quorum block that stays
 * corrupt after it was rewritten, is permanent.
 *
 * Runs in a thread of its own beside a mount (worker.ts), or anywhere in a simulation.
 * Source: server.md 1, 9; quorum.md 5.
 */
import type { Clock } from '../../env/clock.js';
import type { Device } from '../../env/device.js';
import type { Endpoint, Net } from '../../env/net.js';
import type { Random } from '../../env/random.js';
import { TURN_STEPS, firstOf } from '../../env/turns.js';
import type { Counters } from '../../observe/counters.js';
import { C } from '../../observe/counters.js';
import type { Log } from '../../observe/log.js';
import type { Pending } from '../../observe/pending.js';
import type { ScoutfsError } from '../../observe/errors.js';
import { asScoutfsError } from '../../observe/errors.js';
import { StandBackoff } from './backoff.js';
import type { SlotClaim } from './own_block.js';
import { OwnQuorumBlock, isSlotLost } from './own_block.js';
import type { FenceView } from '../fence.js';
import type { ServerView } from './member_protocol.js';
import type { ServerControl } from '../quorum.js';
import { Quorum } from '../quorum.js';
import type { ServerStatus } from './quorum_agent.js';
import type { Slot } from './quorum_block.js';
import type { ServerEvents, ServerRun } from '../server_run.js';

export interface MemberDeps {
  clock: Clock;
  random: Random;
  net: Net;
  metaDevice: Device;
  log: Log;
  counters?: Counters;
  fsid: bigint;
  rid: bigint;
  slotNr: number;
  slots: readonly Slot[];
  claim?: SlotClaim | undefined;
  heartbeatTimeoutMs(): number;
  makeServer(term: number, events: ServerEvents): ServerRun;
  /** called before our server starts */
  roleChanged(isLeader: boolean): void;
  serverChanged(status: ServerStatus): void;
  /** A server of ours could not start or stops because of an error, or the agent failed. */
  serverFailed(error: ScoutfsError): void;
  fencesChanged(requests: FenceView[]): void;
  /** The member permanently stops taking part in elections. */
  failed(error: ScoutfsError): void;
}

/**
 * A starting server finds that another member leads, or is stopped for that reason. This is not an
 * error: slow hosts occasionally elect a second leader.
 */
const SUPERSEDED: readonly string[] = ['EAGAIN', 'ESHUTDOWN'];

/** Runs incarnations of the server for the agent. */
class ServerRunner implements ServerControl {
  private now: ServerStatus = 'down';
  private run: ServerRun | null = null;
  private changed: () => void = () => undefined;
  private readonly backoff = new StandBackoff();
  private readonly fencedLeaders = new Set<bigint>();
  private failure = '';
  private failedMs = 0;

  constructor(private readonly d: MemberDeps) {}

  status(): ServerStatus {
    return this.now;
  }

  hasFenced(rid: bigint): boolean {
    return this.fencedLeaders.has(rid);
  }

  standAtMs(): number {
    return this.backoff.standAtMs;
  }

  onChange(fn: () => void): void {
    this.changed = fn;
  }

  /** Since when, and why, the member does not stand; an empty text when it may. */
  pause(nowMs: number): { sinceMs: number; text: string } {
    const leftMs = this.backoff.standAtMs - nowMs;
    return { sinceMs: this.failedMs, text: leftMs <= 0 || this.now !== 'down' ? ''
      : `our server failed: ${this.failure}; standing again in ${Math.ceil(leftMs / 1000)} s` };
  }

  get current(): ServerRun | null {
    return this.run;
  }

  start(term: number, liveLeader: bigint | null): void {
    if (this.now !== 'down') return;
    this.become('starting');
    const run = this.d.makeServer(term, {
      failed: (error) => {
        if (this.run !== run) return;
        this.d.log.error(`server: ${error.message}; stopping it`);
        this.failed(error);
        this.stop();
      },
      fences: (requests) => {
        for (const { rid, reason, fenced } of requests) {
          if (fenced && reason === 'quorum_block_leader') this.fencedLeaders.add(rid);
        }
        if (this.run === run) this.d.fencesChanged(requests);
      },
    });
    this.run = run;
    run.start(liveLeader).then(
      () => { if (this.run === run && this.now === 'starting') this.become('up'); },
      (e: unknown) => {
        const error = asScoutfsError(e);
        const what = `server: could not start: ${error.message}`;
        if (SUPERSEDED.includes(error.errno)) this.d.log.warn(what);
        else this.d.log.error(what);
        if (this.run !== run || this.now !== 'starting') return;
        this.failed(error);
        this.down();
      });
  }

  stop(): void {
    const { run } = this;
    if (run === null || this.now === 'stopping') return;
    this.become('stopping');
    run.stop().then(() => { this.down(); }, (e: unknown) => {
      this.d.log.error(`server: while stopping: ${asScoutfsError(e).message}`);
      this.down();
    });
  }

  private failed(error: ScoutfsError): void {
    if (this.now === 'stopping') return;
    this.failure = error.message;
    this.failedMs = this.d.clock.monotonicMs();
    const pauseMs = this.backoff.failed(this.failedMs);
    this.d.log.warn(`quorum: our server failed: not standing for election for ${
      pauseMs / 1000} s`);
    this.d.serverFailed(error);
  }

  private down(): void {
    this.run = null;
    this.backoff.stopped(this.d.clock.monotonicMs());
    this.d.fencesChanged([]);
    this.become('down');
  }

  private become(status: ServerStatus): void {
    if (this.now === status) return;
    this.now = status;
    if (status === 'up') this.backoff.up(this.d.clock.monotonicMs());
    this.d.log.info(`server: ${status}`);
    this.d.serverChanged(status);
    this.changed();
  }
}

/** Delay before a new agent starts. */
const RESTART_MS = 1000;

export class Member {
  private quorum!: Quorum;
  private readonly runner: ServerRunner;
  private readonly block: OwnQuorumBlock;
  private stopping = false;
  private restarting: Promise<void> | null = null;
  /** The failure that keeps the member from taking part. */
  private away: Pending | null = null;

  private constructor(private readonly d: MemberDeps) {
    this.runner = new ServerRunner(d);
    this.block = new OwnQuorumBlock(d.metaDevice, d.fsid, d.rid, d.slotNr, {
      clock: d.clock, claim: d.claim,
      rewritten: (cause) => {
        d.counters?.inc(C.quorum_read_invalid_block);
        d.log.error(`quorum: rewrote our corrupt quorum block: ${cause.message}`);
      },
    });
  }

  /** Binds the slot and takes part in elections. @throws EADDRINUSE, EIO, EINVAL */
  static async start(d: MemberDeps): Promise<Member> {
    const member = new Member(d);
    await member.begin();
    return member;
  }

  get isLeader(): boolean {
    return this.quorum.isLeader;
  }

  get serverStatus(): ServerStatus {
    return this.runner.status();
  }

  /** The status file (quorum.md 8). */
  status(): string {
    return this.quorum.status();
  }

  /** By slot: how long our pre-votes have had no reply. */
  unansweredMs(): Map<number, number> {
    return this.quorum.traffic.unansweredMs();
  }

  /** Mounts that our server is connected to; 0 without a server. */
  get clientCount(): number {
    return this.runner.current?.clientCount ?? 0;
  }

  /** The lines of a debug view of our server. */
  view(name: ServerView): Iterable<string> {
    return this.runner.current?.view(name) ?? [];
  }

  /** Our server's pending waits, and why the member is not taking part or not standing. */
  *allPending(): Generator<Pending, void> {
    if (this.away !== null) {
      yield this.away;
      return;
    }
    const { sinceMs, text } = this.runner.pause(this.d.clock.monotonicMs());
    if (text !== '') yield { kind: 'member', sinceMs, text };
    yield* this.quorum.pending();
    yield* this.runner.current?.pending() ?? [];
  }

  /** As many of those as one turn may handle. Lock requests come last, the oldest locks first. */
  pending(): Pending[] {
    return firstOf(this.allPending(), TURN_STEPS);
  }

  /** Brings the counters up to date. */
  takeCounts(): void {
    this.runner.current?.takeCounts();
  }

  setFenced(rid: bigint): void {
    this.runner.current?.setFenced(rid);
  }

  setFenceError(rid: bigint): void {
    this.runner.current?.setFenceError(rid);
  }

  noteFenceProgress(rid: bigint): void {
    this.runner.current?.noteFenceProgress(rid);
  }

  /** A datagram from `from` was refused for its key before it reached the agent. */
  noteKeyMismatch(from: Endpoint, why: string): void {
    this.quorum.noteKeyMismatch(from, why);
  }

  /** Our mount cannot connect to the leader at `at`. */
  leaderUnreachable(at: Endpoint): void {
    void this.quorum.leaderUnreachable(at);
  }

  /** Stops a server of ours, resigns, and leaves. @throws EIO when that cannot be recorded */
  async stop(): Promise<void> {
    this.stopping = true;
    await this.restarting;
    await this.quorum.stop();
  }

  /** Leaves without a trace, as if killed. */
  async force(): Promise<void> {
    this.stopping = true;
    await this.restarting;
    await this.quorum.force();
  }

  private async begin(): Promise<void> {
    const { d } = this;
    this.quorum = await Quorum.start({
      clock: d.clock, random: d.random, net: d.net, device: d.metaDevice, log: d.log,
      ...(d.counters === undefined ? {} : { counters: d.counters }),
      fsid: d.fsid, rid: d.rid, slotNr: d.slotNr, slots: d.slots, block: this.block,
      heartbeatTimeoutMs: () => d.heartbeatTimeoutMs(),
      server: this.runner,
      roleChanged: (isLeader) => { d.roleChanged(isLeader); },
      failed: (error) => { this.agentFailed(error); },
    });
  }

  private agentFailed(error: ScoutfsError): void {
    if (isSlotLost(error)) {
      this.d.failed(error);
      return;
    }
    this.d.serverFailed(error);
    this.noteAway(error);
    this.restarting ??= this.restart().finally(() => { this.restarting = null; });
  }

  /** Starts a new agent once the server is down; retries until it succeeds. */
  private async restart(): Promise<void> {
    const { clock, log } = this.d;
    for (;;) {
      await clock.sleep(RESTART_MS);
      if (this.isStopping()) return;
      if (this.runner.status() !== 'down') continue;
      try {
        await this.begin();
        log.info('quorum: taking part in elections again');
        this.away = null;
        return;
      } catch (e) {
        const error = asScoutfsError(e);
        if (isSlotLost(error)) {
          this.d.failed(error);
          return;
        }
        log.debug(`quorum: cannot take part yet: ${error.message}`);
        this.noteAway(error);
        this.d.serverFailed(error);
      }
    }
  }

  private noteAway(error: ScoutfsError): void {
    this.away = {
      kind: 'member', sinceMs: this.away?.sinceMs ?? this.d.clock.monotonicMs(),
      text: `not taking part in elections until this is fixed: ${error.message}`,
    };
  }

  private isStopping(): boolean {
    return this.stopping;
  }
}
