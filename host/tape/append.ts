/**
 * Appends objects to the cartridges.
 *
 * Invariants
 *   - before a write, this process has read the last known label of the cartridge and everything
 *     after it, up to the drive's own report of the end of data, and has only written since
 *   - what lies before the end of data is never overwritten, not even an incomplete record
 *   - an object enters the index only after its trailer has been flushed to the medium
 *   - a deletion stays pending until its journal has been flushed
 *   - a write error makes a cartridge read-only only if the drive blames the cartridge
 */
import * as fs from 'node:fs';
import { TAPE_BLOCK_BYTES, TapeError } from '../env/tape.js';
import { isSuspended, poolDrives, recentRejections } from './drives.js';
import {
  CartridgeBusy, Failure, MoveFailed, NoCartridge, Rejected, Stranded, WrongCartridge, isTapeError,
} from './errors.js';
import type { Contents, Journal } from './format.js';
import { encodeLabel, isCached, roleOf } from './format.js';
import type { Library } from './library.js';
import type { Cartridge, Entry, Place, State } from './object_index.js';
import { RUN_SCAN, isLeaving } from './object_index.js';
import type { End } from './records.js';
import { Walk } from './records.js';
import { blocksOf, sha256Of } from './spool.js';

export const WRITE_ERRORS_MAX = 2;
/** A drive that rejects this many cartridges in a row counts as faulty. */
const REJECTIONS_MAX = 3;
/** Adjacent slots can fail together, and a failed move does not wear the cartridge. */
const FAILED_MOVES_MAX = 10;
/** Further cartridges are picked at random, so that not every request tries the same stuck ones. */
const ORDERED_MOVES_MAX = 5;
/** An object is refused if this many empty cartridges have ended before its size. */
const OVERFLOWS_MAX = 2;
export const JOURNAL_DELETIONS_MAX = 50_000;
/** Pending deletions are read again for every object until the flush. */
const UNFLUSHED_DELETIONS_MAX = 1000;
const REASONS_MAX = 3;
/** Drives have a minimum block size of a few bytes. */
const LAST_BLOCK_BYTES_MIN = 512;

export interface Source extends Contents {
  /** The sequence number of the record that this one copies. The index gets it as a spare. */
  copyOf?: number;
  blocks(): Iterable<Uint8Array>;
  /** Called before the header and before the trailer. @throws to abandon the write */
  confirm?(): void;
  /** Called when the record is on the medium and in the index. */
  onStored?(place: Place): void;
}

/** The cartridges that take writes: the most recently written first, then by name. */
export function writable(state: State): Cartridge[] {
  return state.cartridges.filter((c) => c.isScanned && !c.isFull && c.problem === null)
    .sort((a, b) => b.sequence - a.sequence || (a.name < b.name ? -1 : 1));
}

/**
 * Moves to the end of data of the loaded cartridge. Adopts a record whose writer was killed before
 * it updated the index.
 * @returns null if the end cannot be proved; the cartridge then takes no more writes
 * @throws down if the cartridge shows that the index is stale
 */
export async function findEnd(library: Library, cartridge: Cartridge): Promise<End | null> {
  const { index } = library.ctx;
  const walk = new Walk(library, cartridge);
  let end: End | null = null;
  try {
    const last = await library.seekLabel(cartridge, cartridge.lastLabel);
    if (last === null) cartridge.problem ??= `has lost its label in file ${cartridge.lastLabel}`;
    else end = await walk.after(last);
  } catch (e) {
    if (!isTapeError(e, 'medium')) throw e;
    // Reading the volume label proves only that the drive can read labels.
    if (e.fault !== 'cartridge' && roleOf(walk.file) === 'data') throw e;
    await library.verify(cartridge);
    cartridge.problem ??= `is unreadable after file ${cartridge.lastLabel}`;
  } finally {
    walk.close();
    // Also after an error, because the walk may have passed the evidence of a stale index.
    await index.saveCartridge(cartridge, (state) => {
      if (walk.sequence > cartridge.sequence) {
        state.invalid = `is older than cartridge ${cartridge.name}`;
      }
    });
  }
  if (end?.isOpen === false) library.position = { cartridge: cartridge.id, file: end.file };
  index.load();
  return cartridge.problem === null ? end : null;
}

/** Moves bytes from the block before it into a last block that is too short. */
function* withoutShortBlock(blocks: Iterable<Uint8Array>): Generator<Uint8Array> {
  let held: Uint8Array | null = null;
  for (let block of blocks) {
    if (held !== null && block.length < LAST_BLOCK_BYTES_MIN) {
      block = Buffer.concat([held.subarray(-LAST_BLOCK_BYTES_MIN), block]);
      held = held.subarray(0, -LAST_BLOCK_BYTES_MIN);
    }
    if (held !== null && held.length > 0) yield held;
    held = block;
  }
  if (held !== null) yield held;
}

