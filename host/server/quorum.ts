/**
 * Runs the election agent of a quorum member.
 *
 * The state machine in quorum_agent.ts makes the decisions. This module feeds it datagrams, time
 * and our server's status, and executes its actions strictly in order, so a term is durable before
 * a vote in it is sent. Only heartbeats bypass the order: the leader keeps sending them while it
 * writes a block or waits for the server.
 *
 * A datagram is accepted only from the address of the slot that it names. Upstream does not check
 * that, but also sends from that address. Other datagrams are counted and logged.
 *
 * The member stands for election only if enough others would vote for it (prevote.ts). It also
 * checks whether a leader whose heartbeats arrive is reachable (leader_reachability.ts).
 *
 * A failing block update or socket stops the agent at once, without writing anything: most likely
 * two mounts use one slot. Our server is stopped then. A server that cannot start is not such an
 * error; the member stays in elections. Source: quorum.md 5, 8.
 */
import type { Clock, TimerHandle } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { endpointString } from '../env/net.js';
import type { Endpoint, Net, UdpSocket } from '../env/net.js';
import type { Random } from '../env/random.js';
import {
  QUORUM_EVENT_BEGIN, QUORUM_EVENT_ELECT, QUORUM_EVENT_FENCE, QUORUM_EVENT_STOP,
  QUORUM_EVENT_TERM, QUORUM_HB_IVAL_MS, QUORUM_MSG_HEARTBEAT,
  QUORUM_MSG_REQUEST_VOTE, QUORUM_MSG_RESIGNATION, QUORUM_MSG_VOTE,
} from '../core/constants.js';
import { PEER_HAS_KEY, isKeyed } from '../net/key/cluster_key.js';
import { C, Counters } from '../observe/counters.js';
import type { Log } from '../observe/log.js';
import type { Pending } from '../observe/pending.js';
import { Refusals } from '../observe/refusals.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { ElectionPace } from './quorum/election_timeout.js';
import { KeyMismatches } from './quorum/key_mismatches.js';
import { LeaderProbe } from './quorum/leader_probe.js';
import { DEPOSE_PAUSE_MS, OBJECTION_MS, STEADY_MS, reach } from './quorum/leader_reachability.js';
import { OwnQuorumBlock, VERIFY_MS } from './quorum/own_block.js';
import { OtherMember } from './quorum/two_member.js';
import { PreVote } from './quorum/prevote.js';
import type { Action, QuorumMsg, ServerStatus } from './quorum/quorum_agent.js';
import { QuorumAgent, votesNeeded } from './quorum/quorum_agent.js';
import type { Slot } from './quorum/quorum_block.js';
import {
  UNFENCED_STOP_TERM, decodeQuorumMessage, encodeQuorumMessage, latestElection, leadersToFence,
  quorumEvent, readStartState,
} from './quorum/quorum_block.js';
import { QuorumTraffic, statusText } from './quorum/quorum_status.js';

/** Datagrams waiting for the agent; more are dropped like any lost datagram. */
const RECEIVED_MAX = 1024;
/** By message type. */
const RECV_COUNTERS = [
  C.quorum_recv_vote, C.quorum_recv_vote, C.quorum_recv_heartbeat, C.quorum_recv_resignation,
];
const SEND_COUNTERS = [
  C.quorum_send_request, C.quorum_send_vote, C.quorum_send_heartbeat, C.quorum_send_resignation,
];

/** The server that the agent starts and stops. Both return at once. */
export interface ServerControl {
  status(): ServerStatus;
  /** `liveLeader`: an earlier leader that has just shown life on the device. */
  start(term: number, liveLeader: bigint | null): void;
  stop(): void;
  /** Whether a server of this mount has had that earlier leader fenced. */
  hasFenced(rid: bigint): boolean;
  /** Monotonic time before which this member must not stand for election; 0 for none. */
  standAtMs(): number;
  /** Called with a function to call whenever the status changes. */
  onChange(fn: () => void): void;
}

export interface QuorumDeps {
  clock: Clock;
  random: Random;
  net: Net;
  device: Device;
  log: Log;
  counters?: Counters;
  fsid: bigint;
  rid: bigint;
  slotNr: number;
  slots: readonly Slot[];
  /** read whenever the timeout is set */
  heartbeatTimeoutMs(): number;
  server: ServerControl;
  /** the role changed; called before our server starts */
  roleChanged(isLeader: boolean): void;
  /** kept by a mount that starts one agent after another: its slot must still be its own */
  block?: OwnQuorumBlock;
  /** the agent failed: the mount no longer takes part */
  failed(error: ScoutfsError): void;
}

