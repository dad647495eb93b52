/**
 * The manager's processes on the two hosts, and the faults that hit them at a step: kills of an
 * agent, a daemon or a host, stalls, and outages of a target.
 */
import { runAgent } from '../../../host/archiver/agent/agent.js';
import { runOnce } from '../../../host/archiver/agent/once.js';
import { Stop } from '../../../host/archiver/stop.js';
import type { Effects } from '../../../host/archiver/store/context.js';
import { Context } from '../../../host/archiver/store/context.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { makeLog } from '../../../host/observe/log.js';
import type { MemoryTarget } from '../memory_target.js';
import type { SimCluster, SimMount } from '../sim_cluster.js';
import { countBlocks } from '../sim_cluster.js';
import type { Faults } from './faults.js';
import { isOpenInAgent } from './faults.js';
import { Claims } from './helping.js';
import type { Oracles } from './oracles.js';
import { ProcessTarget } from './process_target.js';
import type { Process, Site } from './site.js';

export const VICTIMS = ['agent', 'daemon', 'target'] as const;
export type Victim = (typeof VICTIMS)[number];
export const HELPER_KILLED = 'runs that killed a helping agent';

/** Instead of random faults: this one, at a step that changes something. */
export interface OnlyFault {
  step: number;
  victim: Victim;
}

const CHANGING_STEP = new RegExp('^(setx|removex|touch|release|stage|move|write|truncate|create|'
  + 'unlink|sync|target (put|get|delete|abort|thaw).* [cn]/)');
/** The least delay of these steps at a site with slow links. */
const SLOW_STEP_MS: Partial<Record<string, number>> = { 'target put c/': 1000, read: 400 };
/** There, the first kill hits one of so many steps of helping agents: about two jobs. */
const AIMED_STEPS = 50;
const AFTERMATH_MS = 10_000;

export class Hosts {
  hasFaults = false;
  /** The steps that changed something while faults were on; with slow links, while helping. */
  steps = 0;
  /** The kinds of steps at which something was killed. */
  readonly killedAt = new Set<string>();
  /** Until then an agent can be stalled or waiting for its restart. */
  impairedUntilMs = 0;
  /** When the faults of a run with slow links can end. */
  enoughAtMs = Infinity;
  private readonly claims: Claims;
  /** Random faults begin after it, because helping needs two agents that work. */
  private readonly aimed: OnlyFault | undefined;

  constructor(private readonly site: Site, private readonly oracles: Oracles,
    private readonly faults: Faults, private readonly only?: OnlyFault) {
    this.claims = new Claims(site);
    const { below, pick } = site.random.setup;
    this.aimed = only ?? (site.hasSlowLinks
      ? { step: 1 + below(AIMED_STEPS), victim: pick(['agent', 'daemon']) } : undefined);
  }

  /** For an administrator's command. No fault is aimed at it, and its calls take no time. */
  commandEffects(): Effects {
    const process = this.spawn(0);
    process.volume.onStep = null;
    return this.effects(process);
  }

  /** Runs an agent, and starts another one after it is killed, as a service manager does. */
  startAgent(host: number): void {
    const { site, site: { clock } } = this;
    const process = this.spawn(host);
    let hasEnded = false;
    runAgent(this.effects(process), new Stop(clock)).catch((e: unknown) => {
      if (process.volume.mount.isUp) site.violate('progress', `an agent ended: ${String(e)}`);
    }).finally(() => { hasEnded = true; });
    const watch = (): void => {
      if (!hasEnded && !process.volume.isKilled) {
        clock.after(2000, watch);
        return;
      }
      process.volume.kill();
      // Sometimes for long enough that the other agent takes over.
      const delayMs = this.hasFaults && site.random.kills.below(4) === 0 ? 40_000 : 500;
      this.impairedUntilMs = Math.max(this.impairedUntilMs, site.nowMs + delayMs);
      clock.after(delayMs, () => { this.startAgent(host); });
    };
    watch();
  }

  /** A third agent for all shares, as from cron. */
  async runOnce(): Promise<void> {
    const { site } = this;
    const process = this.spawn(site.random.faults.below(2));
    site.count('once');
    try {
      await using ctx = await Context.open(this.effects(process));
      await runOnce(ctx);
    } catch (e) {
      site.trace(`once: ${asScoutfsError(e).message}`);
    }
    process.volume.kill();
  }

  /** Both hosts fail, and come up with another volume. The agents then start by themselves. */
  replaceVolume(cluster: SimCluster): void {
    const { site } = this;
    for (const mount of site.mounts) {
      for (const process of [...mount.processes]) process.kill();
      mount.crash();
    }
    cluster.capacityBytes = site.cluster.capacityBytes;
    site.cluster = cluster;
    site.mounts = [cluster.mount(), cluster.mount()];
    this.oracles.attach();
  }

  /**
   * Gives the targets what a command has written to their frozen copies.
   * @returns the checks that need the names of the new volume's files
   */
  publish(copies: ReadonlyMap<string, MemoryTarget>): (() => void)[] {
    const process = this.spawn(0);
    const checks: (() => void)[] = [];
    for (const [name, { objects, wholeReads }] of copies) {
      const target = this.site.target(name);
      for (const key of [...target.objects.keys()].filter((each) => !objects.has(each))) {
        this.oracles.deleting(target, key, process);
        target.objects.delete(key);
      }
      for (const [key, object] of [...objects].filter(([each]) => !target.objects.has(each))) {
        this.oracles.putStarted(target, key, process);
        this.oracles.noteStored(target, key, object.bytes, process);
        checks.push(() => { this.oracles.checkPlacement(target, key, process); });
        target.objects.set(key, object);
        if (wholeReads.has(key)) this.oracles.readBack(target, key, object.bytes, process);
      }
    }
    return checks;
  }

