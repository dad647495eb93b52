/**
 * Size suffixes, for command lines and quota rules. K, Ki, KB and KiB all mean 1024 bytes, in
 * either case, and likewise up to P.
 */

const UNITS = 'KMGTP';

/**
 * @param rest what follows the whole number: an optional fraction, then the unit, as in `.5 GiB`
 * @returns the size in bytes; null if `rest` has another form
 */
export function scaleSize(whole: bigint, rest: string): bigint | null {
  const [, digits = '', letter] = /^(?:\.([0-9]{1,9}))? ?([kmgtp])i?b?$/i.exec(rest) ?? [];
  if (letter === undefined) return null;
  const shift = BigInt(10 * (UNITS.indexOf(letter.toUpperCase()) + 1));
  return (whole << shift) + ((BigInt(digits) << shift) / 10n ** BigInt(digits.length));
}