/** @throws full if an object of this size would only use up another cartridge */
function checkFits(state: State, size: number): void {
  const small = state.cartridges.filter((c) => (c.overflowBytes ?? Infinity) <= size);
  if (small.length < OVERFLOWS_MAX) return;
  throw new Failure('full', `an object of ${size} bytes does not fit on an empty ` +
    `cartridge (${small.map((c) => c.name).join(', ')}); relabel those, and use larger ones`);
}

/**
 * Counts an error against a cartridge. Without proof, repeated errors only make it the last choice.
 * @returns the error to throw: a TapeError if the drive may be the cause
 */
async function writeFailure(library: Library, cartridge: Cartridge, e: TapeError,
  isProven = e.fault === 'cartridge'): Promise<Error> {
  if (++cartridge.writeErrors >= WRITE_ERRORS_MAX && isProven) {
    cartridge.problem = 'had repeated write errors';
  }
  await library.ctx.index.saveCartridge(cartridge);
  const message =
    `cannot write to cartridge ${cartridge.name}: ${e.message}; clean the drive if this recurs`;
  return isProven ? new Failure('down', message) : new TapeError('device', message);
}

/** Writes at the end of data of one cartridge. Nothing else may move the tape meanwhile. */
export class Appender {
  /** False after the end of the medium or an error. What has not been stored by then is void. */
  isUsable = true;
  /** The records since the last flush, with the file numbers of their data. */
  private readonly written: { source: Source; sequence: number; file: number }[] = [];
  /** The journals among them. */
  private readonly journals = new Map<Source, { hash: string; deleted: Journal['deleted'] }>();
  private isEmpty: boolean;
  /** The data of the last record that was sent to the drive, including a block that failed. */
  private sentBytes = 0;

  constructor(private readonly library: Library, private state: State,
    private readonly cartridge: Cartridge, private readonly end: End) {
    this.isEmpty = end.file === 1;
  }

  /** The caller should flush. */
  get hasLongJournal(): boolean {
    return this.unflushedDeletions().length > UNFLUSHED_DELETIONS_MAX;
  }

  /**
   * Sends a record to the drive's buffer. An error of the source affects no other record.
   * @param source null for only a journal
   */
  async write(source: Source | null): Promise<void> {
    if (source !== null) checkFits(this.state, source.size);
    this.library.position = null;
    try {
      // Copies have old sequence numbers, so only a journal before them reveals a stale index.
      await this.journal(source?.copyOf !== undefined);
      if (source !== null) await this.record(source);
    } catch (e) {
      if (!(e instanceof TapeError)) throw e;
      await this.stop(e);
    } finally {
      this.isEmpty = false;
    }
  }

  async flush(): Promise<void> {
    if (!this.isUsable) return;
    this.isUsable = false;
    try {
      if (this.end.isOpen) await this.mark(true);
      else await (await this.library.drive()).flush();
    } catch (e) {
      await this.stop(e);
      return;
    }
    this.library.position = { cartridge: this.cartridge.id, file: this.end.file };
    await this.commit();
    this.isUsable = true;
  }

  private unflushedDeletions(): Journal['deleted'] {
    return [...this.journals.values()].flatMap(({ deleted }) => deleted);
  }

  /** Records deletions and the list of cartridges, if either has changed. */
  private async journal(isRequired: boolean): Promise<void> {
    const { index } = this.library.ctx;
    const sent = new Map(this.unflushedDeletions().map(({ key, sequence }) => [key, sequence]));
    const deleted = index.pendingDeletions(JOURNAL_DELETIONS_MAX)
      .filter(({ key, sequence }) => sent.get(key) !== sequence);
    if (deleted.length === 0 && this.written.length > 0) return;
    this.state = index.load();
    const cartridges = this.state.cartridges.filter((c) => !isLeaving(c))
      .map(({ name, id, isFull }) => ({ name, id, isFull }));
    const hash = sha256Of([JSON.stringify(cartridges)]);
    if (deleted.length === 0 && this.cartridge.journalled === hash && !isRequired) return;
    const data = Buffer.from(`${JSON.stringify({ cartridges, deleted } satisfies Journal)}\n`);
    const step = TAPE_BLOCK_BYTES;
    const source = { key: null, size: data.length, sha256: sha256Of([data]),
      blocks: () => Array.from({ length: Math.ceil(data.length / step) },
        (_, i) => data.subarray(i * step, (i + 1) * step)) };
    await this.record(source);
    this.journals.set(source, { hash, deleted });
  }

