/**
 * What a `History` lacks: lost parts and invalid lines. They can have a later version of a path
 * than the last one that is known.
 *
 * Invariants
 *   - an unreadable part is not lost if the readable chain bypasses it
 *   - a missing part is not lost if it is below the volume's floor
 *   - a missing part has expired if a later base is older than `keep`. Single parts around it
 *     remain for the last version of a file.
 *   - `keep` may have been shorter, so a missing part before the newest base is lost only if the
 *     volume still expects it
 */
import { bypassTest } from './bypassed.js';
import { remainsOf } from './invalid_inodes.js';
import type { PartHeader } from './part.js';
import { numberOfId, timelineOf } from './part.js';
import type { ListedPart } from './part_store.js';
import { offsetOf } from './positions.js';
import type { PartEntry } from './state.js';

const NAMES_MAX = 10_000;
/** No entry has this name. */
const ANY_NAME = '';

interface Loss {
  /** The number of the part. */
  part: number;
  /** The order of the next line that was read. */
  order: number;
}

/** What distinguishes an expired part from a lost one. */
export interface Expiry {
  /** The time at which `keep` begins. */
  keepStartMs: number;
  /** The volume has expired the parts below this number. */
  floor: number;
  /** Null without a volume, and for a part that was missing when the volume was rebuilt. */
  entry(number: number): Promise<PartEntry | null>;
}

export interface OrderedPart {
  part: ListedPart;
  /** The order of its first line, or of the next line that was read. */
  order: number;
}

type ReadPart = OrderedPart & { header: PartHeader };

function baseOf(read: ReadPart | undefined): number {
  return read === undefined ? 0 : offsetOf(read.part) + (read.header.base ?? 0);
}

export class HistoryLosses {
  /** The latest loss that can affect each name, which is in hexadecimal. */
  private readonly byName = new Map<string, Loss>();

  get isEmpty(): boolean {
    return this.byName.size === 0;
  }

  /** @param text the invalid line; without it, the loss affects every name */
  add(loss: Loss, text?: string): void {
    const links = text === undefined || this.byName.size >= NAMES_MAX ? undefined
      : remainsOf(text)?.links;
    const names = links?.length ? links.map(({ name }) => name.toString('hex')) : [ANY_NAME];
    for (const name of names) {
      if (loss.order >= (this.byName.get(name)?.order ?? 0)) this.byName.set(name, loss);
    }
  }

  /** @param expiry without it, every unreadable part counts */
  addUnreadable(unreadable: readonly OrderedPart[], read: readonly ReadPart[], expiry?: Expiry):
  void {
    const linked = new Set(read.map(({ header }) => header.previous));
    const isBypassed = bypassTest(read.map(({ part, header: { previous } }) => ({
      number: part.position,
      previous: previous === null ? null : offsetOf(part) + numberOfId(previous),
    })));
    for (const { part, order } of unreadable) {
      const isHarmless = expiry !== undefined && isBypassed(part.position) && !linked.has(part.id);
      if (!isHarmless) this.add({ part: part.number, order });
    }
  }

  /** @returns the number of the last missing part that can be either expired or lost */
  async addMissing(listed: readonly ListedPart[], read: readonly ReadPart[], expiry: Expiry):
  Promise<number | undefined> {
    const ids = new Set(listed.map(({ id }) => id));
    const withBase = read.filter(({ header }) => header.base !== null);
    const floor = baseOf(withBase.findLast(({ part }) => part.timeMs <= expiry.keepStartMs));
    const newestBase = baseOf(withBase.at(-1));
    let uncertain: number | undefined;

    // Nothing is known about the time before the oldest part.
    for (const { part, header: { previous }, order } of read.slice(1)) {
      if (previous === null || ids.has(previous)) continue;
      if (timelineOf(previous) !== timelineOf(part.id)) continue;
      const number = numberOfId(previous);
      const position = offsetOf(part) + number;
      if (position < floor || number < expiry.floor) continue;

      const entry = await expiry.entry(number);
      if (entry === null && position < newestBase) uncertain = number;
      else if (entry?.expired !== true) this.add({ part: number, order });
    }
    return uncertain;
  }

  /** The number of a part that can have a line for the name after the line with this order. */
  partAfter(name: string, order: number): number | undefined {
    return [this.byName.get(name), this.byName.get(ANY_NAME)]
      .find((loss) => loss !== undefined && loss.order > order)?.part;
  }
}
