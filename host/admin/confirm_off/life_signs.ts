/**
 * Looks for signs that a host is running, before an administrator may confirm that it is off.
 * Their absence proves nothing: a paused virtual machine shows none.
 *
 * Invariants
 *   - every probe has a time limit, and none accesses a mounted file system
 *   - a metadata device or a local mount that does not respond is an error, and never silence
 *   - a slot's port is probed only if our daemon was the last to use the slot, because a connection
 *     without a greeting stops upstream's server (decision 42)
 */
import type { Env } from '../../env/env.js';
import { endpointString, ipv4String } from '../../env/net.js';
import type { Endpoint } from '../../env/net.js';
import { readControl } from '../../env/os/control_access.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf } from '../../env/os/rundir.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { hasFailed, linesOf, memberStates } from '../../super/member_states.js';
import { hex16, printable } from '../../util/text.js';
import { query } from '../doctor/state_probe.js';
import { powerStatus } from '../fencing/agent.js';
import type { FenceSetup } from '../fencing/jobs.js';
import type { RecordedMounts } from '../fencing/records.js';

const SSH_PORT = 22;
const CONNECT_MS = 3000;
/** A dead BMC uses up the whole time. */
const STATUS_MS_MAX = 20_000;
const CONTROL_MS = 10_000;
/** A host that has just lost power counts as connected for `tcp_keepalive_timeout_ms` and 5 s. */
const DISCONNECT_WAIT_SEC = 35;
const RESET_ERRNOS = ['ECONNREFUSED', 'ECONNRESET'];
/** Any other error of a connection is a fault of this host. */
const SILENCE_ERRNOS = ['ETIMEDOUT', 'EHOSTUNREACH'];

/** A volume of this host, and what its metadata device records about the host in question. */
export interface VolumeRecords extends RecordedMounts {
  /** Its mounts on this host. */
  here: readonly [MountInfo, ...MountInfo[]];
}

export interface Evidence {
  /** Each completes "the host is running: ...". */
  signs: string[];
  /** The mounts that are certainly running. */
  liveRids: Set<string>;
  /** What could not be checked, and why. */
  unknown: string[];
}

export async function readRecords({ metaDevice, fsid }: MountInfo): Promise<RecordedMounts> {
  const records = await query('recordedMounts', metaDevice);
  if (records === null) {
    throw errnoError('EIO', `${metaDevice}: cannot read the list of mounts: run scoutfs doctor`);
  }
  if (records.fsid === hex16(fsid)) return records;

  throw errnoError('EINVAL', `${metaDevice} does not hold the mounted volume ${hex16(fsid)}: run ` +
    'the command in the container of that mount, or on another member');
}

/** The mounts that run on this host, or that it knows to be connected to the leader. */
async function connectedRids({ here }: VolumeRecords): Promise<Set<string>> {
  const replies = await Promise.all(here.map(({ ident }) =>
    readControl(controlDirOf(ident), ['debug/members', 'debug/mounts'], CONTROL_MS)));
  if (!replies.some((files) => files?.has('debug/members') === true)) {
    throw errnoError('EIO', `${printable(here[0].mountPoint)} is not responding, so its ` +
      'connections are unknown: run the command on another member');
  }

  return new Set([...here.map(({ rid }) => hex16(rid)), ...replies.flatMap((files) => [
    ...memberStates(files?.get('debug/members'))
      .flatMap((m) => (m.link === 'up' && !hasFailed(m) ? m.rid ?? [] : [])),
    ...linesOf(files?.get('debug/mounts'))
      .flatMap((f) => (f.get('state') === 'connected' ? f.get('rid') ?? [] : [])),
  ])]);
}

async function probePort({ net }: Env, at: Endpoint, found: Evidence): Promise<void> {
  try {
    (await net.connect(at, { timeoutMs: CONNECT_MS, silenceTimeoutMs: CONNECT_MS })).destroy();
    found.signs.push(`${endpointString(at)} accepts connections`);
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (RESET_ERRNOS.includes(errno)) {
      found.signs.push(`${endpointString(at)} answers with a TCP reset`);
    } else if (!SILENCE_ERRNOS.includes(errno)) {
      found.unknown.push(`whether ${endpointString(at)} accepts connections: ${message}`);
    }
  }
}

