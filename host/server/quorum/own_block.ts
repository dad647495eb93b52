/**
 * The quorum block of our own slot: recording events, and rewriting the block if it is corrupt.
 *
 * A running member rewrites it from its copy in memory, so no event is lost. A starting member has
 * no copy and begins with an empty block. It has bound the slot's address by then, so no earlier
 * mount of the slot is running (decision 32).
 *
 * Invariants
 *   - reads and writes are serialized
 *   - a valid block in which another mount has begun is overwritten only by our first BEGIN
 *   - an invalid block is overwritten only while the super block is that of our volume
 *
 * Source: quorum.md 4.
 */
import * as F from '../../core/format.js';
import { OFFLINE_SEQ, readOfflineSuper } from '../../disk/super.js';
import type { WallTime } from '../../env/clock.js';
import type { Device } from '../../env/device.js';
import { ScoutfsError } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import { BAD_QUORUM_BLOCK, encodeQuorumBlock, quorumEvent, readQuorumBlockOrError } from
  './quorum_block.js';

/** A running member verifies its block at this interval. */
export const VERIFY_MS = 5000;
const SLOT_STOLEN = 'QUORUM_SLOT_STOLEN';

/** Whether an error is permanent: the slot has another user, or its block cannot be rewritten. */
export function isSlotLost(error: ScoutfsError): boolean {
  return error.code === SLOT_STOLEN || error.code === BAD_QUORUM_BLOCK;
}

export class OwnQuorumBlock {
  private last: Promise<unknown> = Promise.resolve();
  /** What we wrote last, or tried to write; null before our first BEGIN. */
  private copy: F.QuorumBlock | null = null;

  /** `rewritten` is called with the reason after a corrupt block has been replaced. */
  constructor(private readonly device: Device, private readonly fsid: bigint,
    private readonly rid: bigint, private readonly slot: number,
    private readonly rewritten?: (cause: ScoutfsError) => void) {}

  /** The events so far; null if they are lost. Writes nothing. @throws EIO if the device fails */
  read(): Promise<F.QuorumBlock | null> {
    return this.serially(async () => {
      const found = await this.load();
      return found instanceof ScoutfsError ? this.copy : found;
    });
  }

  /**
   * Records an event durably. Every event but the first BEGIN requires that the last BEGIN is
   * ours.
   * @throws EIO, also when another mount uses our slot
   */
  record(kind: number, term: number, time: WallTime): Promise<void> {
    return this.serially(async () => {
      const found = await this.load();
      const block = found instanceof ScoutfsError ? this.copy ?? this.empty() : found;
      const isFirst = kind === F.QUORUM_EVENT_BEGIN && this.copy === null;
      if (!isFirst && quorumEvent(block, F.QUORUM_EVENT_BEGIN).rid !== this.rid) {
        throw new ScoutfsError(SLOT_STOLEN, 'EIO', {
          message: `quorum slot ${this.slot} is in use by another mount`,
        });
      }
      block.writeNr += 1;
      block.events[kind] = {
        writeNr: block.writeNr, rid: this.rid, term,
        ts: { sec: BigInt(time.sec), nsec: time.nsec },
      };
      this.copy = block;
      await (found instanceof ScoutfsError ? this.rewrite(block, found) : this.write(block));
    });
  }

  /** Rewrites the block if it is corrupt, unless `isStopped` by then. @throws EIO */
  verify(isStopped: () => boolean): Promise<void> {
    return this.serially(async () => {
      const found = await this.load();
      if (found instanceof ScoutfsError && this.copy !== null && !isStopped()) {
        await this.rewrite(this.copy, found);
      }
    });
  }

  private serially<T>(fn: () => Promise<T>): Promise<T> {
    const next = this.last.then(fn);
    this.last = next.catch(() => undefined);
    return next;
  }

  /**
   * The block, or what is wrong with it.
   * @throws if the super block is unusable too: the device has failed, or was reformatted
   */
  private async load(): Promise<F.QuorumBlock | ScoutfsError> {
    const { device, slot, fsid } = this;
    const found = await readQuorumBlockOrError(device, slot, fsid);
    if (!(found instanceof ScoutfsError)) return found;
    await readOfflineSuper(device, fsid);
    // A device outage may have ended just before that read.
    return readQuorumBlockOrError(device, slot, fsid);
  }

  private empty(): F.QuorumBlock {
    return {
      ...F.QuorumBlock.read(viewOf(new Uint8Array(F.QuorumBlock.size)), 0),
      hdr: {
        crc: 0, magic: F.BLOCK_MAGIC_QUORUM, fsid: this.fsid, seq: OFFLINE_SEQ,
        blkno: F.QUORUM_BLKNO + this.slot,
      },
    };
  }

  private async write(block: F.QuorumBlock): Promise<void> {
    await this.device.write((F.QUORUM_BLKNO + this.slot) * F.BLOCK_SM_SIZE,
      encodeQuorumBlock(block));
    await this.device.flush();
  }

  /** A member whose events other mounts cannot read must not lead, so the block is read back. */
  private async rewrite(block: F.QuorumBlock, cause: ScoutfsError): Promise<void> {
    await this.write(block);
    const found = await readQuorumBlockOrError(this.device, this.slot, this.fsid);
    if (found instanceof ScoutfsError) {
      throw new ScoutfsError(found.code, 'EIO', {
        message: `${found.message}, even after it was rewritten; move the ` +
          'metadata to another device with scoutfs repair --output NEW-META ' +
          'META-DEVICE DATA-DEVICE', cause: found,
      });
    }
    this.rewritten?.(cause);
  }
}
