/**
 * Which history of an archive is the current one, and which others are still open.
 *
 * Each recovery begins a *timeline*, whose name is in the ids of its parts (`part.ts`). The headers
 * give its origin: how much of each earlier timeline its tree includes.
 *
 *   original    1 <-- 2 <-- 3 <-- 4               4 is an *open tip*
 *                      \
 *   epoch 2             `- - - - - - 5 <-- 6      from {original: 2}; the current history
 *
 * Invariants
 *   - the timeline with the highest epoch is the current one, whatever its part numbers and times
 *   - a tip is open unless the tree includes it, or an administrator has discarded it
 *   - an archive that was never recovered and has no duplicate numbers costs no read
 */
import type { Origin } from '../state/origin.js';
import { NO_ORIGIN } from '../state/origin.js';
import type { PartHeader, PartName } from './part.js';
import { ORIGINAL, numberOfId, timelineOf } from './part.js';
import type { PartStore } from './part_store.js';
import { timelinesOf } from './positions.js';

/** By timeline, and within one by number. The last part is the newest of the current history. */
export function inHistoryOrder<P extends PartName>(parts: readonly P[]): P[] {
  return timelinesOf(parts).flat();
}

function byTimeline<P extends PartName>(parts: readonly P[]): Map<string, P[]> {
  return Map.groupBy(parts, ({ id }) => timelineOf(id));
}

/** The last of these parts in each timeline. */
export function lastOfEachTimeline<P extends PartName>(parts: readonly P[]): P[] {
  return [...byTimeline(parts).values()].flatMap((each) => each.at(-1) ?? []);
}

export function includes({ from, open }: Origin, id: string): boolean {
  return numberOfId(id) <= (from[timelineOf(id)] ?? 0) && !open.includes(id);
}

/** What a tree includes that has both histories. */
export function mergeFrom(a: Origin, b: Origin): Origin['from'] {
  const from = { ...a.from };
  for (const [timeline, number] of Object.entries(b.from)) {
    from[timeline] = Math.max(from[timeline] ?? 0, number);
  }
  return from;
}

/** The origin of a tree that also has a part, and the earlier ones of that timeline. */
export function including({ from, open }: Origin, id: string): Origin {
  const timeline = timelineOf(id);
  const number = Math.max(from[timeline] ?? 0, numberOfId(id));
  return { from: { ...from, [timeline]: number }, open: open.filter((each) => each !== id) };
}

/** The tips of an archive, as one listing shows them. It reads each header at most once. */
export class Tips {
  private readonly headers = new Map<string, Promise<PartHeader | null>>();
  private idsByPlace: Map<string, string[]> | undefined;

  constructor(private readonly store: PartStore,
    private readonly warn: (message: string) => void) {}

  /** The origin in the header of a part; none if that is unreadable. */
  async originOf(id: string): Promise<Origin> {
    const header = timelineOf(id) === ORIGINAL ? null : await this.header(id);
    return header?.origin ?? NO_ORIGIN;
  }

  /** The origin of a tree that was made from a part. */
  async originAt(id: string): Promise<Origin> {
    return including(await this.originOf(id), id);
  }

  /**
   * The ids of the tips that a tree lacks, the current history first.
   * @param origin of the tree's timeline
   * @param last the last part of that timeline which the tree has
   */
  async openFor(origin: Origin, last: string | null): Promise<string[]> {
    const whole = last === null ? origin : including(origin, last);
    const candidates = new Set([
      ...whole.open,
      ...await this.endsOutside(whole),
      ...await this.endsOfSplits(origin),
    ]);
    if (last !== null) candidates.delete(last);

    const tips: string[] = [];
    const origins: Origin[] = [];
    for (const id of [...candidates].sort(currentFirst)) {
      const isAncestor = origins.some((each) => includes(each, id)) &&
        !(this.hasTwin(id) && tips.some((tip) => timelineOf(tip) === timelineOf(id)));
      if (isAncestor) continue;

      const at = await this.originAt(id);
      tips.push(id);
      origins.push(at);
    }
    return tips;
  }

  /** Undefined if the part is unreadable. */
  async previousOf(id: string): Promise<string | null | undefined> {
    return (await this.header(id))?.previous;
  }

  /** Whether a part is readable, and its chain has listed every inode by then. */
  async isComplete(id: string): Promise<boolean> {
    const header = await this.header(id);
    return header?.base != null && header.partial !== true;
  }

  /** Whether another part of its timeline has the same number. */
  hasTwin(id: string): boolean {
    this.idsByPlace ??= Map.groupBy(this.store.parts.map(({ id }) => id), placeOf);
    return this.idsByPlace.get(placeOf(id))?.some((other) => other !== id) ?? false;
  }

  /** The last usable part of each timeline. Nothing relies on a chain before its first base. */
  private async endsOutside(origin: Origin): Promise<string[]> {
    const ends: string[] = [];
    for (const parts of byTimeline(this.store.parts).values()) {
      for (const { id } of parts.toReversed()) {
        if (includes(origin, id)) break;
        if ((await this.header(id))?.base === null) continue;

        ends.push(id);
        break;
      }
    }
    return ends;
  }

  /**
   * Two volumes with one identity, such as a snapshot and its original, can write to different
   * targets in the same timeline. The shorter branch ends with the last duplicate number.
   */
  private async endsOfSplits({ from }: Origin): Promise<string[]> {
    const ends: string[] = [];
    for (const [timeline, parts] of byTimeline(this.store.parts)) {
      const later = parts.filter(({ number }) => number > (from[timeline] ?? 0));
      const groups = [...Map.groupBy(later.map(({ id }) => id), numberOfId).values()];
      for (const [i, group] of groups.entries()) {
        const next = groups[i + 1] ?? [];
        if (group.length === 1 || next.length > 1) continue;

        const continued = next[0] && await this.previousOf(next[0]);
        ends.push(...group.filter((id) => id !== continued));
      }
    }
    return ends;
  }

  private header(id: string): Promise<PartHeader | null> {
    const header = this.headers.get(id) ?? this.readHeader(id);
    this.headers.set(id, header);
    return header;
  }

  private async readHeader(id: string): Promise<PartHeader | null> {
    const listed = this.store.find(id);
    const part = listed && await this.store.read(listed, ({ message }) => { this.warn(message); });
    return part?.header ?? null;
  }
}

const placeOf = (id: string): string => `${timelineOf(id)} ${numberOfId(id)}`;

function currentFirst(a: string, b: string): number {
  return timelineOf(a) + a < timelineOf(b) + b ? 1 : -1;
}
