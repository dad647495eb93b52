/**
 * Parses keys as `keyToString` prints them.
 */
import type { Key } from '../../host/core/format.js';
import { ScoutfsError } from '../../host/observe/errors.js';
import { U64_MAX } from '../../host/util/bytes.js';

/** Inverse of keyToString. @throws EINVAL for anything else */
export function keyFromString(s: string): Key {
  const m = /^(\d{1,3})\.(\d{1,20})\.(\d{1,3})\.(\d{1,20})\.(\d{1,20})\.(\d{1,3})$/.exec(s);
  const parts = m === null ? [] : m.slice(1).map((p) => BigInt(p));
  const [zone, first, type, second, third, fourth] = parts;
  if (zone === undefined || first === undefined || type === undefined || second === undefined ||
      third === undefined || fourth === undefined ||
      zone > 255n || type > 255n || fourth > 255n ||
      first > U64_MAX || second > U64_MAX || third > U64_MAX) {
    throw new ScoutfsError('BAD_KEY', 'EINVAL', { message: `not a key: '${s}'` });
  }
  return { zone: Number(zone), first, type: Number(type), second, third, fourth: Number(fourth) };
}
