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
import { backoffMs, forEachLimit, groupBy, inBatches } from '../../util/async.js';
import type { StageResult, StageService } from '../stage/stage.js';
import { FULL } from '../stage/room.js';
import { ALL_SHARES, Cursor, endOf, readCursor, shareOf } from '../state/cursor.js';
import { readPins, unexpired } from '../state/file_pins.js';
import { STATE } from '../state/keys.js';
import { QUEUED } from '../state/record.js';
import { isRequested, latestRequest, markUnread, readUnread, removeRequests, ruleRequestOf }
  from '../state/stage_requests.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { inspect, markFailed } from '../store/inspect.js';
import { mayRelease } from '../store/trial_volume.js';
import { STALL_MS } from '../targets/stall.js';
import { MINUTE_MS } from '../tuning.js';
import { STAGE_FAILED, STAGE_REQUESTED, changeFlags, readFlags } from '../volume/gateway.js';
import { InodeBatch, withOpen } from '../volume/inode_batch.js';
import type { Inode, Position } from '../volume/volume.js';
import { BLOCK_BYTES } from '../volume/volume.js';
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

interface Entry {
  attempts: number;
  errors: number;
  dueMs: number;
  /** Of the last attempt. */
  result?: StageResult;
  /** Both are not known yet for a request that a search has found. */
  user?: number;
  facts?: Facts;
}

type Facts = Omit<Requested, 'state'>;
type Failed = Exclude<StageResult, { outcome: 'done' }>;

const isDataFull = (result: StageResult | undefined): boolean =>
  result?.outcome === 'retry' && result.cause === 'data full';

export class Requests {
  /** Of this agent's shares. null until they have been searched. */
  backlogs: readonly Backlog[] | null = null;
  private readonly waits: RequestWaits;
  private readonly cursor: Cursor;
  private readonly tape: TapeRequests;
  private readonly queue = new Map<bigint, Entry>();
  private readonly staging = new Set<bigint>();
  /** The requests that had no room since the last search began. */
  private leftOut = 0;
  private searched = { shares: '', atMs: -Infinity };
  /** null until a request of `release: never` needs it. Each search resets it. */
  private canRelease: boolean | null = null;
  private cancelled = 'null';
  private isShortOfRoom = false;
  readonly isWanted = (ino: bigint): boolean => this.queue.has(ino);
  private readonly userOf = (ino: bigint): number => this.queue.get(ino)?.user ?? 0;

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
  describe(): ReadonlyMap<bigint, Pick<Entry, 'result' | 'user'>> {
    return this.queue;
  }

  /** Whether a file's data is being read for its request. */
  isStarted(ino: bigint): boolean {
    return this.staging.has(ino) || this.tape.isStarted(ino);
  }

  /** Every cursor that opens a file passes its flags here. */
  async note(file: Inode, flags: bigint): Promise<void> {
    if ((flags & STAGE_REQUESTED) === 0n) return;
    if ((await file.stat()).offlineBlocks === 0) {
      await this.endServed(file);
      return;
    }
    if (await file.getXattr(QUEUED) === null) {
      await file.setXattr(QUEUED, encodeJson({ since: this.ctx.now() }));
    }
    this.enqueue(file.ino, await this.factsOf(file));
  }

  /** Queues a file for `release: never`, whether or not it has the xattr `queued`. */
  async noteByRule(file: Inode): Promise<void> {
    this.enqueue(file.ino, { ...await this.factsOf(file), isByRule: true });
  }

