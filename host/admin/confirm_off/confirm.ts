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
import { connectedRids, findLifeSigns, readRecords } from './life_signs.js';
import type { RecordedMounts } from '../fencing/records.js';
import { openRequests } from '../fencing/requests.js';

/** Much shorter than the daemon's poll, whose failure closes a request. */
const POLL_MS = 200;
const RECORDS_POLL_MS = 3000;
/** Several turns of a leader that waits for recovery, and then for a fence agent's time limit. */
const WAIT_MS = 600_000;
const DANGER = 'A host that is confirmed as off and can still write to the devices corrupts the ' +
  'volume. Continue only if it is disconnected from power or from the storage. A paused or saved ' +
  'virtual machine is not off.';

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
  return { slots, mounts };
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

async function confirmOpen(io: ToolIo, volume: VolumeRecords, rids: ReadonlySet<string>):
Promise<void> {
  for (const { ident } of volume.here.filter((m) => m.quorumSlotNr !== null)) {
    const dir = controlDirOf(ident);
    const files = await readControl(dir, ['fence/*/*']) ?? new Map<string, string>();

    for (const request of openRequests(ident, dir, files).filter(({ rid }) => rids.has(rid))) {
      if (!await writeControl(join(request.dir, 'fenced'), '1')) continue;
      io.out(`${dirOf(volume)}: confirmed the request for mount ${request.rid}`);
    }
  }
}

/** The rid of a corrupt quorum block is needed only as long as no leader can start. */
async function remainingOf(volume: VolumeRecords, rids: ReadonlySet<string>): Promise<Set<string>> {
  const { mounts } = await readRecords(volume.here[0]);
  const connected = await connectedRids(volume);

  const back = [...rids].find((rid) => connected.has(rid));
  if (back !== undefined) {
    throw errnoError('EBUSY', `${dirOf(volume)}: mount ${back} has connected again, so its host ` +
      'is not off; no further request was confirmed');
  }

  const files = await readControl(controlDirOf(volume.here[0].ident), ['debug/pending']);
  const hasLeader = files !== null &&
    !parsePending(files.get('debug/pending') ?? '').some(({ kind }) => kind === 'server');
  return new Set(mounts.filter(({ rid, isSlot }) => rids.has(rid) && !(isSlot && hasLeader))
    .map(({ rid }) => rid));
}

async function confirmVolume(io: ToolIo, volume: VolumeRecords): Promise<void> {
  const { clock } = io.env;
  const endMs = clock.monotonicMs() + WAIT_MS;

  for (let rids = new Set(volume.mounts.map(({ rid }) => rid)); rids.size > 0;) {
    if (clock.monotonicMs() >= endMs) {
      throw errnoError('ETIMEDOUT', `${dirOf(volume)}: mount ${[...rids].join(', ')} was not ` +
        `reclaimed within ${WAIT_MS / 60_000} min: run scoutfs doctor for the cause`);
    }

    for (const untilMs = clock.monotonicMs() + RECORDS_POLL_MS; clock.monotonicMs() < untilMs;) {
      await confirmOpen(io, volume, rids);
      await clock.sleep(POLL_MS);
    }
    rids = await remainingOf(volume, rids);
  }
}

/** @returns the volumes with only those mounts that may be confirmed */
async function withoutLiveMounts(io: ToolIo, c: Confirmation, addrs: readonly number[],
  volumes: readonly VolumeRecords[]): Promise<VolumeRecords[]> {
  const host = addrsText(c.addrs);
  io.out(`Looking for signs of life of ${host}; this can take a minute.`);
  const { signs, liveRids, unknown } = await findLifeSigns(io.env, addrs, volumes, c.setup);
  for (const text of unknown) io.out(`The power status is unknown: ${printable(text)}`);

  const silent = volumes
    .map((v) => ({ ...v, mounts: v.mounts.filter(({ rid }) => !liveRids.has(rid)) }))
    .filter(({ mounts }) => mounts.length > 0);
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

  const volumes = (await withoutLiveMounts(io, c, addrs, affected)).filter(isMember);
  for (const volume of volumes) {
    for (const [rid, addr] of new Map(volume.mounts.map((m) => [m.rid, m.addr]))) {
      io.out(`${dirOf(volume)}: mount ${rid} at ${ipv4String(addr)} will count as fenced.`);
    }
  }
  io.out(DANGER);
  await c.agree();

  io.out('Waiting for the fence requests. The members lead in turn, so this can take minutes.');
  const results = await Promise.allSettled(volumes.map((volume) => confirmVolume(io, volume)));
  for (const result of results) if (result.status === 'rejected') throw result.reason;

  if (elsewhere !== '') throw notMember;
  io.out(`The failed mounts of ${host} are fenced.`);
}
