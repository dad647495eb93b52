/**
 * Folds each finding that is a consequence of another into that cause.
 *
 * A finding is a consequence if its check says so (`follows`), or if it is a symptom in the table
 * below. A symptom folds only while its cause is found, so one that outlasts the cause is reported.
 *
 * Invariants
 *   - a finding folds only into one of the same volume, target and parties that is at least as
 *     severe, so folding changes no exit status
 *   - no finding is removed: a consequence gets `caused_by`, and its root cause `explains`
 */
import type { CheckedFinding } from './examine.js';
import type { Facts, Finding } from './finding.js';
import { needsAttention, worstOf } from './finding.js';

/** Patterns match `CHECK/ID`. */
interface Rule {
  cause: RegExp;
  symptoms: readonly RegExp[];
  /** The symptoms also appear on the volume's other mounts. */
  isVolumeWide: boolean;
}

/** Whatever uses a volume shows these while the volume blocks. */
const STALLED_WORK = [
  /^archive state\/unchecked$/, /^archive agent\/(stale_status$|overdue:)/,
  /^archive copies\/(uncopied|unrecoverable)$/, /^last dump\/failed$/,
];
const WAITS_FOR_A_MOUNT = [
  /^waits\/long_wait:(server|request|lock|lock_request|recovery|farewell)$/,
  /^members\/(no_leader|no_spare)$/, /^change feed\/held$/, /^work left over\/slow_merge$/,
  ...STALLED_WORK,
];
const LOST_HOST = [
  /^members\/(unreachable|no_heartbeat|unfenced)$/, /^packets\//, /^logs\/fence_error$/,
  /^waits\/long_wait:(election|leaderless_drain)$/, ...WAITS_FOR_A_MOUNT,
];

/** No cause is a symptom of itself or of its own symptoms. */
const RULES: readonly Rule[] = [
  { cause: /^daemons\/(stopped|hung|dead)$/, isVolumeWide: true, symptoms: WAITS_FOR_A_MOUNT },
  // A blocked sync(2) keeps its own finding, because it stalls users of other file systems too.
  { cause: /^daemons\/(stopped|hung|dead)$/, isVolumeWide: false,
    symptoms: [/^archive agent\/no_agent$/] },
  { cause: /^fstab\/(unmounted|lost)$/, isVolumeWide: false,
    symptoms: [/^last (dump|scrub)\/overdue$/] },
  { cause: /^fencing\/unfenced$/, isVolumeWide: true,
    symptoms: [...LOST_HOST, /^fence agent\/(device:|unlisted$|not_running$)/] },
  { cause: /^members\/no_quorum$/, isVolumeWide: true,
    symptoms: [...LOST_HOST, /^members\/down$/] },
  { cause: /^devices\/short:/, isVolumeWide: true, symptoms: [/^waits\/long_wait:rescan$/] },
  { cause: /^space\/low:data$/, isVolumeWide: true, symptoms: [/^waits\/space$/] },
  { cause: /^space\/low:metadata$/, isVolumeWide: true,
    symptoms: [/^archive agent\/failing_tasks$/, /^archive copies\/(uncopied|unrecoverable)$/] },
];

const nameOf = ({ check, id }: CheckedFinding): string => `${check}/${id}`;

/** An effect that names a target follows only from a fault of that target. */
export function follows(effect: CheckedFinding, cause: CheckedFinding): boolean {
  return cause.is_cause === true && effect.follows?.includes(cause.check) === true &&
    (cause.mount_points ?? []).some((dir) => effect.mount_points?.includes(dir)) &&
    [undefined, cause.target].includes(effect.target);
}

function volumeDirs({ clusters }: Facts, dirs: readonly string[]): string[] {
  return [...dirs, ...clusters.map(({ here }) => here.map(({ mountPoint }) => mountPoint))
    .filter((ofVolume) => ofVolume.some((dir) => dirs.includes(dir))).flat()];
}

function isSymptom(f: Facts, effect: CheckedFinding, cause: CheckedFinding): boolean {
  if (effect.parties?.every((party) => cause.parties?.includes(party)) === false) return false;
  // Space that is merely low makes writers wait, but fails nothing.
  if (cause.id === 'low:metadata' && cause.level !== 'trouble') return false;

  const own = cause.mount_points ?? [];
  return RULES.some((rule) => rule.cause.test(nameOf(cause)) &&
    rule.symptoms.some((symptom) => symptom.test(nameOf(effect))) &&
    (rule.isVolumeWide ? volumeDirs(f, own) : own)
      .some((dir) => effect.mount_points?.includes(dir)));
}

/** For findings that have their mount points. */
export function withCauses(f: Facts, findings: readonly CheckedFinding[]): CheckedFinding[] {
  const bad = findings.filter(needsAttention);
  const causeOf = (effect: CheckedFinding): CheckedFinding | undefined => bad.find((cause) =>
    cause !== effect && worstOf([cause, effect]) === cause.level &&
    (follows(effect, cause) || isSymptom(f, effect, cause)));
  const rootOf = (finding: CheckedFinding): CheckedFinding => {
    const cause = causeOf(finding);
    return cause === undefined ? finding : rootOf(cause);
  };
  const roots = new Map(bad.map((finding) => [finding, rootOf(finding)]));

  return findings.map((finding) => {
    const { check, subject } = roots.get(finding) ?? finding;
    if ((roots.get(finding) ?? finding) !== finding) {
      return { ...finding, caused_by: { check, subject } };
    }

    const effects = bad.filter((other) => other !== finding && roots.get(other) === finding);
    return effects.length === 0 ? finding
      : { ...finding, explains: [...new Set(effects.map((effect) => effect.check))] };
  });
}

export const isUnexplained = ({ caused_by: cause }: Pick<Finding, 'caused_by'>): boolean =>
  cause === undefined;
