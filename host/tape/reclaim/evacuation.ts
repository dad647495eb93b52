/**
 * Copies all that is still needed from one cartridge to others, in one pass and in batches that fit
 * into the spool.
 *
 * Invariants
 *   - a record counts as dead only if its label on the cartridge names a deleted or replaced
 *     version. Its absence from the index proves nothing.
 *   - a copy keeps the sequence number of its original, so it neither outlives a deletion nor
 *     overrides a later put, whenever those happen
 *   - the index names the original until the copy has been read back
 */
import * as fs from 'node:fs';
import type { Appender } from '../append.js';
import { JOURNAL_DELETIONS_MAX, openAppender, writable } from '../append.js';
import { liveOn } from '../cartridges.js';
import type { TapeContext } from '../context.js';
import { attributeReadError } from '../diagnose.js';
import { BadRecord, Failure, isTapeError } from '../errors.js';
import type { RecordLabel } from '../format.js';
import { RECORD_FILES, decodeJournal, isCached } from '../format.js';
import type { Library } from '../library.js';
import type { Cartridge, Entry } from '../object_index.js';
import { isSamePlace } from '../object_index.js';
import { Queue } from '../queue.js';
import { JOURNAL_BYTES_MAX, readData } from '../records.js';
import { Spool, blocksOf } from '../spool.js';
import type { Turns } from './turns.js';
import { cartridgeWithId, loadById } from './turns.js';

/** Of `spool_size`, and of the free space. */
const SPOOL_SHARE = 1 / 2;

export interface Progress {
  movedObjects: number;
  movedBytes: number;
  /** Why the cartridge must not be erased. */
  reasons: string[];
}

interface Batch {
  objects: Map<Entry, Spool>;
  /** The free end of the spool file. */
  tail: Spool;
  bytesMax: number;
}

export const retireText = ({ name }: Cartridge): string =>
  `retire the cartridge with scoutfs tape forget --force ${name} and scoutfs tape export ${name}`;

const lastFirst = (a: Entry, b: Entry): number => b.file - a.file;

/** @returns why the record is bad, or null @throws a TapeError if the drive may be the cause */
async function readObject(library: Library, entry: Entry, spool: Spool): Promise<string | null> {
  const cartridge = await loadById(library, entry.cartridge);
  try {
    await readData(library, cartridge, entry, spool);
    if (!isCached(entry.key)) library.publish({ fault: null });
    return null;
  } catch (e) {
    if (!(e instanceof BadRecord)) throw e;
    const cause = await attributeReadError(library, cartridge, entry, e);
    if (cause !== e) throw cause;
    return e.message;
  }
}

export class Evacuation {
  /** The live records that still have to be read, last first. */
  private unread: Entry[];
  /** The header of the first record that the pass has not reached. */
  private file = 1;
  /** The records that an earlier reclaim has copied. */
  private readonly duplicates: { original: Entry; copy: Entry }[] = [];
  /** The copies that this process has read back, by key. */
  private readonly verified = new Map<string, Entry>();

  /** @param source takes no writes @param excluded the cartridges that will be reclaimed next */
  constructor(private readonly ctx: TapeContext, private readonly turns: Turns,
    private readonly source: Cartridge, private readonly excluded: readonly string[],
    private readonly progress: Progress) {
    this.unread = liveOn(ctx, source).sort(lastFirst);
  }

  async run(): Promise<void> {
    const { config } = this.ctx;
    // With a ticket, other processes count the spool file, and remove it after a kill.
    const queue = new Queue(this.ctx);
    const { id, lock } = queue.enter();
    const spool = Spool.create(queue.spoolPath(id, 'in'));
    try {
      const { bavail, blocks, frsize } = fs.statfsSync(config.spool);
      const bytesMax = Math.floor(
        SPOOL_SHARE * Math.min(config.spoolBytes, blocks > 0 ? bavail * frsize : Infinity));
      // Reserves the space, which puts would otherwise take first.
      fs.ftruncateSync(spool.fd, Math.min(bytesMax, this.unread.reduce((n, e) => n + e.size, 0)));
      await this.moveAll(spool, bytesMax);
      await this.checkDuplicates(spool.next());
      await this.moveAll(spool, bytesMax);
    } finally {
      spool.close();
      lock.release();
      queue.remove(id);
    }
  }

