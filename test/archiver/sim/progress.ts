/**
 * One seeded run of two or three agents against targets with real delays (`profiles.ts`), and the
 * progress oracle: without faults, everything ends within a bound that follows from the profiles.
 *
 *   chaos    users overfill the data device, while processes are killed or stopped and targets
 *            fail or hang. When the faults end, every waiter must be served.
 *   load     users overfill it again, and read, append to and rename released files.
 *            Every call must succeed in time.
 *   release  every file must be released on request, and a reader must then get it
 *
 * After each of the first two, a rebuild from any one target must soon return all of its files,
 * which shows that they are copied and catalogued.
 */
import { FileCommands } from '../../../host/archiver/commands/file_commands.js';
import { initArchive, readPolicy } from '../../../host/archiver/commands/setup.js';
import { MINUTE_MS, SECOND_MS } from '../../../host/archiver/tuning.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { QueueingTarget } from '../queueing_target.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster, contentsOf, countBlocks } from '../sim_cluster.js';
import { Commands } from './commands.js';
import { policyKeys } from './forms.js';
import { userFiles } from './history.js';
import type { Profile, ProfileName } from './profiles.js';
import { PROFILES, TargetTiming } from './profiles.js';
import { Site } from './site.js';
import type { Stream } from './streams.js';
import { TimedHosts } from './timed_hosts.js';
import type { RunOptions, RunResult } from './world.js';

/** The seeds take these sets of targets in turn. */
export const SETUPS: readonly (readonly ProfileName[])[] = [
  ['directory'], ['tape'], ['s3'], ['directory', 'tape'], ['remote'], ['cold'],
  ['directory', 's3'], ['directory', 'remote'], ['s3', 'cold'], ['s3', 'tape'], ['remote', 'tape'],
];

const DEVICE_BYTES = 64 * 4096;
const FILE_BYTES_MAX = 30_000;
const AFTER_MS = MINUTE_MS;
/** From the manual: the interval of catalogue parts, and the time that files gather for a tape. */
const PERIOD_MS = 10 * MINUTE_MS;
/** The takeover of a dead agent's shares, and the back-off after an error. */
const TAKEOVER_MS = 2 * MINUTE_MS;
/**
 * A *round* empties the data device once. It uploads and reads back about six containers and a
 * part for each agent, and each of those comes with a listing and reads of the marker.
 */
const ROUND = { transfers: 15, requests: 60, polls: 10 };
/** A waiter can just miss one round, and lose the space of the next to other waiters. */
const ROUNDS_MAX = 3;

class ProgressRun {
  private readonly site: Site;
  private readonly names: readonly ProfileName[];
  private readonly hosts: TimedHosts;
  private readonly roundMs: number;
  private readonly thawMs: number;
  private readonly gatherMs: number;
  /** What the users have written, by path. */
  private readonly files = new Map<string, Buffer>();
  private readonly calls = new Set<{ what: string; sinceMs: number; extraMs: number }>();
  private isChaos = true;
  private serial = 0;

  constructor({ seed, trace, ignore, remote = false }: RunOptions) {
    const site = this.site = new Site(seed, trace, ignore);
    const setups = SETUPS.filter((names) => !remote || names.includes('tape'));
    // The first remote run has only the tape, so every read needs the other host.
    this.names = setups[(remote ? seed - 1 : seed) % setups.length] ?? [];
    const profiles = this.names.map((name): Profile => PROFILES[name]);
    for (const name of this.names) site.addTarget(name, name === 'cold');
    if (remote) site.targets.set('tape', new QueueingTarget('tape', site.clock));
    const timings = this.names.map((name) =>
      new TargetTiming(site, site.target(name), PROFILES[name]));
    const targetsMs = profiles.reduce((sum, { request, transfer }) =>
      sum + ROUND.requests * request[1] + ROUND.transfers * (transfer?.[1] ?? 0), 0);
    this.thawMs = Math.min(...profiles.map(({ thaw }) => (thaw ? thaw[2] + PERIOD_MS : 0)));
    this.gatherMs = profiles.some((profile) => profile.hasOneDrive) ? PERIOD_MS : 0;
    // Polling is nearly all of the cost of a simulated hour.
    const pollMs = targetsMs > 5 * MINUTE_MS || this.names.includes('cold') ? 20 * SECOND_MS
      : targetsMs > MINUTE_MS ? 10 * SECOND_MS : site.random.setup.pick([1, 3, 3]) * SECOND_MS;
    this.roundMs = targetsMs + ROUND.polls * pollMs;
    this.hosts = new TimedHosts(site, timings, pollMs,
      !remote ? undefined : seed % 3 === 0 ? 'failing' : 'announced');
    const [clock] = site.hostClocks;
    clock.sleep = (delayMs) => site.clock.sleep(Math.max(delayMs, pollMs / 2));
    site.cluster = Object.assign(new SimCluster(clock),
      { capacityBytes: DEVICE_BYTES, writersWait: true });
    const mounts = site.random.setup.pick([2, 2, 2, 3]);
    site.mounts = Array.from({ length: mounts }, () => site.cluster.mount());
    site.settings = { after: 0, stay: 0, idle: 'never', keep: 0, parallel: 1, verifyOnline: 'never' };
  }

