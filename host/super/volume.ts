/**
 * Opening the two devices of a volume for a mount.
 *
 * Preconditions for starting anything else: both devices belong together, this host uses them for
 * nothing else (env/device_claim.ts), the volume is not a copy of another mounted one, and the
 * quorum slot is configured and free.
 *
 * A read-only mount changes metadata like any other (it takes locks, commits, deletes what others
 * removed), but never writes file data: a write-protected data device is sufficient. With
 * `norecovery` both devices are opened read-only. Source: super.md 3.
 */
import { CRC_INIT, crc32c } from '../core/crc32c.js';
import type { SuperBlock } from '../core/format.js';
import { addrText } from '../disk/quorum_slots.js';
import { readSupers } from '../disk/super.js';
import type { Env } from '../env/env.js';
import type { Device } from '../env/device.js';
import type { ClaimState } from '../env/device/claim.js';
import { DeviceClaim, findTwin, requireSameDevice } from '../env/device/claim.js';
import { mayBeSameDevice } from '../env/device/writers.js';
import { networkNamespace } from '../env/host_addr.js';
import { listMounts } from '../env/os/rundir.js';
import { WatchedDevice } from '../env/device/watched_device.js';
import type { MountOptions } from '../mount/options.js';
import { markRid } from '../net/rid_mark.js';
import { ScoutfsError, asScoutfsError, assert, errnoError } from '../observe/errors.js';
import { presentSlots } from '../server/quorum/quorum_block.js';
import { U64_MAX } from '../util/bytes.js';
import { shellWord } from '../util/text.js';
import { explainBadSuper } from './refusal.js';

const RID_DRAWS_MAX = 99;
/** Errors from opening a write-protected device for writing. */
const PROTECTED: readonly string[] = ['EROFS', 'EACCES', 'EPERM'];

export interface OpenVolume {
  options: MountOptions;
  metaDevice: Device;
  dataDevice: Device;
  metaSuper: SuperBlock;
  rid: bigint;
}

/** Memory of the cores other than the mount's own. */
interface HelperMemory {
  serverBytes: number;
  mergeBytes: number;
}

export const HELPER_MEMORY: HelperMemory = { serverBytes: 192 << 20, mergeBytes: 192 << 20 };

/** What crosses a restart of the daemon. */
export interface VolumeState {
  fsid: bigint;
  rid: bigint;
  claims: [meta: ClaimState, data: ClaimState];
}

/** What a mount works on. */
export interface Volume extends OpenVolume {
  memory: HelperMemory;
  /** Calls of the core's exports are counted: for tests. */
  countCrossings: boolean;
  /** See `StartOptions`. */
  isUnrestricted?: boolean | undefined;
  /** Gets the volume's next inode number, when the mount learns it. */
  onNextIno?: (ino: number) => void;
}

/** A random mount id: never 0, never all ones. @throws EIO if the source keeps returning those */
function drawRid(env: Env): bigint {
  for (let i = 0; i < RID_DRAWS_MAX; i++) {
    const random = env.random.u64();
    if (random !== 0n && random !== U64_MAX) return markRid(random);
  }
  throw new ScoutfsError('RID', 'EIO', { message: 'the random source gives no usable mount id' });
}

/** Opens both devices and checks that they are one volume that this mount may use. */
export async function openVolume(env: Env, options: MountOptions, dataPath: string):
Promise<OpenVolume> {
  if (options.metadevPath === null) {
    throw new ScoutfsError('MOUNT_OPTION', 'EINVAL', {
      message: 'the option metadev_path=PATH is missing: it names the metadata device',
    });
  }
  const metaDevice = new WatchedDevice(
    await openMeta(env, options.metadevPath, options.noRecovery), env.clock);
  let dataDevice: WatchedDevice | null = null;
  try {
    dataDevice = new WatchedDevice(await openData(env, dataPath, options), env.clock);
    if (mayBeSameDevice(metaDevice.path, dataDevice.path)) {
      throw errnoError('EINVAL', `${dataPath}: metadata and data device are the same`);
    }
    const data = dataDevice;
    const found = await readSupers(metaDevice, data, options.noRecovery)
      .catch((e: unknown) => explainBadSuper(e, metaDevice, data));
    await claimDevices(env, metaDevice, dataDevice, found.meta);
    // A command may have changed the volume before it was claimed.
    const { meta } = await readSupers(metaDevice, dataDevice, options.noRecovery);
    if (meta.hdr.fsid !== found.meta.hdr.fsid || meta.qconf.version !== found.meta.qconf.version) {
      throw errnoError('EBUSY', `${metaDevice.path}: was changed while it was being mounted`);
    }
    checkSlot(options, meta, metaDevice.path);
    return { options, metaDevice, dataDevice, metaSuper: meta, rid: drawRid(env) };
  } catch (e) {
    await dataDevice?.close();
    await metaDevice.close();
    throw e;
  }
}

function watched(device: Device): WatchedDevice {
  assert(device instanceof WatchedDevice, 'a device of openVolume');
  return device;
}

