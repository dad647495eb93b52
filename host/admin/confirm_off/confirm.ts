/**
 * `scoutfs fenced --confirm-off`: the administrator takes the place of a failed fence device.
 *
 *   list the host's mounts -> look for signs of life -> ask -> confirm each mount's request
 *
 * Only the leader has the requests, and it steps down when one fails. The members therefore lead in
 * turn, and the command waits for the turn of this host.
 *
 * Invariants
 *   - only mounts that were listed before the probes are confirmed. A mount never returns after a
 *     power-off, so that stays true for any later leader, and spares a host that has rebooted.
 *   - a mount that answers or is connected is never confirmed, not even by force
 *   - a paused host can resume, so the probes are repeated after the prompt and during the wait.
 *     One that finds life or fails ends the confirmations on all volumes.
 *   - success means that the metadata device lists none of those mounts any more
 */
import { join } from 'node:path';
import { ipv4String } from '../../env/net.js';
import { readControl, writeControl } from '../../env/os/control_access.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf, listMounts } from '../../env/os/rundir.js';
import { errnoError } from '../../observe/errors.js';
import { parsePending } from '../../observe/pending.js';
import { printable } from '../../util/text.js';
import type { ToolIo } from '../io.js';
import { addrsText } from '../setup/members.js';
import type { FenceSetup } from '../fencing/jobs.js';
import type { VolumeRecords } from './life_signs.js';
import { findLifeSigns, readRecords } from './life_signs.js';
import type { RecordedMounts } from '../fencing/records.js';
import { openRequests } from '../fencing/requests.js';

/** Much shorter than the daemon's poll, whose failure closes a request. */
const POLL_MS = 200;
/** Also the pause between two probes, in which a leader can exclude other writers of its device. */
const RECORDS_POLL_MS = 3000;
/** An answer to the prompt that takes longer has outdated the probes. */
const PROMPT_MS_MAX = 1000;
/** Several turns of a leader that waits for recovery, and then for a fence agent's time limit. */
const WAIT_MS = 600_000;
export const DANGER = 'A host that is confirmed as off and can still write to the devices ' +
  'corrupts the volume. Continue only if it is disconnected from power or from the storage. A ' +
  'paused or saved virtual machine is not off.';
const PROBE_LIMIT = 'Mounts of upstream\'s module and of releases up to 0.4.0 do not answer the ' +
  'probe through the metadata device, and those of 0.5.0 stop when the leader changes. Without ' +
  'their network, they can show no sign of life.';

export interface Confirmation {
  addrs: readonly number[];
  /** Null without a usable configuration. */
  setup: FenceSetup | null;
  /** Overrides the signs of life that can be false. */
  isForced: boolean;
  /** @throws if the administrator does not agree */
  agree(): Promise<void>;
}

/** A member can connect from another address than its slot's. */
function recordsOf(addrs: readonly number[], all: RecordedMounts): RecordedMounts {
  const slots = all.slots.filter(({ at }) => addrs.includes(at.addr));
  const mounts = all.mounts
    .filter(({ rid, addr }) => addrs.includes(addr) || slots.some((slot) => slot.rid === rid));
  return { ...all, slots, mounts };
}

async function readVolumes(addrs: readonly number[]): Promise<VolumeRecords[]> {
  const byFsid = new Map<bigint, [MountInfo, ...MountInfo[]]>();
  for (const mount of listMounts().filter(({ alive }) => alive)) {
    byFsid.set(mount.fsid, [mount, ...byFsid.get(mount.fsid) ?? []]);
  }
  if (byFsid.size === 0) {
    throw errnoError('ENOENT', 'this host has no mount: run the command on a surviving member');
  }

  return Promise.all([...byFsid.values()].map(async (here) =>
    ({ here, ...recordsOf(addrs, await readRecords(here[0])) })));
}

const isMember = ({ here }: VolumeRecords): boolean => here.some((m) => m.quorumSlotNr !== null);
const dirOf = ({ here }: VolumeRecords): string => printable(here[0].mountPoint);

/** A mistyped address must not look like a host that is fenced already. */
function checkKnown({ addrs, setup }: Confirmation, volumes: readonly VolumeRecords[]): void {
  const known = [...setup?.devices.flatMap((device) => device.addrs) ?? [],
    ...volumes.flatMap(({ slots, mounts }) =>
      [...slots.map(({ at }) => at.addr), ...mounts.map(({ addr }) => addr)])];
  const unknown = addrs.filter((addr) => !known.includes(addr));
  if (unknown.length === 0) return;

  throw errnoError('ENOENT', `${addrsText(unknown)}: no volume of this host has a mount or a ` +
    'quorum slot there; scoutfs doctor names the hosts that must be fenced');
}

/** A volume with all of the host's mounts, which are probed, and those that may be confirmed. */
interface Target extends VolumeRecords {
  rids: ReadonlySet<string>;
}

async function confirmOpen(io: ToolIo, volume: Target): Promise<void> {
  for (const { ident } of volume.here.filter((m) => m.quorumSlotNr !== null)) {
    const dir = controlDirOf(ident);
    const files = await readControl(dir, ['fence/*/*']) ?? new Map<string, string>();

    for (const { rid, dir: requestDir } of openRequests(ident, dir, files)) {
      if (!volume.rids.has(rid) || !await writeControl(join(requestDir, 'fenced'), '1')) continue;
      io.out(`${dirOf(volume)}: confirmed the request for mount ${rid}`);
    }
  }
}

/** Confirms the requests that appear while `work` runs. */
async function confirmDuring(io: ToolIo, volumes: readonly Target[], work: Promise<void>):
Promise<void> {
  const ended = work.then(() => true, () => true);
  const pause = (): Promise<boolean> => io.env.clock.sleep(POLL_MS).then(() => false);

  do await Promise.all(volumes.map((volume) => confirmOpen(io, volume)));
  while (!await Promise.race([ended, pause()]));
  await work;
}

