/**
 * `adopt --roll-forward`: applies a `Difference` to its volume, in three walks.
 *
 *   1. rename   the inodes that both sides have get the catalogue's names, and keep their numbers
 *   2. prune    the names that the catalogue lacks are removed
 *   3. sync     `restore/sync_tree.ts` creates and replaces the rest, as released files
 *
 * A late roll-forward takes only the third walk: it adds what is missing, and replaces what no user
 * has changed.
 *
 * Invariants
 *   - what was created, written or made immutable here since the fork is not replaced or removed
 *   - data goes only if a target has just shown its copy, if it exists nowhere, or if its file
 *     was purged. Other data goes to the quarantine.
 *   - blocks that may have been reused do not count as the archive's version, unless the file's
 *     own record describes it. Nothing else would keep that version once its tip is closed.
 *   - nothing is pruned by a catalogue with gaps. One that may lack files prunes only the former
 *     names of those that it has, and what a rebuild has brought from the base.
 *   - each walk can be repeated after a kill
 */
import { decodePath, escapePath } from '../../env/os/path_bytes.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import { currentRecord, hasData, recordsOf, xattrMap } from '../catalogue/records.js';
import type { Pins } from '../restore/copy_references.js';
import { unless } from '../restore/directory.js';
import type { Holdings } from '../restore/holdings.js';
import type { Recovery } from '../restore/recovery.js';
import { atText } from '../catalogue/part_text.js';
import type { Refusals } from '../restore/refusals.js';
import type { Place, Report } from '../restore/report.js';
import { Problem, namesOf, pathOf } from '../restore/report.js';
import type { Item, Steps } from '../restore/steps.js';
import { Levels } from '../restore/steps.js';
import { syncTree } from '../restore/sync_tree.js';
import type { TreeDirectory, TreeFile } from '../restore/tree.js';
import { inParent, joinPath, splitPath } from '../restore/tree.js';
import { rethrowIfFatal } from '../restore/fatal_errors.js';
import type { Leaf } from '../restore/versions.js';
import { differsFrom } from '../stage/conflict.js';
import type { Counters } from '../state/counters.js';
import { readCounters } from '../state/counters.js';
import type { FileRecord } from '../state/record.js';
import { CONFLICT, hasSameBytes } from '../state/record.js';
import { isUnverified } from '../state/unverified.js';
import { typeOf } from '../volume/file_type.js';
import { STATE_DIR } from '../volume/state_paths.js';
import { predatesCheck } from './fork.js';
import type { Difference } from './newer.js';
import { asideSuffix, isSameInode, mayHaveSameData } from './newer.js';
import { isPurgedFile } from './purged_files.js';
import type { Quarantine } from './quarantine.js';
import { userPaths } from './quarantine.js';

/** Leaves room for the suffix of a name that is moved aside. */
const ASIDE_NAME_BYTES = 200;
const UNPRUNED_TEXT = 'the catalogue lacks a part or a line, so the files that it lacks are kept, '
  + 'even if they were deleted';

/** What `adopt` changes the users' tree with. */
export interface AdoptedTree {
  recovery: Recovery;
  root: TreeDirectory;
  holdings: Holdings;
  pins: Pins;
  quarantine: Quarantine;
  refusals: Refusals;
  /** Blocks that were written up to here still await their check (`reused_blocks.ts`); or 0. */
  checkSeq: bigint;
  /** Call it before the bytes that have failed their checksum leave their file. */
  noteMismatch(): Promise<void>;
}

const isDirectory = (inode: { mode: number }): boolean => typeOf(inode) === 'directory';

export class RollForward {
  private readonly movedAside: { ino: number; place: Place }[] = [];
  private readonly inos = new WeakMap<TreeDirectory, bigint>();
  private counters: Promise<Counters> | undefined;

  /** @param difference after its `find` */
  constructor(private readonly tree: AdoptedTree, private readonly difference: Difference,
    private readonly report: Report) {}

