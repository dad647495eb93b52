/**
 * Compares a volume with a catalogue that was written after their fork (`fork.ts`). A dump keeps
 * inode numbers, so a rename is recognized as such. Across a rebuild, and in a *late* comparison,
 * files are matched by path. The *base* is the catalogue at the fork; it shows who made a change.
 * Memory is a few bits per inode, and 8 bytes for each file that a loaded dump lacks.
 *
 * Invariants
 *   - it changes nothing and reads no data: contents are compared by their data version
 *   - what was created or written here since the fork is never taken for outdated or deleted
 *   - an inode that the base has is not taken for a new one, whatever its timestamps are
 *   - an entry that the archive has not changed since the base keeps the volume's changes
 */
import { hash } from 'node:crypto';
import { Gate, mapAhead } from '../../util/async.js';
import { U64Set } from '../../util/u64_set.js';
import { LINE_PARTS, describeRow, unlessDeleted } from '../catalogue/describe.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import { ledgerIn } from '../catalogue/ledger_lines.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import {
  couldRecord, currentRecord, hasData, isUncopied, recordsOf,
} from '../catalogue/records.js';
import type { Entry, Snapshot } from '../catalogue/snapshot.js';
import { restoredXattrs } from '../restore/attributes.js';
import { hasType } from '../restore/compare.js';
import { unless } from '../restore/directory.js';
import type { Holdings } from '../restore/holdings.js';
import { withoutAgentChanges } from '../restore/recovered_pins.js';
import { namesOf } from '../restore/report.js';
import type { Item, Step, Steps } from '../restore/steps.js';
import { allSteps } from '../restore/steps.js';
import { hasUnfinishedMode, joinPath, splitPath } from '../restore/tree.js';
import { START } from '../state/cursor.js';
import { isPinName, withNext } from '../state/file_pins.js';
import { containerTimeMs } from '../state/ledger.js';
import { hasSameBytes } from '../state/record.js';
import type { Context } from '../store/context.js';
import { typeOf } from '../volume/file_type.js';
import { RowLookup, tasksAhead } from '../volume/row_pages.js';
import type { Fork } from './fork.js';
import { provesDeletions } from './fork.js';
import { isPurgedFile } from './purged_files.js';
import { userPaths } from './quarantine.js';

const ASIDE_SUFFIX = /\.before-roll-forward\.\d+(?=\/|$)/g;

/** A roll-forward appends it to a name that the catalogue has for another inode. */
export const asideSuffix = (ino: number): string => `.before-roll-forward.${ino}`;

const withoutAsideSuffix = (path: Buffer): Buffer =>
  Buffer.from(path.toString('latin1').replace(ASIDE_SUFFIX, ''), 'latin1');

export interface Newer {
  kind: 'created' | 'changed' | 'renamed' | 'deleted';
  path: Buffer;
  /** With `renamed`: its path in the volume. */
  from?: Buffer;
  /** Of a regular file that was created or changed. */
  bytes?: number;
}

export interface DifferenceOptions {
  /** Null if that catalogue has expired, or is unknown. */
  base: Snapshot | null;
  /** The volume was rebuilt from the base, and has not written it. */
  isRebuiltFromBase: boolean;
  /** The volume has gone its own way, so nothing is to be renamed or deleted. */
  isLate: boolean;
  /** An interrupted roll-forward has changed the volume, too. */
  isResumed: boolean;
  /** The volume is a dump that has just been loaded, so no user has changed it. */
  isUnused: boolean;
  hasAllTargets: boolean;
  /** The catalogue's tree lacks changes of another history, as after `rebuild --at`. */
  hasOpenTips: boolean;
  /** Has the purge marks. A late comparison needs none. */
  holdings: Holdings | null;
}

/** For two lines with one inode number or path. Symlinks and special files have no crtime. */
export const isSameInode = (a: InodeLine, b: InodeLine): boolean =>
  hasType(a.mode, b) && a.crtime === b.crtime && a.target.equals(b.target) && a.rdev === b.rdev;

