/**
 * Carries out requests while an owner holds its drive.
 *
 * Invariants
 *   - a put is answered with success only by the flush that covers it
 *   - after an error, all unflushed puts return to the queue. One request is charged with the
 *     error, so retries end.
 *   - a request is claimed only once its cartridge is ready, so other drives can take it until then
 */
import * as fs from 'node:fs';
import { TapeError } from '../env/tape.js';
import { asScoutfsError } from '../observe/errors.js';
import type { Appender } from './append.js';
import { findEnd, openAppender } from './append.js';
import { attributeReadError } from './diagnose.js';
import { recentRejections } from './drives.js';
import {
  BadBlocks, BadRecord, CartridgeBusy, Failure, MoveTimedOut, Rejected, Stranded, WrongCartridge,
} from './errors.js';
import { isCached } from './format.js';
import type { Library } from './library.js';
import { CARTRIDGE_RETRY_MS, STRANDED_MS_MAX } from './library.js';
import type { Cartridge } from './object_index.js';
import type { Claim, Get, Item, Put, Queue, Reply } from './queue.js';
import { QUEUE_DEPTH } from './queue.js';
import { recallPath } from './recalls.js';
import { readData } from './records.js';
import type { Schedule } from './schedule.js';
import { groupOf } from './schedule.js';
import { Spool, blocksOf, shareFile } from './spool.js';
import { SpoolSpace } from './spool_space.js';

const BATCH_MS_MAX = 120_000;

/** What an owner remembers about requests from one session to the next. */
export interface Setbacks {
  /** Those that have had their one retry. */
  failed: WeakSet<Item>;
  /** Since when their cartridge has been in the idle drive of another host. */
  strandedMs: WeakMap<Item, number>;
}

function errorReply(e: unknown): Reply['error'] {
  return { kind: e instanceof Failure ? e.kind : 'down', message: asScoutfsError(e).message,
    headBytes: e instanceof BadBlocks ? e.headBytes : null,
    mayBeDrive: e instanceof BadRecord ? e.evidence !== 'cartridge'
      : [TapeError, MoveTimedOut, Rejected, WrongCartridge].some((type) => e instanceof type) };
}

const isSameRead = (get: Get, { request, isLocal }: Item): boolean => isLocal &&
  request.kind === 'get' && request.entry.cartridge === get.entry.cartridge &&
  request.entry.file === get.entry.file && request.ownerHashes === get.ownerHashes;

export class Session {
  private appender: Appender | null = null;
  /** The puts since the last flush. */
  private readonly batch:
    { item: Item; claim: Claim; fd: number; size: number; startMs: number }[] = [];

  constructor(private readonly library: Library, private readonly queue: Queue,
    private readonly schedule: Schedule, private readonly setbacks: Setbacks) {}

  get hasUnflushed(): boolean {
    return this.batch.length > 0;
  }

  /** @returns false if it has only prepared the cartridge */
  async serve(item: Item): Promise<boolean> {
    const { library } = this;
    const { request } = item;
    library.publish({ activity: request.kind === 'put' ? 'writing' : 'reading' });
    try {
      if (request.kind === 'put') {
        if (this.appender?.isUsable !== true) {
          this.appender = await openAppender(library, request.size, null);
          return false;
        }
        await this.put(item, request, this.appender);
      } else if (request.kind === 'check' || !this.answerFromSpool(item, request)) {
        await this.stopWriting();
        if (library.loaded !== request.cartridge) {
          await this.load(request.cartridge);
          return false;
        }
        if (request.kind === 'get') await this.get(item, request);
        else await this.check(item, request.cartridge);
      }
      this.schedule.noteServed();
    } catch (e) {
      await this.fail(item, e);
    }
    return true;
  }

  async flush(): Promise<void> {
    const last = this.batch.at(-1);
    if (last === undefined) return;
    try {
      await this.appender?.flush();
      this.endBatch();
      await this.library.noteHealth();
    } catch (e) {
      this.endBatch();
      await this.fail(last.item, e);
    }
    this.schedule.noteServed();
  }

  /** Must precede any other use of the drive, which voids the proof of the end of data. */
  private async stopWriting(): Promise<void> {
    await this.flush();
    this.appender = null;
  }

  private claim(item: Item): Claim | null {
    return this.queue.claim(item, this.library.record.index);
  }

  private endBatch(): void {
    for (const { claim, fd } of this.batch.splice(0)) {
      claim.release();
      fs.closeSync(fd);
    }
  }

