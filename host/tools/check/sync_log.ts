/**
 * Reports the state of the sync logs of an unmounted volume.
 *
 * Live records are not corruption. A hold does not protect log blocks, so an online check reads no
 * log. Spec: sync-log.md 9.
 */
import type { LogTrees, SuperBlock } from '../../core/format.js';
import { newerStamp } from '../../disk/sync_log/data_stamp.js';
import { SYNC_LOG_ADVICE } from '../../disk/sync_log/read.js';
import type { Device } from '../../env/device.js';
import { logName } from '../../server/sync_log_view.js';
import type { ViewedLog } from '../../server/sync_log_view.js';
import { counted } from '../../util/text.js';
import { readLogTrees } from './logs.js';
import type { Reporter } from './report.js';
import { part, walkContext } from './walk.js';

/** The values in the readable part of `logs_root`. */
export function storedLogTrees(meta: Device, sb: SuperBlock): LogTrees[] {
  const ctx = walkContext(meta, sb);
  return part(ctx, 'log trees', () => readLogTrees(ctx))?.map(({ lt }) => lt) ?? [];
}

/** @returns the number of valid records */
export function reportSyncLogs(logs: readonly ViewedLog[], report: Reporter): number {
  for (const { rid, state, records, problem } of logs) {
    if (problem !== null) {
      report.finding('CHK_SYNC_LOG', `${problem}; ${SYNC_LOG_ADVICE}`);
    } else if (records > 0) {
      report.note('CHK_SYNC_LOG_LIVE', `${logName(rid)} has ${counted(records, 'record')}`);
    }
    if (state === 'torn') {
      report.note('CHK_SYNC_LOG_TORN',
        `record ${records + 1} of ${logName(rid)} is incomplete, and is ignored`);
    }
  }
  return logs.reduce((sum, log) => sum + log.records, 0);
}

export async function checkDataStamp(data: Device, sb: SuperBlock, report: Reporter):
Promise<void> {
  const reason = await newerStamp(data, sb.hdr.fsid, () => Promise.resolve(sb));
  // A snapshot is consistent in itself, and can be dumped.
  if (reason === null) return;
  report.note('CHK_SYNC_LOG_STAMP', `${reason}; mount the current metadata device instead`);
}
