/**
 * The parts that a reader replays, in the order of the history (`positions.ts`).
 *
 * A loaded dump can continue the chain of its original. If the original has later parts, they must
 * not count for the dump's timeline, so that timeline begins with its ancestors again:
 *
 *   links          1 <-- 2 <-- 3 <-- 4          the original
 *                         \
 *                          `-- 3' <-- 4'        the dump
 *   allTimelines   1 2 3 4 | 1 2 3' 4'          `replay` starts a chain at the bar
 *
 * Invariants
 *   - the parts of a timeline are contiguous, and the current timeline is the last
 *   - a repeated part has the id of the listed one, and a position of its own
 *   - a catalogue whose timelines do not overlap costs no read
 */
import type { PartHeader } from './part.js';
import { numberOfId, timelineOf } from './part.js';
import type { ListedPart, PartStore } from './part_store.js';
import { offsetOf, timelinesOf } from './positions.js';

/** An unreadable part is reported by the replay that needs it. */
async function firstHeader(store: PartStore, parts: readonly ListedPart[]):
Promise<PartHeader | null> {
  for (const part of parts) {
    const contents = await store.read(part, () => undefined);
    if (contents !== null) return contents.header;
  }
  return null;
}

type Numberings = ReadonlyMap<string, readonly ListedPart[]>;

/**
 * The parts that a timeline continues, from its first readable header. If that links to a lost part
 * of the same timeline, the origin shows where the timeline has forked.
 */
function continuedParts({ id, previous, base, origin }: PartHeader, earlier: Numberings):
readonly ListedPart[] {
  if (previous === null) return [];

  const number = numberOfId(previous);
  if (timelineOf(previous) !== timelineOf(id)) {
    const parts = earlier.get(timelineOf(previous)) ?? [];
    return parts.filter((part) => part.id === previous || part.number < number);
  }

  // Without a base, the lost part has started a chain.
  if (base === null || origin === undefined) return [];
  const parent = Object.keys(origin.from).sort().findLast((each) => earlier.has(each)) ?? '';
  const last = Math.min(origin.from[parent] ?? 0, number - 1);
  return earlier.get(parent)?.filter((part) => part.number <= last) ?? [];
}

/**
 * The parts of earlier timelines that the first chain of a timeline needs, as parts of that chain.
 * @param earlier by timeline, all parts of its numbering
 */
async function repeatedAncestors(store: PartStore, timeline: readonly ListedPart[],
  earlier: Numberings): Promise<ListedPart[]> {
  const [first] = timeline;
  if (first === undefined || offsetOf(first) === 0) return [];

  const header = await firstHeader(store, timeline);
  if (header === null) return [];

  return continuedParts(header, earlier)
    .filter(({ number }) => number >= (header.base ?? 0) && number < first.number)
    .map((part) => ({ ...part, position: offsetOf(first) + part.number, isRepeated: true }));
}

export class Lineage {
  private constructor(readonly store: PartStore, readonly parts: readonly ListedPart[]) {}

  /** For readers that carry state from one part to the next. @throws CATALOGUE_FORMAT */
  static async allTimelines(store: PartStore): Promise<Lineage> {
    const numberings: ListedPart[][] = [];
    const byTimeline = new Map<string, ListedPart[]>();
    for (const own of Map.groupBy(Lineage.eachOnce(store).parts, offsetOf).values()) {
      const parts = [...await repeatedAncestors(store, own, byTimeline), ...own];
      numberings.push(parts);
      for (const { id } of own) byTimeline.set(timelineOf(id), parts);
    }
    return new Lineage(store, numberings.flat());
  }

  /**
   * For readers that take each part by itself, or follow its link: no part is repeated.
   * @param parts ascending by number
   */
  static eachOnce(store: PartStore, parts: readonly ListedPart[] = store.parts): Lineage {
    return new Lineage(store, timelinesOf(parts).flat());
  }

  /** Leaves out the parts after a position, and so all later timelines. */
  leadingTo(position: number): Lineage {
    return this.filter((part) => part.position <= position);
  }

  filter(isKept: (part: ListedPart) => boolean): Lineage {
    return new Lineage(this.store, this.parts.filter(isKept));
  }

  /** @param end exclusive; both are indexes in `parts` */
  slice(start: number, end: number): Lineage {
    return new Lineage(this.store, this.parts.slice(start, end));
  }

  /** The same parts, with the contents from another reader of the listing, such as an excerpt. */
  readFrom(store: PartStore): Lineage {
    return new Lineage(store, this.parts);
  }
}