  private get random(): Stream {
    return this.site.random.workload;
  }

  async run(): Promise<RunResult> {
    const { site, site: { violations, counts }, hosts, names } = this;
    site.trace(`${site.mounts.length} agents, ${names.join()}; a round is ${this.roundMs} ms`);
    const targets = names.map((name) =>
      `${name}: {${policyKeys(name, site.formOf(name), PROFILES[name].location)}}`);
    await site.clock.until(initArchive(hosts.effects(), readPolicy(
      Buffer.from(`targets: {${targets.join(', ')}}\nafter: ${AFTER_MS / 1000}s\n`), 'policy')));
    for (const host of site.mounts.keys()) hosts.startAgent(host);
    await site.clock.advance(MINUTE_MS);
    for (const phase of ['chaos', 'archived', 'load', 'archived', 'release'] as const) {
      site.trace(`phase: ${phase}`);
      if (violations.length === 0) await this[phase]();
    }
    site.count('space waits', site.cluster.spaceWaits);
    site.count('minutes', Math.round(site.nowMs / MINUTE_MS));
    return { violations, counts, traits: names, killedAt: new Set(), steps: 0 };
  }

  private get limitMs(): number {
    // A copy that a target has missed during a fault can have only a cold source.
    const repairMs = this.isChaos && this.thawMs === 0 && 'thaws' in this.site.counts
      ? PROFILES.cold.thaw[2] + PERIOD_MS : 0;
    return TAKEOVER_MS + ROUNDS_MAX * this.roundMs + repairMs;
  }

  private async chaos(): Promise<void> {
    const { site, hosts } = this;
    const { below, pick } = site.random.faults;
    const users = this.work(1.1 * DEVICE_BYTES);
    for (let count = below(6); count > 0; count--) {
      await site.clock.advance(below(this.roundMs / 3));
      hosts.injectFault(below(pick([5 * SECOND_MS, MINUTE_MS, MINUTE_MS, 15 * MINUTE_MS])));
    }
    await this.watch(users);
    await site.clock.advance(Math.max(0, hosts.impairedUntilMs - site.nowMs));
  }

  private load(): Promise<void> {
    this.isChaos = false;
    return this.watch(this.work(DEVICE_BYTES));
  }

  /** Waits until a rebuild from each target returns all files. */
  private async archived(): Promise<void> {
    const { site } = this;
    const startMs = site.nowMs;
    for (const name of this.names) {
      let [objects, lacking] = ['', '' as string | undefined];
      for (;;) {
        const parts = [...site.target(name).objects.keys()].filter((key) => !key.startsWith('c/'));
        if (parts.join() !== objects) lacking = await this.unrecoverable(name);
        objects = parts.join();
        if (lacking === undefined) break;
        const limitMs = AFTER_MS + this.gatherMs + PERIOD_MS + this.limitMs;
        if (site.nowMs > startMs + limitMs) {
          site.violate('progress', `after ${limitMs / 1000} s, a rebuild from ${name}: ${lacking}`);
          return;
        }
        await site.clock.advance(MINUTE_MS);
      }
      site.count(`rebuilds from ${name}`);
    }
  }

  private async unrecoverable(name: string): Promise<string | undefined> {
    const only = [name];
    const rebuilt = await new Commands(this.site, () => this.hosts.effects())
      .rebuild({ targets: only, one: only, pin: only, rest: only });
    if (typeof rebuilt === 'string') return rebuilt;
    const nodes = new Map(userFiles(rebuilt.staged).map(({ path, node }) => [path, node]));
    const lacking = [...this.files].find(([path, bytes]) => {
      const node = nodes.get(path);
      return !node || countBlocks(node, 'offline') > 0 || !contentsOf(node).equals(bytes);
    });
    return lacking && `${lacking[0]} is missing or outdated`;
  }

