/**
 * Runs ClusterLabs' `fence_*` agents.
 *
 * An agent reads `name=value` lines from standard input, so passwords appear neither in its
 * arguments nor in its environment. Its `status` action exits with 0 for on and 2 for off.
 *
 * Invariants
 *   - a host is off only if `off` succeeded on each of its devices, and then a separate `status`
 *     reported off. Neither suffices alone: some agents return from `off` without waiting, and an
 *     interpreter that fails to start an agent also exits with 2.
 *   - a virtual machine is powered off only after it was on, so that no saved state remains
 */
import { basename } from 'node:path';
import { ipv4String } from '../../env/net.js';
import type { FenceDevice } from './agent_table.js';
import type { ChildContext } from './child.js';
import { runChild } from './child.js';

const STATUS_OFF = 2;
/** The agents of platforms that can save a guest's memory, by the word after `fence_`. */
const HYPERVISORS = [
  'aliyun', 'aws', 'azure', 'gce', 'kubevirt', 'openstack', 'pve', 'rhevm', 'vbox', 'virsh', 'virt',
  'vmware', 'xenapi', 'xvm',
];
const OUTPUT_CHARS_MAX = 1024 * 1024;
const MESSAGE_CHARS_MAX = 400;
const SECRET_NAME = /pass|pwd|secret|token|key|community|kg$/i;

interface Ran {
  /** Null if it did not exit by itself. */
  status: number | null;
  /** How it ended, and its standard error. */
  failure: string;
  /** Its standard error in one line, without secrets. */
  messages: string;
}

function oneLine(device: FenceDevice, output: string): string {
  // Agents echo whole `name=value` lines that they do not know, such as a misspelled password.
  let text = output;
  for (const [name, value] of device.parameters) {
    if (value === '') continue;
    text = text.replaceAll(`${name}=${value}`, `${name}=***`);
    if (SECRET_NAME.test(name)) text = text.replaceAll(value, '***');
  }
  return text.replace(/^\d{4}-\d\d-\d\d [\d:,]+ /gm, '').replace(/[\s\p{Cc}]+/gu, ' ').trim()
    .slice(-MESSAGE_CHARS_MAX);
}

/** Agents strip one pair of double quotes, and otherwise the spaces at the end of a value. */
function inputLine([name, value]: readonly [string, string]): string {
  return /^".*"$|\s$/s.test(value) ? `${name}="${value}"\n` : `${name}=${value}\n`;
}

async function runAgent(device: FenceDevice, action: 'on' | 'off' | 'status', c: ChildContext):
Promise<Ran> {
  let output = '';
  // Most agents are Python programs, whose deprecation warnings would bury their messages.
  const env = { PYTHONWARNINGS: 'ignore', ...c.env };
  const { status, how } = await runChild(device.agent, [], { ...c, env }, {
    input: [...device.parameters, ['action', action] as const].map(inputLine).join(''),
    stderr: (text) => { if (output.length < OUTPUT_CHARS_MAX) output += text; },
  });
  const messages = oneLine(device, output);
  return { status, messages,
    failure: `${basename(device.agent)} ${action} ${how}${messages && `: ${messages}`}` };
}

export interface PowerStatus {
  power: 'on' | 'off' | 'unknown';
  /** Why it is unknown, or the agent's warnings; may be empty. */
  text: string;
}

export async function powerStatus(device: FenceDevice, c: ChildContext): Promise<PowerStatus> {
  const { status, failure, messages } = await runAgent(device, 'status', c);
  if (status !== 0 && status !== STATUS_OFF) return { power: 'unknown', text: failure };
  return { power: status === 0 ? 'on' : 'off', text: messages };
}

/**
 * A saved guest is reported as off, and `off` leaves its state in place. Resuming it consumes that
 * state, and is harmless now, because its locks and free blocks are still its own.
 * @returns null if the host has no saved state, else the failure
 */
async function resumeSavedGuest(device: FenceDevice, c: ChildContext): Promise<string | null> {
  if (!HYPERVISORS.includes(basename(device.agent).split('_')[1] ?? '')) return null;
  if ((await powerStatus(device, c)).power === 'on') return null;

  const on = await runAgent(device, 'on', c);
  return on.status === 0 ? null : `cannot start the guest to discard a saved state: ${on.failure}`;
}

async function deviceOff(device: FenceDevice, c: ChildContext): Promise<string | null> {
  const failure = await resumeSavedGuest(device, c);
  if (failure !== null) return failure;

  const off = await runAgent(device, 'off', c);
  if (off.status !== 0) return off.failure;
  const { power, text } = await powerStatus(device, c);
  if (power === 'off') return null;
  return power === 'on' ? `${basename(device.agent)} reports that the power is still on` : text;
}

/** Powers a host off through all of its devices. @returns null once it is off, else the failure */
export async function powerOff(table: readonly FenceDevice[], addr: number, c: ChildContext):
Promise<string | null> {
  const devices = table.filter((device) => device.addrs.includes(addr));
  if (devices.length === 0) return `the table of fence devices has no line for ${ipv4String(addr)}`;
  const failures = await Promise.all(devices.map(async (device) => {
    const failure = await deviceOff(device, c);
    return failure === null ? [] : [`${device.where}: ${failure}`];
  }));
  return failures.flat().join('; ') || null;
}