export class Quorum {
  readonly agent: QuorumAgent;
  private socket: UdpSocket | null = null;
  private readonly received: QuorumMsg[] = [];
  readonly traffic: QuorumTraffic;
  private verifyTimer: TimerHandle | null = null;
  private readonly counters: Counters;
  private readonly refusals: Refusals;
  private readonly prevote: PreVote;
  private readonly mismatches: KeyMismatches;
  private readonly pace: ElectionPace;
  private readonly leaderProbe: LeaderProbe;
  /** The last term for which the other member's block was read after we wrote ours. */
  private otherReadTerm = -1;
  /** The last logged reason for not standing for election. */
  private notedPause = '';
  /** Slot of the last heartbeat of our term or a later one. */
  private heartbeatSlot: number | null = null;
  private checkingLeader = false;
  private deposing = false;
  private deposedMs = -Infinity;
  private wake: (() => void) | null = null;
  private stopping = false;
  private isForced = false;
  private wasLeader = false;
  private hasEvent = false;
  private lastServerEvent = QUORUM_EVENT_BEGIN;
  private done: Promise<void> = Promise.resolve();

  /** `other`: with two slots, the other member. */
  private constructor(private readonly d: QuorumDeps, private readonly other: OtherMember | null,
    private readonly block: OwnQuorumBlock, term: number, liveServer: boolean) {
    this.pace = new ElectionPace(d.random);
    this.agent = new QuorumAgent({
      slot: d.slotNr,
      present: d.slots.map((s) => s.nr),
      heartbeatTimeoutMs: () => d.heartbeatTimeoutMs(),
      electionTimeoutMs: () => this.pace.timeoutMs(),
      standAtMs: () => this.standAtMs(),
      votesNeeded: () => this.votesNeeded(),
    }, term, liveServer, d.clock.monotonicMs());
    // Upstream waits for an election timeout, but a sole member has no other to wait for.
    if (d.slots.length === 1 && !liveServer) this.agent.deadlineMs = d.clock.monotonicMs();
    this.prevote = new PreVote(votesNeeded(d.slots.length) - 1, d.slots.length === 1, term,
      liveServer, d.clock.monotonicMs());
    this.mismatches = new KeyMismatches(d.slots);
    this.leaderProbe = new LeaderProbe(d, () => this.stopping);
    this.traffic = new QuorumTraffic(d.clock);
    this.counters = d.counters ?? new Counters();
    this.refusals = new Refusals(d.log, 'quorum', () => d.clock.monotonicMs());
    d.server.onChange(() => {
      this.hasEvent = true;
      this.wake?.();
    });
  }

  /** Binds the slot's address and starts taking part. @throws EADDRINUSE, EIO */
  static async start(d: QuorumDeps): Promise<Quorum> {
    const own = d.slots.find((s) => s.nr === d.slotNr);
    if (own === undefined) {
      throw new ScoutfsError('QUORUM_CONFIG', 'EINVAL', {
        message: `quorum slot ${d.slotNr} is not configured`,
      });
    }
    const others = d.slots.filter((s) => s !== own);
    const [twin, ...more] = others;
    const other = twin === undefined || more.length > 0 ? null
      : new OtherMember({ ...d, slotNr: twin.nr });
    await other?.readBlock();
    const block = d.block ?? new OwnQuorumBlock(d.device, d.fsid, d.rid, d.slotNr);
    const { term, liveServer } =
      await readStartState(d.device, others, d.fsid, await block.read(), d.clock.now());
    const q = new Quorum(d, other, block, term, liveServer);
    q.socket = await d.net.bindUdp(own.at, (bytes, from) => { q.datagram(bytes, from); },
      (error) => {
        q.counters.inc(C.quorum_recv_error);
        q.fail(error);
      });
    try {
      await q.perform(q.agent.begin());
    } catch (e) {
      await q.socket.close();
      throw e;
    }
    q.done = q.loop();
    q.verifyLater();
    return q;
  }

