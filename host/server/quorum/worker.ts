/**
 * The thread of a quorum member: its election agent and, while it leads, the server.
 *
 * The thread has devices, sockets and a core of its own and shares nothing with the mount but
 * messages (member_protocol.ts). It exits after a stop message, once it has released its resources.
 */
import type { Device } from '../../env/device.js';
import type { Env } from '../../env/env.js';
import { realEnv } from '../../env/env.js';
import { SharedBlockDevice } from '../../core/shared_blocks.js';
import { WatchedDevice, devicePending } from '../../env/device/watched_device.js';
import type { Endpoint, Net } from '../../env/net.js';
import { endpointString } from '../../env/net.js';
import { KeyRing } from '../../net/key/key_ring.js';
import { requireKey } from '../../net/key/keyed_net.js';
import { restrictToNetworks } from '../../net/peer_networks.js';
import type { ThreadSelf } from '../../env/thread.js';
import { threadSelf } from '../../env/thread.js';
import type { Steps } from '../../env/turns.js';
import { StepQueue, TurnBudget } from '../../env/turns.js';
import { MountProbe } from '../../disk/mount_probe.js';
import { readSupers } from '../../disk/super.js';
import { C, Counters } from '../../observe/counters.js';
import type { Log } from '../../observe/log.js';
import { makeLog } from '../../observe/log.js';
import type { Pending } from '../../observe/pending.js';
import { pendingLine } from '../../observe/pending.js';
import { WaitWatch } from '../../observe/wait_watch.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { Refusals } from '../../observe/refusals.js';
import { Triggers } from '../../observe/triggers.js';
import { localFenceAgent } from '../fence.js';
import { Member } from './member.js';
import type { FromMember, MemberConfig, MemberView, ToMember } from './member_protocol.js';
import { plainError } from './member_protocol.js';
import { checkQuorumConfig } from './quorum_block.js';
import { TAKEOVER_WAIT_MS } from './write_lease.js';
import { makeServer } from '../server_run.js';

type Self = ThreadSelf<ToMember, FromMember, MemberConfig>;

/** A log whose lines are written by the mount. */
function postedLog(self: Self): Log {
  return makeLog(self.data.logLevel, (level, text) => { self.post({ type: 'log', level, text }); });
}

class MemberThread {
  private readonly log: Log;
  private readonly devices: Device[] = [];
  private readonly counters = new Counters();
  private readonly triggers = new Triggers();
  /** A view can have a line for every lock of the cluster. */
  private readonly views: StepQueue;
  private member: Member | null = null;
  private watch: WaitWatch | null = null;
  private keys: KeyRing | null = null;

  constructor(private readonly env: Env, private readonly self: Self) {
    this.log = postedLog(self);
    this.views = new StepQueue(new TurnBudget(env.clock));
  }

  async run(): Promise<void> {
    try {
      this.member = await this.begin();
    } catch (e) {
      await this.close();
      this.self.post({ type: 'start-failed', error: plainError(asScoutfsError(e)) });
      this.self.close();
      return;
    }
    const { member } = this;
    this.watch = new WaitWatch(this.env.clock, this.log, () => this.pending(member));
    this.watch.start();
    this.self.post({ type: 'started' });
    this.self.onMessage((m) => { this.received(m); });
  }

  private async begin(): Promise<Member> {
    const { env, self, log } = this;
    const config = self.data;
    const handlePaths = new Map<string, string | undefined>();
    const open = async (path: string, readOnly = false): Promise<Device> => {
      const opened = await env.openDevice(path, { readOnly });
      handlePaths.set(path, opened.handlePath);
      const device = new WatchedDevice(opened, env.clock);
      this.devices.push(device);
      return device;
    };
    // By the time of a replay or an election, the paths can name other devices.
    const replayEnv = { random: env.random,
      openDevice: (path: string) => env.openDevice(path, { handlePath: handlePaths.get(path) }) };
    const metaDevice = new SharedBlockDevice(
      await env.openDevice(config.metaPath), env.clock, config.shown);
    this.devices.push(metaDevice);
    // A separate Device, because the agent and the server flush independently.
    const quorumDevice = await open(config.metaPath);
    // Only read, so it may be write-protected.
    const dataDevice = await open(config.dataPath, true);
    const { meta: sb } = await readSupers(metaDevice, dataDevice);
    if (sb.hdr.fsid !== config.fsid) {
      throw new ScoutfsError('MEMBER_VOLUME', 'EINVAL', {
        message: `${config.metaPath}: the volume was replaced while it was being mounted`,
      });
    }
    const slots = checkQuorumConfig(sb.qconf, config.slotNr);
    const net = this.guardedNet(slots.map((s) => s.at));
    // A mount that cannot reach this server cannot renew its write lease after the election.
    const staysSilent = async (rid: bigint): Promise<boolean> =>
      config.claim?.replaced.includes(rid) === true ||
      new MountProbe(env, quorumDevice, [rid]).staysSilent(TAKEOVER_WAIT_MS);
    return Member.start({
      clock: env.clock, random: env.random, net, metaDevice: quorumDevice, log,
      counters: this.counters,
      fsid: config.fsid, rid: config.rid, slotNr: config.slotNr, slots, claim: config.claim,
      heartbeatTimeoutMs: () => config.heartbeatTimeoutMs,
      makeServer: (term, events) => makeServer({
        env: { clock: env.clock, random: env.random, net }, log,
        metaDevice: metaDevice.forTerm(term), dataDevice,
        fsid: config.fsid, fmtVers: sb.fmtVers,
        openData: config.readOnly === true ? undefined
          : () => replayEnv.openDevice(config.dataPath),
        replayEnv: sb.syncLog === true ? replayEnv : undefined,
        rid: config.rid, slotNr: config.slotNr, slots, options: config, counters: this.counters,
        silenceTimeoutMs: config.silenceTimeoutMs, coreMemoryBytes: config.coreMemoryBytes,
        triggers: this.triggers,
        corrupt: (corruption) => { self.post({ type: 'corrupt', corruption }); },
        fenceAgent: localFenceAgent(env.localMounts(config.metaPath), staysSilent),
      }, term, events),
      roleChanged: (isLeader) => { self.post({ type: 'role', isLeader }); },
      serverChanged: (status) => { self.post({ type: 'server', status }); },
      serverFailed: (error) => { self.post({ type: 'server-failed', error: plainError(error) }); },
      fencesChanged: (requests) => { self.post({ type: 'fences', requests }); },
      failed: (error) => { self.post({ type: 'failed', error: plainError(error) }); },
    });
  }

