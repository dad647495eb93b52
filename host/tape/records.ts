/**
 * Reads records from the loaded cartridge: the data of one, or the labels of all after a position.
 *
 * Invariants
 *   - a record reaches the index only with its trailer, or with data that matches its header
 *   - a walk passes one file mark at a time, so it knows the file number at the end of data
 */
import { TapeError } from '../env/tape.js';
import { BadBlocks, BadRecord, isFailure, isTapeError } from './errors.js';
import type { Contents, Journal, Label, RecordLabel } from './format.js';
import { decodeJournal, isCached, roleOf } from './format.js';
import type { Library } from './library.js';
import type { Cartridge } from './object_index.js';
import { Spool } from './spool.js';

export const JOURNAL_BYTES_MAX = 64 * 1024 * 1024;
/** Each failed read can take minutes, and a drive may not get past the block. */
const BAD_BLOCKS_MAX = 16;
const BAD_LABELS_MAX = 4;

type Stored = Contents & { file: number; sequence: number };

/** The end of data. `isOpen`: its file has a block, but no file mark. */
export interface End {
  file: number;
  isOpen: boolean;
}

/** @returns false at the end of data */
async function passMark(library: Library, count = 1): Promise<boolean> {
  try {
    await (await library.drive()).spaceFiles(count);
    return true;
  } catch (e) {
    if (isTapeError(e, 'end-of-data')) return false;
    throw e;
  }
}

/** Reads a file and its mark. Stops at the end of data, and in a file that is too long. */
async function readFile(library: Library, { size, sha256 }: Contents, spool: Spool,
  skipsHash = false): Promise<'intact' | 'corrupt' | 'too-long' | 'end-of-data'> {
  const drive = await library.drive();
  spool.clear();
  for (;;) {
    const result = await drive.read(library.buffer);
    if (result === 'end-of-data') return result;
    if (result === 'file-mark') {
      return spool.size === size && (skipsHash || spool.sha256() === sha256) ? 'intact' : 'corrupt';
    }
    if (spool.size + result > size) return 'too-long';
    library.noteProgress();
    spool.append(library.buffer.subarray(0, result));
  }
}

/**
 * After a medium error in the data, appends what follows the last bad block to the spool. An error
 * leaves the position unknown, so those blocks count only if the record's trailer follows them.
 */
async function readTail(library: Library, cartridge: Cartridge, record: Stored, spool: Spool):
Promise<void> {
  const drive = await library.drive();
  const headBytes = spool.size;
  for (let errors = 1; errors < BAD_BLOCKS_MAX; errors++) {
    spool.truncate(headBytes);
    try {
      let result = await drive.read(library.buffer);
      while (typeof result === 'number' && spool.size + result <= record.size) {
        spool.append(library.buffer.subarray(0, result));
        result = await drive.read(library.buffer);
      }
      if (result !== 'file-mark') break;
      result = await drive.read(library.buffer);
      if (typeof result === 'number' &&
        library.labelIn(result, cartridge, record.file + 1) !== null) return;
      break;
    } catch (e) {
      if (!(e instanceof TapeError)) throw e;
    }
  }
  spool.truncate(headBytes);
}

/**
 * Reads the data in `file` and stops after its mark.
 * @param salvage whether to read past bad blocks
 * @param callerHashes whether a matching header and size are enough
 * @param isAfterHeader whether the caller has just read the record's header
 * @throws BadRecord unless it is intact; BadBlocks only with `salvage`
 */
export async function readData(library: Library, cartridge: Cartridge, record: Stored,
  spool: Spool, { salvage = false, callerHashes = false, isAfterHeader = false } = {}):
Promise<void> {
  const what =
    `${record.key ?? 'the journal'} in file ${record.file} of cartridge ${cartridge.name}`;
  const isIntact = async (marks: number, skipsHash = false): Promise<boolean> => {
    if (!await passMark(library, marks) ||
      await readFile(library, record, spool, skipsHash) !== 'intact') return false;
    library.position = { cartridge: cartridge.id, file: record.file + 1 };
    return true;
  };
  let isOverwritten = false;
  try {
    if (!isAfterHeader) {
      const header = await library.seekLabel(cartridge, record.file - 1);
      isOverwritten = header?.type !== 'header' || header.sequence !== record.sequence;
    }
    if (!isOverwritten && await isIntact(1, callerHashes)) return;
  } catch (e) {
    if (!isTapeError(e, 'medium')) throw e;
  }
  // A copy is bad only after a second failure, in a drive that can identify the cartridge. This
  // attempt does without the header, because the hash identifies the data.
  await library.verify(cartridge);
  spool.clear();
  try {
    if (await isIntact(record.file)) return;
  } catch (e) {
    if (!isTapeError(e, 'medium')) throw e;
    const [message, headBytes] = [`${what} is unreadable: ${e.message}`, spool.size];
    const evidence = e.fault === 'cartridge' ? e.fault : 'io-error';
    if (!salvage || isOverwritten) throw new BadRecord(message, evidence);
    await readTail(library, cartridge, record, spool);
    throw new BadBlocks(message, evidence, headBytes);
  }
  const why = isOverwritten ? 'has no matching label; the cartridge was overwritten'
    : 'does not match its size and SHA-256';
  throw new BadRecord(`${what} ${why}`, 'checksum');
}

/**
 * Whether the loaded cartridge has records that `known` does not cover. The index is not changed.
 * @returns null if read errors leave that open
 */
