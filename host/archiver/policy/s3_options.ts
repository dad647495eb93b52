/**
 * What the host name of an S3 target implies, and its keys for profiles, server-side encryption and
 * Object Lock.
 *
 * Invariant: the result is the same on every node, so a time needs its zone.
 */
import { isoText, parseDate } from '../../env/calendar.js';
import type { ObjectLock, S3Spec, TargetSpec } from './policy.js';
import { parseDuration } from './values.js';
import type { Value } from './yaml.js';

export const S3_OPTION_KEYS =
  ['profile', 'sse', 'sse_key', 'lock', 'lock_mode', 'lock_ignore'] as const;
type Fields = Partial<Record<(typeof S3_OPTION_KEYS)[number], Value>>;

/** The values of the header, with the names that AWS's console has for them. */
const SSE_NAMES: readonly [RegExp, string][] = [
  [/^(?:aes-?256|(?:sse-)?s3)$/i, 'AES256'], [/^(?:aws:|sse-)?kms$/i, 'aws:kms'],
  [/^(?:aws:kms:dsse|dsse-kms)$/i, 'aws:kms:dsse'],
];
/** A lock in compliance mode cannot be undone, so a typing error must not last for a century. */
const LOCK_MS_MAX = 3650 * 86_400_000;
const LOCK_MS_MIN = 1000;
const WEEK_MS = 7 * 86_400_000;

export function endpointOf(host: string): Pick<S3Spec, 'addressing' | 'region'> {
  // In a PrivateLink name, "bucket" is that very word. The name of a bucket would precede it.
  const hasBucket = /.\.s3[.-][^.]+\./.test(host) && !/^(?:bucket\.)?vpce-.*\.vpce\./.test(host);
  const region =
    /[.-]((?:eusc-)?[a-z]{2}(?:-[a-z]+)+-\d+)\.(?:vpce\.)?amazonaws\.(?:com|eu)/.exec(host)?.[1];
  return { addressing: hasBucket ? 'virtual' : 'path', region: region ?? 'us-east-1' };
}

function sseOf(f: Fields): S3Spec['sse'] {
  const type = f.sse?.parse((text) => SSE_NAMES.find(([name]) => name.test(text))?.[1] ?? null,
    'AES256, aws:kms or aws:kms:dsse');
  if (f.sse_key === undefined) return type === undefined ? undefined : { type };
  if (type === undefined || type === 'AES256') {
    throw f.sse_key.error("sse_key needs 'sse: aws:kms' or 'sse: aws:kms:dsse'");
  }
  const key = f.sse_key.text();
  if (/^[\w:/.-]+$/.test(key)) return { type, key };
  throw f.sse_key.error('sse_key must be the id, alias or ARN of a KMS key');
}

function periodOf(list: Value): NonNullable<ObjectLock['ignored']> {
  const [fromMs, toMs, extra] = list.items().map((item) => item.parse(
    (text) => (/:\d\d.*(?:Z|UTC|[+-]\d\d:?\d\d)$/i.test(text) ? parseDate(text)?.ms ?? null : null),
    'times with a zone, such as 2026-01-31T12:00:00Z'));
  if (fromMs === undefined || toMs === undefined || extra !== undefined || fromMs >= toMs) {
    throw list.error('lock_ignore must be [FROM, TO], with the earlier time first');
  }
  return { fromMs, toMs };
}

function lockOf(f: Fields): ObjectLock | undefined {
  if (f.lock === undefined) {
    const stray = f.lock_mode ?? f.lock_ignore;
    if (stray === undefined) return undefined;
    throw stray.error(`${stray.key} needs lock: a duration such as 30d`);
  }
  const periodMs = f.lock.parse((text) => {
    const ms = parseDuration(text);
    return ms !== null && ms >= LOCK_MS_MIN && ms <= LOCK_MS_MAX ? ms : null;
  }, 'a duration from 1s to 10y, such as 30d');
  const mode =
    f.lock_mode?.choice(['COMPLIANCE', 'GOVERNANCE'], 'compliance or governance') ?? 'COMPLIANCE';
  return { periodMs, mode, ...f.lock_ignore && { ignored: periodOf(f.lock_ignore) } };
}

export function lockWarnings(spec: TargetSpec): string[] {
  if (spec.kind !== 's3' || spec.lock === undefined) return [];
  const { periodMs, ignored } = spec.lock;
  const warnings: string[] = [];
  if (periodMs < WEEK_MS) {
    warnings.push('lock is less than a week, so the locks can end before an intrusion or a '
      + "stopped agent is noticed: write 'lock: 30d'");
  }
  if (ignored !== undefined) {
    warnings.push('lock_ignore also hides genuine catalogue parts, so a rebuild can lack the '
      + `changes after ${isoText(ignored.fromMs)}`);
  } else if (spec.encrypt === undefined) {
    warnings.push('without encrypt, a stolen S3 key can forge catalogue parts that hide files from '
      + 'a rebuild: after an intrusion, set lock_ignore');
  }
  return warnings.map((text) => `target ${spec.name}: ${text}`);
}

export function s3OptionsOf(f: Fields): Pick<S3Spec, 'profile' | 'sse' | 'lock'> {
  const [sse, lock] = [sseOf(f), lockOf(f)];
  return { ...f.profile && { profile: f.profile.text() }, ...sse && { sse }, ...lock && { lock } };
}
