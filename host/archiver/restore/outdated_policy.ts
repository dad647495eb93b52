/**
 * Finds out from the owner records whether the policy of a recovery has been replaced. It takes
 * nothing from the targets but that finding.
 *
 * Invariant: `mayHideFiles` is set if the archive may have a target that the policy lacks, as far
 * as a revision or a retired target shows that.
 */
import type { OwnerRecord } from '../catalogue/owner_record.js';
import { currentRecords } from '../catalogue/owner_record.js';
import { whyRetired } from '../catalogue/ownership.js';
import type { PartStore } from '../catalogue/part_store.js';
import type { Policy } from '../policy/policy.js';
import type { Revised } from '../policy/revision.js';
import { digestOf, newestStamp, targetsDigestOf } from '../policy/revision.js';

export interface Outdated {
  /** With the remedy. */
  message: string;
  mayHideFiles: boolean;
}

const REMEDY = 'use the newest recovery kit';

/** A record of release 0.4.0 has no revision. */
function isInUseSince(record: OwnerRecord, retired: OwnerRecord): boolean {
  if (record.isRetired) return false;
  if (record.revision > 0) return record.revision >= retired.revision;
  return record.epoch > retired.epoch || record.serial >= retired.serial;
}

function isReplacedBy(seen: Revised, policy: Policy, revision: number): boolean {
  return revision > 0 && seen.revision > revision && seen.policyDigest !== digestOf(policy);
}

/**
 * The revision that a volume would undo if it continued the archive with this policy.
 * @returns null also if all targets are retired, because no volume may write to them
 */
export function laterRevision(store: PartStore, policy: Policy, revision: number): number | null {
  if (whyRetired(store, revision) !== null) return null;
  const seen = newestStamp(currentRecords(store));
  return isReplacedBy(seen, policy, revision) ? seen.revision : null;
}

/** @param revision of `policy`; 0 if it has none */
export function findOutdated(store: PartStore, policy: Policy, revision: number): Outdated | null {
  const records = currentRecords(store);
  const retired = records.filter(({ isRetired }) => isRetired);
  const retiredNames = retired.map(({ target }) => target.name);
  const isAbandoned = retired.some((last) => !records.some((each) => isInUseSince(each, last)));
  if (isAbandoned) {
    return { mayHideFiles: true, message: `target ${retiredNames.join(', ')} was retired, and the `
      + `archive was continued on a target that this policy does not reach: ${REMEDY}` };
  }

  const seen = newestStamp(records);
  if (!isReplacedBy(seen, policy, revision)) return null;

  const inUse = policy.targets.map(({ name }) => name).filter((n) => !retiredNames.includes(n));
  const mayHideFiles = targetsDigestOf(inUse) !== seen.targetsDigest;
  const finding = mayHideFiles ? 'which has other targets' : 'but no additional target';
  return { mayHideFiles, message: `the policy is outdated: it has revision ${revision}, and the `
    + `archive has revision ${seen.revision}, ${finding}; ${REMEDY}` };
}

/**
 * Whether the owner has last recorded this policy. A kit without a revision is never found to be
 * outdated, so this needs evidence. A kit keeps its revision if a target's location is edited.
 */
export function isInForce(store: PartStore, policy: Policy, revision: number): boolean {
  const records = currentRecords(store);
  const newest = newestStamp(records).revision;
  if (revision > 0 && revision === newest) return true;

  const digest = digestOf(policy);
  return records.some((each) => each.revision === newest && each.policyDigest === digest);
}
