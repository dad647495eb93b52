/**
 * CARRY: an ioctl that includes the caller's buffers in its argument.
 *
 * Pointers in a struct refer to the caller's memory, which the daemon cannot access on every host
 * (ioctl.md 5.3), and the kernel never forwards FS_IOC_FIEMAP to FUSE. CARRY is our own ioctl for
 * both cases. Its size is fixed, so the kernel copies all of it in and out:
 *
 *   ╒═══════╤═══════╤════════════════════╤═══════════════════════════════════════════╕
 *   │ cmd 4 │ pad 4 │ struct of that cmd │ buffers that its pointers refer to        │
 *   ╘═══════╧═══════╧════════════════════╧═══════════════════════════════════════════╛
 *   0               8                                                            16368
 *
 * Pointers are offsets from the start of the argument. Everything else, including the checks, is as
 * if `cmd` had been called on the same descriptor. Spec: ioctl.md 7.
 */
import { errnoError } from '../../observe/errors.js';
import type { IoctlIn } from '../vfs.js';
import { MAGIC_EXTENSION } from './table.js';

export const CARRY_BYTES = 16368;
/** Offset of the wrapped struct. */
export const CARRY_ARG = 8;
export const IOC_WRITE = 1;
export const IOC_READ_WRITE = 3;
const CMD_SIZE_SHIFT = 16;
const CMD_SIZE_MASK = 0x3fff;

/** The command number of one of our own ioctls. */
export function extensionCmd(nr: number, direction: number, sizeBytes: number): number {
  return ((direction << 30) | (sizeBytes << CMD_SIZE_SHIFT) | (MAGIC_EXTENSION << 8) | nr) >>> 0;
}

export const CARRY = extensionCmd(1, IOC_READ_WRITE, CARRY_BYTES);

/** The command that an extension ioctl wraps, and its struct. */
export function wrapped(input: Uint8Array): Pick<IoctlIn, 'cmd' | 'input' | 'outMaxBytes'> {
  const cmd = new DataView(input.buffer, input.byteOffset).getUint32(0, true);
  const size = (cmd >>> CMD_SIZE_SHIFT) & CMD_SIZE_MASK;
  return { cmd, input: input.slice(CARRY_ARG, CARRY_ARG + size), outMaxBytes: size };
}

/** One CARRY call: its buffer, which stands in for the caller's memory, and the wrapped request. */
export class Carried {
  /** The buffer, which is returned to the caller. */
  readonly bytes: Uint8Array;
  readonly request: IoctlIn;

  /** @throws EINVAL when it is too short */
  constructor(outer: IoctlIn) {
    const { input } = outer;
    if (input.length < CARRY_BYTES) throw errnoError('EINVAL');
    this.bytes = input;
    this.request = { ...outer, ...wrapped(input), arg: BigInt(CARRY_ARG) };
  }

  /** @throws EFAULT */
  read(_tid: number, addr: bigint, lenBytes: number): Promise<Uint8Array> {
    const at = this.at(addr, lenBytes);
    return Promise.resolve(this.bytes.slice(at, at + lenBytes));
  }

  /** @throws EFAULT */
  write(_tid: number, addr: bigint, bytes: Uint8Array): Promise<void> {
    this.bytes.set(bytes, this.at(addr, bytes.length));
    return Promise.resolve();
  }

  /** Updates the wrapped struct as the kernel would for the plain ioctl. */
  reply(bytes: Uint8Array): void {
    this.bytes.set(bytes, CARRY_ARG);
  }

  private at(addr: bigint, lenBytes: number): number {
    if (addr < BigInt(CARRY_ARG) || addr + BigInt(lenBytes) > BigInt(CARRY_BYTES)) {
      throw errnoError('EFAULT');
    }
    return Number(addr);
  }
}
