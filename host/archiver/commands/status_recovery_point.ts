/**
 * The time up to which a rebuild from the targets would return every change, for `status` and the
 * agent's report.
 *
 * Invariant: a loss, or a fault whose effect on a rebuild is unknown, leaves no recovery point.
 */
import type { ArchiveStatus, TargetStatus } from './status.js';

/** A status does not see what other mounts have not committed yet. */
const COMMIT_DELAY_MS = 10_000;

function isUsable({ reachable, problems, keys }: TargetStatus): boolean {
  return reachable !== false && problems.length === 0 && (keys?.problems.length ?? 0) === 0;
}

/** Without a probe, the evidence is the lease, which only the owner's agents can renew. */
function isOwner({ owner, agents }: ArchiveStatus): boolean {
  return owner?.owned ?? !agents.some(({ alive, errors }) => alive && 'lease' in errors);
}

/** @returns seconds since 1970; null if the status confirms no such time */
export function recoveryPointSec(s: ArchiveStatus): number | null {
  const faults = s.lost.containers + s.noData.files + s.failed.files + s.conflicts.files +
    s.uncatalogued.inodes + s.uninspectedContainers + (s.lostLedgers ?? 0);
  // Only a running agent records the first change of a file that keeps changing.
  const isAgeKnown = s.unrecoverableAgeMs === 0
    ? s.uncopied.complete : s.agents.some(({ alive }) => alive);
  const isConfirmed = faults === 0 && s.targets.length > 0 && s.targets.every(isUsable) &&
    s.catalogue.baseMs !== null && isOwner(s) && isAgeKnown;
  if (!isConfirmed) return null;

  return Math.max(0, Math.floor((s.at - Math.max(s.unrecoverableAgeMs, COMMIT_DELAY_MS)) / 1000));
}
