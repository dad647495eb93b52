/**
 * Keeps the data stamp and the overwrite mark (disk/sync_log/) current, and decides whether a
 * transaction may log file data. It stamps between transactions, when the write buffer is empty.
 *
 * Invariants
 *   - file data is logged only under a durable stamp that matches this metadata device
 *   - a stamp of other metadata stays until this mount has written file data
 *   - an I/O error fails neither the mount nor a commit
 *
 * Spec: sync-log.md 10.
 */
import type { SuperBlock } from '../../core/format.js';
import { readOfflineSuper } from '../../disk/super.js';
import { dataMismatch, readDataStamp, writeDataStamp } from '../../disk/sync_log/data_stamp.js';
import type { DataBuffer } from '../../disk/data_buffer.js';
import { writeOverwriteMark } from '../../disk/sync_log/overwrite_mark.js';
import type { MarkedLog } from '../../disk/sync_log/overwrite_mark.js';
import type { Clock } from '../../env/clock.js';
import type { Device } from '../../env/device.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import type { MountOptions } from '../options.js';
import type { Capture } from './capture.js';

/** A loop of small appends overwrites a block with every record. */
const MARK_PAUSE_MS = 10;

export interface StamperDeps {
  clock: Clock;
  sb: SuperBlock;
  options: Pick<MountOptions, 'readOnly' | 'syncLogData'>;
  metaDevice: Device;
  dataDevice: DataBuffer;
  log: Log;
}

export class Stamper {
  private isStamped = false;
  private hasWarned = false;
  private dueMark: { log: MarkedLog; records: number } | null = null;
  private isMarking = false;

  constructor(private readonly d: StamperDeps) {}

  get mayLogData(): boolean { return this.isStamped && this.d.options.syncLogData === 1; }

  /** Outdates earlier copies of the metadata device, whichever mount wrote their logs. */
  async mounted(seq: number): Promise<void> {
    const { sb, options, metaDevice, dataDevice } = this.d;
    if (options.readOnly) return;

    const readSuper = async (): Promise<SuperBlock> => (await readOfflineSuper(metaDevice)).sb;
    const mismatch = await dataMismatch(dataDevice, sb.hdr.fsid, readSuper).catch(asScoutfsError);
    if (mismatch !== null) return;

    // A copy can reach the original's server (super/same_volume.ts), whose seq would outdate it.
    const isOwnSeq = await readSuper().then((stored) => stored.seq >= seq, () => false);
    if (!isOwnSeq) return;

    // After a restart, the transaction can be older than another mount's stamp.
    const stamp = await readDataStamp(dataDevice, sb.hdr.fsid).catch(asScoutfsError);
    if (!(stamp instanceof Error)) await this.stamp(Math.max(seq, stamp?.seq ?? 0));
  }

  /** Outdates the copies that lack the ended transaction. @param seq of the next transaction */
  async committed(seq: number, ended: Capture): Promise<void> {
    this.dueMark = null;
    if (ended.hasWrittenData) await this.stamp(seq);
  }

  /** Outdates the copies of a log that have fewer records. No fsync waits for that. */
  overwritten(log: MarkedLog, records: number): void {
    this.dueMark = { log, records };
    if (!this.isMarking) void this.writeMarks();
  }

  private async writeMarks(): Promise<void> {
    const { clock, dataDevice: { device } } = this.d;
    this.isMarking = true;
    while (this.dueMark !== null) {
      const { log, records } = this.dueMark;
      this.dueMark = null;
      // The next stamp reports a device that fails.
      await writeOverwriteMark(device, log, records).catch(() => undefined);
      await clock.sleep(MARK_PAUSE_MS);
    }
    this.isMarking = false;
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
