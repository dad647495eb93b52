/**
 * Records the quota rules in the headers of catalogue parts. The rules belong to no inode and move
 * no index, so each writer compares their digest with that of the last record.
 *
 *   header   "quota":ID            the part of this chain that has the rules as of this part
 *            "quotaRules":[TEXT]   only in that part
 *
 * Invariants
 *   - a part without `quota`, as earlier releases write it, has no record of the rules
 *   - each base repeats the rules, so the part that has them expires after those that name it
 *   - the agent's copies of reached limits (`quota/exceeded.ts`) are left out: it derives them,
 *     and any user could otherwise have all rules recorded again with each part
 *   - no line has them, so they reach neither the index nor a reader of files
 */
import { hash } from 'node:crypto';
import type { QuotaRule } from '../../api/quota.js';
import { isAcceptedRule, parseQuotaRule, quotaRuleText } from '../../api/quota.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { limitOf } from '../state/quota_accounts.js';
import { isFatal } from '../stop.js';
import type { Volume } from '../volume/volume.js';
import type { PartContents } from './part.js';
import { numberOfId } from './part.js';
import type { CatalogueState } from './state.js';

/** Twice what a mount enforces. The header must stay below the size that readers accept. */
const RECORDED_RULES_MAX = 200_000;

export interface PresentRules {
  rules: string[];
  digest: string;
}

const textOf = (rule: QuotaRule): string => quotaRuleText(rule).trim();

/** In the syntax of `quota-list`. A volume of format 1 has none. */
export async function ruleTexts(volume: Volume): Promise<string[]> {
  const rules = await volume.quotaRules().catch((e: unknown) => {
    if (asScoutfsError(e).errno !== 'EOPNOTSUPP') throw e;
    return [];
  });
  return rules.filter((rule) => isAcceptedRule(rule) && limitOf(rule)?.isExceeded !== true)
    .map(textOf).sort();
}

/** Corrupt rules must not stop the catalogue. @returns null if they cannot be recorded */
export async function presentRules(volume: Volume, log: Pick<Log, 'warn'>):
Promise<PresentRules | null> {
  try {
    const rules = await ruleTexts(volume);
    if (rules.length <= RECORDED_RULES_MAX) return { rules, digest: hash('sha256', rules.join()) };
    log.warn(`catalogue: cannot record ${rules.length} quota rules; delete some`);
  } catch (e) {
    if (isFatal(e)) throw e;
    log.warn(`catalogue: cannot read the quota rules: ${asScoutfsError(e).message}`);
  }
  return null;
}

/** @returns null unless the part has a valid record */
export function recordedRules(part: PartContents): string[] | null {
  const texts = part.quotaRules?.();
  if (!Array.isArray(texts)) return null;

  try {
    const rules = texts.map((text) => parseQuotaRule(String(text)));
    return rules.every(isAcceptedRule) ? rules.map(textOf) : null;
  } catch {
    return null;
  }
}

/** The last record, unless it precedes the newest base, which can be in progress. */
export function lastingRecord({ quota, scan, base }: CatalogueState): CatalogueState['quota'] {
  return quota !== null && numberOfId(quota.part) >= (scan?.from ?? base ?? 0) ? quota : null;
}
