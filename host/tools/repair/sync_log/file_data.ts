/**
 * A repair's access to the data device for the file data of sync logs.
 *
 * Invariant: logged data is written only after a probe has found no mount on the data device. The
 * metadata device cannot show that, because it may be a copy.
 */
import { BLOCK_SM_SIZE, SUPER_BLKNO } from '../../../core/format.js';
import { deviceBlocks, newBlock, readBlock, writeBlock } from '../../../disk/block.js';
import type { Device } from '../../../env/device.js';
import { asScoutfsError } from '../../../observe/errors.js';
import type { ExclusionEnv } from '../../exclusion.js';
import { checkNoLiveMount } from '../../liveness.js';

type Blocks = ReadonlyMap<number, Uint8Array>;

function unlessInUse(e: unknown): string {
  const { code, message } = asScoutfsError(e);
  if (code === 'IN_USE') throw e;
  // A write-protected device is opened read-only.
  return message.replace(/EBADF.*/, 'the device is write-protected');
}

export class FileData {
  /** Whether a trial write has failed. */
  private isUnwritable = false;
  private probe: Promise<unknown> | null = null;

  constructor(readonly device: Device, private readonly env: ExclusionEnv) {}

  /** The numbers of the blocks that have other contents on the device. */
  async differing(blocks: Blocks): Promise<Set<number>> {
    const stored = newBlock('small');
    const found = new Set<number>();
    for (const [blkno, logged] of blocks) {
      const isRead =
        await this.device.read(blkno * BLOCK_SM_SIZE, stored).then(() => true, () => false);
      if (!isRead || Buffer.compare(stored, logged) !== 0) found.add(blkno);
    }
    return found;
  }

  /** Takes seconds, so it must precede the volume's lock. @throws IN_USE (EBUSY) */
  async refuseMounted(): Promise<void> {
    // Full thin storage can refuse the probe, and still accept an overwrite.
    this.probe ??= checkNoLiveMount([this.device], this.env, () => undefined).catch(unlessInUse);
    await this.probe;
  }

  /** Can be repeated, and must precede the super block that makes the logs obsolete. */
  async write(blocks: Blocks): Promise<void> {
    if (blocks.size === 0) return;
    await this.refuseMounted();

    const { device } = this;
    for (const [blkno, block] of [...blocks].sort(([a], [b]) => a - b)) {
      // Files with blocks past the end of a short device are reported as lost (data_device.ts).
      if (blkno < deviceBlocks(device, 'small')) await device.write(blkno * BLOCK_SM_SIZE, block);
    }
    await device.flush();
  }

  /** @returns the device's error; null if the blocks are durable @throws IN_USE (EBUSY) */
  async tryWrite(blocks: Blocks): Promise<string | null> {
    const error = await this.write(blocks).then(() => null, unlessInUse);
    this.isUnwritable ||= error !== null;
    return error;
  }

  /** Whether the device can take the volume's lock. Rewrites its super block unchanged. */
  async isLockable(): Promise<boolean> {
    if (this.isUnwritable) return false;

    const { device } = this;
    try {
      await writeBlock(device, 'small', SUPER_BLKNO, await readBlock(device, 'small', SUPER_BLKNO));
      await device.flush();
      return true;
    } catch (e) {
      unlessInUse(e);
      return false;
    }
  }
}
