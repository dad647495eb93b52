/**
 * Appends objects to the cartridges.
 *
 * Invariants
 *   - before a write, this process has read the last known label of the cartridge and everything
 *     after it, up to the drive's own report of the end of data
 *   - what lies before the end of data is never overwritten, not even an incomplete record
 *   - an object enters the index only after its trailer has been flushed to the medium
 */
import * as fs from 'node:fs';
import { TAPE_BLOCK_BYTES, TapeError } from '../env/tape.js';
import { Failure, NoCartridge, WrongCartridge, isFailure, isTapeError } from './errors.js';
import type { Contents, Journal } from './format.js';
import { RECORD_FILES, encodeLabel, isCached, roleOf } from './format.js';
import type { Library } from './library.js';
import type { Cartridge, Entry, State } from './object_index.js';
import { BEING_REMOVED, RUN_SCAN } from './object_index.js';
import type { End } from './records.js';
import { Walk } from './records.js';
import { blocksOf, sha256Of } from './spool.js';

const WRITE_ERRORS_MAX = 2;
/** An object is refused if this many empty cartridges have ended before its size. */
const OVERFLOWS_MAX = 2;
const JOURNAL_DELETIONS_MAX = 50_000;
const REASONS_MAX = 3;
/** Drives have a minimum block size of a few bytes. */
const LAST_BLOCK_BYTES_MIN = 512;