/** A file that `adopt` has created from a line shares this with it. Only root can set crtime. */
const fingerprintOf = ({ crtime, mtime, size }: InodeLine): bigint =>
  hash('sha256', `${crtime} ${mtime} ${size}`, 'buffer').readBigUInt64LE();

function wasCopiedBy(line: InodeLine, timeMs: number): boolean {
  const id = currentRecord(line)?.segments[0]?.container;
  return id !== undefined && containerTimeMs(id) <= timeMs;
}

/** What chmod, chown and setxattr change, by name, as far as the other line can show it too. */
function attributesOf(line: InodeLine, other: InodeLine): Map<string, string> {
  const own = (['mode', 'uid', 'gid', 'project', 'retention'] as const)
    .map((key) => [key, String(line[key])] as const);
  const xattrs = [...restoredXattrs(line, 'recovery')].filter(([name]) => couldRecord(other, name))
    .map(([name, value]) => [`xattr ${name}`,
      (isPinName(name) ? withNext(value, undefined) : value).toString('latin1')] as const);
  return new Map([...own, ...xattrs]);
}

/** The names of the attributes that differ. */
function changedAttributes(a: InodeLine, b: InodeLine): string[] {
  const ours = attributesOf(a, b);
  const theirs = attributesOf(b, a);
  return [...new Set([...ours.keys(), ...theirs.keys()])]
    .filter((name) => ours.get(name) !== theirs.get(name));
}

export function mayHaveSameData(a: InodeLine, b: InodeLine): boolean {
  const ours = currentRecord(a);
  const theirs = currentRecord(b);
  return ours === null || theirs === null || hasSameBytes(ours, theirs);
}

/** Except for the names. Files that were written together can differ only in their data. */
function isEqual(a: InodeLine, b: InodeLine): boolean {
  return isSameInode(a, b) && a.version === b.version && a.size === b.size &&
    (typeOf(a) === 'directory' || a.mtime === b.mtime) && changedAttributes(a, b).length === 0 &&
    mayHaveSameData(a, b);
}

/** A rebuild leaves out data without a copy, so a first copy counts as a change. */
function isUnchangedSince(was: Entry | null, { inode, nlink }: Item): boolean {
  return was !== null && was.nlink === nlink && isEqual(was.inode, inode) &&
    (currentRecord(was.inode) !== null || currentRecord(inode) === null);
}

/** The volume's counterpart of an entry of the catalogue. */
interface Match {
  own: InodeLine | null;
  /** It has the same inode number. */
  isShared: boolean;
  /** If it is shared, but lacks the entry's directory and name: its paths. */
  elsewhere: Buffer[];
}

export class Difference {
  /** By the catalogue's inode numbers: those that the volume has under the same number. */
  readonly shared = new InoBitmap();
  /** By the catalogue's inode numbers: those that the volume lacks, or has in another state. */
  readonly outdated = new InoBitmap();
  /** Those of `shared` that lack one of the catalogue's directory entries. */
  readonly moved = new InoBitmap();
  /** By the catalogue's inode numbers: those whose attributes both sides have changed. */
  readonly conflicts = new InoBitmap();
  readonly isLate: boolean;
  readonly isUnused: boolean;
  /** The volume keeps a name that the catalogue lacks, for want of proof that it was deleted. */
  mayKeepDeleted = false;
  /** By the catalogue's inode numbers: those that differ, and keep the volume's state. */
  private readonly kept = new InoBitmap();
  private readonly base: Snapshot | null;
  private readonly canProveByBase: boolean;
  /** Without a base, any recent change of an inode may be a user's. */
  private readonly suspectsChanges: boolean;
  private readonly isResumed: boolean;
  private readonly hasAllTargets: boolean;
  private readonly hasOpenTips: boolean;
  private readonly holdings: Holdings | null;
  /** The volume's inodes at a path for which the catalogue has another inode. */
  private readonly superseded = new InoBitmap();
  /** The fingerprints of the catalogue's files whose inodes a loaded dump lacks. */
  private lacking = new U64Set();
  private readonly lines: RowLookup;
  private readonly stats: RowLookup;
  private readonly slots: Gate;

