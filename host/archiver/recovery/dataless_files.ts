/**
 * The files that have neither an online block nor a record of their data, because they had no copy
 * when they were dumped for `load-metadata --offline`. As in a rebuild, such a file gets its last
 * archived version, or is left out. With its name, size and mtime it would look complete to rsync.
 *
 * Invariants
 *   - a file is replaced or removed only while it still lacks its data
 *   - unless it is exempt, it is reported first, because a second run cannot tell what it was
 */
import { pathText } from '../../env/os/path_bytes.js';
import { LINE_PARTS, describeRow } from '../catalogue/describe.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import type { InodeLine } from '../catalogue/line.js';
import { recordsOf } from '../catalogue/records.js';
import { rethrowIfFatal } from '../restore/fatal_errors.js';
import { encodeNames } from '../restore/item_text.js';
import { Report } from '../restore/report.js';
import type { Steps } from '../restore/steps.js';
import { syncTree } from '../restore/sync_tree.js';
import { inParent, splitPath } from '../restore/tree.js';
import { Versions } from '../restore/versions.js';
import type { Rows } from '../spill/rows.js';
import type { SpillMap } from '../spill/spill_map.js';
import { hasJumped } from '../state/counters.js';
import { START } from '../state/cursor.js';
import { RECORD_PARTS, recordFor, recordsIn } from '../state/record.js';
import type { Row } from '../volume/row.js';
import { rowOf } from '../volume/row.js';
import { mapRows, withOpen } from '../volume/row_pages.js';
import type { Volume } from '../volume/volume.js';
import type { LossListener } from './check_files.js';
import { userPaths } from './quarantine.js';
import type { Suspect } from './reused_blocks.js';
import { stepsFor } from './reused_blocks.js';
import type { AdoptedTree } from './roll_forward.js';

const REPLACED = "the dump's version had no copy; it gets its last archived version";
const REMOVED = 'its data had no copy and is lost, so the file is removed';

export interface DatalessListener extends LossListener {
  onSuspect: (suspect: Suspect) => void;
  /** Runs before a reported file is removed or replaced. */
  beforeLoss: () => Promise<void>;
}

export interface Dataless {
  own: InodeLine;
  paths: Buffer[];
}

/** It needs `RECORD_PARTS`. */
export function lacksData(row: Row | null): boolean {
  if (row?.posix.type !== 'file') return false;
  const { stat } = row;
  return stat.offlineBlocks > 0 && stat.onlineBlocks === 0 &&
    recordFor(recordsIn(row), stat) === null;
}

async function stillLacksData(volume: Volume, ino: bigint): Promise<boolean> {
  return lacksData(await withOpen(volume, ino, (file) => rowOf(volume, file, RECORD_PARTS)));
}

/** A file that was staged after the load has a later meta seq, and a record. */
function isOnlineSinceDump(row: Row | null, seq: bigint): boolean {
  if (row?.posix.type !== 'file') return false;
  const { stat } = row;
  if (stat.onlineBlocks === 0 || !hasJumped(stat.dataSeq, seq)) return false;

  return hasJumped(stat.metaSeq, seq) || recordFor(recordsIn(row), stat) === null;
}

async function datalessFile(volume: Volume, ino: bigint): Promise<Dataless | null> {
  const row = await withOpen(volume, ino, (file) => rowOf(volume, file, LINE_PARTS));
  if (!lacksData(row)) return null;
  const own = describeRow(row)?.inode;
  const paths = await userPaths(volume, ino);
  return own === undefined || paths.length === 0 ? null : { own, paths };
}

export class DatalessFiles {
  /** Some file has been online since before a load, so that load has taken no data. */
  hasDumpedBlocks = false;
  private readonly volume: Volume;
  private readonly files: Rows<[paths: string], Dataless>;
  /** The lines of their last archived versions, by inode number. */
  private readonly replacements: SpillMap<InodeLine>;
  private readonly replaceable = new InoBitmap();
  /** Those for which the catalogue has no usable version at all. */
  private readonly unarchived = new InoBitmap();

  constructor(private readonly tree: AdoptedTree) {
    this.volume = tree.pins.ctx.volume;
    this.files = tree.recovery.newRows();
    this.replacements = tree.recovery.newMap();
  }

  get isEmpty(): boolean {
    return this.files.count === 0;
  }

