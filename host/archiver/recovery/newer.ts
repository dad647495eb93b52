/**
 * Compares a volume with a catalogue that was written after their fork (`fork.ts`). A dump keeps
 * inode numbers, so a rename is recognized as such. Across a rebuild, files are matched by path.
 * Memory is a few bits per inode, and 8 bytes for each file that a loaded dump lacks.
 *
 * Invariants
 *   - it changes nothing and reads no data: contents are compared by their data version
 *   - what was created or written here since the fork is never taken for outdated or deleted
 */
import { hash } from 'node:crypto';
import { mapAhead } from '../../util/async.js';
import { U64Set } from '../../util/u64_set.js';
import { ledgerIn } from '../catalogue/adopt.js';
import { describe } from '../catalogue/describe.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import type { InodeLine } from '../catalogue/line.js';
import { currentRecord, hasData } from '../catalogue/records.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import { restoredXattrs } from '../restore/attributes.js';
import { hasType } from '../restore/compare.js';
import { unless } from '../restore/directory.js';
import { joinPath } from '../restore/listed.js';
import { namesOf } from '../restore/report.js';
import type { Item, Steps } from '../restore/steps.js';
import { allSteps } from '../restore/steps.js';
import { START } from '../state/cursor.js';
import { containerTimeMs } from '../state/ledger.js';
import type { Context } from '../store/context.js';
import { typeOf } from '../volume/file_type.js';
import { InodeBatch } from '../volume/inode_batch.js';
import { isStatePath } from '../volume/state_paths.js';
import type { Fork } from './fork.js';
import { provesDeletions } from './fork.js';

export interface Newer {
  kind: 'created' | 'changed' | 'renamed' | 'deleted';
  path: Buffer;
  /** With `renamed`: its path in the volume. */
  from?: Buffer;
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

function hasChanged(own: InodeLine, { inode, nlink }: Item): boolean {
  const [ours, theirs] = [restoredXattrs(own, true), restoredXattrs(inode, true)];
  return (['mode', 'uid', 'gid', 'project', 'retention', 'version', 'size'] as const)
    .some((key) => own[key] !== inode[key]) || own.links.length !== nlink ||
    (typeOf(inode) !== 'directory' && own.mtime !== inode.mtime) || ours.size !== theirs.size ||
    [...ours].some(([name, value]) => theirs.get(name)?.equals(value) !== true);
}

export class Difference {
  /** By the catalogue's inode numbers: those that the volume has under the same number. */
  readonly shared = new InoBitmap();
  /** By the catalogue's inode numbers: those that the volume lacks, or has in another state. */
  readonly outdated = new InoBitmap();
  /** Those of `shared` that lack one of the catalogue's directory entries. */
  readonly moved = new InoBitmap();
  /** The volume's inodes at a path for which the catalogue has another inode. */
  private readonly superseded = new InoBitmap();
  /** The fingerprints of the catalogue's files whose inodes a loaded dump lacks. */
  private lacking = new U64Set();
  private readonly batch: InodeBatch;

  constructor(private readonly ctx: Context, readonly snapshot: Snapshot, readonly fork: Fork) {
    this.batch = new InodeBatch(ctx);
  }

  async *steps(): Steps {
    if (this.snapshot.root !== null) yield* allSteps(this.snapshot, this.snapshot.root);
  }

  /** An inode of the volume as it is now. */
  async lineOf(ino: number | bigint): Promise<InodeLine | null> {
    return (await describe(this.batch, Number(ino)))?.inode ?? null;
  }

  /** Those outside the quarantine and the rest of the manager's state. */
  async pathsOf(ino: bigint): Promise<Buffer[]> {
    return (await this.ctx.volume.paths(ino)).filter((path) => !isStatePath(path));
  }

  /** Whether an inode of the volume was created or written since the fork. */
  async isLocal(own: InodeLine): Promise<boolean> {
    const { fork, snapshot } = this;
    const isAfterHead = (ns: bigint): boolean =>
      !this.shared.has(own.ino) && ns / 1_000_000n > snapshot.chain.head.timeMs;
    if (typeOf(own) === 'file') {
      // A rebuild leaves out data without a copy, so the other volume has never had it.
      const isUnseen = fork.isRenumbered && !fork.isLoaded && hasData(own) &&
        !wasCopiedBy(own, snapshot.chain.head.timeMs);
      if (isUnseen || isAfterHead(own.crtime)) return true;
      // Unlike a load, a snapshot rollback leaves no gap in the seqs, so only the time shows it.
      const isAfterRollback = !fork.isLoaded && own.dataSeq > fork.coveredSeq &&
        own.mtime <= own.ctime && own.mtime / 1_000_000n > snapshot.chain.head.timeMs;
      if (own.dataSeq <= fork.lastSharedSeq && !isAfterRollback) return false;
      // The check for reused blocks leaves a renamed file's later version under its former name.
      if (!this.shared.has(own.ino) && this.lacking.has(fingerprintOf(own))) return false;
      // A file that `adopt` has created as released has a container that the catalogue knows.
      const record = currentRecord(own);
      const id = record?.version === own.version ? record.segments[0]?.container : undefined;
      return id === undefined || this.shared.has(own.ino) || await ledgerIn(snapshot, id) === null;
    }
    if (typeOf(own) !== 'directory') return isAfterHead(own.mtime);
    await using directory = await this.ctx.volume.open(BigInt(own.ino));
    return ((await directory?.stat())?.dataSeq ?? 0n) > fork.lastSharedSeq ||
      isAfterHead(own.crtime);
  }