  constructor(private readonly ctx: Context, readonly snapshot: Snapshot, readonly fork: Fork,
    { base, isRebuiltFromBase, isLate, isResumed, isUnused, hasAllTargets, hasOpenTips, holdings }:
    DifferenceOptions) {
    this.lines = new RowLookup(ctx, LINE_PARTS);
    this.stats = new RowLookup(ctx);
    this.slots = new Gate(ctx.tuning.fileParallel);
    this.base = base;
    // A former owner without a chain has adopted the tip and declined it, as after a trial.
    this.canProveByBase = isRebuiltFromBase && snapshot.isWhole && !isLate;
    this.isLate = isLate;
    this.isResumed = isResumed;
    this.isUnused = isUnused;
    this.hasAllTargets = hasAllTargets;
    this.hasOpenTips = hasOpenTips;
    this.holdings = holdings;
    this.suspectsChanges = isLate || (base === null && !isResumed);
  }

  async *allSteps(): Steps {
    if (this.snapshot.root !== null) yield* allSteps(this.snapshot, this.snapshot.root);
  }

  /**
   * The steps of a roll-forward. A directory that keeps the volume's state may have been renamed or
   * deleted, so it is entered only on the way to an outdated entry, and so is everything below it.
   */
  async *steps(): Steps {
    const levels: { step: Step; isEntered: boolean; isKept: boolean }[] = [];
    for await (const step of this.allSteps()) {
      const { kind, item } = step;
      if (kind === 'leave') {
        const level = levels.pop();
        if (level?.isEntered === true) yield { kind, item: level.step.item };
        continue;
      }

      const isKept = (levels.at(-1)?.isKept ?? this.isLate) || this.kept.has(item.inode.ino);
      const isWanted = !isKept || this.outdated.has(item.inode.ino);
      for (const level of isWanted ? levels.filter(({ isEntered }) => !isEntered) : []) {
        level.isEntered = true;
        yield level.step;
      }
      if (isWanted) yield step;

      if (kind === 'enter') {
        const ancestor: Step = { kind, item: { ...item, role: 'ancestor' } };
        levels.push({ step: isWanted ? step : ancestor, isEntered: isWanted, isKept });
      }
    }
  }

  /** The attributes that a roll-forward gives the root; null if it keeps its own. */
  async rootInode(): Promise<InodeLine | null> {
    const { root } = this.snapshot;
    const own = await this.lineOf(ROOT_INO);
    if (this.isLate || root === null || own === null) return null;

    const isKept = await this.isTouched(own) &&
      await this.hasOwnAttributes(own, this.base?.root ?? null, root);
    return isKept ? null : root;
  }

  /** Whether files are matched by path, so that only the base shows a user's rename. */
  get isByPath(): boolean {
    return this.isLate || this.fork.isRenumbered;
  }

  /** With `isByPath`: whether no user has written an inode, or put it at a path, since the fork. */
  async isUntouched(own: InodeLine, path: Buffer, theirs: InodeLine | null): Promise<boolean> {
    const was = await this.baseEntry(path);
    if (was !== null && isEqual(was.inode, own)) return true;
    // In a diverged history, seqs and containers prove nothing.
    if (this.fork.lastSharedSeq === 0n || await this.isLocal(own)) return false;

    // Files can share a crtime. Other data that is older than the base was moved here.
    const isOld = wasCopiedBy(own, this.base?.chain.head.timeMs ?? 0);
    if (was !== null && isOld && !mayHaveSameData(was.inode, own)) return false;

    // A dump is newer than its base, and the agent changes inodes too.
    const isKnownHere = [was?.inode, theirs].some((line) => line != null && isSameInode(own, line));
    if (isKnownHere) return true;
    if (this.base === null) return !await this.isTouched(own);
    return own.crtime / 1_000_000n >= this.base.chain.head.timeMs &&
      !await (typeOf(own) === 'file' ? this.mayBeMoved(own) : this.isTouched(own));
  }

