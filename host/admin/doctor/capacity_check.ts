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

function hasArchive({ files, stateDir }: MountFacts): boolean {
  const report = reportIn(files);
  // An agent without targets only maintains quotas.
  if (report?.running === true) return report.targets.length > 0;

  return typeof stateDir === 'object' && stateDir !== null;
}

function findingsOf(facts: MountFacts): Finding[] {
  const { mount: { mountPoint: dir }, files } = facts;
  const options = files?.get('options');
  if (options === undefined) return [];

  const capacity = shownCapacity(options);
  if (capacity === undefined) {
    if (!hasArchive(facts)) return [];

    return [note('unset', dir,
      'df shows the data device, so programs that prune by free space can delete released files',
      `add the option capacity=${AMPLE_CAPACITY} ${THEN_MOUNT}`)];
  }

  const archivedBytes = reportIn(files)?.volume?.archivedBytes ?? 0;
  if (archivedBytes <= USED_SHARE_MAX * capacity.sizeBytes) return [];

  return [note('filling', dir,
    `the archive has ${bytesText(archivedBytes)} of capacity=${capacity.text}, so programs that `
      + 'prune by free space may start deleting files',
    `unless that is intended, raise the option ${THEN_MOUNT}`)];
}

export const CAPACITY_CHECK: Check = {
  name: 'capacity',
  okText: () => '',
  find: ({ mounts }) => mounts.flatMap(findingsOf),
};
