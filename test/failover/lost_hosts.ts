/**
 * Three hosts in separate network namespaces use one volume and lose one host: its daemon is killed
 * or stopped, its link goes down, or a packet filter drops incoming traffic, outgoing traffic or
 * both.
 *
 *   node dist/test/failover/lost_hosts.js leader:in follower:cable follower:stop:short
 *
 * `scoutfs fenced` runs on every host with a power switch. A host that stays away is fenced by the
 * others without operator action, and mounts again; after a `short` outage it is not fenced. No
 * other host may be fenced, and no operation on the others may fail. A fenced mount returns only
 * errors. Synced data survives, and the volume is consistent. A partitioned follower reports in its
 * log and in `scoutfs cluster` that it has no server, and blocked processes can be killed.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { Fencing } from '../lib/fencing.js';
import type { Partition, NetHosts } from '../lib/netns.js';
import { until } from '../lib/until.js';
import { IDLE_PAUSE_MS, Load } from './load.js';
import type { TrialResult } from './trial.js';
import { Trial, onHosts, trialProgram } from './trial.js';

const HEARTBEAT_MS = 2000;
const OPTIONS = `quorum_heartbeat_timeout_ms=${HEARTBEAT_MS},tcp_keepalive_timeout_ms=3001`;
/** A host that cannot receive disturbs elections for a while before it is fenced. */
const FENCED_LIMIT_MS = 240_000;
/** Much shorter than the server's reconnect timeout. */
const SHORT_MS = 4000;
/** Long enough that a short outage of the leader causes no election. */
const PATIENT_HEARTBEAT_MS = 60_000;
/** The errors that a fenced mount may return. */
const GONE = ['ENOTCONN', 'ECONNABORTED', 'EIO', 'ENOLINK'];

export const FAULTS = ['kill', 'stop', 'cable', 'both', 'in', 'out'] as const;
export type Fault = 'kill' | 'stop' | Partition;

/** Which host fails, how, and whether only briefly. */
export interface Loss {
  role: 'leader' | 'follower';
  fault: Fault;
  short?: boolean;
}

class LostHosts extends Trial<Loss> {
  /** Mounts that were lost on purpose. */
  private readonly lost = new Set<string>();
  private followers = 0;

  constructor(cluster: ClusterMounts, private readonly net: NetHosts,
    private readonly fencing: Fencing, report: (note: string) => void) {
    super(cluster, report);
  }

  protected async run(l: Loss): Promise<void> {
    await this.working();
    await this.agreed();
    const leader = await this.cluster.newLeader();
    const n = l.role === 'leader' ? leader : this.follower(leader);
    const what = `${l.role} ${n.nr}, ${l.fault}`;
    if (l.short === true) await this.interrupt(l, n, what);
    else await this.lose(l, n, what);
    const others = this.fencing.calls.filter((c) => !this.lost.has(c.rid));
    for (const c of others) this.problem(`${what}: fenced as well: ${JSON.stringify(c)}`);
  }

  /** Another one each time. */
  private follower(leader: ClusterNode): ClusterNode {
    const all = this.cluster.nodes.filter((n) => n !== leader);
    return all[this.followers++ % all.length] ?? leader;
  }

  /** A member that was alone stands for election in a late term once it is back. */
  private async agreed(): Promise<void> {
    const terms = (): Set<string> => new Set(this.cluster.nodes.map((n) =>
      /^term (\d+)$/m.exec(n.show('quorum', 'status'))?.[1] ?? ''));
    await until(() => terms().size === 1 && this.cluster.leader !== null, 'all are of one term');
  }

  private async setHeartbeatTimeout(ms: number): Promise<void> {
    for (const n of this.cluster.nodes) {
      fs.writeFileSync(n.control('mount_options', 'quorum_heartbeat_timeout_ms'), `${ms}`);
    }
    // it counts from the next heartbeat on
    await sleep(HEARTBEAT_MS / 2);
  }

  private injectFault(fault: Fault, n: ClusterNode): void {
    if (fault === 'kill') process.kill(n.pid, 'SIGKILL');
    else if (fault === 'stop') n.stop();
    else this.net.partition(n.nr, fault);
  }

