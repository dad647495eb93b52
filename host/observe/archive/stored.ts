/**
 * JSON values in hidden xattrs: reading, writing and validating their fields.
 *
 * 64-bit numbers are decimal strings. Times are milliseconds since 1970. Readers ignore unknown
 * fields, so that later releases can add some. A malformed value is an error (EUCLEAN), because
 * absence can make the manager delete an object. `archiver/state/keys.ts` declares the exceptions.
 */
import type { Clock } from '../../env/clock.js';
import { ScoutfsError } from '../errors.js';

/** Prefix of all xattrs of the manager that have no further tag. */
export const ARC = 'scoutfs.hide.arc.';
/** Prefix of those that can be searched for. */
export const ARC_SEARCHABLE = 'scoutfs.hide.srch.arc.';
/** First number of the totals that references add up to: "arc" in ASCII. */
export const TOTALS_ID = 6386275n;

export type Fields = Readonly<Record<string, unknown>>;

export function nowMs(clock: Pick<Clock, 'now'>): number {
  const { sec, nsec } = clock.now();
  return sec * 1000 + Math.floor(nsec / 1e6);
}

/** A time in the future is from a wrong clock, and must not postpone anything until then. */
export function isOlder(timeMs: number, now: number, ageMs: number): boolean {
  return Math.abs(now - timeMs) >= ageMs;
}

export function malformed(what: string): ScoutfsError {
  return new ScoutfsError('ARCHIVE_MALFORMED', 'EUCLEAN',
    { message: `malformed archive metadata: ${what}` });
}

export function encodeJson(value: unknown): Buffer {
  return Buffer.from(JSON.stringify(value, (_, v: unknown) =>
    (typeof v === 'bigint' ? String(v) : v)));
}

export function decodeJson(bytes: Uint8Array, what: string): Fields {
  let value: unknown;
  try {
    value = JSON.parse(Buffer.from(bytes).toString());
  } catch {
    throw malformed(`${what} is not JSON`);
  }
  return fieldsOf(value, what);
}

export function fieldsOf(value: unknown, what: string): Fields {
  if (typeof value === 'object' && value !== null && !Array.isArray(value)) return value as Fields;
  throw malformed(`${what} is not an object`);
}

export function listOf(value: unknown, what: string): readonly unknown[] {
  if (Array.isArray(value)) return value;
  throw malformed(`${what} is not a list`);
}

export function countOf(value: unknown, what: string): number {
  if (typeof value === 'number' && Number.isSafeInteger(value) && value >= 0) return value;
  throw malformed(`${what} is not a whole number`);
}

export function u64Of(value: unknown, what: string): bigint {
  if (typeof value === 'string' && /^\d{1,20}$/.test(value)) return BigInt(value);
  throw malformed(`${what} is not a 64-bit number`);
}

export function textOf(value: unknown, what: string): string {
  if (typeof value === 'string') return value;
  throw malformed(`${what} is not a string`);
}

export function sha256Of(value: unknown, what: string): string {
  if (typeof value === 'string' && /^[0-9a-f]{64}$/.test(value)) return value;
  throw malformed(`${what} is not a SHA-256`);
}