  /** Leaves the trailer's mark to the next record or the flush. */
  private async record(source: Source): Promise<void> {
    const { cartridge, end } = this;
    const { index, clock } = this.library.ctx;
    const { key, size, sha256 } = source;
    source.confirm?.();
    await index.saveCartridge(cartridge, (state) => {
      // The clock keeps the order when the index has been rebuilt without its newest cartridge.
      cartridge.sequence = state.cartridges.reduce((n, c) => Math.max(n, c.sequence + 1),
        Math.max(clock.now().sec * 1_000_000, key === null ? 0 : index.lastSequence(key) + 1));
    });
    while (end.isOpen || roleOf(end.file) !== 'header') await this.mark();
    const sequence = source.copyOf ?? cartridge.sequence;
    const label = { cartridge: cartridge.id ?? '', key, size, sha256, sequence };
    await this.block(encodeLabel({ type: 'header', file: end.file, ...label }));
    await this.mark();
    this.sentBytes = 0;
    for (const block of withoutShortBlock(source.blocks())) {
      this.sentBytes += block.length;
      await this.block(block);
    }
    await this.mark();
    source.confirm?.();
    await this.block(encodeLabel({ type: 'trailer', file: end.file, ...label }));
    this.written.push({ source, sequence, file: end.file - 1 });
  }

  private async block(block: Uint8Array): Promise<void> {
    await (await this.library.drive()).write(block);
    this.end.isOpen = true;
    this.library.noteProgress();
  }

  private async mark(flush = false): Promise<void> {
    await (await this.library.drive()).writeFileMark(flush);
    this.end.file++;
    this.end.isOpen = false;
  }

  /** After a flush: enters the records whose last mark was written into the index. */
  private async commit(): Promise<void> {
    const { cartridge } = this;
    const { index } = this.library.ctx;
    const placeOf = ({ copyOf }: Source, file: number): Place => ({ cartridge: cartridge.id ?? '',
      file, copySequence: copyOf === undefined ? undefined : cartridge.sequence });
    const stored = this.written.splice(0).filter(({ file }) => file + 1 < this.end.file);
    for (const { source, sequence, file } of stored) {
      const { key, size, sha256 } = source;
      const journal = this.journals.get(source);
      if (key !== null) {
        const entry = { key, size, sha256, sequence, ...placeOf(source, file) };
        if (source.copyOf === undefined || index.otherCopy(entry) !== null) {
          await index.add(entry, isCached(key) ? source.blocks() : null);
        }
      } else if (journal !== undefined) {
        cartridge.journalled = journal.hash;
        await index.clearPending(journal.deleted);
      }
      cartridge.lastLabel = file + 1;
      cartridge.usedBytes += size;
      cartridge.writeErrors = 0;
    }
    this.journals.clear();
    await index.saveCartridge(cartridge);
    for (const { source, file } of stored) source.onStored?.(placeOf(source, file));
  }

  /** Stores the complete records at the end of the medium. @throws for any other error */
  private async stop(e: unknown): Promise<void> {
    const { cartridge, library } = this;
    this.isUsable = false;
    try {
      if (isTapeError(e, 'write-protected')) throw writeProtected(cartridge);
      if (isTapeError(e, 'medium')) throw await writeFailure(library, cartridge, e);
      if (!isTapeError(e, 'end-of-medium')) throw e;
      cartridge.isFull = true;
      if (this.isEmpty) cartridge.overflowBytes = this.sentBytes;
      await (await library.drive()).flush().catch((error: unknown) => {
        if (!(error instanceof TapeError)) throw error;
        this.written.length = 0;
      });
      await this.commit();
      library.publish({ isFilling: false });
    } finally {
      await library.noteHealth();
      // The driver writes a pending file mark now, where its failure does not matter.
      await library.close();
    }
  }
}

function writeProtected({ name }: Cartridge): Failure {
  return new Failure('refused', `cartridge ${name} is write-protected`);
}

/** @returns null if the cartridge takes no more writes */
async function openOn(library: Library, name: string, held: State | null):
Promise<Appender | null> {
  await library.load(name);
  // Another drive may have written to it until now.
  const state = held ?? library.ctx.index.load();
  const cartridge = writable(state).find((c) => c.name === name);
  if (cartridge === undefined) return null;
  const end = await findEnd(library, cartridge).catch(async (e: unknown) => {
    if (isTapeError(e, 'medium')) throw await writeFailure(library, cartridge, e);
    if (!isTapeError(e, 'device') || e.fault === 'drive') throw e;
    // The driver reports a failure to space over a bad place as an error of the device. It is the
    // cartridge's fault if the drive can still read the volume label.
    await library.verify(cartridge);
    throw await writeFailure(library, cartridge, e, true);
  });
  if (end === null) return null;
  if ((await (await library.drive()).status()).isWriteProtected) throw writeProtected(cartridge);
  library.publish({ isFilling: true });
  return new Appender(library, state, cartridge, end);
}

