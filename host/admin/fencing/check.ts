/**
 * `scoutfs fenced --check`: runs the status action of every fence device, and looks for devices of
 * two hosts, and for hosts of the local mounts' clusters that have none. It changes no power state.
 * The daemon and `setup` make the same test, and each result is recorded for `doctor`.
 */
import { hash } from 'node:crypto';
import { basename } from 'node:path';
import { ipv4String, parseIpv4 } from '../../env/net.js';
import type { Net } from '../../env/net.js';
import { readControl } from '../../env/os/control_access.js';
import { controlDirOf, listMounts } from '../../env/os/rundir.js';
import { hasFailed, linesOf, memberStates } from '../../super/member_states.js';
import type { ToolIo } from '../io.js';
import type { PowerStatus } from './agent.js';
import { powerStatus } from './agent.js';
import type { FenceDevice } from './agent_table.js';
import type { ChildContext } from './child.js';
import type { LoadedLine } from './status.js';
import { lineKey, writeLineTest } from './status.js';

/** The list of members is read from the metadata device, which may be slow. */
const MOUNT_TIMEOUT_MS = 20_000;

/**
 * Parameters that say how to use a device, and not which one. Any other parameter may select a
 * device, as `uuid`, `managed` and the `key` of fence_scsi do.
 */
const NOT_SELECTING = new RegExp(`^(${[
  'delay|random_sleep_range|power_wait|stonith_status_sleep|.*timeout|retry.*|.*retries',
  'username|login|.*passw(or)?d(_script)?|identity_file|community|token(_file)?|hexadecimal_kg',
  'auth|cipher|privlvl|lanplus|ssh|secure|ssl(_secure|_insecure)?|notls|inet[46]_only',
  'snmp_(version|sec_level|auth_prot|priv_prot)|cmd_prompt|command_prompt',
  'method|missing_as_off|port_as_ip|(plug_)?separator|(use_)?sudo',
  '(ipmitool|sudo|ssh|telnet|gnutlscli|snmp(get|set|walk))_path',
  'quiet|verbose(_level)?|debug(_file)?',
].join('|')})$`);
/** The parameters that are known to select a device. Any other one could be a secret. */
const PUBLIC_SELECTING = /^(ip|ipport|plug|systems_uri|target|uuid|managed|key|nodename)=/;
const DEPRECATED_NAMES = new Map([['ipaddr', 'ip'], ['port', 'plug']]);
/** Of SSH, SNMP, HTTPS and IPMI. A line without `ipport` reaches the same device. */
const STANDARD_PORTS = ['22', '161', '443', '623'];

interface CheckResult {
  failures: CheckFailure[];
  /** The addresses for which a device has reported that the power is off. */
  off: number[];
}

interface CheckFailure {
  text: string;
  /** A device or a mount has given no status, which does not show that the table is wrong. */
  isUnknown: boolean;
}

/** The addresses of the mounts that are connected to the leader. */
function connectedAddrs(files: ReadonlyMap<string, string>): number[] {
  const members = memberStates(files.get('debug/members'))
    .filter((m) => m.link === 'up' && !hasFailed(m)).map((m) => m.address);
  const mounts = linesOf(files.get('debug/mounts'))
    .filter((f) => f.get('state') === 'connected').map((f) => f.get('addr') ?? '');
  return [...members, ...mounts].flatMap((text) => /^[\d.]+/.exec(text)?.[0] ?? []).map(parseIpv4);
}

/** The addresses of all quorum slots and, on a leader, of all mounts. */
async function clusterAddrs(skippedFsid: bigint | null, unresponsive: (ident: string) => void):
Promise<{ all: number[]; connected: number[] }> {
  const mounts = listMounts().filter((m) => m.alive && m.fsid !== skippedFsid);
  const replies = await Promise.all(mounts.map(async ({ ident }) => {
    const files =
      await readControl(controlDirOf(ident), ['debug/members', 'debug/mounts'], MOUNT_TIMEOUT_MS);
    if (files === null) unresponsive(ident);
    return files ?? new Map<string, string>();
  }));

  const text = replies.flatMap((files) => [...files.values()]).join('\n');
  return { all: [...new Set(text.match(/(?<= addr )[\d.]+/g))].map(parseIpv4),
    connected: replies.flatMap(connectedAddrs) };
}

/** The parameters that may select a device, as sorted `NAME=VALUE` in one spelling. */
function selectingParameters({ parameters }: FenceDevice): string[] {
  const given = [...parameters].map(([name, value]) =>
    [DEPRECATED_NAMES.get(name) ?? name.replaceAll('-', '_'), value] as const);
  const isPlugAnIp = given.some(([name]) => name === 'port_as_ip');
  return given.flatMap(([name, value]) => {
    if (name === 'ip' || (isPlugAnIp && name === 'plug')) return `ip=${value.toLowerCase()}`;
    if (name === 'ipport' && STANDARD_PORTS.includes(value)) return [];
    return NOT_SELECTING.test(name) ? [] : `${name}=${value}`;
  }).sort();
}