/** The rid of a corrupt quorum block is needed only as long as no leader can start. */
async function withoutReclaimed(volume: Target): Promise<Target> {
  const { mounts } = await readRecords(volume.here[0]);
  const files = await readControl(controlDirOf(volume.here[0].ident), ['debug/pending']);
  const pending = files?.get('debug/pending');
  const hasLeader =
    pending !== undefined && !parsePending(pending).some(({ kind }) => kind === 'server');

  const left = mounts.filter(({ rid, isSlot }) => volume.rids.has(rid) && !(isSlot && hasLeader));
  return { ...volume, rids: new Set(left.map(({ rid }) => rid)) };
}

/** @param setup null to ask no fence device @throws EBUSY if the host has come back to life */
async function probeAgain(io: ToolIo, c: Confirmation, addrs: readonly number[],
  volumes: readonly Target[], setup: FenceSetup | null): Promise<void> {
  const { signs, liveRids } = await findLifeSigns(io.env, addrs, volumes, setup, 0);
  const isAlive = volumes.some(({ rids }) => [...rids].some((rid) => liveRids.has(rid)));
  if (!isAlive && (c.isForced || signs.length === 0)) return;

  throw errnoError('EBUSY', `${addrsText(c.addrs)} shows signs of life now, so no further ` +
    `request was confirmed: ${printable(signs.join('; '))}. Power the host off, and run the ` +
    'command again');
}

/** Asks no fence device, because a BMC locks an account after a few failed logins. */
async function confirmAll(io: ToolIo, c: Confirmation, addrs: readonly number[],
  volumes: readonly Target[]): Promise<void> {
  const { clock } = io.env;
  const endMs = clock.monotonicMs() + WAIT_MS;

  for (let left = volumes; ;) {
    await confirmDuring(io, left, clock.sleep(RECORDS_POLL_MS));
    left = (await Promise.all(left.map(withoutReclaimed))).filter(({ rids }) => rids.size > 0);
    const [first] = left;
    if (first === undefined) return;

    if (clock.monotonicMs() >= endMs) {
      throw errnoError('ETIMEDOUT', `${dirOf(first)}: mount ${[...first.rids].join(', ')} was ` +
        `not reclaimed within ${WAIT_MS / 60_000} min: run scoutfs doctor for the cause`);
    }
    await confirmDuring(io, left, probeAgain(io, c, addrs, left, null));
  }
}

/** @returns the volumes that have mounts which may be confirmed */
async function findTargets(io: ToolIo, c: Confirmation, addrs: readonly number[],
  volumes: readonly VolumeRecords[]): Promise<Target[]> {
  const host = addrsText(c.addrs);
  io.out(`Looking for signs of life of ${host}; this can take a minute.`);
  const { signs, liveRids, unknown } = await findLifeSigns(io.env, addrs, volumes, c.setup);
  for (const text of unknown) io.out(`Cannot check ${printable(text)}`);

  const silent = volumes.flatMap((volume) => {
    const rids = new Set(volume.mounts.map(({ rid }) => rid).filter((rid) => !liveRids.has(rid)));
    return rids.size === 0 ? [] : { ...volume, rids };
  });
  if (signs.length > 0 && (!c.isForced || silent.length === 0)) {
    throw errnoError('EBUSY', `${host} is not off, so nothing was confirmed: ${
      printable(signs.join('; '))}. Check the address, and power the host off${silent.length === 0
      ? '' : '; add --force only if you are certain that its failed mounts cannot write'}`);
  }

  for (const sign of signs) io.out(`Overridden by --force: ${printable(sign)}`);
  return silent;
}

export async function confirmOff(io: ToolIo, c: Confirmation): Promise<void> {
  const host = addrsText(c.addrs);
  const addrs = [...new Set([...c.addrs, ...(c.setup?.devices ?? [])
    .flatMap((device) => (device.addrs.some((a) => c.addrs.includes(a)) ? device.addrs : []))])];

  const all = await readVolumes(addrs);
  checkKnown(c, all);
  const affected = all.filter(({ mounts }) => mounts.length > 0);
  if (affected.length === 0) {
    io.out(`No volume of this host waits for the fencing of ${host}; nothing was changed.`);
    return;
  }

  const elsewhere = affected.filter((volume) => !isMember(volume)).map(dirOf).join(', ');
  const notMember = errnoError('EINVAL',
    `this host is not a quorum member of ${elsewhere}: run the command on a surviving member`);
  if (!affected.some(isMember)) throw notMember;

  const volumes = (await findTargets(io, c, addrs, affected)).filter(isMember);
  for (const volume of volumes) {
    for (const [rid, addr] of new Map(volume.mounts.map((m) => [m.rid, m.addr]))) {
      if (!volume.rids.has(rid)) continue;
      io.out(`${dirOf(volume)}: mount ${rid} at ${ipv4String(addr)} will count as fenced.`);
    }
  }
  io.out(PROBE_LIMIT);
  io.out(DANGER);

  const askedMs = io.env.clock.monotonicMs();
  await c.agree();
  if (io.env.clock.monotonicMs() - askedMs > PROMPT_MS_MAX) {
    io.out('Looking for signs of life again.');
    await probeAgain(io, c, addrs, volumes, c.setup);
  }

  io.out('Waiting for the fence requests. The members lead in turn, so this can take minutes.');
  await confirmAll(io, c, addrs, volumes);

  if (elsewhere !== '') throw notMember;
  io.out(`The failed mounts of ${host} are fenced.`);
}
