/**
 * What the steps of a repair share: the edits, the losses, and what each step has concluded about
 * single inodes for the later ones.
 */
import { CRC_INIT, crc32c } from '../../core/crc32c.js';
import type { Edits } from './edits.js';
import { Losses } from './losses.js';
import type { Trees } from './trees.js';
import type { Link } from './version.js';

/**
 * How far extents are trusted that do not come from readable leaves, or may have been replaced in
 * an unreadable one. All of them must also match the inode's block counts, and must be neither
 * free nor mapped by another file.
 *
 *   verified     proven to be the current ones, or all later allocations are known
 *   sameData     of the current contents; a release and a stage may have moved them since
 *   unverified   accepted only if they are exactly the data blocks that have no other owner
 *   suspect      the inode is outdated too, so nothing can confirm them
 */
export type Trust = 'verified' | 'sameData' | 'suspect' | 'unverified';

export class Plan {
  readonly losses = new Losses();
  /** Inodes that may have lost items. For them, a count that does not match is a loss. */
  readonly damaged = new Set<number>();
  readonly trust = new Map<number, Trust>();
  /** Files whose extents must not be used. */
  readonly withoutData = new Set<number>();
  /** Files whose extents are complete, but whose blocks a lost change may have reallocated. */
  readonly unproven = new Set<number>();
  /** Directories whose size does not show whether they have lost entries. */
  readonly uncounted = new Set<number>();
  /** Inodes that the user is known to have deleted. */
  readonly deleted = new Set<number>();
  /** Inodes that a lost change may have deleted. */
  readonly mayBeDeleted = new Set<number>();
  /** Inodes with a link that a lost change may have moved to another directory. */
  readonly misplaced = new Set<number>();
  /** Files whose inode describes older contents, so that not even the archive may supply them. */
  readonly obsolete = new Set<number>();
  /** Inodes without links or index items: left over from failed creates, and no user's files. */
  readonly leaked = new Set<number>();
  /** The links of inodes before the repair, for the report. */
  readonly names = new Map<number, Link[]>();
  private readonly xattrDoubts = new Map<number, ((nameHash: number) => boolean)[]>();

  constructor(readonly trees: Trees, readonly edits: Edits) {}

  /** Reports that the xattrs whose name hashes `mayBeLost` accepts may be missing or outdated. */
  doubtXattrs(ino: number, mayBeLost: (nameHash: number) => boolean): void {
    this.xattrDoubts.set(ino, [...this.xattrDoubts.get(ino) ?? [], mayBeLost]);
    this.losses.add(ino, 'xattrs');
  }

  doubtsXattr(ino: number, name: string): boolean {
    return this.xattrDoubts.get(ino)?.some((mayBeLost) =>
      mayBeLost(crc32c(CRC_INIT, Buffer.from(name)))) === true;
  }

  noteName(link: Link): void {
    const known = this.names.getOrInsert(link.ino, []);
    if (!known.some((l) => l.dir === link.dir && l.pos === link.pos)) known.push(link);
  }
}
