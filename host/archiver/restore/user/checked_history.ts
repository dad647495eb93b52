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
import { bypassTest } from '../../catalogue/bypassed.js';
import type { Excerpt } from '../../catalogue/index/excerpt.js';
import type { Lineage } from '../../catalogue/lineage.js';
import { numberOfId } from '../../catalogue/part.js';
import type { ListedPart, PartStore } from '../../catalogue/part_store.js';
import { offsetOf } from '../../catalogue/positions.js';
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

/** Finds the numbers of the corrupt and missing parts that may hide a change, in one numbering. */
class Gaps {
  private readonly isBypassed: (number: number) => boolean;
  /** The gaps from which a part descends that is not bypassed. */
  private readonly ancestors: Set<number>;

  constructor(private readonly store: PartStore, links: readonly Link[],
    private readonly known: KnownParts) {
    this.isBypassed =
      bypassTest(links.map(({ listed: { number }, previous }) => ({ number, previous })));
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

  /**
   * The newest unexpired part that the volume has written or adopted, and no target lists.
   * @param own the listed parts of this numbering
   */
  async lastUnlisted(own: readonly ListedPart[]): Promise<number> {
    const { known, store } = this;
    const ownNumbers = new Set(own.map(({ number }) => number));
    const listed = new Set(store.parts.map(({ number }) => number));
    const first = Math.max(known.floor, store.parts[0]?.number ?? Infinity);
    for (let number = known.last; number >= first; number--) {
      if (ownNumbers.has(number)) continue;
      // Another timeline's part with the same number does not replace the volume's.
      if (listed.has(number) && !await this.lacksConfirmed(number)) continue;
      if (number === known.written) return number;

      const entry = await known.entry(number);
      if (entry === null || !isExpected(entry)) continue;
      if (entry.confirmed || !this.isBypassed(number)) return number;
    }
    return NO_GAP;
  }

  /** The newest missing ancestor whose absence expiry does not explain. */
  async lastLostAncestor(newestBase: number): Promise<number> {
    const { known, store } = this;
    // A rebuilt volume has no entry for a part that was already missing.
    const expiredBefore = store.unreachable.length === 0 ? newestBase : 0;

    for (const number of [...this.ancestors].sort((a, b) => b - a)) {
      if (number < known.floor) break;
      const entry = await known.entry(number);
      const hasExpired = entry === null ? number < expiredBefore : entry.expired === true;
      if (!hasExpired) return number;
    }
    return NO_GAP;
  }

  private async lacksConfirmed(number: number): Promise<boolean> {
    const entry = await this.known.entry(number);
    return entry?.confirmed === true && this.store.find(entry.ids[0] ?? '') === undefined;
  }
}

/** A part that may hide a change. */
type Gap = Pick<ListedPart, 'number' | 'position'>;

/** Timelines with overlapping numbers are examined separately. */
async function findGaps({ store, parts }: Lineage, links: readonly Link[],
  corrupt: readonly ListedPart[], known: KnownParts): Promise<Gap[]> {
  const numberings = [...Map.groupBy(parts, offsetOf)];
  const linksByOffset = Map.groupBy(links, ({ listed }) => offsetOf(listed));
  const corruptByOffset = Map.groupBy(corrupt, offsetOf);
  const newestBase = links.findLast(({ base }) => base !== null)?.base ?? 0;

  const found: Gap[] = [];
  for (const [i, [offset, listed]] of numberings.entries()) {
    const gaps = new Gaps(store, linksByOffset.get(offset) ?? [], known);
    const ownCorrupt = corruptByOffset.get(offset) ?? [];
    const number = Math.max(
      await gaps.lastCorrupt(ownCorrupt.map((part) => part.number)),
      await gaps.lastLostAncestor(newestBase),
      i === numberings.length - 1 ? await gaps.lastUnlisted(listed) : NO_GAP);
    if (number !== NO_GAP) found.push({ number, position: offset + number });
  }
  return found;
}

export class CheckedHistory {
  /** The number of the newest part that may hide a change, or `NO_GAP`. */
  readonly gap: number;
  /** The position of the newest part for which permissions are unknown; 0 if there is none. */
  readonly lastUnverified: number;

  private constructor(private readonly readable: Lineage, private readonly links: readonly Link[],
    private readonly lastGap?: Gap) {
    this.gap = lastGap?.number ?? NO_GAP;
    const last = links.findLast(({ listed, base, chain }) =>
      offsetOf(listed) + Math.max(base ?? 0, chain) <= (lastGap?.position ?? NO_GAP));
    this.lastUnverified = last?.listed.position ?? 0;
  }

  /** @param history all timelines: `--at` can select any, and the later ones can revoke access */
  static async load(history: Lineage, excerpt: Pick<Excerpt, 'store' | 'isFlawed'>,
    known: KnownParts, warn: (message: string) => void): Promise<CheckedHistory> {
    const lineage = history.readFrom(excerpt.store);
    const links: Link[] = [];
    const unreadable: ListedPart[] = [];
    const corrupt: ListedPart[] = [];
    const parts = replay(lineage, {
      order: 'oldestFirst', warn,
      onUnreadable({ listed, mayBeIntact }) {
        if (mayBeIntact) unreadable.push(listed);
        else corrupt.push(listed);
      },
    });
    for await (const { listed, contents: { header }, chain, gap } of parts) {
      const previous = header.previous === null ? null : numberOfId(header.previous);
      links.push({ listed, previous, base: header.base, chain, gap });
      if (excerpt.isFlawed(listed)) unreadable.push(listed);
    }

    // Before the oldest readable part, there is no version that a change could protect.
    const oldest = links[0]?.listed.position ?? Infinity;
    const gaps = [...unreadable, ...await findGaps(lineage, links, corrupt, known)]
      .filter(({ position }) => position >= oldest)
      .sort((a, b) => a.position - b.position);

    const readable = new Set(links.map(({ listed }) => listed));
    return new CheckedHistory(lineage.filter((part) => readable.has(part)), links, gaps.at(-1));
  }

  /** The same parts, with the lines of another excerpt. */
  readFrom({ store }: Excerpt): CheckedHistory {
    return new CheckedHistory(this.readable.readFrom(store), this.links, this.lastGap);
  }

  get parts(): readonly ListedPart[] {
    return this.readable.parts;
  }

  /** Oldest first. @param end exclusive; both are indexes in `parts` */
  replay(start = 0, end = Infinity): AsyncIterable<ReplayedPart> {
    return replay(this.readable.slice(start, end), {
      order: 'oldestFirst',
      onUnreadable({ listed }) {
        throw errnoError('EIO', `catalogue part ${listed.number} has become unreadable; try again`);
      },
    });
  }
}