  private spawn(host: number): Process {
    const process = { host, volume: (this.site.mounts[host] as SimMount).volume(), stalls: [] };
    const { volume } = process;
    volume.onStep = (op) => this.step(process, op);
    if (this.site.singleCallHosts.includes(host)) volume.batch = null;
    if (volume.batch !== null) volume.batch.refuses = () => this.site.random.delays.below(10) === 0;
    this.oracles.processes.set(process.volume, process);
    return process;
  }

  private effects(process: Process): Effects {
    const { site } = this;
    const { volume, host } = process;
    return {
      ...site.effects(volume, site.hostClocks[host === 0 ? 0 : 1]),
      process: { host: `host${host}`, pid: 1 },
      log: makeLog('info', (level, text) => {
        site.trace(`mount ${volume.mount.rid} ${level}: ${text}`);
        if (/assertion|is not a function|of (undefined|null)|malformed/.test(text) ||
          (text.includes('part is lost on all targets') && !site.hasLostParts)) {
          site.violate('progress', `the agent logged: ${text}`);
        }
        for (const word of ['new copy', 'cold storage', 'bad copy', 'standby:', 'taking back']) {
          if (text.includes(word)) site.count(word);
        }
      }),
      openTarget: ({ name }) => {
        const target = site.target(name);
        return new ProcessTarget(target, this.oracles, process, async (op, key) => {
          if (!volume.isKilled && volume.onStep !== null) await this.step(process, op, target, key);
          if (volume.isKilled) await new Promise(() => undefined);
          if (op.startsWith('target put') && site.cutOff.get(name) === host) {
            throw new TargetError('down', name, 'no such device');
          }
        });
      },
    };
  }

  private step(process: Process, op: string, target?: MemoryTarget, key = ''):
  Promise<void> | undefined {
    const { site, site: { clock }, aimed, only } = this;
    const { kills, delays } = site.random;
    const isChange = CHANGING_STEP.test(op) && !op.includes('arc.agent.');
    const { rid } = process.volume.mount;
    if (isChange) site.trace(`mount ${rid} ${op} ${target?.name ?? ''} ${key}`);
    const isHelping = this.claims.isHelping(process, op);
    const isCounted = isChange && (isHelping || !site.hasSlowLinks);
    const isSpared = only !== undefined || this.steps < (aimed?.step ?? 0);
    const oneIn = !isChange ? 10_000 : !site.hasSlowLinks ? 200 : isHelping ? 50 : 600;
    let victim: Victim | undefined;
    if (this.hasFaults && isCounted && ++this.steps === aimed?.step) {
      ({ victim } = aimed);
      if (site.hasSlowLinks) this.enoughAtMs = site.nowMs + AFTERMATH_MS;
    } else if (this.hasFaults && !isSpared && (isChange ? kills : delays).below(oneIn) === 0) {
      victim = VICTIMS[kills.below(5)];
      if (victim === undefined) this.stall(process);
    }
    if (victim !== undefined) this.kill(victim, process, op, target, isHelping);
    const stalledMs = (process.stalls.at(-1)?.untilMs ?? 0) - site.nowMs;
    if (stalledMs > 0) return clock.sleep(stalledMs);
    const slowMs = this.hasFaults && site.hasSlowLinks ? SLOW_STEP_MS[op] : undefined;
    if (slowMs !== undefined) return clock.sleep(slowMs + delays.below(slowMs));
    return delays.below(isChange ? 3 : 40) === 0 ? clock.sleep(delays.below(40)) : undefined;
  }

  /** SIGSTOP, sometimes for longer than a takeover or than `abandonMs`. */
  private stall(process: Process): void {
    const { site, site: { nowMs } } = this;
    const { below } = site.random.kills;
    if ((process.stalls.at(-1)?.untilMs ?? 0) > nowMs) return;
    site.count('stalls');
    const untilMs = nowMs + below(below(4) === 0 ? 100_000 : 8000);
    process.stalls.push({ fromMs: nowMs, untilMs });
    this.impairedUntilMs = Math.max(this.impairedUntilMs, untilMs);
    site.trace(`fault: stall on mount ${process.volume.mount.rid} until ${untilMs}`);
  }

  private kill(victim: Victim, process: Process, op: string, target: MemoryTarget | undefined,
    isHelping: boolean): void {
    const { site } = this;
    const { below, pick } = site.random.kills;
    site.trace(`fault: kill ${victim} of mount ${process.volume.mount.rid} at ${op}`);
    site.count(`killed ${victim}`);
    if (isHelping) site.count(`killed ${victim} while helping`);
    if (isHelping && victim !== 'target') site.counts[HELPER_KILLED] = 1;
    this.killedAt.add(`${victim} at ${op.replace(/[.:](near|far|new|\d).*|(?<=resume).*/, '')}`);
    if (victim === 'agent') process.volume.kill();
    else if (victim === 'daemon') this.crash(process.volume.mount);
    else this.faults.disturb(target ?? site.target(pick(site.survivors)), below(3));
  }

  private crash(mount: SimMount): void {
    if (!mount.isUp) return;
    const { site, site: { cluster } } = this;
    // Half of the time the whole host fails.
    if (site.random.kills.below(2) === 0) {
      for (const process of [...mount.processes]) process.kill();
    }
    mount.crash((ino) => {
      const before = mount.undo.get(ino);
      return !!before && countBlocks(before, 'offline') === 0 && !isOpenInAgent(cluster, ino);
    });
    site.mounts[site.mounts.indexOf(mount)] = cluster.mount();
    site.history.observe(cluster, true);
  }
}
