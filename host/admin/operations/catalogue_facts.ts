/**
 * What a recovery knows about the catalogue that it has used, after its targets are closed.
 */
import type { Recovery } from '../../archiver.js';

export interface CatalogueFacts {
  /** Why each unreachable target was not listed. */
  unreachable: readonly string[];
  /** Newer parts may exist than those that were used. */
  mayBeStale: boolean;
}

export function catalogueFacts({ store, doubts }: Recovery): CatalogueFacts {
  return { unreachable: store.unreachable, mayBeStale: doubts.has('stale') };
}
