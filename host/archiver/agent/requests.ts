/**
 * Batch stage requests: the gateway's RestoreObject and `stage --no-wait`. Both set bit 1 of the
 * gateway's flags, which creates no waiter; a cursor without delay finds it. The requests of
 * `release: never` (`never_released.ts`) set no flag, and keep the file's ctime.
 *
 * Invariants
 *   - a request has the xattr `queued` before any cursor passes it, so a search finds it again
 *   - an agent clears bit 1 only after the last block is staged, or together with setting bit 2
 *   - a request waits for room (`request_waits.ts`), and never fails for lack of it
 *   - a request of `release: never` also waits while the volume may not release
 *   - each user with requests gets an equal share of the files that are being staged
 */
import { encodeJson } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import { backoffMs, forEachLimit } from '../../util/async.js';
import type { StageResult, StageService } from '../stage/stage.js';
import { FULL } from '../stage/room.js';
import { ALL_SHARES, Cursor, endOf, readCursor, shareOf } from '../state/cursor.js';
import { isPinName, pinsIn, unexpired } from '../state/file_pins.js';
import { STATE } from '../state/keys.js';
import { QUEUED } from '../state/record.js';
import {
  isRequestXattr, isRequestedIn, latestRequestIn, markUnread, readUnread,
  removeRequests, ruleRequestIn,
} from '../state/stage_requests.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { VIEW_PARTS, inspectRow, markFailed } from '../store/inspect.js';
import { mayRelease } from '../store/trial_volume.js';
import { STALL_MS } from '../targets/stall.js';
import { MINUTE_MS } from '../tuning.js';
import { editAll } from '../volume/change_all.js';
import { STAGE_FAILED, STAGE_REQUESTED, changeFlags } from '../volume/gateway.js';
import type { RowParts } from '../volume/row.js';
import { Row, isNamedFile, rowOf } from '../volume/row.js';
import type { Read } from '../volume/row_pages.js';
import { readRows, rowPages, withOpen } from '../volume/row_pages.js';
import type { Inode, Position } from '../volume/volume.js';
import { BLOCK_BYTES, dataBytesOf } from '../volume/volume.js';
import type { Pressure } from './pressure.js';
import type { Backlog, Requested } from './request_room.js';
import type { Allotment } from './request_waits.js';
import { RequestWaits } from './request_waits.js';
import { TapeRequests } from './tape_requests.js';

const ERRORS_MAX = 5;
const RETRY_MAX_MS = 30_000;
/** The most files that are being staged, in units of `tuning.batchFiles`. */
const BATCHES_MAX = 4;
/** The most requests in memory, in the same unit. A later search finds the others. */
const QUEUE_BATCHES_MAX = 50;
/** Further room for users' new requests, because those of root and the gateway have no limit. */
const USER_BATCHES_MAX = 10;

/** What `factsOf` needs. */
const FACT_PARTS: RowParts = { xattrs: (name) => isRequestXattr(name) || isPinName(name) };

interface Entry {
  attempts: number;
  errors: number;
  dueMs: number;
  /** Of the last attempt. */
  result?: StageResult;
  /** Not known yet for a request that a search has found. */
  facts?: Facts | undefined;
}

type Facts = Omit<Requested, 'state'>;
type Failed = Exclude<StageResult, { outcome: 'done' }>;

const isDataFull = (result: StageResult | undefined): boolean =>
  result?.outcome === 'retry' && result.cause === 'data full';

/** The copy cursor reports an inode that cannot be read. */
function isFlagged({ rowOrNull: row }: Read): boolean {
  return row !== null && isNamedFile(row.posix) && isRequestedIn(row);
}

export class Requests {
  /** Of this agent's shares. null until they have been searched. */
  backlogs: readonly Backlog[] | null = null;
  private readonly waits: RequestWaits;
  private readonly cursor: Cursor;
  private readonly tape: TapeRequests;
  private readonly queue = new Map<bigint, Entry>();
  private readonly staging = new Set<bigint>();
  /** Queued from a cursor's row, which can predate a `cancel` that was handled already. */
  private readonly unconfirmed = new Set<bigint>();
  /** The requests that had no room since the last search began. */
  private leftOut = 0;
  private searched = { shares: '', atMs: -Infinity };
  /** null until a request of `release: never` needs it. Each search resets it. */
  private canRelease: boolean | null = null;
  private cancelled = 'null';
  private isShortOfRoom = false;
  readonly isWanted = (ino: bigint): boolean => this.queue.has(ino);
  private readonly userOf = (ino: bigint): number => this.queue.get(ino)?.facts?.uid ?? 0;

