/**
 * MANAGE: release, stage and related ioctls on a read-only descriptor.
 *
 * Upstream's ioctls need a descriptor that is open for writing. Linux refuses to open a running
 * program for writing, and refuses to run a file that is open for writing (ETXTBSY). MANAGE wraps
 * such an ioctl and runs it as if the descriptor were read-write:
 *
 *   ╒═══════╤══════╤══════════════════════════════╕
 *   │ cmd 4 │ fd 4 │ struct of that cmd       104 │
 *   ╘═══════╧══════╧══════════════════════════════╛
 *
 * MANAGE_CARRY does the same with the layout of CARRY (`carried.ts`), `fd` in its padding.
 *
 * Invariant: MANAGE allows nothing that the caller could not do by opening the file for writing,
 * ETXTBSY aside. The daemon cannot evaluate security modules as open(2) does, so write permission
 * is not enough: the caller needs CAP_DAC_OVERRIDE and CAP_SYS_ADMIN. `fd` is the descriptor of
 * the call itself; FUSE does not report which bind mount a request came through, and that mount may
 * be read-only. The wrapped ioctl then makes all its own checks. Spec: ioctl.md 7.
 */
import { CAP_DAC_OVERRIDE, CAP_SYS_ADMIN } from '../../env/os/caps.js';
import { errnoError } from '../../observe/errors.js';
import type { Caller, IoctlIn } from '../vfs.js';
import {
  CARRY_ARG, CARRY_BYTES, IOC_READ_WRITE, IOC_WRITE, extensionCmd, wrapped,
} from './carried.js';
import type { CallerDescriptors } from './descriptors.js';
import { IOCTLS, InodeAttrX } from './table.js';
import type { IoctlName } from './table.js';

export const MANAGE_BYTES = CARRY_ARG + InodeAttrX.size;
/** Offset of `fd`. */
export const MANAGE_FD = 4;
export const MANAGE = extensionCmd(2, IOC_WRITE, MANAGE_BYTES);
export const MANAGE_CARRY = extensionCmd(3, IOC_READ_WRITE, CARRY_BYTES);

/** The ioctls that MANAGE wraps. None of them writes to its struct. */
export const MANAGED: readonly IoctlName[] = ['RELEASE', 'STAGE', 'PUNCH_OFFLINE', 'MOVE_BLOCKS',
  'SETATTR_MORE', 'SET_ATTR_X', 'RELEASE_UNLESS_OPEN', 'TRIM_PAST_EOF'];

const O_ACCMODE = 3;
const O_RDWR = 2;

interface ManageDeps extends Pick<CallerDescriptors, 'checkWritableMount'> {
  capable(caller: Caller, capability: number): boolean;
}

/** The request inside MANAGE. @throws EINVAL when it is too short */
export function managedRequest(outer: IoctlIn): IoctlIn {
  if (outer.input.length < MANAGE_BYTES) throw errnoError('EINVAL');
  return { ...outer, ...wrapped(outer.input), arg: outer.arg + BigInt(CARRY_ARG) };
}

/**
 * @returns `inner` as a request on a read-write descriptor
 * @throws EINVAL for an ioctl that MANAGE does not wrap; EPERM, EBADF, EROFS, EOPNOTSUPP
 */
export function authorize(d: ManageDeps, caller: Caller, ino: number, outer: IoctlIn,
  inner: IoctlIn): IoctlIn {
  if (!MANAGED.some((name) => IOCTLS[name].cmd === inner.cmd)) throw errnoError('EINVAL');
  if (!d.capable(caller, CAP_SYS_ADMIN) || !d.capable(caller, CAP_DAC_OVERRIDE)) {
    throw errnoError('EPERM');
  }
  const { buffer, byteOffset } = outer.input;
  d.checkWritableMount(caller, new DataView(buffer, byteOffset).getInt32(MANAGE_FD, true), ino);
  return { ...inner, fh: (inner.fh & ~O_ACCMODE) | O_RDWR };
}
