/**
 * A host loses its storage but keeps its network: its metadata or data device returns EIO or hangs.
 *
 *   node dist/test/failover/storage.js leader:meta:fail follower:data:hang follower:meta:fail:kill
 *
 * Three hosts in separate network namespaces use one volume. Each accesses it through devices that
 * can fail (faulty_device.ts), and runs `scoutfs fenced` with a power switch. The affected host
 * reports what it waits for in its log and in `scoutfs cluster`. Its operations return EIO, block,
 * or return correct results, and blocked processes can be killed. The other hosts continue. They
 * fence a leader whose metadata device fails, but not a follower, because its device may recover.
 * They wait only for locks that the host holds, and for a leader whose device hangs. After the
 * devices recover, or the host is fenced and mounts again, all synced data is present and the
 * volume is consistent.
 */
import { fork } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import type { Mode } from '../lib/faulty_device.js';
import { FaultyDevices } from '../lib/faulty_device.js';
import { Fencing } from '../lib/fencing.js';
import { until } from '../lib/until.js';
import { IDLE_PAUSE_MS, Load, contentsOf } from './load.js';
import type { TrialResult } from './trial.js';
import { Trial, onHosts, trialProgram } from './trial.js';

const OPTIONS = 'quorum_heartbeat_timeout_ms=2000,tcp_keepalive_timeout_ms=10000';
/** How long devices are away, unless their host is fenced for it. */
const AWAY_MS = 5000;
/** A scan for orphans needs less for one of them. */
const SCAN_STEP_MS = 300;
/** The errors allowed on the host that lost its storage, before and after it is fenced. */
const ERRORS = ['EIO', 'ENOTCONN', 'ECONNABORTED', 'ENOLINK'];

export interface Loss {
  role: 'leader' | 'follower';
  device: 'meta' | 'data';
  mode: Exclude<Mode, 'healthy'>;
  /** Its daemon is killed meanwhile. */
  kill?: boolean;
}

class Storage extends Trial<Loss> {
  constructor(cluster: ClusterMounts, private readonly fencing: Fencing,
    private readonly devices: readonly FaultyDevices[], report: (note: string) => void) {
    super(cluster, report);
    for (const n of cluster.nodes) fs.mkdirSync(n.p(Caller.dirOf(n)));
  }

  protected async run(l: Loss): Promise<void> {
    await this.working();
    const leader = await this.cluster.newLeader();
    const n = l.role === 'leader' ? leader
      : this.cluster.nodes.find((o) => o !== leader) ?? leader;
    const what = `${l.role} ${n.nr}, ${l.device} ${l.mode}s`;
    // A leader that cannot write its quorum block cannot resign either.
    const isLost = l.kill === true
      || (l.role === 'leader' && l.device === 'meta' && l.mode === 'fail');
    await this.betweenScans(n);
    await this.cutOff(l, n, what, isLost);
    await this.set(n, l.device, 'healthy');
    if (isLost) await n.mount();
    await this.revive(n, what);
    await this.working();
    this.note(`${what}: all work again`);
  }

  /**
   * A running orphan scan holds locks that the other mounts need, so they would wait for
   * them. The next one comes while the device is away.
   */
  private async betweenScans(n: ClusterNode): Promise<void> {
    const delay = n.control('mount_options', 'orphan_scan_delay_ms');
    await until(async () => {
      fs.writeFileSync(delay, fs.readFileSync(delay));
      const items = n.counter('orphan_scan_item');
      await sleep(SCAN_STEP_MS);
      await this.working();
      return n.counter('orphan_scan_item') === items;
    }, 'no scan for orphans is under way');
  }

  private async set(n: ClusterNode, device: string, mode: Mode): Promise<void> {
    await this.devices[n.nr]?.set(device, mode);
  }

  private async cutOff({ device, mode, role, kill }: Loss, n: ClusterNode, what: string,
    isLost: boolean): Promise<void> {
    const { rid } = n;
    const hits = this.devices[n.nr]?.hits ?? 0;
    const sinceMs = Date.now();
    await this.set(n, device, mode);
    if (kill === true || !isLost) await this.seen(n, what);
    const caller = new Caller(n, this.readable(n, mode));
    if (kill === true) process.kill(n.pid, 'SIGKILL');
    if (isLost) {
      await until(() => this.fencing.callsFor(rid).some((c) => c.done !== null),
        `${what}: it is fenced`);
      if (n.pid !== 0) this.problem(`${what}: its daemon runs after it was fenced`);
    } else await sleep(AWAY_MS);
    for (const p of await caller.kill()) this.problem(`${what}: ${p}`);
    const others = this.cluster.nodes.filter((o) => o !== n);
    if (role === 'follower' || mode === 'fail') await this.working(others);
    this.note(`${what}: the others ${role === 'leader' && mode === 'hang' ? 'may wait' : 'work'
    } after ${Date.now() - sinceMs} ms`);
    if ((this.devices[n.nr]?.hits ?? 0) === hits) this.problem(`${what}: nothing met the device`);
    if (!isLost && this.fencing.callsFor(rid).length > 0) this.problem(`${what}: it was fenced`);
  }

