/**
 * `scoutfs fenced`, also `scoutfs-fenced`: the daemon that handles fence requests by running the
 * administrator's fence program, or the standard fence agents (cli/fencing/).
 *
 * It polls <run directory>/<mount>/fence/<rid> of every mount of this host, and starts a job
 * (fencing/jobs.ts) for each request that is neither fenced nor in error. The poll never waits for
 * a job.
 *
 * A failed request stops its server, and the next server repeats the request. The same happens if
 * this daemon is stopped during a job. A request may disappear at any moment, especially one that
 * the host handles itself because the mount was local. An unresponsive mount is skipped: it has no
 * working server that could request fencing.
 *
 * SIGHUP reloads the configuration; an invalid one is reported and the old one is kept. SIGTERM and
 * SIGINT stop the daemon and the running programs. Spec: cli.md 4, recovery.md 3.2, 3.3.
 */
import { join } from 'node:path';
import { timeText } from '../../env/clock.js';
import { readControl } from '../../env/os/control_access.js';
import { controlDirOf, listMounts, runRoot } from '../../env/os/rundir.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { FENCED_CONFIG_DEFAULT, FENCED_CONFIG_VARIABLE, loadFencedConfig } from
  '../../admin/fencing/config.js';
import { readAgentTable } from '../../admin/fencing/agent_table.js';
import { checkDevices } from '../../admin/fencing/check.js';
import type { FenceRequest, FenceSetup } from '../../admin/fencing/jobs.js';
import { FenceJobs, requestLine } from '../../admin/fencing/jobs.js';

/** Maximum delay before a signal is noticed. */
const PIECE_MS = 100;

async function loadSetup(path: string): Promise<FenceSetup> {
  const config = loadFencedConfig(path);
  const { agentsPath } = config;
  return { ...config, devices: agentsPath === '' ? [] : await readAgentTable(agentsPath) };
}

/** The configuration file to read. */
function configPath(args: Args): string {
  return args.value('config') ?? process.env[FENCED_CONFIG_VARIABLE] ?? FENCED_CONFIG_DEFAULT;
}

/** The pending requests in a control tree's files. */
export function openRequests(ident: string, dir: string, files: ReadonlyMap<string, string>):
FenceRequest[] {
  const found: FenceRequest[] = [];
  for (const [path, fenced] of files) {
    const name = /^fence\/([0-9a-f]{16})\/fenced$/.exec(path)?.[1];
    if (name === undefined) continue;
    const file = (f: string): string | undefined => files.get(`fence/${name}/${f}`)?.trim();
    const [rid, ipv4Addr] = [file('rid'), file('ipv4_addr')];
    // the request disappeared while it was being read
    if (rid === undefined || ipv4Addr === undefined || file('error') === undefined) continue;
    if (fenced.trim() === '1' || file('error') === '1') continue;
    found.push({ ident, dir: join(dir, 'fence', name), rid, ipv4Addr,
      reason: file('reason') ?? 'unknown' });
  }
  return found;
}

/** All pending requests on this host. Calls `silent` for each unresponsive mount. */
export async function findRequests(silent: (ident: string) => void): Promise<FenceRequest[]> {
  const mounts = listMounts().filter((m) => m.alive);
  const perMount = await Promise.all(mounts.map(async ({ ident }) => {
    const dir = controlDirOf(ident);
    const files = await readControl(dir, ['fence/*/*']);
    if (files === null) silent(ident);
    return files === null ? [] : openRequests(ident, dir, files);
  }));
  return perMount.flat();
}

class Fenced {
  private readonly jobs: FenceJobs;
  /** Scan again without waiting. */
  private hurry = false;
  private readonly silent = new Set<string>();

  constructor(private readonly io: CommandIo, private readonly path: string,
    private config: FenceSetup) {
    this.jobs = new FenceJobs({ clock: io.env.clock, net: io.env.net, setup: () => this.config,
      out: (text) => { this.out(text); }, err: (text) => { this.err(text); } });
  }

  async run(): Promise<void> {
    const { jobs } = this;
    const signals = { SIGTERM: () => { jobs.stop(); }, SIGINT: () => { jobs.stop(); },
      SIGHUP: () => { void this.reload(); } };
    for (const [name, fn] of Object.entries(signals)) process.on(name, fn);
    try {
      this.out(`started, ${this.path}, watching ${runRoot()}`);
      this.describe();
      while (!jobs.isStopping) {
        await jobs.poll(() => this.scan());
        await this.pause(this.config.delayMs);
      }
    } finally {
      jobs.stop();
      await jobs.ended();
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

  private isHurried(): boolean {
    return this.hurry;
  }

  private async reload(): Promise<void> {
    try {
      this.config = await loadSetup(this.path);
      this.out(`configuration reloaded, ${this.path}`);
      this.describe();
    } catch (e) {
      this.err(`error: ${asScoutfsError(e).message}; keeping the old configuration`);
    }
    this.hurry = true;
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

  /** Sleeps in short steps, because a pending timer keeps the process alive. */
  private async pause(ms: number): Promise<void> {
    this.hurry = false;
    for (let waitedMs = 0; waitedMs < ms && !this.jobs.isStopping && !this.isHurried();
      waitedMs += PIECE_MS) {
      await this.io.env.clock.sleep(Math.min(PIECE_MS, ms - waitedMs));
    }
  }
}

async function dryRun(io: CommandIo, path: string, config: FenceSetup): Promise<void> {
  io.out(`configuration ${path}`);
  for (const [name, value] of config.variables) io.out(`  ${name}=${value}`);
  const mounts = listMounts().filter((m) => m.alive);
  io.out(`local mounts under ${runRoot()}: ${mounts.length}`);
  const silent: string[] = [];
  const requests = await findRequests((ident) => { silent.push(ident); });
  for (const ident of silent) io.out(`  ${ident} is not responding`);
  const steps = [
    ...config.run === '' ? [] : [[config.run, ...config.runArgs].join(' ')],
    ...config.agentsPath === '' ? [] : [`the host's agents in ${config.agentsPath}`],
  ];
  io.out(`requests: ${requests.length}; would run for each: ${steps.join('; if that fails, ')}`);
  for (const r of requests) io.out(`  ${requestLine(r)}`);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const path = configPath(args);
  const config = await loadSetup(path);
  if (args.flag('check')) {
    if (config.devices.length === 0) {
      throw errnoError('EINVAL', `${path}: SCOUTFS_FENCED_AGENTS is not set, so there is no ` +
        'fence device to check; --dry-run validates a fence program');
    }
    const context = { clock: io.env.clock, env: config.exported, timeoutMs: config.timeoutMs };
    return await checkDevices(io, config.devices, context, config.parallelMax) ? 0 : 1;
  }
  if (args.flag('dry-run')) await dryRun(io, path, config);
  else await new Fenced(io, path, config).run();
  return 0;
}

export const fencedCommand: CommandSpec = {
  name: 'fenced',
  group: 'Cluster key and fencing',
  args: [],
  description: 'Run the fence agent for the mounts of this host',
  options: [
    { short: 'c', long: 'config', value: 'FILE',
      description: `Configuration (default: ${FENCED_CONFIG_VARIABLE}, else ${
        FENCED_CONFIG_DEFAULT})` },
    { short: 'n', long: 'dry-run',
      description: 'Check the configuration, show pending requests and the command, and exit' },
    { long: 'check',
      description: 'Query the power status of every host in the table of fence devices, and exit' },
  ],
  usageStatus: 2,
  run,
};
