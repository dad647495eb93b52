/**
 * The `scoutfs doctor` check for mounts whose file locks do not reach other mounts.
 */
import type { LocalLockMount } from '../file_lock_view.js';
import { fileLocksOf } from '../file_lock_view.js';
import type { Check, Finding } from './finding.js';
import { note, warning } from './finding.js';

const CONSEQUENCE = 'so they do not exclude processes on other mounts';

function findingOf({ rid, mountPoint, reason }: LocalLockMount): Finding {
  const subject = mountPoint ?? `mount ${rid}`;
  if (reason === 'leader') {
    return warning('old_leader', subject,
      'file locks fail with ENOLCK because the leader runs upstream\'s module or an older release',
      'upgrade the quorum members, or mount with locks=local and lock each file through one mount');
  }
  return note('local', subject,
    `file locks are local (${reason === 'option' ? 'locks=local or norecovery'
    : 'locks=local, upstream\'s module or an older release'}), ${CONSEQUENCE}`);
}

export const FILE_LOCK_CHECK: Check = {
  name: 'file locks',
  okText: (f) => f.mounts.some((m) => m.files?.has('debug/file_locks') === true)
    ? 'file locks are cluster-wide' : '',
  find: (f) => f.clusters.flatMap((c) => fileLocksOf(f.mounts, c.fsid).local.map(findingOf)),
};