  /** Whether a file of the catalogue was last written before the fork. */
  isFromBeforeFork(inode: InodeLine): boolean {
    const { coveredMs, coveredSeq, isRenumbered } = this.fork;
    return isRenumbered ? wasCopiedBy(inode, coveredMs) : inode.dataSeq <= coveredSeq;
  }

  /** The bitmaps are complete when it ends. */
  async *find(): AsyncGenerator<Newer, void, undefined> {
    const { batch: { parallel }, ctx: { clock, state, volume } } = this;
    // A lookup sorts the set, so none may happen while it grows.
    const lacking = new U64Set();
    const ofCatalogue = mapAhead(this.steps(), parallel, async ({ kind, item }) =>
      (kind === 'leave' ? [] : await this.ofItem(item, lacking)));
    for await (const found of ofCatalogue) yield* found;
    this.lacking = lacking;
    if (!provesDeletions(this.snapshot, this.fork)) return;
    const positions = volume.inodes(START, await state.settle(clock));
    for await (const found of mapAhead(positions, parallel, ({ ino }) => this.ofInode(ino))) {
      yield* found;
    }
  }

  private async ofItem(item: Item, lacking: U64Set): Promise<Newer[]> {
    const [{ inode, dir, name }, found] = [item, [] as Newer[]];
    const path = joinPath(namesOf(item.place)).subarray(1);
    let own = this.fork.isRenumbered ? null : await this.lineOf(inode.ino);
    const isInPlace = own?.links.some((link) => link.dir === dir && link.name.equals(name));
    const paths = isInPlace === false ? await this.pathsOf(BigInt(inode.ino)) : [];
    if (own !== null && isSameInode(own, inode) && (isInPlace === true || paths.length > 0)) {
      this.shared.add(inode.ino);
      if (isInPlace !== true) this.moved.add(inode.ino);
      if (paths[0] !== undefined && !paths.some((each) => each.equals(path))) {
        found.push(item.nlink > own.links.length ? { kind: 'created', path }
          : { kind: 'renamed', path, from: paths[0] });
      }
    } else {
      own = await this.lineAt(path);
      if (own !== null) this.superseded.add(own.ino);
      // Only the hashes can show whether another inode is equal.
      this.outdated.add(inode.ino);
      const { isLoaded, isRenumbered } = this.fork;
      if (isLoaded && !isRenumbered && typeOf(inode) === 'file') lacking.add(fingerprintOf(inode));
    }
    if (own === null) return [{ kind: 'created', path }];
    const isChanged = !isSameInode(own, inode) || hasChanged(own, item);
    if (isChanged || found.length > 0) this.outdated.add(inode.ino);
    const isOnlyLocal = isChanged && this.isFromBeforeFork(inode) &&
      typeOf(own) === 'file' && await this.isLocal(own);
    if (isChanged && !isOnlyLocal && found[0]?.kind !== 'created') {
      found.push({ kind: 'changed', path });
    }
    return found;
  }

  private async lineAt(path: Buffer): Promise<InodeLine | null> {
    const ino = await this.batch.single(async () => {
      await using inode =
        await unless(this.ctx.volume.openPath(path), 'ENOTDIR', 'ELOOP', 'ENAMETOOLONG', 'EXDEV');
      return inode?.ino;
    });
    return ino === undefined ? null : this.lineOf(ino);
  }

  private async ofInode(ino: bigint): Promise<Newer[]> {
    if (this.shared.has(Number(ino)) || this.superseded.has(Number(ino))) return [];
    const paths = await this.pathsOf(ino);
    const own = paths.length === 0 ? null : await this.lineOf(ino);
    return own === null || await this.isLocal(own) ? []
      : paths.map((path) => ({ kind: 'deleted', path }));
  }
}
