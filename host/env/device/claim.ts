/**
 * Protects a mount's devices from other users, and gives a command exclusive use of its devices.
 *
 * Tools that write to block devices (mkfs, mkswap, wipefs, pvcreate) open them with O_EXCL
 * and stop at EBUSY. That works against other O_EXCL descriptors only, and each of these
 * excludes all others, while several mounts of one host use the same devices. So
 *
 *   - one descriptor with O_EXCL, the claim, is shared by all mounts of the volume that can access
 *     each other's processes; it lasts without a gap until the last of them has exited;
 *   - a mount that sees none of the others (in its own PID namespace) keeps trying to make the
 *     claim itself, and gets it soon after they have exited;
 *   - locks (locks.ts) distinguish this volume's claim from any other. They also keep our own
 *     commands away from image files, where O_EXCL has no effect, from the backing file of a loop
 *     device, and from a device whose claim is being handed over.
 *
 * Descriptors here are only held, never read or written.
 */
import { constants } from 'node:fs';
import * as fs from 'node:fs';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import type { Clock, TimerHandle } from '../clock.js';
import { takeDescriptor } from '../os/descriptors.js';
import type { DeviceUse, ListedUse } from './locks.js';
import { isSameVolume, listUses, shareDevice, takeDevice, usesIn } from './locks.js';
import { descriptors, loopUse, processText, userText } from './users.js';

/** How long to wait for an unidentified claim: it may be one of ours being made or released. */
const UNKNOWN_MAX_MS = 3000;
const RETRY_MS = 50;
/** Interval between attempts to take over the claim of inaccessible mounts. */
const FOLLOW_MS = 200;
const SECTOR_BYTES = 512;

/** `major:minor` of a device number, as procfs and sysfs write it. */
function majMinText(rdev: number): string {
  const minor = (rdev % 256) + Math.floor(rdev / 0x100000) % 0x1000 * 256;
  return `${Math.floor(rdev / 256) % 4096}:${minor}`;
}

/** @returns the error for a device that is in use */
export function inUse(path: string, rdev: number,
  user = userText(path, rdev === 0 ? null : majMinText(rdev))): ScoutfsError {
  return new ScoutfsError('IN_USE', 'EBUSY', { message: `${path}: in use by ${user}` });
}

/** The backing file of a loop device that maps all of it; null for other devices. */
function fileBelow(rdev: number): string | null {
  if (rdev === 0) return null;
  const dir = `/sys/dev/block/${majMinText(rdev)}`;
  const read = (name: string): string => fs.readFileSync(`${dir}/${name}`, 'utf8').trim();
  try {
    const path = read('loop/backing_file');
    if (read('loop/offset') !== '0' || read('loop/sizelimit') !== '0') return null;
    // The name may be from another mount namespace, and mean another file here.
    const st = fs.statSync(path);
    return st.isFile() && Math.floor(st.size / SECTOR_BYTES) === Number(read('size')) ? path : null;
  } catch {
    return null;
  }
}

function rdevOf(st: fs.Stats): number {
  return st.isBlockDevice() ? st.rdev : 0;
}

/**
 * Takes exclusive use of a device or image file, open as `fd`, for a command.
 * @returns a function that releases what closing `fd` does not
 * @throws IN_USE (EBUSY) naming the user
 */
export function lockExclusive(path: string, fd: number, writable: boolean): () => void {
  const rdev = rdevOf(fs.fstatSync(fd));
  if (!takeDevice(fd, writable)) throw inUse(path, rdev);
  // The kernel takes no lock on the backing file of a loop device.
  const user = rdev === 0 && writable ? loopUse(fd) : null;
  if (user !== null) throw inUse(path, rdev, user);
  const below = fileBelow(rdev);
  if (below === null) return () => undefined;
  const file = fs.openSync(below, writable ? 'r+' : 'r');
  if (takeDevice(file, writable)) return () => { fs.closeSync(file); };
  fs.closeSync(file);
  throw inUse(below, 0);
}

export interface ClaimState {
  path: string;
  /** What the path named when it was claimed; see `identityOf`. */
  identity: string;
  rdev: number;
  use: DeviceUse;
  fds: number[];
}

function identityOf(st: fs.BigIntStats): string {
  return st.isBlockDevice() ? `device ${st.rdev}` : `file ${st.dev} ${st.ino}`;
}

/** @throws ESTALE unless the path still names the claimed device */
export async function requireSameDevice({ path, identity }: ClaimState): Promise<void> {
  const st = await fs.promises.stat(path, { bigint: true }).catch(() => null);
  if (st !== null && identityOf(st) === identity) return;
  throw new ScoutfsError('ESTALE', 'ESTALE', {
    message: `${path} no longer names the mounted device; restore that name, or mount again`,
  });
}

/** One device of a mount, claimed until `release`. */
export class DeviceClaim {
  private readonly fds: number[] = [];
  private retry: TimerHandle | null = null;
  private released = false;

  private constructor(
    private readonly clock: Clock, private readonly path: string, private readonly rdev: number,
    private readonly use: DeviceUse,
  ) {}

