/**
 * Makes user, group and project limits apply together.
 *
 * The file system evaluates only the highest rule that matches, so a generous project limit would
 * hide a user's limit. While a limit is reached, the keeper therefore stores a copy of its rule
 * with a higher priority. The copy compares the same total, so a stale one never denies wrongly.
 * Spec: quota.md 2.
 */
import type { Limit } from '../state/quota_accounts.js';
import { RESOURCES, accountKey, limitOf, readUsage, ruleOf } from '../state/quota_accounts.js';
import type { Volume } from '../volume/volume.js';

function keyOf(limit: Limit): string {
  return `${accountKey(limit)} ${limit.resource} ${limit.max}`;
}

/** Adds and deletes copies to match the current usage. */
export async function updateExceededRules(volume: Volume): Promise<void> {
  const all = (await volume.quotaRules()).flatMap((rule) => limitOf(rule) ?? []);
  // Limits of one kind never match the same operation.
  const competing = RESOURCES.flatMap((resource) => {
    const limits = all.filter((l) => !l.isExceeded && l.resource === resource);
    return new Set(limits.map((l) => l.kind)).size > 1 ? limits : [];
  });
  const usage = competing.length === 0 ? null : await readUsage(volume);
  const wanted = new Map(competing
    .filter((l) => (usage?.get(accountKey(l))?.[l.resource] ?? -1n) >= l.max)
    .map((l) => [keyOf(l), l]));
  for (const copy of all.filter((l) => l.isExceeded)) {
    if (!wanted.delete(keyOf(copy))) await volume.deleteQuotaRule(ruleOf(copy));
  }
  for (const l of wanted.values()) await volume.addQuotaRule(ruleOf({ ...l, isExceeded: true }));
}