  /** An inode of the volume as it is now. */
  async lineOf(ino: number | bigint): Promise<InodeLine | null> {
    const row = await this.lines.get(BigInt(ino))
      .catch((e: unknown) => unlessDeleted(this.ctx.volume, BigInt(ino), e));
    return describeRow(row)?.inode ?? null;
  }

  /** Whether an inode of the volume was created or written since the fork. */
  async isLocal(own: InodeLine): Promise<boolean> {
    const { fork, snapshot } = this;
    if (typeOf(own) === 'file') {
      // A rebuild leaves out data without a copy, so the other volume has never had it.
      const isUnseen = fork.isRenumbered && !fork.isLoaded && hasData(own) &&
        !wasCopiedBy(own, snapshot.chain.head.timeMs);
      if (isUnseen || this.isCreatedAfterHead(own, own.dataSeq)) return true;
      // Unlike a load, a snapshot rollback leaves no gap in the seqs, so only the time shows it.
      const isAfterRollback = !fork.isLoaded && own.dataSeq > fork.coveredSeq &&
        own.mtime <= own.ctime && own.mtime / 1_000_000n > this.lastSharedMs;
      if (own.dataSeq <= fork.lastSharedSeq && !isAfterRollback) return false;
      // The check for reused blocks leaves a renamed file's later version under its former name.
      if (!this.shared.has(own.ino) && this.lacking.has(fingerprintOf(own))) return false;
      // A file that `adopt` has created as released has a container that the catalogue knows.
      const record = currentRecord(own);
      const id = record?.version === own.version ? record.segments[0]?.container : undefined;
      return id === undefined || this.shared.has(own.ino) || await ledgerIn(snapshot, id) === null;
    }
    if (typeOf(own) !== 'directory') {
      // Symlinks and special files show no seq.
      const isAfterHead = own.mtime / 1_000_000n > this.lastSharedMs;
      return isAfterHead && !this.shared.has(own.ino) && !await this.isInBase(own);
    }
    await using directory = await this.ctx.volume.open(BigInt(own.ino));
    const createdSeq = (await directory?.stat())?.dataSeq ?? 0n;
    return createdSeq > fork.lastSharedSeq || this.isCreatedAfterHead(own, createdSeq);
  }

  /**
   * Whether a rebuild may have left an inode out, so that its absence from the rebuilt volume's
   * catalogue proves no deletion. The only copy of an offline file may be on an unreachable target.
   * Whatever the base lacks, or has without a copy, may be only in an open tip. A purge mark
   * proves the deletion.
   */
  async mayBeLeftOut(own: InodeLine): Promise<boolean> {
    if (!this.fork.isRenumbered) return false;
    if (!this.hasAllTargets && own.unrecorded === true) return true;
    if (!this.hasOpenTips || this.isLate) return false;
    if (this.holdings !== null && await isPurgedFile(this.holdings, own)) return false;

    const was = await this.baseLineOf(own);
    return was === null || (isUncopied(was) && recordsOf(was).length === 0);
  }

  /**
   * Whether a name that the catalogue lacks was deleted, unless it is newer. Even if a rebuilt
   * volume has never catalogued its files, the catalogue's history has had those of the base.
   */
  async provesDeletion(own: InodeLine, path: Buffer): Promise<boolean> {
    if (provesDeletions(this.snapshot, this.fork)) return true;

    const was = this.canProveByBase ? (await this.baseEntry(path))?.inode : undefined;
    if (was === undefined) return false;
    return typeOf(own) === 'directory' ? isSameInode(was, own) : isEqual(was, own);
  }

  /** Whether a user may have made a file immutable since the fork. See also `conflicts`. */
  async isNewlyImmutable(own: InodeLine): Promise<boolean> {
    // The base can predate a flag that the dump has, and `adopt` changes inodes too.
    if (this.isUnused) return false;

    const isFromFork = own.dataSeq <= this.fork.lastSharedSeq;
    if (!own.retention || !isFromFork || this.isLate || this.shared.has(own.ino)) return false;
    return (await this.baseLineOf(own))?.retention !== true && await this.isTouched(own);
  }