  /** This host's sockets, restricted to peer_networks and to peers with the cluster key. */
  private guardedNet(peers: readonly Endpoint[]): Net {
    const { env: { clock, random, net }, counters } = this;
    const { peerNetworks, clusterKeys = null } = this.self.data;
    const refusals = new Refusals(this.log, 'network', () => clock.monotonicMs());
    const refused = (from: Endpoint, why = 'outside of peer_networks', isKeyMismatch = false):
    void => {
      counters.inc(C.net_refused_peers);
      refusals.note(endpointString(from), why);
      if (isKeyMismatch) this.member?.noteKeyMismatch(from, why);
    };
    const restricted = restrictToNetworks(net, peerNetworks, refused);
    if (clusterKeys === null) return restricted;
    this.keys = new KeyRing(clusterKeys);
    return requireKey(restricted, { clock, random, ring: this.keys, peers, refused });
  }

  private received(m: ToMember): void {
    const { member } = this;
    if (member === null) return;
    switch (m.type) {
      case 'stop':
        void this.stop(member);
        break;
      case 'status':
        member.takeCounts();
        this.self.post({
          type: 'status', id: m.id, text: member.status(), counters: this.counters.snapshot(),
          clients: member.clientCount, armed: this.triggers.list(),
          unansweredMs: member.unansweredMs(),
        });
        break;
      case 'option':
        this.self.data[m.name] = m.value;
        break;
      case 'keys':
        this.keys?.replace(m.keys);
        break;
      case 'view':
        this.views.add(this.postView(member, m.id, m.name));
        break;
      case 'trigger':
        this.triggers.arm(m.name, m.on);
        break;
      case 'log-level':
        this.log.setLevel(m.level);
        break;
      case 'fenced':
        member.setFenced(m.rid);
        break;
      case 'fence-error':
        member.setFenceError(m.rid);
        break;
      case 'fence-progress':
        member.noteFenceProgress(m.rid);
        break;
      case 'unreachable':
        member.leaderUnreachable(m.at);
        break;
    }
  }

  private *postView(member: Member, id: number, name: MemberView): Steps {
    let text = '';
    for (const line of name === 'pending' ? this.pendingLines(member) : member.view(name)) {
      text += `${line}\n`;
      yield;
    }
    this.self.post({ type: 'view', id, text });
  }

  private *pendingLines(member: Member): Generator<string, void> {
    const nowMs = this.env.clock.monotonicMs();
    for (const p of member.allPending()) yield pendingLine(p, nowMs);
    for (const p of devicePending(this.devices)) yield pendingLine(p, nowMs);
  }

  private pending(member: Member): Pending[] {
    return [...member.pending(), ...devicePending(this.devices)];
  }

  private async stop(member: Member): Promise<void> {
    let error: ScoutfsError | null = null;
    try {
      await member.stop();
    } catch (e) {
      error = asScoutfsError(e);
    }
    await this.close();
    this.self.post({ type: 'stopped', error: error === null ? null : plainError(error) });
    this.self.close();
  }

  private async close(): Promise<void> {
    this.watch?.stop();
    for (const d of this.devices.splice(0)) {
      await d.close().catch((e: unknown) => { this.log.error(asScoutfsError(e).message); });
    }
  }
}

/** Runs a member with the effects of `env`; resolves when it has started or could not. */
export function runMember(env: Env, self: Self): Promise<void> {
  return new MemberThread(env, self).run();
}

const self = threadSelf<ToMember, FromMember, MemberConfig>();
if (self !== null) await runMember(realEnv, self);
