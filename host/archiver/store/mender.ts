/**
 * Brings back what the volume has lost of the manager's state, from the catalogue: ledgers, and the
 * records of files. A repair of the volume can drop either, and so can a clean-up by root.
 *
 * Invariants
 *   - a record is used only for a file that has the crtime and the data of its line
 *   - nothing that the volume still has is replaced
 *   - "not in the catalogue" is concluded only after all parts were read from all targets
 *   - one search runs at a time and serves all callers that are waiting: it can read every part
 */
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { Gate, forEachLimit, inBatches } from '../../util/async.js';
import type { SearchOptions, Wanted } from '../catalogue/earlier.js';
import { findEarlier, findLedgers } from '../catalogue/earlier.js';
import { importLedger } from '../catalogue/ledger_lines.js';
import type { InodeLine } from '../catalogue/line.js';
import { Lineage } from '../catalogue/lineage.js';
import { currentRecord, recordsOf, xattrMap } from '../catalogue/records.js';
import type { Ledger } from '../state/ledger.js';
import { readLedger } from '../state/ledger.js';
import type { FileRecord } from '../state/record.js';
import {
  CONFLICT, RECORD_PARTS, createRecord, decodeConflict, readRecords, recordFor, recordName,
  recordsIn, setReferences,
} from '../state/record.js';
import { isFatal } from '../stop.js';
import { rowOf } from '../volume/row.js';
import type { Inode, InodeStat } from '../volume/volume.js';
import { describeFile } from './inspect.js';
import { LedgerWatch, missingLedgers } from './live_totals.js';
import { probeCopy } from './objects.js';
import type { Store } from './store.js';

/** The `code` of the error for a lost ledger that an unreachable part may have. */
export const CATALOGUE_UNREACHABLE = 'ARCHIVE_CATALOGUE_UNREACHABLE';
export const UNREACHABLE_TEXT =
  'the volume has lost the location of the data, and a part of the catalogue is unreachable';

/** Lost ledgers that share one reading of the catalogue; bounds memory. */
export const LEDGERS_PER_SEARCH = 100_000;
const REMEMBERED_MAX = 200_000;
/** A search that a target's outage left open is repeated after this many `tuning.pollMs`. */
const UNCERTAIN_POLLS = 10;

/** `unknown`: a target or a part was out of reach. */
export type Search<T> = T | 'absent' | 'unknown';

function describes(line: InodeLine, file: Inode, stat: InodeStat): boolean {
  const isSameSeq = line.dataSeq === stat.dataSeq;
  if (line.crtime !== stat.crtimeNs || line.size > BigInt(stat.size)) return false;
  // After a snapshot rollback, other data gets the same version and data_seq. Online data can be
  // copied again, so it gets no record that is in doubt.
  const { ctimeNs, mtimeNs } = file.posix;
  if (stat.offlineBlocks === 0 && mtimeNs !== line.mtime && ctimeNs > line.ctime) return false;
  // fallocate(2) raises the version and the size, and leaves the data as it is.
  if (line.version < stat.dataVersion) return isSameSeq && line.ino === Number(file.ino);
  // A rebuild changes the data_seq, and utimes(2) the mtime.
  return line.version === stat.dataVersion && line.size === BigInt(stat.size) &&
    (isSameSeq || line.mtime === file.posix.mtimeNs);
}

/** Gives a file the conflict mark of a line, if any, with the earlier records that it keeps. */
async function restoreMark(file: Inode, line: InodeLine, current: FileRecord): Promise<void> {
  const conflict = xattrMap(line).get(CONFLICT);
  if (conflict === undefined) return;

  await file.setXattr(CONFLICT, conflict, 'create');
  const { kept } = decodeConflict(conflict);
  for (const other of recordsOf(line).filter((r) => kept.includes(recordName(r)))) {
    if (recordName(other) !== recordName(current)) await createRecord(file, other);
  }
}

/** Gives a file the conflict of a line, with the records of both sides. */
export async function restoreConflict(file: Inode, line: InodeLine): Promise<void> {
  const current = currentRecord(line);
  if (current === null || !xattrMap(line).has(CONFLICT)) return;
  const stat = await file.stat();
  if (!describes(line, file, stat)) return;

  await restoreMark(file, line, current);
  // The earlier record has the same version, so no later step would miss this one.
  await createRecord(file, { ...current, dataSeq: stat.dataSeq });
}

/**
 * Gives a file the record and the references of a line, as far as it lacks them.
 * @returns whether anything was missing
 */
