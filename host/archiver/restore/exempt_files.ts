/**
 * Recognizes the *exempt* files of a recovery: their rule makes no copies, so the administrator has
 * chosen to lose them. `scoutfs recover` only counts them.
 *
 * Invariant: a file with the record of any version, or with offline data of unknown origin, is
 * never exempt. The agent removes the records under such a rule, so `versions.ts` searches the
 * history before it asks.
 */
import type { InodeLine } from '../catalogue/line.js';
import { hasData, recordsOf } from '../catalogue/records.js';
import type { FileFacts, Policy } from '../policy/policy.js';
import { compileRules } from '../policy/policy.js';
import { typeOf } from '../volume/file_type.js';

const SLASH = 0x2f;

interface RepairLoss {
  paths: readonly Buffer[];
  removed?: Omit<FileFacts, 'paths'>;
}

export class ExemptFiles {
  private readonly place: ReturnType<typeof compileRules>;

  /** @param count for the exempt files that are absent; it can get an inode number repeatedly */
  constructor(policy: Policy, readonly count: (ino: number) => void = () => undefined) {
    this.place = compileRules(policy);
  }

  /** For a file that is known to have no copy. */
  has(file: Omit<FileFacts, 'paths'>, paths: readonly Buffer[]): boolean {
    return paths.length > 0 && this.place({ paths, ...file }).copies.length === 0;
  }

  /** For one name in the catalogue. Another name can have a rule with copies, and is a loss. */
  hasName({ inode, path }: { inode: InodeLine; path?: string | null }): boolean {
    if (path == null || typeOf(inode) !== 'file' || !hasData(inode)) return false;
    if (inode.unrecorded === true || recordsOf(inode).length > 0) return false;

    return this.has(inode, [Buffer.from(path, 'latin1')]);
  }

  /** A repair does not show whether an earlier version has a copy, so the restore still looks. */
  hasLoss({ paths, removed }: RepairLoss): boolean {
    if (removed === undefined || paths.some((path) => path[0] !== SLASH)) return false;

    return this.has(removed, paths.map((path) => path.subarray(1)));
  }
}
