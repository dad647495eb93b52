/**
 * Compares a source tree with the records of the files that were copied from it. An administrator
 * erases the source only if every entry is `same`.
 *
 * Invariants
 *   - it stages nothing, reads no container, and changes no user's file. It marks no conflict,
 *     because a difference in the source is no evidence against the volume.
 *   - every name of the source is reported once, except below a directory that the volume lacks
 *   - `same` is reported only by `evidence.ts`, after the bytes have matched (`contents.ts`)
 *   - it follows no symlink below the source, and opens only regular files and directories
 *   - memory and descriptors are bounded by a few pages of the walk and one batch of entries
 */
import type { Difference, ExpectedInode } from '../../../env/os/entry_comparison.js';
import { errnoError } from '../../../observe/errors.js';
import { mapAhead } from '../../../util/async.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import type { Directory } from '../../restore/directory.js';
import type { Context } from '../../store/context.js';
import type { FileView } from '../../store/inspect.js';
import { VIEW_PARTS, inspectRow } from '../../store/inspect.js';
import { RowLookup } from '../../volume/row_pages.js';
import type { Compare } from './contents.js';
import { SOURCE_THREADS, SourceContents, coverFile } from './contents.js';
import { confirmPages, whyUnarchived } from './evidence.js';
import type { Result, SourceEntry } from './outcome.js';
import {
  CHANGED_IN_SOURCE, MISSING, OTHER_TYPE, SAME, changed, sourceError, sourceInVolume, unarchived,
  unreadable,
} from './outcome.js';
import type { Pair, Step } from './walk.js';
import { SourceWalk } from './walk.js';

const PARTS = { ...VIEW_PARTS, filesOnly: false, target: true };
/** A row has all paths of its inode, so reading it for each of many names takes quadratic time. */
const MANY_LINKS_MIN = 16;
const PLANS_MAX = 10_000;

const RESULTS: Record<Exclude<Difference, 'inVolume'>, Result> = {
  unstable: CHANGED_IN_SOURCE,
  type: OTHER_TYPE,
  target: changed('it has another link target'),
  rdev: changed('it has another device number'),
  size: changed('it has another size'),
  bytes: { outcome: 'differs' },
  bytesAndMtime: changed('it has other contents and another mtime'),
  wrongSize: { outcome: 'unreadable', reason: 'the source has more or fewer bytes than its size' },
};

/** What the volume expects of each name of an inode. */
interface Plan {
  inode: ExpectedInode;
  nlink: number;
  ifEqual: Result;
}

export class SourceComparison {
  private readonly contents: SourceContents;
  private readonly walk: SourceWalk;
  /** Of the inodes that are being read, or have many names. `evidence.ts` detects a stale one. */
  private readonly plans = new BoundedCache<bigint, Promise<Plan | null>>(PLANS_MAX);

  /** @param dir the directory of the volume that the source was copied to */
  constructor(private readonly ctx: Context, private readonly dir: { dev: bigint; ino: bigint },
    private readonly report: (entry: SourceEntry) => void) {
    this.contents = new SourceContents(ctx);
    this.walk = new SourceWalk(ctx, dir.dev);
  }

  /** Of the source. */
  get readBytes(): number {
    return this.contents.readBytes;
  }

  /** The entry that has been in progress for the longest time. Null while targets are checked. */
  get currentPath(): Buffer | null {
    return this.contents.currentPath ?? this.walk.currentPath;
  }

  /** As `confirmPages`. @param source is closed at the end of the walk */
  run(source: Directory, pace?: () => Promise<void>): Promise<string | null> {
    return confirmPages(this.ctx, this.comparePages(source), this.report, pace);
  }

  private async *comparePages(source: Directory): AsyncGenerator<SourceEntry[]> {
    await using walk = this.walk;
    const pages = mapAhead(walk.pages(source, this.dir.ino), SOURCE_THREADS,
      (steps) => this.comparePage(steps));
    for await (const page of pages) {
      for (const { finished } of page) if (finished !== undefined) await walk.finish(finished);
      yield page;
    }
  }

  private async comparePage(steps: readonly Step[]): Promise<Exclude<Step, Pair>[]> {
    const rows = new RowLookup(this.ctx, PARTS);
    const compare = this.contents.startPage();

    const entries = steps.map(async (step) => {
      if (!('parent' in step)) return step;
      const result = await this.compareEntry(step, rows, compare).catch(unreadable);
      return { path: step.path, ino: step.ino, ...result };
    });
    // An error closes the directories, so no job may still use their descriptors.
    await Promise.allSettled(entries);
    return Promise.all(entries);
  }

  private async compareEntry({ path, ino, parent, name }: Pair, rows: RowLookup, compare: Compare):
  Promise<Result> {
    const plan = await this.sharedPlan(ino, rows);
    if (plan === null) return MISSING;

    const expected = { dirFd: parent.file.fd, name, inode: plan.inode };
    const finding = await compare({ path, expected }, plan.nlink);

    if ('version' in finding) {
      return { ...plan.ifEqual, hasOtherOwnerOrMode: finding.hasOtherOwnerOrMode };
    }
    if ('errno' in finding) sourceError(errnoError(finding.errno));
    if (finding.difference === 'inVolume') throw sourceInVolume(path);
    return RESULTS[finding.difference];
  }

  private async sharedPlan(ino: bigint, rows: RowLookup): Promise<Plan | null> {
    let plan: Plan | null = null;
    try {
      plan = await this.plans.getOrCompute(ino, () => this.readPlan(ino, rows));
      return plan;
    } finally {
      if (plan === null || plan.nlink < MANY_LINKS_MIN) this.plans.delete(ino);
    }
  }

  private async readPlan(ino: bigint, rows: RowLookup): Promise<Plan | null> {
    const row = await rows.get(ino);
    if (row === null) return null;

    const { mode, uid, gid, rdev, mtimeNs, ctimeNs, nlink } = row.posix;
    const view = inspectRow(this.ctx, row);
    const { size } = view?.stat ?? row.posix;
    const [ifEqual, ranges] =
      row.posix.type === 'file' ? await this.planFile(view, size) : [SAME, null];

    const target = row.target?.toString('latin1') ?? null;
    const inode =
      { dev: this.dir.dev, ino, ctimeNs, mode, uid, gid, rdev, target, size, mtimeNs, ranges };
    return { inode, nlink, ifEqual };
  }

  /** @returns the result if the source is equal, and what to compare of its data */
  private async planFile(view: FileView | null, size: number):
  Promise<[Result, ExpectedInode['ranges']]> {
    if (view === null) return [MISSING, null];
    if (size === 0) return [{ outcome: 'same', file: { size, record: null } }, []];

    const { ino, record, placement, stat } = view;
    if (placement.copies.length === 0 && stat.offlineBlocks === 0) {
      const checksums = await this.contents.onlineChecksums(ino, size);
      return [{ outcome: 'exempt' }, coverFile(size, checksums)];
    }

    const why = whyUnarchived(view);
    if (why !== null) return [unarchived(why), null];
    return [{ outcome: 'same', file: { size, record } }, coverFile(size, record?.segments ?? [])];
  }
}