  private async isInBase(own: InodeLine): Promise<boolean> {
    const was = await this.baseLineOf(own);
    return was !== null && isEqual(was, own);
  }

  /** Unlike a path, it also finds an inode whose directory was renamed. */
  private async baseLineOf(own: InodeLine): Promise<InodeLine | null> {
    for (const { dir, name } of own.links) {
      const was = (await this.base?.lookup([withoutAsideSuffix(name)], dir))?.inode;
      if (was?.ino === own.ino && isSameInode(was, own)) return was;
    }
    return null;
  }

  /** Whether the catalogue lacks an inode because it was created after the last part. */
  private isCreatedAfterHead({ ino, crtime }: InodeLine, dataSeq: bigint): boolean {
    const { coveredSeq, isLoaded, lastSharedSeq } = this.fork;
    if (this.shared.has(ino) || dataSeq <= coveredSeq) return false;

    const createdMs = Number(crtime / 1_000_000n);
    // An interrupted roll-forward has created files with the other volume's times.
    if (dataSeq > lastSharedSeq) return createdMs > this.snapshot.chain.head.timeMs;
    return isLoaded ? this.followsHead(createdMs) : createdMs > this.lastSharedMs;
  }

  /**
   * The archive knows no change that was made here after this time. A rollback follows the volume's
   * own last part, even if another volume has continued the archive since.
   */
  private get lastSharedMs(): number {
    return Math.min(this.snapshot.chain.head.timeMs, this.fork.rolledBackMs ?? Infinity);
  }

  /** Whether a time lies after the last part, and nothing shows that a clock was set back. */
  private followsHead(ms: number): boolean {
    const timeMs = this.lastSharedMs;
    return this.fork.coveredMs <= timeMs && timeMs < ms && ms <= this.ctx.now();
  }

  /** Whether the volume's file had the catalogue's version at the fork. */
  async hadAtFork(own: InodeLine, theirs: InodeLine, path: Buffer): Promise<boolean> {
    const { coveredMs, coveredSeq, isRenumbered } = this.fork;
    if (typeOf(own) !== 'file' || !isSameInode(own, theirs)) return false;
    if (!isRenumbered) return theirs.dataSeq <= coveredSeq;

    const wanted = currentRecord(theirs);
    if (wanted === null || !wasCopiedBy(theirs, coveredMs)) return false;

    // An old copy can also come from a tip that only the other volume has applied.
    const was = await this.baseEntry(path);
    const known = [...recordsOf(own), was && currentRecord(was.inode)];
    return known.some((record) => record !== null && hasSameBytes(record, wanted));
  }

  /** The bitmaps are complete when it ends. */
  async *find(): AsyncGenerator<Newer, void, undefined> {
    const [{ clock, state, volume }, parallel] = [this.ctx, tasksAhead(this.ctx)];
    // A lookup sorts the set, so none may happen while it grows.
    const lacking = new U64Set();
    const ofCatalogue = mapAhead(this.allSteps(), parallel, async ({ kind, item }) =>
      (kind === 'leave' ? [] : await this.ofItem(item, lacking)));
    for await (const found of ofCatalogue) yield* found;
    this.lacking = lacking;
    if (!provesDeletions(this.snapshot, this.fork) && !this.canProveByBase) {
      this.mayKeepDeleted = true;
      return;
    }
    const positions = volume.inodes(START, await state.settle(clock));
    for await (const found of mapAhead(positions, parallel, ({ ino }) => this.ofInode(ino))) {
      yield* found;
    }
  }

