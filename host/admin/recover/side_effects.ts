/**
 * What the plan of `scoutfs recover` says will differ afterwards, beside the losses that it knows.
 *
 * Invariant: whatever a route does not bring back as it was has a sentence here or among the
 * losses. The site matrix (test/mounted/site_matrix.test.ts) compares them with real recoveries.
 */
import type { Journal } from './journal.js';

function staleHandles({ route, isOffline }: Journal): string {
  if (route.files === 'adopt') {
    return 'The NFS file handles of files that are created again become stale.';
  }
  return isOffline === true ? 'The NFS file handles of a few files become stale, such as those '
    + 'that come back older or have a conflict.' : 'All NFS file handles become stale.';
}

/** @param hasRepairs whether the recovery restores the files that a repair has lost */
export function sideEffects(journal: Journal, hasRepairs: boolean): string[] {
  const { route: { situation, files }, answers, at } = journal;
  const isSurvivor = situation === 'intact' || situation === 'corrupt' || situation === 'behind';
  const keepsFiles = isSurvivor && (answers.rollback === 'keep-state' ||
    (situation !== 'behind' && answers.rollback === null));
  if (keepsFiles && !hasRepairs) return [];

  const lines = [
    staleHandles(journal),
    'A file whose latest contents have no copy gets its last archived version, or is absent.',
    'A journal that may be from another time than its database goes to the quarantine.',
  ];
  if (!keepsFiles) {
    lines.unshift('Files that come from the archive are offline until they are read, unless they '
      + 'are pinned or under "release: never".');
  }
  if (files === 'rebuild') {
    lines.push('The volume gets a new fsid, and "watch" cursors become invalid.',
      'Releases wait until the agent has written a new catalogue base.');
  }
  if (at === null) lines.push('Deleted files are put back if a lost file may have replaced them.');
  if (hasRepairs) lines.push('The directories of restored files get a new mtime.');
  return lines;
}