  /** Loses a host until the others have had it fenced, and mounts it again. */
  private async lose({ role, fault }: Loss, n: ClusterNode, what: string): Promise<void> {
    const { rid } = n;
    await this.working();
    const sinceMs = Date.now();
    const passedMs = (): number => Date.now() - sinceMs;
    this.lost.add(rid);
    this.injectFault(fault, n);
    if (role === 'follower' && fault !== 'kill' && fault !== 'stop') await this.waits(n, what);
    await until(() => this.fencing.callsFor(rid).some((c) => c.done !== null),
      `${what}: it is fenced`, FENCED_LIMIT_MS);
    const fencedMs = passedMs();
    if (n.pid !== 0) this.problem(`${what}: its daemon runs after it was fenced`);
    await this.working(this.cluster.nodes.filter((o) => o !== n));
    const workMs = passedMs();
    await this.load(n).ended;
    const code = this.load(n).error?.code ?? 'nothing';
    if (!GONE.includes(code)) this.problem(`${what}: the lost mount answers ${code}`);
    this.net.reconnect(n.nr);
    const mountMs = Date.now();
    await n.mount();
    this.note(`${what}: fenced after ${fencedMs} ms, the others work after ${workMs} ms; back ` +
      `after ${Date.now() - mountMs} ms`);
    this.loads[n.nr] = new Load(n.mnt, this.promised, IDLE_PAUSE_MS);
    await this.working();
  }

  /** A process that needs the server blocks, the wait is reported, and SIGKILL ends it. */
  private async waits(n: ClusterNode, what: string): Promise<void> {
    const child = spawn('mkdir', [n.p(`waits${this.notes.length}`)], { stdio: 'ignore' });
    const ended = new Promise<string>((resolve) => {
      child.once('close', (status, signal) => { resolve(signal ?? `status ${status}`); });
    });
    await until(async () => (await n.waits()).some((w) => w.startsWith('server no server: ')),
      `${what}: scoutfs cluster reports that it has no server`);
    await until(() => / client: lost /.test(n.logText()), `${what}: the loss is logged`);
    child.kill('SIGKILL');
    const how = await ended;
    if (how !== 'SIGKILL') this.problem(`${what}: mkdir ended with ${how}`);
  }

  private async interrupt({ role, fault }: Loss, n: ClusterNode, what: string): Promise<void> {
    if (role === 'leader') await this.setHeartbeatTimeout(PATIENT_HEARTBEAT_MS);
    const { leader } = this.cluster;
    await this.working();
    this.injectFault(fault, n);
    await sleep(SHORT_MS);
    const backMs = Date.now();
    if (fault === 'stop') n.resume();
    else this.net.reconnect(n.nr);
    await this.working();
    if (role === 'leader') await this.setHeartbeatTimeout(HEARTBEAT_MS);
    else if (this.cluster.leader !== leader) this.problem(`${what}: it has deposed the leader`);
    this.note(`${what} for a moment: all work ${Date.now() - backMs} ms after it`);
  }

  protected override async finish(): Promise<void> {
    await super.finish();
    // A stopped mount is expected not to respond.
    const errors = this.fencing.loggedErrors.filter((l) => !l.includes('is not responding'));
    for (const l of errors) this.problem(`scoutfs fenced: ${l}`);
    const statuses = await this.fencing.stop();
    if (statuses.some((s) => s !== 0)) {
      this.problem(`scoutfs fenced ended with ${statuses.join(', ')}`);
    }
  }
}

/** Fails hosts, one after the other. @param report gets each note and problem at once */
export async function loseHosts(losses: readonly Loss[],
  report: (note: string) => void = () => undefined): Promise<TrialResult> {
  return onHosts(async ({ dir, net, atEnd }) => {
    const cluster = await ClusterMounts.start('lost-hosts',
      { members: net.hosts.length, options: OPTIONS, hosts: net.hosts });
    atEnd(() => cluster.end());
    const fencing = await Fencing.start(`${dir}/fencing`, net.hosts);
    atEnd(() => { fencing.end(); });
    const hosts = new LostHosts(cluster, net, fencing, report);
    atEnd(() => hosts.end());
    await hosts.runAll(losses);
    return hosts;
  });
}

/** What an argument of the program means. */
function lossOf(word: string): Loss {
  const [role, name, short] = word.split(':');
  const fault = FAULTS.find((f) => f === name);
  if ((role !== 'leader' && role !== 'follower') || fault === undefined) {
    throw new Error(`'${word}' is not (leader|follower):(${FAULTS.join('|')})[:short]`);
  }
  return { role, fault, short: short === 'short' };
}

trialProgram(import.meta.url, lossOf, loseHosts);