  private async ofItem(item: Item, lacking: U64Set): Promise<Newer[]> {
    const { inode } = item;
    const path = joinPath(namesOf(item.place));
    const match = await this.match(item, path);
    const { own, isShared, elsewhere } = match;
    if (isShared) this.shared.add(inode.ino);
    else if (own !== null) this.superseded.add(own.ino);

    const found = await this.describe(item, path, match);
    const isChanged = own === null || !isEqual(own, inode) || own.links.length !== item.nlink;
    const differs = isChanged || found.length > 0;
    if (differs && await this.keepsOwnState(item, path, match)) {
      this.kept.add(inode.ino);
      return this.conflicts.has(inode.ino) ? found : [];
    }

    // Only the hashes can show whether another inode is equal.
    if (differs || (!isShared && !this.isLate)) this.outdated.add(inode.ino);
    if (elsewhere.length > 0) this.moved.add(inode.ino);
    const { isLoaded, isRenumbered } = this.fork;
    if (!isShared && isLoaded && !isRenumbered && typeOf(inode) === 'file') {
      lacking.add(fingerprintOf(inode));
    }
    return found;
  }

  private async match({ inode, dir, name }: Item, path: Buffer): Promise<Match> {
    const own = this.isByPath ? null : await this.lineOf(inode.ino);
    if (own !== null && isSameInode(own, inode)) {
      const isInPlace = own.links.some((link) => link.dir === dir && link.name.equals(name));
      const elsewhere = isInPlace ? [] : await userPaths(this.ctx.volume, BigInt(inode.ino));
      if (isInPlace || elsewhere.length > 0) return { own, isShared: true, elsewhere };
    }
    return { own: await this.lineAt(path), isShared: false, elsewhere: [] };
  }

  private async describe({ inode, nlink }: Item, path: Buffer, { own, elsewhere }: Match):
  Promise<Newer[]> {
    const size = typeOf(inode) === 'file' && { bytes: Number(inode.size) };
    const [from] = elsewhere.some((each) => each.equals(path)) ? [] : elsewhere;
    if (own === null || (from !== undefined && nlink > own.links.length)) {
      return [{ kind: 'created', path, ...size }];
    }

    const found: Newer[] = from === undefined ? [] : [{ kind: 'renamed', path, from }];
    if (isEqual(own, inode) && own.links.length === nlink) return found;

    const isOnlyLocal = await this.hadAtFork(own, inode, path) && await this.isLocal(own);
    return isOnlyLocal ? found : [...found, { kind: 'changed', path, ...size }];
  }

  /** Whether a difference is the work of the volume's users. It notes those of both sides. */
  private async keepsOwnState(item: Item, path: Buffer, { own, elsewhere }: Match):
  Promise<boolean> {
    const atPath = await this.baseEntry(path);
    // An interrupted roll-forward has created it.
    if (own !== null && typeOf(own) === 'directory' && hasUnfinishedMode(own.mode) &&
      own.mode !== atPath?.inode.mode) return false;

    if (isUnchangedSince(atPath, item)) {
      // A new inode was put back after the deletion, as by an earlier recovery from this dump.
      if (own === null) return this.isByPath || atPath?.inode.ino === item.inode.ino;
      if (this.isLate) return true;

      // An interrupted roll-forward has cleared the flag in order to set the times.
      const mayBeUnsealed = this.isResumed && !own.retention && elsewhere.length === 0;
      if (mayBeUnsealed && isEqual({ ...own, retention: true }, item.inode)) return false;

      // The archive can have undone a change that the dump has.
      const change = await this.changeOf(own);
      if (change === 'doubtful') this.conflicts.add(item.inode.ino);
      return change !== 'none';
    }
    if (own === null) return false;

    const [ownPath] = elsewhere;
    const was = ownPath === undefined ? atPath : await this.baseEntry(ownPath);
    const isAtPath = was !== null && isSameInode(was.inode, own);
    const ownBase = isAtPath ? was.inode : await this.baseLineOf(own);
    const mayBeRenamed = ownPath !== undefined && this.suspectsChanges &&
      await this.mayBeMoved(own, item.dir);
    if (!mayBeRenamed && !await this.hasOwnAttributes(own, ownBase, item.inode)) return false;

    this.conflicts.add(item.inode.ino);
    return true;
  }

