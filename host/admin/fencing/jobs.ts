/**
 * Handles the fence requests of `scoutfs fenced` concurrently, one job for each.
 *
 *   wait for a free slot -> the fence program -> if it fails, the agents and a probe -> the result
 *
 * While a job exists, it writes to its request's `progress` file, so that the leader keeps waiting.
 * A job outlives its request: if the same server repeats the request, it gets that job's result.
 *
 * Invariants
 *   - a request has at most one job, and every job ends, because each child has a time limit
 *   - an address has one power-off at a time, and a request's result is from one that began later
 *   - a program or a power-off starts only for a request that has just been read as open
 *   - after the agents, a request is confirmed only if its mount ignores a probe
 *   - the agents never power off this host: the leader fences local mounts itself (server/fence.ts)
 *
 * Decision 40.
 */
import { setMaxListeners } from 'node:events';
import { join } from 'node:path';
import { Coalescer } from '../../util/coalescer.js';
import type { Clock } from '../../env/clock.js';
import { parseIpv4 } from '../../env/net.js';
import type { Net } from '../../env/net.js';
import { readControl, writeControl } from '../../env/os/control_access.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { FencedConfig } from './config.js';
import { powerOff } from './agent.js';
import type { FenceDevice } from './agent_table.js';
import type { ChildContext } from './child.js';
import { runChild } from './child.js';

/** Several of these fit into the leader's shortest wait, 15 s. */
const PROGRESS_MS = 3000;

export interface FenceRequest {
  /** the mount whose server made the request */
  ident: string;
  dir: string;
  rid: string;
  ipv4Addr: string;
  reason: string;
}

export interface FenceSetup extends FencedConfig {
  /** Empty without a table. */
  devices: readonly FenceDevice[];
}

export interface FenceJobDeps {
  clock: Clock;
  net: Pick<Net, 'isLocal'>;
  /** The current configuration. */
  setup(): FenceSetup;
  /** Runs after a power-off. @returns null if the mount is silent, else the failure */
  verifyOff(request: FenceRequest): Promise<string | null>;
  /** Called before a job starts. */
  starting?(): void;
  failed?(request: FenceRequest, failure: string): void;
  out(text: string): void;
  err(text: string): void;
}

export function requestLine(r: FenceRequest): string {
  return `server ${r.ident} fencing rid ${r.rid} at IP ${r.ipv4Addr} for ${r.reason}`;
}

async function isOpen(r: FenceRequest): Promise<boolean> {
  const files = await readControl(r.dir, ['fenced', 'error']);
  return files?.get('fenced') === '0' && files.get('error') === '0';
}

/** The result of a step that did not run, because its request is no longer open. */
const CLOSED = Symbol('closed');
/** Null for success, else the failure. */
type Outcome = string | null | typeof CLOSED;

export class FenceJobs {
  private readonly stopping = new AbortController();
  /** By the request's directory. */
  private readonly jobs = new Map<string, Promise<void>>();
  private running = 0;
  private readonly queue: (() => void)[] = [];
  /** By address. */
  private readonly powerOffs = new Map<number, Coalescer<FenceRequest, Outcome>>();
  /** Directories of the open requests for this host that are left to the leader. */
  private readonly leftToLeader = new Set<string>();

  constructor(private readonly d: FenceJobDeps) {
    // Every running child listens.
    setMaxListeners(0, this.stopping.signal);
  }

  get isStopping(): boolean {
    return this.stopping.signal.aborted;
  }

  get isIdle(): boolean {
    return this.jobs.size === 0;
  }

  /** Starts a job for each new request among those that `scan` finds open. */
  async poll(scan: () => Promise<FenceRequest[]>): Promise<void> {
    // The scan may read a request just before its job closes it.
    const busy = new Set(this.jobs.keys());
    const requests = await scan();
    for (const dir of this.leftToLeader) {
      if (!requests.some((r) => r.dir === dir)) this.leftToLeader.delete(dir);
    }
    for (const r of requests) {
      if (this.isStopping || busy.has(r.dir) || this.leftToLeader.has(r.dir)) continue;
      this.d.starting?.();
      this.jobs.set(r.dir, this.run(r).finally(() => { this.jobs.delete(r.dir); }));
    }
  }

  /** Cancels all jobs. Their requests stay open. */
  stop(): void {
    this.stopping.abort();
  }

