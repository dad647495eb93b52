/**
 * A volume as it is after the replay of its sync logs, held in memory.
 *
 * The leader's own replay runs on overlays of the devices. Its result replaces the mount's
 * log_trees value, so readers see an ordinary commit and need to know nothing of the log.
 *
 * Invariants
 *   - neither device is written
 *   - each mount contributes a prefix of its records, which may be empty
 *   - the super block is not overlaid, so that a reader notices a later commit
 *
 * Spec: sync-log.md 9.
 */
import { BLOCK_LG_SIZE, BLOCK_MAGIC_BTREE, BlockRef, LogTrees } from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import { blockCrc, checkBlock } from '../disk/block.js';
import { overlayDevice } from '../disk/overlay.js';
import { readOnlyDevice } from '../disk/read_only.js';
import { firstRecords, recordsBeforeData } from '../disk/sync_log/changes.js';
import { syncLogBlocks } from '../disk/sync_log/location.js';
import { SYNC_LOG_CORRUPT, readSyncLog } from '../disk/sync_log/read.js';
import type { SyncLog } from '../disk/sync_log/read.js';
import { makeWalker, rawRef } from '../disk/tree.js';
import type { LargeBlock } from '../disk/tree.js';
import type { Device } from '../env/device.js';
import type { Random } from '../env/random.js';
import { asScoutfsError } from '../observe/errors.js';
import type { ScoutfsError } from '../observe/errors.js';
import { hex16 } from '../util/text.js';
import { replaySyncLog } from './sync_log_replay.js';

const LEVEL_OFFSET = 40;

export const logName = (rid: bigint): string => `the sync log of mount ${hex16(rid)}`;

export const logErrorText = (rid: bigint, { code, message }: ScoutfsError): string =>
  (code === SYNC_LOG_CORRUPT ? message : `${logName(rid)} cannot be replayed: ${message}`);

export interface ViewedLog extends Pick<SyncLog, 'state' | 'records'> {
  rid: bigint;
  /** Why the leader could not replay the log; null if it could. */
  problem: string | null;
}

/** An open transaction, and the place of its value in a leaf of `logs_root`. */
interface OpenTransaction {
  lt: LogTrees;
  leaf: LargeBlock;
  value: DataView;
}

export class ReplayedView {
  readonly logs: ViewedLog[] = [];
  /** Why the view may lack fsynced changes; null if it has them all. */
  missing: string | null = null;
  private readonly metaBlocks = new Map<number, Uint8Array>();
  private readonly dataBlocks = new Map<number, Uint8Array>();

  /** @param sb gets a seq that covers the replayed items */
  private constructor(private readonly base: Device, public sb: SuperBlock,
    private readonly random: Random) {}

  /**
   * Reports corruption in the result.
   * @param omitsFileData leaves out the records that depend on logged file data
   * @throws ENOMEM
   */
  static async of(meta: Device, sb: SuperBlock, random: Random, omitsFileData = false):
  Promise<ReplayedView> {
    const view = new ReplayedView(meta, sb, random);
    if (sb.syncLog !== true) return view;

    for (const open of view.openTransactions()) await view.add(open, omitsFileData);
    return view;
  }

  get meta(): Device {
    return this.metaBlocks.size === 0 ? this.base : overlayDevice(this.base, this.metaBlocks);
  }

  /** The data device, with the logged file data. */
  data(device: Device): Device {
    return this.dataBlocks.size === 0 ? device : overlayDevice(device, this.dataBlocks);
  }

  /** Those in the intact leaves. A stale leaf would list blocks as free that are now in use. */
  private openTransactions(): OpenTransaction[] {
    const { logsRoot, hdr: { fsid } } = this.sb;
    const found: OpenTransaction[] = [];
    const refSeqs = new Map([[logsRoot.ref.blkno, logsRoot.ref.seq]]);
    const problem = (text: string): void => { this.missing ??= `logs_root is corrupt: ${text}`; };

    makeWalker(this.base).btree(logsRoot.ref, logsRoot.height, { problem, block: (leaf, items) => {
      const { blkno } = leaf;
      const seq = refSeqs.get(blkno);
      const bad = seq === undefined ? `block ${blkno} has no valid parent`
        : checkBlock(leaf.bytes, { magic: BLOCK_MAGIC_BTREE, fsid, blkno, seq });
      if (bad !== null) {
        problem(bad);
        return;
      }

      if (leaf.view.getUint8(LEVEL_OFFSET) !== 0) {
        for (const { val } of items.filter((item) => item.val.byteLength >= BlockRef.size)) {
          const child = rawRef(val, 0);
          refSeqs.set(child.blkno, child.seq);
        }
        return;
      }

      for (const { val: value } of items) {
        try {
          const lt = LogTrees.read(value, 0);
          if (syncLogBlocks(lt) > 0) found.push({ lt, leaf, value });
        } catch (e) {
          problem(asScoutfsError(e).message);
        }
      }
    } });
    return found;
  }

  private async add(open: OpenTransaction, omitsFileData: boolean): Promise<void> {
    const { rid } = open.lt;
    const log = await readSyncLog(this.base, this.sb, open.lt);
    const wanted = omitsFileData ? recordsBeforeData(log) : log.records;

    let { error } = log;
    try {
      if (wanted > 0) await this.replay(open, firstRecords(log, wanted));
    } catch (e) {
      // The host's limits say nothing about the volume.
      if (e instanceof RangeError || asScoutfsError(e).errno === 'ENOMEM') throw e;
      error ??= asScoutfsError(e);
    }

    const problem = error && logErrorText(rid, error);
    this.logs.push({ rid, state: log.state, records: log.records, problem });
    this.missing ??= problem;
    if (wanted < log.records) this.missing ??= `${logName(rid)} has file data`;
  }

  private async replay({ lt, leaf, value }: OpenTransaction, log: SyncLog): Promise<void> {
    // A failed replay must leave nothing behind, so it gets an overlay of its own.
    const written = new Map<number, Uint8Array>();
    const meta = overlayDevice(this.meta, written);
    const data = overlayDevice(readOnlyDevice('file data', 0, () => undefined), this.dataBlocks);
    const replayed = await replaySyncLog(
      { random: this.random, meta, data: () => Promise.resolve(data) }, this.sb, lt, log);

    // References have no checksum, so the leaf can change in place.
    LogTrees.write(value, 0, { ...replayed, commitTransSeq: lt.getTransSeq });
    leaf.view.setUint32(0, blockCrc(leaf.bytes), true);
    meta.writeSync(leaf.blkno * BLOCK_LG_SIZE, leaf.bytes);

    for (const [blkno, block] of written) this.metaBlocks.set(blkno, block);
    this.sb = { ...this.sb, seq: Math.max(this.sb.seq, replayed.maxItemSeq) };
  }
}
