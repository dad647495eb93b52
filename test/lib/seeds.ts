/** The seeds of a randomized test. The nightly run divides them into ranges by two variables. */

function numberFrom(variable: string, fallback: number): number {
  const text = process.env[variable];
  if (text === undefined) return fallback;
  if (!/^[1-9]\d*$/.test(text)) throw new Error(`${variable}: '${text}' is not a positive integer`);
  return Number(text);
}

/** Consecutive seeds from SCOUTFS_SEED, or from 1. SCOUTFS_SEEDS replaces `count`. */
export function seedRange(count: number): number[] {
  const first = numberFrom('SCOUTFS_SEED', 1);
  return Array.from({ length: numberFrom('SCOUTFS_SEEDS', count) }, (_, i) => first + i);
}

/** The first seeds of a range, at least one, for a series that gets only a fraction of the runs. */
export function fractionOf(seeds: readonly number[], fraction: number): number[] {
  return seeds.slice(0, Math.max(1, Math.round(seeds.length * fraction)));
}
