/**
 * What a user sees in place of a message about a target or the catalogue. Such a message can name
 * a server, a bucket or a key file, so it goes to the agent's log.
 *
 * Invariants
 *   - an error reaches a user only if it is marked as public
 *   - a user's command never holds the listing with the targets' own errors, so no output has them
 */
import type { ScoutfsError } from '../../../observe/errors.js';
import type { PartStore } from '../../catalogue/part_store.js';

const ASK_ROOT = "ask root to check the archive agent's log";

export const isPublic = ({ data }: ScoutfsError): boolean => data['isPublic'] === true;

export interface Redaction {
  /** The reason why one file has failed. */
  reason(text: string): string;
  warning(text: string): string;
  /** The caller warns of its errors first. */
  listing(store: PartStore): PartStore;
}

/** For root. */
export const NO_REDACTION: Redaction =
  { reason: (text) => text, warning: (text) => text, listing: (store) => store };

export class UserRedaction implements Redaction {
  constructor(private readonly log: (text: string) => void) {}

  reason(text: string): string {
    this.log(text);
    return ASK_ROOT;
  }

  warning(text: string): string {
    this.log(text);
    return `a target or the catalogue has a problem; ${ASK_ROOT}`;
  }

  listing(store: PartStore): PartStore {
    return store.withListErrorText('a target is unreachable');
  }

  /** The error that ends a request. */
  failure(error: ScoutfsError): { errno: string; message: string } {
    if (isPublic(error)) return error;

    this.log(error.message);
    const what =
      error.code === 'NO_CATALOGUE' ? 'the catalogue is not available' : 'the request failed';
    return { errno: 'EIO', message: `${what}; ${ASK_ROOT}` };
  }
}