  private async put(item: Item, { key, size, sha256 }: Put, appender: Appender): Promise<void> {
    const { library, queue, batch } = this;
    const { clock, config } = library.ctx;
    const fd = fs.openSync(queue.spoolPath(item.id, 'in'), 'r');
    const claim = this.claim(item);
    if (claim === null) {
      fs.closeSync(fd);
      return;
    }
    batch.push({ item, claim, fd, size, startMs: clock.monotonicMs() });
    await appender.write({ key, size, sha256, blocks: () => blocksOf(fd, 0, size),
      confirm: () => {
        if (!queue.isAlive(item.id)) throw new Failure('down', `the put of ${key} has exited`);
      },
      onStored: () => {
        if (!isCached(key)) library.publish({ fault: null });
        claim.answer();
      } }).catch((e: unknown) => {
      claim.release();
      throw e;
    });
    // The other half of the queue and of the spool keeps the drive busy while this one is refilled.
    const bytesMax = new SpoolSpace(library.ctx, queue).limitBytes('in') / config.drives.length / 2;
    if (!appender.isUsable) this.endBatch();
    else if (batch.length >= QUEUE_DEPTH / 2 || appender.hasLongJournal ||
      batch.reduce((sum, put) => sum + put.size, 0) >= bytesMax ||
      clock.monotonicMs() - (batch[0]?.startMs ?? 0) >= BATCH_MS_MAX) await this.flush();
  }

  private async load(name: string): Promise<void> {
    const { library } = this;
    const known = recentRejections(library.ctx, library.record).find((r) => r.cartridge === name);
    if (known !== undefined && this.schedule.work.some((item) => groupOf(item) !== name)) {
      throw new Rejected(known.message);
    }
    await library.load(name);
  }

  private cartridge(name: string, id?: string): Cartridge {
    const found = this.library.ctx.index.load().cartridges.find((c) => c.name === name);
    if (found !== undefined && (id === undefined || id === found.id)) return found;
    throw new Failure('down', `cartridge ${name} has just left the index; try again`);
  }

  private async check(item: Item, name: string): Promise<void> {
    await findEnd(this.library, this.cartridge(name));
    this.claim(item)?.answer();
  }

  /** Serves a range from the data of a get that has just been answered. */
  private answerFromSpool(item: Item, get: Get): boolean {
    const { queue } = this;
    if (!get.isRange || get.ownerHashes) return false;
    const paths = queue.items.filter((other) => other.state === 'answered' &&
      isSameRead(get, other) && queue.reply(other.id)?.error === undefined)
      .map(({ id }) => queue.spoolPath(id, 'out'));
    return [...paths, recallPath(this.library.ctx, get.entry)]
      .some((path) => fs.existsSync(path) && this.answerWith(item, path));
  }

  private answerWith(item: Item, path: string, error?: Reply['error']): boolean {
    const claim = this.claim(item);
    try {
      if (claim === null || !shareFile(path, this.queue.spoolPath(item.id, 'out'))) return false;
      claim.answer(error);
      return true;
    } finally {
      claim?.release();
    }
  }

  private async get(item: Item, get: Get): Promise<void> {
    const { library, queue, schedule } = this;
    const cartridge = this.cartridge(get.cartridge, get.entry.cartridge);
    const path = queue.spoolPath(item.id, 'out');
    const sharers = (): Item[] => schedule.work.filter((i) => i !== item && isSameRead(get, i));
    const salvage = [item, ...sharers()].some((i) => i.request.kind === 'get' && i.request.isRange);
    const claim = this.claim(item);
    if (claim === null) return;
    try {
      let error: Reply['error'];
      try {
        const spool = Spool.create(path);
        await readData(library, cartridge, get.entry, spool,
          { salvage, callerHashes: !get.ownerHashes }).finally(() => { spool.close(); });
        if (!isCached(get.entry.key)) library.publish({ fault: null });
        schedule.refresh();
      } catch (e) {
        if (!(e instanceof BadRecord)) throw e;
        await library.noteHealth();
        error = errorReply(await attributeReadError(library, cartridge, get.entry, e));
      }
      for (const other of sharers()) this.answerWith(other, path, error);
      claim.answer(error);
    } finally {
      claim.release();
    }
  }

  private async fail(item: Item, e: unknown): Promise<void> {
    const { library, schedule, setbacks } = this;
    const { clock, random } = library.ctx;
    const isPut = item.request.kind === 'put';
    if (this.appender?.isUsable !== true) this.endBatch();
    if (e instanceof TapeError) {
      await library.noteHealth();
      await library.close();
      // A bus reset or a lost buffer need not recur.
      if (e.fault === 'unknown' && !setbacks.failed.has(item)) {
        setbacks.failed.add(item);
        return;
      }
      if (e.fault !== 'cartridge') library.noteFault(e);
    }
    const isAbsent = e instanceof Failure && e.kind === 'absent';
    if (isAbsent) schedule.leaveGroup();
    else schedule.noteServed();
    const strandedMs = setbacks.strandedMs.get(item) ?? clock.monotonicMs();
    if (e instanceof Stranded) setbacks.strandedMs.set(item, strandedMs);
    if (e instanceof CartridgeBusy ||
      (e instanceof Stranded && clock.monotonicMs() - strandedMs < STRANDED_MS_MAX)) {
      // Random, because two drives can each want the cartridge of the other.
      schedule.defer(groupOf(item), CARTRIDGE_RETRY_MS + random.below(CARTRIDGE_RETRY_MS));
      return;
    }
    const error = errorReply(isAbsent && isPut ? new Failure('down', e.message) : e);
    const affected = isAbsent ? schedule.work.filter((i) => groupOf(i) === groupOf(item)) : [item];
    for (const each of affected) this.claim(each)?.answer(error);
  }
}
