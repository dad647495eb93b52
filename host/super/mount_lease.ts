/**
 * The write lease of a mount's client side (server/quorum/write_lease.ts). Its readings also make
 * the client follow a later leader.
 *
 * Invariant: a mount that finds itself replaced is aborted before its lease is valid again.
 */
import type { Clock } from '../env/clock.js';
import type { Client } from '../mount/client.js';
import { ScoutfsError } from '../observe/errors.js';
import { presentSlots } from '../server/quorum/quorum_block.js';
import { WriteLease } from '../server/quorum/write_lease.js';
import { withTimeout } from '../util/async.js';
import type { MountedLookup } from './lookup.js';
import { SYNC_LOG_OUTDATED, isOnlyMember, whyOutdated } from './sync_log_guard.js';
import type { Volume } from './volume.js';

const POLL_MS = 1000;
/** `sync_log_data=1` asks for the fastest fsync, which a reading per record slows down. */
const LOGGED_DATA_TRUST_MS = 100;
/** A data device that hangs must not keep the lease expired. */
const STAMP_WAIT_MS = 1000;

export interface MountLeaseDeps {
  clock: Clock;
  vol: Volume;
  client: Client;
  lookup: MountedLookup;
  /** The seq of the mount's latest transaction; 0 before the first. */
  transSeq(): number;
  /** Must abort the mount. */
  lost(error: ScoutfsError): void;
}

/** A fenced mount has no trace of that in its slot, but its mounted client item is deleted. */
class FencingWatch {
  private polling: Promise<void> | null = null;

  constructor(private readonly d: MountLeaseDeps,
    private readonly fenced: (error: ScoutfsError) => void) {}

  /** For a mount that is disconnected or has no valid lease. */
  async checkInDoubt(isExpired: boolean): Promise<void> {
    const isGone = await this.isGone().catch((e: unknown) => {
      // A mount that has run without a break needs no proof.
      if (isExpired) throw e;
      return false;
    });
    if (isGone) this.report();
  }

  /** For a mount that has noticed no break, like a virtual machine that was saved and resumed. */
  async check(): Promise<void> {
    // A copy of the metadata device lacks both the item and this seq. same_volume.ts reports that.
    const seq = this.d.transSeq();
    if (seq > 0 && await this.isGone(seq).catch(() => false)) this.report();
  }

  /** Checks in the background, so that a bad sector cannot delay the lease. */
  poll(): void {
    this.polling ??= this.check().finally(() => { this.polling = null; });
  }

  private async isGone(seqMin = 0): Promise<boolean> {
    const { client, lookup } = this.d;
    if (!client.isJoined()) return false;

    // A read can fail because a commit has replaced the blocks.
    const lookUp = (): Promise<boolean> => lookup.isRemoved(seqMin);
    return await lookUp().catch(lookUp).catch(lookUp) && client.isJoined();
  }

  private report(): void {
    const { path } = this.d.vol.metaDevice;
    this.fenced(new ScoutfsError('FENCED', 'EIO', {
      message: `${path}: this mount has been fenced or replaced by another host`,
    }));
  }
}

export function mountLease(d: MountLeaseDeps): WriteLease {
  const { client, vol } = d;
  const watch = new FencingWatch(d, (error) => { lease.lose(error); });
  // Whatever replaces the only member shows in its quorum block.
  const needsWatch = !isOnlyMember(vol);

  // Without the sync log, the server confirms each fsync under its own lease.
  const checkFlush = (): Promise<void> | null =>
    vol.metaSuper.syncLog === true ? watch.check() : null;

  // A paused mount answers no probe, so a copy of its metadata device may have been mounted.
  const checkDataDevice = async (): Promise<void> => {
    const reason = await whyOutdated(vol);
    if (reason === null) return;
    lease.lose(new ScoutfsError(SYNC_LOG_OUTDATED, 'EIO', {
      message: `${vol.metaDevice.path}: a copy was mounted while this mount was paused: ${reason}`,
    }));
  };

  const lease: WriteLease = new WriteLease({
    clock: d.clock, metaDevice: vol.metaDevice, fsid: vol.metaSuper.hdr.fsid,
    slots: presentSlots(vol.metaSuper.qconf), slotNr: vol.options.quorumSlotNr, rid: vol.rid,
    pollMs: POLL_MS, flushTrustMs: vol.options.syncLogData === 1 ? LOGGED_DATA_TRUST_MS : 0,
    checkFlush: needsWatch ? checkFlush : undefined,
    term: () => client.serverTerm,
    check: async (isExpired) => {
      if (lease.remainingMs <= 0 || !client.isConnected) await watch.checkInDoubt(isExpired);
      else if (needsWatch) watch.poll();

      if (!isExpired || !client.isJoined() || vol.metaSuper.syncLog !== true) return;
      await withTimeout(d.clock, STAMP_WAIT_MS, checkDataDevice());
    },
    read: ({ latest }) => { client.follow(latest); },
    lost: (error) => { d.lost(error); },
  });
  return lease;
}
