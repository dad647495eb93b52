/**
 * Names the files that only the administrator can relate to a purged path.
 *
 * Invariant: there is one warning of each kind, with a few paths. After any of them, data of the
 * path may remain, so the purge does not count as a success.
 */
import { decodePath, escapePath } from '../../../env/os/path_bytes.js';

const PATHS_MAX = 5;

function addExample(examples: Set<string>, path: string): void {
  const shown = escapePath(decodePath(Buffer.from(path, 'latin1')));
  if (!examples.has(shown)) examples.add(examples.size < PATHS_MAX ? shown : '...');
}

/** What has happened to the purged path in the catalogue interval in which a file disappeared. */
type PathEvent = 'deletion' | 'change';

const EVENT_TEXTS = { deletion: 'the same catalogue interval',
  change: 'an earlier catalogue interval in which it changed' };

const listOf = (examples: Set<string>): string => [...examples].join(', ');

/** Paths have one character per byte. */
export class PurgeWarnings {
  private readonly vanished = {
    deletion: { count: 0, examples: new Set<string>() },
    change: { count: 0, examples: new Set<string>() },
  };
  private isDeletionRecorded = true;
  private isCatalogueComplete = true;
  private readonly unidentified = new Set<string>();
  private readonly successors = new Set<string>();

  addVanished(path: string, event: PathEvent): void {
    this.vanished[event].count++;
    addExample(this.vanished[event].examples, path);
  }

  addUnrecordedDeletion(): void {
    this.isDeletionRecorded = false;
  }

  addIncompleteCatalogue(): void {
    this.isCatalogueComplete = false;
  }

  addUnidentified(path: string): void {
    addExample(this.unidentified, path);
  }

  addPossibleSuccessor(path: string): void {
    addExample(this.successors, path);
  }

  /** @param shown the purged path */
  * messages(shown: string): Generator<string, void, undefined> {
    if (!this.isDeletionRecorded) {
      yield `the catalogue does not have the deletion of ${shown} yet, so files that were moved `
        + 'into it are unknown; --confirm writes the catalogue first';
    }
    if (!this.isCatalogueComplete) {
      yield 'the catalogue is incomplete, because a part is lost or corrupt, so files that were '
        + `moved into ${shown} may be unknown; purge their earlier names`;
    }
    for (const event of ['deletion', 'change'] as const) {
      const { count, examples } = this.vanished[event];
      if (count === 0) continue;
      yield `archived files outside ${shown} that disappeared in ${EVENT_TEXTS[event]}: `
        + `${count} (${listOf(examples)}); purge those that were moved into it`;
    }
    if (this.unidentified.size > 0) {
      yield `versions that have left the catalogue remain, and may belong to ${shown} under an `
        + `earlier name (${listOf(this.unidentified)}); purge the names that it has had`;
    }
    if (this.successors.size > 0) {
      yield `versions of ${shown} are kept, because they may belong to an existing file `
        + `(${listOf(this.successors)}); delete that file or replace it with a copy, `
        + 'and purge again';
    }
  }
}
