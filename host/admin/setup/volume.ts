/**
 * The devices of `scoutfs setup`: chooses them, and plans the images and mkfs.
 *
 * Invariants
 *   - a scoutfs volume, or one device of it, is never formatted, not even with --force. Running the
 *     same command again is therefore always safe.
 *   - the exception is an interrupted mkfs, which the file `mkfs.pending` identifies by devices and
 *     fsid. That file is removed before the first mount.
 *   - old signatures are erased only with --force or to continue that mkfs, and only after both
 *     devices have passed every check
 *   - mkfs writes through the descriptors that the plan has examined, and only while their names
 *     and their first MiB are unchanged
 */
import { hash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { SuperBlock } from '../../core/format.js';
import { metaSizeAdvice } from '../../disk/advice.js';
import { deviceBlocks } from '../../disk/block.js';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { configuredSlots } from '../../disk/quorum_slots.js';
import { hasSuperMagic, isMetaSuper, readOfflineSuper } from '../../disk/super.js';
import type { Device } from '../../env/device.js';
import { alignedMemory } from '../../env/device.js';
import { isSameDevice } from '../../env/device/writers.js';
import { ipv4String } from '../../env/net.js';
import { mountOn } from '../../env/os/mount_table.js';
import { readSafe } from '../../env/os/proc.js';
import { mountAt } from '../../env/os/rundir.js';
import { createFile, syncPath } from '../../env/os/whole_file.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, metaDeviceOf, parseFstab } from '../../mount/fstab.js';
import { mkfs, randomFsid, retireVolume } from '../../tools/mkfs.js';
import { probeDevice } from '../../tools/probe.js';
import type { DeviceToOpen } from '../../tools/with_devices.js';
import { forReading, forReadingAlone, withDevice, withPair } from '../../tools/with_devices.js';
import { shellWord } from '../../util/text.js';
import { UsageError } from '../args.js';
import { UNSAFE, bestLink, canMove, stableName, usesDevice } from './device_names.js';
import { DEVICE_BYTES_MIN, imagesIn, planImages } from './images.js';
import { isClusterVolume, ownSlotNr } from './members.js';
import type { Devices, Setup, Step } from './plan.js';
import { checkOutside, futurePath, refuse } from './plan.js';

const MIB = 2 ** 20;
export const LOOPBACK = 0x7f000001;
const FIRST_PORT = 12345;
const PORTS_MAX = 100;
const TCP_LISTEN = '0A';

/** A device as the plan has seen it. It stays open until it is formatted. */
interface Examined {
  fd: number;
  headHash: string;
}

export interface VolumePlan extends Devices {
  isNew: boolean;
  fsid: bigint;
  /** Null on a host that is not a member of its cluster. */
  slotNr: number | null;
  /** The quorum slots; absent for the volume of a single host. */
  cluster?: readonly SlotConfig[];
  steps: Step[];
}

function givenDevices(s: Setup): Devices | null {
  const [meta, data, images] = ['meta', 'data', 'images'].map((name) => s.args.value(name));
  if (images !== undefined && (meta ?? data) === undefined) return imagesIn(futurePath(images));
  if (s.args.flag('size')) throw new UsageError('--size can be used only with --images');
  if ((meta ?? data) === undefined) return null;
  if (meta === undefined || data === undefined || images !== undefined) {
    throw new UsageError('give either --meta and --data, or --images');
  }
  return { meta: stableName(s, meta), data: stableName(s, data) };
}

function checkNoOtherUse(s: Setup, path: string, fstab: readonly FstabEntry[]): void {
  const entry = fstab.find((e) => e.dir === s.dir);
  const other = fstab.find((e) => e !== entry &&
    [e.source, metaDeviceOf(e)].some((used) => usesDevice(used, path)));
  if (other === undefined) return;
  refuse(`/etc/fstab uses ${path} for ${other.dir}: use another device, or remove that line`);
}

/**
 * The devices of a line in fstab, with better names for those that can move. Such a name may have
 * moved already, so a running mount, or options that agree on the other device, take precedence.
 */
function listedDevices(s: Setup, entry: FstabEntry, given: Devices | null): Devices {
  const listed = { meta: metaDeviceOf(entry), data: entry.source };
  // A read-only mount may be that of a snapshot.
  const m = mountOn(s.dir)?.flags.includes('rw') === true ? mountAt(s.dir) : undefined;
  const known = m === undefined ? given : { meta: m.metaDevice, data: m.dataDevice };
  const agrees = known !== null &&
    (isSameDevice(known.meta, listed.meta) || isSameDevice(known.data, listed.data));

  const actual = agrees ? known : listed;
  const nameOf = (kind: keyof Devices): string => {
    const name = (canMove(listed[kind]) ? bestLink(actual[kind]) : undefined) ?? listed[kind];
    if (!agrees && name !== listed[kind]) {
      s.warn(`${listed[kind]} can move to a snapshot or a clone, and now leads to ${name}: check `
        + 'that device, or name the right ones with --meta and --data');
    }
    return name;
  };
  return { meta: nameOf('meta'), data: nameOf('data') };
}

/** Those of the options, which must agree with the mount point's entry in fstab. */
export function chooseDevices(s: Setup, fstab: readonly FstabEntry[]): Devices {
  const entry = fstab.find((e) => e.dir === s.dir);
  if (entry?.isScoutfs === false) {
    refuse(`/etc/fstab mounts ${entry.source} on ${s.dir}: choose another mount point`);
  }
  const given = givenDevices(s);
  const listed = entry && listedDevices(s, entry, given);
  const devices = given ?? listed;
  if (devices === undefined && s.args.flag('members')) {
    throw new UsageError(`${s.dir} is not set up on this host: give --members on the host that has `
      + 'the volume, and then run "scoutfs setup --join FILE" here; for a new volume, give --meta '
      + 'and --data');
  }
  if (devices === undefined) throw new UsageError('give --meta and --data, or --images');
  if (isSameDevice(devices.meta, devices.data)) {
    refuse(`${devices.data} cannot be both the metadata and the data device: name two devices`);
  }
  for (const kind of ['meta', 'data'] as const) {
    const path = devices[kind];
    if (UNSAFE.test(path)) refuse(`${path}: use a path without spaces, quotes or any of , \\ % $`);
    checkOutside(s, 'the device', path);
    if (listed !== undefined && !isSameDevice(listed[kind], path)) {
      refuse(`${s.dir} is set up with ${listed[kind]}, not ${path}: choose another mount point, or `
        + `run "scoutfs setup --remove ${shellWord(s.dir)}" first`);
    }
    if (listed === undefined) checkNoOtherUse(s, path, fstab);
  }
  return listed ?? devices;
}

const pendingPathOf = (s: Setup): string => join(s.configDir, 'mkfs.pending');

function pendingFsid(s: Setup, { meta, data }: Devices): bigint | null {
  const [fsid = '', ...paths] = readSafe(pendingPathOf(s)).split(' ');
  return paths.join() === [meta, data].join() ? BigInt(fsid) : null;
}

export function endPendingMkfs(s: Setup): void {
  if (!fs.existsSync(pendingPathOf(s))) return;
  fs.unlinkSync(pendingPathOf(s));
  syncPath(s.configDir);
}

export async function superOf(dev: Device): Promise<SuperBlock | null> {
  return await hasSuperMagic(dev) ? (await readOfflineSuper(dev)).sb : null;
}

export async function headOf(dev: Device): Promise<Uint8Array> {
  const head = alignedMemory(MIB);
  await dev.read(0, head);
  return head;
}

/** @returns what formatting would destroy @throws unless the device may be formatted */
async function checkFormattable(s: Setup, dev: Device, pending: bigint | null):
Promise<string | null> {
  const sb = await superOf(dev);
  if (sb !== null && (isMetaSuper(sb) || sb.hdr.fsid !== pending)) {
    refuse(`${dev.path} is the ${isMetaSuper(sb) ? 'metadata' : 'data'} device of a scoutfs `
      + 'volume, which setup never overwrites: check both device names and their order, use '
      + '"scoutfs recover KIT MOUNT-POINT" if its other device is lost, or erase '
      + `it with: dd if=/dev/zero of=${shellWord(dev.path)} bs=1M count=1 conv=notrunc,fsync`);
  }
  if (dev.sizeBytes < DEVICE_BYTES_MIN) refuse(`${dev.path} is smaller than 64 MiB: use another`);
  const head = await headOf(dev);
  const found = await probeDevice(dev) ??
    (pending === null && head.some((byte) => byte !== 0) ? 'unknown data' : null);
  if (found === null || s.args.flag('force')) return found;
  return refuse(`${dev.path} contains ${found}: check the name, or destroy that with --force`);
}

/** @param isBoundOnly leaves out TCP connections, which linger after their process has exited */
export function portsInUse(isBoundOnly = false): number[] {
  return ['tcp', 'tcp6', 'udp', 'udp6'].flatMap((table) =>
    [...readSafe(`/proc/net/${table}`).matchAll(/^ *\d+: \w+:(\w+) \S+ (\w+)/gm)]
      .filter(([, , state]) => !isBoundOnly || table.startsWith('udp') || state === TCP_LISTEN)
      .map(([, hex = '']) => parseInt(hex, 16)));
}

/** A port that neither a process nor an unmounted volume of this host uses. */
export async function freePort({ io: { env } }: Setup, fstab: readonly FstabEntry[],
  avoided: readonly number[] = []): Promise<number> {
  const taken = [...portsInUse(), ...avoided];
  for (const entry of fstab.filter((e) => e.isScoutfs)) {
    const sb = await withDevice(env, forReading(metaDeviceOf(entry)), superOf).catch(() => null);
    taken.push(...configuredSlots(sb?.qconf.slots ?? []).map(({ port }) => port));
  }
  return Array.from({ length: PORTS_MAX }, (_, i) => FIRST_PORT + i)
    .find((port) => !taken.includes(port)) ??
    refuse(`the ${PORTS_MAX} ports from ${FIRST_PORT} on are all in use: free one`);
}

/** For a mount that has failed. @returns null unless a process has the volume's quorum port */
export async function takenPortAdvice(s: Setup, { meta }: Devices): Promise<string | null> {
  const sb = await withDevice(s.io.env, forReading(meta), superOf);
  const [slot] = configuredSlots(sb?.qconf.slots ?? []);
  if (slot === undefined || !portsInUse(true).includes(slot.port)) return null;
  const port = await freePort(s, parseFstab(readSafe(FSTAB)));
  return `port ${slot.port} is in use: free it, or move the volume to another port with "scoutfs `
    + `change-quorum-config --offline -Q ${slot.nr},${ipv4String(slot.addr)},${port} ${
      shellWord(meta)}"`;
}

/**
 * mkfs writes neither the first 64 KiB nor the end of a device. blkid would still find the earlier
 * contents there, and the next boot would activate a former LVM volume or RAID member.
 */
export function eraseSignatures({ io: { env } }: Setup, device: Device): Promise<void> {
  const { path, handlePath, sizeBytes } = device;
  // Direct I/O cannot reach the last sectors if the size is not a multiple of 4 KiB.
  return withDevice(env, { path, opts: { direct: false, handlePath } }, async (dev) => {
    // The start goes last, because a continued recovery recognizes the device by it.
    for (const offset of [sizeBytes - MIB, 0]) await dev.write(offset, new Uint8Array(MIB));
    await dev.flush();
  });
}

/** @param seen absent for an image that this run has created */
async function checkUnchanged(dev: Device, seen: Examined | undefined): Promise<void> {
  const expected = seen?.headHash ?? hash('sha256', new Uint8Array(MIB));
  if (isSameDevice(dev.path, dev.handlePath ?? dev.path) &&
    hash('sha256', await headOf(dev)) === expected) return;
  refuse(`${dev.path} has changed since the plan was made, so nothing was formatted: check which `
    + 'device it is');
}

async function format(s: Setup, d: Devices, examined: ReadonlyMap<string, Examined>, fsid: bigint,
  port: number): Promise<void> {
  const { env } = s.io;
  const reopened = (path: string): DeviceToOpen => {
    const seen = examined.get(path);
    return { path, opts: { exclusive: true, handlePath: seen && `/proc/self/fd/${seen.fd}` } };
  };

  await withPair(env, reopened(d.meta), reopened(d.data), async (meta, data) => {
    for (const { fd } of examined.values()) fs.closeSync(fd);

    // The plan may have waited long for its confirmation.
    const pending = pendingFsid(s, d);
    for (const dev of [meta, data]) {
      await checkUnchanged(dev, examined.get(dev.path));
      await checkFormattable(s, dev, pending);
    }

    await retireVolume(meta, data);
    if (pending === null) {
      endPendingMkfs(s);
      createFile(pendingPathOf(s), `${fsid} ${d.meta} ${d.data}`);
    }
    if (s.args.flag('force') || pending !== null) {
      for (const dev of [meta, data]) await eraseSignatures(s, dev);
    }
    await mkfs(meta, data,
      { slots: [{ nr: 0, addr: LOOPBACK, port }], fsid, force: true, allowSmallSize: true,
        syncLog: !s.args.flag('no-sync-log') },
      { clock: env.clock, random: env.random, remark: () => undefined });
  });
}

const syncLogOffCommand = (d: Devices): string =>
  `scoutfs sync-log off ${shellWord(d.meta)} ${shellWord(d.data)}`;

async function existingVolume(s: Setup, d: Devices, entry: FstabEntry | undefined):
Promise<Pick<VolumePlan, 'fsid' | 'slotNr' | 'cluster'> | null> {
  const { args, io: { env } } = s;
  if (!fs.existsSync(d.meta) || !fs.existsSync(d.data)) return null;
  const [meta, data] = await withPair(env, forReading(d.meta), forReading(d.data),
    async (m, o) => [await superOf(m), await superOf(o)] as const);
  if (meta === null || !isMetaSuper(meta) || meta.hdr.fsid !== data?.hdr.fsid) return null;
  if (args.flag('no-sync-log') && meta.syncLog === true) {
    refuse(`${d.meta} has a volume with the sync log: omit --no-sync-log, or unmount it and run `
      + `"${syncLogOffCommand(d)}"`);
  }

  const { fsid } = meta.hdr;
  const slots = configuredSlots(meta.qconf.slots);
  if (!isClusterVolume(s, slots)) return { fsid, slotNr: slots[0]?.nr ?? 0 };

  const isExpected = entry !== undefined || args.flag('join') || args.flag('members');
  if (!isExpected || args.flag('from-kit')) {
    refuse(`${d.meta} has the volume of a cluster or another host: check the device names, or `
      + 'copy the join file from a member and run "scoutfs setup --join FILE"');
  }
  return { fsid, slotNr: ownSlotNr(s, slots, entry), cluster: slots };
}

/** For devices without a volume: only the administrator can tell if they are the right ones. */
function checkNotMoved(s: Setup, fstab: readonly FstabEntry[]): void {
  const entry = fstab.find((e) => e.dir === s.dir);
  if (entry === undefined || s.args.flag('meta')) return;

  const name = [metaDeviceOf(entry), entry.source].find(canMove);
  if (name === undefined) return;
  refuse(`the devices of ${s.dir} in ${FSTAB} are not one volume, and ${name} may have moved to `
    + 'another device: name the right ones with --meta and --data');
}

/** The remaining device of a volume may be needed, so its user is not advised to erase it. */
async function checkNoLostDevice({ io: { env } }: Setup, d: Devices): Promise<void> {
  const missing = [d.meta, d.data].find((path) => !fs.existsSync(path));
  const present = [d.meta, d.data].find((path) => fs.existsSync(path));
  if (missing === undefined || present === undefined) return;
  if (!await withDevice(env, forReading(present), hasSuperMagic)) return;

  refuse(`${missing} is missing, and ${present} belongs to a scoutfs volume: check the name, put `
    + 'it back, or run "scoutfs recover KIT MOUNT-POINT"');
}

export async function planVolume(s: Setup, d: Devices, fstab: readonly FstabEntry[]):
Promise<VolumePlan> {
  const pending = pendingFsid(s, d);
  if (pending === null) await checkNoLostDevice(s, d);

  const steps = planImages(s, d);
  const existing = await existingVolume(s, d, fstab.find((e) => e.dir === s.dir));
  if (existing === null) checkNotMoved(s, fstab);

  const examined = new Map<string, Examined>();
  let text = existing === null ? `Format ${d.meta} for metadata and ${d.data} for data`
    : `Keep the existing volume on ${d.meta} and ${d.data}`;
  for (const path of existing === null ? [d.meta, d.data] : []) {
    // A name in the mount point's own line can lead to another disk after a reboot.
    checkNoOtherUse(s, path, fstab);
    if (s.args.flag('images') && !fs.existsSync(path)) continue;
    await withDevice(s.io.env, forReadingAlone(path), async (dev) => {
      const found = await checkFormattable(s, dev, pending);
      if (found !== null) text += `; this DESTROYS ${found} on ${path}`;
      const advice = path === d.meta ? metaSizeAdvice(deviceBlocks(dev, 'large')) : null;
      if (advice !== null) refuse(`${path}: ${advice}: use a larger device`);

      const headHash = hash('sha256', await headOf(dev));
      examined.set(path, { fd: fs.openSync(dev.handlePath ?? path, 'r'), headHash });
    });
  }
  if (existing === null && !s.args.flag('no-sync-log')) {
    text += '\nThe sync log will be on, unless you give --no-sync-log.'
      + `\nUpstream's kernel module can then mount the volume only after: ${syncLogOffCommand(d)}`;
  }

  const fsid = existing?.fsid ?? pending ?? randomFsid(s.io.env.random);
  steps.push({ name: 'mkfs', text, isDone: existing !== null,
    run: async () => format(s, d, examined, fsid, await freePort(s, fstab)) });
  return { ...d, isNew: existing === null, fsid, slotNr: 0, ...existing, steps };
}