  get isLeader(): boolean {
    return this.agent.role === 'leader';
  }

  /** Leaves cleanly: stops our server, resigns, records the end. @throws EIO if that fails */
  async stop(): Promise<void> {
    this.stopping = true;
    this.wake?.();
    await this.done;
  }

  /** Leaves as if killed: nothing is sent or written any more. */
  async force(): Promise<void> {
    this.isForced = true;
    await this.stop().catch(() => undefined);
  }

  /** The status file (quorum.md 8). */
  status(): string {
    return statusText(this.agent, this.d.slotNr, this.lastServerEvent, this.traffic,
      this.d.clock.monotonicMs());
  }

  /** What prevents the member from standing for election, or from leading. */
  pending(): Pending[] {
    const nowMs = this.d.clock.monotonicMs();
    // Beside a leader, a mismatch is the other member's problem.
    const keys = this.isLeader || this.prevote.hasLeader(nowMs) ? []
      : this.mismatches.pending(nowMs);
    return [...keys, ...this.electionWaits()];
  }

  private electionWaits(): Pending[] {
    const other = this.agent.role === 'candidate' ? this.other?.pending() ?? [] : [];
    return [...this.prevote.pending(this.isOnline()), ...other];
  }

  /** A datagram from `from` was refused for its key, here or by the cluster key's socket. */
  noteKeyMismatch(from: Endpoint, why: string): void {
    this.mismatches.refused(from, why, this.d.clock.monotonicMs());
  }

  /**
   * Our mount cannot connect to the leader at `at`. If that leader's heartbeats arrive, and the
   * other members are reachable and cannot use it either, then it can send but not receive. In that
   * case we stand for election.
   */
  async leaderUnreachable(at: Endpoint): Promise<void> {
    const { d } = this;
    const leader = d.slots.find((s) => s.at.addr === at.addr && s.at.port === at.port);
    if (leader === undefined || this.checkingLeader || !this.isSendOnly(leader)) return;
    this.checkingLeader = true;
    this.prevote.leaderLost(d.clock.monotonicMs());
    const isLost = await this.othersLost(leader);
    this.checkingLeader = false;
    if (!isLost || !this.isSendOnly(leader)) return;
    d.log.warn(`quorum: the leader in slot ${leader.nr} is unreachable but other members ` +
      'are reachable: standing for election');
    this.deposedMs = d.clock.monotonicMs();
    this.deposing = true;
    this.wake?.();
  }

  /**
   * Whether the leader's heartbeats kept arriving for the whole time that it was unreachable. A
   * member that lost the election to it is still a candidate (quorum.md 5.2).
   */
  private isSendOnly(leader: Slot): boolean {
    const nowMs = this.d.clock.monotonicMs();
    return !this.isLeader && this.heartbeatSlot === leader.nr && !this.stopping
      && nowMs - this.deposedMs >= DEPOSE_PAUSE_MS && this.prevote.steadyForMs(nowMs) >= STEADY_MS;
  }

  private async othersLost(leader: Slot): Promise<boolean> {
    const { d, prevote } = this;
    const others = d.slots.filter((s) => s !== leader && s.nr !== d.slotNr);
    const needed = Math.max(1, votesNeeded(d.slots.length) - 1);
    if (await reach(d.net, others.map((s) => s.at)) < needed) return false;
    const polledMs = d.clock.monotonicMs();
    this.poll(others.map((s) => s.nr));
    await d.clock.sleep(OBJECTION_MS);
    return !prevote.hasObjection(polledMs);
  }

  private datagram(bytes: Uint8Array, from: Endpoint): void {
    const msg = decodeQuorumMessage(bytes, this.d.fsid, this.d.slots);
    const fault = msg === null ? `an invalid datagram of ${bytes.length} bytes`
      : this.faultOf(msg, from);
    if (msg === null || fault !== null) {
      this.counters.inc(C.quorum_recv_invalid);
      const why = isKeyed(bytes) ? PEER_HAS_KEY : fault ?? '';
      this.refusals.note(endpointString(from), why);
      if (isKeyed(bytes)) this.noteKeyMismatch(from, why);
      return;
    }
    if (this.received.length >= RECEIVED_MAX) return;
    this.counters.inc(RECV_COUNTERS[msg.type] ?? C.quorum_recv_invalid);
    this.traffic.received(msg);
    this.mismatches.accepted(msg.from);
    this.other?.noteMessage();
    if (msg.term === 0) {
      this.preVoted(msg);
      return;
    }
    if (msg.type === QUORUM_MSG_VOTE || msg.type === QUORUM_MSG_REQUEST_VOTE) {
      this.pace.contested(this.agent.term);
    }
    this.noteLeader(msg);
    this.received.push(msg);
    this.wake?.();
  }