/** The writable cartridges, in the order in which this drive tries them. */
function candidates({ ctx, record }: Library, state: State): Cartridge[] {
  const pool = poolDrives(ctx);
  const rejected = new Set(pool.flatMap((d) => recentRejections(ctx, d)).map((r) => r.cartridge));
  const taken = new Set(pool.filter((d) => d.index !== record.index && d.isFilling &&
    !isSuspended(ctx, d)).map((d) => d.cartridge));
  // An operator may have put an exported cartridge back without `import`.
  const exported = ctx.index.exported();
  const doubt = (c: Cartridge): number => Number(exported.has(c.name)) +
    Math.floor(c.writeErrors / WRITE_ERRORS_MAX) + Number(rejected.has(c.name));
  const distance = (c: Cartridge): number =>
    c.name === record.cartridge && record.isFilling ? -1 : Number(taken.has(c.name));
  return writable(state).sort((a, b) => doubt(a) - doubt(b) || distance(a) - distance(b));
}

/**
 * Moves to the end of data of the first cartridge that takes writes.
 * @param size of the first object
 * @param held the state, if the caller holds the whole pool and will save it
 * @param excluded names of cartridges
 * @throws full, refused, down; CartridgeBusy or Stranded if only other drives have a cartridge
 */
export async function openAppender(library: Library, size: number, held: State | null,
  excluded: readonly string[] = []): Promise<Appender> {
  const state = held ?? library.ctx.index.load();
  const skipped: Failure[] = [];
  const cartridges = candidates(library, state).filter((c) => !excluded.includes(c.name));
  if (cartridges.length > 0) checkFits(state, size);
  let rejections = 0;
  let hasGivenUp = false;
  let appender: Appender | null = null;
  const failedMoves = new Map<string, string>();
  while (cartridges.length > 0) {
    const at = failedMoves.size < ORDERED_MOVES_MAX ? 0
      : library.ctx.random.below(cartridges.length);
    const [{ name }] = cartridges.splice(at, 1) as [Cartridge];
    try {
      appender = await openOn(library, name, held);
    } catch (e) {
      if (!(e instanceof Failure) || !['absent', 'refused'].includes(e.kind)) throw e;
      if (e instanceof MoveFailed) failedMoves.set(name, e.message);
      else if (e instanceof Rejected) rejections++;
      skipped.push(e);
    }
    hasGivenUp = rejections === REJECTIONS_MAX || failedMoves.size === FAILED_MOVES_MAX;
    if (appender !== null || hasGivenUp) break;
  }

  if (appender !== null) {
    // Only the success with another cartridge rules out the robot.
    for (const [name, message] of failedMoves) library.noteRejected(name, message);
    return appender;
  }

  const elsewhere = skipped.find((e) => e instanceof CartridgeBusy || e instanceof Stranded);
  const rejection = skipped.find((e) => e instanceof Rejected);
  if (rejection !== undefined && (elsewhere === undefined || hasGivenUp)) {
    throw new TapeError('device', rejection.message, hasGivenUp ? 'drive' : 'cartridge');
  }
  if (elsewhere !== undefined) throw elsewhere;
  const refusals = skipped.filter((e) => e.kind === 'refused');
  const reasons = [...refusals, ...skipped.filter((e) => e.kind !== 'refused')]
    .slice(0, REASONS_MAX).map((e) => e.message);
  if (reasons.length > 0) {
    // A label that is unreadable or unexpected can be the fault of the drive or of the index.
    const Kind = skipped.some((e) => e instanceof WrongCartridge) ? Failure : NoCartridge;
    throw new Kind(refusals.length > 0 ? 'refused' : 'down',
      `no writable cartridge: ${reasons.join('; ')}`);
  }
  const hint = state.cartridges.some((c) => !c.isScanned) ? `, or ${RUN_SCAN}` : '';
  throw new NoCartridge('full',
    `no cartridge has room; add one with scoutfs tape label CARTRIDGE${hint}`);
}

/** Stores an object again from the cache. @returns false if the cache does not have it intact */
export async function appendCached(library: Library, state: State, entry: Entry): Promise<boolean> {
  const fd = library.ctx.index.openCached(entry);
  if (fd === null) return false;
  try {
    for (const result = { isStored: false }; !result.isStored;) {
      const appender = await library.retrying(() => openAppender(library, entry.size, state));
      await appender.write({ ...entry, blocks: () => blocksOf(fd, 0, entry.size),
        onStored: () => { result.isStored = true; } });
      await appender.flush();
    }
    return true;
  } finally {
    fs.closeSync(fd);
  }
}
