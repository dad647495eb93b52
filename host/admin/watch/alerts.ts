/**
 * Decides which findings of `doctor` are the same from one run to the next. An *alert* is a warning
 * or problem from its first run to its last.
 *
 * Invariants
 *   - an alert's key has the finding's level, id and target, and nothing of its text
 *   - an alert does not end while its check lacks evidence on one of the alert's mounts
 *   - one that is no longer found stands for its consequences for at most `HELD_RUNS_MAX` runs, so
 *     that it cannot hide another fault for long
 */
import { OBJECT_CHECK } from '../doctor/archive_checks.js';
import { follows as isEffect, isUnexplained } from '../doctor/causes.js';
import type { CheckedFinding } from '../doctor/examine.js';
import { needsAttention } from '../doctor/finding.js';
import type { Verdict } from '../doctor/verdict.js';

/** Two hours of the timer, which include the next run of the dump unit. */
const HELD_RUNS_MAX = 24;
/** An idle agent notices an outage within so many runs of the timer. */
const RECENT_RUNS_MAX = 3;

/** The findings of these checks replace each other during one fault. */
const KEYED_BY_SUBJECT = ['logs', 'upgrade', 'waits', 'holds', 'members'];

export interface Alert {
  key: string;
  finding: CheckedFinding;
  /** The runs since it was last found. */
  heldRuns: number;
  /** The runs since it was first found. Both counts stop above their limits, to save writes. */
  ageRuns: number;
}

export function keyOf({ check, level, subject, id, target }: CheckedFinding): string {
  const fault = KEYED_BY_SUBJECT.includes(check) ? [] : [id, target ?? null];
  return JSON.stringify([check, level, subject, fault]);
}

export function lackingIn(others: readonly Alert[], alerts: readonly Alert[]): Alert[] {
  return alerts.filter(({ key }) => !others.some((other) => other.key === key));
}

const targetOf = ({ finding }: Alert): string | undefined => finding.target;

const follows = (effect: Alert, cause: Alert): boolean => isEffect(effect.finding, cause.finding);

function isSameOutage(effect: Alert, cause: Alert): boolean {
  return follows(effect, cause) && effect.finding.level === cause.finding.level &&
    targetOf(effect) !== undefined;
}

function lacksEvidence(alert: Alert, { undecided, undecided_by_mount: byMount }: Verdict): boolean {
  const { check, mount_points: dirs } = alert.finding;
  if (byMount === undefined || dirs === undefined) return undecided.includes(check);

  return byMount.filter(({ mount_point: dir }) => dirs.includes(dir))
    .some(({ checks, unsampled_targets: unsampled }) => checks.includes(check) ||
      (check === OBJECT_CHECK && unsampled.includes(targetOf(alert) ?? '')));
}

/** The undelivered alerts that only give the cause of a recently delivered one. */
export function impliedAlerts(delivered: readonly Alert[], open: readonly Alert[]): Alert[] {
  const added = lackingIn(delivered, open);
  const recent = lackingIn(added, open).filter(({ ageRuns }) => ageRuns <= RECENT_RUNS_MAX);
  return added.filter((cause) => recent.some((effect) => isSameOutage(effect, cause)));
}

/** The alerts after a run of the checks. */
export function nextAlerts(before: readonly Alert[], verdict: Verdict): Alert[] {
  const bad = verdict.findings.filter(needsAttention);
  // Of the findings with one key, an independent one must not give way to a consequence.
  const byKey = new Map([...bad, ...bad.filter(isUnexplained)].map((f) => [keyOf(f), f]));
  const ageOf = (key: string): number =>
    Math.min(before.find((alert) => alert.key === key)?.ageRuns ?? -1, RECENT_RUNS_MAX) + 1;
  const found = [...byKey]
    .map(([key, finding]) => ({ key, finding, heldRuns: 0, ageRuns: ageOf(key) }));
  const added = lackingIn(before, found);
  const unexplained = found.filter((alert) => !found.some((cause) => follows(alert, cause)));
  const hasConsequences = (cause: Alert): boolean => unexplained.some((effect) =>
    (added.includes(effect) ? follows(effect, cause) : isSameOutage(effect, cause)));

  const held = lackingIn(found, before)
    .filter((alert) => lacksEvidence(alert, verdict) ||
      (alert.heldRuns < HELD_RUNS_MAX && hasConsequences(alert)))
    .map((alert) => ({ ...alert, ageRuns: ageOf(alert.key),
      heldRuns: Math.min(alert.heldRuns, HELD_RUNS_MAX) + 1 }));

  const all = [...found, ...held];
  const causes = all.filter(({ heldRuns }) => heldRuns <= HELD_RUNS_MAX);
  const consequences = added.filter((alert) => !isUnexplained(alert.finding) ||
    causes.some((cause) => follows(alert, cause)));
  return lackingIn(consequences, all);
}

/** An alert starts or ends only if both runs agree. */
export function agreedAlerts(before: readonly Alert[], first: readonly Alert[],
  second: readonly Alert[]): Alert[] {
  const onlySecond = lackingIn([...before, ...first], second);
  const onlyFirst = lackingIn([...before, ...second], first);
  return lackingIn([...onlyFirst, ...onlySecond], [...second, ...lackingIn(second, first)]);
}