/** What identifies a device, whatever the order and the spelling of its parameters. */
export function deviceKey(device: FenceDevice): string {
  const selecting = selectingParameters(device);

  // Several agents reach one BMC, such as fence_ipmilan, fence_idrac and fence_redfish.
  const hasAddress = selecting.some((text) => text.startsWith('ip='));
  return JSON.stringify([hasAddress ? '' : device.agent, selecting]);
}

/** Equal for tables that select the same device for each host. It depends on no secret. */
export function tableDigest(table: readonly FenceDevice[]): string {
  const lines = table.flatMap((device) => {
    const selecting = selectingParameters(device).filter((text) => PUBLIC_SELECTING.test(text));
    return device.addrs.map((addr) => JSON.stringify([addr, basename(device.agent), selecting]));
  });
  return hash('sha256', lines.sort().join());
}

interface DeviceTest extends PowerStatus {
  device: FenceDevice;
  /** Null if the test has passed. */
  failure: string | null;
}

async function offFault(net: Pick<Net, 'isLocal'>, { addrs, agent }: FenceDevice,
  skippedFsid: bigint | null): Promise<string | null> {
  if (addrs.some((addr) => net.isLocal(addr))) {
    return `${basename(agent)} reports that this host is off: check that the line names the ` +
      'device of this host';
  }

  const { connected } = await clusterAddrs(skippedFsid, () => undefined);
  return !addrs.some((addr) => connected.includes(addr)) ? null
    : `${basename(agent)} reports that the host is off, but it is connected to the cluster: ` +
      'check that the line names the device of that host';
}

/** Yields the results in the order of the table. A cancelled test has none. */
export async function* testDevices(net: Pick<Net, 'isLocal'>, table: readonly FenceDevice[],
  c: ChildContext, parallelMax: number, skippedFsid: bigint | null = null):
AsyncGenerator<DeviceTest> {
  const test = async (device: FenceDevice): Promise<DeviceTest[]> => {
    const { power, text } = await powerStatus(device, c);
    if (power === 'unknown' && c.cancel?.aborted === true) return [];

    const failure = power === 'on' ? null
      : power === 'off' ? await offFault(net, device, skippedFsid) : text;
    writeLineTest(device, { sec: c.clock.now().sec, failure });
    return [{ device, power, text, failure }];
  };

  for (let at = 0; at < table.length; at += parallelMax) {
    yield* (await Promise.all(table.slice(at, at + parallelMax).map(test))).flat();
  }
}

/** A copied line would power off the wrong host, while the failed one is taken for fenced. */
function sharingFault(table: readonly FenceDevice[], device: FenceDevice): string | null {
  const first = table.find((other) => deviceKey(other) === deviceKey(device)) ?? device;
  return first.addrs.join() === device.addrs.join() ? null
    : `${first.addrs.map(ipv4String).join()} has the same fence device: correct the parameters ` +
      'that select it, such as ip and plug, or list all addresses of one host on one line';
}

export function loadedLines(table: readonly FenceDevice[]): LoadedLine[] {
  return table.map((device) => ({ key: lineKey(device), where: device.where,
    addrs: device.addrs.map(ipv4String), fault: sharingFault(table, device) }));
}

/**
 * Prints a line for each device and each missing host.
 * @param skippedFsid a volume whose hosts need no line
 */
export async function checkDevices(io: ToolIo, table: readonly FenceDevice[], c: ChildContext,
  parallelMax: number, skippedFsid: bigint | null = null): Promise<CheckResult> {
  const failures: CheckFailure[] = [];
  const off = new Set<number>();
  const fail = (subject: string, why: string, isUnknown = false): void => {
    failures.push({ text: `${subject}: ${why}`, isUnknown });
    io.out(`${subject}: FAILED: ${why}`);
  };
  const isLocal = (addr: number): boolean => io.env.net.isLocal(addr);
  const { all } = await clusterAddrs(skippedFsid, (ident) => {
    fail(`mount ${ident}`, 'it is not responding, so the hosts of its cluster are unknown', true);
  });

  for await (const test of testDevices(io.env.net, table, c, parallelMax, skippedFsid)) {
    const { device, power, text, failure } = test;
    const host = device.addrs.map(ipv4String).join();
    if (power === 'off') for (const addr of device.addrs) off.add(addr);

    if (failure !== null) fail(host, `${device.where}: ${failure}`, power === 'unknown');
    else io.out(`${host}: power is ${power} (${basename(device.agent)})${text && `: ${text}`}`);
  }
  for (const { addrs, where, fault } of loadedLines(table)) {
    if (fault !== null) fail(addrs.join(), `${where}: ${fault}`);
  }
  for (const addr of all) {
    if (table.some((d) => d.addrs.includes(addr)) || isLocal(addr)) continue;
    fail(ipv4String(addr), 'this host of the cluster has no line in the table');
  }
  return { failures, off: [...off].sort((a, b) => a - b) };
}
