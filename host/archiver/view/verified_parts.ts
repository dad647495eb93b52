/**
 * One branch of the history (`catalogue/replay.ts`), and its parts for which all later changes of
 * permissions are known: those that `restore` can verify (`restore/user/checked_history.ts`).
 *
 * The last branch has the inode numbers of the volume.
 *
 * Invariant: it reads no part, only the headers in the listing.
 */
import { lowerBound } from '../../util/lower_bound.js';
import { Lineage } from '../catalogue/lineage.js';
import type { ListedPart, PartStore } from '../catalogue/part_store.js';
import { offsetOf } from '../catalogue/positions.js';
import { CheckedHistory } from '../restore/user/checked_history.js';
import type { KnownParts } from '../restore/user/known_parts.js';
import { hasSettled } from '../restore/user/permission_history.js';
import type { Listing } from './listing.js';

/** The random digits at the end of a part's id that go into a fingerprint. */
const FINGERPRINT_DIGITS = 8;

/** The parts up to some part that have deferred deletions without interruption. */
export interface Deferral {
  /** The number of the first. */
  from: number;
  /** As in the headers, where the root stands for all directories. */
  directories: ReadonlySet<number>;
}

/** Tells a corrupt part from one that may be intact, which `CheckedHistory` treats differently. */
function storeOf(listing: Listing): PartStore {
  return listing.store.withReader(async (part, onFailure) => {
    const contents = await listing.store.read(part, onFailure);
    if (contents === null) onFailure({ corrupt: listing.isCorrupt(part.id), message: '' });
    return contents;
  });
}

export class VerifiedParts {
  private readonly indexes: ReadonlyMap<string, number>;
  /** At each index, the sum over the parts before it. */
  private readonly fingerprints = [0];

  /**
   * @param branch ascending by number
   * @param key identifies the branch in later listings too
   * @param hasEarlierBranch a recovery or a missing part lies within the retained history
   */
  private constructor(readonly listing: Listing, private readonly branch: readonly ListedPart[],
    private readonly lastUnverified: number, readonly key: string,
    readonly hasEarlierBranch: boolean) {
    this.indexes = new Map(branch.map(({ id }, i) => [id, i]));

    let sum = 0;
    for (const { id } of branch) {
      sum += 1 + parseInt(id.slice(-FINGERPRINT_DIGITS), 16);
      this.fingerprints.push(sum);
    }
  }

  /** @returns all branches, oldest first */
  static async of(listing: Listing, known: KnownParts): Promise<VerifiedParts[]> {
    const store = storeOf(listing);
    const history = await CheckedHistory.load(await Lineage.allTimelines(store),
      { store, isFlawed: () => false }, known, () => undefined);

    const branches: ListedPart[][] = [];
    for await (const { listed, branch } of history.replay()) (branches[branch] ??= []).push(listed);

    const { head, gaps } = listing.latest;
    const last = branches.at(-1) ?? [];
    const isCurrent = gaps.length === 0 && last.some(({ id }) => id === head.id);
    const lastUnverified = isCurrent ? history.lastUnverified : Infinity;
    return branches.map((parts, i) => new VerifiedParts(listing, parts, lastUnverified,
      parts === last ? '' : parts.at(-1)?.id ?? '', i > 0));
  }

  /** The numbers of the oldest and the newest part of the branch. */
  get first(): number {
    return this.branch[0]?.number ?? 0;
  }

  get last(): number {
    return this.branch.at(-1)?.number ?? 0;
  }

  /** The position after its newest part. */
  get endPosition(): number {
    return this.positionOf(this.last) + 1;
  }

  /** @param number of a part of the branch */
  positionOf(number: number): number {
    return offsetOf(this.branch[0] as ListedPart) + number;
  }

  isInBranch(id: string): boolean {
    return this.indexes.has(id);
  }

  /** A part before a fork is in both timelines, so the abandoned one can have revoked access. */
  isOnlyInBranch(id: string): boolean {
    const part = this.partOf(id);
    return part !== undefined && part.isRepeated !== true;
  }

  isVerified(id: string): boolean {
    return this.isOnlyInBranch(id) && (this.partOf(id)?.position ?? 0) > this.lastUnverified;
  }

  /** Equal in two listings if they have the same parts with the numbers from `first` to `last`. */
  fingerprint(first: number, last: number): number {
    const sumBefore = (end: number): number =>
      this.fingerprints[lowerBound(this.branch, ({ number }) => number < end)] ?? 0;
    return sumBefore(last + 1) - sumBefore(first);
  }

  /** @returns null if the part has all deletions */
  deferralAt(id: string): Deferral | null {
    const head = this.partOf(id);
    const directories = new Set<number>();
    let from: number | null = null;
    for (let i = this.indexes.get(id) ?? -1; head !== undefined && i >= 0; i--) {
      const part = this.branch[i] as ListedPart;
      const deferred = this.listing.headers.get(part.id)?.deferred ?? [];
      if (deferred.length === 0 || hasSettled(part, head)) break;

      for (const dir of deferred) directories.add(dir);
      from = part.number;
    }
    return from === null ? null : { from, directories };
  }

  private partOf(id: string): ListedPart | undefined {
    return this.branch[this.indexes.get(id) ?? -1];
  }
}