export function saveVolume({ metaSuper, rid, metaDevice, dataDevice }: OpenVolume): VolumeState {
  const meta = watched(metaDevice).claim;
  const data = watched(dataDevice).claim;
  assert(meta !== null && data !== null, 'both devices are claimed');
  return { fsid: metaSuper.hdr.fsid, rid, claims: [meta.save(), data.save()] };
}

/** Opens the devices of a running mount again. Its process ends after a failure. */
export async function reopenVolume(env: Env, options: MountOptions, state: VolumeState):
Promise<OpenVolume> {
  const [meta, data] = state.claims;
  await Promise.all(state.claims.map(requireSameDevice));

  const metaDevice = new WatchedDevice(await openMeta(env, meta.path, false), env.clock);
  const dataDevice = new WatchedDevice(await openData(env, data.path, options), env.clock);
  const { meta: metaSuper } = await readSupers(metaDevice, dataDevice);
  if (metaSuper.hdr.fsid !== state.fsid) {
    throw errnoError('ESTALE', `${meta.path}: holds another volume now`);
  }
  return { options, metaDevice, dataDevice, metaSuper, rid: state.rid };
}

export function inheritClaims(env: Env, vol: OpenVolume, { claims }: VolumeState): void {
  watched(vol.metaDevice).keep(DeviceClaim.inherit(env.clock, claims[0]));
  watched(vol.dataDevice).keep(DeviceClaim.inherit(env.clock, claims[1]));
}

function isProtected(e: unknown): boolean {
  return PROTECTED.includes(asScoutfsError(e).errno);
}

async function openMeta(env: Env, path: string, readOnly: boolean): Promise<Device> {
  try {
    return await env.openDevice(path, { readOnly, loopReads: true });
  } catch (e) {
    if (readOnly || !isProtected(e)) throw e;
    throw new ScoutfsError('WRITE_PROTECTED', 'EROFS', {
      message: `${path}: the metadata device is write-protected, and every mount writes there, ` +
        `read-only ones too; make it writable (blockdev --setrw ${shellWord(path)}) or mount ` +
        'with norecovery',
      cause: e,
    });
  }
}

async function openData(env: Env, path: string, o: MountOptions): Promise<Device> {
  try {
    return await env.openDevice(path, { readOnly: o.noRecovery, loopReads: true });
  } catch (e) {
    if (!isProtected(e)) throw e;
    if (o.readOnly) return env.openDevice(path, { readOnly: true, loopReads: true });
    throw new ScoutfsError('WRITE_PROTECTED', 'EROFS', {
      message: `${path}: the data device is write-protected; mount it with the option ro`,
      cause: e,
    });
  }
}

/** @throws IN_USE, COPY_MOUNTED (EBUSY) */
async function claimDevices(env: Env, metaDevice: WatchedDevice, dataDevice: WatchedDevice,
  sb: SuperBlock): Promise<void> {
  const slots = presentSlots(sb.qconf).map(({ at }) => `${addrText(at.addr)}:${at.port}`);
  // Containers with their own network namespace are separate hosts with their own device paths.
  const where = [networkNamespace(), ...slots].join();
  const use = {
    volume: sb.hdr.fsid, addresses: crc32c(CRC_INIT, new TextEncoder().encode(where)),
  };
  const claim = await DeviceClaim.make(env.clock, metaDevice.path, { ...use, data: false });
  metaDevice.keep(claim);
  dataDevice.keep(await DeviceClaim.make(env.clock, dataDevice.path, { ...use, data: true }));
  const twin = findTwin(claim);
  if (twin === null) return;
  throw new ScoutfsError('COPY_MOUNTED', 'EBUSY', {
    message: `${metaDevice.path}: has the contents of a volume that is in use on other devices, ` +
      `by ${twin}: one is a copy (a snapshot?) of the other, and both would listen at ${
        slots.join(', ')}. Unmount the other first, or give the copy its own addresses: ` +
      `scoutfs change-quorum-config --offline --copy -Q NR,ADDR,PORT ${shellWord(metaDevice.path)}`,
  });
}

/** The slot must be configured, and no live daemon of this host may use it already. */
function checkSlot(options: MountOptions, sb: SuperBlock, metaPath: string): void {
  const slotNr = options.quorumSlotNr;
  if (slotNr === null) return;
  const present = presentSlots(sb.qconf).map((s) => s.nr);
  if (!present.includes(slotNr)) {
    throw new ScoutfsError('QUORUM_SLOT', 'EINVAL', {
      message: `${metaPath}: quorum slot ${slotNr} is not configured ` +
        `(slots: ${present.join(', ')})`,
    });
  }
  const other = listMounts().find((m) => m.alive && m.fsid === sb.hdr.fsid &&
    m.quorumSlotNr === slotNr && mayBeSameDevice(m.metaDevice, metaPath));
  if (other !== undefined) {
    throw new ScoutfsError('SLOT_IN_USE', 'EBUSY', {
      message: `${metaPath}: quorum slot ${slotNr} is in use by the mount at ${
        other.mountPoint} (process ${other.pid})`,
      data: { pid: other.pid },
    });
  }
}