  /** Resolves when the current jobs have ended. */
  async ended(): Promise<void> {
    await Promise.all(this.jobs.values());
  }

  private async run(r: FenceRequest): Promise<void> {
    const report = (): void => {
      timer = this.d.clock.after(PROGRESS_MS, report);
      // Upstream's module has no such file.
      writeControl(join(r.dir, 'progress'), '1').catch(() => undefined);
    };
    let timer = this.d.clock.after(0, report);
    if (this.running < this.d.setup().parallelMax) this.running++;
    else await new Promise<void>((go) => { this.queue.push(go); });
    try {
      if (!this.isStopping) await this.fence(r);
    } catch (e) {
      this.d.err(`error: rid ${r.rid}: ${asScoutfsError(e).message}`);
    } finally {
      timer.cancel();
      this.running--;
      while (this.queue.length > 0 && this.running < this.d.setup().parallelMax) {
        this.running++;
        this.queue.shift()?.();
      }
    }
  }

  private async fence(r: FenceRequest): Promise<void> {
    const { d } = this;
    const { run, devices } = d.setup();
    d.out(requestLine(r));
    let failure = run === '' ? 'no fence program' : await this.program(r);
    if (typeof failure === 'string' && devices.length > 0 && !this.isStopping) {
      if (run !== '') d.out(`rid ${r.rid}: ${failure}`);
      const addr = parseIpv4(r.ipv4Addr);
      if (d.net.isLocal(addr)) {
        d.out(`rid ${r.rid}: ${r.ipv4Addr} is this host: the leader fences the mount itself`);
        this.leftToLeader.add(r.dir);
        return;
      }
      failure = await this.powerOff(r, addr) ?? await d.verifyOff(r);
    }
    if (failure === CLOSED) {
      d.out(`rid ${r.rid}: the request is no longer open: not fencing ${r.ipv4Addr}`);
      return;
    }
    if (this.isStopping && failure !== null) {
      d.err(`error: rid ${r.rid}: stopped before ${run || 'the fence agent'} had finished`);
      return;
    }
    if (failure !== null) {
      d.err(`error: rid ${r.rid}: ${failure}`);
      d.failed?.(r, failure);
    }
    const flag = failure === null ? 'fenced' : 'error';
    if (await writeControl(join(r.dir, flag), '1')) d.out(`rid ${r.rid}: ${flag}`);
    else d.out(`rid ${r.rid}: ${flag}, but the request no longer exists`);
  }

  private async program(r: FenceRequest): Promise<Outcome> {
    if (!await isOpen(r)) return CLOSED;
    const { run, runArgs } = this.d.setup();
    const log = (stream: 'out' | 'err') => (text: string): void => {
      for (const line of text.trimEnd().split('\n')) this.d[stream](line);
    };
    const { status, how } = await runChild(run, runArgs,
      this.context({ SCOUTFS_FENCED_REQ_RID: r.rid, SCOUTFS_FENCED_REQ_IP: r.ipv4Addr }),
      { out: log('out'), err: log('err') });
    return status === 0 ? null : `${run} ${how}`;
  }

  /** The mounts of one host share a power-off, because a BMC accepts only a few sessions. */
  private powerOff(r: FenceRequest, addr: number): Promise<Outcome> {
    const host = this.powerOffs.get(addr) ??
      new Coalescer(Infinity, (waiting: FenceRequest[]) => this.powerOffFor(waiting, addr));
    this.powerOffs.set(addr, host);
    return host.request(r);
  }

  private async powerOffFor(waiting: readonly FenceRequest[], addr: number): Promise<Outcome[]> {
    // A mount may have stopped cleanly, or been fenced manually, while its request waited.
    const areOpen = await Promise.all(waiting.map(isOpen));
    const open = waiting.filter((_, i) => areOpen[i]);
    for (const r of open) this.d.out(`rid ${r.rid}: powering off ${r.ipv4Addr}`);
    const outcome = open.length === 0 ? CLOSED
      : await powerOff(this.d.setup().devices, addr, this.context());
    return waiting.map((r) => open.includes(r) ? outcome : CLOSED);
  }

  private context(variables: Record<string, string> = {}): ChildContext {
    const { exported, timeoutMs } = this.d.setup();
    return { clock: this.d.clock, env: { ...exported, ...variables }, timeoutMs,
      cancel: this.stopping.signal };
  }
}
