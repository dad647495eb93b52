/**
 * Reports sync logs that wait for replay, or that keep the volume from being mounted.
 */
import { counted } from '../../util/text.js';
import { SYNC_LOG_ADVICE } from '../../disk/sync_log/read.js';
import type { Check } from './finding.js';
import { note, problem } from './finding.js';

export const SYNC_LOG_CHECK: Check = {
  name: 'sync log',
  okText: (f) => f.volumes.some((v) => v.sb?.syncLog === true) ? 'the sync log is on' : '',
  find: (f) => f.volumes.flatMap(({ meta: { path }, mounts, syncLogs }) => {
    if (syncLogs === undefined) return [];
    if (syncLogs?.corruption != null) {
      return [problem('corrupt', path, syncLogs.corruption, SYNC_LOG_ADVICE)];
    }
    // The logs of running mounts have records, and change while they are read.
    if (mounts.length > 0 || syncLogs?.records === 0) return [];
    return [syncLogs?.records == null
      ? note('unreadable', path, 'the sync logs could not be read',
        'run scoutfs check META-DEVICE DATA-DEVICE')
      : note('uncommitted', path,
        `the fsynced changes in ${counted(syncLogs.records, 'sync log record')} are ` +
        'not committed yet', 'if no host has the volume mounted, mount it to replay them')];
  }),
};
