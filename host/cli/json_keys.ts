/**
 * New keys of `--json` are in snake case (docs/reference/scripting.md).
 */

/** @param keep the keys of objects whose own keys are data */
export function snakeCase(value: unknown, keep: readonly string[] = []): unknown {
  if (Array.isArray(value)) return value.map((item) => snakeCase(item, keep));
  if (typeof value !== 'object' || value === null) return value;
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [
    key.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`),
    keep.includes(key) ? item : snakeCase(item, keep),
  ]));
}
