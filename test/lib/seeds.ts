/** The seeds of a randomized test. The nightly run divides them into ranges by two variables. */
import type { Test } from 'tap';

/**
 * Options for each case that uses `seedRange`. After a file's first range, the nightly run sets
 * TAP_ONLY, so that it does not repeat the other cases.
 */
export const SEEDED = { only: process.env['TAP_ONLY'] === '1', runOnly: false };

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

/** A small range can miss a rare event, so only this one checks that the seeds reach them all. */
export function isFirstRange(): boolean {
  return numberFrom('SCOUTFS_SEED', 1) === 1;
}

/** Passes a fuzzer's output to a test. A failure counts at once, because the run may be stopped. */
export function reportTo(t: Test): (line: string) => void {
  return (line) => {
    t.comment(line);
    if (line.startsWith('FAIL ')) t.fail(line.replace(/\n.*/s, ''));
  };
}

/** The first seeds of a range, at least one, for a series that gets only a fraction of the runs. */
export function fractionOf(seeds: readonly number[], fraction: number): number[] {
  return seeds.slice(0, Math.max(1, Math.round(seeds.length * fraction)));
}
