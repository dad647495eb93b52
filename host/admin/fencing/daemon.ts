/**
 * The daemon that handles fence requests by running the administrator's fence program, or the
 * standard fence agents.
 *
 * It polls <run directory>/<mount>/fence/<rid> of every mount of this host, and starts a job
 * (jobs.ts) for each request that is neither fenced nor in error. The poll never waits for
 * a job. While it has no job, it tests the fence devices (device_watch.ts).
 *
 * A failed request stops its server, and the next server repeats the request. The same happens if
 * this daemon is stopped during a job. A request may disappear at any moment, especially one that
 * the host handles itself because the mount was local. An unresponsive mount is skipped: it has no
 * working server that could request fencing.
 *
 * SIGHUP reloads the configuration; an invalid one is reported and the old one is kept. SIGTERM and
 * SIGINT stop the daemon and the running programs. Spec: cli.md 4, recovery.md 3.2, 3.3.
 */
import { timeText } from '../../env/clock.js';
import { runRoot } from '../../env/os/rundir.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { ToolIo } from '../io.js';
import { readAgentTable } from './agent_table.js';
import { loadedLines } from './check.js';
import { loadFencedConfig } from './config.js';
import { DeviceWatch } from './device_watch.js';
import type { FenceJobDeps, FenceRequest, FenceSetup } from './jobs.js';
import { FenceJobs } from './jobs.js';
import { findRequests } from './requests.js';
import type { FailedRequest } from './status.js';
import { removeStatus, writeDaemonStatus } from './status.js';

const FAILURES_MAX = 64;

export async function loadSetup(path: string): Promise<FenceSetup> {
  const config = loadFencedConfig(path);
  const { agentsPath } = config;
  return { ...config, devices: agentsPath === '' ? [] : await readAgentTable(agentsPath) };
}

export class Fenced {
  private readonly jobs: FenceJobs;
  private readonly watch: DeviceWatch;
  private failed: FailedRequest[] = [];
  private loadedSec: number;
  /** Ends the pause between two scans. */
  private wakeup = new AbortController();
  private readonly silent = new Set<string>();

  constructor(private readonly io: ToolIo, private readonly path: string,
    private config: FenceSetup, verifyOff: FenceJobDeps['verifyOff']) {
    const shared = { setup: () => this.config,
      out: (text: string) => { this.out(text); }, err: (text: string) => { this.err(text); } };
    this.loadedSec = io.env.clock.now().sec;
    this.watch = new DeviceWatch({ env: io.env, ...shared });
    this.jobs = new FenceJobs({ clock: io.env.clock, net: io.env.net, verifyOff, ...shared,
      starting: () => { this.watch.cancel(); },
      failed: (request, failure) => { this.noteFailure(request, failure); } });
  }

  async run(): Promise<void> {
    const { jobs } = this;
    const stop = (): void => {
      jobs.stop();
      this.wakeup.abort();
    };
    const signals = { SIGTERM: stop, SIGINT: stop, SIGHUP: () => { void this.reload(); } };
    for (const [name, fn] of Object.entries(signals)) process.on(name, fn);
    try {
      this.out(`started, ${this.path}, watching ${runRoot()}`);
      this.publish();
      this.describe();
      while (!jobs.isStopping) {
        this.wakeup = new AbortController();
        await jobs.poll(() => this.scan());
        if (jobs.isIdle) this.watch.poll();
        await this.io.env.clock.sleep(this.config.delayMs, this.wakeup.signal);
      }
    } finally {
      jobs.stop();
      this.watch.cancel();
      await Promise.all([jobs.ended(), this.watch.ended()]);
      this.changeStatus(removeStatus);
      for (const [name, fn] of Object.entries(signals)) process.off(name, fn);
    }
    this.out('stopped');
  }

  private out(text: string): void {
    this.io.out(`[${timeText(this.io.env.clock.now())}] ${text}`);
  }

  private err(text: string): void {
    this.io.err(`[${timeText(this.io.env.clock.now())}] ${text}`);
  }

  private describe(): void {
    for (const [name, value] of this.config.variables) this.out(`${name}=${value}`);
  }

  /** Fencing must continue on a host whose run directory is full. */
  private changeStatus(change: () => void): void {
    try {
      change();
    } catch (e) {
      this.err(`warning: cannot record the status for doctor: ${asScoutfsError(e).message}`);
    }
  }

  private publish(): void {
    const { loadedSec, failed } = this;
    const lines = loadedLines(this.config.devices);
    this.changeStatus(() => { writeDaemonStatus({ pid: process.pid, loadedSec, lines, failed }); });
  }

  private noteFailure({ rid, ipv4Addr: addr }: FenceRequest, failure: string): void {
    const others = this.failed.filter((earlier) => earlier.rid !== rid).slice(1 - FAILURES_MAX);
    this.failed = [...others, { rid, addr, sec: this.io.env.clock.now().sec, failure }];
    this.publish();
  }

  private async reload(): Promise<void> {
    try {
      this.config = await loadSetup(this.path);
      this.loadedSec = this.io.env.clock.now().sec;
      this.watch.cancel();
      this.publish();
      this.out(`configuration reloaded, ${this.path}`);
      this.describe();
    } catch (e) {
      this.err(`error: ${asScoutfsError(e).message}; keeping the old configuration`);
    }
    this.wakeup.abort();
  }

  private async scan(): Promise<FenceRequest[]> {
    const silent = new Set<string>();
    const requests = await findRequests((ident) => { silent.add(ident); });
    for (const ident of silent) {
      if (!this.silent.has(ident)) this.err(`mount ${ident} is not responding; skipping it`);
    }
    this.silent.clear();
    for (const ident of silent) this.silent.add(ident);
    return requests;
  }
}