  constructor(private readonly ctx: Context, private readonly stager: StageService,
    pressure: Pressure) {
    this.waits = new RequestWaits(ctx, pressure);
    this.cursor = new Cursor(ctx.volume, ctx.state, 'flags');
    this.tape = new TapeRequests(ctx, stager, { finish: (results) => this.finishAll(results),
      stage: (inos) => this.stageWanted(inos), isWanted: this.isWanted,
      keptFreeOf: this.waits.keptFreeOf });
  }

  get pending(): number {
    return this.queue.size + this.leftOut;
  }

  /** For `archive queue`, oldest first. */
  describe(): ReadonlyMap<bigint, Pick<Entry, 'result' | 'facts'>> {
    return this.queue;
  }

  /** Whether a file's data is being read for its request. */
  isStarted(ino: bigint): boolean {
    return this.staging.has(ino) || this.tape.isStarted(ino);
  }

  /** Every cursor passes its rows here. @param page read with `VIEW_PARTS` or `FACT_PARTS` */
  async note<T>(page: readonly Read<T>[], onError: (item: T, e: unknown) => Promise<void> | void):
  Promise<void> {
    const { ctx } = this;
    const flagged = page.filter(isFlagged);
    if (flagged.length === 0) return;

    const failed = new Set<T>();
    const fail = (item: T, e: unknown): Promise<void> | void => {
      if (isFatal(e)) throw e;
      failed.add(item);
      return onError(item, e);
    };
    const set = [{ name: QUEUED, value: encodeJson({ since: ctx.now() }), create: true }];
    const isNew = (row: Row): boolean =>
      isRequestedIn(row) && row.stat.offlineBlocks > 0 && !row.xattrs.has(QUEUED);
    await editAll(ctx, flagged,
      { parts: FACT_PARTS, onError: fail, judge: (row) => (isNew(row) ? { set } : null) });

    const online: Read<T>[] = [];
    for (const read of flagged) {
      const row = failed.has(read.item) ? null : read.row;
      if (row?.stat.offlineBlocks === 0) online.push(read);
      else if (row !== null) this.enqueue(row.ino, this.factsOf(row));
    }
    await forEachLimit(online, ctx.tuning.fileParallel, async ({ ino, item }) => {
      await withOpen(ctx.volume, ino, async (file) => {
        // Any change moves the file in the index, so a cursor comes to it again.
        const row = await rowOf(ctx.volume, file, FACT_PARTS);
        if (row.stat.offlineBlocks === 0 && isRequestedIn(row)) await this.endServed(file, row);
      }).catch((e: unknown) => fail(item, e));
    });
  }

  /** Queues a file for `release: never`, whether or not it has the xattr `queued`. */
  noteByRule(row: Row): void {
    this.enqueue(row.ino, { ...this.factsOf(row), isByRule: true });
  }

  /** Reads the flags of the inodes that changed and that `copyCursor` has not seen yet. */
  async scan(shares: readonly number[], committedSeq: bigint, copyCursor: Cursor): Promise<void> {
    const { ctx, cursor } = this;
    await this.dropCancelled();
    // The copy loop may not have loaded its positions for these shares yet.
    if (await cursor.assign(shares)) cursor.follow(await readCursor(ctx.state, 'copy'));
    cursor.follow(copyCursor.positions);

    let unsaved = 0;
    const parts = { filesOnly: true, ...FACT_PARTS };
    for await (const page of rowPages(ctx, cursor.ahead(committedSeq), parts)) {
      ctx.stop.check();
      // The copy cursor comes to the same file later and reports an error.
      await this.note(page, () => undefined);

      unsaved = (unsaved + page.length) % ctx.tuning.batchFiles;
      await cursor.advance(page.at(-1)?.item as Position, unsaved < page.length);
    }
    await cursor.advance(endOf(committedSeq), unsaved > 0);
  }

