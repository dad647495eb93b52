/**
 * The sizes of a mount's devices, which change without notice and can lag behind the volume's.
 *
 * Invariants
 *   - a device that is too small is logged once, and again only after it has been large enough
 *   - a block past the end of such a device is not reported as corrupt
 *
 * Spec: server.md 4.7.
 */
import type { Core } from '../core/core.js';
import type { SuperBlock } from '../core/format.js';
import { deviceBlocks } from '../disk/block.js';
import { isShortDeviceError } from '../disk/short_device.js';
import { readMetaSuper } from '../disk/super.js';
import type { DeviceSizes } from '../net/growth_messages.js';
import type { Corruption, CorruptionLog } from '../observe/corruption_log.js';
import type { ScoutfsError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import type { LeasedDevice } from '../env/device/leased_device.js';
import type { Volume } from './volume.js';

export interface MountSizesDeps {
  log: Log;
  vol: Volume;
  core: Core;
  /** The metadata device that the core uses. */
  metaDevice: LeasedDevice;
  corruption: CorruptionLog;
  /** A mount that fails to start ends before a later report would be made. */
  isStarting(): boolean;
}

export class MountSizes {
  /** Of the metadata device, as the core knows it. */
  private metaBlocks = 0;
  /** The error that was logged for a device that is still too small. */
  private loggedError: string | null = null;

  constructor(private readonly d: MountSizesDeps) {}

  /** Lets the core address the devices' full current size. */
  refresh(): DeviceSizes {
    const { core, metaDevice, vol: { dataDevice, metaSuper } } = this.d;
    metaDevice.refreshSize();
    dataDevice.refreshSize?.();

    const metaBlocks = deviceBlocks(metaDevice, 'large');
    if (metaBlocks !== this.metaBlocks) core.setVolume(metaDevice, metaSuper.hdr.fsid, metaBlocks);
    this.metaBlocks = metaBlocks;
    return { metaBlocks, dataBlocks: deviceBlocks(dataDevice, 'small') };
  }

  /** Reads the super block, and compares the volume's totals with the devices. */
  async readSuper(): Promise<SuperBlock> {
    const { log, vol } = this.d;
    try {
      const sb = await readMetaSuper(vol.metaDevice, vol.dataDevice, vol.metaSuper);
      if (this.loggedError === null) return sb;

      log.info('the devices have the size of the volume again');
      this.refresh();
      this.loggedError = null;
      return sb;
    } catch (e) {
      if (isShortDeviceError(e) && this.loggedError !== e.message) {
        this.loggedError = e.message;
        log.error(e.message);
      }
      throw e;
    }
  }

  /** The error for a device that is smaller than the volume is now; null if none is known to be. */
  shortDevice(): Promise<ScoutfsError | null> {
    return this.readSuper().then(() => null, (e: unknown) => isShortDeviceError(e) ? e : null);
  }

  noteCorruption(found: Corruption | null): void {
    const { corruption } = this.d;
    if (found === null || found.blkno < this.metaBlocks || this.d.isStarting()) {
      corruption.note(found);
      return;
    }

    void this.shortDevice().then((error) => {
      if (error === null) corruption.note(found);
    });
  }
}