  async run(): Promise<void> {
    const { difference, report, tree: { recovery, root, holdings, pins } } = this;
    // Later, the directories that are created here would look like a user's change of the root.
    const topInode = await difference.rootInode();

    if (!difference.isLate) {
      await this.renameAll();
      if (recovery.doubts.has('gaps')) recovery.warn(UNPRUNED_TEXT);
      else await this.prune(root, ROOT_INO, null);
      await this.reportMovedAside();
    }
    await this.reportConflicts();

    await syncTree(recovery, {
      top: root, holdings, report, data: pins, overwrite: true, isReplica: true,
      refusals: this.tree.refusals, ...topInode && { topInode },
      async *steps(): Steps {
        for await (const step of difference.steps()) {
          if (step.kind !== 'leaf' || difference.outdated.has(step.item.inode.ino)) yield step;
        }
      },
      mayReplace: (old, leaf, place) => this.mayReplace(old, leaf, place),
      isOutdated: (old, leaf) => this.isOutdated(old, leaf),
    });
  }

  private async reportConflicts(): Promise<void> {
    const { difference, report } = this;
    if (difference.conflicts.size === 0) return;

    for await (const { kind, item } of difference.allSteps()) {
      if (kind === 'leave' || !difference.conflicts.has(item.inode.ino)) continue;
      report.problem(item.place, 'exists', this.keptText('it was also changed in this volume'));
    }
  }

  private keptText(reason: string): string {
    return `kept, because ${reason}; get the archive's version with `
      + `'scoutfs archive restore PATH --at ${atText(this.difference.snapshot.chain.head)} `
      + "--to NEW_PATH'";
  }

  /** Most have got their final name or were pruned by now. */
  private async reportMovedAside(): Promise<void> {
    for (const { ino, place } of this.movedAside) {
      const paths = (await userPaths(this.tree.pins.ctx.volume, BigInt(ino))).map(decodePath);
      const path = paths.find((each) => each.endsWith(asideSuffix(ino)));
      if (path === undefined) continue;
      this.tree.recovery.err(`${escapePath(pathOf(place))}: renamed to ${escapePath(path)}, `
        + 'because the archive has another file or directory with its name');
    }
  }

  /** From the root down, so that no directory is moved into itself. */
  private async renameAll(): Promise<void> {
    const levels = new Levels<TreeDirectory>(this.tree.root, {
      enter: (parent, { name, place }) => this.guarded(place, async () => {
        await parent.makeDirectory(name);
        return unless(parent.openDirectory(name), 'ENOTDIR', 'ELOOP');
      }),
      leave: (directory) => directory.file.close(),
    });
    for await (const step of this.difference.steps()) {
      const [{ current }, { kind, item }] = [levels, step];
      if (kind !== 'leave' && current !== null) {
        await this.guarded(item.place, () => this.rename(current, item));
      }
      await levels.follow(step);
    }
  }

  private async rename(directory: TreeDirectory, { name, inode, place, dir }: Item):
  Promise<void> {
    const { difference, tree: { root, pins } } = this;
    const isShared = difference.shared.has(inode.ino);
    if (!this.inos.has(directory)) this.inos.set(directory, (await directory.file.inode()).ino);
    const isInPlace = isShared && !difference.moved.has(inode.ino) &&
      this.inos.get(directory) === BigInt(dir);
    if (isInPlace) return;
    await using entry = await unless(directory.openEntry(name), 'ENOENT');
    const ino = entry && Number((await entry.inode()).ino);
    if (isShared && ino === inode.ino) return;
    const other = ino === null ? null : await difference.lineOf(ino);
    if (other !== null) {
      const isInTheWay = difference.shared.has(other.ino) ||
        ((isShared || isDirectory(other) !== isDirectory(inode)) &&
        !await difference.isLocal(other));
      if (!isInTheWay) return;
      // Its own step, or the next walk, takes it from there.
      await directory.rename(name, directory, Buffer.concat(
        [name.subarray(0, ASIDE_NAME_BYTES), Buffer.from(asideSuffix(other.ino))]));
      difference.moved.add(other.ino);
      this.movedAside.push({ ino: other.ino, place });
    }
    const [from] = isShared ? await userPaths(pins.ctx.volume, BigInt(inode.ino)) : [];
    if (from === undefined) return;
    difference.outdated.add(inode.ino);
    await inParent(root, splitPath(from), async (parent, oldName) => {
      await using source = await parent.openEntry(oldName);
      if (Number((await source.inode()).ino) !== inode.ino) return;
      // Whether a file keeps its other names is for the next walk to decide.
      await (isDirectory(inode) ? parent.rename(oldName, directory, name)
        : directory.link(source, name));
    });
  }

