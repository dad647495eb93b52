/**
 * Finds the SHA-256 of whole files, for manifests. A record has it only if one segment covers the
 * file. Any other file is hashed from its online data, or from a copy.
 *
 * Invariants
 *   - a digest describes both the file's present contents and its record: each segment that is read
 *     must match the record, and a file whose record is in doubt gets none
 *   - it starts no read of a segment that has offline blocks, and marks no conflict
 */
import type { Hash } from 'node:crypto';
import { createHash, hash } from 'node:crypto';
import { asScoutfsError, errnoError } from '../../../observe/errors.js';
import { forEachLimit } from '../../../util/async.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import { hasDataOutside, matches } from '../../stage/conflict.js';
import { readArchived } from '../../stage/read_archived.js';
import type { StageService } from '../../stage/stage.js';
import type { FileRecord, Segment } from '../../state/record.js';
import { recordName } from '../../state/record.js';
import { isFatal } from '../../stop.js';
import type { Context } from '../../store/context.js';
import type { FileView, Ledgers } from '../../store/inspect.js';
import { LedgerCache, VIEW_PARTS, inspectRow, protectionIn } from '../../store/inspect.js';
import { isOnline, thawAhead } from '../../store/thaw_ahead.js';
import type { Row } from '../../volume/row.js';
import { rowPages } from '../../volume/row_pages.js';
import type { Inode } from '../../volume/volume.js';
import { whyUnarchived } from './evidence.js';
import type { Result } from './outcome.js';
import { CHANGED_IN_VOLUME, MISSING, changed, unarchived, unreadable } from './outcome.js';

const FILES_PARALLEL = 4;
const LINKED_FILES_MAX = 100_000;
const ZEROS_BYTES = 16 << 20;
const EMPTY_SHA256 = hash('sha256', '');

const NOT_REGULAR = changed('it is not a regular file');
const OPEN_FOR_WRITING = unarchived('it is open for writing');
const NEEDS_READ: Result = { outcome: 'unreadable', needsRead: true, reason:
  'it is offline, and only its segments have checksums; add --read to download its copy' };
const DIFFERS_TEXT =
  "its online data differs from its copy; run 'scoutfs archive verify --online PATH'";

/** It has `sha256` if its outcome is `same`. The targets have not been asked. */
export type Digest = Result & { sha256?: string };

export class FileDigests {
  /** Of the files that had to be read, including their holes. */
  readBytes = 0;
  private readonly ledgers: LedgerCache;
  private readonly linked = new BoundedCache<string, string>(LINKED_FILES_MAX);
  private zeros: Buffer | undefined;

  /** @param mayDownload offline segments are read from a target */
  constructor(private readonly ctx: Context, private readonly stager: StageService,
    private readonly mayDownload: boolean) {
    this.ledgers = new LedgerCache(ctx);
  }

  /** The names of one inode share their result. */
  async of(names: readonly { ino: bigint }[]): Promise<Map<bigint, Digest>> {
    const { ctx } = this;
    const inos = [...new Set(names.map(({ ino }) => ino))];
    // Writes through mmap change the data version only at writeback, or when the file is closed.
    const uses = await Promise.all(inos.map(async (ino) => await ctx.volume.openFor?.(ino)));
    const writable = new Set(inos.filter((_, i) => uses[i] === 'writing'));

    const digests = new Map<bigint, Digest>();
    for await (const page of rowPages(ctx, inos, VIEW_PARTS)) {
      const views = page.map((read) => read.tryJudge((row) => inspectRow(ctx, row)));
      const ledgers = await this.ledgers.load(views);
      await forEachLimit([...page.entries()], FILES_PARALLEL, async ([i, read]) => {
        try {
          const view = views[i] ?? inspectRow(ctx, read.row);
          digests.set(read.ino, writable.has(read.ino) ? OPEN_FOR_WRITING
            : await this.digest(read.row, view, ledgers));
        } catch (e) {
          digests.set(read.ino, unreadable(e));
        }
      });
    }
    return digests;
  }

