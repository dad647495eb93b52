/**
 * Decides which findings of `doctor` are the same from one run to the next. An *alert* is a warning
 * or problem from its first run to its last.
 *
 * Invariants
 *   - ages, sizes and counts are not part of an alert's key; its level and the names in it are
 *   - an alert does not end while its check lacks evidence, or its consequences last, but it is
 *     held for at most `HELD_RUNS_MAX` runs, so that it cannot hide another fault for long
 */
import type { CheckedFinding } from '../doctor/examine.js';
import { needsAttention } from '../doctor/finding.js';
import type { Verdict } from '../doctor/verdict.js';

/** Two hours of the timer, which include the next hourly dump. */
const HELD_RUNS_MAX = 24;

/** The wording of these checks keeps changing during one fault. */
const KEYED_BY_SUBJECT = ['logs', 'upgrade', 'waits', 'holds', 'members'];
/** A name, which is captured, or an amount with its unit. */
const NAME_OR_AMOUNT =
  /\b((?:target|path|slot) \S+)|(?:about |at least )?\S*\d\S*(?: (?:s|min|h|d|(?:\wi)?B)\b)?/g;

export interface Alert {
  key: string;
  finding: CheckedFinding;
  /** The runs since it was last found. */
  heldRuns: number;
}

/** A finding's first clause names the fault, and the rest has details. */
function keyOf({ check, level, subject, text }: CheckedFinding): string {
  const fault = KEYED_BY_SUBJECT.includes(check) ? '' : text.replace(/[:;,] .*/s, '')
    .replace(NAME_OR_AMOUNT, '$1').replace('may not be', 'is not')
    .replace(/(?<!(?:target|path) \S*)(?:y|ies|s)\b/g, '');
  return JSON.stringify([check, level, subject, fault]);
}

export function lackingIn(others: readonly Alert[], alerts: readonly Alert[]): Alert[] {
  return alerts.filter(({ key }) => !others.some((other) => other.key === key));
}

/** The subject of a failed upload is a device, which cannot be compared with a mount point. */
function follows({ finding: effect }: Alert, { finding: cause }: Alert): boolean {
  return effect.follows?.includes(cause.check) === true &&
    (effect.subject === cause.subject || effect.check === 'dumps');
}

/** The alerts after a run of the checks. */
export function nextAlerts(before: readonly Alert[], { findings, undecided }: Verdict): Alert[] {
  const byKey = new Map(findings.filter(needsAttention).map((f) => [keyOf(f), f]));
  const found = [...byKey].map(([key, finding]) => ({ key, finding, heldRuns: 0 }));
  const added = lackingIn(before, found);
  const unexplained = added.filter((alert) => !found.some((cause) => follows(alert, cause)));

  const held = lackingIn(found, before)
    .filter((alert) => alert.heldRuns < HELD_RUNS_MAX)
    .filter((alert) => undecided.includes(alert.finding.check) ||
      unexplained.some((effect) => follows(effect, alert)))
    .map((alert) => ({ ...alert, heldRuns: alert.heldRuns + 1 }));

  const all = [...found, ...held];
  const consequences = added.filter((alert) => all.some((cause) => follows(alert, cause)));
  return lackingIn(consequences, all);
}

/** An alert starts or ends only if both runs agree. */
export function agreedAlerts(before: readonly Alert[], first: readonly Alert[],
  second: readonly Alert[]): Alert[] {
  const onlySecond = lackingIn([...before, ...first], second);
  const onlyFirst = lackingIn([...before, ...second], first);
  return lackingIn([...onlyFirst, ...onlySecond], [...second, ...lackingIn(second, first)]);
}