  /** @param dir the catalogue's directory with the same path, if there is one */
  private async prune(directory: TreeDirectory, dir: number | undefined, parent: Place | null):
  Promise<void> {
    const { difference: { shared, snapshot }, tree: { pins } } = this;
    await using listed = await pins.ctx.volume.open((await directory.file.inode()).ino);
    for await (const { name, ino, isFile } of listed?.entries() ?? []) {
      const place = { parent, name: name.toString('latin1') };
      if (parent === null && place.name === STATE_DIR) continue;
      const entry = dir === undefined ? null : await snapshot.lookup([name], dir);
      await this.guarded(place, async () => {
        await using below =
          isFile ? null : await unless(directory.openDirectory(name), 'ENOTDIR', 'ELOOP');
        // Another file system can be mounted there.
        if (below !== null && (await below.file.inode()).ino !== ino) return;
        if (below !== null) await this.prune(below, entry?.inode.ino, place);
        const isFormerName = dir !== undefined && shared.has(Number(ino));
        const isGone = entry === null || (isFile && await this.isPurgedBefore(ino, entry.inode));
        if (isGone) await this.remove(directory, name, place, isFormerName);
      });
    }
  }

  /** The third walk would leave a purged file in place if its successor has no copy. */
  private async isPurgedBefore(ino: bigint, successor: InodeLine): Promise<boolean> {
    const { difference } = this;
    if (difference.shared.has(Number(ino)) || !difference.outdated.has(successor.ino)) return false;

    const own = await difference.lineOf(ino);
    return own !== null && own.crtime !== successor.crtime &&
      await isPurgedFile(this.tree.holdings, own);
  }

  private async remove(directory: TreeDirectory, name: Buffer, place: Place,
    isFormerName: boolean): Promise<void> {
    const { difference } = this;
    await using file = await unless(directory.openEntry(name), 'ENOENT');
    const own = file && await difference.lineOf((await file.inode()).ino);
    if (file === null || own === null) return;
    if (!isFormerName && !await difference.provesDeletion(own, joinPath(namesOf(place)))) return;
    // The other names of an inode that is up to date were made in this volume.
    const stays = difference.shared.has(own.ino)
      ? own.links.length === 1 || !difference.outdated.has(own.ino)
      : await difference.mayBeLeftOut(own) || await this.isUsersWork(own, place, null);
    if (stays) return;
    await this.checkNotProtected(own);
    if (isDirectory(own)) {
      await unless(directory.removeDirectory(name), 'ENOTEMPTY');
      return;
    }
    if (own.links.length === 1) await this.preserve(file, own, place);
    await directory.unlink(name);
  }

  /** The private mount of `recover` would not refuse the change. @throws Problem */
  private async checkNotProtected(own: InodeLine): Promise<void> {
    if (!await this.difference.isNewlyImmutable(own)) return;
    throw new Problem('exists', 'kept, because it was made immutable in this volume; the archive '
      + 'has deleted or replaced it');
  }

  /** @param theirs what the catalogue has at that place */
  private async isUsersWork(own: InodeLine, place: Place, theirs: InodeLine | null):
  Promise<boolean> {
    const { difference } = this;
    if (!difference.isLate && await difference.isLocal(own)) return true;
    return difference.isByPath &&
      !await difference.isUntouched(own, joinPath(namesOf(place)), theirs);
  }

  /** The blocks of an earlier version can hold the later one, but its record would disown them. */
  private async isOutdated(old: TreeFile, { inode, newest, refusal, contents }: Leaf):
  Promise<boolean> {
    if (inode !== newest || refusal !== null || typeOf(inode) !== 'file') return false;

    const own = await this.difference.lineOf((await old.inode()).ino);
    if (own === null) return false;
    if (contents !== null && await this.isInDoubt(own, contents.record)) return true;

    const lacksRecord = contents?.conflict != null && !mayHaveSameData(own, inode);
    const isEarlier = !isSameInode(own, inode) || own.version < inode.version || lacksRecord;
    return isEarlier && !await this.difference.isLocal(own);
  }

  /** Whether the block check would release a file with these bytes, or keep it from a copy. */
  private async isInDoubt(own: InodeLine, wanted: FileRecord): Promise<boolean> {
    const { checkSeq, pins: { ctx: { volume } } } = this.tree;
    const record = currentRecord(own);
    if (!hasData(own) || (record !== null && hasSameBytes(record, wanted))) return false;

    await using file = await volume.open(BigInt(own.ino));
    if (file === null) return false;
    if (await isUnverified(file, own.version)) return true;
    if (checkSeq === 0n) return false;

    this.counters ??= readCounters(volume);
    return predatesCheck(file.ino, own.dataSeq, checkSeq, (await this.counters).ino);
  }

