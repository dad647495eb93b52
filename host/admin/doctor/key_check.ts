/**
 * The `doctor` check of the cluster key, from each mount's control file `cluster_key`.
 */
import { splitOptions } from '../../mount/options.js';
import type { Check, Finding, MountFacts } from './finding.js';
import { note, warning } from './finding.js';

const NEW_KEY = 'unmount the volume on all hosts, and mount it again';

function findingsOf({ mount: { mountPoint }, files }: MountFacts): Finding[] {
  const options = splitOptions(files?.get('options')?.trim() ?? '');
  // A norecovery mount has no cluster traffic.
  if (files === null || options.includes('norecovery')) return [];
  // Daemons of releases without cluster keys have no such file.
  const text = files.get('cluster_key') ?? '';
  const keys = text.match(/^key /gm)?.length ?? 0;
  const error = /^error (.*)/m.exec(text)?.[1];
  if (keys === 0) {
    return [note('no_key', mountPoint,
      'cluster traffic is not authenticated or encrypted: any process ' +
      'that can reach the leader\'s port can join',
      `unless upstream's module or an older release has to join, ${NEW_KEY} without ` +
      'cluster_key=none')];
  }
  if (error !== undefined && !options.some((option) => option.startsWith('cluster_key='))) {
    return [warning('bad_stored_key', mountPoint, `no further mount can join: ${error}`,
      `to store a new key, ${NEW_KEY}`)];
  }
  if (error !== undefined) {
    return [warning('bad_file', mountPoint, `the key file cannot be used: ${error}`,
      'fix it before the next mount; this mount keeps the keys that it has loaded')];
  }
  return keys === 1 ? [] : [note('several_keys', mountPoint, `accepts ${keys} cluster keys`,
    'when every host has the newest, run scoutfs keygen --retire FILE and copy the file again')];
}

export const clusterKey: Check = {
  name: 'cluster key',
  okText: (f) => f.mounts.some((m) => m.files !== null)
    ? 'cluster traffic is authenticated and encrypted' : '',
  find: (f) => f.mounts.flatMap(findingsOf),
};
