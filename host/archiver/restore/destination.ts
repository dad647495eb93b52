/**
 * The tree that a `TreeWriter` fills, with what its directories and files share: what the caller
 * may change there, and how progress and failures are reported.
 *
 * Invariants
 *   - one failing entry is reported and does not stop the others; a full or lost destination does
 *   - an attribute that the destination cannot store is reported, and its entry stays
 */
import { asScoutfsError } from '../../observe/errors.js';
import type { InodeLine } from '../catalogue/line.js';
import type { Attempt, XattrScope } from './attributes.js';
import { extraXattrs, setPosixAttributes } from './attributes.js';
import { FATAL, FATAL_FOR_USER, rethrowIfFatal } from './fatal_errors.js';
import type { Place } from './report.js';
import { Problem, pathOf, reasonOf } from './report.js';
import type { TreeDirectory, TreeFile } from './tree.js';
import type { Level, TreeOptions } from './tree_rules.js';
import { isRecovery } from './tree_rules.js';
import type { Leaf } from './versions.js';
import { withoutWindowsAcl } from './user/owner_rules.js';
import { isPublic } from './user/redaction.js';

export class Destination {
  readonly isScoutfs: boolean;
  readonly scope: XattrScope;
  readonly dev: bigint;
  /** The paths of the directories above cold files, with `awaitsThaw`. */
  private readonly thawing = new Set<string>();

  constructor(readonly top: TreeDirectory, where: { isScoutfs: boolean; dev: bigint },
    readonly o: TreeOptions) {
    this.isScoutfs = where.isScoutfs;
    this.dev = where.dev;
    const ownScope = isRecovery(o) ? 'recovery' : 'scoutfs';
    this.scope = where.isScoutfs ? ownScope : 'portable';
  }

  get correctsAttributes(): boolean {
    return this.o.overwrite !== false || this.o.isReplica === true;
  }

  canChange(owner: bigint): boolean {
    return this.o.userUid === undefined || this.o.userUid === Number(owner);
  }

  /** @throws Problem */
  async checkInPlace({ directory }: Level, { inode, newest }: Leaf, old: TreeFile | null,
    isKept: boolean): Promise<void> {
    for (const line of new Set([inode, newest])) {
      const refusal = await this.o.whyNotInPlace?.(line, directory, old, isKept);
      if (refusal != null) throw refusal;
    }
  }

  /** Unlike root, an owner needs that to change entries and xattrs. The archived mode follows. */
  async makeWritable(file: TreeFile, mode: bigint): Promise<void> {
    if (this.o.userUid === undefined || (mode & 0o200n) !== 0n) return;
    await file.chmod(Number(mode & 0o7777n) | 0o200);
  }

  /** A user's process adapts owners and modes, and checks them itself (`user/served_tree.ts`). */
  async setPosixAttributes(file: TreeFile, inode: InodeLine, attempt: Attempt): Promise<void> {
    const isRoot = this.o.userUid === undefined;
    const line = isRoot ? inode : await withoutWindowsAcl(file, inode);
    await setPosixAttributes(file, line, this.scope, attempt, isRoot && !this.isScoutfs);
  }

  async removeExtraXattrs(file: TreeFile, place: Place | null, inode: InodeLine):
  Promise<void> {
    for (const name of await extraXattrs(file, inode, this.scope)) {
      await this.attempt(place)(`xattr ${name.toString()}`, file.removeXattr(name));
    }
  }

  advance(leaf?: Leaf): void {
    this.o.report.done++;
    this.o.progress(leaf);
  }

  failed(place: Place | null, e: unknown): void {
    if (this.o.awaitsThaw === true && e instanceof Problem && e.kind === 'cold') {
      for (let at = place?.parent; at; at = at.parent) this.thawing.add(pathOf(at));
    }
    const { report, holdings: { recovery }, userUid } = this.o;
    rethrowIfFatal(e, userUid === undefined ? FATAL : FATAL_FOR_USER);
    const isShown = e instanceof Problem || isPublic(asScoutfsError(e));
    const reason = this.o.refusals?.reasonOf(e) ?? reasonOf(e);
    report.problem(place, e instanceof Problem ? e.kind : 'failed',
      isShown ? reason : recovery.redaction.reason(reason));
  }

  attempt(place: Place | null): Attempt {
    return (what, step) => step.then(() => true, (e: unknown) => {
      // ext4 also reports ENOSPC for xattrs that exceed its limit for one inode.
      if (this.isScoutfs || asScoutfsError(e).errno !== 'ENOSPC') rethrowIfFatal(e);
      this.o.report.problem(place, 'attribute', `cannot set ${what}: ${reasonOf(e)}`);
      return false;
    });
  }

  isThawing({ place }: Level): boolean {
    return this.thawing.size > 0 && this.thawing.has(pathOf(place));
  }
}
