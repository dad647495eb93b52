/**
 * Verifies the sync logs of an unmounted volume, by reading them and replaying them in memory.
 *
 * Live records are not corruption, and the rest of the check describes the last commit. A hold does
 * not protect log blocks, so an online check must not call this. Spec: sync-log.md 9.
 */
import type { LogTrees, SuperBlock } from '../../core/format.js';
import { syncLogBlocks } from '../../disk/sync_log/location.js';
import { SYNC_LOG_ADVICE, SYNC_LOG_CORRUPT, readSyncLog } from '../../disk/sync_log/read.js';
import type { SyncLog } from '../../disk/sync_log/read.js';
import type { Device } from '../../env/device.js';
import { realRandom } from '../../env/random.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { ScoutfsError } from '../../observe/errors.js';
import { replaySyncLog } from '../../server/sync_log_replay.js';
import { counted, hex16 } from '../../util/text.js';
import { snapshotDevice } from '../snapshot.js';
import { readLogTrees } from './logs.js';
import type { Reporter } from './report.js';
import { part, walkContext } from './walk.js';

export const logName = (rid: bigint): string => `the sync log of mount ${hex16(rid)}`;

export const logErrorText = (rid: bigint, { code, message }: ScoutfsError): string =>
  (code === SYNC_LOG_CORRUPT ? message : `${logName(rid)} cannot be replayed: ${message}`);

/** The values in the readable part of `logs_root`. */
export function storedLogTrees(meta: Device, sb: SuperBlock): LogTrees[] {
  const ctx = walkContext(meta, sb);
  return part(ctx, 'log trees', () => readLogTrees(ctx))?.map(({ lt }) => lt) ?? [];
}

/** Why the leader could not replay a log; null if it could. Writes to neither device. */
export async function replayProblem(meta: Device, sb: SuperBlock, lt: LogTrees, log: SyncLog):
    Promise<string | null> {
  if (log.error !== null) return logErrorText(lt.rid, log.error);
  if (log.records === 0) return null;
  const overlay = snapshotDevice(meta, sb, new Map());
  const sink: Device = { ...overlay, write: () => Promise.resolve() };
  try {
    await replaySyncLog({ random: realRandom, meta: overlay, data: () => Promise.resolve(sink) },
      sb, lt, log);
    return null;
  } catch (e) {
    // The host's limits say nothing about the volume.
    if (e instanceof RangeError || asScoutfsError(e).errno === 'ENOMEM') throw e;
    return logErrorText(lt.rid, asScoutfsError(e));
  }
}

/** @returns the number of valid records */
export async function checkSyncLogs(meta: Device, sb: SuperBlock, report: Reporter):
    Promise<number> {
  let records = 0;
  for (const lt of storedLogTrees(meta, sb).filter((one) => syncLogBlocks(one) > 0)) {
    const log = await readSyncLog(meta, sb, lt);
    const problem = await replayProblem(meta, sb, lt, log);
    records += log.records;
    if (problem !== null) {
      report.finding('CHK_SYNC_LOG', `${problem}; ${SYNC_LOG_ADVICE}`);
    } else if (log.records > 0) {
      report.note('CHK_SYNC_LOG_LIVE', `${logName(lt.rid)} has ${counted(log.records, 'record')}`);
    }
    if (log.state === 'torn') {
      report.note('CHK_SYNC_LOG_TORN',
        `record ${log.records + 1} of ${logName(lt.rid)} is incomplete, and is ignored`);
    }
  }
  return records;
}
