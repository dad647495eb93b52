/**
 * Compares an existing inode with a version from the catalogue.
 *
 * Invariants
 *   - timestamps are no evidence: online data is hashed, and offline data is judged by the hashes
 *     in the record of its data version
 *   - a range is read only if it has just been seen online, so comparing stages nothing
 *   - an offline file is equal only if its own record still leads to the data
 */
import { timestampOf } from '../../api/file.js';
import type { Pipeline } from '../../env/pipeline.js';
import type { InodeLine } from '../catalogue/line.js';
import { hasData } from '../catalogue/records.js';
import { isZero } from '../format/tasks.js';
import { clip, zeroRanges } from '../stage/stage_plan.js';
import { hashFor, runsOf } from '../state/piece_hashes.js';
import type { FileRecord, Segment } from '../state/record.js';
import {
  CONFLICT, decodeRecord, hasSameBytes, recordFor, recordIds, recordName,
} from '../state/record.js';
import type { Extent } from '../volume/volume.js';
import { unless } from './directory.js';
import type { Holdings } from './holdings.js';
import type { TreeFile, TreeStat } from './tree.js';
import type { TreeOptions } from './tree_rules.js';

const S_IFMT = 0o170000;

type Archive = Pick<TreeOptions, 'holdings' | 'piecesOf'>;

export const hasType = (mode: number | bigint, inode: InodeLine): boolean =>
  ((Number(mode) ^ inode.mode) & S_IFMT) === 0;

async function hasHash(pipeline: Pipeline, file: TreeFile, segment: Segment): Promise<boolean> {
  const { offset, length, sha256 } = segment;
  const hash = hashFor(pipeline, segment, true);
  for await (const chunk of file.read(offset, length)) {
    hash.update(chunk);
    await hash.ready();
  }
  return await hash.digest() === sha256;
}

/** A regular file in the destination. */
export class ExistingFile implements AsyncDisposable {
  /** @param more null on another file system than scoutfs */
  private constructor(readonly file: TreeFile, private readonly stat: TreeStat,
    private readonly more: Awaited<ReturnType<TreeFile['stat']>> | null) {}

  /** @returns null if it is leased or unreadable, and so cannot be shown to be equal */
  static async open(entry: TreeFile, stat: TreeStat, isScoutfs: boolean):
  Promise<ExistingFile | null> {
    const file = await unless(entry.reopen(), 'EAGAIN', 'EACCES');
    try {
      return file && new ExistingFile(file, stat, isScoutfs ? await file.stat() : null);
    } catch (e) {
      await file?.close();
      throw e;
    }
  }

  get isOffline(): boolean {
    return (this.more?.offlineBlocks ?? 0n) > 0n;
  }

  /** Whether the line describes this very inode. */
  isInodeOf(line: InodeLine): boolean {
    return Number(this.stat.ino) === line.ino && this.hasCrtimeOf(line);
  }

  /** A rebuild keeps crtime, and only root can set it. */
  hasCrtimeOf({ crtime }: InodeLine): boolean {
    const { sec, nsec } = timestampOf(crtime);
    return this.more?.crtime.sec === sec && this.more.crtime.nsec === nsec;
  }

  /** Whether nothing has written to the inode since that line. */
  isVersionOf(line: InodeLine): boolean {
    return this.isInodeOf(line) && this.more?.dataVersion === line.version &&
      this.more.dataSeq === line.dataSeq && this.stat.size === line.size;
  }

  async hasConflict(): Promise<boolean> {
    return this.more !== null && await this.file.getXattr(CONFLICT) !== null;
  }

  /** @param record that of the line's contents, if they have one */
  async hasContents(line: InodeLine, record: FileRecord | null, archive: Archive):
  Promise<boolean> {
    if (this.stat.size !== line.size || (record === null && hasData(line))) return false;
    return await unless(this.matches(record, archive), 'EIO', 'EUCLEAN') ?? false;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.file.close();
  }

  private async matches(record: FileRecord | null, archive: Archive): Promise<boolean> {
    const { file, more } = this;
    const { holdings } = archive;
    const { pipeline } = holdings.recovery.pool;
    if (this.isOffline && !await this.isRecorded(record, holdings)) return false;
    if (more?.onlineBlocks === 0n && this.isOffline) return true;
    for (const segment of record?.segments ?? []) {
      const isSame = await this.isOnline(segment) ? await hasHash(pipeline, file, segment)
        : await this.isRecorded(record, holdings) && await this.onlinePiecesMatch(segment, archive);
      if (!isSame) return false;
    }
    return await this.isZeroOutside(pipeline, record) &&
      (more === null || (await file.stat()).dataVersion === more.dataVersion);
  }

  /** An agent can release the file while an earlier range is read. */
  private async isOnline(range: Segment): Promise<boolean> {
    const { file, more } = this;
    return more === null || (await file.stat()).offlineBlocks === 0n ||
      clip(await file.listExtents(), 'offline', range).length === 0;
  }

  private async onlinePiecesMatch(segment: Segment, { holdings, piecesOf }: Archive):
  Promise<boolean> {
    const { file } = this;
    const { pipeline } = holdings.recovery.pool;
    const { offlineBlocks } = await file.stat();
    const extents = await file.listExtents();
    if (piecesOf === undefined || clip(extents, 'online', segment).length === 0) return true;

    const online =
      (await piecesOf(segment)).filter((piece) => clip(extents, 'offline', piece).length === 0);
    for (const run of runsOf(online, Infinity)) {
      // Listing the extents for every run would take quadratic time.
      const isOnline = (await file.stat()).offlineBlocks === offlineBlocks ||
        await this.isOnline(run);
      if (isOnline && !await hasHash(pipeline, file, run)) return false;
    }
    return true;
  }

  private async isZeroOutside(pipeline: Pipeline, record: FileRecord | null): Promise<boolean> {
    const size = Number(this.stat.size);
    const ranges = zeroRanges(record, size);
    if (ranges.length === 0) return true;
    // Other file systems show dirty pages in their extents only after writeback.
    if (this.more === null) await this.file.sync();
    const extents: Extent[] = await unless(this.file.listExtents(), 'EOPNOTSUPP', 'ENOTTY')
      ?? [{ offset: 0, length: size, state: 'online' }];
    for (const { offset, length } of ranges.flatMap((range) => clip(extents, 'online', range))) {
      for await (const chunk of this.file.read(offset, length)) {
        if (!await isZero(pipeline, chunk)) return false;
      }
    }
    return true;
  }

  /** Whether staging would give the file the bytes of a record. */
  private async isRecorded(wanted: FileRecord | null, holdings: Holdings): Promise<boolean> {
    const [names, records]: [string[], FileRecord[]] = [[], []];
    for await (const name of this.file.hiddenXattrs()) names.push(name.toString('latin1'));
    for (const id of recordIds(names)) {
      const value = await this.file.getXattr(recordName(id));
      if (value !== null) records.push(decodeRecord(id, value));
    }
    const own = this.more && recordFor(records, this.more);
    if (own === null || wanted === null || !hasSameBytes(own, wanted)) return false;
    if (await holdings.needsUnknownCopy(own)) return false;
    return own.segments.every(({ container }, i) => container === wanted.segments[i]?.container) ||
      (await holdings.availability(own)).reach === 'reachable';
  }
}
