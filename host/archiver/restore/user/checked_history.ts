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
import type { Excerpt } from '../../catalogue/index/excerpt.js';
import { numberOfId } from '../../catalogue/part.js';
import type { ListedPart, PartStore } from '../../catalogue/part_store.js';
import type { ReplayedPart } from '../../catalogue/replay.js';
import { NO_GAP, replay } from '../../catalogue/replay.js';

/** A readable part. The other fields are part numbers. */
interface Link {
  listed: ListedPart;
  previous: number | null;
  base: number | null;
  chain: number;
  gap: number;
}

/** An interrupted upload leaves a truncated object. The next part bypasses it with its changes. */
function isAbandoned(number: number, links: readonly Link[]): boolean {
  const later = links.filter(({ listed }) => listed.number > number);
  return later.some(({ previous }) => previous !== null && previous < number) &&
    !later.some(({ gap }) => gap === number);
}

/** The missing parts whose absence expiry does not explain. */
function lostParts(store: PartStore, links: readonly Link[], written: number | null): number[] {
  const newestBase = links.findLast(({ base }) => base !== null)?.base ?? 0;
  const expiredBefore = store.unreachable.length === 0 ? newestBase : 0;
  const lost = links.map(({ gap }) => gap).filter((gap) => gap >= expiredBefore);
  if (written !== null && written > (links.at(-1)?.listed.number ?? 0)) lost.push(written);
  return lost;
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

  /** @param written the number of the volume's newest part before the targets were listed */
  static async load(excerpt: Excerpt, written: number | null, warn: (message: string) => void):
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

    const lastCorrupt = corrupt.findLast((number) => !isAbandoned(number, links)) ?? NO_GAP;
    const gap = [...unreadable, ...lostParts(store, links, written)]
      .reduce((a, b) => Math.max(a, b), lastCorrupt);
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