  /** Synced files. A read from a hung device keeps its lock, which then cannot be revoked. */
  private readable(n: ClusterNode, mode: Mode): string[] {
    const { own } = this.load(n);
    return [...this.promised.synced].filter((f) => mode !== 'hang' || f.startsWith(`${own}/`));
  }

  /** Checks that the node reports its wait. */
  private async seen(n: ClusterNode, what: string): Promise<void> {
    const logged = n.logText().length;
    await until(async () => (await n.waits()).some((w) => /device|commit|member|request/.test(w)),
      `${what}: scoutfs cluster reports the wait`);
    await until(() => / (warn|error) /.test(n.logText().slice(logged)),
      `${what}: the wait is logged`);
  }

  /** The node's load continues, unless it got EIO. */
  private async revive(n: ClusterNode, what: string): Promise<void> {
    const sinceMs = Date.now();
    const load = this.load(n);
    const goesOn = await Promise.race([
      load.first(sinceMs).then(() => true, () => false), load.ended.then(() => false)]);
    if (goesOn) return;
    const code = load.error?.code ?? 'nothing';
    if (!ERRORS.includes(code)) this.problem(`${what}: programs get ${load.error?.message ?? ''}`);
    this.note(`${what}: its programs got ${code}`);
    this.loads[n.nr] = new Load(n.mnt, this.promised, IDLE_PAUSE_MS);
  }
}

interface Answered { file: string; fault: string }

/** A process on the host without storage: reads synced files, then makes a change. */
class Caller {
  private readonly child;
  private readonly faults: string[] = [];

  /** Of each node its own: what is changed here must not be wanted by the others. */
  static dirOf(n: ClusterNode): string {
    return `caller${n.nr}`;
  }

  constructor(n: ClusterNode, files: readonly string[]) {
    this.child = fork(fileURLToPath(import.meta.url), ['caller', n.mnt, Caller.dirOf(n)],
      { execArgv: [] });
    this.child.on('message', (a: Answered) => { this.faults.push(`${a.file}: ${a.fault}`); });
    this.child.send(files);
  }

  /** Kills it, whatever it waits for. @returns answers that were wrong */
  async kill(): Promise<string[]> {
    const ended = new Promise<void>((resolve) => {
      if (this.child.exitCode !== null) resolve();
      else this.child.once('exit', () => { resolve(); });
    });
    this.child.kill('SIGKILL');
    await ended;
    return this.faults;
  }
}

/** The body of that process: reports results that are neither correct nor an allowed error. */
function callAll(mnt: string, own: string, files: readonly string[]): void {
  const reportFault = (file: string, fault: string): void => {
    process.send?.({ file, fault } satisfies Answered);
  };
  const attempt = (file: string, call: () => string): void => {
    try {
      const fault = call();
      if (fault !== '') reportFault(file, fault);
    } catch (e) {
      const code = (e as NodeJS.ErrnoException).code ?? '';
      // its own node may have removed it meanwhile
      if (!ERRORS.includes(code) && code !== 'ENOENT') reportFault(file, String(e));
    }
  };
  for (const f of files) {
    attempt(f, () => fs.readFileSync(join(mnt, f)).equals(contentsOf(f)) ? '' : 'other contents');
  }
  attempt('mkdir', () => {
    fs.mkdirSync(join(mnt, own, `d${process.pid}`));
    return '';
  });
}

/** Fails the storage of one host after the other. @param report gets each note and problem */
export async function loseStorage(losses: readonly Loss[],
  report: (note: string) => void = () => undefined): Promise<TrialResult> {
  return onHosts(async ({ dir, net, atEnd }) => {
    const cluster = await ClusterMounts.make('storage',
      { members: net.hosts.length, options: OPTIONS, hosts: net.hosts });
    const devices: FaultyDevices[] = [];
    atEnd(async () => {
      for (const d of devices) for (const name of ['meta', 'data']) await d.set(name, 'healthy');
      await cluster.end();
      for (const d of devices) await d.end();
    });
    for (const n of cluster.nodes) {
      const d = await FaultyDevices.start(join(dir, `dev${n.nr}`),
        { meta: cluster.meta, data: cluster.data });
      devices.push(d);
      n.devices = { meta: d.path('meta'), data: d.path('data') };
    }
    await cluster.mountAll();
    const fencing = await Fencing.start(join(dir, 'fencing'), net.hosts);
    atEnd(() => { fencing.end(); });
    const storage = new Storage(cluster, fencing, devices, report);
    atEnd(() => storage.end());
    await storage.runAll(losses);
    return storage;
  });
}

/** What an argument of the program means. */
function lossOf(word: string): Loss {
  const [role, device, mode, kill] = word.split(':');
  if ((role !== 'leader' && role !== 'follower') || (device !== 'meta' && device !== 'data')
    || (mode !== 'fail' && mode !== 'hang')) {
    throw new Error(`'${word}' is not (leader|follower):(meta|data):(fail|hang)[:kill]`);
  }
  return { role, device, mode, kill: kill === 'kill' };
}

if (process.argv[2] === 'caller' && process.send !== undefined) {
  const [mnt = '', own = ''] = process.argv.slice(3);
  process.on('message', (files: readonly string[]) => {
    callAll(mnt, own, files);
    process.exit(0);
  });
} else {
  trialProgram(import.meta.url, lossOf, loseStorage);
}