  private async mayReplace(old: TreeFile, leaf: Leaf, place: Place): Promise<boolean> {
    const [{ difference }, { inode, newest }] = [this, leaf];
    const own = await difference.lineOf((await old.inode()).ino);
    if (own === null) return true;

    if (await this.isUsersWork(own, place, newest)) {
      if (await difference.hadAtFork(own, newest, joinPath(namesOf(place)))) return false;

      const reason = await this.isMarkedUnverified(own)
        ? 'it is unverified, and may have changes that the archive lacks'
        : 'it was also written in this volume';
      throw new Problem('exists', this.keptText(reason));
    }

    // The dump can have a copy that has reached no catalogue part.
    if (leaf.refusal?.kind === 'exempt' && recordsOf(own).length > 0) {
      throw new Problem('not_archived', leaf.refusal.message);
    }
    if (leaf.refusal !== null) throw leaf.refusal;
    await this.checkNotProtected(own);
    // Diverged histories count versions separately.
    const isOlder = (inode !== newest || !difference.isLate) && inode.version < own.version;
    if (isSameInode(own, newest) && isOlder && !await this.isLost(own)) {
      throw new Problem('not_archived', 'kept, because the archive has only an older version');
    }
    if (!await this.isSideOfConflict(own, leaf)) await this.preserve(old, own, place);
    return true;
  }

  /** Whether the archive has found the file's blocks to differ from their copy, and has both. */
  private async isSideOfConflict(own: InodeLine, { inode, contents }: Leaf): Promise<boolean> {
    const isSameVersion = isSameInode(own, inode) && own.version === inode.version;
    if (contents?.conflict == null || !isSameVersion) return false;

    const { ctx } = this.tree.pins;
    await using file = await ctx.volume.open(BigInt(own.ino));
    return file !== null && !await differsFrom(ctx, file, contents.record);
  }

  /** Whether the data of a file is neither on the data device nor on any target. */
  private async isLost(own: InodeLine): Promise<boolean> {
    const [{ holdings, pins }, record] = [this.tree, currentRecord(own)];
    await using file = await pins.ctx.volume.open(BigInt(own.ino));
    return (await file?.stat())?.onlineBlocks === 0 && (record === null ||
      ['gone', 'unknown'].includes((await holdings.availability(record)).reach));
  }

  /** Unchecked blocks can hold a later write that was never copied. */
  private async hasOtherBytes(own: InodeLine, record: FileRecord): Promise<boolean> {
    const { checkSeq, pins: { ctx } } = this.tree;
    if (checkSeq === 0n && !await this.isMarkedUnverified(own)) return false;

    await using file = await ctx.volume.open(BigInt(own.ino));
    const differs = file !== null && await differsFrom(ctx, file, record);
    if (differs && checkSeq > 0n) await this.tree.noteMismatch();
    return differs;
  }

  private async isMarkedUnverified({ ino, version }: InodeLine): Promise<boolean> {
    await using file = await this.tree.pins.ctx.volume.open(BigInt(ino));
    return file !== null && await isUnverified(file, version);
  }

  private async preserve(file: TreeFile, own: InodeLine, place: Place): Promise<void> {
    const { holdings, pins, quarantine, recovery } = this.tree;
    const record = currentRecord(own);
    if (typeOf(own) !== 'file' || !hasData(own) || await isPurgedFile(holdings, own)) return;
    const isCopied = record !== null && !xattrMap(own).has(CONFLICT) && await pins.canPin(record);
    if ((isCopied && !await this.hasOtherBytes(own, record)) || await this.isLost(own)) return;

    const why = isCopied ? "its blocks hold a later write, or another file's data; they are"
      : "this volume's version has no copy; it is";
    recovery.err(`${escapePath(pathOf(place))}: ${why} kept as ${await quarantine.link(file)}`);
    quarantine.superseded.add(own.ino);
  }

  private guarded<T>(place: Place, work: () => Promise<T>): Promise<T | null> {
    return work().catch((e: unknown) => {
      rethrowIfFatal(e);
      const kind = e instanceof Problem ? e.kind : 'failed';
      this.report.problem(place, kind, this.tree.refusals.reasonOf(e));
      return null;
    });
  }
}