  /** Makes one attempt for each request that is due. An agent leaves slow ones running. */
  async serve(shares: readonly number[]): Promise<void> {
    const { ctx } = this;
    const nowMs = ctx.clock.monotonicMs();
    if (shares.join() !== this.searched.shares || nowMs - this.searched.atMs > MINUTE_MS) {
      this.leftOut = 0;
      this.canRelease = null;
      await this.search(shares);
      this.searched = { shares: shares.join(), atMs: nowMs };
    }
    await this.readFacts();
    if ([...this.queue.values()].some(({ facts }) => facts?.isByRule === true)) {
      this.canRelease ??= await mayRelease(ctx);
    }

    // `run --once` has no next step, so it allots again what its stages have left.
    const tried = new Set<bigint>();
    for (let isDone = false; !isDone;) {
      const { allotted } = await this.allot(shares);
      await this.dropWithdrawn([...this.unconfirmed]);
      const due = allotted.filter((ino) =>
        !tried.has(ino) && (this.queue.get(ino)?.dueMs ?? Infinity) <= nowMs);
      for (const ino of due) tried.add(ino);

      await this.start(due);
      isDone = ctx.mode === 'agent' || due.length === 0;
    }
  }

  private async start(inos: bigint[]): Promise<void> {
    const { ctx, queue, tape } = this;
    for (const ino of inos) {
      const entry = queue.get(ino);
      if (isDataFull(entry?.result)) delete entry?.result;
    }

    const mayGather = tape.isWorthwhile(inos.length + this.staging.size);
    const others = mayGather ? await tape.take(inos) : inos;
    await tape.startIfDue();

    const byUser = Map.groupBy(others, this.userOf);
    for (let batch; (batch = this.takeBatch(byUser)).length > 0;) {
      const work = this.stage(batch);
      await (ctx.targets.skips.transfers ? ctx.stop.waitFor(work, STALL_MS) : work);
    }
  }

  private async allot(shares: readonly number[]): Promise<Allotment> {
    const { ctx, queue } = this;
    const files = [...queue.values()].flatMap((entry) => {
      const { facts } = entry;
      return facts === undefined ? [] : { ...facts, state: this.stateOf(facts, entry) };
    });
    const share = ctx.mode === 'agent' ? shares.length / ALL_SHARES.length : 1;
    const allotment = await this.waits.allot(files, share);

    for (const ino of allotment.stalled) {
      const entry = queue.get(ino);
      if (entry !== undefined) entry.result = FULL;
    }
    this.isShortOfRoom = allotment.stalled.length > 0;
    this.backlogs = allotment.backlogs;
    return allotment;
  }

  private stateOf({ ino, isByRule }: Facts, { dueMs, result }: Entry): Requested['state'] {
    if (this.staging.has(ino) || this.tape.has(ino)) return 'staging';
    if (this.stager.releases.has(ino)) return 'delayed';
    if (isByRule === true && this.canRelease !== true) return 'delayed';
    return dueMs <= this.ctx.clock.monotonicMs() || isDataFull(result) ? 'ready' : 'delayed';
  }

  /** `note` reads them again whenever the file has changed. */
  private factsOf(row: Row): Facts {
    const { ctx, queue } = this;
    const { ino, stat } = row;
    const { uid, since } = ruleRequestIn(row) ?? latestRequestIn(row);
    const pins = unexpired(pinsIn(row), ctx.now());

    // A pin renews a request that was waiting already.
    const requestedMs = since ?? queue.get(ino)?.facts?.sinceMs ?? ctx.now();
    return {
      ino, uid, sinceMs: Math.max(requestedMs, ...pins.map((pin) => pin.since)),
      isPinned: pins.length > 0, offlineBytes: stat.offlineBlocks * BLOCK_BYTES,
      totalBytes: dataBytesOf(stat), isByRule: this.isByRule(row),
    };
  }

  private isByRule(row: Row): boolean {
    return this.queue.get(row.ino)?.facts?.isByRule === true ? !isRequestedIn(row)
      : ruleRequestIn(row) !== null;
  }

  /** An agent reads one batch per call, so that a long queue does not delay its first files. */
  private async readFacts(): Promise<void> {
    const { ctx, queue } = this;
    const all = [...queue];
    const unknown = all.filter(([, { facts }]) => facts === undefined);

    // A large file needs less room with each segment, and no cursor sees it while it moves.
    const outdated = all.filter(([ino, { facts }]) => this.isShortOfRoom && this.isStarted(ino) &&
      (facts?.offlineBytes ?? 0) > ctx.tuning.segmentBytes);

    const limit = ctx.mode === 'agent' ? ctx.tuning.batchFiles : Infinity;
    await this.refresh([...unknown, ...outdated].slice(0, limit).map(([ino]) => ino));
  }