  /** Whether the catalogue's attributes would undo a change that was made here. */
  private async hasOwnAttributes(own: InodeLine, was: InodeLine | null, theirs: InodeLine):
  Promise<boolean> {
    if (was === null && !this.suspectsChanges) return false;

    const differing = (other: InodeLine): string[] => changedAttributes(
      withoutAgentChanges(own, this.ctx.now()), withoutAgentChanges(other, this.ctx.now()));

    // On an ordinary mount, clearing the flag is how a roll-forward gets to change the file.
    const changed = differing(theirs).filter((name) => name !== 'retention' || own.retention);
    const local = was === null ? changed : differing(was);
    return changed.some((name) => local.includes(name)) && await this.changeOf(own) !== 'none';
  }

  /**
   * Restoring a record changes an inode, too, but only a change of names changes a directory.
   * @param theirDir has a name that the inode lacks here, which a user may have removed
   */
  private async mayBeMoved(own: InodeLine, theirDir?: number): Promise<boolean> {
    if (!await this.isTouched(own)) return false;

    const dirs = own.links.map(({ dir }) => dir);
    if (theirDir !== undefined && await this.lineOf(theirDir) !== null) dirs.push(theirDir);
    for (const ino of dirs) if (await this.isTouched({ ino })) return true;
    return false;
  }

  /** Whether an inode may have changed in any way since the fork. */
  private async isTouched(own: Pick<InodeLine, 'ino'>): Promise<boolean> {
    return await this.changeOf(own) === 'local';
  }

  /** A doubtful change is kept only as a conflict, which names its path. */
  private async changeOf({ ino }: Pick<InodeLine, 'ino'>): Promise<'none' | 'doubtful' | 'local'> {
    const { isLoaded, lastSharedSeq, coveredSeq } = this.fork;
    const row = await this.stats.get(BigInt(ino)).catch(() => null);
    // Single calls cannot read the meta seq of a symlink or a special file, and leave it 0.
    const metaSeq = row?.stat.metaSeq ?? 0n;
    if (row === null || (metaSeq === 0n && !row.isAtomic)) return 'local';
    if (metaSeq > lastSharedSeq) return 'local';
    if (metaSeq <= coveredSeq) return 'none';

    // A snapshot can have changes that its catalogue lacked. The rollback came after the last part.
    const timeMs = this.lastSharedMs;
    const changedMs = Number(row.posix.ctimeNs / 1_000_000n);
    if (!isLoaded) return this.ctx.now() < timeMs || changedMs > timeMs ? 'local' : 'none';

    // Either a rollback has preceded the load, or the clock was ahead.
    return this.followsHead(changedMs) ? 'doubtful' : 'none';
  }

  private async baseEntry(path: Buffer): Promise<Entry | null> {
    return await this.base?.lookup(splitPath(withoutAsideSuffix(path))) ?? null;
  }

  private async lineAt(path: Buffer): Promise<InodeLine | null> {
    const ino = await this.slots.run(async () => {
      await using inode =
        await unless(this.ctx.volume.openPath(path), 'ENOTDIR', 'ELOOP', 'ENAMETOOLONG', 'EXDEV');
      return inode?.ino;
    });
    return ino === undefined ? null : this.lineOf(ino);
  }

  private async ofInode(ino: bigint): Promise<Newer[]> {
    if (this.shared.has(Number(ino)) || this.superseded.has(Number(ino))) return [];
    const paths = await userPaths(this.ctx.volume, ino);
    const own = paths.length === 0 ? null : await this.lineOf(ino);
    if (own === null || await this.mayBeLeftOut(own) || await this.isLocal(own)) return [];

    const deleted: Newer[] = [];
    for (const path of paths) {
      if (this.isByPath && !await this.isUntouched(own, path, null)) continue;
      if (await this.provesDeletion(own, path)) deleted.push({ kind: 'deleted', path });
      else this.mayKeepDeleted = true;
    }
    return deleted;
  }
}