async function restoreFromLine(file: Inode, line: InodeLine): Promise<boolean> {
  const row = await rowOf(null, file, RECORD_PARTS);
  const { stat } = row;
  const names = row.names('hidden');
  const record = currentRecord(line);
  if (record === null || !describes(line, file, stat)) return false;
  const own = recordFor(recordsIn(row), stat);

  // A file that has its record and no mark can have had its conflict resolved since.
  if (own === null || names.includes(CONFLICT)) await restoreMark(file, line, record);
  if (own !== null) return await setReferences(file, [own], names);
  return await createRecord(file, { ...record, dataSeq: stat.dataSeq });
}

export function isLost(ledger: Ledger | null): boolean {
  return ledger === null || ledger.copies.length + ledger.uploads.length === 0;
}

/** Answers that stay valid for a while, and the questions that wait for the next search. */
class Searches<T> {
  readonly waiting = new Set<bigint>();
  private readonly answers = new Map<bigint, { answer: Search<T>; untilMs: number }>();

  constructor(private readonly ctx: Store) {}

  get(key: bigint): Search<T> | undefined {
    const { answer, untilMs = 0 } = this.answers.get(key) ?? {};
    return this.ctx.clock.monotonicMs() < untilMs ? answer : undefined;
  }

  set(key: bigint, answer: Search<T>): void {
    const { clock, tuning } = this.ctx;
    const validMs = answer === 'absent' ? tuning.rescanMs
      : answer === 'unknown' ? UNCERTAIN_POLLS * tuning.pollMs : tuning.retryMs;
    this.answers.set(key, { answer, untilMs: clock.monotonicMs() + validMs });
  }

  forget(key: bigint): void {
    this.answers.delete(key);
  }

  /** Takes the questions that are still open. */
  take(): bigint[] {
    if (this.answers.size >= REMEMBERED_MAX) this.answers.clear();
    const keys = [...this.waiting].filter((key) => this.get(key) === undefined);
    this.waiting.clear();
    return keys;
  }
}

export class Mender {
  private readonly searching = new Gate(1);
  private readonly lines: Searches<InodeLine>;
  private readonly ledgers: Searches<never>;
  private readonly watch: LedgerWatch;

  constructor(private readonly ctx: Store) {
    this.lines = new Searches(ctx);
    this.ledgers = new Searches(ctx);
    this.watch = new LedgerWatch(ctx);
  }

  /** Searches the catalogue for the records of files. `recordOf` then has the results. */
  async findRecords(inos: readonly bigint[]): Promise<void> {
    const open = inos.filter((ino) => this.lines.get(ino) === undefined);
    if (open.length === 0) return;
    for (const ino of open) this.lines.waiting.add(ino);
    await this.search(() => this.searchLines(this.lines.take()));
  }

  /** Changes no xattr, so it can serve a blocked writer. */
  recordOf(file: Inode, stat: InodeStat): Search<FileRecord> {
    const line = this.lines.get(file.ino) ?? 'unknown';
    if (typeof line === 'string') return line;
    if (describes(line, file, stat)) return currentRecord(line) ?? 'absent';
    this.lines.forget(file.ino);
    return 'unknown';
  }

  /** @returns the files that are offline and still have no record */
  async restoreRecords(inos: readonly bigint[]): Promise<Map<bigint, 'absent' | 'unknown'>> {
    const { volume, tuning } = this.ctx;
    const left = new Map<bigint, 'absent' | 'unknown'>();
    await this.findRecords(inos);
    await forEachLimit(inos, tuning.fileParallel, async (ino) => {
      await using file = await volume.open(ino);
      if (file?.posix.type !== 'file') return;
      const line = this.lines.get(ino) ?? 'unknown';
      if (typeof line !== 'string') await this.restore(file, line);
      const stat = await file.stat();
      if (stat.offlineBlocks === 0 || recordFor(await readRecords(file), stat) !== null ||
        (await file.stat()).dataVersion !== stat.dataVersion) return;
      left.set(ino, line === 'absent' ? line : 'unknown');
    });
    return left;
  }

  /** As `restoreFromLine`, and logs it. */
  async restore(file: Inode, line: InodeLine): Promise<void> {
    if (!await restoreFromLine(file, line)) return;
    const name = await describeFile(this.ctx.volume, file.ino);
    this.ctx.log.warn(`${name} had lost its record; restored it from the catalogue`);
  }

  /**
   * Restores those of the ledgers that are missing or name no object.
   * @returns what became of each of those
   */
  async restoreLedgers(ids: Iterable<bigint> | AsyncIterable<bigint>):
  Promise<Map<bigint, Search<'restored'>>> {
    const outcomes = new Map<bigint, Search<'restored'>>();
    for await (const lost of inBatches(this.lostAmong(ids), LEDGERS_PER_SEARCH)) {
      const open = lost.filter((id) => this.ledgers.get(id) === undefined);
      for (const id of open) this.ledgers.waiting.add(id);
      if (open.length > 0) await this.search(() => this.searchLedgers(this.ledgers.take()));
      for (const id of lost) {
        // There is also no answer if it has expired, or if another caller's search has failed.
        outcomes.set(id, await this.isLost(id) ? this.ledgers.get(id) ?? 'unknown' : 'restored');
      }
    }
    return outcomes;
  }

