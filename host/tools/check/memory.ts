/**
 * The memory budget of a check.
 *
 * Block maps, read buffers and the few tables that grow with the volume are
 * charged here before they are made. Exceeding the budget ends the check with a
 * clear error instead of the process being killed.
 */
import { totalmem } from 'node:os';
import { ScoutfsError } from '../../observe/errors.js';

/** Half of the machine's memory: usage grows with the fragmentation of the data device. */
const LIMIT_BYTES = Math.max(2 ** 30, totalmem() / 2);

export class MemoryBudget {
  private usedBytes = 0;

  constructor(private readonly limitBytes = LIMIT_BYTES) {}

  /** @throws CHECK_MEMORY (ENOMEM) when the budget does not have `bytes` left */
  charge(bytes: number, what: string): void {
    this.usedBytes += bytes;
    if (this.usedBytes > this.limitBytes) {
      throw new ScoutfsError('CHECK_MEMORY', 'ENOMEM', {
        message: `check: ${what} would exceed the memory limit of ${this.limitBytes} bytes`,
        data: { limitBytes: this.limitBytes },
      });
    }
  }

  /** As charge, for optional memory. @returns false when the budget is spent */
  tryCharge(bytes: number): boolean {
    if (this.usedBytes + bytes > this.limitBytes) return false;
    this.usedBytes += bytes;
    return true;
  }

  release(bytes: number): void {
    this.usedBytes -= bytes;
  }

  get used(): number {
    return this.usedBytes;
  }

  /** Resets usage to an earlier value of `used`, when a walk's tables are discarded. */
  resetTo(bytes: number): void {
    this.usedBytes = bytes;
  }
}
