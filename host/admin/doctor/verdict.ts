/**
 * The result of `doctor`: its findings, and for each archived volume the recovery point and the
 * times of the last dump, scrub, recovery kit and drill.
 *
 * Invariant: a recovery point comes only from an agent that is running, on a mount without a
 * problem and with all targets up. A missing kit or a failed drill leaves none.
 */
import type { AgentReport } from '../../observe/archive/agent_report.js';
import { lacksCurrentKit, recoveryPointText, reportIn }
  from '../../observe/archive/agent_report.js';
import { ageText, counted, printable } from '../../util/text.js';
import { OBJECT_CHECK, currentReport } from './archive_checks.js';
import { withCauses } from './causes.js';
import { mountPointsOf, undecidedChecks } from './evidence.js';
import type { CheckedFinding } from './examine.js';
import { examine } from './examine.js';
import type { Facts, Finding, Level } from './finding.js';
import { needsAttention } from './finding.js';

/** As in `doctor --json`. Times are in seconds since 1970, or null if absent or unknown. */
export interface VolumeSummary {
  mount_point: string;
  recovery_point_sec: number | null;
  /** Null unless `setup` has configured the volume. */
  last: Record<'dump_sec' | 'scrub_sec' | 'kit_sec' | 'drill_sec', number | null> | null;
}

interface UndecidedMount {
  mount_point: string;
  checks: readonly string[];
  /** The check of a target's objects lacks its input for these. */
  unsampled_targets: readonly string[];
}

export interface Verdict {
  findings: readonly CheckedFinding[];
  volumes: readonly VolumeSummary[];
  /** The checks that lack some of their input, so that a missing finding shows no repair. */
  undecided: readonly string[];
  /** Absent if the checks have not run. */
  undecided_by_mount?: readonly UndecidedMount[];
}

function reportAt({ mounts }: Facts, dir: string): AgentReport | null {
  const found = mounts.find(({ mount }) => mount.mountPoint === dir);
  return found === undefined ? null : currentReport(found);
}

function unsampledTargets(f: Facts, dir: string): string[] {
  return (reportAt(f, dir)?.targets ?? [])
    .flatMap(({ name, lacksObjects }) => (lacksObjects === undefined ? name : []));
}

function summaryOf(f: Facts, findings: readonly Finding[], dir: string): VolumeSummary {
  const report = reportAt(f, dir);
  const fsid = f.mounts.find(({ mount }) => mount.mountPoint === dir)?.mount.fsid;
  // A problem of the volume is reported for only one of its mounts.
  const dirs = f.mounts.filter((m) => m.mount.fsid === fsid).map((m) => m.mount.mountPoint);
  const hasFailedDrill =
    (f.setups ?? []).some((s) => dirs.includes(s.dir) && s.runs.drill?.passed === false);
  const isConfirmed = report?.running === true && !lacksCurrentKit(report) && !hasFailedDrill &&
    report.targets.every(({ state }) => state === 'up') &&
    !findings.some(({ level, subject }) => level === 'trouble' && dirs.includes(subject));
  const runs = f.setups?.find((s) => s.dir === dir)?.runs;

  return {
    mount_point: dir, recovery_point_sec: isConfirmed ? report.recoveryPointSec ?? null : null,
    last: runs === undefined ? null : { dump_sec: runs.dump?.sec ?? null,
      scrub_sec: runs.scrub?.sec ?? null, kit_sec: report?.kitSec ?? null,
      drill_sec: runs.drill?.sec ?? null },
  };
}

export function verdictOf(f: Facts): Verdict {
  const undecided = undecidedChecks(f);
  const findings = withCauses(f, examine(f).map((one) =>
    (needsAttention(one) ? { ...one, mount_points: mountPointsOf(f, undecided, one) } : one)));
  const archived = f.mounts.filter(({ files }) => reportIn(files) !== null);
  const dirs = [...new Set([...(f.setups ?? []).map(({ dir }) => dir),
    ...archived.map(({ mount }) => mount.mountPoint)])];

  const byMount = [...undecided].map(([dir, checks]) =>
    ({ mount_point: dir, checks, unsampled_targets: unsampledTargets(f, dir) }));
  const anywhere = byMount.flatMap(({ checks, unsampled_targets: unsampled }) =>
    (unsampled.length === 0 ? checks : [...checks, OBJECT_CHECK]));

  return { findings, volumes: dirs.map((dir) => summaryOf(f, findings, dir)),
    undecided: [...new Set(anywhere)], undecided_by_mount: byMount };
}

/** @param points the recovery points that are printed below it */
export function summaryText(findings: readonly Pick<Finding, 'level'>[],
  points: readonly (number | null)[] = []): string {
  const count = (level: Level, noun: string): string[] => {
    const nr = findings.filter((f) => f.level === level).length;
    return nr === 0 ? [] : [counted(nr, noun)];
  };

  const bad = [...count('trouble', 'problem'), ...count('warning', 'warning')];
  if (bad.length > 0) return `${bad.join(', ')}.`;

  return points.includes(null)
    ? 'No problems found so far, but a recovery point is not confirmed yet.' : 'No problems found.';
}

export const recoveryPoints = ({ volumes }: Verdict): (number | null)[] =>
  volumes.map((volume) => volume.recovery_point_sec);

export function volumeLines(volume: VolumeSummary, nowSec: number): string[] {
  const { last } = volume;
  const ago = (sec: number | null, otherwise = 'none yet'): string =>
    (sec === null ? otherwise : `${ageText((nowSec - sec) * 1000)} ago`);

  return [
    printable(volume.mount_point), `  ${recoveryPointText(volume.recovery_point_sec, nowSec)}`,
    ...last === null ? [] : [`  Last dump: ${ago(last.dump_sec)}; scrub: ${ago(last.scrub_sec)}; `
      + `recovery kit: ${ago(last.kit_sec, 'unknown')}; drill: ${ago(last.drill_sec)}.`],
  ];
}
