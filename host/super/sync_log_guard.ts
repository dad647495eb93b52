/**
 * Keeps a copy or an outdated metadata device from overwriting newer file data, by a replay or by
 * new writes. Only volumes with the sync log have the evidence for that.
 *
 * Invariants
 *   - the check precedes the mount's server, whose commits advance the seq that it compares
 *   - there is no wait unless a log has file data
 *   - only the probe blocks are written
 *
 * Spec: sync-log.md 10.
 */
import type { SuperBlock } from '../core/format.js';
import { BroadcastProbe } from '../disk/broadcast_probe.js';
import { rollbackAdvice } from '../disk/rollback_marks.js';
import { readOfflineSuper } from '../disk/super.js';
import { recordsBeforeData } from '../disk/sync_log/changes.js';
import { dataMismatch, newerStamp } from '../disk/sync_log/data_stamp.js';
import { markMismatch, markedRecords } from '../disk/sync_log/overwrite_mark.js';
import { readSyncLog } from '../disk/sync_log/read.js';
import type { Env } from '../env/env.js';
import { ScoutfsError } from '../observe/errors.js';
import { presentSlots } from '../server/quorum/quorum_block.js';
import { probeDataOwner } from './data_owner.js';
import { openTransactions } from './sync_log_probe.js';
import type { OpenVolume } from './volume.js';

export const SYNC_LOG_OUTDATED = 'SYNC_LOG_OUTDATED';
export const REPLAY_NEEDS_WRITES = 'REPLAY_NEEDS_WRITES';

/** Whether a replay would write file data. @throws SYNC_LOG_OUTDATED, ESTALE, EIO */
async function hasLoggedData(env: Env, vol: OpenVolume): Promise<boolean> {
  const { metaDevice, dataDevice } = vol;
  const { sb, open } = await openTransactions(env.random, metaDevice);

  let hasData = false;
  for (const lt of open) {
    const id = { fsid: sb.hdr.fsid, transSeq: lt.getTransSeq, rid: lt.rid };
    const marked = await markedRecords(dataDevice, id);
    const log = await readSyncLog(metaDevice, sb, lt, true);
    if (log.state !== 'unreadable' && recordsBeforeData(log) === log.records) continue;
    hasData = true;

    // After a commit of a running mount, the blocks of its log can have other contents.
    const reason = markMismatch(dataDevice, log, marked);
    if (reason !== null && (await currentSuper(vol)).seq === sb.seq) throw outdatedLog(vol, reason);
  }
  return hasData;
}

async function currentSuper({ metaDevice }: OpenVolume): Promise<SuperBlock> {
  return (await readOfflineSuper(metaDevice)).sb;
}

export function isOnlyMember({ options, metaSuper }: OpenVolume): boolean {
  return options.quorumSlotNr !== null && presentSlots(metaSuper.qconf).length === 1;
}

async function checkLoggedData(env: Env, vol: OpenVolume): Promise<void> {
  const checkStamp = async (): Promise<void> => {
    const { dataDevice, metaSuper } = vol;
    const reason = await dataMismatch(dataDevice, metaSuper.hdr.fsid, () => currentSuper(vol));
    if (reason !== null) throw outdatedLog(vol, reason);
  };

  // A running server can replace the tree during the walk. The stamp alone decides then.
  const hasData = await hasLoggedData(env, vol).catch((e: unknown) => {
    if (e instanceof ScoutfsError && e.code === SYNC_LOG_OUTDATED) throw e;
    return null;
  });
  if (hasData === false) return;
  await checkStamp();
  if (hasData === null) return;

  // The original of a copy may commit and unmount during the probe.
  await probeDataOwner(env, vol);
  await checkStamp();

  // Nothing distinguishes an exact copy from its crashed original.
  if (!vol.options.readOnly || !isOnlyMember(vol)) return;
  if (await new BroadcastProbe(env, vol.metaDevice).findsMount()) return;
  throw new ScoutfsError(REPLAY_NEEDS_WRITES, 'EROFS', {
    message: `${vol.metaDevice.path}: replaying its sync log can change file data, which a ` +
      'read-only mount does not do; unless this device is a copy, mount it read-write',
  });
}

function outdatedLog(vol: OpenVolume, reason: string): ScoutfsError {
  return refusal(vol, `its sync log could overwrite newer file data, because ${reason}`,
    '; if both devices were copied at the same moment, repair with --replay-sync-log instead');
}

function refusal({ metaDevice, dataDevice }: OpenVolume, cause: string, alternative = ''):
ScoutfsError {
  const advice = rollbackAdvice(metaDevice, dataDevice) + alternative;
  return new ScoutfsError(SYNC_LOG_OUTDATED, 'EINVAL',
    { message: `${metaDevice.path}: ${cause}; use the current metadata device, ${advice}` });
}

/** Why the metadata device is outdated; null if nothing shows that. @throws EIO */
export async function whyOutdated(vol: OpenVolume): Promise<string | null> {
  if (vol.metaSuper.syncLog !== true) return null;
  return newerStamp(vol.dataDevice, vol.metaSuper.hdr.fsid, () => currentSuper(vol));
}

/** @throws SYNC_LOG_OUTDATED (EINVAL), REPLAY_NEEDS_WRITES (EROFS), DATA_IN_USE (EBUSY) */
export async function refuseOutdatedSyncLog(env: Env, vol: OpenVolume): Promise<void> {
  if (vol.metaSuper.syncLog !== true) return;
  await checkLoggedData(env, vol);

  const reason = await whyOutdated(vol);
  if (reason === null) return;
  throw refusal(vol, `it is outdated (a snapshot?), because ${reason}`);
}
