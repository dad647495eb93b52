/**
 * The agents, commands and faults of a run whose targets take real time (`progress.ts`).
 *
 * Invariant: timeouts, leases and the intervals of catalogue parts and gathering are the product's
 * defaults. Only sizes are scaled down, and with slow targets the rate of polls and heartbeats.
 */
import { runAgent } from '../../../host/archiver/agent/agent.js';
import { runOnce } from '../../../host/archiver/agent/once.js';
import { Stop } from '../../../host/archiver/stop.js';
import type { Effects } from '../../../host/archiver/store/context.js';
import { Context } from '../../../host/archiver/store/context.js';
import { DEFAULT_TUNING } from '../../../host/archiver/tuning.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { makeLog } from '../../../host/observe/log.js';
import type { SimMount } from '../sim_cluster.js';
import type { NoDrive } from './process_target.js';
import { ProcessTarget } from './process_target.js';
import type { TargetTiming } from './profiles.js';
import type { Process, Site } from './site.js';

const SIZES = { containerBytes: 100_000, segmentBytes: 65_536, smallBytes: 16_384 };
const WASTED_PART = /catalogue part.*(is void|target tape: does not respond)/;

export class TimedHosts {
  /** When the last fault ends. */
  impairedUntilMs = 0;
  private readonly agents: Process[] = [];

  /** @param noDrive of the first host, for the target `tape` */
  constructor(private readonly site: Site, private readonly timings: readonly TargetTiming[],
    private readonly pollMs: number, private readonly noDrive?: NoDrive) {
    if (pollMs <= DEFAULT_TUNING.heartbeatMs) return;
    // An agent polls up to four times as often while a process waits for space.
    site.hostClocks[1].after = (delayMs, fn) =>
      site.clock.after(delayMs < pollMs / 4 ? delayMs : Math.max(delayMs, pollMs), fn);
  }

  startAgent(host: number): void {
    const { site, site: { clock } } = this;
    const process = this.agents[host] = this.spawn(host);
    runAgent(this.effects(process), new Stop(clock)).catch((e: unknown) => {
      site.violate('progress', `an agent ended: ${String(e)}`);
    });
  }

  /** Runs an administrator's command in its own process. */
  async command<T>(work: (ctx: Context) => Promise<T>, process = this.spawn(0)): Promise<T> {
    await using ctx = await Context.open(this.effects(process));
    return await work(ctx);
  }

  /** Starts a random fault that lasts for `ms`. */
  injectFault(ms: number): void {
    const { site, site: { clock, nowMs } } = this;
    const { pick } = site.random.faults;
    const agent = pick(this.agents);
    const timing = pick(this.timings);
    const [name, inject] = pick(Object.entries({
      'killed agent': () => {
        if (agent.volume.isKilled) return;
        agent.volume.kill();
        clock.after(ms, () => { this.startAgent(agent.host); });
      },
      'killed command': () => {
        const process = this.spawn(agent.host);
        this.command((ctx) => runOnce(ctx), process)
          .catch((e: unknown) => { site.trace(`once: ${asScoutfsError(e).message}`); });
        clock.after(ms, () => { process.volume.kill(); });
      },
      stalls: () => { agent.stalls.push({ fromMs: nowMs, untilMs: nowMs + ms }); },
      'hung target': () => { timing.hungUntilMs = nowMs + ms; },
      outages: () => {
        timing.target.failing = 'down';
        clock.after(ms, () => { timing.target.failing = null; });
      },
    }));
    site.trace(`fault: ${name} (host ${agent.host} or ${timing.target.name}) for ${ms} ms`);
    site.count(name);
    inject();
    this.impairedUntilMs = Math.max(this.impairedUntilMs, nowMs + ms);
  }

  effects(process = this.spawn(this.noDrive ? 1 : 0)): Effects {
    const { site, pollMs } = this;
    const { volume, host } = process;
    const [, clock] = site.hostClocks;
    return {
      ...site.effects(volume, clock), process: { host: `host${host}`, pid: 1 }, catalogue: {},
      tuning: { ...SIZES, pollMs, waiterBusyPollMs: pollMs / 4, waiterIdlePollMs: pollMs },
      log: makeLog('info', (level, text) => {
        site.trace(`host ${host} ${level}: ${text}`);
        if (this.impairedUntilMs > 0 || !WASTED_PART.test(text)) return;
        site.violate('progress', `before any fault, an agent logged: ${text}`);
      }),
      openTarget: ({ name }) => {
        const timing = this.timings.find(({ target }) => target.name === name) as TargetTiming;
        return new ProcessTarget(timing.target, null, process, async (op, key) => {
          await volume.step(op);
          const verb = /^target (\w+) \S+$/.exec(op)?.[1];
          if (verb === undefined) return;
          const startMs = site.nowMs;
          await timing.request(verb, key);
          await volume.step(op);
          if (!key.includes('/') || key.startsWith('n/owner.')) return;
          site.trace(`host ${host} ${verb} ${name}:${key} took ${site.nowMs - startMs} ms`);
          if (verb === 'put') site.count(key.startsWith('n/') ? 'parts' : 'containers');
        }, host === 0 && name === 'tape' ? this.noDrive : undefined);
      },
    };
  }

  private spawn(host: number): Process {
    const { site } = this;
    const process: Process = { host, volume: (site.mounts[host] as SimMount).volume(), stalls: [] };
    if (site.singleCallHosts.includes(host)) process.volume.batch = null;
    process.volume.onStep = (op) => {
      if (/^setxattr .*arc\.reply\./.test(op)) site.count('served calls');
      const stalledMs = (process.stalls.at(-1)?.untilMs ?? 0) - site.nowMs;
      return stalledMs > 0 ? site.clock.sleep(stalledMs) : undefined;
    };
    return process;
  }
}
