/**
 * Compares the mount option `capacity` with the archive. Programs act on what df(1) shows: they
 * refuse files, or delete old ones.
 */
import { FSTAB } from '../../mount/fstab.js';
import { AMPLE_CAPACITY, shownCapacity } from '../../mount/options.js';
import { reportIn } from '../../observe/archive/agent_report.js';
import { bytesText } from '../../util/text.js';
import type { Check, Finding, MountFacts } from './finding.js';
import { note } from './finding.js';

/** Free-space rules begin to act at about 75%. */
const USED_SHARE_MAX = 0.5;
const THEN_MOUNT = `in ${FSTAB}, then unmount and mount again`;

function findingsOf({ mount: { mountPoint: dir }, files, stateDir }: MountFacts): Finding[] {
  const options = files?.get('options');
  if (options === undefined) return [];

  const [capacity, report] = [shownCapacity(options), reportIn(files)];
  if (capacity === undefined) {
    // An agent without targets only maintains quotas.
    const hasArchive = report?.running === true ? report.targets.length > 0
      : typeof stateDir === 'object' && stateDir !== null;
    return !hasArchive ? [] : [note('unset', dir,
      'df shows the data device, so programs that prune by free space can delete released files',
      `add the option capacity=${AMPLE_CAPACITY} ${THEN_MOUNT}`)];
  }

  const archivedBytes = report?.volume?.archivedBytes ?? 0;
  return archivedBytes <= USED_SHARE_MAX * capacity.sizeBytes ? [] : [note('filling', dir,
    `the archive has ${bytesText(archivedBytes)} of capacity=${capacity.text}, so programs that `
      + 'prune by free space may start deleting files',
    `unless that is intended, raise the option ${THEN_MOUNT}`)];
}

export const CAPACITY_CHECK: Check = {
  name: 'capacity',
  okText: () => '',
  find: ({ mounts }) => mounts.flatMap(findingsOf),
};
