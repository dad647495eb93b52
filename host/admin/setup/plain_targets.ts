/**
 * Finds the new targets that would get plain text by mistake. A target cannot be encrypted later,
 * and the agents fill it at once, so a warning would come too late.
 *
 * Invariants
 *   - nothing is encrypted unasked, because a lost kit would then lose the archive
 *   - a plain target of the stored policy is accepted, so an upgrade stops no site
 */
import type { TargetSpec } from '../../archiver.js';
import { exposesFiles } from '../../archiver.js';
import { refuse } from './plan.js';

export const NO_ENCRYPT = { long: 'no-encrypt',
  description: 'Accept that a new target gets plain text; it cannot be encrypted later' };

const ACCEPT_ADVICE = `or accept that with --${NO_ENCRYPT.long}`;

/** A known name counts as new if it changes from a directory to a bucket, or loses its keys. */
function newPlainTargets(targets: readonly TargetSpec[], present: readonly TargetSpec[]):
TargetSpec[] {
  return targets.filter(({ name, kind, encrypt }) => encrypt === undefined &&
    !present.some((was) => was.name === name && was.kind === kind && was.encrypt === undefined));
}

/** @param present the targets in force @throws if the site is encrypted, and a new target is not */
export function checkEncrypted(targets: readonly TargetSpec[], present: readonly TargetSpec[]):
void {
  const plain = newPlainTargets(targets, present)
    .find((spec) => exposesFiles(spec, [...present, ...targets]));
  if (plain === undefined) return;

  refuse(`target ${plain.name} would get plain text, unlike the encrypted targets, and cannot be `
    + `encrypted later: give it their 'encrypt' and 'identity', ${ACCEPT_ADVICE}`);
}

export function plainBucketWarnings(targets: readonly TargetSpec[], present: readonly TargetSpec[]):
string[] {
  return newPlainTargets(targets, present).filter(({ kind }) => kind === 's3').map(({ name }) =>
    `target ${name}: without encryption (--encrypt, or 'encrypt' in the policy) the bucket gets `
    + 'plain text, and it cannot be encrypted later');
}

/** `setup` also refuses a plain bucket on a site without encryption. */
export function checkEncryptedForSetup(targets: readonly TargetSpec[],
  present: readonly TargetSpec[]): void {
  checkEncrypted(targets, present);
  const [warning] = plainBucketWarnings(targets, present);
  if (warning !== undefined) refuse(`${warning}: encrypt it, ${ACCEPT_ADVICE}`);
}
