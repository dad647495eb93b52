/**
 * `scoutfs fenced --check`: runs the status action of every fence device, and looks for devices of
 * two hosts, and for hosts of the local mounts' clusters that have none. It changes no power state.
 */
import { basename } from 'node:path';
import { ipv4String, parseIpv4 } from '../../env/net.js';
import { readControl } from '../../env/os/control_access.js';
import { controlDirOf, listMounts } from '../../env/os/rundir.js';
import type { ToolIo } from '../io.js';
import { powerStatus } from './agent.js';
import type { FenceDevice } from './agent_table.js';
import type { ChildContext } from './child.js';

/** The list of members is read from the metadata device, which may be slow. */
const MOUNT_TIMEOUT_MS = 20_000;

/** The addresses of all quorum slots and, on a leader, of all mounts. */
async function clusterAddrs(unresponsive: (ident: string) => void): Promise<number[]> {
  const texts = await Promise.all(listMounts().filter((m) => m.alive).map(async ({ ident }) => {
    const files =
      await readControl(controlDirOf(ident), ['debug/members', 'debug/mounts'], MOUNT_TIMEOUT_MS);
    if (files === null) unresponsive(ident);
    return [...files?.values() ?? []];
  }));
  return [...new Set(texts.flat().join('\n').match(/(?<= addr )[\d.]+/g))].map(parseIpv4);
}

/** What identifies a device, whatever the order of its parameters. */
function deviceKey({ agent, parameters }: FenceDevice): string {
  return JSON.stringify([agent, [...parameters].sort()]);
}

/** Prints a line for each device and each missing host. @returns whether nothing failed */
export async function checkDevices(io: ToolIo, table: readonly FenceDevice[], c: ChildContext,
  parallelMax: number): Promise<boolean> {
  let isGood = true;
  const fail = (subject: string, why: string): void => {
    isGood = false;
    io.out(`${subject}: FAILED: ${why}`);
  };
  const isLocal = (addr: number): boolean => io.env.net.isLocal?.(addr) === true;
  for (let at = 0; at < table.length; at += parallelMax) {
    const results = await Promise.all(table.slice(at, at + parallelMax)
      .map(async (device) => ({ device, ...await powerStatus(device, c) })));
    for (const { device, power, text } of results) {
      const [host, agent] = [device.addrs.map(ipv4String).join(), basename(device.agent)];
      if (power === 'unknown') {
        fail(host, `${device.where}: ${text}`);
      } else if (power === 'off' && device.addrs.some(isLocal)) {
        fail(host, `${device.where}: ${agent} reports that this host is off: check that the line ` +
          'names the device of this host');
      } else {
        io.out(`${host}: power is ${power} (${agent})${text && `: ${text}`}`);
      }
    }
  }
  // A copied line would power off the wrong host, while the failed one is taken for fenced.
  const hostOf = new Map<string, string>();
  for (const device of table) {
    const host = device.addrs.map(ipv4String).join();
    const other = hostOf.get(deviceKey(device)) ?? host;
    hostOf.set(deviceKey(device), other);
    if (other === host) continue;
    fail(host, `${device.where}: ${other} has the same agent and parameters: correct them, or ` +
      'list all addresses of one host on one line');
  }
  const addrs = await clusterAddrs((ident) => {
    fail(`mount ${ident}`, 'it is not responding, so the hosts of its cluster are unknown');
  });
  for (const addr of addrs) {
    if (table.some((d) => d.addrs.includes(addr)) || isLocal(addr)) continue;
    fail(ipv4String(addr), 'this host of the cluster has no line in the table');
  }
  return isGood;
}
