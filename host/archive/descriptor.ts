/**
 * An open path on a mount, and what the archive ioctls say about it.
 *
 * Every ioctl is encoded and decoded here and in the two classes on top of it (`filesystem.ts`,
 * `file.ts`) by the structures of the table, on our mounts and on those of a kernel module. The
 * memory for answers belongs to one call. Spec: ioctl.md 1 to 3.
 */
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import type { Syscalls } from '../env/os/syscalls.js';
import { IOCTLS } from '../fs/ioctl/table.js';
import type { ArgOf, IoctlName } from '../fs/ioctl/table.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../observe/errors.js';
import { strerrorNr } from '../observe/strerror.js';
import { carry, reaches } from './carried.js';

const close = promisify(fs.close);

/** What an ioctl answered: its result, and its struct as it is now. */
export interface Answered<N extends IoctlName> {
  result: number;
  arg: ArgOf<N>;
}

/** Opens a path. @throws `failed to open '<path>': <text> (<number>)` with the errno */
export async function openPath(path: string | Buffer, flags: number): Promise<number> {
  try {
    return await promisify(fs.open)(path, flags);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw new ScoutfsError(errno, errno, {
      message: `failed to open '${path.toString()}': ${strerrorNr(errno)}`, cause: e,
    });
  }
}

export class Descriptor {
  private closed = false;

  protected constructor(protected readonly sys: Syscalls, private readonly opened: number) {}

  /** The file descriptor, for the functions of `node:fs`; closed with this object. */
  get fd(): number {
    if (this.closed) throw errnoError('EBADF', 'this file or file system was closed');
    return this.opened;
  }

  /** Closes the descriptor; nothing happens when it is closed already. */
  async close(): Promise<void> {
    if (this.closed) return;
    this.closed = true;
    await close(this.opened);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  /**
   * One call. Fields that are not given are 0.
   * @param memory what pointers in the struct lead to
   * @throws the ioctl's errno; the message begins with its name
   */
  protected async call<N extends IoctlName>(name: N, values: Partial<ArgOf<N>> = {},
    memory: readonly Uint8Array[] = []): Promise<Answered<N>> {
    const { cmd, arg } = IOCTLS[name];
    const bytes = arg.encode(values);
    try {
      const result = await this.sys.ioctl(this.fd, cmd, bytes, memory)
        .catch((e: unknown) => this.carried(name, bytes, memory, e));
      return { result, arg: arg.decode(bytes) as unknown as ArgOf<N> };
    } catch (e) {
      const { code, errno, message } = asScoutfsError(e);
      throw new ScoutfsError(code, errno, { message: `${name}: ${message}`, cause: e });
    }
  }

  /** A daemon that may not reach our memory says EPERM, as for a lack of rights. */
  private async carried(name: IoctlName, bytes: Uint8Array, memory: readonly Uint8Array[],
    why: unknown): Promise<number> {
    if (asScoutfsError(why).errno !== 'EPERM' || !reaches(name)) throw why;
    return carry(this.sys, this.fd, name, bytes, memory).catch((e: unknown) => {
      throw asScoutfsError(e).errno === 'ENOTTY' ? why : e;
    });
  }

  protected addressOf(bytes: Uint8Array): bigint {
    return this.sys.addressOf(bytes);
  }
}