export interface Source extends Contents {
  blocks(): Iterable<Uint8Array>;
  /** Called before the header and before the trailer. @throws to abandon the write */
  confirm?(): void;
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
export async function findEnd(library: Library, state: State, cartridge: Cartridge):
Promise<End | null> {
  const { index } = library.ctx;
  const walk = new Walk(library, cartridge);
  let end: End | null = null;
  try {
    const last = await library.seekLabel(cartridge, cartridge.lastLabel);
    if (last === null) cartridge.problem ??= `has lost its label in file ${cartridge.lastLabel}`;
    else end = await walk.after(last);
  } catch (e) {
    if (!isTapeError(e, 'medium')) throw e;
    await library.verify(cartridge);
    cartridge.problem ??= `is unreadable after file ${cartridge.lastLabel}`;
  } finally {
    walk.close();
  }
  if (walk.sequence > cartridge.sequence) {
    state.invalid = `is older than cartridge ${cartridge.name}`;
  }
  index.save(state);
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

/** Writes at the end of data of one cartridge. */
class Appender {
  /** The data of the last record that was sent to the drive, including a block that failed. */
  sentBytes = 0;

  constructor(private readonly library: Library, private readonly state: State,
    private readonly cartridge: Cartridge, private end: End) {}

  /** Records deletions and the list of cartridges, if either has changed. */
  async journal(): Promise<void> {
    const { index } = this.library.ctx;
    const cartridges = this.state.cartridges.filter((c) => c.problem !== BEING_REMOVED)
      .map(({ name, id, isFull }) => ({ name, id, isFull }));
    const hash = sha256Of([JSON.stringify(cartridges)]);
    const journal: Journal = { cartridges, deleted: index.pendingDeletions(JOURNAL_DELETIONS_MAX) };
    if (journal.deleted.length === 0 && this.cartridge.journalled === hash) return;
    const data = Buffer.from(`${JSON.stringify(journal)}\n`);
    const step = TAPE_BLOCK_BYTES;
    await this.record({ key: null, size: data.length, sha256: sha256Of([data]),
      blocks: () => Array.from({ length: Math.ceil(data.length / step) },
        (_, i) => data.subarray(i * step, (i + 1) * step)) });
    this.cartridge.journalled = hash;
    await index.clearPending(journal.deleted);
  }

  async record(source: Source): Promise<void> {
    const { cartridge, state, library } = this;
    const { index, clock } = library.ctx;
    const { key, size, sha256 } = source;
    const drive = await library.drive();
    source.confirm?.();
    // The clock keeps the order when the index has been rebuilt without its newest cartridge.
    const sequence = state.cartridges.reduce((n, c) => Math.max(n, c.sequence + 1),
      Math.max(clock.now().sec * 1_000_000, key === null ? 0 : index.lastSequence(key) + 1));
    cartridge.sequence = sequence;
    index.save(state);
    let { file, isOpen } = this.end;
    for (; isOpen || roleOf(file) !== 'header'; file++, isOpen = false) {
      await drive.writeFileMark(false);
    }
    const label = { cartridge: cartridge.id ?? '', key, size, sha256, sequence };
    await drive.write(encodeLabel({ type: 'header', file, ...label }));
    await drive.writeFileMark(false);
    this.sentBytes = 0;
    for (const block of withoutShortBlock(source.blocks())) {
      this.sentBytes += block.length;
      await drive.write(block);
    }
    await drive.writeFileMark(false);
    source.confirm?.();
    await drive.write(encodeLabel({ type: 'trailer', file: file + 2, ...label }));
    await drive.writeFileMark(true);
    this.end = { file: file + RECORD_FILES, isOpen: false };
    if (key !== null) {
      await index.add({ ...label, key, file: file + 1 }, isCached(key) ? source.blocks() : null);
    }
    cartridge.lastLabel = file + 2;
    cartridge.usedBytes += size;
    cartridge.writeErrors = 0;
    index.save(state);
  }
}

/**
 * Counts an error against a cartridge.
 * @returns the failure of this put: going on would let a faulty drive close all cartridges at once
 */
function writeFailure(library: Library, state: State, cartridge: Cartridge, e: TapeError): Failure {
  if (++cartridge.writeErrors >= WRITE_ERRORS_MAX) cartridge.problem = 'had repeated write errors';
  library.ctx.index.save(state);
  return new Failure('down', `cannot write to cartridge ${cartridge.name}: ${e.message}; ` +
    'clean the drive if this recurs');
}

/** @returns false if the cartridge takes no more writes */
async function appendTo(library: Library, state: State, cartridge: Cartridge, source: Source):
Promise<boolean> {
  await library.load(cartridge.name);
  const end = await findEnd(library, state, cartridge).catch(async (e: unknown) => {
    if (!isTapeError(e, 'device')) throw e;
    // The driver reports a failure to space over a bad place as an error of the device. It is the
    // cartridge's fault if the drive can still read the volume label.
    await library.verify(cartridge);
    throw writeFailure(library, state, cartridge, e);
  });
  if (end === null) return false;
  const wasEmpty = end.file === 1;
  const appender = new Appender(library, state, cartridge, end);
  try {
    if ((await (await library.drive()).status()).isWriteProtected) {
      throw new TapeError('write-protected', cartridge.name);
    }
    await appender.journal();
    await appender.record(source);
    return true;
  } catch (e) {
    if (isTapeError(e, 'write-protected')) {
      throw new Failure('refused', `cartridge ${cartridge.name} is write-protected`);
    }
    if (isTapeError(e, 'medium')) throw writeFailure(library, state, cartridge, e);
    if (!isTapeError(e, 'end-of-medium')) throw e;
    cartridge.isFull = true;
    if (wasEmpty) cartridge.overflowBytes = appender.sentBytes;
    library.ctx.index.save(state);
    // The driver writes a pending file mark now, where its failure does not matter.
    await library.close().catch(() => undefined);
    return false;
  }
}

/** Stores an object on the first cartridge that takes all of it. @throws full, refused, down */
export async function append(library: Library, state: State, source: Source): Promise<void> {
  const skipped: Failure[] = [];
  for (const cartridge of writable(state)) {
    const small = state.cartridges.filter((c) => (c.overflowBytes ?? Infinity) <= source.size);
    if (small.length >= OVERFLOWS_MAX) {
      throw new Failure('full', `an object of ${source.size} bytes does not fit on an empty ` +
        `cartridge (${small.map((c) => c.name).join(', ')}); relabel those, and use larger ones`);
    }
    try {
      if (await appendTo(library, state, cartridge, source)) return;
    } catch (e) {
      if (!(e instanceof WrongCartridge || isFailure(e, 'absent') || isFailure(e, 'refused'))) {
        throw e;
      }
      skipped.push(e);
    }
  }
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
  throw new NoCartridge('full', `no cartridge has room; add one with scoutfs tape label${hint}`);
}

/** Stores an object again from the cache. @returns false if the cache does not have it intact */
export async function appendCached(library: Library, state: State, entry: Entry): Promise<boolean> {
  const fd = library.ctx.index.openCached(entry);
  if (fd === null) return false;
  try {
    await append(library, state, { ...entry, blocks: () => blocksOf(fd, 0, entry.size) });
    return true;
  } finally {
    fs.closeSync(fd);
  }
}
