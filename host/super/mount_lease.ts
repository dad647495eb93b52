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
import { SYNC_LOG_OUTDATED, whyOutdated } from './sync_log_guard.js';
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
  /** Must abort the mount. */
  lost(error: ScoutfsError): void;
}

export function mountLease(d: MountLeaseDeps): WriteLease {
  const { client, vol } = d;

  // A mount that was fenced while it could not run has no trace of that in its slot.
  const checkMounted = async (isExpired: boolean): Promise<void> => {
    const isInDoubt = lease.remainingMs <= 0 || !client.isConnected;
    if (!isInDoubt || !client.isJoined()) return;

    // A read can fail because a commit has replaced the blocks.
    const lookUp = (): Promise<boolean> => d.lookup.isMounted();
    const isMounted = await lookUp().catch(lookUp).catch(lookUp).catch((e: unknown) => {
      // A mount that has run without a break needs no proof.
      if (isExpired) throw e;
      return true;
    });
    if (isMounted || !client.isJoined()) return;
    lease.lose(new ScoutfsError('FENCED', 'EIO', {
      message: `${vol.metaDevice.path}: this mount has been fenced or replaced by another host`,
    }));
  };

  // A paused mount answers no probe, so a copy of its metadata device may have been mounted.
  const checkDataDevice = async (): Promise<void> => {
    const reason = await whyOutdated(vol);
    if (reason === null) return;
    lease.lose(new ScoutfsError(SYNC_LOG_OUTDATED, 'EIO', {
      message: `${vol.metaDevice.path}: a copy was mounted while this mount was paused: ${reason}`,
    }));
  };

  const lease = new WriteLease({
    clock: d.clock, metaDevice: vol.metaDevice, fsid: vol.metaSuper.hdr.fsid,
    slots: presentSlots(vol.metaSuper.qconf), slotNr: vol.options.quorumSlotNr, rid: vol.rid,
    pollMs: POLL_MS, flushTrustMs: vol.options.syncLogData === 1 ? LOGGED_DATA_TRUST_MS : 0,
    term: () => client.serverTerm,
    check: async (isExpired) => {
      await checkMounted(isExpired);
      if (!isExpired || !client.isJoined() || vol.metaSuper.syncLog !== true) return;
      await withTimeout(d.clock, STAMP_WAIT_MS, checkDataDevice());
    },
    read: ({ latest }) => { client.follow(latest); },
    lost: (error) => { d.lost(error); },
  });
  return lease;
}