  private async refresh(inos: readonly bigint[]): Promise<void> {
    const { ctx, queue } = this;
    const obsolete: bigint[] = [];
    for await (const read of readRows(ctx, inos, { ...VIEW_PARTS, filesOnly: false })) {
      const { ino } = read;
      // Staging meets the same error and reports it.
      const facts = read.tryJudge((row) => this.currentFacts(row));
      const entry = queue.get(ino);
      if (entry === undefined) continue;

      if (facts === 'obsolete') {
        obsolete.push(ino);
        continue;
      }
      entry.facts = facts ?? entry.facts ??
        { ino, uid: 0, sinceMs: ctx.now(), isPinned: false, offlineBytes: 0, totalBytes: 0 };
    }

    await forEachLimit(obsolete, ctx.tuning.fileParallel, async (ino) => {
      await withOpen(ctx.volume, ino, (file) => this.removeRuleMark(file));
      queue.delete(ino);
    });
  }

  /** @returns "obsolete" if the file has lost the rule that has requested it */
  private currentFacts(row: Row): Facts | 'obsolete' {
    const hasLostRule = this.isByRule(row) && inspectRow(this.ctx, row)?.placement.release === true;
    return hasLostRule ? 'obsolete' : this.factsOf(row);
  }

  /** A batch has the files of several users, so that they are read from tape in one order. */
  private takeBatch(due: ReadonlyMap<number, bigint[]>): bigint[] {
    const { batchFiles } = this.ctx.tuning;
    const staging = Map.groupBy(this.staging, this.userOf);
    const share = BATCHES_MAX * batchFiles / new Set([...due.keys(), ...staging.keys()]).size;
    const ready =
      [...due].filter(([user, own]) => own.length > 0 && (staging.get(user)?.length ?? 0) < share);
    const count = Math.ceil(Math.min(share, batchFiles / ready.length));
    return ready.flatMap(([, own]) => own.splice(0, count));
  }

  /** After an error the requests are still queued and due. */
  private async stage(inos: readonly bigint[]): Promise<void> {
    for (const ino of inos) this.staging.add(ino);
    try {
      await this.stageWanted(inos);
    } finally {
      for (const ino of inos) this.staging.delete(ino);
    }
  }

  private async stageWanted(inos: readonly bigint[]): Promise<void> {
    const { isWanted, stager, userOf, waits: { keptFreeOf } } = this;
    const options = { purpose: 'request', isWanted, keptFreeOf, userOf } as const;
    await this.finishAll(await stager.stageFiles(inos.filter(isWanted), options));
  }

  /** A cursor would not do: a file that is being staged keeps moving ahead of it. */
  private async dropCancelled(): Promise<void> {
    const { ctx, queue } = this;
    if (queue.size === 0) return;
    const cancelled = JSON.stringify(await ctx.state.get(STATE.cancelled));
    if (cancelled === this.cancelled) return;
    await this.search([]);
    this.cancelled = cancelled;
  }

  /**
   * Adds the requests of these shares, and drops the withdrawn ones: a `cancel` that was killed has
   * not announced them.
   */
  private async search(shares: readonly number[]): Promise<void> {
    const { ctx, queue } = this;
    const absent = new Set(queue.keys());
    for await (const ino of ctx.volume.search(QUEUED)) {
      if (!absent.delete(ino) && shares.includes(shareOf(ino))) this.enqueue(ino);
    }
    // The search also lacks the requests that are not committed yet.
    await this.dropWithdrawn([...absent]);
  }

  private async dropWithdrawn(inos: readonly bigint[]): Promise<void> {
    const { ctx, queue } = this;
    for (const ino of inos) this.unconfirmed.delete(ino);
    const flagged = inos.filter((ino) => queue.get(ino)?.facts?.isByRule !== true);
    for await (const { ino, result: row } of readRows(ctx, flagged, FACT_PARTS)) {
      if (row === null || (row instanceof Row && !isRequestedIn(row))) queue.delete(ino);
    }
  }