  private noteLeader(msg: QuorumMsg): void {
    if (msg.term < this.agent.term) return;
    const nowMs = this.d.clock.monotonicMs();
    if (msg.type === QUORUM_MSG_RESIGNATION) this.prevote.leaderResigned(nowMs);
    if (msg.type !== QUORUM_MSG_HEARTBEAT) return;
    this.heartbeatSlot = msg.from;
    this.leaderProbe.heartbeatReceived(msg.from);
    this.pace.decided();
    this.prevote.heartbeatReceived(msg.term, nowMs);
  }

  /** Handles a pre-vote request or response. */
  private preVoted(msg: QuorumMsg): void {
    const nowMs = this.d.clock.monotonicMs();
    if (msg.type === QUORUM_MSG_VOTE) this.prevote.replied(msg.from, nowMs);
    if (msg.type === QUORUM_MSG_HEARTBEAT) this.prevote.objected(nowMs);
    if (msg.type !== QUORUM_MSG_REQUEST_VOTE) return;
    const type = this.isLeader || this.prevote.hasLeader(nowMs)
      ? QUORUM_MSG_HEARTBEAT : QUORUM_MSG_VOTE;
    this.send({ do: 'send', type, term: 0, to: [msg.from] });
  }

  /** Sends pre-vote requests if they are due. @returns whether it did */
  private preVote(): boolean {
    const { agent, d } = this;
    const nowMs = d.clock.monotonicMs();
    if (nowMs < this.pollAtMs()) return false;
    this.prevote.polled(nowMs, this.isOnline());
    this.other?.polled();
    this.leaderProbe.heartbeatsMissed();
    const to = d.slots.map((s) => s.nr).filter((nr) => nr !== d.slotNr);
    this.poll(to);
    // Packets get lost, so a candidate also repeats its real vote request.
    if (agent.role === 'candidate') {
      this.send({ do: 'send', type: QUORUM_MSG_REQUEST_VOTE, term: agent.term, to });
    }
    return true;
  }

  /** Whether a candidate may lead by its own vote, with two slots. */
  private votesNeeded(): number {
    const { agent, d, other } = this;
    if (other === null) return votesNeeded(d.slots.length);
    return this.otherReadTerm === agent.term && other.isGone() ? 1 : 2;
  }

  private async readOtherBlock(other: OtherMember): Promise<void> {
    const { agent: { term } } = this;
    const served = await other.readBlock();
    if (served > 0 && served >= term) this.agent.leaderSeen(this.d.clock.monotonicMs());
    // A candidate may lead at once.
    if (this.otherReadTerm !== term) this.hasEvent = true;
    this.otherReadTerm = term;
  }

  private poll(to: readonly number[]): void {
    this.send({ do: 'send', type: QUORUM_MSG_REQUEST_VOTE, term: 0, to });
  }

  private pollAtMs(): number {
    return this.isLeader ? Infinity
      : this.prevote.pollAtMs(this.agent.deadlineMs, this.d.heartbeatTimeoutMs());
  }

  /** False if a missing carrier can be the reason why other members are silent. */
  private isOnline(): boolean {
    const { net, slots, slotNr } = this.d;
    return slots.some((s) => s.nr === slotNr && net.isOnline(s.at.addr))
      || slots.every((s) => s.nr === slotNr || net.isLocal(s.at.addr));
  }

  private standAtMs(): number {
    const { d, prevote } = this;
    const atMs = prevote.standAtMs(this.agent.term, d.clock.monotonicMs(), this.isOnline());
    this.notePause();
    return Math.max(d.server.standAtMs(), atMs);
  }

  private notePause(): void {
    // Refusals have a rate-limited log of their own.
    const text = this.electionWaits().map((p) => p.text).join();
    if (text !== '' && text !== this.notedPause) this.d.log.warn(`quorum: ${text}`);
    this.notedPause = text;
  }