  /** The periodic check. @returns the number of lost ledgers that an unreachable part may have */
  async restoreMissingLedgers(): Promise<number> {
    let count = 0;
    for await (const ids of inBatches(await this.watch.missing(), LEDGERS_PER_SEARCH)) {
      for (const [, outcome] of await this.restoreLedgers(ids)) if (outcome === 'unknown') count++;
    }
    return count;
  }

  /** A ledger for reading its container. @throws CATALOGUE_UNREACHABLE */
  async ledgerOf(id: bigint): Promise<Ledger | null> {
    const ledger = await readLedger(this.ctx.volume, id);
    if (!isLost(ledger)) return ledger;
    // Ledgers are rarely lost alone, and one search finds them all.
    const others = this.ledgers.get(id) === undefined ? await missingLedgers(this.ctx) : [];
    const ids = new Set([id]);
    for (const other of others) if (ids.add(other).size === LEDGERS_PER_SEARCH) break;
    if ((await this.restoreLedgers(ids)).get(id) === 'unknown') {
      throw new ScoutfsError(CATALOGUE_UNREACHABLE, 'EAGAIN', { message: UNREACHABLE_TEXT });
    }
    return readLedger(this.ctx.volume, id);
  }

  private async *lostAmong(ids: Iterable<bigint> | AsyncIterable<bigint>): AsyncGenerator<bigint> {
    for await (const id of ids) if (await this.isLost(id)) yield id;
  }

  private async isLost(id: bigint): Promise<boolean> {
    return isLost(await readLedger(this.ctx.volume, id));
  }

  private search(task: () => Promise<void>): Promise<void> {
    const { reading, targets } = this.ctx;
    const run = (): Promise<void> => this.searching.run(task);
    // A copy that is blocked on the file in question holds a slot, which may be the only one.
    return reading.size > 0 ? targets.withBorrowedSlots(run) : run();
  }

  private get options(): SearchOptions {
    return { warn: (message) => { this.ctx.stop.check(); this.ctx.log.warn(message); } };
  }

  private async searchLines(inos: readonly bigint[]): Promise<void> {
    const { volume, catalogue, tuning } = this.ctx;
    const wanted: (Wanted & { ino: bigint; isLine(line: InodeLine): boolean })[] = [];
    await forEachLimit(inos, tuning.fileParallel, async (ino) => {
      await using file = await volume.open(ino);
      if (file?.posix.type !== 'file') return;
      const [stat, [path = null]] = [await file.stat(), await volume.paths(ino, 1)];
      const { crtimeNs: crtime, dataVersion: version, dataSeq } = stat;
      wanted.push({ ino, path, inode: { ino: Number(ino), crtime, version, dataSeq, links: [] },
        isLine: (line) => describes(line, file, stat) && currentRecord(line) !== null });
    });
    if (wanted.length === 0) return;
    const found = new Map<bigint, InodeLine>();
    const history = await Lineage.allTimelines(await catalogue.list());
    const { isCertain } = await findEarlier(history, wanted, this.options,
      (file, { inode }) => file.isLine(inode) && found.set(file.ino, inode).has(file.ino));
    for (const { ino } of wanted) {
      this.lines.set(ino, found.get(ino) ?? (isCertain ? 'absent' : 'unknown'));
    }
  }

  private async searchLedgers(ids: readonly bigint[]): Promise<void> {
    const { ctx } = this;
    if (ids.length === 0) return;
    const { found, isCertain } = await findLedgers(await ctx.catalogue.list(), ids, this.options);
    for (const id of ids) {
      const line = found.get(id)?.inode;
      if (line === undefined) this.ledgers.set(id, isCertain ? 'absent' : 'unknown');
      if (line === undefined || !await this.isLost(id)) continue;
      await importLedger(ctx, id, line);
      ctx.log.warn(`container ${id} had lost its ledger; restored it from the catalogue`);
      // An object can have been replaced since the line was written.
      for (const copy of (await readLedger(ctx.volume, id))?.copies ?? []) {
        await probeCopy(ctx, id, copy).catch((e: unknown) => {
          if (isFatal(e)) throw e;
          ctx.log.warn(`container ${id}: ${asScoutfsError(e).message}`);
        });
      }
    }
  }
}
