/**
 * Devices for repair tests: an overlay that knows its written blocks, has unreadable sectors, and
 * can lose power at a chosen write.
 */
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../../host/core/format.js';
import { repairVolume } from '../../host/tools/repair.js';
import type { RepairOptions, RepairReport } from '../../host/tools/repair.js';
import type { Device } from '../../host/env/device.js';
import { errnoError } from '../../host/observe/errors.js';
import { OverlayDevice } from '../lib/overlay.js';
import { seededRandom } from '../lib/treespace.js';

/** Counts the writes and flushes of both devices of a volume. */
export class Power {
  operations = 0;
  /** This operation and all later ones fail. */
  failsAt = Infinity;
  /** Decides for each unflushed sector whether it survives the failure. */
  survives = (): boolean => true;
}

export class Disk extends OverlayDevice {
  /** Sectors of 4 KiB that fail to read until they are written. */
  readonly unreadable = new Set<number>();
  private undo: [offset: number, old: Uint8Array][] = [];

  /** @param written the large blocks that are not holes */
  constructor(below: Device, readonly written: Set<number>, readonly power = new Power()) {
    super(below);
  }

  /** A copy on top of this disk, which must not change any more. */
  above(power: Power, sizeBytes = this.sizeBytes): Disk {
    const below = new OverlayDevice(this, sizeBytes);
    below.readSync = (offset, buf) => { super.readSync(offset, buf); };
    const disk = new Disk(below, new Set(this.written), power);
    for (const sector of this.unreadable) disk.unreadable.add(sector);
    return disk;
  }

  /** Reads even unreadable sectors. */
  peek(offset: number, lenBytes: number): Uint8Array {
    const bytes = new Uint8Array(lenBytes);
    super.readSync(offset, bytes);
    return bytes;
  }

  /** Writes without counting. */
  poke(offset: number, bytes: Uint8Array): void {
    super.writeSync(offset, bytes);
    this.written.add(Math.floor(offset / BLOCK_LG_SIZE));
    for (let o = 0; o < bytes.length; o += BLOCK_SM_SIZE) {
      this.unreadable.delete((offset + o) / BLOCK_SM_SIZE);
    }
  }

  override readSync(offset: number, buf: Uint8Array): void {
    for (let o = 0; o < buf.length && this.unreadable.size > 0; o += BLOCK_SM_SIZE) {
      if (this.unreadable.has((offset + o) / BLOCK_SM_SIZE)) throw errnoError('EIO', 'bad sector');
    }
    super.readSync(offset, buf);
  }

  override writeSync(offset: number, buf: Uint8Array): void {
    this.operate();
    if (this.power.failsAt < Infinity) this.undo.push([offset, this.peek(offset, buf.length)]);
    this.poke(offset, buf);
  }

  override async flush(): Promise<void> {
    this.operate();
    this.undo = [];
  }

  private operate(): void {
    if (this.power.operations++ < this.power.failsAt) return;
    for (const [offset, old] of this.undo.splice(0)) {
      for (let o = 0; o < old.length; o += BLOCK_SM_SIZE) {
        if (!this.power.survives()) this.poke(offset + o, old.subarray(o, o + BLOCK_SM_SIZE));
      }
    }
    throw errnoError('EIO', 'the power has failed');
  }
}

export class Pair {
  constructor(readonly meta: Disk, public data: Disk) {}

  get power(): Power {
    return this.meta.power;
  }

  fork(): Pair {
    const power = new Power();
    return new Pair(this.meta.above(power), this.data.above(power));
  }

  repair(opts: Partial<RepairOptions> = {}): Promise<RepairReport> {
    const blocks = [...this.meta.written].sort((a, b) => a - b);
    return repairVolume(this.meta, this.data, {
      isCrashed: true, random: seededRandom(blocks.length),
      clock: {
        now: () => ({ sec: 1_800_000_000, nsec: 0 }), monotonicMs: () => 0,
        sleep: () => Promise.resolve(),
      },
      nextData: (offset) => {
        const blkno = blocks.find((b) => b * BLOCK_LG_SIZE >= offset);
        return blkno === undefined ? null : [blkno * BLOCK_LG_SIZE, (blkno + 1) * BLOCK_LG_SIZE];
      },
      ...opts,
    });
  }
}
