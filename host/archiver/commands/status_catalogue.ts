/**
 * Finds the oldest change that the catalogue lacks, for `status`. It reads the names of the
 * journal, the deferred directories, and the first inodes that the meta index has after the
 * catalogue's cursor.
 */
import { listBatches } from '../catalogue/journal.js';
import type { CatalogueState } from '../catalogue/state.js';
import { parsePartKey, partKey } from '../catalogue/part.js';
import { ignoreUnlessFatal, isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { Row } from '../volume/row.js';
import { mapRows, readPosix } from '../volume/row_pages.js';
import { STATE_DIR, isStatePath } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';
import { INO_MAX } from '../volume/volume.js';

const INODES_MAX = 1000;
/** The index is in order of time, so the first changes of a backlog show its age. */
const BACKLOG_CHANGES_MAX = 8;

/** @returns null if the inode is deleted or unreadable */
export async function ctimeMsOf(volume: Volume, ino: bigint): Promise<number | null> {
  const posix = await readPosix(volume, ino).catch(ignoreUnlessFatal);
  return posix ? Number(posix.ctimeNs / 1_000_000n) : null;
}

/** A rebuild creates the state directory, and gives the files their old ctimes. */
export async function stateCreatedMs(volume: Volume): Promise<number> {
  await using dir = await volume.openPath(STATE_DIR);
  return Number(((await dir?.stat())?.crtimeNs ?? 0n) / 1_000_000n);
}

export class CatalogueLag {
  /** A directory that keeps changing has been behind since it was first seen. */
  private last: { head: string | null; sinceMs: number } = { head: null, sinceMs: Infinity };
  /** The same for each deferred directory, until it is listed. */
  private deferredMs = new Map<string, number>();

  constructor(private readonly ctx: Context) {}

  /** @returns Infinity if the catalogue has every committed change */
  async sinceMs(committedSeq: bigint): Promise<number> {
    const { catalogue, policy, volume } = this.ctx;
    if (policy.targets.length === 0) return Infinity;
    const state = await catalogue.state();
    if (state.head !== this.last.head || this.last.sinceMs === Infinity) {
      this.last = { head: state.head, sinceMs: await this.oldestInode(state, committedSeq) };
    }
    const oldestMs = Math.min(this.last.sinceMs, await this.oldestDeferred(state));
    return (await listBatches(volume))
      .reduce((min, { sinceMs }) => Math.min(min, sinceMs), oldestMs);
  }

  private timeOfPart(id: string | null): number {
    return parsePartKey(partKey(id ?? ''))?.timeMs ?? this.ctx.archive.created;
  }

  /** The cursor has passed these directories, but no part has their deletions. */
  private async oldestDeferred({ head, deferred }: CatalogueState): Promise<number> {
    const [{ volume }, times] = [this.ctx, new Map<string, number>()];
    for (const [dir, seq] of deferred) {
      const key = `${dir} ${seq}`;
      times.set(key, this.deferredMs.get(key) ??
        Math.min(this.timeOfPart(head), await ctimeMsOf(volume, BigInt(dir)) ?? Infinity));
    }
    this.deferredMs = times;
    return times.size === 0 ? Infinity
      : Math.max(Math.min(...times.values()), await stateCreatedMs(volume));
  }

  private async oldestInode({ head, cursor, failed }: CatalogueState, committedSeq: bigint):
  Promise<number> {
    const { ctx, ctx: { volume } } = this;
    const partMs = this.timeOfPart(head);
    const inos = failed.map(BigInt);
    for await (const { ino } of volume.inodes(cursor, committedSeq)) {
      if (!ctx.state.isOwnInode(ino) && inos.push(ino) >= INODES_MAX) break;
    }
    const timeOf = async (ino: bigint, row: Row | null): Promise<number | null> => {
      const posix = row?.posix ?? await readPosix(volume, ino);
      if (posix === null) return null;

      const changedMs = Number(posix.ctimeNs / 1_000_000n);
      // Reads, staging and release move a file in the index, and leave its line as it is.
      const isKnown =
        cursor.ino === INO_MAX && changedMs <= partMs && !failed.includes(Number(ino));
      if (isKnown) return null;

      const [path] = row?.paths ?? await volume.paths(ino, 1);
      return path !== undefined && isStatePath(path) ? null : changedMs;
    };
    // A whole row from an open inode would fail under a lease.
    const times = mapRows(ctx, inos, { batchOnly: true, paths: true }, (read) =>
      timeOf(read.ino, read.rowOrNull).catch((e: unknown) => {
        if (isFatal(e)) throw e;
        return partMs;
      }));
    let [oldestMs, changes] = [Infinity, 0];
    for await (const timeMs of times) {
      if (timeMs === null) continue;
      oldestMs = Math.min(oldestMs, timeMs);
      if (++changes >= failed.length + BACKLOG_CHANGES_MAX && inos.length >= INODES_MAX) break;
    }
    if (oldestMs === Infinity && inos.length >= INODES_MAX) oldestMs = partMs;
    return Math.max(oldestMs, await stateCreatedMs(volume));
  }
}