  /** @throws IN_USE (EBUSY) naming the other user of the device */
  static async make(clock: Clock, path: string, use: DeviceUse): Promise<DeviceClaim> {
    const claim = new DeviceClaim(clock, path, rdevOf(await fs.promises.stat(path)), use);
    try {
      await claim.share(path, claim.rdev);
      const below = fileBelow(claim.rdev);
      if (below !== null) await claim.share(below, 0);
      if (claim.rdev !== 0) await claim.exclude();
      return claim;
    } catch (e) {
      claim.release();
      throw e;
    }
  }

  /** Takes over the descriptors that the previous program of this process has held. */
  static inherit(clock: Clock, { path, rdev, use, fds }: ClaimState): DeviceClaim {
    const claim = new DeviceClaim(clock, path, rdev, use);
    claim.fds.push(...fds);
    if (rdev !== 0 && !claim.uses().some((u) => claim.isOurClaim(u))) claim.follow();
    return claim;
  }

  save(): ClaimState {
    const { path, rdev, use, fds } = this;
    const identity = identityOf(fs.fstatSync(fds[0] ?? -1, { bigint: true }));
    return { path, identity, rdev, use, fds: [...fds] };
  }

  release(): void {
    this.released = true;
    this.retry?.cancel();
    for (const fd of this.fds.splice(0)) fs.closeSync(fd);
  }

  /** The locks that this claim holds, as procfs lists them. */
  uses(): ListedUse[] {
    return this.fds.flatMap((fd) => usesIn(fs.readFileSync(`/proc/self/fdinfo/${fd}`, 'utf8')));
  }

  private async share(path: string, rdev: number): Promise<void> {
    const fd = await openFd(path, constants.O_RDONLY);
    this.fds.push(fd);
    if (!shareDevice(fd, rdev, this.use, false)) throw inUse(path, rdev);
  }

  /** Makes the claim, or joins that of other mounts of the volume. @throws IN_USE */
  private async exclude(): Promise<void> {
    for (let waitedMs = 0; ; waitedMs += RETRY_MS) {
      if (await this.tryClaim()) return;
      if (listUses().some((u) => this.isOurClaim(u))) {
        if (!this.join()) this.follow();
        return;
      }
      if (waitedMs >= UNKNOWN_MAX_MS) throw inUse(this.path, this.rdev);
      await this.clock.sleep(RETRY_MS);
    }
  }

  private isOurClaim(u: ListedUse): boolean {
    return u.claim && u.rdev === this.rdev && isSameVolume(u, this.use);
  }

  /** @returns false if the device is already claimed @throws other open errors */
  private async tryClaim(): Promise<boolean> {
    let fd = -1;
    try {
      fd = await openFd(this.path, constants.O_RDONLY | constants.O_EXCL);
    } catch (e) {
      if (asScoutfsError(e).errno === 'EBUSY') return false;
      throw e;
    }
    if (this.released) fs.closeSync(fd);
    else this.fds.push(fd);
    shareDevice(fd, this.rdev, this.use, true);
    return true;
  }

  /** Shares the descriptor of another mount. @returns false when none is accessible */
  private join(): boolean {
    for (const d of descriptors((name) => name === this.path || name.startsWith('/dev/'))) {
      if (!usesIn(d.info).some((u) => this.isOurClaim(u))) continue;
      const fd = takeDescriptor(d.pid, d.fd);
      if (fd === null) continue;
      this.fds.push(fd);
      // The other process may have closed it, and opened something else, before we had it.
      if (this.uses().some((u) => this.isOurClaim(u))) return true;
      this.fds.pop();
      fs.closeSync(fd);
    }
    return false;
  }

  /** Keeps trying to take over the claim of inaccessible mounts. */
  private follow(): void {
    this.retry = this.clock.after(FOLLOW_MS, () => {
      this.tryClaim().catch(() => false).then((mine) => {
        if (!mine && !this.released && !this.join()) this.follow();
      }, () => undefined);
    });
  }
}

/** Opens with O_DIRECT if possible, so that an inspection shows no cached access to the device. */
function openFd(path: string, flags: number, direct = constants.O_DIRECT): Promise<number> {
  return new Promise((resolve, reject) => {
    fs.open(path, flags | direct, (e, fd) => {
      if (e === null) resolve(fd);
      else if (e.code === 'EINVAL' && direct !== 0) openFd(path, flags, 0).then(resolve, reject);
      else reject(asScoutfsError(e));
    });
  });
}

/**
 * Finds a mount of the claimed volume that uses other devices, which means that one of the two is a
 * copy. Both have the same addresses, so they would form one cluster. Mounts in other network
 * namespaces do not count: they are separate hosts, which may reach the same device by their own
 * paths (another file system, an iSCSI session, a loop device).
 * @returns a description of that mount, or null
 */
export function findTwin(claim: DeviceClaim): string | null {
  const mine = claim.uses();
  const [own] = mine;
  if (own === undefined) return null;
  const all = listUses().filter((u) => isSameVolume(u, own) && u.addresses === own.addresses);
  const here = all.filter((u) => mine.some((m) => m.file === u.file ||
    (u.rdev !== 0 && m.rdev === u.rdev)));
  // Other locks on our devices: they are already mounted, so they are not the copy.
  if (here.length > mine.length) return null;
  const twin = all.find((u) => !here.includes(u));
  if (twin === undefined) return null;
  const holder = descriptors(() => true)
    .find((d) => usesIn(d.info).some((u) => u.file === twin.file));
  return holder === undefined ? 'a mount that cannot be seen from here' : processText(holder.pid);
}
