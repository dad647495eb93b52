/**
 * The target keys that decide how much is read back, and the warning for a target whose provider
 * may bill those reads. Only `confirm: checksum` depends on the kind of target.
 */
import type { TargetSpec } from './policy.js';
import { COLD_CLASSES } from './policy.js';
import { parseFraction } from './values.js';
import type { Value } from './yaml.js';

export const READ_KEYS = ['confirm', 'confirm_sample', 'verify_sample'] as const;

type Fields = Partial<Record<(typeof READ_KEYS)[number], Value>>;

function share(value: Value | undefined): number | undefined {
  return value?.parse(parseFraction, 'a percentage from 0% to 100%');
}

export function readSettings(f: Fields, hasChecksums: boolean):
Pick<TargetSpec, 'confirm' | 'confirmSample' | 'verifySample'> {
  const confirm = f.confirm?.choice(['read', 'checksum'], 'read or checksum');
  if (f.confirm !== undefined && confirm === 'checksum' && !hasChecksums) {
    throw f.confirm.error(
      'only an s3 or command target can confirm by checksum; remove confirm');
  }
  if (f.confirm_sample !== undefined && confirm !== 'checksum') {
    throw f.confirm_sample.error(
      "confirm_sample needs 'confirm: checksum'; without it, every new object is read back");
  }
  const [confirmSample, verifySample] = [share(f.confirm_sample), share(f.verify_sample)];
  return { ...confirm !== undefined && { confirm },
    ...confirmSample !== undefined && { confirmSample },
    ...verifySample !== undefined && { verifySample } };
}

/** A URL does not show who bills, so every bucket gets this until its policy states a choice. */
export function downloadWarning(spec: TargetSpec): string | null {
  if (spec.kind !== 's3' || COLD_CLASSES.has(spec.storageClass ?? '')) return null;
  const causes = [
    ...spec.confirm !== undefined ? []
      : [{ when: 'after its upload', avoid: 'confirm: checksum', accept: 'confirm: read' }],
    ...spec.verifyMs === null || spec.verifySample !== undefined ? [] : [{
      when: 'once per verify interval', avoid: 'verify_sample: 1%', accept: 'verify_sample: 100%',
    }],
  ];
  const keys = (choice: 'avoid' | 'accept'): string =>
    causes.map((cause) => `'${cause[choice]}'`).join(' and ');
  return causes.length === 0 ? null : `target ${spec.name}: every object is downloaded ${
    causes.map(({ when }) => when).join(' and ')}, which can cost more than its storage if the `
    + `provider bills egress or retrieval, as AWS does: set ${keys('avoid')} to avoid that, or ${
      keys('accept')} to accept it`;
}
