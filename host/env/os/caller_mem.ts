/**
 * Reading and writing the memory of the thread behind a request.
 *
 * Several ioctls carry pointers. While the caller sits in the ioctl its address space
 * cannot go away and its thread id cannot be given to another, so `/proc/<tid>/mem` is
 * that memory. The rules (ioctl.md 5.2):
 *
 *   - thread id 0 is an unknown caller: EPERM
 *   - only [addr, addr + len) is touched; what wraps or reaches above the user address
 *     limit is EFAULT
 *   - all of the range must be mapped, readable to be read, writable to be written, else EFAULT.
 *     process_vm_readv(2) and process_vm_writev(2) check that themselves. If they fail for any
 *     reason, the file decides: it also grows stacks, and works without FFI. It ignores page
 *     protection, so the mappings are checked first
 *   - what cannot be opened for lack of privilege is EPERM, logged once; everything else that
 *     fails, short transfers included, is EFAULT
 *   - the work is done in the thread pool, never in the event loop: memory can be a
 *     mapped file of this very mount, and touching it then waits for our own READ. For
 *     the same reason only a part of the pool may be in such transfers at a time
 *
 * A caller of this must hold no cluster lock, and must not let its request be interrupted
 * meanwhile: once it has a reply the thread may be gone and its id reused.
 */
import { existsSync, promises as fsp } from 'node:fs';
import type { FileHandle } from 'node:fs/promises';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { HOST_ARCH } from '../arch.js';
import { poolThreads } from '../fuse/device.js';
import { pidPath } from './proc.js';
import type { Syscall } from './syscalls.js';
import { realSyscalls, syscall } from './syscalls.js';

const ADDRESS_LIMIT = HOST_ARCH?.addressLimit ?? 0n;
/** Share of the thread pool that may be in transfers, one of this many threads. */
const POOL_SHARE = 3;

type Access = 'read' | 'write';

const VM_ARGUMENTS = '(int pid, void *local, ulong n, void *remote, ulong m, ulong flags)';
const PROCESS_VM: Record<Access, Syscall> = {
  read: syscall(`long process_vm_readv${VM_ARGUMENTS}`),
  write: syscall(`long process_vm_writev${VM_ARGUMENTS}`),
};

/** @returns whether all of the bytes were transferred */
async function copyDirectly(tid: number, addr: bigint, bytes: Uint8Array, access: Access):
Promise<boolean> {
  try {
    const length = BigInt(bytes.length);
    const local = BigUint64Array.of(realSyscalls.addressOf(bytes), length);
    const remote = BigUint64Array.of(addr, length);
    return await PROCESS_VM[access]([tid, local, 1, remote, 1, 0], [bytes]) === bytes.length;
  } catch {
    return false;
  }
}

/** Transfers between this process and the memory of callers. */
export class CallerMemory {
  private readonly transfersMax = Math.max(1, Math.floor(poolThreads() / POOL_SHARE));
  private transfers = 0;
  private readonly queue: (() => void)[] = [];
  private warned = false;
  /** The largest recycled buffer. */
  private spare: ArrayBufferLike | null = null;

  /** `warn` gets one line when this process lacks the privilege. */
  constructor(private readonly warn: (line: string) => void) {}

  /** @throws EPERM, EFAULT */
  async read(tid: number, addr: bigint, lenBytes: number): Promise<Uint8Array> {
    const { spare } = this;
    const fits = spare !== null && lenBytes <= spare.byteLength && 2 * lenBytes > spare.byteLength;
    if (fits) this.spare = null;

    const bytes = fits ? new Uint8Array(spare, 0, lenBytes) : new Uint8Array(lenBytes);
    await this.transfer(tid, addr, bytes, 'read');
    return bytes;
  }

  /**
   * Takes back a result of `read` that is no longer in use. Each new large buffer costs page
   * faults, and a few dozen of them start a full garbage collection.
   */
  recycle({ buffer }: Uint8Array): void {
    if (buffer.byteLength > (this.spare?.byteLength ?? 0)) this.spare = buffer;
  }

  /** @throws EPERM, EFAULT */
  async write(tid: number, addr: bigint, bytes: Uint8Array): Promise<void> {
    await this.transfer(tid, addr, bytes, 'write');
  }

  private async transfer(tid: number, addr: bigint, bytes: Uint8Array, access: Access):
  Promise<void> {
    if (tid === 0) throw errnoError('EPERM', 'the caller is not in a visible pid namespace');
    if (addr < 0n || addr + BigInt(bytes.length) > ADDRESS_LIMIT) throw errnoError('EFAULT');
    if (bytes.length === 0) return;
    if (this.transfers >= this.transfersMax) {
      await new Promise<void>((resolve) => { this.queue.push(resolve); });
    } else {
      this.transfers += 1;
    }
    try {
      if (!await copyDirectly(tid, addr, bytes, access)) {
        await this.copy(tid, Number(addr), bytes, access);
      }
    } finally {
      const next = this.queue.shift();
      if (next === undefined) this.transfers -= 1;
      else next();
    }
  }

  private async copy(tid: number, addr: number, bytes: Uint8Array, access: Access): Promise<void> {
    let mem: FileHandle | null = null;
    try {
      const maps = await fsp.readFile(pidPath(tid, 'maps'), 'latin1');
      if (!mapped(maps, addr, addr + bytes.length, access)) throw errnoError('EFAULT');
      mem = await fsp.open(pidPath(tid, 'mem'), access === 'read' ? 'r' : 'r+');
      for (let at = 0; at < bytes.length;) {
        const n = access === 'read'
          ? (await mem.read(bytes, at, bytes.length - at, addr + at)).bytesRead
          : (await mem.write(bytes, at, bytes.length - at, addr + at)).bytesWritten;
        if (n === 0) throw errnoError('EFAULT');
        at += n;
      }
    } catch (e) {
      throw this.failure(tid, e, mem !== null);
    } finally {
      await mem?.close();
    }
  }

  private failure(tid: number, e: unknown, opened: boolean): Error {
    const { errno, message } = asScoutfsError(e);
    if (opened || (errno !== 'EPERM' && errno !== 'EACCES')) return errnoError('EFAULT', message);
    if (!this.warned) {
      this.warned = true;
      this.warn(`the memory of callers (thread ${tid}) may not be accessed: ${message}; ` +
        'ioctls with pointers fail with EPERM (CAP_SYS_PTRACE is needed)');
    }
    return errnoError('EPERM', message);
  }
}

/** Whether all of [start, end) is mapped for the access. `maps` is the text of procfs. */
export function mapped(maps: string, start: number, end: number, access: Access): boolean {
  let at = start;
  for (const line of maps.split('\n')) {
    const m = /^([0-9a-f]+)-([0-9a-f]+) (r|-)(w|-)/.exec(line);
    if (m === null) continue;
    const [, low, high, r, w] = m;
    if (parseInt(high ?? '', 16) <= at) continue;
    // A main thread's stack grows down when it is touched: the kernel decides how far.
    const grows = line.endsWith('[stack]');
    if (parseInt(low ?? '', 16) > at && !grows) return false;
    if ((access === 'read' ? r : w) === '-') return false;
    at = parseInt(high ?? '', 16);
    if (at >= end) return true;
  }
  return false;
}

/** Whether a thread is one of this process: then a page fault of it is such a transfer. */
export function isOwnThread(tid: number): boolean {
  return existsSync(pidPath('self', `task/${tid}`));
}