export async function hasLaterRecords(library: Library, known: Cartridge): Promise<boolean | null> {
  const drive = await library.drive();
  let errors = 0;
  for (let at = 0, file = known.lastLabel + 1; errors < BAD_LABELS_MAX; file++) {
    if (roleOf(file) === 'data') continue;
    try {
      if (at === 0) await drive.rewind();
      if (file > at && !await passMark(library, file - at)) break;
      const result = await drive.read(library.buffer);
      if (result === 'end-of-data') break;
      const label = result === 'file-mark' ? null : library.labelIn(result, known, file);
      if (label !== null && label.type !== 'volume' && label.sequence > known.sequence) return true;
      at = result === 'file-mark' ? file + 1 : file;
    } catch (e) {
      if (!(e instanceof TapeError) || e.fault === 'drive') throw e;
      at = 0;
      errors++;
    }
  }
  return errors === 0 ? false : null;
}

/** Applies the records of a cartridge to the index. */
export class Walk {
  /** The file that the walk is in. */
  file = 0;
  /** The highest sequence number that the walk has seen. */
  sequence = 0;
  /** The journal with the highest sequence number. */
  journal: { sequence: number; cartridges: Journal['cartridges'] } | null = null;
  readonly corrupt: string[] = [];
  /** The files of the cached objects that were read and are intact. */
  readonly intact = new Set<number>();
  /** The header of the current record, and whether the spool holds its data. */
  header: RecordLabel | null = null;
  private data: 'skipped' | 'intact' | 'corrupt' = 'skipped';
  private readonly spool: Spool;

  constructor(private readonly library: Library, private readonly cartridge: Cartridge) {
    this.spool = Spool.anonymous(library.ctx.config.spool, library.ctx.random);
  }

  /** @param start the label that was just read @throws medium, with `file` set */
  async after(start: Label): Promise<End> {
    this.file = start.file;
    await this.visit(start);
    if (!await passMark(this.library)) return { file: this.file, isOpen: true };
    return this.from(this.file + 1);
  }

  /** The tape is at the start of `file`. @throws medium, with `file` set */
  async from(file: number): Promise<End> {
    const drive = await this.library.drive();
    for (this.file = file; ; this.file++) {
      if (roleOf(this.file) === 'data') {
        if (!await this.passData()) return { file: this.file, isOpen: true };
        continue;
      }
      if (roleOf(this.file) === 'header') this.header = null;
      const result = await drive.read(this.library.buffer);
      if (result === 'end-of-data') return { file: this.file, isOpen: false };
      if (result === 'file-mark') continue;
      const label = this.library.labelIn(result, this.cartridge, this.file);
      if (label !== null) await this.visit(label);
      if (!await passMark(this.library)) return { file: this.file, isOpen: true };
    }
  }

  /** Applies a record whose trailer is unreadable, if its data is intact. Moves the tape. */
  async salvage(header: RecordLabel): Promise<void> {
    try {
      await readData(this.library, this.cartridge, { ...header, file: header.file + 1 },
        this.spool);
    } catch (e) {
      if (isFailure(e, 'missing')) return;
      throw e;
    }
    this.data = 'intact';
    await this.apply(header, header.file + 1);
  }

  close(): void {
    this.spool.close();
  }

  private needsData({ key, ...header }: RecordLabel): boolean {
    if (key === null) return header.size <= JOURNAL_BYTES_MAX;
    // Of the copies that a reclaim has left, any one may be the only intact one.
    return isCached(key) ||
      this.library.ctx.index.otherCopy({ ...header, key, file: this.file }) !== null;
  }

  private async passData(): Promise<boolean> {
    const { header } = this;
    this.data = 'skipped';
    if (header === null || !this.needsData(header)) return passMark(this.library);
    const result = await readFile(this.library, header, this.spool);
    this.data = result === 'intact' ? result : 'corrupt';
    return result === 'too-long' ? passMark(this.library) : result !== 'end-of-data';
  }

  private async visit(label: Label): Promise<void> {
    if (label.type === 'volume') return;
    const { cartridge } = this;
    const isNew = label.file > cartridge.lastLabel;
    this.sequence = Math.max(this.sequence, label.sequence);
    if (label.type === 'header') {
      this.header = label;
      return;
    }
    const hasHeader = this.header?.sequence === label.sequence;
    if (!hasHeader) this.data = 'skipped';
    if (isNew || hasHeader) await this.apply(label, label.file - 1);
    if (!isNew) return;
    cartridge.lastLabel = label.file;
    cartridge.usedBytes += label.size;
  }

  private async apply({ key, size, sha256, sequence, cartridge }: RecordLabel, file: number):
  Promise<void> {
    const { index } = this.library.ctx;
    // Only a copy follows a record with a higher number.
    const copySequence = this.sequence > sequence ? this.sequence : undefined;
    const entry =
      key === null ? null : { key, size, sha256, sequence, cartridge, file, copySequence };
    if (this.data === 'corrupt' &&
      (entry === null || (index.isLive(entry) && index.otherCopy(entry) === null))) {
      this.corrupt.push(`${key ?? 'the journal'} in file ${file}`);
    }
    const data = this.data === 'intact' && (key === null || isCached(key))
      ? this.spool.blocks() : null;
    if (entry !== null) {
      if (data !== null) this.intact.add(file);
      await index.add(entry, data, this.data === 'intact');
    } else if (data !== null && size <= JOURNAL_BYTES_MAX) {
      const { cartridges, deleted } = decodeJournal(Buffer.concat([...data]));
      for (const deletion of deleted) await index.applyDeletion(deletion);
      this.journal = { sequence, cartridges };
    }
  }
}
