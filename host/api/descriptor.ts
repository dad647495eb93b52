/**
 * An open descriptor on a mount, and the transport of the archive ioctls.
 *
 * This class and the two built on it (`filesystem.ts`, `file.ts`) encode and decode every ioctl
 * with the structs of the ioctl table. They work on our mounts and on those of the kernel module:
 * an extension is used only where the mount accepts it. Result buffers belong to one call.
 * Spec: ioctl.md 1 to 3 and 7.
 */
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import type { Syscalls } from '../env/os/syscalls.js';
import { CARRY_ARG } from '../fs/ioctl/carried.js';
import { MANAGE, MANAGED, MANAGE_BYTES, MANAGE_FD } from '../fs/ioctl/managed.js';
import { IOCTLS } from '../fs/ioctl/table.js';
import type { ArgOf, IoctlName } from '../fs/ioctl/table.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../observe/errors.js';
import { strerrorNr } from '../observe/strerror.js';
import { carry, fitsCarry, reaches } from './carried.js';

const close = promisify(fs.close);

/** Size of the first result buffer of a listing. It fits into CARRY. */
export const FIRST_BUFFER_BYTES = 8192;
const BUFFER_GROWTH = 32;

/** The buffer for the next call of a listing that turned out to be long. */
export function grown(bytes: Uint8Array, maxBytes: number): Uint8Array {
  return bytes.length >= maxBytes ? bytes
    : new Uint8Array(Math.min(maxBytes, bytes.length * BUFFER_GROWTH));
}

/** The result of an ioctl, and its struct after the call. */
export interface IoctlReply<N extends IoctlName> {
  result: number;
  arg: ArgOf<N>;
}

/** The error `<what>: <text> (<number>)` with the errno of `cause`. */
export function failure(what: string, cause: unknown): ScoutfsError {
  const { errno } = asScoutfsError(cause);
  return new ScoutfsError(errno, errno, { message: `${what}: ${strerrorNr(errno)}`, cause });
}

/** Opens a path. @throws `failed to open '<path>': <text> (<number>)` with the errno */
export async function openPath(path: string | Buffer, flags: number, mode?: number):
Promise<number> {
  try {
    return await promisify(fs.open)(path, flags, mode);
  } catch (e) {
    throw failure(`failed to open '${path.toString()}'`, e);
  }
}

/** Calls an ioctl through MANAGE. @throws ENOTTY on a mount without the extension */
export function manage(sys: Syscalls, fd: number, name: IoctlName, bytes: Uint8Array,
  memory: readonly Uint8Array[]): Promise<number> {
  const outer = Buffer.alloc(MANAGE_BYTES);
  outer.writeUInt32LE(IOCTLS[name].cmd);
  outer.writeInt32LE(fd, MANAGE_FD);
  outer.set(bytes, CARRY_ARG);
  return sys.ioctl(fd, MANAGE, outer, memory);
}

export class Descriptor {
  private closed = false;
  /** False once the mount has rejected CARRY. */
  private hasCarry = true;

  /** @param managed ioctls that need a writable descriptor go through MANAGE */
  protected constructor(protected readonly sys: Syscalls, private readonly opened: number,
    private readonly managed = false) {}

  /** The file descriptor, for the functions of `node:fs`; closed with this object. */
  get fd(): number {
    if (this.closed) throw errnoError('EBADF', 'this file or file system was closed');
    return this.opened;
  }

  /** Closes the descriptor; does nothing if it is already closed. */
  async close(): Promise<void> {
    if (this.closed) return;
    this.closed = true;
    await close(this.opened);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  /**
   * Calls an ioctl. Fields that are not given are 0.
   * @param memory the buffers that pointers in the struct refer to
   * @throws the ioctl's errno; the message begins with its name
   */
  protected async call<N extends IoctlName>(name: N, values: Partial<ArgOf<N>> = {},
    memory: readonly Uint8Array[] = []): Promise<IoctlReply<N>> {
    const { arg } = IOCTLS[name];
    const bytes = arg.encode(values);
    try {
      const result = await this.send(name, bytes, memory);
      return { result, arg: arg.decode(bytes) as unknown as ArgOf<N> };
    } catch (e) {
      const { code, errno, message } = asScoutfsError(e);
      throw new ScoutfsError(code, errno, { message: `${name}: ${message}`, cause: e });
    }
  }

  private async send(name: IoctlName, bytes: Uint8Array, memory: readonly Uint8Array[]):
  Promise<number> {
    const managed = this.managed && MANAGED.includes(name);
    const carried = async (): Promise<number | null> => {
      if (!this.hasCarry || !reaches(name)) return null;
      return carry(this.sys, this.fd, name, bytes, memory, managed).catch((e: unknown) => {
        if (asScoutfsError(e).errno !== 'ENOTTY') throw e;
        this.hasCarry = false;
        return null;
      });
    };
    const small = fitsCarry(name, memory) ? await carried() : null;
    if (small !== null) return small;
    try {
      return await (managed ? manage(this.sys, this.fd, name, bytes, memory)
        : this.sys.ioctl(this.fd, IOCTLS[name].cmd, bytes, memory));
    } catch (e) {
      // A daemon that may not access our memory fails with EPERM, as for missing privileges.
      const result = asScoutfsError(e).errno === 'EPERM' ? await carried() : null;
      if (result === null) throw e;
      return result;
    }
  }

  protected addressOf(bytes: Uint8Array): bigint {
    return this.sys.addressOf(bytes);
  }
}
