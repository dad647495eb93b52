/**
 * The memory and the descriptors of callers in a simulation.
 *
 * Each buffer has an address range of its own, so that an access outside of it is detected. A
 * descriptor's number is the inode that it is open on.
 */
import type { CallerFile } from '../../host/env/os/caller_file.js';
import type { CallerAccess } from '../../host/env/env.js';
import { errnoError } from '../../host/observe/errors.js';

const RANGE_BITS = 32n;

class SimMemory {
  private readonly buffers = new Map<bigint, Uint8Array>();
  private nr = 0n;

  /** @returns its address */
  add(bytes: Uint8Array): bigint {
    this.nr += 1n;
    this.buffers.set(this.nr, bytes);
    return this.nr << RANGE_BITS;
  }

  remove(addr: bigint): void {
    this.buffers.delete(addr >> RANGE_BITS);
  }

  read(_tid: number, addr: bigint, lenBytes: number): Promise<Uint8Array> {
    return this.at(addr, lenBytes).then((part) => part.slice());
  }

  write(_tid: number, addr: bigint, bytes: Uint8Array): Promise<void> {
    return this.at(addr, bytes.length).then((part) => { part.set(bytes); });
  }

  /** A later use of the bytes then shows as wrong data. */
  recycle(bytes: Uint8Array): void {
    bytes.fill(0xee);
  }

  private at(addr: bigint, lenBytes: number): Promise<Uint8Array> {
    const from = Number(BigInt.asUintN(Number(RANGE_BITS), addr));
    const part = this.buffers.get(addr >> RANGE_BITS)?.subarray(from, from + lenBytes);
    return part?.length === lenBytes ? Promise.resolve(part) : Promise.reject(errnoError('EFAULT'));
  }
}

export class SimCallers implements CallerAccess {
  readonly memory = new SimMemory();

  fileOf(_pid: number, fd: number): CallerFile {
    return { ino: fd, device: '' };
  }

  /** Runs a call that is given the address of `bytes`. */
  async lend<T>(bytes: Uint8Array, call: (addr: bigint) => Promise<T>): Promise<T> {
    const addr = this.memory.add(bytes);
    try {
      return await call(addr);
    } finally {
      this.memory.remove(addr);
    }
  }
}
