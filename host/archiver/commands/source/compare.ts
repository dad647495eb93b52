/**
 * Compares a source tree with the records of the files that were copied from it. An administrator
 * erases the source if every entry is `same`.
 *
 * Invariants
 *   - it stages nothing, reads no container, and changes no user's file. It marks no conflict,
 *     because a difference in the source is no evidence against the volume.
 *   - every name of the source is reported once, except below a directory that the volume lacks
 *   - `same` is reported only by `evidence.ts`, after the bytes have matched (`contents.ts`)
 *   - it follows no symlink below the source, and opens only regular files and directories
 *   - memory and descriptors are bounded by a few pages of the walk and one batch of entries
 */
import { constants } from '../../../env/os/tree_calls.js';
import { errnoError } from '../../../observe/errors.js';
import { forEachLimit, inBatches, mapAhead } from '../../../util/async.js';
import type { Directory, RealFile } from '../../restore/directory.js';
import { unless } from '../../restore/directory.js';
import type { TreeStat } from '../../restore/tree.js';
import type { Context } from '../../store/context.js';
import { missingDrives } from '../../store/drives.js';
import type { FileView } from '../../store/inspect.js';
import { isDevice } from '../../volume/file_type.js';
import { SourceContents } from './contents.js';
import { checkEvidence, whyUnarchived, writeCatalogue } from './evidence.js';
import type { Counterpart } from './inodes.js';
import { readInodes } from './inodes.js';
import type { Result, SourceEntry } from './outcome.js';
import {
  CHANGED_IN_SOURCE, MISSING, OTHER_TYPE, changed, sourceError, unarchived, unreadable,
} from './outcome.js';
import type { Pair, Step } from './walk.js';
import { SourceWalk } from './walk.js';

/** The walk and the next pages continue while a page waits for a large file. */
const PAGES_AHEAD = 3;

export class SourceComparison {
  private readonly contents: SourceContents;
  private readonly walk: SourceWalk;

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

  /**
   * @param source is closed at the end of the walk
   * @param pace waits until the reader of the reports has caught up
   * @returns null if the catalogue on every target has the entries, and otherwise the problem
   * @throws NOT_OWNER
   */
  async run(source: Directory, pace?: () => Promise<void>): Promise<string | null> {
    const { ctx } = this;
    await this.checkTargets();

    await using walk = this.walk;
    const pages = inBatches(walk.directory(source, this.dir.ino), ctx.tuning.callInodes);
    let [equal, weight] = [[] as SourceEntry[], 0];
    for await (const page of mapAhead(pages, PAGES_AHEAD, (steps) => this.comparePage(steps))) {
      for (const { finished, ...entry } of page) {
        if (finished !== undefined) await walk.finish(finished);
        if (entry.outcome !== 'same') {
          this.report(entry);
          continue;
        }

        equal.push(entry);
        weight += Math.max(1, entry.file?.record?.segments.length ?? 0);
      }
      await pace?.();
      if (weight < ctx.tuning.batchFiles) continue;

      await checkEvidence(ctx, equal, this.report);
      [equal, weight] = [[], 0];
    }

    await checkEvidence(ctx, equal, this.report);
    return await writeCatalogue(ctx);
  }

  /** Finds at once what would otherwise show only after hours of reading. */
  private async checkTargets(): Promise<void> {
    const { ctx } = this;
    if (ctx.targets.all.length === 0) throw errnoError('ENOENT', 'the policy has no targets');

    const missing = (await missingDrives(ctx.targets, ctx)).find(({ isCertain }) => isCertain);
    if (missing !== undefined) throw errnoError('EIO', missing.message);

    await ctx.checkOwner();
    const problem = await writeCatalogue(ctx);
    if (problem !== null) ctx.log.warn(problem);
  }

  private async comparePage(steps: readonly Step[]): Promise<Exclude<Step, Pair>[]> {
    const pairs = steps.filter((step) => 'parent' in step);
    const read = await readInodes(this.ctx, pairs.map(({ ino }) => ino));

    const results = new Map<Step, Result>();
    await forEachLimit(pairs, this.ctx.tuning.fileParallel, async (pair) => {
      results.set(pair,
        await read(pair.ino).then((own) => this.compareEntry(pair, own)).catch(unreadable));
    });
    return steps.map((step) => ('parent' in step
      ? { path: step.path, ino: step.ino, ...results.get(step) as Result } : step));
  }

  private async compareEntry({ path, ino, parent, name }: Pair, own: Counterpart | null):
  Promise<Result> {
    if (own === null) return MISSING;
    const { posix, target, view } = own;

    await using entry = await unless(parent.openEntry(name), 'ENOENT').catch(sourceError);
    if (entry === null) return CHANGED_IN_SOURCE;

    const stat = await entry.inode().catch(sourceError);
    this.walk.checkIsOutside(path, stat, ino, posix);
    if (((Number(stat.mode) ^ posix.mode) & constants.S_IFMT) !== 0) return OTHER_TYPE;

    switch (posix.type) {
      case 'file':
        return view === null ? MISSING : await this.compareFile(entry, stat, view);
      case 'symlink':
        return target?.equals(await entry.readLink().catch(sourceError)) === true
          ? { outcome: 'same' } : changed('it has another link target');
      case 'other':
        return isDevice(posix) && stat.rdev !== posix.rdev
          ? changed('it has another device number') : { outcome: 'same' };
      // The walk has not entered it, because it was listed with another type.
      case 'directory':
        return CHANGED_IN_SOURCE;
    }
  }

  private async compareFile(entry: RealFile, before: TreeStat, view: FileView): Promise<Result> {
    const { ino, record, stat: { size, offlineBlocks } } = view;
    if (before.size !== BigInt(size)) return changed('it has another size');
    if (size === 0) return { outcome: 'same', file: { size, record: null } };

    const isExempt = view.placement.copies.length === 0 && offlineBlocks === 0;
    const why = isExempt ? null : whyUnarchived(view);
    if (why !== null) return unarchived(why);

    const checksums =
      isExempt ? await this.contents.onlineChecksums(ino, size) : record?.segments ?? [];
    await using file = await entry.reopen().catch(sourceError);
    const isEqual =
      await unless(this.contents.matches(file.fd, size, checksums), 'ENODATA').catch(sourceError);

    const after = await entry.inode().catch(sourceError);
    if (after.ctimeNs !== before.ctimeNs || after.size !== before.size) return CHANGED_IN_SOURCE;
    if (isEqual === null) throw errnoError('EIO', 'the source has fewer bytes than its size');
    if (isEqual && isExempt) return { outcome: 'exempt' };
    if (isEqual) return { outcome: 'same', file: { size, record } };
    return before.mtimeNs === view.posix.mtimeNs ? { outcome: 'differs' }
      : changed('it has other contents and another mtime');
  }
}