async function probeAddress(env: Env, addr: number, volumes: readonly VolumeRecords[],
  found: Evidence): Promise<void> {
  if (env.net.isLocal(addr)) {
    found.signs.push(`${ipv4String(addr)} is an address of this host`);
    return;
  }

  const slotPorts = volumes.flatMap(({ slots }) => slots)
    .flatMap(({ at, isOurs }) => (isOurs && at.addr === addr ? at.port : []));
  await Promise.all([...new Set([SSH_PORT, ...slotPorts])]
    .map((port) => probePort(env, { addr, port }, found)));
}

async function probePower({ clock }: Env, addrs: readonly number[], setup: FenceSetup,
  found: Evidence): Promise<void> {
  const timeoutMs = Math.min(setup.timeoutMs, STATUS_MS_MAX);
  const devices = setup.devices.filter((device) => device.addrs.some((a) => addrs.includes(a)));

  await Promise.all(devices.map(async (device) => {
    const { power, text } = await powerStatus(device, { clock, env: setup.exported, timeoutMs });
    if (power === 'on') found.signs.push(`its fence device reports on (${device.where})`);
    if (power === 'unknown') found.unknown.push(`the power status: ${device.where}: ${text}`);
  }));
}

/** The only probe that reaches a host which has lost the network, but not the storage. */
async function probeDevice({ here: [mount], mounts, slots }: VolumeRecords, found: Evidence):
Promise<void> {
  const rids = [...new Set(mounts.map(({ rid }) => rid))];
  const answering = rids.length === 0 ? [] : await query('answering', mount.metaDevice, ...rids);
  if (answering === null) {
    throw errnoError('EIO', `${mount.metaDevice}: cannot probe the mounts: run scoutfs doctor`);
  }
  for (const rid of answering) {
    found.liveRids.add(rid);
    found.signs.push(`its mount ${rid} answers through ${mount.metaDevice}`);
  }

  const later = await readRecords(mount);
  for (const { nr, rid, writeNr } of slots) {
    const now = later.slots.find((slot) => slot.nr === nr);
    if (now?.writeNr === writeNr) continue;

    // Another rid is that of a mount after a reboot.
    if (now?.rid === rid) found.liveRids.add(rid);
    found.signs.push(`it writes to the quorum block of slot ${nr} on ${mount.metaDevice}`);
  }
}

async function probeConnections({ clock }: Env, volume: VolumeRecords, waitSec: number,
  found: Evidence): Promise<void> {
  for (let waitedSec = 0; ; waitedSec++) {
    const all = await connectedRids(volume);
    const connected = volume.mounts.filter(({ rid }) => all.has(rid));
    if (connected.length === 0) return;

    if (found.signs.length > 0 || waitedSec === waitSec) {
      for (const { rid } of connected) {
        found.liveRids.add(rid);
        found.signs.push(`its mount ${rid} is connected to the cluster`);
      }
      return;
    }
    await clock.sleep(1000);
  }
}

/** The request for a corrupt quorum block stands for any mount in the slot. */
function liveSlotRids({ mounts }: VolumeRecords, { liveRids }: Evidence): string[] {
  return mounts.filter(({ isSlot, addr }) => isSlot === true &&
    mounts.some((mount) => mount.addr === addr && liveRids.has(mount.rid))).map(({ rid }) => rid);
}

/**
 * @param setup null to ask no fence device
 * @param disconnectWaitSec how long a mount may still count as connected
 * @throws EIO if a metadata device or a local mount fails
 */
export async function findLifeSigns(env: Env, addrs: readonly number[],
  volumes: readonly VolumeRecords[], setup: FenceSetup | null,
  disconnectWaitSec = DISCONNECT_WAIT_SEC): Promise<Evidence> {
  const found: Evidence = { signs: [], liveRids: new Set(), unknown: [] };

  await Promise.all([
    ...addrs.map((addr) => probeAddress(env, addr, volumes, found)),
    ...volumes.map((volume) => probeDevice(volume, found)),
    ...setup === null ? [] : [probePower(env, addrs, setup, found)],
  ]);
  await Promise.all(volumes.map((v) => probeConnections(env, v, disconnectWaitSec, found)));
  for (const rid of volumes.flatMap((v) => liveSlotRids(v, found))) found.liveRids.add(rid);

  return { ...found, signs: [...new Set(found.signs)].sort() };
}
