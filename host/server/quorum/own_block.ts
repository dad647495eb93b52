/**
 * The quorum block of our own slot: recording events, and rewriting the block if it is corrupt.
 *
 * A running member rewrites it from its copy in memory, so no event is lost. A starting member has
 * no copy and begins with an empty block (decision 32).
 *
 * Hosts that share an address can start in one slot at the same moment, and the device has no
 * compare-and-write. So a member reads the block, writes its BEGIN, waits and reads again: the last
 * writer wins. A member whose write was slow may have overwritten a winner, and waits until that
 * one's write lease has expired (decision 48).
 *
 * A restarted daemon finds its own BEGIN. Any rival is then making a takeover, and waits longer
 * than a lease before it reads again. So that daemon's write is slow only if it outlasts a lease.
 *
 * Invariants
 *   - reads and writes are serialized
 *   - a valid block in which another mount has begun is overwritten only by our first BEGIN, and
 *     only if that is the mount that the claim names
 *   - an invalid block is overwritten only while the super block is that of our volume
 *
 * Source: quorum.md 4.
 */
import * as F from '../../core/format.js';
import { OFFLINE_SEQ, readOfflineSuper } from '../../disk/super.js';
import type { Clock, WallTime } from '../../env/clock.js';
import type { Device } from '../../env/device.js';
import { Stopwatch } from '../../env/stopwatch.js';
import { ScoutfsError } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import { BAD_QUORUM_BLOCK, encodeQuorumBlock, quorumEvent, readQuorumBlockOrError } from
  './quorum_block.js';
import { DOUBT_MS, LEASE_MS, TAKEOVER_WAIT_MS } from './write_lease.js';

/** A running member verifies its block at this interval. */
export const VERIFY_MS = 5000;
const SLOT_STOLEN = 'QUORUM_SLOT_STOLEN';
/** The first BEGIN is slow if its read and write together take longer. All hosts must agree. */
const CLAIM_MS = 100;
/** After this time, the BEGIN of every rival has either arrived or is slow. */
const SETTLE_MS = CLAIM_MS + 20;
/** A read that was slow, perhaps because the process was paused, is repeated this often. */
const REREADS_MAX = 2;

/** What a starting mount has found in its slot (super/takeover.ts). */
export interface SlotClaim {
  /** The rid of the last BEGIN; null if the block was unreadable. */
  lastRid: bigint | null;
  /** Silent mounts that may be paused on another host, with a lease on this slot. */
  replaced: readonly bigint[];
  /** There are such mounts, or the block is unreadable and there may be. */
  isTakeover: boolean;
  /** Recorded with every event (host_tag.ts). */
  hostTag?: number | undefined;
}

export interface OwnBlockOptions {
  clock: Clock;
  /** Without it, the caller guarantees that no other host uses the slot. */
  claim?: SlotClaim | undefined;
  /** Called with the reason after a corrupt block has been replaced. */
  rewritten?(cause: ScoutfsError): void;
}

/** Whether an error is permanent: the slot has another user, or its block cannot be rewritten. */
export function isSlotLost(error: ScoutfsError): boolean {
  return error.code === SLOT_STOLEN || error.code === BAD_QUORUM_BLOCK;
}

export class OwnQuorumBlock {
  private last: Promise<unknown> = Promise.resolve();
  /** What we wrote last, or tried to write; null before our first BEGIN. */
  private copy: F.QuorumBlock | null = null;
  /** Started before the last read of the block that was accepted. */
  private confirmed: Stopwatch | null = null;

  constructor(private readonly device: Device, private readonly fsid: bigint,
    private readonly rid: bigint, private readonly slot: number,
    private readonly options?: OwnBlockOptions) {}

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
      const isFirst = kind === F.QUORUM_EVENT_BEGIN && this.copy === null;
      const { found, age } = await this.loadRecent(isFirst ? CLAIM_MS : LEASE_MS);
      const block = found instanceof ScoutfsError ? this.copy ?? this.empty() : found;
      if (isFirst) this.checkClaim(block);
      else this.checkOwned(block);
      const isOurs = quorumEvent(block, F.QUORUM_EVENT_BEGIN).rid === this.rid;

