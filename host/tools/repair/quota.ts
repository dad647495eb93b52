/**
 * Repairs the quota rules, which belong to no inode.
 */
import { BTREE_VALUE_ALIGN, QUOTA_RULE_TYPE, QUOTA_ZONE, QuotaRuleVal } from '../../core/format.js';
import { fnv1a64 } from '../../core/hash.js';
import { viewOf } from '../../util/bytes.js';
import { ruleProblem } from '../check/fs.js';
import { keyText, makeKey, newKey } from '../check/keys.js';
import type { Gap } from './gaps.js';
import { NO_INODE } from './history.js';
import type { History } from './history.js';
import type { Plan } from './plan.js';
import type { Survey } from './survey.js';
import { idAt, keyOf, typeRange } from './version.js';
import type { Id, Version } from './version.js';

/** Drops the quota rules that `check` rejects. */
export function dropBadRules(plan: Plan, survey: Survey): void {
  const bad = new Set(survey.report.findings.filter((f) => f.id === 'CHK_QUOTA_RULE')
    .map((f) => f.key));
  if (bad.size === 0) return;
  for (const rule of [...plan.edits.within([typeRange(QUOTA_ZONE, 0, QUOTA_RULE_TYPE)])]) {
    if (bad.has(keyText(viewOf(keyOf(rule.id)), 0))) plan.edits.replace(rule, undefined);
  }
  plan.losses.add(NO_INODE, 'quota');
}

/** False if no lost item of a gap can be a rule. */
function mayHaveHadRule({ log, loose, mayLack }: Gap): boolean {
  // A log tree may also have lost a deletion, which has no value.
  if (log !== null || loose === undefined) return true;
  const key = makeKey(newKey(), QUOTA_ZONE, 0, QUOTA_RULE_TYPE);
  for (let o = 0; o + QuotaRuleVal.size <= loose.length; o += BTREE_VALUE_ALIGN) {
    const value = loose.subarray(o, o + QuotaRuleVal.size);
    if (ruleProblem(viewOf(value), 0) !== '') continue;
    key.setBigUint64(8, fnv1a64(value), true);
    if (mayLack?.(idAt(key, 0)) !== false) return true;
  }
  return false;
}

/** Restores quota rules. No other item confirms them, so any doubt is reported. */
export function recoverQuota(plan: Plan, h: History, gaps: Gap[]): void {
  const rules = new Map<Id, Version>(h.live);
  const copied = h.copies.flatMap((c) => c.items)
    .filter(({ id }) => gaps.some((g) => g.first <= id && id <= g.last));
  for (const rule of copied) {
    if ((rules.get(rule.id)?.seq ?? -1) < rule.seq) rules.set(rule.id, rule);
  }
  for (const rule of rules.values()) if (rule !== h.shown.get(rule.id)) plan.edits.set(rule);
  const isDoubtful = gaps.some((g) => (rules.get(g.first)?.seq ?? -1) < (g.seq ?? Infinity)
    && (rules.size > 0 || mayHaveHadRule(g)));
  if (isDoubtful) plan.losses.add(h.ino, 'quota');
}
