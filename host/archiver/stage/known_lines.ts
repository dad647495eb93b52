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
import { HOLELESS_PARTS, LINE_PARTS, describeOpen } from '../catalogue/describe.js';
import { encodeLine } from '../catalogue/line.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { InodeBatch } from '../volume/inode_batch.js';
import type { Inode } from '../volume/volume.js';
import { isHuge } from './stage_plan.js';

const FILES_MAX = 50_000;
const LOOKUPS_PARALLEL = 8;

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
    const ignore = (e: unknown): null => {
      if (isFatal(e)) throw e;
      return null;
    };
    const coverage = await this.ctx.catalogue.coverage().catch(ignore);
    const batch = new InodeBatch(this.ctx);
    await forEachLimit(coverage === null ? [] : inos, batch.parallel, async (ino) => {
      await batch.use(ino, (file) => this.lookUp(file, coverage?.seq ?? 0n)).catch(ignore);
    });
  }

  /** @returns the sequence number that a target's catalogue must cover to describe the file */
  async seqOf(ino: bigint): Promise<bigint> {
    const seq = await this.lookups.run(async () => {
      const coverage = await this.ctx.catalogue.coverage();
      return new InodeBatch(this.ctx).use(ino, (file) => this.lookUp(file, coverage.seq));
    });
    if (seq === null) throw errnoError('ESTALE', `inode ${ino} was deleted`);
    return seq;
  }

  /** @param coveredSeq read first: an inode that moves before a part reaches it is not in it */
  private async lookUp(file: Inode, coveredSeq: bigint): Promise<bigint> {
    const { ctx, lines } = this;
    // The number of blocks stands for the holes of a huge file, which take long to list.
    const omitsHoles = file.posix.size > ctx.tuning.segmentBytes &&
      isHuge(await file.stat(), ctx.tuning);
    const found = await describeOpen(ctx.volume, file, omitsHoles ? HOLELESS_PARTS : LINE_PARTS);
    const { metaSeq, onlineBlocks, offlineBlocks } = await file.stat();
    if (found === null || found.inode.incomplete === true) return metaSeq;
    const digest = createHash('sha256').update(encodeLine({ ...found.inode, atime: 0n }))
      .update(omitsHoles ? String(onlineBlocks + offlineBlocks) : '').digest('base64');
    const known = lines.get(file.ino);
    const seq = known?.digest === digest && known.seq < metaSeq ? known.seq : metaSeq;
    lines.delete(file.ino);
    if (seq > coveredSeq) {
      this.follow(file.ino);
      return seq;
    }
    const [oldest = 0n] = lines.keys();
    if (lines.size >= FILES_MAX) for (const map of [lines, this.stagedMs]) map.delete(oldest);
    lines.set(file.ino, { digest, seq });
    return seq;
  }
}
