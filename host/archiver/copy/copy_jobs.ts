/**
 * Divides copies into jobs of one container (`job_queue.ts`), and runs those of other agents.
 *
 *   pack      the helping agent plans the files again, and writes their records itself
 *   segment   it leaves a resume note (`resume.ts`), and the file's owner writes the record
 *
 * Invariants
 *   - a helping agent copies only the data that the owner has found rested and committed
 *   - an offer can be old, so both sides apply the file's rule again
 */
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, listOf, textOf, u64Of } from '../../observe/archive/stored.js';
import { forEachLimit } from '../../util/async.js';
import { Semaphore } from '../../util/semaphore.js';
import { BATCH_CONTAINERS } from '../pool/read_backs.js';
import type { PooledTarget } from '../pool/target_pool.js';
import { recordName } from '../state/record.js';
import { ignoreUnlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { LedgerCache, VIEW_PARTS } from '../store/inspect.js';
import { rowPages } from '../volume/row_pages.js';
import type { Candidate, Queued } from './candidate.js';
import { byPath, isPacked } from './candidate.js';
import type { Part } from './copy.js';
import { Copier } from './copy.js';
import type { ForeignJob, Job, Peers } from './job_queue.js';
import { JobQueue } from './job_queue.js';
import { inspectAll, planAll } from './plan_copy.js';
import { notedSegment } from './resume.js';

/** The files of a lane take turns with at least so many segments each. */
const TURN_SEGMENTS = 32;
/** Another agent gets the time for a job at this rate, or this multiple of the owner's time. */
const HELPER_BYTES_PER_MS = 1024;
const HELPER_TIME_FACTOR = 4;
/** Beside those that feed a queue, one upload is prepared and one ends on its other targets. */
const OVERLAPPING_UPLOADS = 2;
const OFFER = 'an offer';

/** What the segment jobs of one file share. */
interface Upload {
  file: Queued;
  /** A segment has failed, or the file no longer needs this copy. */
  isAbandoned: boolean;
  /** No target has accepted one of the segments. */
  isRefused: boolean;
}

/** The owner's own attempt reports the error. */
const leaveToOwner = (): void => undefined;

function isSameSet(a: readonly string[], b: readonly string[]): boolean {
  return a.length === b.length && a.every((name) => b.includes(name));
}

/** Differences let the numbers of a whole container fit into one xattr. */
function encodeInos(files: readonly Candidate[]): string {
  return files.map(({ ino }) => ino).sort((a, b) => (a < b ? -1 : 1))
    .map((ino, i, all) => ino - (all[i - 1] ?? 0n)).join();
}

function decodeInos(value: unknown): bigint[] {
  let ino = 0n;
  return textOf(value, OFFER).split(',').map((step) => ino += u64Of(step, OFFER));
}

/** For one set of targets, and either small or large files. */
export class CopyJobs {
  readonly queue: JobQueue;
  readonly pooled: readonly PooledTarget[];
  readonly isSequential: boolean;
  private readonly copier: Copier;
  private readonly containers: Semaphore;

  constructor(private readonly ctx: Context, private readonly peers: Peers | undefined,
    private readonly targets: readonly string[], private readonly isSmall: boolean) {
    this.pooled = targets.map((name) => ctx.targets.get(name));
    this.isSequential = this.pooled.some(({ spec }) => spec.sequential);
    const { uploads } = this;
    this.containers = new Semaphore(uploads);
    this.copier = new Copier(ctx, this.containers);
    // Two hosts that take turns at one tape drive are far slower than one.
    this.queue = new JobQueue(ctx, peers, this.isSequential
      ? { targets, width: Math.max(uploads, BATCH_CONTAINERS), isExclusive: true }
      : { targets, width: uploads });
  }

  private get uploads(): number {
    // A transfer slot stays free for readers and for files of the other size.
    const spare = this.pooled.map((target) =>
      (target.announced.queue > 0 ? target.feeds + OVERLAPPING_UPLOADS : target.spec.parallel - 1));
    return Math.max(this.isSmall ? 2 : 1, Math.min(...spare));
  }

  /** Adapts the limits to what the programs of sequential targets announce. */
  async resize(): Promise<void> {
    await Promise.all(this.pooled.map((target) => target.features()));
    this.containers.resize(this.uploads);
    this.queue.resize(
      Math.max(this.uploads, BATCH_CONTAINERS, ...this.pooled.map(({ runs }) => runs.window)));
  }

  /** How many containers keep all agents busy. */
  get window(): number {
    const { options: { isExclusive, width }, sharedJobs } = this.queue;
    return width + (isExclusive === true ? 0 : sharedJobs);
  }

  /** These two return false if files were left out because no target accepted them. */
  copyPacked(files: readonly Queued[], lane: string): Promise<boolean> {
    let left = files;
    return this.queue.run({
      describe: () => ({ kind: 'pack', small: this.isSmall, inos: encodeInos(left),
        dataSeq: left.reduce((max, { dataSeq }) => (dataSeq > max ? dataSeq : max), 0n) }),
      run: async (freeSlot) => {
        left = left.filter((file) => this.keeps(file));
        return left.length === 0 || await this.copier.copyPacked(left, freeSlot,
          () => left.some((file) => this.keeps(file)));
      },
      isOverdue: (waitedMs) => this.isOverdue(waitedMs, left.reduce((sum, c) => sum + c.size, 0)),
      review: async () => (left = await this.stillDue(left)).length === 0,
    }, lane);
  }

  async copySegmented(file: Queued, lane: string): Promise<boolean> {
    if (!this.keeps(file)) return true;

    const upload: Upload = { file, isAbandoned: false, isRefused: false };
    await this.copier.copySegmented(file, async (parts, note) => {
      await forEachLimit(parts, Math.max(TURN_SEGMENTS, this.window), async (part) => {
        if (this.isSequential) await this.resize();
        if (!this.isWanted(upload)) return;

        const wasAccepted = await this.queue.run(this.segmentJob(upload, part, note), lane);
        if (!wasAccepted) upload.isRefused = true;
      });
      return !upload.isRefused && file.isDropped !== true;
    });
    return !upload.isRefused;
  }

  private isWanted({ file, isAbandoned, isRefused }: Upload): boolean {
    return !isAbandoned && !isRefused && this.keeps(file);
  }

  private segmentJob(upload: Upload, part: Part, note: string): Job {
    const { file } = upload;
    const { offset, length, stored } = part;
    const isWanted = (): boolean => this.isWanted(upload);
    return {
      describe: () => ({ kind: 'segment', ino: file.ino, dataSeq: file.dataSeq,
        record: recordName(file), path: file.path.toString('latin1'),
        range: [offset, length, stored], note }),
      run: async (freeSlot) => {
        if (!isWanted()) return true;

        const resumeNote = length === stored ? null : note;
        return await this.copier.copySegment(part, resumeNote, (isBlocked) => {
          if (!isBlocked && part.segment === undefined) upload.isAbandoned = true;
          freeSlot();
        }, isWanted);
      },
      isOverdue: (waitedMs) => this.isOverdue(waitedMs, length),
      review: async (result) => {
        if (result !== null) await this.adopt(part, note, result).catch(ignoreUnlessFatal);
        if (part.segment !== undefined) return true;
        if ((await this.stillDue([file])).length === 0) upload.isAbandoned = true;
        return !isWanted();
      },
    };
  }

  /** @param isLocked the file's writer waits for space, and setting a record would wait for it */
  foreignJob(offer: Fields, isLocked: (ino: bigint) => boolean): ForeignJob {
    const { ctx } = this;
    return { queue: this.queue, task: async (freeSlot) => {
      if (this.isSequential) await this.resize();
      if (offer['kind'] === 'segment') return await this.helpWithSegment(offer, freeSlot);
      const inos = decodeInos(offer['inos']).filter((ino) => !isLocked(ino));
      const files = (await this.plan(inos, offer)).filter((c) => isPacked(c, ctx.tuning));
      if (files.length > 0) await this.copier.copyPacked(files.sort(byPath), freeSlot);
      return null;
    } };
  }

  private async helpWithSegment(offer: Fields, freeSlot: () => void): Promise<Fields | null> {
    const [file] = await this.plan([u64Of(offer['ino'], OFFER)], offer);
    if (file === undefined || recordName(file) !== offer['record']) return null;
    // All segments have one name, even if the file was renamed meanwhile.
    file.path = Buffer.from(textOf(offer['path'], OFFER), 'latin1');
    const [offset, length, stored] = listOf(offer['range'], OFFER);
    const part: Part = { file, offset: countOf(offset, OFFER), length: countOf(length, OFFER),
      stored: countOf(stored, OFFER) };
    await this.copier.copySegment(part, textOf(offer['note'], OFFER), freeSlot);
    return part.segment === undefined ? null : { container: part.segment.container };
  }

  /** The offered files that need a copy. The offer's `dataSeq` is committed, so a write shows. */
  private async plan(inos: readonly bigint[], offer: Fields): Promise<Queued[]> {
    const { ctx, targets } = this;
    const ledgers = new LedgerCache(ctx);
    const files: Queued[] = [];
    const lastSeq = u64Of(offer['dataSeq'], OFFER);
    for await (const page of rowPages(ctx, inos, VIEW_PARTS)) {
      const found = await inspectAll(ctx, page, leaveToOwner);
      await planAll(ctx, found, ledgers, leaveToOwner);
      for (const { plan } of found) {
        if (plan === null || typeof plan === 'string') continue;
        if (plan.dataSeq <= lastSeq && isSameSet(plan.copies, targets)) files.push(plan);
      }
    }
    return files;
  }

  private async adopt(part: Part, note: string, result: Fields): Promise<void> {
    const found = await notedSegment(this.ctx, u64Of(result['container'], OFFER), note, part.file);
    if (found?.segment.offset === part.offset && found.segment.length === part.length) {
      Object.assign(part, found);
    }
  }

  private isOverdue(waitedMs: number, bytes: number): boolean {
    return waitedMs >
      Math.max(bytes / HELPER_BYTES_PER_MS, HELPER_TIME_FACTOR * this.queue.lastRunMs);
  }

  /** Drops a file whose share has gone to another agent, which would copy it a second time. */
  private keeps(file: Queued): boolean {
    if (this.peers?.isOwn(file.ino) === false) file.isDropped = true;
    return file.isDropped !== true;
  }

  /** The files that still need the copy that was planned. */
  private async stillDue(files: readonly Queued[]): Promise<Queued[]> {
    const { ctx } = this;
    const due: Queued[] = [];
    for await (const page of rowPages(ctx, files, VIEW_PARTS)) {
      const unread = new Set<bigint>();
      const found = await inspectAll(ctx, page, (ino) => { unread.add(ino); });
      due.push(...page.filter(({ ino }) => unread.has(ino)).map(({ item }) => item));
      for (const { read: { item: c }, view } of found) {
        if (view.names.includes(recordName(c))) c.isRecorded = true;
        else if (view.stat.dataVersion !== c.version) c.hasChanged = true;
        else if (!isSameSet(view.placement.copies, c.copies)) c.isDropped = true;
        else due.push(c);
      }
    }
    return due.sort(byPath);
  }
}
