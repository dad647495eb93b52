/**
 * What `archive purge` asks of the sweep, and the pure parts of its rule in `judge.ts`.
 *
 *   step      a container with other members          one without
 *   replace   each copy is repacked, and marked old   it is marked dead and expired
 *   delete    the old copies are deleted              all copies are deleted
 *
 * Invariants
 *   - `replace` first marks the purged members (`state/purge_marks.ts`), and a target loses a copy
 *     only when its catalogue has those marks. An emptied ledger keeps them until `keep` ends.
 *   - a purge waives `keep` and nothing else. A target therefore has all other members of an object
 *     in another one before it is deleted, whether or not a file refers to them.
 *   - an old copy replaces only one that was marked before it, so two never replace each other
 */
import type { U64Set } from '../../util/u64_set.js';
import type { Copy, Ledger, ObjectId } from '../state/ledger.js';
import { isAmong, isReadable, isRetained } from '../state/ledger.js';
import type { MemberRange } from '../state/record.js';
import { holds } from '../store/inspect.js';

/** What a search has found in one container. */
export interface Erasure {
  /** The members to erase. */
  purged: MemberRange[];
  /** All other members, ascending. `isListed`: the catalogue has a line with it. */
  others: (MemberRange & { isListed: boolean })[];
  /** The copies and uploads that have to go, and can. */
  objects: ObjectId[];
  /** The uploads whose objects can still arrive. They keep their ledger entries. */
  pending: ObjectId[];
  /** False if some copy could not be searched, and may have further members. */
  isComplete: boolean;
}

export interface Purge {
  step: 'replace' | 'delete';
  /** Of its marks. No later catalogue part has a purged file. */
  timeMs: number;
  containers: U64Set;
  erasureOf(id: bigint): Promise<Erasure>;
}

export function holdsPurged(copy: Copy, { purged }: Pick<Erasure, 'purged'>): boolean {
  return purged.some((member) => holds(copy, member));
}

export function isSelected(object: ObjectId, { objects }: Erasure): boolean {
  return isAmong(objects, object);
}

/** Whether nothing in the container has to survive. */
export function isWhollyPurged(ledger: Ledger, erasure: Omit<Erasure, 'objects'>): boolean {
  if (erasure.purged.length === 0) return false;
  return !isRetained(ledger) || (erasure.isComplete &&
    !erasure.others.some((member) => ledger.copies.some((copy) => holds(copy, member))));
}

/**
 * The members that a target would lose with `copy`, now or too early.
 * @param shown the copies that the target has just shown
 * @param needed the members that existing files need
 */
export function unreplacedIn(copy: Copy, erasure: Erasure, shown: readonly Copy[],
  needed: readonly MemberRange[]): MemberRange[] {
  const clean = shown.filter((other) => !holdsPurged(other, erasure));
  const current = clean.filter(({ old }) => old === null);
  const lasting = clean.filter(({ old }) => old === null ||
    (copy.old !== null && old.since > copy.old.since));
  const lackedBy = (copies: readonly Copy[]) => (member: MemberRange): boolean =>
    holds(copy, member) && !copies.some((other) => holds(other, member));

  // The healer replaces a corrupt copy, and leaves out the members that have expired.
  const others = erasure.others.filter(({ isListed }) => isListed || isReadable(copy));
  return [...needed.filter(lackedBy(current)), ...others.filter(lackedBy(lasting))];
}