  private async release(): Promise<void> {
    const { site } = this;
    // The command then needs a catalogue part.
    for (const path of [...this.files.keys()]) this.rename(this.random.pick(site.mounts), path);
    await this.watch(this.call('archive release', 0, () => this.hosts.command(async (ctx) => {
      const files = userFiles(site.cluster).map(({ path, node }) => ({ path, ino: node.ino }));
      await FileCommands.run(ctx, (commands) =>
        commands.release(files, ({ path }, result) => {
          if ('reason' in result) throw new Error(`${path}: ${result.reason}`);
        }));
    })));
    await this.watch(Promise.all(site.mounts.map((mount) =>
      this.read(mount, this.random.pick([...this.files.keys()])))));
  }

  /** A writer on each mount, and one user of released files. */
  private async work(bytes: number): Promise<void> {
    const { site, random: { below } } = this;
    let leftBytes = bytes;
    const writers = site.mounts.map(async (mount) => {
      while (leftBytes > 0) {
        const length = 1 + below(FILE_BYTES_MAX);
        leftBytes -= length;
        await this.append(mount, `f${++this.serial}`, length);
        await site.clock.sleep(below(2 * SECOND_MS));
      }
    });
    while (leftBytes > 0) {
      await site.clock.sleep(below(this.roundMs / 4));
      const mount = this.random.pick(site.mounts);
      const released = userFiles(site.cluster).filter((f) => countBlocks(f.node, 'offline') > 0);
      // Each thaw costs hours, and the last phase has one anyway.
      if (released.length === 0 || (this.thawMs > 0 && below(8) > 0)) continue;
      const { path } = this.random.pick(released);
      await (below(2) === 0 ? this.read(mount, path) : this.append(mount, path, 100));
      this.rename(mount, path);
    }
    await Promise.all(writers);
  }

  private rename(mount: SimMount, path: string): void {
    const to = `f${++this.serial}`;
    mount.rename(path, to);
    this.files.set(to, this.files.get(path) as Buffer);
    this.files.delete(path);
  }

  private append(mount: SimMount, path: string, length: number): Promise<void> {
    const before = this.files.get(path) ?? Buffer.alloc(0);
    const bytes = Buffer.alloc(length, `${++this.serial};`);
    return this.call(`the write to ${path}`, before.length > 0 ? this.thawMs : 0, async () => {
      await mount.write(path, bytes, before.length);
      this.files.set(path, Buffer.concat([before, bytes]));
    });
  }

  private read(mount: SimMount, path: string): Promise<void> {
    return this.call(`the read of ${path}`, this.thawMs, async () => {
      const bytes = await mount.read(path);
      this.site.count('reads');
      if (this.files.get(path)?.equals(bytes) !== true) this.site.violate('read', `${path} differs`);
    });
  }

  /** A call must succeed. Only a fault can make a writer fail, with ENOSPC. */
  private async call(what: string, extraMs: number, work: () => Promise<void>): Promise<void> {
    const { site } = this;
    const call = { what, sinceMs: site.nowMs, extraMs };
    this.calls.add(call);
    try {
      await work();
    } catch (e) {
      const { errno, message } = asScoutfsError(e);
      const { impairedUntilMs } = this.hosts;
      const isExcused = errno === 'ENOSPC' && this.isChaos && impairedUntilMs > 0 &&
        site.nowMs < impairedUntilMs + TAKEOVER_MS + this.roundMs;
      if (isExcused) site.count('failed writers');
      else site.violate('progress', `${what} failed after ${site.nowMs - call.sinceMs} ms: ${message}`);
    }
    site.trace(`${what} took ${site.nowMs - call.sinceMs} ms`);
    this.calls.delete(call);
  }

  /** Lets time pass until `work` has ended, or a call is overdue. */
  private async watch(work: Promise<unknown>): Promise<void> {
    const { site } = this;
    let hasEnded = false as boolean;
    void work.finally(() => { hasEnded = true; });
    while (!hasEnded && site.violations.length === 0) {
      await site.clock.advance(5 * SECOND_MS);
      for (const { what, sinceMs, extraMs } of this.calls) {
        const limitMs = this.limitMs + extraMs;
        if (site.nowMs <= Math.max(sinceMs, this.hosts.impairedUntilMs) + limitMs) continue;
        site.violate('progress', `${what} has not ended after ${limitMs / 1000} s without faults`);
      }
    }
  }
}

export function simulateProgress(options: RunOptions): Promise<RunResult> {
  return new ProgressRun(options).run();
}
