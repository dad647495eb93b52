/**
 * Checks the online files of a dump that was loaded beside its old data device. Any of them may
 * have been released, rewritten or deleted since, and its blocks given to another file.
 *
 *   its bytes             the catalogue since the dump             outcome
 *   match their record    -                                        it stays
 *   differ from it        has the record's copy                    released
 *   differ, or no record  has another version with a copy          replaced
 *   differ, or no record  has deleted it                           quarantined
 *   have no record        has no version with a copy               unverified
 *   have no record        is older than they are                   unverified
 *   have no record        may lack the file's line                 unverified
 *
 * Invariants
 *   - it runs before the volume owns the archive, so no agent copies such bytes as a new version
 *   - bytes that leave a file are kept in the quarantine: they can be a later write without a copy
 */
import { inBatches, mapAhead } from '../../util/async.js';
import { describeOpen } from '../catalogue/describe.js';
import type { InodeLine } from '../catalogue/line.js';
import { currentRecord } from '../catalogue/records.js';
import type { Entry, Snapshot } from '../catalogue/snapshot.js';
import { releaseReused } from '../reclaim/release.js';
import { unless } from '../restore/directory.js';
import { Report, reasonOf } from '../restore/report.js';
import type { Item, Step } from '../restore/steps.js';
import { childItem } from '../restore/steps.js';
import { syncTree } from '../restore/sync_tree.js';
import { inParent, splitPath } from '../restore/tree.js';
import { rethrowIfFatal } from '../restore/tree_writer.js';
import { differsFrom } from '../stage/conflict.js';
import { START } from '../state/cursor.js';
import type { Context } from '../store/context.js';
import { typeOf } from '../volume/file_type.js';
import { InodeBatch } from '../volume/inode_batch.js';
import { isStatePath } from '../volume/state_paths.js';
import type { InodeStat } from '../volume/volume.js';
import type { Fork } from './fork.js';
import { provesDeletions } from './fork.js';
import { isSameInode } from './newer.js';
import type { AdoptedTree } from './roll_forward.js';

/** Files that share one pass over the snapshot. */
const BATCH_FILES = 50_000;
const DIFFERED = 'its blocks were overwritten or reused after the dump';
const DOUBTFUL = 'its blocks may have been reused after the dump';

export interface Suspect {
  path: Buffer;
  outcome: 'released' | 'replaced' | 'quarantined' | 'unverified';
  reason: string;
}

interface Doubt {
  own: InodeLine;
  paths: Buffer[];
  /** It differs from its record. */
  isWrong: boolean;
  /** The file in the catalogue, or the one that has taken its name. */
  later?: Pick<Entry, 'inode'> | undefined;
  /** The archive has no version that its bytes could supersede. */
  isUnarchived?: boolean;
  /** It was written after the catalogue, as when a repair has lost the manager's state. */
  isNewer?: boolean;
  savedAs?: string;
}

function isWrittenAfter({ crtime, ctime, mtime }: InodeLine, timeMs: number): boolean {
  const isAfter = (ns: bigint): boolean => ns / 1_000_000n > timeMs;
  return isAfter(crtime) || (isAfter(mtime) && isAfter(ctime));
}

/** The steps that put the later version at each path of the file. */
export function* stepsFor({ isNewer, later, own, paths }: Omit<Doubt, 'isWrong'>,
  lastNumber: number): Generator<Step> {
  if (later === undefined || isNewer === true) return;
  for (const path of paths) {
    const items: Item[] = [];
    for (const name of splitPath(path)) {
      const entry = { ...later, name, nlink: paths.length };
      items.push(childItem(items.at(-1) ?? null, entry, lastNumber));
    }
    const leaf = items.pop() as Item;
    const dir = own.links.find(({ name }) => name.equals(leaf.name))?.dir ?? 0;
    for (const item of items) yield { kind: 'enter', item: { ...item, role: 'existing' } };
    yield { kind: 'leaf', item: { ...leaf, dir } };
    for (const item of items.reverse()) yield { kind: 'leave', item };
  }
}

export class BlockCheck {
  private readonly ctx: Context;
  private errors = 0;

  /** @param snapshot null if no part was written after the dump */
  constructor(private readonly tree: AdoptedTree, private readonly snapshot: Snapshot | null,
    private readonly fork: Fork, private readonly onSuspect: (suspect: Suspect) => void) {
    this.ctx = tree.pins.ctx;
  }

  /** Reads all online data that has a record. @returns the number of files with an error */
  async run(): Promise<number> {
    for await (const batch of inBatches(this.doubts(), BATCH_FILES)) {
      const doubts = await this.withLater(batch);
      await this.replace(doubts);
      for (const doubt of doubts) await this.guarded(doubt.paths, () => this.conclude(doubt));
    }
    return this.errors;
  }

  private async *doubts(): AsyncGenerator<Doubt> {
    const { clock, state, volume } = this.ctx;
    const positions = volume.inodes(START, await state.settle(clock));
    const batch = new InodeBatch(this.ctx);
    const checks = mapAhead(positions, batch.parallel, ({ ino }) =>
      batch.singleIf(ino, async (file) => this.hasOldBlocks(await file.stat()),
        () => this.check(ino)));
    let done = 0;
    for await (const doubt of checks) {
      this.tree.recovery.progress.count('inodes compared', ++done);
      if (doubt !== null) yield doubt;
    }
  }

  private hasOldBlocks({ onlineBlocks, dataSeq }: InodeStat): boolean {
    return onlineBlocks > 0 && dataSeq <= this.fork.lastSharedSeq;
  }

