/**
 * An ioctl that brings the caller's memory with it.
 *
 * Pointers in a struct lead into the caller's memory, which a daemon cannot reach everywhere
 * (ioctl.md 5.3), and FS_IOC_FIEMAP is never passed on to FUSE. CARRY is an ioctl of our own for
 * both. It has a fixed size, so the kernel copies all of it in and out by itself:
 *
 *   ╒═══════╤═══════╤════════════════════╤═══════════════════════════════════════════╕
 *   │ cmd 4 │ pad 4 │ struct of that cmd │ room for what its pointers lead to        │
 *   ╘═══════╧═══════╧════════════════════╧═══════════════════════════════════════════╛
 *   0               8                                                            16368
 *
 * Pointers are distances from its beginning. Everything else, checks included, is as if `cmd` had
 * been called on the same descriptor. Spec: ioctl.md 7.
 */
import { errnoError } from '../../observe/errors.js';
import type { IoctlIn } from '../vfs.js';

export const CARRY_BYTES = 16368;
/** Where the carried struct begins. */
export const CARRY_ARG = 8;
export const IOC_WRITE = 1;
export const IOC_READ_WRITE = 3;
/** Not upstream's 0xe8, whose next numbers are upstream's. */
const MAGIC = 0xe9;
const CMD_SIZE_SHIFT = 16;
const CMD_SIZE_MASK = 0x3fff;

/** The command number of one of our own ioctls. */
export function extensionCmd(nr: number, direction: number, sizeBytes: number): number {
  return ((direction << 30) | (sizeBytes << CMD_SIZE_SHIFT) | (MAGIC << 8) | nr) >>> 0;
}

export const CARRY = extensionCmd(1, IOC_READ_WRITE, CARRY_BYTES);

/** The command that an extension ioctl wraps, and its struct. */
export function wrapped(input: Uint8Array): Pick<IoctlIn, 'cmd' | 'input' | 'outMaxBytes'> {
  const cmd = new DataView(input.buffer, input.byteOffset).getUint32(0, true);
  const size = (cmd >>> CMD_SIZE_SHIFT) & CMD_SIZE_MASK;
  return { cmd, input: input.slice(CARRY_ARG, CARRY_ARG + size), outMaxBytes: size };
}

/** One such call: the memory that it brought, and the request that it carries. */
export class Carried {
  /** What goes back to the caller. */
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

  /** What the kernel would copy back of the struct. */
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
