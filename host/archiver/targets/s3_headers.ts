/**
 * The headers for server-side encryption and Object Lock.
 *
 * Invariant: only the request that creates an object has them. S3 refuses them in the others.
 */
import { isoText } from '../../env/calendar.js';
import type { S3Spec } from '../policy/policy.js';
import { DAY_MS } from '../tuning.js';

/** A lock is set for this many of its periods, so that it need not be extended continually. */
const LOCK_PERIODS = 2;
/** Each day adds a dump, and none can be deleted while it is locked. A rebuild needs no dump. */
const DUMP_PERIOD_MS_MAX = 30 * DAY_MS;
/**
 * Index tables and owner records are replaced all the time, and every listing would show the locked
 * ones. The index is derived from the parts, and `keeper/owner_renewal.ts` locks one owner record.
 * An agent's write probe is deleted at once.
 */
const UNLOCKED = /^(?:n\/index|n\/owner|probe\.)/;

interface Request {
  method: string;
  key: string | null;
  query?: object;
}

export function isLockedAtCreation(key: string): boolean {
  return !UNLOCKED.test(key);
}

/** The end of a lock that is set now, in whole seconds. */
export function retainUntilMs({ lock, dumps }: S3Spec, key: string, nowMs: number): number {
  const dumpMsMax = Math.max(DUMP_PERIOD_MS_MAX, dumps?.everyMs ?? 0);
  const periodMs = Math.min(lock?.periodMs ?? 0, key.startsWith('d/') ? dumpMsMax : Infinity);
  return Math.ceil((nowMs + LOCK_PERIODS * periodMs) / 1000) * 1000;
}

export function isCreation({ method, key, query = {} }: Request): boolean {
  return key !== null &&
    (method === 'PUT' ? Object.keys(query).length === 0 : method === 'POST' && 'uploads' in query);
}

/** Further causes of a denied upload. */
export function uploadAdvice({ sse, lock }: S3Spec): string {
  return (sse?.type.includes('kms') === true ? '; sse needs kms:GenerateDataKey and kms:Decrypt'
    : "; if the bucket's policy requires encryption, set sse to match")
    + (lock === undefined ? '' : '; lock needs s3:PutObjectRetention');
}

export function creationHeaders(spec: S3Spec, request: Request, nowMs: number):
Record<string, string> {
  const { sse, lock } = spec;
  const key = request.key ?? '';
  return !isCreation(request) ? {} : {
    ...sse && { 'X-Amz-Server-Side-Encryption': sse.type },
    ...sse?.key !== undefined && { 'X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id': sse.key },
    ...lock && isLockedAtCreation(key) && {
      'X-Amz-Object-Lock-Mode': lock.mode,
      'X-Amz-Object-Lock-Retain-Until-Date': isoText(retainUntilMs(spec, key, nowMs)),
    },
  };
}
