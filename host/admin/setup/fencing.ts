/**
 * The fencing of `scoutfs setup` on a member: the table of fence devices, its test, and the daemon.
 *
 * Invariants
 *   - every run asks every device for its power status, and changes no power state
 *   - a table is installed only after it has passed that test
 *   - only `--fence` replaces a table, so an old join file cannot bring back an old one
 */
import * as fs from 'node:fs';
import { resolve } from 'node:path';
import { pidPath, readSafe } from '../../env/os/proc.js';
import { decodeSavedText } from '../../env/os/saved_text.js';
import { readSecretFile } from '../../env/os/secret_file.js';
import { systemctl, unitProperty } from '../../env/os/systemd.js';
import { replaceFile } from '../../env/os/whole_file.js';
import { parseAgentTable } from '../fencing/agent_table.js';
import { checkDevices, tableDigest } from '../fencing/check.js';
import type { FencedConfig } from '../fencing/config.js';
import { FENCED_CONFIG_DEFAULT, defaultFencedConfig, loadFencedConfig } from '../fencing/config.js';
import type { FenceRecord } from '../fencing/records.js';
import type { JoinFile } from './join_file.js';
import { addrsText, sourceAddrs } from './members.js';
import type { Setup, Step } from './plan.js';
import { readGivenSecret, refuse, waitUntil } from './plan.js';
import { unitCommand } from './services.js';

export const TABLE_PATH = '/etc/scoutfs/fence-agents.conf';
export const TABLE_SETTING = `SCOUTFS_FENCED_AGENTS=${TABLE_PATH}`;
const UNIT = 'scoutfs-fenced.service';
const START_WAIT_MS = 60_000;

export interface FencingPlan extends FenceRecord {
  table: string;
  /** Why this host cannot fence; null if it can. */
  failure: string | null;
  /** The test has shown an error in the table, so the daemon must not reload it. */
  isWrong: boolean;
  steps: Step[];
}

interface FencingRequest {
  members: readonly number[];
  join: JoinFile | null;
  /** The volume whose present members are being replaced. */
  changingFsid: bigint | null;
}

/** The daemon catches SIGHUP, the lowest bit, once it has loaded its configuration. */
async function isDaemonReady(): Promise<boolean> {
  const status = readSafe(pidPath(Number(await unitProperty(UNIT, 'MainPID')), 'status'));
  return /^SigCgt:\s*\w*[13579bdf]$/m.test(status);
}

async function startDaemon(s: Setup): Promise<void> {
  await systemctl('reset-failed', UNIT).catch(() => undefined);
  for (const verb of ['enable', 'start']) await unitCommand(verb, UNIT);
  if (await waitUntil(s, START_WAIT_MS, isDaemonReady)) return;
  refuse(`the fencing daemon does not run; the cause is in "journalctl -e -u ${UNIT}"`);
}

/** Makes the daemon use the table that was tested, which may have been edited since it started. */
export async function reloadFencing(): Promise<void> {
  if (await isDaemonReady()) await unitCommand('reload', UNIT);
}

async function chooseTable(s: Setup, path: string, installed: string | null, join: JoinFile | null):
Promise<{ table: string; source: string }> {
  const given = s.args.value('fence');
  if (given !== undefined) return { table: await readGivenSecret(given), source: resolve(given) };

  if (installed !== null) {
    if (join !== null && join.fenceTable !== installed) {
      s.warn(`${path} differs from the table in the join file, and is kept: to replace it, give `
        + '--fence FILE');
    }
    return { table: installed, source: path };
  }

  if (join !== null) return { table: join.fenceTable, source: 'the table in the join file' };
  return refuse('a cluster must be able to power off a failed host: give --fence FILE, with a line '
    + "for each host, such as '10.0.0.1 fence_ipmilan ip=BMC lanplus=1 username=U password=P'");
}

async function testTable(s: Setup, table: string, source: string, config: FencedConfig,
  { members, changingFsid }: FencingRequest): Promise<Omit<FencingPlan, 'table' | 'steps'>> {
  const devices = parseAgentTable(table, source);
  const hosts = [...new Set(devices.flatMap(({ addrs }) => addrs))].sort((a, b) => a - b);
  const digest = tableDigest(devices);

  const missing = members.filter((addr) => !hosts.includes(addr));
  if (missing.length > 0) {
    return { hosts, off: [], digest, isWrong: true,
      failure: `${source} has no line for ${addrsText(missing)}` };
  }
  const shared = devices.find(({ addrs }) => addrs.filter((a) => members.includes(a)).length > 1);
  if (shared !== undefined) {
    return { hosts, off: [], digest, isWrong: true,
      failure: `${shared.where}: several members have one fence device` };
  }

  s.io.out('Testing the fence devices:');
  const io = { ...s.io, out: (line: string) => { s.io.out(`  ${line}`); } };
  const context = { clock: io.env.clock, env: config.exported, timeoutMs: config.timeoutMs };
  const { failures, off } =
    await checkDevices(io, devices, context, config.parallelMax, changingFsid);
  const wrong = failures.find(({ isUnknown }) => !isUnknown);
  return { hosts, off, digest, isWrong: wrong !== undefined,
    failure: (wrong ?? failures[0])?.text ?? null };
}

/** The other members get this table, and fence this host by the address that it connects from. */
async function checkSourcesListed(members: readonly number[], hosts: readonly number[],
  source: string): Promise<void> {
  const unlisted = (await sourceAddrs(members)).filter((addr) => !hosts.includes(addr));
  if (unlisted.length === 0) return;

  refuse(`this host connects from ${addrsText(unlisted)}, which the cluster could not fence, so `
    + `nothing was changed: add that address to this host's line in ${source}`);
}

/** Keeps the administrator's other settings, such as a fence program. */
function nameTableInConfig(): void {
  const path = FENCED_CONFIG_DEFAULT;
  const kept = fs.existsSync(path) ? `${decodeSavedText(fs.readFileSync(path)).trimEnd()}\n` : '';
  replaceFile(path, `${kept}${TABLE_SETTING}\n`, { withParents: true });
}

/** A failed test stops a change of the cluster, but not the repair of a configured host. */
export async function planFencing(s: Setup, request: FencingRequest): Promise<FencingPlan> {
  const config = fs.existsSync(FENCED_CONFIG_DEFAULT) ? loadFencedConfig(FENCED_CONFIG_DEFAULT)
    : defaultFencedConfig();
  const path = config.agentsPath || TABLE_PATH;
  const installed = fs.existsSync(path) ? await readSecretFile(path) : null;
  const { table, source } = await chooseTable(s, path, installed, request.join);

  const { failure, ...tested } = await testTable(s, table, source, config, request);
  if (failure !== null && ['members', 'join', 'fence'].some((name) => s.args.flag(name))) {
    refuse(`this host cannot fence, so nothing was changed: ${failure}; repair the fence device, `
      + 'or give a corrected table with --fence FILE');
  }
  if (s.args.flag('members')) await checkSourcesListed(request.members, tested.hosts, source);

  const isRunning = s.hasSystemd && await isDaemonReady() &&
    await unitProperty(UNIT, 'UnitFileState') === 'enabled';
  return { ...tested, table, failure, steps: [
    { name: 'fence_table', text: `Install the table of fence devices as ${path}`,
      isDone: table === installed && config.agentsPath !== '',
      run: async () => {
        replaceFile(path, table, { withParents: true });
        if (config.agentsPath === '') nameTableInConfig();
        await reloadFencing();
      } },
    { name: 'fenced', text: `Start the fencing daemon (${UNIT})`, isDone: isRunning,
      run: () => startDaemon(s) },
  ] };
}