  /**
   * Whether the index, as it is now, has a verified copy of every live record of the source. The
   * pass has met all records, so even a `scan` cannot have entered other keys on the source.
   */
  isComplete(library: Library): boolean {
    const { index } = this.ctx;
    return [...this.verified.values()].every((copy) => {
      library.noteProgress();
      return isSamePlace(index.entry(copy.key), copy) || !index.isLive(copy);
    });
  }

  /** Writes the pending deletions and the list of cartridges. */
  writeJournals(): Promise<void> {
    return this.append(() => 0, async (appender) => {
      const { length } = this.ctx.index.pendingDeletions(JOURNAL_DELETIONS_MAX);
      await appender.write(null);
      await appender.flush();
      return appender.isUsable && length < JOURNAL_DELETIONS_MAX;
    });
  }

  private append(firstBytes: () => number,
    step: (appender: Appender, isTurnOver: () => boolean) => Promise<boolean>): Promise<void> {
    const { ctx: { index }, excluded } = this;
    const exported = index.exported();
    const likely =
      writable(index.load()).find(({ name }) => !excluded.includes(name) && !exported.has(name));
    return this.turns.run(likely?.name, async (library, isTurnOver) => step(
      await library.retrying(() => openAppender(library, firstBytes(), null, excluded)),
      isTurnOver));
  }

  private async moveAll(spool: Spool, bytesMax: number): Promise<void> {
    const { progress, source } = this;
    while (this.unread.length > 0 || this.file < source.lastLabel) {
      const batch: Batch = { objects: new Map(), tail: spool.next(), bytesMax };
      await this.turns.run(source.name, (library) => this.readNext(library, batch));
      if (batch.objects.size === 0) continue;
      for (const [id, copies] of Map.groupBy(await this.write(batch), (copy) => copy.cartridge)) {
        await this.readBack(id, copies, spool.next(), (copy, error) => {
          if (error !== null) {
            throw new Failure('missing', `the new copy of ${error}; repeat the reclaim`);
          }
          progress.movedObjects++;
          progress.movedBytes += copy.size;
        });
      }
    }
  }

  /** Passes one record. @returns true if the batch is complete */
  private async readNext(library: Library, batch: Batch): Promise<boolean> {
    const { index } = this.ctx;
    const [entry, { tail }] = [this.unread.at(-1), batch];
    if (this.file < this.source.lastLabel && this.file + 1 < (entry?.file ?? Infinity)) {
      await this.inspect(library, tail);
      this.file += RECORD_FILES;
      return false;
    }
    if (entry === undefined) return true;
    if (index.isLive(entry)) {
      if (batch.objects.size > 0 && tail.offset + entry.size > batch.bytesMax) return true;
      const error = this.readCached(entry, tail) ? null : await readObject(library, entry, tail);
      if (error === null) {
        batch.objects.set(entry, tail);
        batch.tail = tail.next();
      } else {
        this.progress.reasons.push(`${error}; run scoutfs archive verify to replace that copy, ` +
          `and once it is replaced, ${retireText(this.source)}`);
      }
    }
    this.unread.pop();
    this.file = Math.max(this.file, entry.file - 1 + RECORD_FILES);
    return false;
  }

  private readCached(entry: Entry, spool: Spool): boolean {
    const fd = this.ctx.index.openCached(entry);
    if (fd === null) return false;
    try {
      spool.clear();
      for (const block of blocksOf(fd, 0, entry.size)) spool.append(block);
      return true;
    } finally {
      fs.closeSync(fd);
    }
  }

