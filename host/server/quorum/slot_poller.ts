/**
 * Reads the quorum blocks of all slots, again and again, for a write lease.
 *
 * One bad block must not stop a cluster (decision 32), but a failed device must not look like a
 * volume without a rival.
 *
 * Invariants
 *   - every returned block comes from a read that began during the call
 *   - a slot is left out only if it failed or stalled after the device had served another read
 *   - a slot has one read in flight at most
 */
import { BLOCK_SM_SIZE, QUORUM_BLKNO } from '../../core/format.js';
import { newBlock } from '../../disk/block.js';
import { readOfflineSuper } from '../../disk/super.js';
import type { Clock } from '../../env/clock.js';
import type { Device } from '../../env/device.js';
import { ScoutfsError } from '../../observe/errors.js';
import { withTimeout } from '../../util/async.js';
import type { Slot, SlotBlock, TaggedQuorumBlock } from './quorum_block.js';
import { decodeQuorumBlock } from './quorum_block.js';

/** The error code for a device that now holds another volume. */
export const REFORMATTED = 'REFORMATTED';
/** A bad sector can take longer to fail than a lease lasts. */
const BAD_BLOCK_WAIT_MS = 500;
/** How long another slot's block may take after the first block has arrived. */
const LATE_BLOCK_WAIT_MS = 1500;

export interface PolledVolume {
  clock: Clock;
  metaDevice: Device;
  fsid: bigint;
  slots: readonly Slot[];
  /** The reader's own slot, if it has one. */
  slotNr: number | null;
}

class PolledSlot {
  /** The block was unreadable although the device worked. */
  isBad = false;
  private isReading = false;
  private readonly buffer = newBlock('small');
  /** The blocks rarely change, and comparing one is much faster than decoding it. */
  private last: { bytes: Uint8Array; block: TaggedQuorumBlock } | null = null;

  constructor(private readonly vol: PolledVolume, readonly slot: number) {}

  /** @returns null if the block is unreadable */
  read(): Promise<SlotBlock | null> {
    if (this.isReading) return Promise.resolve(null);
    const read = this.readNow();
    return this.isBad ? withTimeout(this.vol.clock, BAD_BLOCK_WAIT_MS, read) : read;
  }

  private async readNow(): Promise<SlotBlock | null> {
    const { buffer, slot, vol } = this;
    this.isReading = true;
    try {
      await vol.metaDevice.read((QUORUM_BLKNO + slot) * BLOCK_SM_SIZE, buffer);
      if (this.last === null || Buffer.compare(buffer, this.last.bytes) !== 0) {
        this.last = { block: decodeQuorumBlock(buffer, slot, vol.fsid), bytes: buffer.slice() };
      }
      this.isBad = false;
      return { slot, block: this.last.block };
    } catch {
      return null;
    } finally {
      this.isReading = false;
    }
  }
}

export class SlotPoller {
  private readonly slots: PolledSlot[];

  constructor(private readonly vol: PolledVolume) {
    this.slots = vol.slots.map((s) => new PolledSlot(vol, s.nr));
  }

  /** The readable blocks. Calls must not overlap. @throws EIO if the device fails; REFORMATTED */
  async read(): Promise<SlotBlock[]> {
    const found = await this.readAll();
    const blocks = found.filter((block) => block !== null);
    const failed = this.slots.filter((_, i) => found[i] === null);
    if (failed.length === 0) return blocks;

    if (blocks.length === 0) await this.checkVolume();

    await Promise.all(failed.map(async (slot) => {
      const block = await slot.read();
      if (block === null) slot.isBad = true;
      else blocks.push(block);
    }));
    return blocks;
  }

  private async readAll(): Promise<(SlotBlock | null)[]> {
    const { clock, slotNr } = this.vol;
    const reads = this.slots.map((polled) => ({ slot: polled.slot, read: polled.read() }));
    const all = Promise.all(reads.map(({ read }) => read));
    if (reads.length === 1) return all;

    // Until one block has arrived, the whole device may be slow.
    await Promise.race(reads.map(async ({ read }) => await read ?? all));
    return await withTimeout(clock, LATE_BLOCK_WAIT_MS, all) ?? Promise.all(
      reads.map(({ slot, read }) => slot === slotNr ? read : withTimeout(clock, 0, read)));
  }

  private async checkVolume(): Promise<void> {
    const { metaDevice, fsid } = this.vol;
    const { sb } = await readOfflineSuper(metaDevice);
    if (sb.hdr.fsid === fsid) return;
    throw new ScoutfsError(REFORMATTED, 'EIO', {
      message: `${metaDevice.path}: the device now holds another volume`,
    });
  }
}