  private async check(ino: bigint): Promise<Doubt | null> {
    const { ctx, tree: { pins, quarantine } } = this;
    await using file = await ctx.volume.open(ino);
    if (file?.posix.type !== 'file') return null;
    const stat = await file.stat();
    if (!this.hasOldBlocks(stat)) return null;
    const paths = (await ctx.volume.paths(ino)).filter((path) => !isStatePath(path));
    const own = (await describeOpen(ctx.volume, file))?.inode;
    if (own === undefined || paths.length === 0) return null;
    const record = currentRecord(own);
    if (record === null) {
      const isNewer = isWrittenAfter(own, this.snapshot?.chain.head.timeMs ?? 0);
      return { own, paths, isWrong: false, isNewer };
    }
    return await this.guarded(paths, async () => {
      const isWrong = await differsFrom(ctx, file, record);
      // A segment that is only partly online cannot be hashed.
      if (!isWrong && stat.offlineBlocks === 0) return null;
      if (!await pins.canPin(record)) return { own, paths, isWrong };
      const savedAs = isWrong ? await unless(quarantine.copy(file), 'ENOSPC') : '';
      if (savedAs === null || !await releaseReused(pins, file, record, stat.dataVersion)) {
        return { own, paths, isWrong };
      }
      if (isWrong) {
        this.note(paths, 'released', `${DIFFERED}; it is now staged from its copy, and those `
          + `blocks are kept as ${savedAs}`);
      }
      return null;
    });
  }

  /** Leaves out the files that a later catalogue shows as neither changed nor released. */
  private async withLater(doubts: readonly Doubt[]): Promise<Doubt[]> {
    const { snapshot } = this;
    if (snapshot === null) return [...doubts];
    const byIno = new Map(doubts.map((doubt) => [doubt.own.ino, doubt]));
    for await (const entry of snapshot.placed()) {
      const doubt = byIno.get(entry.inode.ino);
      if (doubt === undefined || !isSameInode(doubt.own, entry.inode)) continue;
      // Files that were created together can share a crtime, and swap their numbers in a rebuild.
      const hasName = doubt.own.links.some(({ name }) => name.equals(entry.name));
      if (this.fork.isRenumbered && !hasName) continue;
      doubt.later = entry;
      const { version } = entry.inode;
      const isIntact = version < doubt.own.version ? !this.fork.isLoaded
        : version === doubt.own.version && currentRecord(entry.inode) === null;
      if (isIntact && !doubt.isWrong) byIno.delete(entry.inode.ino);
    }
    for (const doubt of [...byIno.values()].filter(({ later }) => later === undefined)) {
      // Without a load, the file can be newer than the catalogue.
      if (!this.fork.isLoaded && !doubt.isWrong) byIno.delete(doubt.own.ino);
      const entry = await snapshot.lookup(splitPath(doubt.paths[0] as Buffer));
      if (entry !== null && typeOf(entry.inode) === 'file') doubt.later = entry;
    }
    return [...byIno.values()];
  }

  private async replace(doubts: readonly Doubt[]): Promise<void> {
    const { snapshot, tree: { recovery, root, holdings, pins, quarantine } } = this;
    const byIno = new Map(doubts.map((doubt) => [doubt.own.ino, doubt]));
    await syncTree(recovery, {
      top: root, holdings, data: pins, overwrite: 'always', isReplica: true,
      report: new Report(recovery.err),
      steps: () => doubts.flatMap((each) => [...stepsFor(each, snapshot?.chain.head.number ?? 0)]),
      async mayReplace(old, { refusal }) {
        const doubt = byIno.get(Number((await old.inode()).ino));
        if (doubt === undefined) return false;
        doubt.isUnarchived = refusal?.kind === 'not_archived';
        if (refusal === null) doubt.savedAs = await quarantine.link(old);
        return refusal === null;
      },
    });
  }

  private async conclude(doubt: Doubt): Promise<void> {
    const [{ ctx, tree: { root, quarantine } }, { own, paths, isWrong }] = [this, doubt];
    const why = isWrong ? DIFFERED : DOUBTFUL;
    const isUnknown = doubt.later === undefined &&
      (this.snapshot === null || !provesDeletions(this.snapshot, this.fork));
    if (!isWrong && doubt.savedAs === undefined && (isUnknown ||
      doubt.isNewer === true || doubt.isUnarchived === true ||
      ctx.place({ ...own, paths }).copies.length === 0)) {
      this.note(paths, 'unverified', `${why}, and it has no copy to compare with; check it`);
      return;
    }
    const left = (await ctx.volume.paths(BigInt(own.ino))).filter((path) => !isStatePath(path));
    for (const path of left) {
      await inParent(root, splitPath(path), async (parent, name) => {
        await using file = await parent.openEntry(name);
        doubt.savedAs = await quarantine.link(file);
        await parent.unlink(name);
      });
    }
    if (left.length === 0) {
      this.note(paths, 'replaced', `${why}; it now has its last archived version, and those `
        + `blocks are kept as ${doubt.savedAs}`);
    } else {
      this.note(paths, 'quarantined', `${why}; it was moved to ${doubt.savedAs}: check it there, `
        + "or use 'scoutfs archive restore PATH'");
    }
  }

  private note([path]: readonly Buffer[], outcome: Suspect['outcome'], reason: string): void {
    this.onSuspect({ path: path as Buffer, outcome, reason });
  }

  private guarded<T>(paths: readonly Buffer[], work: () => Promise<T>): Promise<T | null> {
    return work().catch((e: unknown) => {
      rethrowIfFatal(e);
      this.errors++;
      this.note(paths, 'unverified', `${DOUBTFUL}, and it stays as it is: ${reasonOf(e)}`);
      return null;
    });
  }
}