  private async digest(row: Row | null, view: FileView | null, ledgers: Ledgers): Promise<Digest> {
    if (view === null) return row === null || row.posix.type === 'file' ? MISSING : NOT_REGULAR;
    const { size } = view.stat;
    if (size === 0) return { outcome: 'same', file: { size, record: null }, sha256: EMPTY_SHA256 };

    const why = whyUnarchived(view) ?? protectionIn(this.ctx, view, ledgers).unusable;
    if (why !== null) return unarchived(why);

    const record = view.record as FileRecord;
    const [first] = record.segments;
    const isWhole = first?.length === size && record.size === size;
    const found = isWhole ? first.sha256 : await this.readOnce(view, record);
    if (typeof found !== 'string') return found;
    return { outcome: 'same', file: { size, record }, sha256: found };
  }

  private async readOnce(view: FileView, record: FileRecord): Promise<string | Result> {
    const key = `${view.ino} ${view.stat.dataVersion} ${recordName(record)}`;
    const found = this.linked.get(key) ?? await this.read(view, record);
    if (view.posix.nlink > 1 && typeof found === 'string') this.linked.set(key, found);
    return found;
  }

  private async read({ ino, stat }: FileView, record: FileRecord): Promise<string | Result> {
    const { ctx } = this;
    if (stat.offlineBlocks > 0) {
      if (!this.mayDownload) return NEEDS_READ;
      await thawAhead(ctx, this.stager.fetcher, record.segments.map((each) => ({ ino, ...each })));
    }

    await using file = await ctx.volume.open(ino);
    if (file === null) return MISSING;
    const found = await this.hashFile(file, record, stat.size);
    return (await file.stat()).dataVersion === stat.dataVersion ? found : CHANGED_IN_VOLUME;
  }

  private async hashFile(file: Inode, record: FileRecord, size: number): Promise<string | Result> {
    const { ctx } = this;
    const differs: Result = { outcome: 'unreadable', reason: DIFFERS_TEXT };
    if (record.size > size) return differs;
    if (await hasDataOutside(ctx, file, record, await file.extents())) return differs;

    let whole = createHash('sha256');
    let end = 0;
    for (const segment of record.segments) {
      await this.addZeros(whole, segment.offset - end);
      end = segment.offset + segment.length;

      // The agent can have released it since the previous segment.
      if (await isOnline(file, segment)) {
        const add = (_: number, chunk: Uint8Array): void => { this.add(whole, chunk); };
        if (!await matches(ctx, file, segment, add)) return differs;
      } else if (this.mayDownload) {
        whole = await this.download(whole, record, segment);
      } else {
        return NEEDS_READ;
      }
    }

    await this.addZeros(whole, size - end);
    return whole.digest('hex');
  }

  /** @returns a continuation of `before`. After a bad copy, the segment starts again. */
  private async download(before: Hash, record: FileRecord, segment: Segment): Promise<Hash> {
    let whole = before;
    try {
      await readArchived(this.ctx, this.stager, { ...record, segments: [segment] }, (bytes, at) => {
        if (at === segment.offset) whole = before.copy();
        this.add(whole, bytes);
        return undefined;
      }, 'its copy');
    } catch (e) {
      // EAGAIN would be reported as a lease.
      throw isFatal(e) ? e : errnoError('EIO', asScoutfsError(e).message);
    }
    return whole;
  }

  private async addZeros(whole: Hash, length: number): Promise<void> {
    for (let left = length; left > 0; left -= ZEROS_BYTES) {
      this.zeros ??= Buffer.alloc(ZEROS_BYTES);
      this.add(whole, this.zeros.subarray(0, Math.min(left, ZEROS_BYTES)));
      // A hole can take hours, in which the event loop must run.
      await this.ctx.clock.sleep(0);
    }
  }

  private add(whole: Hash, bytes: Uint8Array): void {
    this.ctx.stop.check();
    whole.update(bytes);
    this.readBytes += bytes.length;
  }
}
