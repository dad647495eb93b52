/**
 * What a `History` lacks: lost parts and invalid lines. They can have a later version of a path
 * than the last one that is known.
 *
 * Invariant: a missing part is lost unless a later base is older than `keep`. From then on it may
 * have expired, while single parts around it remain for the last version of a file.
 */
import { remainsOf } from './invalid_inodes.js';
import type { PartHeader } from './part.js';
import { numberOfId, timelineOf } from './part.js';
import type { ListedPart } from './part_store.js';
import { offsetOf } from './positions.js';

const NAMES_MAX = 10_000;
/** No entry has this name. */
const ANY_NAME = '';

interface Loss {
  /** The number of the part. */
  part: number;
  /** The order of the next line that was read. */
  order: number;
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

  /**
   * @param read the readable parts, each with the order of its first line
   * @param expiryMs the time at which `keep` begins
   */
  addMissing(listed: readonly ListedPart[],
    read: readonly { part: ListedPart; header: PartHeader; order: number }[], expiryMs: number):
  void {
    const ids = new Set(listed.map(({ id }) => id));
    const lastOld = read.findLast(({ part, header }) =>
      header.base !== null && part.timeMs <= expiryMs);
    const floor = lastOld === undefined ? 0 : offsetOf(lastOld.part) + (lastOld.header.base ?? 0);

    // Nothing is known about the time before the oldest part.
    for (const { part, header: { previous }, order } of read.slice(1)) {
      if (previous === null || ids.has(previous)) continue;
      if (timelineOf(previous) !== timelineOf(part.id)) continue;
      const number = numberOfId(previous);
      if (offsetOf(part) + number >= floor) this.add({ part: number, order });
    }
  }

  /** The number of a part that can have a line for the name after the line with this order. */
  partAfter(name: string, order: number): number | undefined {
    return [this.byName.get(name), this.byName.get(ANY_NAME)]
      .find((loss) => loss !== undefined && loss.order > order)?.part;
  }
}