  /** Decides about a record that the index does not list. */
  private async inspect(library: Library, spool: Spool): Promise<void> {
    const { ctx: { index }, source, progress: { reasons } } = this;
    const file = this.file + 1;
    await library.loadWhenFree(source.name);
    const labelAt = (at: number): Promise<RecordLabel | 'none' | 'unreadable'> =>
      library.seekLabel(source, at).then((l) => l === null || l.type === 'volume' ? 'none' : l,
        (e: unknown) => { if (isTapeError(e, 'medium')) return 'unreadable'; throw e; });
    const header = await labelAt(file - 1);
    const label = typeof header === 'string' ? await labelAt(file + 1) : header;
    if (label === 'unreadable') reasons.push(`the labels of file ${file} are unreadable`);
    if (typeof label === 'string') return;
    const isInterrupted = async (): Promise<boolean> =>
      label === header && await labelAt(file + 1) === 'none';
    const { key, size, sha256, sequence, cartridge } = label;
    if (key === null) {
      await this.keepJournal(library, { ...label, file }, spool).catch(async (e: unknown) => {
        if (!(e instanceof BadRecord)) throw e;
        if (!await isInterrupted()) reasons.push(e.message);
      });
      return;
    }
    const original = { key, size, sha256, sequence, cartridge, file };
    if (!index.isLive(original) || await isInterrupted()) return;
    const copy = index.otherCopy(original);
    if (copy === null) this.unread.push(original);
    else if (copy.cartridge !== source.id) this.duplicates.push({ original, copy });
  }

  /** A deletion matters as long as any cartridge may hold a version of its key. */
  private async keepJournal(library: Library, record: RecordLabel, spool: Spool): Promise<void> {
    if (record.size > JOURNAL_BYTES_MAX) return;
    await readData(library, this.source, record, spool,
      { isAfterHeader: record.type === 'header' });
    for (const deletion of decodeJournal(Buffer.concat([...spool.blocks()])).deleted) {
      await this.ctx.index.repeatDeletion(deletion);
      library.noteProgress();
    }
  }

  /** @returns the copies, which are flushed */
  private async write({ objects }: Batch): Promise<Entry[]> {
    const copies: Entry[] = [];
    await this.append(() => [...objects.keys()][0]?.size ?? 0, async (appender, isTurnOver) => {
      for (const [entry, data] of objects) {
        await appender.write({ ...entry, copyOf: entry.sequence, blocks: () => data.blocks(),
          onStored: (place) => {
            objects.delete(entry);
            copies.push({ ...entry, ...place });
          } });
        if (!appender.isUsable || appender.hasLongJournal || isTurnOver()) break;
      }
      await appender.flush();
      return objects.size === 0;
    });
    return copies;
  }

  /** Reads copies from the cartridge with this id, and enters the intact ones into the index. */
  private async readBack(id: string, copies: Entry[], spool: Spool,
    onResult?: (copy: Entry, error: string | null) => void): Promise<void> {
    const left = copies.toSorted(lastFirst);
    await this.turns.run(cartridgeWithId(this.ctx, id).name, async (library) => {
      const copy = left.at(-1);
      if (copy === undefined) return true;
      const error = await readObject(library, copy, spool);
      if (error === null) {
        await this.ctx.index.add(copy, isCached(copy.key) ? spool.blocks() : null, true);
        this.verified.set(copy.key, copy);
      }
      onResult?.(copy, error);
      left.pop();
      return left.length === 0;
    });
  }

  /** The copies of an earlier reclaim count only if they are readable now, on a good cartridge. */
  private async checkDuplicates(spool: Spool): Promise<void> {
    const unverified = (): typeof this.duplicates => this.duplicates
      .filter(({ copy }) => !isSamePlace(this.verified.get(copy.key) ?? null, copy));
    for (const [id, copies] of Map.groupBy(unverified().map((d) => d.copy), (c) => c.cartridge)) {
      if (this.ctx.index.load().cartridges.find((c) => c.id === id)?.problem !== null) continue;
      await this.readBack(id, copies, spool).catch((e: unknown) => {
        if (!(e instanceof Failure) || e.kind === 'down') throw e;
      });
    }
    this.unread = unverified().map((d) => d.original).sort(lastFirst);
  }
}
