/**
 * Divides a batch of releases into jobs (`copy/job_queue.ts`), and runs those of other agents. The
 * cost of a release is hashing the file, so only large files are worth a job.
 *
 * Invariant: an offer only chooses files. The helping agent gathers its own evidence, and neither
 * side releases a file that was used since the owner chose it.
 */
import { ALL_SEQS } from '../../observe/archive/space_protocol.js';
import type { Fields } from '../../observe/archive/stored.js';
import { listOf, u64Of } from '../../observe/archive/stored.js';
import { forEachLimit } from '../../util/async.js';
import type { ForeignJob, Peers } from '../copy/job_queue.js';
import { JobQueue } from '../copy/job_queue.js';
import type { Impatient } from '../reclaim/release_all.js';
import { releaseFile } from '../reclaim/release_all.js';
import { Evidence } from '../reclaim/release_evidence.js';
import type { StageService } from '../stage/stage.js';
import type { Context } from '../store/context.js';
import { readRows } from '../volume/row_pages.js';
import type { Position } from '../volume/volume.js';
import { CANDIDATE_PARTS, candidateBytes } from './release_search.js';

/** A job has at least this share of `tuning.containerBytes`, because it costs several commits. */
const JOB_SHARE = 1 / 8;
const OFFER = 'an offer';

export interface Chosen extends Position {
  bytes: number;
}

export class ReleaseJobs {
  private readonly queue: JobQueue;
  /** Jobs that are claimed together share one listing of the targets, and its limit on files. */
  private recent: { atMs: number; evidence: Promise<Evidence> } | null = null;

  constructor(private readonly ctx: Context, peers: Peers, private readonly stager: StageService,
    private readonly impatient: Impatient) {
    this.queue = new JobQueue(ctx, peers,
      { targets: ctx.targets.all.map(({ name }) => name), width: ctx.tuning.fileParallel });
  }

  /** Calls `release` for groups of the files, except those that another agent has released. */
  async run(chosen: readonly Chosen[], release: (files: readonly Position[]) => Promise<void>):
  Promise<void> {
    const { containerBytes, smallBytes } = this.ctx.tuning;
    const [own, jobs]: [Chosen[], Chosen[][]] = [[], []];
    const ownBytesMax = this.queue.sharedJobs > 0 ? smallBytes : Infinity;
    let room = 0;
    for (const file of chosen) {
      if (file.bytes <= ownBytesMax) {
        own.push(file);
        continue;
      }
      if (room <= 0) {
        jobs.push([]);
        room = JOB_SHARE * containerBytes;
      }
      jobs.at(-1)?.push(file);
      room -= file.bytes;
    }
    await forEachLimit([own, ...jobs], Infinity, async (files) => {
      let left: Position[] = files;
      let onlineBytes = files.reduce((sum, { bytes }) => sum + bytes, 0);
      const run = (): Promise<boolean> => release(left).then(() => true);
      await (files === own ? run() : this.queue.run({
        describe: () => ({ kind: 'release', files: left.map(({ ino, seq }) => [ino, seq]) }), run,
        // One release can take hours, but frees blocks at each step.
        isOverdue: async () => {
          const before = onlineBytes;
          const sizes = await this.sizesOf(files.map(({ ino }) => ({ ino, seq: ALL_SEQS })));
          onlineBytes = sizes.reduce((sum: number, bytes) => sum + (bytes ?? 0), 0);
          return onlineBytes >= before;
        },
        review: async () => (left = await this.stillDue(left)).length === 0,
      }));
    });
  }

  foreignJob(offer: Fields): ForeignJob {
    const { ctx, impatient, queue, stager } = this;
    return { queue, task: async () => {
      const files = listOf(offer['files'], OFFER).map((file) => listOf(file, OFFER))
        .map(([ino, seq]) => ({ ino: u64Of(ino, OFFER), seq: u64Of(seq, OFFER) }));
      const evidence = await this.evidence();
      for (const { ino } of await this.stillDue(files)) {
        await releaseFile(ctx, stager, ino, evidence, impatient);
      }
      // Freed blocks are counted, and can be used again, only after a commit.
      await ctx.volume.sync();
      return null;
    } };
  }

  private evidence(): Promise<Evidence> {
    const atMs = this.ctx.clock.monotonicMs();
    if (this.recent === null || atMs - this.recent.atMs >= this.ctx.tuning.pollMs) {
      this.recent = { atMs, evidence: Evidence.gather(this.ctx) };
    }
    return this.recent.evidence;
  }

  /** A file that has moved in the index comes before the release cursor again. */
  private async stillDue(files: readonly Position[]): Promise<Position[]> {
    const sizes = await this.sizesOf(files);
    return files.filter((_, i) => sizes[i] !== 0);
  }

  /** What each release would free; null after an error, which that release reports. */
  private async sizesOf(files: readonly Position[]): Promise<(number | null)[]> {
    const sizes: (number | null)[] = [];
    for await (const read of readRows(this.ctx, files, CANDIDATE_PARTS)) {
      sizes.push(read.hasFailed ? null : candidateBytes(read.row, read.item));
    }
    return sizes;
  }
}