  /** Why a well-formed message cannot be from another member, or null. */
  private faultOf(msg: QuorumMsg, from: Endpoint): string | null {
    const { slotNr, slots } = this.d;
    const at = slots.find((s) => s.nr === msg.from)?.at;
    if (msg.from === slotNr) return 'a message claiming to be from our own slot';
    if (at?.addr !== from.addr || at.port !== from.port) {
      return `a message claiming to be from slot ${msg.from}`;
    }
    return null;
  }

  private async loop(): Promise<void> {
    try {
      while (!this.stopping) {
        const msg = await this.nextMessage();
        if (this.isStopping()) break;
        if (this.deposing) await this.perform(this.depose());
        await this.perform(this.step(msg));
        this.publishRole();
        // Reading the other member's block takes long enough for the next datagram to arrive. With
        // a read after every datagram, the step without a message, which alone ends a split vote,
        // would never run.
        if (msg !== null && (this.received.length > 0 || this.isTimeUp())) continue;
        const hasPolled = this.preVote();
        if (this.other !== null && (hasPolled || this.otherReadTerm !== this.agent.term)) {
          await this.readOtherBlock(this.other);
        }
      }
    } catch (e) {
      await this.close();
      this.fail(asScoutfsError(e));
      return;
    }
    try {
      await this.exit();
    } finally {
      await this.close();
    }
  }

  private step(msg: QuorumMsg | null): Action[] {
    const { agent, counters, d } = this;
    const { term } = agent;
    const server = d.server.status();
    if (agent.role === 'candidate' && server === 'stopping') {
      counters.inc(C.quorum_candidate_server_stopping);
    }
    const actions = agent.step(d.clock.monotonicMs(), msg, server);
    if (this.isLeader) this.prevote.elected();
    if (agent.term > term && agent.role === 'follower') counters.inc(C.quorum_term_follower);
    return actions;
  }

  private depose(): Action[] {
    this.deposing = false;
    return this.agent.depose(this.d.clock.monotonicMs());
  }

  private isStopping(): boolean {
    return this.stopping;
  }

  private async exit(): Promise<void> {
    const running = this.d.server.status();
    if (this.isForced) {
      this.d.server.stop();
      return;
    }
    await this.perform(this.agent.exit(running));
    this.agent.role = 'follower';
    this.publishRole();
  }

  /** A failure is not an agent error yet: the next block update decides that. */
  private verifyLater(): void {
    this.verifyTimer = this.d.clock.after(VERIFY_MS, () => {
      void this.block.verify(() => this.stopping).catch(() => undefined).then(() => {
        if (!this.stopping) this.verifyLater();
      });
    });
  }

  private async close(): Promise<void> {
    this.verifyTimer?.cancel();
    await this.socket?.close();
    this.socket = null;
  }

  private fail(error: ScoutfsError): void {
    if (this.stopping) {
      this.d.log.error(`quorum: ${error.message}`);
      return;
    }
    this.stopping = true;
    this.isForced = true;
    this.agent.role = 'follower';
    this.publishRole();
    this.d.log.error(`quorum: this mount no longer takes part in elections: ${error.message}`);
    this.d.server.stop();
    this.d.failed(error);
    this.wake?.();
  }

  private publishRole(): void {
    if (this.isLeader === this.wasLeader) return;
    this.wasLeader = this.isLeader;
    this.d.roleChanged(this.wasLeader);
  }

  /** The oldest datagram; null once the deadline passed or the server's status changed. */
  private async nextMessage(): Promise<QuorumMsg | null> {
    if (this.isIdle()) await this.sleepUntil(Math.min(this.agent.deadlineMs, this.pollAtMs()));
    // After a stall timers run before sockets are read: heartbeats may be waiting there.
    if (this.isIdle() && this.isTimeUp()) {
      await this.sleepUntil(this.d.clock.monotonicMs() + 1);
    }
    this.hasEvent = false;
    return this.received.shift() ?? null;
  }

  private isTimeUp(): boolean {
    return !this.isLeader && this.d.clock.monotonicMs() >= this.agent.deadlineMs;
  }

  private isIdle(): boolean {
    return this.received.length === 0 && !this.hasEvent && !this.stopping;
  }