  /** Reads the flags of the inodes that changed and that `copyCursor` has not seen yet. */
  async scan(shares: readonly number[], committedSeq: bigint, copyCursor: Cursor): Promise<void> {
    const { ctx, cursor } = this;
    await this.dropCancelled();
    // The copy loop may not have loaded its positions for these shares yet.
    if (await cursor.assign(shares)) cursor.follow(await readCursor(ctx.state, 'copy'));
    cursor.follow(copyCursor.positions);
    for await (const batch of inBatches(cursor.ahead(committedSeq), ctx.tuning.batchFiles)) {
      const inodes = new InodeBatch(ctx);
      await forEachLimit(batch, inodes.parallel, (at) => this.visit(inodes, at));
      await cursor.advance(batch.at(-1) as Position, true);
    }
    await cursor.advance(endOf(committedSeq), false);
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

    const byUser = groupBy(others, this.userOf);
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
  private async factsOf(file: Inode): Promise<Facts> {
    const { ctx, queue } = this;
    const { offlineBlocks, onlineBlocks } = await file.stat();
    const byRule = await ruleRequestOf(file);
    const { uid, since } = byRule ?? await latestRequest(file);
    const pins = unexpired(await readPins(file, await file.hiddenXattrNames()), ctx.now());

    // A pin renews a request that was waiting already.
    const requestedMs = since ?? queue.get(file.ino)?.facts?.sinceMs ?? ctx.now();
    return {
      ino: file.ino, uid, sinceMs: Math.max(requestedMs, ...pins.map((pin) => pin.since)),
      isPinned: pins.length > 0, offlineBytes: offlineBlocks * BLOCK_BYTES,
      totalBytes: (offlineBlocks + onlineBlocks) * BLOCK_BYTES,
      isByRule: await this.isByRule(file),
    };
  }

  private async isByRule(file: Inode): Promise<boolean> {
    return this.queue.get(file.ino)?.facts?.isByRule === true ? !await isRequested(file)
      : await ruleRequestOf(file) !== null;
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
    const inodes = new InodeBatch(ctx);
    await forEachLimit([...unknown, ...outdated].slice(0, limit), inodes.parallel, ([ino]) =>
      this.refresh(inodes, ino));
  }

  private async refresh(inodes: InodeBatch, ino: bigint): Promise<void> {
    // Staging meets the same error and reports it.
    const facts = await inodes.use(ino, async (file) =>
      (await this.hasLostRule(file) ? 'obsolete' : this.factsOf(file))).catch(() => null);
    const entry = this.queue.get(ino);
    if (entry === undefined) return;

    if (facts === 'obsolete') {
      await withOpen(this.ctx.volume, ino, (file) => this.removeRuleMark(file));
      this.queue.delete(ino);
      return;
    }

    entry.facts = facts ?? entry.facts ??
      { ino, uid: 0, sinceMs: this.ctx.now(), isPinned: false, offlineBytes: 0, totalBytes: 0 };
    entry.user = entry.facts.uid;
  }

  private async hasLostRule(file: Inode): Promise<boolean> {
    return await this.isByRule(file) && (await inspect(this.ctx, file))?.placement.release === true;
  }

  /** A batch has the files of several users, so that they are read from tape in one order. */
  private takeBatch(due: ReadonlyMap<number, bigint[]>): bigint[] {
    const { batchFiles } = this.ctx.tuning;
    const staging = groupBy(this.staging, this.userOf);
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
    const [absent, inodes] = [new Set(queue.keys()), new InodeBatch(ctx)];
    for await (const ino of ctx.volume.search(QUEUED)) {
      if (!absent.delete(ino) && shares.includes(shareOf(ino))) this.enqueue(ino);
    }
    // The search also lacks the requests that are not committed yet.
    await forEachLimit([...absent], inodes.parallel, async (ino) => {
      if (queue.get(ino)?.facts?.isByRule === true) return;
      if (await inodes.use(ino, isRequested).catch(() => true) !== true) queue.delete(ino);
    });
  }

  private finishAll(results: ReadonlyMap<bigint, StageResult>): Promise<void> {
    const { ctx } = this;
    return forEachLimit([...results], ctx.tuning.fileParallel, ([ino, result]) =>
      this.finish(ino, result).catch((e: unknown) => markFailed(ctx, ino, 'stage', e)));
  }

  private enqueue(ino: bigint, facts?: Facts): void {
    const [entry, known] = [this.queue.get(ino), facts && { facts, user: facts.uid }];
    const batches = QUEUE_BATCHES_MAX + ((facts?.uid ?? 0) === 0 ? 0 : USER_BATCHES_MAX);
    if (entry !== undefined) Object.assign(entry, known);
    else if (this.queue.size >= batches * this.ctx.tuning.batchFiles) this.leftOut++;
    else this.queue.set(ino, { attempts: 0, errors: 0, dueMs: 0, ...known });
  }

  private async visit(inodes: InodeBatch, { ino }: Position): Promise<void> {
    this.ctx.stop.check();
    try {
      await inodes.use(ino, async (file) => {
        if (file.posix.type === 'file') await this.note(file, await readFlags(file));
      });
    } catch (e) {
      // The copy cursor comes to the same file later and reports it.
      if (isFatal(e)) throw e;
    }
  }

  /** Ends the requests for a file that is online. */
  private async endServed(file: Inode): Promise<void> {
    const { queue, stager } = this;

    // The mark comes first, because no step is repeated for a file whose flag is clear.
    if (await isRequested(file)) {
      await markUnread(file, queue.get(file.ino)?.facts ?? await this.factsOf(file));
    }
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
    const { batch } = this.ctx.volume;
    if (await ruleRequestOf(file) === null) return true;

    // An agent on another mount has set it.
    if (batch === null) return await file.removeXattr(QUEUED);

    const [{ ino }, { dataVersion }] = [file, await file.stat()];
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

    if (isDataFull(result)) await this.refresh(new InodeBatch(ctx), ino);
    if (result.outcome === 'retry') return;
    if (result.outcome === 'error' && ++entry.errors < ERRORS_MAX) return;

    await using file = await ctx.volume.open(ino);
    if (file !== null && await this.isByRule(file)) {
      if (!await this.endByRule(file, result)) return;
    } else if (file !== null) {
      if ((await file.stat()).offlineBlocks === 0) await this.endServed(file);
      else if (result.outcome === 'done' && await isRequested(file)) return;
      else await this.endUnserved(file, result);
    }
    queue.delete(ino);
  }
}
