/**
 * Recognizes the *exempt* files of a recovery: their rule makes no copies, so the administrator has
 * chosen to lose them. `scoutfs recover` only counts them.
 *
 * Invariant: a file with the record of any version, or with offline data of unknown origin, is
 * never exempt.
 */
import type { InodeLine } from '../catalogue/line.js';
import { hasData, recordsOf } from '../catalogue/records.js';
import type { FileFacts, Policy } from '../policy/policy.js';
import { compileRules } from '../policy/policy.js';
import { typeOf } from '../volume/file_type.js';

const SLASH = 0x2f;

interface RepairLoss {
  ino: number;
  paths: readonly Buffer[];
  removed?: Omit<FileFacts, 'paths'>;
}

/** Each method returns whether a file is exempt, and then calls `onExempt`. */
export class ExemptFiles {
  private readonly place: ReturnType<typeof compileRules>;

  /** @param onExempt can get an inode number repeatedly */
  constructor(policy: Policy, private readonly onExempt?: (ino: number) => void) {
    this.place = compileRules(policy);
  }

  /** For a file that is known to have no copy. */
  take(ino: number, file: Omit<FileFacts, 'paths'>, paths: readonly Buffer[]): boolean {
    if (paths.length === 0 || this.place({ paths, ...file }).copies.length > 0) return false;

    this.onExempt?.(ino);
    return true;
  }

  /** For one name in the catalogue. Another name can have a rule with copies, and is a loss. */
  takeName({ inode, path }: { inode: InodeLine; path?: string | null }): boolean {
    if (path == null || typeOf(inode) !== 'file' || !hasData(inode)) return false;
    if (inode.unrecorded === true || recordsOf(inode).length > 0) return false;

    return this.take(inode.ino, inode, [Buffer.from(path, 'latin1')]);
  }

  /** A repair does not show whether an earlier version has a copy, so the restore still looks. */
  takeLoss({ ino, paths, removed }: RepairLoss): boolean {
    if (removed === undefined || paths.some((path) => path[0] !== SLASH)) return false;

    return this.take(ino, removed, paths.map((path) => path.subarray(1)));
  }
}
