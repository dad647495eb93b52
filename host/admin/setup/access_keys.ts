/**
 * The access keys of S3 targets: those of `--s3-keys`, and those that this host has.
 *
 * Invariant: keys are compared by value, because the same keys can be written in many forms.
 */
import * as fs from 'node:fs';
import { resolve } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import type { KeySource, S3Spec } from '../../archiver.js';
import { parseKeys, profilesIn } from '../../archiver.js';
import { readSecretFile } from '../../env/os/secret_file.js';
import type { Setup } from './plan.js';
import { readGivenSecret, refuse } from './plan.js';
import { withOptionAdvice } from './policy.js';

export const givenKeysPath = ({ args }: Setup): string => resolve(args.value('s3-keys') ?? '');

/** @param profile the target's, which applies without `--profile` if the file has that section */
export async function givenKeys(s: Setup, profile?: string): Promise<KeySource> {
  const path = givenKeysPath(s);
  const text = await readGivenSecret(path);
  const section = s.args.value('profile') ?? profilesIn(text).find((name) => name === profile);

  const keys = parseKeys(Buffer.from(text), section);
  if (typeof keys === 'string') refuse(`keys file ${path}: ${withOptionAdvice(keys)}`);
  if ('warning' in keys) s.warn(`keys file ${path}: ${withOptionAdvice(keys.warning)}`);
  return keys;
}

/** @returns null if the file is missing, or has no usable keys */
export async function installedKeys({ keys: path, profile }: Pick<S3Spec, 'keys' | 'profile'>):
Promise<KeySource | null> {
  if (!fs.existsSync(path)) return null;

  const keys = parseKeys(Buffer.from(await readSecretFile(path)), profile);
  return typeof keys === 'string' ? null : keys;
}

export function areSameKeys(a: KeySource | null, b: KeySource | null): boolean {
  return a !== null && b !== null &&
    isDeepStrictEqual({ ...a, warning: null }, { ...b, warning: null });
}
