/**
 * Identifies the file behind a descriptor of the thread that made a request.
 *
 * MOVE_BLOCKS and MANAGE name a descriptor of the caller. The lookup must never send a request to
 * a file system, which could be this very daemon. The caller is blocked in its ioctl meanwhile, so
 * its thread id is not reused. Its other threads can replace the descriptor, so all facts about it
 * come from one read of its fdinfo. Source: ioctl.md 5.5.
 */
import { constants } from 'node:fs';
import { errnoError } from '../../observe/errors.js';
import { O_PATH } from '../arch.js';
import { namesSafe, procRoot, readSafe } from './proc.js';
import { sleepingCallOf } from './sleep_reason.js';
import { cachedStat } from './syscalls.js';

/** Reading more would stall the mount. */
const DESCRIPTORS_MAX = 1024;
const SLEEP_POLLS_MAX = 200;
const O_ACCMODE = 3;

export interface CallerFile {
  ino: number;
  /** The file system's `major:minor`; null when no mount table lists the descriptor's mount. */
  device: string | null;
  /** Whether that mount, or its file system, is read-only. */
  readOnly?: boolean;
  mountId?: number;
  isOpenForWriting?: boolean;
}

/** Looks up a mount id, which is unique across mount namespaces, in a mountinfo. */
function findMount(mountinfo: string, id: string): Omit<CallerFile, 'ino'> | null {
  const line = mountinfo.split('\n').find((l) => l.startsWith(`${id} `));
  if (line === undefined) return null;
  const fields = line.split(' ');
  // Per-mount options come sixth; the super block's come last.
  const readOnly = [fields[5], fields.at(-1)].some((options) => options?.split(',')[0] !== 'rw');
  return { device: fields[2] ?? null, readOnly };
}

/** @throws EBADF when the descriptor is not open, or is an O_PATH descriptor */
export function callerFile(tid: number, fd: number, procDir = procRoot()): CallerFile {
  const info = readSafe(`${procDir}/${tid}/fdinfo/${fd}`);
  const field = (name: string): string =>
    new RegExp(`^${name}:\\s*(\\d+)$`, 'm').exec(info)?.[1] ?? '';
  const ino = Number(field('ino'));
  const flags = parseInt(field('flags'), 8);
  if (tid === 0 || ino === 0 || (flags & O_PATH) !== 0) throw errnoError('EBADF');

  // After chroot(2) the caller's table omits the mount that contains its root; ours may list it.
  const mount = findMount(readSafe(`${procDir}/${tid}/mountinfo`), field('mnt_id'))
    ?? findMount(readSafe(`${procDir}/self/mountinfo`), field('mnt_id'));
  const mode = flags & O_ACCMODE;
  const isOpenForWriting = mode === constants.O_WRONLY || mode === constants.O_RDWR;
  return { ino, device: null, mountId: Number(field('mnt_id')), isOpenForWriting, ...mount };
}

/** The descriptors through which a thread may be making its ioctl. */
function ioctlDescriptors(tid: number, procDir: string): number[] {
  // The file says "running" until the thread has gone to sleep.
  const first = /^\d+ (0x[0-9a-f]+) /.exec(readSafe(`${procDir}/${tid}/syscall`))?.[1];
  return first !== undefined ? [Number(BigInt.asIntN(32, BigInt(first)))]
    : namesSafe(`${procDir}/${tid}/fdinfo`).map(Number);
}

/** FUSE does not report which descriptor of the inode an ioctl came through. */
function ioctlFiles(tid: number, ino: number, procDir: string): CallerFile[] {
  const fds = ioctlDescriptors(tid, procDir);
  return (fds.length > DESCRIPTORS_MAX ? [] : fds).flatMap((nr) => {
    try {
      return readSafe(`${procDir}/${tid}/fdinfo/${nr}`).includes(`\nino:\t${ino}\n`)
        ? [callerFile(tid, nr, procDir)] : [];
    } catch {
      // An O_PATH descriptor allows no ioctl.
      return [];
    }
  }).filter((file) => file.ino === ino);
}

/** The descriptors with this inode number through which a thread may be making its ioctl. */
export async function ioctlTargets(tid: number, ino: number): Promise<CallerFile[]> {
  // Once it sleeps, only one of its descriptors has to be read.
  await sleepingCallOf(tid, SLEEP_POLLS_MAX).catch(() => undefined);
  return ioctlFiles(tid, ino, procRoot());
}

/** Whether a thread's ioctl on an inode came through a read-only mount. False if unknown. */
export function isOnReadOnlyMount(tid: number, device: string, ino: number, procDir = procRoot()):
boolean {
  const readOnlyMount = new RegExp(`^\\d+ \\d+ ${device} \\S+ \\S+ ro[, ]`, 'm');
  if (![tid, 'self'].some((of) => readOnlyMount.test(readSafe(`${procDir}/${of}/mountinfo`)))) {
    return false;
  }
  const files =
    ioctlFiles(tid, ino, procDir).filter((file) => file.device === device || file.device === null);
  return files.length > 0 && files.every((file) => file.readOnly === true);
}

/**
 * Adds the device to the result of `callerFile` for a mount that no table lists: a chroot in
 * another mount namespace, a descriptor from a third namespace, a lazily unmounted mount. It stays
 * null on failure, and if the descriptor has been replaced.
 */
export async function withDevice(tid: number, fd: number, file: CallerFile): Promise<CallerFile> {
  if (file.device !== null) return file;

  const found = await cachedStat(`${procRoot()}/${tid}/fd/${fd}`).catch(() => null);
  const isSame = found?.ino === BigInt(file.ino) && found.mountId === file.mountId;
  return isSame ? { ...file, device: found.device } : file;
}
