/**
 * Decides whether the drive or the copy has caused a failed read, if the drive does not report it.
 *
 * Invariant: an I/O error is blamed on the copy only after this drive has read another record with
 * blocks of the same size, and has then failed on the copy again. A failing head can still read
 * short blocks, such as labels, and a clogged one can recover.
 */
import { TAPE_BLOCK_BYTES, TapeError } from '../env/tape.js';
import { BadRecord, Failure, isFailure, isTapeError } from './errors.js';
import { RECORD_FILES } from './format.js';
import type { Library } from './library.js';
import { inventoryOf } from './loader.js';
import type { Cartridge, Entry } from './object_index.js';
import { readData } from './records.js';
import { Spool } from './spool.js';

/** The records that are tried, by their distance from a starting point. */
const DISTANCES = [1, -1, 2, -2, 3, -3, 4, -4, 8, -8, 16, -16];
const FAILURES_PER_CARTRIDGE = 2;
const OTHER_CARTRIDGES = 2;

/** Whether a record near the data in `file` is readable; null if none is large enough. */
async function readsNear(library: Library, cartridge: Cartridge, file: number, bytesMin: number):
Promise<boolean | null> {
  const spool = Spool.anonymous(library.ctx.config.spool, library.ctx.random);
  let failures = 0;
  try {
    await library.load(cartridge.name);
    for (const at of DISTANCES.map((distance) => file + distance * RECORD_FILES)) {
      if (at < 0 || at > cartridge.lastLabel) continue;
      try {
        const trailer = await library.seekLabel(cartridge, at + 1);
        if (trailer?.type !== 'trailer' || trailer.size < bytesMin) continue;
        await readData(library, cartridge, { ...trailer, file: at }, spool);
        return true;
      } catch (e) {
        if (!isFailure(e, 'missing') && !isTapeError(e, 'medium')) throw e;
        if (++failures === FAILURES_PER_CARTRIDGE) break;
      }
    }
  } catch (e) {
    if (!(e instanceof Failure) || e.kind === 'down') throw e;
  } finally {
    spool.close();
  }
  return failures === 0 ? null : false;
}

/** Reads the copy again, now that the drive is known to work. @returns `error` if that fails */
async function confirm(library: Library, cartridge: Cartridge, entry: Entry, error: BadRecord):
Promise<Error> {
  const spool = Spool.anonymous(library.ctx.config.spool, library.ctx.random);
  try {
    await library.load(cartridge.name);
    await readData(library, cartridge, entry, spool);
  } catch (e) {
    if (e instanceof BadRecord) return error;
    throw e;
  } finally {
    spool.close();
  }
  return new TapeError('device', `${error.message}, but a later read succeeded; try again, and ` +
    `clean the drive ${library.path} if this recurs`);
}

/** May load other cartridges. @returns `error` if the copy is bad, or else a TapeError */
export async function attributeReadError(library: Library, cartridge: Cartridge, entry: Entry,
  error: BadRecord): Promise<Error> {
  if (error.evidence === 'cartridge') return error;
  const bytesMin = Math.min(entry.size, TAPE_BLOCK_BYTES);
  let isWorking = await readsNear(library, cartridge, entry.file, bytesMin);
  if (isWorking === true) return confirm(library, cartridge, entry, error);
  const inventory = library.changer && await inventoryOf(library.ctx, library.changer);
  const inSlots = new Set(inventory?.slots.map((s) => s.barcode));
  const others = library.ctx.index.load().cartridges.filter((c) =>
    inSlots.has(c.name) && c.problem === null && c.usedBytes >= bytesMin);
  for (const other of others.slice(-OTHER_CARTRIDGES)) {
    isWorking = await readsNear(library, other, other.lastLabel + 2, bytesMin) ?? isWorking;
    if (isWorking === true) return confirm(library, cartridge, entry, error);
  }
  // Wrong data that has passed the drive's own checksums twice was most likely written that way.
  if (isWorking === null && error.evidence === 'checksum') return error;
  const fault = new TapeError('device', `${error.message}; the drive ${library.path} may be ` +
    'the cause, because no test read of another object succeeded; clean or replace the drive');
  library.noteFault(fault);
  return fault;
}
