/**
 * JSON output for all commands. 64-bit numbers are decimal strings, because most JSON parsers lose
 * precision above 2^53.
 */
export function toJson(value: object): string {
  return JSON.stringify(value, (_, x: unknown) => typeof x === 'bigint' ? x.toString() : x);
}
