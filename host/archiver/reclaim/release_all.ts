/**
 * Releases a list of files under the invariant of `release.ts`: small ones by the page with batch
 * calls, and then the others from an open inode.
 *
 * Invariants
 *   - a batch call frees a file only if its inode is still that of the row that was hashed
 *   - whatever fails or differs in a page is left to the open inode, which is judged again and
 *     gets the mark
 *   - a file whose copy has to be read delays no other file of its list. The read can take
 *     minutes, so the file is then judged again, with new evidence.
 */
import { hash } from 'node:crypto';
import { forEachLimit } from '../../util/async.js';
import type { StageService } from '../stage/stage.js';
import { CONFLICT } from '../state/record.js';
import type { Stop } from '../stop.js';
import { ignoreUnlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { FileView, Ledgers } from '../store/inspect.js';
import { inspectRow } from '../store/inspect.js';
import { changeAll } from '../volume/change_all.js';
import type { Row } from '../volume/row.js';
import type { Read } from '../volume/row_pages.js';
import { byIno, rowPages, withOpen } from '../volume/row_pages.js';
import type { Inode } from '../volume/volume.js';
import { allocatedIn } from './prealloc.js';
import type { ReleaseResult } from './release.js';
import {
  BEING_STAGED, DELETED, RELEASE_PARTS, judge, loadFacts, mayHaveMoved, orMark, releaseOpen,
  wholeUnit,
} from './release.js';
import type { Claim, Objection } from './release_evidence.js';
import { Evidence, objectionToUnread } from './release_evidence.js';
import type { Unread } from './release_reads.js';
import { ReleaseReads } from './release_reads.js';
import type { Unit } from './release_units.js';

const BEING_WRITTEN: Objection = { outcome: 'unreachable', reason: 'it is being written' };

/** For an agent's pass that makes room, and has other files to release. */
export interface Impatient {
  /** The files whose writers wait for space. */
  readonly waitedFor: { has(ino: bigint): boolean };
}

interface ReleaseOptions {
  /** The release does not wait for a stage of a file. */
  impatient?: Impatient | undefined;
  /** No further file is released once it has stopped. */
  stop?: Stop;
}

/** A file whose row has all its data. */
interface Small<F> extends Claim {
  ino: bigint;
  file: F;
  row: Row;
  unit: Unit;
  unread: Unread[];
}

/** The release of a list of files. */
class Releases<F extends { ino: bigint }> {
  /** A batch call cannot release these, or only an open inode shows what is wrong. */
  private readonly toOpen = new Set<F>();

  constructor(private readonly ctx: Context, private readonly stager: StageService,
    private readonly evidence: Evidence,
    private readonly onDone: (file: F, result: ReleaseResult) => void,
    private readonly options: ReleaseOptions) {}

  async run(files: readonly F[]): Promise<void> {
    const { ctx, evidence, toOpen } = this;
    const options = { ...RELEASE_PARTS, batchOnly: true, dataBytesMax: ctx.tuning.smallBytes };
    // Batch calls neither stage nor block, so they need no turn.
    for await (const page of rowPages(ctx, [...files].sort(byIno), options)) {
      this.checkStop();
      await this.free(await this.judgeAll(page));
    }

    // The caller's order puts the files first that it wants to free first.
    const left = files.filter((file) => toOpen.has(file));
    await forEachLimit(left, ctx.tuning.fileParallel, (file) => evidence.slots.run(async () => {
      this.options.stop?.check();
      this.onDone(file, await orMark(ctx, file.ino, this.releaseInTurn(file.ino)));
    }));
  }

  private checkStop(): void {
    this.ctx.stop.check();
    this.options.stop?.check();
  }

  private isWaitedFor(ino: bigint): boolean {
    return this.options.impatient?.waitedFor.has(ino) === true;
  }

  /** @returns the files for which only hash and targets remain to be checked */
  private async judgeAll(page: readonly Read<F>[]): Promise<Small<F>[]> {
    const { ctx, evidence, toOpen } = this;
    const views = page.map((read) => read.tryJudge((row) => this.viewOf(row)));
    const ledgers = await loadFacts(ctx, views.filter((view) => view !== null), evidence.ledgers);

    const due: Small<F>[] = [];
    for (const [i, read] of page.entries()) {
      const view = views[i];
      const verdict = view && read.tryJudge((row) => this.verdictOn(read.item, row, view, ledgers));
      if (!verdict) toOpen.add(read.item);
      else if ('outcome' in verdict) this.onDone(read.item, verdict);
      else due.push(verdict);
    }
    return due;
  }

  /** @returns null if the inode has to be opened */
  private viewOf(row: Row): FileView | null {
    if ((row.data === null && row.stat.onlineBlocks > 0) || row.xattrs.has(CONFLICT)) return null;
    return inspectRow(this.ctx, row);
  }

  /** @returns null if the inode has to be opened */
  private verdictOn(file: F, row: Row, view: FileView, ledgers: Ledgers):
  ReleaseResult | Small<F> | null {
    if (this.isWaitedFor(row.ino)) return BEING_WRITTEN;
    const bytes = allocatedIn(row);
    const result = judge(this.ctx, view, bytes, ledgers, this.options.impatient !== undefined);
    if (result !== null) return result;

    const unit = wholeUnit(this.ctx, view, bytes);
    if (unit === null || unit.length !== row.data?.length) return null;
    const segments = [unit];
    const unread = this.evidence.unreadOf(view, segments, ledgers);
    return { ino: row.ino, file, row, view, unit, segments, unread, seq: row.stat.metaSeq };
  }

  private async loadEvidence(due: readonly Small<F>[]): ReturnType<Evidence['load']> {
    const { ctx, stager } = this;
    const moved = due.filter(({ view }) => mayHaveMoved(stager, view));
    await forEachLimit(moved, ctx.tuning.fileParallel, async (small) => {
      small.seq = await stager.lines.seqOf(small.ino);
    });
    return this.evidence.load(due);
  }

  private async free(due: readonly Small<F>[]): Promise<void> {
    const { ctx, evidence, stager, toOpen } = this;
    const facts = await this.loadEvidence(due).catch(ignoreUnlessFatal);
    if (!facts) {
      for (const { file } of due) toOpen.add(file);
      return;
    }

    const matched: Small<F>[] = [];
    for (const small of due) {
      const objection = evidence.objectionTo(small, facts) ?? objectionToUnread(small.unread) ??
        evidence.checkMoved(small.view);
      if (objection !== null) this.onDone(small.file, objection);
      else if (hash('sha256', small.row.data as Buffer) === small.unit.sha256) matched.push(small);
      else toOpen.add(small.file);
    }

    await changeAll(ctx, matched, {
      batch: async (calls, some) => {
        this.checkStop();
        const isFresh = some.every((small) => evidence.isFresh(small, facts));
        return isFresh ? calls.release(some.map(({ row }) => row.expected)) : [];
      },
      onBatched: ({ file, unit: { allocatedBytes: bytes, length } }) => {
        stager.releases.hashedBytes += Math.min(bytes, length);
        ctx.stats.counters.releasedFiles++;
        ctx.stats.counters.releasedBytes += bytes;
        this.onDone(file, { outcome: 'released', bytes });
      },
      // An open file can take hours, so the other pages go first.
      single: ({ file }) => Promise.resolve(void toOpen.add(file)),
    });
  }

  private async releaseInTurn(ino: bigint): Promise<ReleaseResult> {
    const { ctx, evidence, stager, stager: { releases }, options: { impatient } } = this;
    const scope = { selection: null, makesRoom: impatient !== undefined };
    const task = (file: Inode): Promise<ReleaseResult> => (this.isWaitedFor(ino)
      ? Promise.resolve(BEING_WRITTEN) : releaseOpen(ctx, stager, file, evidence, scope));
    const open = async (): Promise<ReleaseResult> =>
      await withOpen(ctx.volume, ino, task) ?? DELETED;

    if (impatient === undefined) return releases.run(ino, open);
    return await releases.unlessBlocked(ino, open) ?? BEING_STAGED;
  }
}

/** Calls `onDone` once for each file, in any order. A file that fails is marked. */
export async function releaseAll<F extends { ino: bigint }>(ctx: Context, stager: StageService,
  files: readonly F[], evidence: Evidence, onDone: (file: F, result: ReleaseResult) => void,
  options: ReleaseOptions = {}): Promise<void> {
  const waiting = new Map<F, readonly Unread[]>();
  const finishOrWait = (file: F, result: ReleaseResult): void => {
    if ('unread' in result) waiting.set(file, result.unread);
    else onDone(file, result);
  };
  await new Releases(ctx, stager, evidence, finishOrWait, options).run(files);

  // A result can be sent to another process, which has no use for the copies.
  const finish = (file: F, result: ReleaseResult): void => {
    onDone(file, 'unread' in result ? { outcome: result.outcome, reason: result.reason } : result);
  };
  for await (const ready of ReleaseReads.of(ctx).readFor(waiting, options.stop)) {
    await new Releases(ctx, stager, await Evidence.gather(ctx), finish, options).run(ready);
  }
}

/** `releaseAll` for a single file. */
export async function releaseFile(ctx: Context, stager: StageService, ino: bigint,
  evidence: Evidence, impatient?: Impatient): Promise<ReleaseResult> {
  let result: ReleaseResult = DELETED;
  await releaseAll(ctx, stager, [{ ino }], evidence, (_, its) => { result = its; }, { impatient });
  return result;
}
