/**
 * Warns of the nested mounts and overlays that a daemon breaks when it invalidates its dentries.
 */
import { DENTRY_CACHE_FILE } from '../../env/os/dependent_mounts.js';
import { listed } from '../../env/os/mount_users.js';
import { shellWord } from '../../util/text.js';
import type { Check, Finding, MountFacts } from './finding.js';
import { warning } from './finding.js';

function findingsOf({ mount: { mountPoint }, files, mountsAtRisk = [] }: MountFacts): Finding[] {
  if (mountsAtRisk.length === 0) return [];

  const risk = `can detach nested mounts and break overlays at any time: ${listed(mountsAtRisk)}`;
  if (files?.has(DENTRY_CACHE_FILE) === true) {
    return [warning('kernel_cache', mountPoint, `kernel_cache=1 ${risk}`,
      'unmount the volume, and mount it without kernel_cache=1')];
  }

  return [warning('old_daemon', mountPoint, `a daemon of release 0.5.0 or earlier ${risk}`,
    `unmount them or stop their containers, then run scoutfs restart ${shellWord(mountPoint)}`)];
}

export const NESTED_MOUNTS_CHECK: Check = {
  name: 'nested mounts',
  okText: () => '',
  find: ({ mounts }) => mounts.flatMap(findingsOf),
};
