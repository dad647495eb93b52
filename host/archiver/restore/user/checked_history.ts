/**
 * The history from which a user's permissions are derived, and the parts for which it is complete.
 *
 * A part that cannot be read may hold a chmod. That would protect all earlier versions, and the
 * later parts show the outdated line until a new base has described every inode again.
 *
 * Invariants
 *   - no part is verified if it precedes an unreadable one, or if its base does not follow that
 *   - `replay` yields the parts that `load` has read, or throws
 *   - the result depends on no path, so reporting it reveals nothing about hidden files
 */
import { errnoError } from '../../../observe/errors.js';
import { lowerBound } from '../../../util/lower_bound.js';
import type { Excerpt } from '../../catalogue/index/excerpt.js';
import { numberOfId } from '../../catalogue/part.js';
import type { ListedPart, PartStore } from '../../catalogue/part_store.js';
import type { ReplayedPart } from '../../catalogue/replay.js';
import { NO_GAP, replay } from '../../catalogue/replay.js';
import { isExpected } from '../../catalogue/state.js';
import type { KnownParts } from './known_parts.js';

/** A readable part. The other fields are part numbers. */
interface Link {
  listed: ListedPart;
  previous: number | null;
  base: number | null;
  chain: number;
  gap: number;
}

/** Finds the corrupt and missing parts that may hide a change. Its results are part numbers. */
class Gaps {
  /** For each link, the oldest predecessor of it and of all later ones. */
  private readonly oldestPrevious: number[];
  /** The gaps from which a part descends that is not bypassed. */
  private readonly ancestors: Set<number>;

  constructor(private readonly store: PartStore, private readonly links: readonly Link[],
    private readonly known: KnownParts) {
    let oldest = Infinity;
    this.oldestPrevious = links.toReversed().map(({ previous }) => {
      oldest = Math.min(oldest, previous ?? Infinity);
      return oldest;
    }).reverse();

    const regular = links.filter(({ listed }) => !this.isBypassed(listed.number));
    this.ancestors = new Set(regular.map(({ gap }) => gap));
  }

  /** An interrupted upload leaves a truncated object, and the next part repeats its changes. */
  async lastCorrupt(corrupt: readonly number[]): Promise<number> {
    const written = this.known.written ?? Infinity;
    for (const number of corrupt.toReversed()) {
      if (this.ancestors.has(number)) return number;
      if (this.isBypassed(number)) continue;
      // Without an entry, the part is that of another volume, which may have confirmed it.
      if (number <= written || await this.known.entry(number) === null) return number;
    }
    return NO_GAP;
  }

  /** The newest unexpired part that the volume has written or adopted, and no target lists. */
  async lastUnlisted(): Promise<number> {
    const { known, store } = this;
    const listed = new Set(store.parts.map(({ number }) => number));
    const first = Math.max(known.floor, store.parts[0]?.number ?? Infinity);
    for (let number = known.last; number >= first; number--) {
      if (listed.has(number)) continue;
      if (number === known.written) return number;

      const entry = await known.entry(number);
      if (entry === null || !isExpected(entry)) continue;
      if (entry.confirmed || !this.isBypassed(number)) return number;
    }
    return NO_GAP;
  }

  /** The newest missing ancestor whose absence expiry does not explain. */
  async lastLostAncestor(): Promise<number> {
    const { known, links, store } = this;
    // A rebuilt volume has no entry for a part that was already missing.
    const newestBase = links.findLast(({ base }) => base !== null)?.base ?? 0;
    const expiredBefore = store.unreachable.length === 0 ? newestBase : 0;

    for (const number of [...this.ancestors].sort((a, b) => b - a)) {
      if (number < known.floor) break;
      const entry = await known.entry(number);
      const hasExpired = entry === null ? number < expiredBefore : entry.expired === true;
      if (!hasExpired) return number;
    }
    return NO_GAP;
  }

  /** Whether a later part continues an earlier one, as after an interim part or a failed upload. */
  private isBypassed(number: number): boolean {
    const later = lowerBound(this.links, ({ listed }) => listed.number <= number);
    return (this.oldestPrevious[later] ?? Infinity) < number;
  }
}

export class CheckedHistory {
  /** The number of the newest part for which permissions are unknown; 0 if there is none. */
  readonly lastUnverified: number;
  private readonly parts: readonly ListedPart[];

  /** @param gap the number of the newest part that may hide a change, or `NO_GAP` */
  private constructor(private readonly store: PartStore, links: readonly Link[],
    readonly gap: number) {
    this.parts = links.map(({ listed }) => listed);
    const last = links.findLast(({ base, chain }) => Math.max(base ?? 0, chain) <= gap);
    this.lastUnverified = last?.listed.number ?? 0;
  }

  static async load(excerpt: Excerpt, known: KnownParts, warn: (message: string) => void):
  Promise<CheckedHistory> {
    const { store } = excerpt;
    const links: Link[] = [];
    const unreadable: number[] = [];
    const corrupt: number[] = [];
    const parts = replay(store, {
      order: 'oldestFirst', warn,
      onUnreadable({ listed, mayBeIntact }) {
        if (mayBeIntact) unreadable.push(listed.number);
        else corrupt.push(listed.number);
      },
    });
    for await (const { listed, contents: { header }, chain, gap } of parts) {
      const previous = header.previous === null ? null : numberOfId(header.previous);
      links.push({ listed, previous, base: header.base, chain, gap });
      if (excerpt.isFlawed(listed)) unreadable.push(listed.number);
    }

    const gaps = new Gaps(store, links, known);
    const gap = Math.max(unreadable.at(-1) ?? NO_GAP, await gaps.lastCorrupt(corrupt),
      await gaps.lastUnlisted(), await gaps.lastLostAncestor());
    // Before the oldest readable part, there is no version that a change could protect.
    const oldest = links[0]?.listed.number ?? Infinity;
    return new CheckedHistory(store, links, gap < oldest ? NO_GAP : gap);
  }

  /** Oldest first. @param parts from an earlier replay */
  replay(parts = this.parts): AsyncIterable<ReplayedPart> {
    return replay(this.store, {
      order: 'oldestFirst', parts,
      onUnreadable({ listed }) {
        throw errnoError('EIO', `catalogue part ${listed.number} has become unreadable; try again`);
      },
    });
  }
}
