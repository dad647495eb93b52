/**
 * The first lines of `scoutfs archive status` on a terminal: the verdict and the recovery point.
 *
 * Invariant: an archive that nothing is copying to is not called healthy, although the list of
 * problems that scripts read is empty for it.
 */
import { OVERDUE_SEC } from '../../admin/doctor/archive_checks.js';
import { summaryText } from '../../admin/doctor/verdict.js';
import type { ToolIo } from '../../admin/io.js';
import type { ArchiveStatus } from '../../archiver.js';
import { recoveryPointSec } from '../../archiver.js';
import { readControl } from '../../env/os/control_access.js';
import { controlDirOf, mountAt } from '../../env/os/rundir.js';
import { recoveryPointText } from '../../observe/archive/agent_report.js';
import { FEED_LATE_MS } from '../../server/feed_holders.js';
import { ageText } from '../../util/text.js';

export const LABEL_WIDTH = 12;
/** A nightly `run --once` takes the place of an agent. */
const ONCE_VALID_MS = 26 * 3_600_000;
const VOLUME_FILE = 'debug/volume';

export interface StatusFacts {
  status: ArchiveStatus;
  problems: readonly string[];
  isKitOutdated: boolean;
  isFeedStalled: boolean;
}

/** A status does not see the changes that a stalled feed holds back. */
export async function hasStalledFeed(dir: string): Promise<boolean> {
  const mount = mountAt(dir);
  const files = mount && await readControl(controlDirOf(mount.ident), [VOLUME_FILE]);
  return [...(files?.get(VOLUME_FILE) ?? '').matchAll(/^feed_held .* secs_since (\d+)/gm)]
    .some(([, secs]) => Number(secs) * 1000 >= FEED_LATE_MS);
}

function warningsOf({ status: s, isFeedStalled }: StatusFacts): string[] {
  const hasAgent = s.agents.some(({ alive }) => alive) ||
    (s.lastOnce !== null && s.at - s.lastOnce.at < ONCE_VALID_MS);
  const overdueMs = Math.max(s.overdue.copyMs, s.overdue.recoveryMs);

  return [
    ...hasAgent ? [] : ["no agent is running: start its service, or 'scoutfs archive run'"],
    ...overdueMs < OVERDUE_SEC * 1000 ? []
      : [`archiving is ${ageText(overdueMs)} behind the policy`],
    ...isFeedStalled ? ["a mount is holding back the change feed: run 'scoutfs doctor'"] : [],
  ];
}

export function verdictLines(facts: StatusFacts, io: Pick<ToolIo, 'style'>): string[] {
  const { status, problems, isKitOutdated, isFeedStalled } = facts;
  const warnings = warningsOf(facts);
  const pointSec = isKitOutdated || isFeedStalled ? null : recoveryPointSec(status);

  return [
    summaryText([...problems.map(() => ({ level: 'trouble' as const })),
      ...warnings.map(() => ({ level: 'warning' as const }))], [pointSec]),
    ...problems.map((text) => `${io.style('red', 'problem'.padEnd(LABEL_WIDTH))} ${text}`),
    ...warnings.map((text) => `${io.style('yellow', 'warning'.padEnd(LABEL_WIDTH))} ${text}`),
    recoveryPointText(pointSec, status.at / 1000),
  ];
}
