/**
 * Recognizes files that have moved in the meta index although the catalogue still describes them
 * correctly, as after staging, release or a read. Their release need not wait for another part.
 *
 * Invariant: a line is remembered only if its inode had not changed since the catalogue covered it.
 * The parts up to that sequence number therefore have that line. It contains the ctime, so no later
 * change can lead back to it.
 */
import { createHash } from 'node:crypto';
import { errnoError } from '../../observe/errors.js';
import { Gate, forEachLimit } from '../../util/async.js';
import { LINE_PARTS, describeRow, hasHoles } from '../catalogue/describe.js';
import { encodeLine } from '../catalogue/line.js';
import { coveredSeq, readState } from '../catalogue/state.js';
import { ignoreUnlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { Row, RowParts } from '../volume/row.js';
import { rowOf } from '../volume/row.js';
import { rowPages, withOpen } from '../volume/row_pages.js';
import type { InodeStat } from '../volume/volume.js';
import { isHuge } from './stage_plan.js';

const FILES_MAX = 50_000;
const LOOKUPS_PARALLEL = 8;

interface LookUpOptions {
  evenIfOpen?: boolean;
  onError?: (e: unknown) => unknown;
}

export class KnownLines {
  /** In the order of their last use. */
  private readonly lines = new Map<bigint, { digest: string; seq: bigint }>();
  /** When the files that are still to be released again were last staged, oldest first. */
  readonly stagedMs = new Map<bigint, number>();
  /** Staged files whose lines the catalogue did not have yet, oldest first. */
  private readonly awaited = new Set<bigint>();
  /** The coverage at the last `catchUp`. */
  private caughtUpSeq = -1n;
  private readonly lookups = new Gate(LOOKUPS_PARALLEL);
  private readonly parts: RowParts =
    { ...LINE_PARTS, extents: (row) => hasHoles(row) && !this.omitsHoles(row.stat) };

  constructor(private readonly ctx: Pick<Context, 'volume' | 'catalogue' | 'clock' | 'tuning'>) {}

  has(ino: bigint): boolean {
    return this.lines.has(ino);
  }

  /** Whether the file's line is known, or will be looked up after the next part. */
  isFollowed(ino: bigint): boolean {
    return this.has(ino) || this.awaited.has(ino);
  }

  /** Leaves it to `catchUp` to remember a file's line. */
  follow(ino: bigint): void {
    const { awaited } = this;
    const [oldest = 0n] = awaited;
    if (awaited.add(ino).size > FILES_MAX) awaited.delete(oldest);
  }

  /** Remembers the lines that new parts have added, before a read moves their files again. */
  async catchUp(): Promise<void> {
    if (this.awaited.size === 0) return;
    const { seq } = await this.ctx.catalogue.coverage();
    if (seq === this.caughtUpSeq) return;

    this.caughtUpSeq = seq;
    const inos = [...this.awaited];
    this.awaited.clear();
    await this.remember(inos);
  }

  noteStaged(ino: bigint): void {
    this.stagedMs.delete(ino);
    if (this.has(ino)) this.stagedMs.set(ino, this.ctx.clock.monotonicMs());
  }

  /** Remembers the lines that the catalogue has. Call it before staging; it ignores failures. */
  async remember(inos: readonly bigint[]): Promise<void> {
    if (inos.length === 0) return;
    const state = await readState(this.ctx.volume).catch(ignoreUnlessFatal);
    // A waiter has its file open. A line stays true of its `metaSeq`, whatever is written later.
    const options = { evenIfOpen: true, onError: ignoreUnlessFatal };
    if (state) await this.lookUp(inos, coveredSeq(state), options);
  }

  /** @returns the sequence number that a target's catalogue must cover to describe the file */
  async seqOf(ino: bigint): Promise<bigint> {
    const seqs = await this.lookups.run(async () =>
      this.lookUp([ino], (await this.ctx.catalogue.coverage()).seq));
    const seq = seqs.get(ino);
    if (seq === undefined) throw errnoError('ESTALE', `inode ${ino} was deleted`);
    return seq;
  }

  /** The number of blocks stands for the holes of a huge file, which take long to list. */
  private omitsHoles(stat: InodeStat): boolean {
    return stat.size > this.ctx.tuning.segmentBytes && isHuge(stat, this.ctx.tuning);
  }

  /**
   * @param covered read first: an inode that moves before a part reaches it is not in it
   * @returns `seqOf` for the inodes that exist
   */
  private async lookUp(inos: readonly bigint[], covered: bigint,
    { evenIfOpen = false, onError }: LookUpOptions = {}): Promise<Map<bigint, bigint>> {
    const { ctx, ctx: { tuning, volume }, parts } = this;
    const seqs = new Map<bigint, bigint>();
    const others: bigint[] = [];
    for await (const page of rowPages(ctx, inos, { batchOnly: true, evenIfOpen, ...parts })) {
      for (const { ino, rowOrNull: row } of page) {
        if (row === null) others.push(ino);
        else seqs.set(ino, this.note(row, row.stat, covered));
      }
    }

    await forEachLimit(others, tuning.fileParallel, async (ino) => {
      await withOpen(volume, ino, async (file) => {
        const row = await rowOf(volume, file, parts);
        seqs.set(ino, this.note(row, await file.stat(), covered));
      }).catch(onError);
    });
    return seqs;
  }

  /** @param stat not older than any part of the row */
  private note(row: Row, stat: InodeStat, covered: bigint): bigint {
    const { lines } = this;
    const { metaSeq, onlineBlocks, offlineBlocks } = stat;
    const found = describeRow(row);
    if (found === null || found.inode.incomplete === true) return metaSeq;

    const omitsHoles = this.omitsHoles(row.stat);
    const digest = createHash('sha256').update(encodeLine({ ...found.inode, atime: 0n }))
      .update(omitsHoles ? String(onlineBlocks + offlineBlocks) : '').digest('base64');
    const known = lines.get(row.ino);
    const seq = known?.digest === digest && known.seq < metaSeq ? known.seq : metaSeq;
    lines.delete(row.ino);
    if (seq > covered) {
      this.follow(row.ino);
      return seq;
    }
    const [oldest = 0n] = lines.keys();
    if (lines.size >= FILES_MAX) for (const map of [lines, this.stagedMs]) map.delete(oldest);
    lines.set(row.ino, { digest, seq });
    return seq;
  }
}
