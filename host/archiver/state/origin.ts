/**
 * What a tree has of the archive's history (`catalogue/tips.ts`). The volume stores it in its
 * tenure, and the header of each catalogue part repeats it.
 *
 * Invariant: it names every earlier timeline, so a missing part cannot hide a fork.
 */
import { countOf, fieldsOf, textOf } from '../../observe/archive/stored.js';
import { dictionary, list } from './decoders.js';

export interface Origin {
  /** For each timeline, the number of the last part that the tree includes or has discarded. */
  from: Readonly<Record<string, number>>;
  /** The ids of the open tips that were known. The tree lacks them, whatever their numbers. */
  open: readonly string[];
}

export const NO_ORIGIN: Origin = { from: {}, open: [] };

/** @throws EUCLEAN */
export function decodeOrigin(value: unknown, what: string): Origin {
  const { from, open } = fieldsOf(value, what);
  return { from: dictionary(countOf)(from, what), open: list(textOf)(open, what) };
}
