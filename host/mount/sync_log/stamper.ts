/**
 * Keeps the data stamp (disk/sync_log/data_stamp.ts) current, and decides whether a transaction
 * may log file data. It runs between transactions, when the write buffer has nothing to flush.
 *
 * Invariants
 *   - file data is logged only under a durable stamp that matches this metadata device
 *   - a stamp of other metadata stays until this mount has written file data
 *   - an I/O error fails neither the mount nor a commit
 *
 * Spec: sync-log.md 10.
 */
import type { SuperBlock } from '../../core/format.js';
import { cloneIdOf } from '../../disk/clone_id.js';
import { readOfflineSuper } from '../../disk/super.js';
import { dataMismatch, writeDataStamp } from '../../disk/sync_log/data_stamp.js';
import type { DataBuffer } from '../../disk/data_buffer.js';
import type { Device } from '../../env/device.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import type { MountOptions } from '../options.js';
import type { Capture } from './capture.js';

export interface StamperDeps {
  sb: SuperBlock;
  options: Pick<MountOptions, 'readOnly' | 'syncLogData'>;
  metaDevice: Device;
  dataDevice: DataBuffer;
  log: Log;
}

export class Stamper {
  private isStamped = false;
  private hasWarned = false;

  constructor(private readonly d: StamperDeps) {}

  get mayLogData(): boolean { return this.isStamped && this.d.options.syncLogData === 1; }

  /** Outdates the logs in earlier copies of the metadata device, whichever mount wrote them. */
  async mounted(seq: number): Promise<void> {
    const { sb, options, metaDevice, dataDevice } = this.d;
    if (options.readOnly) return;

    const readSuper = async (): Promise<SuperBlock> => (await readOfflineSuper(metaDevice)).sb;
    const mismatch = await dataMismatch(dataDevice, sb.hdr.fsid, readSuper).catch(asScoutfsError);
    if (mismatch !== null) return;

    // A copy can reach the original's server (super/same_volume.ts), whose seq would outdate it.
    const isOwnSeq = await readSuper().then((stored) => stored.seq >= seq, () => false);
    if (isOwnSeq) await this.stamp(seq);
  }

  /** Outdates the log of the transaction that has ended. @param seq of the next transaction */
  async committed(seq: number, ended: Capture): Promise<void> {
    // Even without logged data, a clone's writes outdate the logs of its original.
    if (this.d.options.syncLogData !== 1 && cloneIdOf(this.d.sb) === 0) return;

    const isDue = this.isStamped ? ended.hasLoggedData : ended.hasWrittenData;
    if (isDue) await this.stamp(seq);
  }

  private async stamp(seq: number): Promise<void> {
    // The write buffer would retry a failed write indefinitely.
    const { sb, log, dataDevice: { device } } = this.d;
    try {
      await writeDataStamp(device, sb, seq);
      if (!this.isStamped) await device.flush();
      this.isStamped = true;
    } catch (e) {
      this.isStamped = false;
      if (this.hasWarned) return;

      this.hasWarned = true;
      log.warn('cannot write the data stamp, so the sync log takes no file data: ' +
        asScoutfsError(e).message);
    }
  }
}
