/**
 * Gives each listed part its position in the one order of the history: by timeline (`tips.ts`), and
 * within a timeline by number.
 *
 * A recovery continues the part numbers that it can see. If a target was away then, two timelines
 * have the same numbers, and each later timeline gets a *numbering* of its own:
 *
 *   timeline    original             epoch 2
 *   number      1   2   3   4   5    3   4
 *   position    1   2   3   4   5    9   10
 *
 * Invariants
 *   - numbers are comparable only within one numbering, and positions within one listing
 *   - until two timelines overlap, a position equals the number. Archives of releases without
 *     timelines have no other positions.
 */
import type { PartName } from './part.js';
import { timelineOf } from './part.js';

export interface PlacedPart extends PartName {
  /** It is never stored or shown. Only duplicate numbers within a timeline share one. */
  position: number;
}

/** The parts of each timeline. The current timeline is the last. */
export function timelinesOf<P extends PartName>(parts: readonly P[]): P[][] {
  const timelines = [...Map.groupBy(parts, ({ id }) => timelineOf(id))];
  return timelines.sort(([a], [b]) => (a < b ? -1 : 1)).map(([, each]) => each);
}

/** Identifies the numbering of a part. Adding it to a number in the header gives a position. */
export const offsetOf = ({ position, number }: PlacedPart): number => position - number;

/** @param parts ascending by number */
export function assignPositions(parts: readonly PlacedPart[]): void {
  let offset = 0;
  let lastPosition = -1;
  for (const timeline of timelinesOf(parts)) {
    // After an overlap, the numbers no longer show which timeline a later one continues.
    const overlaps = timeline.some(({ number }) => number <= lastPosition);
    if (overlaps || offset > 0) offset = lastPosition + 1;

    for (const part of timeline) {
      part.position = offset + part.number;
      lastPosition = part.position;
    }
  }
}

/** The order of the history, also for parts that share a position. */
export function comesAfter(part: PlacedPart, other: PlacedPart): boolean {
  return part.position === other.position ? part.id > other.id : part.position > other.position;
}
