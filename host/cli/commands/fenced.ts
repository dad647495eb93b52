/**
 * `scoutfs fenced`, also `scoutfs-fenced`: runs the fence daemon (admin/fencing/), or checks its
 * configuration. Spec: cli.md 4.
 */
import { Fenced, loadSetup } from '../../admin/fencing/daemon.js';
import { findRequests } from '../../admin/fencing/requests.js';
import { listMounts, runRoot } from '../../env/os/rundir.js';
import { errnoError } from '../../observe/errors.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { FENCED_CONFIG_DEFAULT, FENCED_CONFIG_VARIABLE } from '../../admin/fencing/config.js';
import { checkDevices } from '../../admin/fencing/check.js';
import type { FenceSetup } from '../../admin/fencing/jobs.js';
import { requestLine } from '../../admin/fencing/jobs.js';

/** The configuration file to read. */
function configPath(args: Args): string {
  return args.value('config') ?? process.env[FENCED_CONFIG_VARIABLE] ?? FENCED_CONFIG_DEFAULT;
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
    const { failures } = await checkDevices(io, config.devices, context, config.parallelMax);
    return failures.length === 0 ? 0 : 1;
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
  abbreviations: { c: 'config' },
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
  logsTo: (args) => (args.flag('check') || args.flag('dry-run') ? [] : ['out', 'err']),
  run,
};
