/**
 * Parses human-readable durations: `90s`, `1.5h`, `2min 30s`.
 */

/** In milliseconds. */
const UNITS: Readonly<Record<string, number>> = {
  ms: 1, s: 1000, sec: 1000, m: 60_000, min: 60_000, h: 3_600_000, d: 86_400_000,
};
const PART = /([0-9]+(?:\.[0-9]+)?) ?(ms|s|sec|min|m|h|d)(?![a-z]) ?/g;

/** Converts a duration to milliseconds. Null for invalid text, including a bare number. */
export function parseTimeMs(text: string): number | null {
  const parts = [...text.matchAll(PART)];
  if (parts.length === 0 || parts.map(([part]) => part).join('') !== text) return null;
  return parts.reduce((ms, [, nr, unit = '']) => ms + Number(nr) * (UNITS[unit] ?? 0), 0);
}
