/**
 * Gives a volume the quota rules that the catalogue has recorded (`catalogue/quota_record.ts`).
 *
 * Rules have no times, so this is a three-way merge of the volume's rules, the archive's, and those
 * at the fork. Rules that differ only in their limit are versions of one rule.
 *
 * Invariants
 *   - a rule that was set or removed in the volume since the fork stays so
 *   - a rule's new versions precede the deletion of its old one: a changed limit is never absent,
 *     and a repeated run does not take its own deletions for the administrator's
 */
import type { QuotaRule } from '../../api/quota.js';
import { parseQuotaRule, quotaRuleText } from '../../api/quota.js';
import { asScoutfsError } from '../../observe/errors.js';
import { counted } from '../../util/text.js';
import { decodeFormat, ownerRecords } from '../catalogue/owner_record.js';
import { ruleTexts } from '../catalogue/quota_record.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import type { Recovery } from '../restore/recovery.js';
import { limitOf, ruleOf } from '../state/quota_accounts.js';
import type { Volume } from '../volume/volume.js';

export interface RuleChanges {
  add: string[];
  remove: string[];
}

const withoutLimit = (text: string): string =>
  quotaRuleText({ ...parseQuotaRule(text), limit: 0n });

/** @returns null if the snapshot has the rules, or its volume could not have any */
export function unrecordedRulesText({ store }: Recovery, { quotaRules, chain }: Snapshot):
string | null {
  const format = decodeFormat(ownerRecords(store)[0]?.format);
  if (quotaRules !== null || format?.version === 1) return null;

  const cause = chain.gaps.length > 0 ? 'the quota rules may be in a missing catalogue part'
    : 'the catalogue has no record of the quota rules, as with agents up to release 0.6.0';
  return `${cause}: check 'scoutfs quota-list -p MOUNT' afterwards, and set missing limits again, `
    + "as with 'scoutfs quota set -p MOUNT --user USER --bytes SIZE'";
}

/**
 * Changes nothing, and reports the rules in which the volume will still differ.
 * @param atFork empty if they are unknown; `own` if no administrator has had the volume since
 */
export async function compareRules(recovery: Recovery, volume: Volume, snapshot: Snapshot,
  atFork: readonly string[] | 'own' = []): Promise<RuleChanges> {
  const unrecorded = unrecordedRulesText(recovery, snapshot);
  if (unrecorded !== null) recovery.warn(unrecorded);
  if (snapshot.quotaRules === null) return { add: [], remove: [] };

  const own = new Set(await ruleTexts(volume));
  const theirs = new Set(snapshot.quotaRules);
  const base = atFork === 'own' ? own : new Set(atFork);

  const setHere = [...own].filter((text) => !base.has(text) && !theirs.has(text));
  const removedHere = [...base].filter((text) => !own.has(text));
  const changedHere = new Set([...setHere, ...removedHere].map(withoutLimit));
  if (setHere.length > 0) {
    recovery.err(`kept ${counted(setHere.length, 'quota rule')} that the archive lacks`);
  }

  const add: string[] = [];
  for (const text of theirs) {
    if (own.has(text)) continue;
    if (!changedHere.has(withoutLimit(text))) add.push(text);
    else recovery.err(`quota rule '${text}': not added; the volume keeps its own setting`);
  }
  return { add, remove: [...own].filter((text) => base.has(text) && !theirs.has(text)) };
}

/** The agent's copy would enforce the limit until the agent runs again. */
async function deleteWithCopy(volume: Volume, rule: QuotaRule): Promise<void> {
  const limit = limitOf(rule);
  if (limit !== null) await volume.deleteQuotaRule(ruleOf({ ...limit, isExceeded: true }));
  await volume.deleteQuotaRule(rule);
}

/** Applies the changes that raise or remove a limit. The old limits could refuse the files. */
export async function raiseLimits(volume: Volume, { add, remove }: RuleChanges): Promise<void> {
  const added = Map.groupBy(add, withoutLimit);

  for (const text of remove) {
    const old = parseQuotaRule(text);
    const versions = (added.get(withoutLimit(text)) ?? []).map(parseQuotaRule);
    if (versions.some(({ limit }) => limit < old.limit)) continue;

    for (const rule of versions) await volume.addQuotaRule(rule);
    await deleteWithCopy(volume, old);
  }
}

/** Call it after the files are written, which the rules could refuse. @returns the problems */
export async function applyRules(recovery: Recovery, volume: Volume, { add, remove }: RuleChanges):
Promise<number> {
  if (add.length + remove.length === 0) return 0;

  try {
    for (const [i, text] of add.entries()) {
      await volume.addQuotaRule(parseQuotaRule(text));
      recovery.progress.count('quota rules', i + 1);
    }
  } catch (e) {
    if (asScoutfsError(e).errno !== 'EOPNOTSUPP') throw e;
    recovery.loss(`cannot restore ${counted(add.length, 'quota rule')}, because the volume has `
      + 'format version 1: recover onto a new volume of version 2');
    return 1;
  }

  for (const text of remove) await deleteWithCopy(volume, parseQuotaRule(text));
  await volume.sync();
  recovery.err(`quota rules: added ${add.length}, removed ${remove.length}`);
  return 0;
}

/** For a rebuild or a repair: adds the rules that the volume lacks. @returns the problems */
export async function restoreRules(recovery: Recovery, volume: Volume, snapshot: Snapshot):
Promise<number> {
  return await applyRules(recovery, volume, await compareRules(recovery, volume, snapshot));
}