  private finishAll(results: ReadonlyMap<bigint, StageResult>): Promise<void> {
    const { ctx } = this;
    return forEachLimit([...results], ctx.tuning.fileParallel, ([ino, result]) =>
      this.finish(ino, result).catch((e: unknown) => markFailed(ctx, ino, 'stage', e)));
  }

  private enqueue(ino: bigint, facts?: Facts): void {
    const entry = this.queue.get(ino);
    const batches = QUEUE_BATCHES_MAX + ((facts?.uid ?? 0) === 0 ? 0 : USER_BATCHES_MAX);
    if (entry !== undefined) {
      entry.facts = facts ?? entry.facts;
    } else if (this.queue.size >= batches * this.ctx.tuning.batchFiles) {
      this.leftOut++;
    } else {
      this.queue.set(ino, { attempts: 0, errors: 0, dueMs: 0, facts });
      if (facts !== undefined) this.unconfirmed.add(ino);
    }
  }

  /** Ends the requests for a file that is online. */
  private async endServed(file: Inode, row: Row): Promise<void> {
    const { queue, stager } = this;

    // The mark comes first, because no step is repeated for a file whose flag is clear.
    if (isRequestedIn(row)) await markUnread(file, queue.get(row.ino)?.facts ?? this.factsOf(row));
    const unread = await readUnread(file);

    await changeFlags(file, 0n, STAGE_REQUESTED | STAGE_FAILED);
    await removeRequests(file);
    // Removing it moves the file in the index, so a new request is seen again.
    await file.removeXattr(QUEUED);

    // After a commit, these changes have moved the file as a use does.
    if (unread !== null && await readUnread(file) === null) await markUnread(file, unread);

    // The flags have changed its ctime.
    stager.lines.follow(file.ino);
  }

  /** Ends the requests for a file that is still offline. */
  private async endUnserved(file: Inode, result: StageResult): Promise<void> {
    if (result.outcome !== 'done') {
      await changeFlags(file, STAGE_FAILED, STAGE_REQUESTED);
      await this.markUnserved(file, result);
    }
    await removeRequests(file);
    await file.removeXattr(QUEUED);
  }

  /** @returns false if it has to be repeated */
  private async endByRule(file: Inode, result: StageResult): Promise<boolean> {
    if (result.outcome !== 'done' && (await file.stat()).offlineBlocks > 0) {
      await this.markUnserved(file, result);
    }
    return await this.removeRuleMark(file);
  }

  /** @returns false if the batch call has refused */
  private async removeRuleMark(file: Inode): Promise<boolean> {
    const { volume, volume: { batch } } = this.ctx;
    const row = await rowOf(volume, file, FACT_PARTS);
    if (ruleRequestIn(row) === null) return true;

    // An agent on another mount has set it.
    if (batch === null) return await file.removeXattr(QUEUED);

    const { ino, dataVersion } = row.expected;
    const [isDone] = await batch.record([{ ino, dataVersion, remove: [QUEUED], keepCtime: true }]);
    return isDone === true;
  }

  private markUnserved({ ino }: Inode, { outcome, reason }: Failed): Promise<void> {
    return markFailed(this.ctx, ino, 'stage', errnoError('EIO', reason),
      { isLost: outcome === 'lost' });
  }

  private async finish(ino: bigint, result: StageResult): Promise<void> {
    const { ctx, queue } = this;
    const entry = queue.get(ino);
    if (entry === undefined) return;
    entry.result = result;
    entry.dueMs = ctx.clock.monotonicMs() +
      backoffMs(ctx.tuning.pollMs, entry.attempts++, RETRY_MAX_MS);

    if (isDataFull(result)) await this.refresh([ino]);
    if (result.outcome === 'retry') return;
    if (result.outcome === 'error' && ++entry.errors < ERRORS_MAX) return;

    const isEnded = await withOpen(ctx.volume, ino, (file) => this.end(file, result));
    if (isEnded !== false) queue.delete(ino);
  }

  /** @returns false if the request stays queued */
  private async end(file: Inode, result: StageResult): Promise<boolean> {
    const row = await rowOf(this.ctx.volume, file, FACT_PARTS);
    if (this.isByRule(row)) return await this.endByRule(file, result);

    if (row.stat.offlineBlocks === 0) await this.endServed(file, row);
    else if (result.outcome === 'done' && isRequestedIn(row)) return false;
    else await this.endUnserved(file, result);
    return true;
  }
}