  private sleepUntil(atMs: number): Promise<void> {
    return new Promise((resolve) => {
      const timer = this.d.clock.after(
        Math.max(0, atMs - this.d.clock.monotonicMs()), () => { this.wake?.(); });
      this.wake = () => {
        timer.cancel();
        this.wake = null;
        resolve();
      };
    });
  }

  private async perform(actions: readonly Action[]): Promise<void> {
    for (const a of actions) {
      if (this.isForced) return;
      switch (a.do) {
        case 'send':
          this.send(a);
          break;
        case 'write':
          await this.record(a.event, a.term);
          break;
        case 'start-server':
          this.publishRole();
          this.pace.decided();
          this.counters.inc(C.quorum_elected);
          this.d.log.info(`quorum: elected leader of term ${a.term}, starting the server`);
          this.d.server.start(a.term, this.leaderProbe.liveLeader);
          break;
        case 'stop-server':
          this.counters.inc(C.quorum_server_shutdown);
          this.d.server.stop();
          break;
        case 'wait-server-down':
          this.d.server.stop();
          await this.beating(this.serverDown());
          break;
      }
    }
  }

  private async record(event: number, term: number): Promise<void> {
    const { clock } = this.d;
    const beganMs = clock.monotonicMs();
    await this.beating(event === QUORUM_EVENT_STOP ? this.recordStop(term)
      : this.block.record(event, term, clock.now()));
    if (event === QUORUM_EVENT_TERM && !this.isLeader) {
      this.agent.deadlineMs += this.pace.putOffMs(clock.monotonicMs() - beganMs);
    }
    if (event === QUORUM_EVENT_ELECT || event === QUORUM_EVENT_FENCE
      || event === QUORUM_EVENT_STOP) this.lastServerEvent = event;
  }

  private async recordStop(serverTerm: number): Promise<void> {
    const term = await this.hasUnfencedPredecessor() ? UNFENCED_STOP_TERM : serverTerm;
    await this.block.record(QUORUM_EVENT_STOP, term, this.d.clock.now());
  }

  /** Whether the next leader still has to fence an earlier leader of our slot. */
  private async hasUnfencedPredecessor(): Promise<boolean> {
    const { device, fsid, rid, server, slotNr, slots } = this.d;
    if (this.lastServerEvent === QUORUM_EVENT_FENCE) return false;

    const block = await this.block.read();
    if (block === null) return false;
    const earlier = leadersToFence([{ slot: slotNr, block }], Infinity, rid);
    if (earlier.every((old) => server.hasFenced(old.rid))) return false;

    const established = await latestElection(device, slots, fsid, slotNr, QUORUM_EVENT_FENCE);
    return quorumEvent(block, QUORUM_EVENT_FENCE).term >= (established?.term ?? 0);
  }

  private async serverDown(): Promise<void> {
    while (this.d.server.status() !== 'down') await this.d.clock.sleep(QUORUM_HB_IVAL_MS / 5);
  }

  /** Waits for `work`; a leader's heartbeats continue meanwhile. */
  private async beating(work: Promise<void>): Promise<void> {
    let timer: TimerHandle | null = null;
    const beat = (): void => {
      if (this.isForced) return;
      for (const a of this.agent.heartbeatIfDue(this.d.clock.monotonicMs())) {
        if (a.do === 'send') this.send(a);
      }
      timer = this.d.clock.after(QUORUM_HB_IVAL_MS / 4, beat);
    };
    timer = this.d.clock.after(QUORUM_HB_IVAL_MS / 4, beat);
    try {
      await work;
    } finally {
      timer.cancel();
    }
  }

  private send(a: Action & { do: 'send' }): void {
    // After resigning, a member must not send heartbeats.
    if (a.type === QUORUM_MSG_RESIGNATION) this.agent.role = 'follower';
    const bytes = encodeQuorumMessage(this.d.fsid, a.type, a.term, this.d.slotNr);
    for (const nr of a.to) {
      const slot = this.d.slots.find((s) => s.nr === nr);
      if (slot === undefined) continue;
      this.socket?.send(bytes, slot.at, () => {
        if (a.type === QUORUM_MSG_HEARTBEAT) {
          this.counters.inc(C.quorum_send_heartbeat_dropped);
        }
      });
      this.counters.inc(SEND_COUNTERS[a.type] ?? C.quorum_send_request);
      this.traffic.sent(nr, a.type, a.term);
    }
  }
}