      block.writeNr += 1;
      block.events[kind] = {
        writeNr: block.writeNr, rid: this.rid, term,
        ts: { sec: BigInt(time.sec), nsec: time.nsec },
      };
      this.copy = block;
      await this.write(block);
      const wasSlow = (age?.elapsedMs ?? 0) > (isOurs ? LEASE_MS : CLAIM_MS);
      await this.finishWrite(found);

      if (isFirst) await this.settleClaim(wasSlow);
    });
  }

  /** Rewrites the block if it is corrupt, unless `isStopped` by then. @throws EIO */
  verify(isStopped: () => boolean): Promise<void> {
    return this.serially(async () => {
      const { found } = await this.loadRecent(LEASE_MS);
      if (found instanceof ScoutfsError && this.copy !== null && !isStopped()) {
        await this.write(this.copy);
        await this.finishWrite(found);
      }
    });
  }

  private checkOwned(block: F.QuorumBlock): void {
    if (quorumEvent(block, F.QUORUM_EVENT_BEGIN).rid === this.rid) return;
    throw new ScoutfsError(SLOT_STOLEN, 'EIO', {
      message: `quorum slot ${this.slot} is in use by another mount`,
    });
  }

  /** @throws SLOT_IN_USE (EBUSY) if another mount has begun since the claim was made */
  private checkClaim(block: F.QuorumBlock): void {
    const claim = this.options?.claim;
    const { rid } = quorumEvent(block, F.QUORUM_EVENT_BEGIN);
    if (claim !== undefined && rid !== 0n && rid !== claim.lastRid) throw this.lostRace();
  }

  /** Waits until no other mount can write in this slot's name. @throws SLOT_IN_USE (EBUSY) */
  private async settleClaim(wasSlow: boolean): Promise<void> {
    if (this.options?.claim === undefined) return;
    const { clock, claim } = this.options;
    await clock.sleep(wasSlow || claim.isTakeover ? TAKEOVER_WAIT_MS : SETTLE_MS);

    const found = await this.load();
    if (found instanceof ScoutfsError) throw found;
    if (quorumEvent(found, F.QUORUM_EVENT_BEGIN).rid !== this.rid) throw this.lostRace();
  }

  private lostRace(): ScoutfsError {
    return new ScoutfsError('SLOT_IN_USE', 'EBUSY', {
      message: `${this.device.path}: quorum slot ${this.slot} is in use by another host, which ` +
        'mounted at the same time; give each host its own slot and address',
    });
  }

  /** Like `load`, for a write that depends on the result. `age` counts from the last read. */
  private async loadRecent(ageMaxMs: number):
  Promise<{ found: F.QuorumBlock | ScoutfsError; age: Stopwatch | null }> {
    if (this.options === undefined) return { found: await this.load(), age: null };

    const { clock } = this.options;
    let hasWaited = false;
    for (let rereads = 0; ; rereads++) {
      const age = new Stopwatch(clock);
      const found = await this.load();

      // After a pause, an unreadable block may be a successor's. If so, our mount will abort.
      const wasAway = (this.confirmed?.elapsedMs ?? 0) > VERIFY_MS + LEASE_MS;
      if (found instanceof ScoutfsError && wasAway && !hasWaited) {
        hasWaited = true;
        await clock.sleep(DOUBT_MS);
      } else if (age.elapsedMs <= ageMaxMs || rereads >= REREADS_MAX) {
        this.confirmed = age;
        return { found, age };
      }
    }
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
      encodeQuorumBlock({ ...block, hostTag: this.options?.claim?.hostTag }));
  }

  /** Makes a write durable. `previous` is what it has replaced. */
  private async finishWrite(previous: F.QuorumBlock | ScoutfsError): Promise<void> {
    await this.device.flush();
    if (!(previous instanceof ScoutfsError)) return;

    // A member whose events other mounts cannot read must not lead.
    const found = await readQuorumBlockOrError(this.device, this.slot, this.fsid);
    if (found instanceof ScoutfsError) {
      throw new ScoutfsError(found.code, 'EIO', {
        message: `${found.message}, even after it was rewritten; move the ` +
          'metadata to another device with scoutfs repair --output NEW-META ' +
          'META-DEVICE DATA-DEVICE', cause: found,
      });
    }
    this.options?.rewritten?.(previous);
  }
}
