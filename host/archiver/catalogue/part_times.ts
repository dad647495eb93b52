/**
 * Finds the parts that were written up to a point in time, although their stamps may be wrong.
 *
 * Part numbers give the order. A stamp is the wall clock of its writer, which can jump in either
 * direction. The stamps that are trusted are the longest non-decreasing subsequence of those that
 * are possible: neither in the future, nor before the volume was made. Of several, the one with the
 * newest parts is used. Any other part was written at an unknown time between its neighbours.
 *
 * In a split brain, two volumes use the same numbers, so only the stamps order those parts.
 *
 * Invariant: if the order of the stamps puts the selected part in doubt, there is a warning.
 */
import { longestAscending } from '../format/subsequence.js';
import type { PartName } from './part.js';

export interface PartsUpTo<P> {
  /** Ascending. The last one is trusted, and its stamp is not after the time. */
  parts: P[];
  warning: string | null;
}

export const hasOrderedTimes = (parts: readonly PartName[]): boolean =>
  parts.every(({ timeMs }, i) => timeMs >= (parts[i - 1]?.timeMs ?? 0));

/**
 * The runs of parts that several volumes wrote side by side. One begins at a duplicate number, and
 * includes the rest of the longer branch as far as that is older than the end of the shorter one.
 */
function splitsOf<P extends PartName>(parts: readonly P[]): P[][] {
  const splits: P[][] = [];
  let endMs = -1;
  for (const [i, part] of parts.entries()) {
    if ([parts[i - 1]?.number, parts[i + 1]?.number].includes(part.number) || part.timeMs < endMs) {
      if (endMs < 0) splits.push([]);
      splits.at(-1)?.push(part);
      endMs = Math.max(endMs, part.timeMs);
    } else {
      endMs = -1;
    }
  }
  return splits;
}

function inWriteOrder<P extends PartName>(parts: readonly P[], splits: readonly P[][]): P[] {
  const sorted = splits.flatMap((split) => split.toSorted((a, b) => a.timeMs - b.timeMs));
  const replacements = new Map(splits.flat().map((part, i) => [part, sorted[i]]));
  return parts.map((part) => replacements.get(part) ?? part);
}

/** @param listed ascending by number */
export function partsUpTo<P extends PartName>(listed: readonly P[], atMs: number, nowMs: number,
  createdMs = 0): PartsUpTo<P> {
  // The clock of this host may be the wrong one, and the user knows the date.
  const limitMs = Math.max(nowMs, atMs);
  const isPossible = ({ timeMs }: P): boolean => timeMs >= createdMs && timeMs <= limitMs;
  const splits = splitsOf(listed.filter(isPossible));
  const parts = inWriteOrder(listed, splits);
  const trusted = longestAscending(parts.filter(isPossible), (part) => part.timeMs);
  const last = trusted.findLast(({ timeMs }) => timeMs <= atMs);
  const next = trusted.find(({ timeMs }) => timeMs > atMs) ?? null;
  if (last === undefined) return { parts: [], warning: null };
  const upTo = parts.slice(0, parts.indexOf(last) + 1);
  const unknown = parts.slice(upTo.length, next === null ? undefined : parts.indexOf(next));
  const contradicting = upTo.find((part) => isPossible(part) && part.timeMs > last.timeMs);
  // A later part with an earlier stamp is evidence for the same doubt in the other direction.
  const skipped = unknown[0] ??
    parts.slice(upTo.length).find((part) => isPossible(part) && part.timeMs <= atMs);
  const warnings = [
    ...contradicting === undefined ? [] : [`part ${last.number} may be newer than the requested `
      + `time, because the earlier part ${contradicting.number} has a later timestamp`],
    ...skipped === undefined ? [] : [`part ${skipped.number} has an unreliable timestamp and may `
      + `be closer to the requested time than part ${last.number}`],
  ];
  const split = splits.find((each) => each.includes(last));
  const doubts = [
    ...warnings.length === 0 ? [] : [`a clock was wrong: catalogue ${warnings.join('; ')}`],
    ...split === undefined ? [] : [`more than one volume wrote the catalogue from part ${
      split[0]?.number} (split brain); --at selects the volume that wrote last before that time, `
      + "and 'scoutfs archive versions PATH' lists the versions of all of them"],
  ];
  return { parts: upTo, warning: doubts.length === 0 ? null : doubts.join('; ') };
}
