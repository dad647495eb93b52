/**
 * Names the files that only the administrator can relate to a purged path.
 *
 * Invariant: there is one warning of each kind, with a few paths. None changes the exit status.
 */
import { decodePath, escapePath } from '../../../env/os/path_bytes.js';

const PATHS_MAX = 5;

function addExample(examples: Set<string>, path: string): void {
  const shown = escapePath(decodePath(Buffer.from(path, 'latin1')));
  if (!examples.has(shown)) examples.add(examples.size < PATHS_MAX ? shown : '...');
}

const listOf = (examples: Set<string>): string => [...examples].join(', ');

/** Paths have one character per byte. */
export class PurgeWarnings {
  private vanishedCount = 0;
  private readonly vanished = new Set<string>();
  private readonly unidentified = new Set<string>();
  private readonly successors = new Set<string>();

  addVanished(path: string): void {
    this.vanishedCount++;
    addExample(this.vanished, path);
  }

  addUnidentified(path: string): void {
    addExample(this.unidentified, path);
  }

  addPossibleSuccessor(path: string): void {
    addExample(this.successors, path);
  }

  /** @param shown the purged path */
  * messages(shown: string): Generator<string, void, undefined> {
    if (this.vanishedCount > 0) {
      yield `archived files outside ${shown} that disappeared in the same catalogue interval: `
        + `${this.vanishedCount} (${listOf(this.vanished)}); purge those that were moved into it`;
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