  /** Finds the files and their last archived versions. It changes nothing. */
  async find(): Promise<void> {
    const { volume, tree: { recovery, holdings, pins: { ctx } } } = this;
    const seq = await ctx.state.settle(ctx.clock);
    const found = mapRows(ctx, volume.inodes(START, seq), RECORD_PARTS, async ({ ino, row }) => {
      if (isOnlineSinceDump(row, seq)) this.hasDumpedBlocks = true;
      return lacksData(row) ? await datalessFile(volume, ino) : null;
    });
    for await (const file of found) {
      if (file !== null) await this.files.add([encodeNames(file.paths)], file);
    }

    await using versions = new Versions(recovery, holdings, 'restore');
    await versions.plan(this.steps(() => true));
    for await (const { own, paths } of this.all()) {
      const { inode, refusal, awaitsTarget } =
        await versions.leafOf({ name: paths[0] as Buffer, nlink: paths.length, inode: own });
      if (refusal?.kind === 'not_archived') this.unarchived.add(own.ino);
      if (refusal !== null || awaitsTarget || this.replaceable.has(own.ino)) continue;

      this.replaceable.add(own.ino);
      await this.replacements.set(String(own.ino), inode);
    }
  }

  all(): AsyncGenerator<Dataless, void, undefined> {
    return this.files.under();
  }

  replacementOf(ino: number): Promise<InodeLine | undefined> {
    return this.replacements.get(String(ino));
  }

  /**
   * Removes the files without any archived version.
   * @param lost those whose data nothing else can have
   * @returns the number of files, without the exempt ones
   */
  async removeUnarchived(lost: InoBitmap, listener: DatalessListener): Promise<number> {
    const { recovery } = this.tree;
    const reported = new InoBitmap();
    for await (const { own, own: { ino }, paths } of this.all()) {
      if (!this.unarchived.has(ino) || !lost.has(ino)) continue;
      if (!await stillLacksData(this.volume, BigInt(ino))) continue;

      if (recordsOf(own).length === 0 && recovery.exempt?.has(own, paths) === true) {
        recovery.exempt.count(ino);
        await this.remove(BigInt(ino));
        continue;
      }

      await listener.onLoss(BigInt(ino), REMOVED);
      for (const path of paths.slice(1)) recovery.loss(`${pathText(path)}: ${REMOVED}`);
      reported.add(ino);
    }
    if (reported.size > 0) {
      listener.syncLosses?.();
      await listener.beforeLoss();
    }

    let count = 0;
    for (const ino of reported) if (await this.remove(BigInt(ino))) count++;
    return count;
  }

  /** Gives the files their last archived versions. @returns the number of problems */
  async replace({ onSuspect, beforeLoss }: DatalessListener): Promise<number> {
    const { volume, replaceable, tree: { recovery, root, holdings, pins } } = this;
    if (replaceable.size === 0) return 0;

    const report = new Report(recovery);
    const reported = new InoBitmap();
    await syncTree(recovery, {
      top: root, holdings, report, data: pins, overwrite: 'always', isReplica: true,
      refusals: this.tree.refusals,
      steps: () => this.steps((ino) => replaceable.has(ino)),
      async mayReplace(old, { newest, refusal, awaitsTarget }) {
        const file = await datalessFile(volume, (await old.inode()).ino);
        if (refusal !== null || awaitsTarget || file?.own.ino !== newest.ino) return false;

        if (!reported.has(newest.ino)) {
          onSuspect({ path: file.paths[0] as Buffer, outcome: 'replaced', reason: REPLACED });
        }
        reported.add(newest.ino);
        await beforeLoss();
        return true;
      },
    });
    return report.problemCount;
  }

  private async *steps(isWanted: (ino: number) => boolean): Steps {
    const position = this.tree.recovery.history.parts.at(-1)?.position ?? 0;
    for await (const file of this.all()) {
      if (!isWanted(file.own.ino)) continue;
      yield* stepsFor({ later: { inode: file.own }, ...file }, position);
    }
  }

  /** @returns whether it has removed the file */
  private async remove(ino: bigint): Promise<boolean> {
    const { volume, tree: { recovery, root } } = this;
    for (const path of await volume.paths(ino)) {
      await inParent(root, splitPath(path), async (parent, name) => {
        await using entry = await parent.openEntry(name);
        const isUnchanged = (await entry.inode()).ino === ino && await stillLacksData(volume, ino);
        if (isUnchanged) await parent.unlink(name);
      }).catch((e: unknown) => {
        rethrowIfFatal(e);
        const reason = this.tree.refusals.reasonOf(e);
        recovery.loss(`${pathText(path)}: cannot remove it: ${reason}; delete it yourself`);
      });
    }
    return (await volume.paths(ino, 1)).length === 0;
  }
}
