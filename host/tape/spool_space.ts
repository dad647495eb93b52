/**
 * The limits of the spool: `spool_size`, and the free space of its file system.
 *
 * Invariant: puts and gets have separate shares, and puts leave more space free, so puts that wait
 * for the drive never stop the gets that it is serving.
 */
import * as fs from 'node:fs';
import type { TapeContext } from './context.js';
import { Failure } from './errors.js';
import { ifPresent } from './files.js';
import type { Queue } from './queue.js';
import { QUEUE_DEPTH } from './queue.js';

const SHARES = { in: 3 / 4, out: 1 / 4 } as const;
const RESERVE_BYTES_MAX = 2 * 2 ** 30;

export class SpoolSpace {
  constructor(private readonly ctx: TapeContext, private readonly queue: Queue) {}

  limitBytes(side: 'in' | 'out'): number {
    return this.ctx.config.spoolBytes * SHARES[side];
  }

  /** How much a put may write between two checks. */
  stepBytes(): number {
    return this.fileSystem().reserveBytes / QUEUE_DEPTH;
  }

  usedBytes(side: 'in' | 'out'): number {
    const stats = this.queue.spooled(side)
      .flatMap((id) => ifPresent(() => fs.statSync(this.queue.spoolPath(id, side))) ?? []);
    // Gets of one object share an inode.
    return [...new Map(stats.map((s) => [s.ino, s.size])).values()].reduce((a, b) => a + b, 0);
  }

  hasRoom(side: 'in' | 'out', bytes: number): boolean {
    const { freeBytes, reserveBytes } = this.fileSystem();
    return freeBytes - bytes >= reserveBytes * (side === 'in' ? 3 : 1) &&
      this.usedBytes(side) + bytes <= this.limitBytes(side);
  }

  private fileSystem(): { freeBytes: number; reserveBytes: number } {
    const { spool, spoolBytes } = this.ctx.config;
    const stats = ifPresent(() => fs.statfsSync(spool));
    if (stats === null) {
      throw new Failure('down', `the spool directory ${spool} was removed; try again`);
    }
    const { bavail, blocks, frsize } = stats;
    // Some file systems report no size.
    const size = blocks > 0 ? blocks * frsize : Infinity;
    const freeBytes = blocks > 0 ? bavail * frsize : Infinity;
    return { freeBytes, reserveBytes: Math.min(RESERVE_BYTES_MAX, spoolBytes / 8, size / 8) };
  }
}
