/**
 * What must hold for pages that processes change through a mapping under an exclusive file lock.
 *
 *   - they are durable when the lock is released, if another mount has the file open
 *   - otherwise they are durable before a later open on another mount returns
 *   - a dead mount's file locks are freed no later than its cluster locks
 *
 * A durable page has been written back, and is then promised like a change that was fsynced
 * (model.ts). Spec: file-locks.md.
 */
import { asScoutfsError } from '../../host/observe/errors.js';
import type { DirtyPage, MappedPages } from './mapped_pages.js';
import type { Model, ModelMount } from './model.js';
import type { Handle } from './size_oracle.js';
import { isInUse } from './size_oracle.js';

export interface MappedChecks {
  /** Pages that had to be durable at an unlock, and at a later open. */
  pagesAtUnlock: number;
  pagesAtOpen: number;
  /** File locks that were tested after their dead mount had lost its cluster lock. */
  deadLocksTested: number;
}

/** The time for which a process holds an exclusive lock. */
export interface Section {
  readonly handle: Handle;
  readonly life: ModelMount;
  readonly cache: MappedPages;
  readonly owner: bigint;
  readonly stored: Set<DirtyPage>;
  /** The handles of other mounts when the release began; null before that. */
  others: readonly Handle[] | null;
}

export class MappedOracle {
  /** Those whose release has not returned. */
  private readonly held = new Set<Section>();
  /** Those that have ended without a promise. */
  private readonly unpublished = new Set<Section>();

  /** @param mustCommit only a commit makes a change durable */
  constructor(private readonly model: Model, private readonly checks: MappedChecks,
    private readonly mustCommit: boolean) {}

  /** The next holder can learn of a release before the call that made it returns. */
  granted(section: Section): void {
    for (const earlier of this.held) {
      if (earlier.handle.ino === section.handle.ino) this.released(earlier);
    }
    this.held.add(section);
  }

  released(section: Section): void {
    if (!this.held.delete(section) || section.life.dead) return;

    if (section.others?.some(isInUse) !== true) this.unpublished.add(section);
    else this.requireDurable(section, 'pagesAtUnlock', 'it unlocks');
  }

  /** An open has returned. @returns the owners whose file locks must be gone */
  opened({ mount, ino }: Handle): bigint[] {
    const isOther = ({ handle }: Section): boolean => handle.ino === ino && handle.mount !== mount;
    for (const section of [...this.unpublished].filter(isOther)) {
      this.unpublished.delete(section);
      if (section.life.dead) continue;
      this.requireDurable(section, 'pagesAtOpen', `${mount.process.name} opens it`);
    }

    // The open has needed the cluster lock with which they died.
    return [...this.held].filter((s) => isOther(s) && s.life.dead && s.cache.has(ino))
      .map(({ owner }) => owner);
  }

  /** @param holder what F_GETLK has reported after that open */
  tested({ mount, ino }: Handle, gone: readonly bigint[], holder: bigint | undefined): void {
    this.checks.deadLocksTested += gone.length;
    if (holder === undefined || !gone.includes(holder)) return;
    this.model.violated(`${mount.process.name} has opened inode ${ino} with a dead mount's ` +
      'cluster lock, but still finds its file lock');
  }

  private requireDurable({ life, handle, stored }: Section, kind: keyof MappedChecks, when: string):
  void {
    const { model } = this;
    const what = `when ${when}, the mapped page of inode ${handle.ino}`;
    for (const { step, error } of stored) {
      this.checks[kind] += 1;
      if (step !== null) model.synced(life, step, this.mustCommit, `${what} is in`);
      else if (error === null) model.violated(`${life.name}: ${what} is dirty`);
      else if (asScoutfsError(error).errno !== 'EIO') {
        model.violated(`${life.name}: ${what} is lost: ${asScoutfsError(error).message}`);
      }
    }
  }
}
