/**
 * Takes a simulated cluster along paths that its small volume would rarely need.
 */
import { Forest } from '../../host/mount/forest.js';
import { LockPressure } from '../../host/mount/lock_pressure.js';
import type { Open } from './mutation_kit.js';
import { patch } from './mutation_kit.js';

/** The lowest value of the option is more than a run has locks. */
export const FEW_LOCKS_OPTION = 'lock_idle_count=32';
const FEW_LOCKS_HIDDEN = 26;

export interface Variants {
  /** A mount releases idle locks beyond six, and its devices complete some reads in place. */
  fewLocks?: boolean;
  /** Every miss unwinds its operation. A read in a write phase then cannot succeed unnoticed. */
  noReadsInPlace?: boolean;
}

export function applyVariants({ fewLocks = false, noReadsInPlace = false }: Variants):
DisposableStack {
  const undo = new DisposableStack();
  if (fewLocks) {
    undo.defer(patch(LockPressure, 'relieve', (real) => function f(this: Open, locksNr) {
      return real.call(this, Number(locksNr) + FEW_LOCKS_HIDDEN);
    }));
  }
  if (noReadsInPlace) undo.defer(patch(Forest, 'readInPlace', () => () => false));
  return undo;
}
