/**
 * The tables that the view reads: those of the index, and tables in scratch space for the parts
 * that the index lacks.
 *
 * Invariants
 *   - every readable part of a listing is served by exactly one table
 *   - a footer or a part that was read is not read again while it is listed
 *   - a table that is unreadable on all targets is replaced by its parts, but only if a second
 *     listing still has it. Otherwise the keeper has replaced it, and its successor is cheaper.
 *   - a scratch file is closed once no listing that has it is in use
 */
import type { Clock } from '../../../env/clock.js';
import type { Scratch } from '../../../env/scratch.js';
import { forEachLimit, mapAhead, withTimeout } from '../../../util/async.js';
import { FAILOVER_MS } from '../failover_lister.js';
import { BlockCache } from '../index/block_cache.js';
import type { ListedTable } from '../index/listing.js';
import {
  isCorrupt, isUnreadable, listedTables, openTable, sharesOf, sourcesOf,
} from '../index/listing.js';
import type { Share } from '../index/records.js';
import { TableBuilder, mergeShares } from '../index/records.js';
import type { Source } from '../index/table.js';
import { Table, TableWriter } from '../index/table.js';
import type { PartContents } from '../part.js';
import type { ListedObject, ListedPart, PartStore, ReadFailure } from '../part_store.js';
import { StallError } from '../../targets/stall.js';
import { Shared } from './shared.js';

const PARALLEL_TABLES = 32;
/** Each takes up to `PART_BYTES_MAX` of memory, but real ones are far smaller. */
const PARALLEL_PARTS = 8;
const SORT_CHARS = 16 << 20;
/** This many scratch tables of similar size are merged. */
const MERGE_WIDTH = 8;
const SMALLEST_TIER_BYTES = 256 << 10;
/** A part that is corrupt or needs another key is read again after this time. */
const UNUSABLE_PART_MS = 300_000;
/** After this many parts in a row that no target delivers, the older ones wait for a refresh. */
const UNDELIVERED_PARTS_MAX = 8;
/** A target that was slow to deliver a block is tried last for this long. */
const SLOW_TARGET_MS = 60_000;

export type Progress = (what: string, done: number, total: number, unit: string) => void;

/** What the tables need of the command that reads them. */
export interface Reader {
  effects: { clock: Clock; scratch: Scratch };
  store: PartStore;
  warn: (message: string) => void;
}

/** Called during long work; it may throw. */
type Check = () => void;

interface RemoteTable {
  /** Identifies the objects that it is read from. */
  replicas: string;
  /** Null if its footer is unreadable, or if it is corrupt. */
  table: Table | null;
  /** Why a read has failed. */
  failure?: 'corrupt' | 'unavailable';
}

interface UnusablePart {
  replicas: string;
  /** Otherwise it needs another key. */
  isCorrupt: boolean;
  /** Until then, these replicas are not read again. */
  untilMs: number;
}

const describe = (replicas: readonly ListedObject[]): string =>
  replicas.map(({ target, key, size }) => `${target.name} ${key} ${size}`).join('\n');

const isUnavailable = (remote?: RemoteTable): boolean =>
  remote?.table === null && remote.failure === 'unavailable';

function tierOf({ table }: Share): number {
  const multiple = Math.max(1, table.size / SMALLEST_TIER_BYTES);
  return Math.floor(Math.log(multiple) / Math.log(MERGE_WIDTH));
}

export class Tables implements AsyncDisposable {
  /** How many tables have had a failed read. */
  failures = 0;
  private readonly cache = new BlockCache();
  /** By the hash of the footer. */
  private remote = new Map<string, RemoteTable>();
  private readonly local = new Map<Table, Shared>();
  /** By id. */
  private readonly unusableParts = new Map<string, UnusablePart>();
  /** By the name of a target. */
  private readonly slowUntilMs = new Map<string, number>();
  private reader: Reader | null = null;

  constructor(private readonly progress: Progress) {}

  /**
   * Reads the footers of new tables. Calls of this and of `serve` must not overlap.
   * @returns false if one has just turned out to be unreadable, so that a new listing may help
   */
  async open(reader: Reader, store: PartStore, check: Check): Promise<boolean> {
    const remote = new Map<string, RemoteTable>();
    await forEachLimit(listedTables(store), PARALLEL_TABLES, async (listed) => {
      check();
      remote.set(listed.pointer.hash, await this.openRemote(reader, listed));
    });

    const isSettled = [...remote].every(([hash, { table }]) =>
      table !== null || this.remote.has(hash));
    this.remote = remote;
    this.reader = reader;
    return isSettled;
  }

  /** Which table serves which part of the listing that was given to `open`. */
  async serve(reader: Reader, store: PartStore, check: Check): Promise<Share[]> {
    const indexed = new Set(this.sharesIn(store).flatMap(({ parts }) => [...parts.keys()]));
    await this.sortParts(reader, store, store.parts.filter(({ id }) => !indexed.has(id)), check);
    await this.mergeLocal(reader, store, check);

    const shares = this.sharesIn(store);
    const used = new Set(shares.map(({ table }) => table));
    for (const [table, file] of this.local) {
      if (used.has(table)) continue;
      this.local.delete(table);
      await file.release();
    }
    return shares;
  }

  /** Whether `open` has failed to read a table that may be intact. */
  get hasUnavailable(): boolean {
    return [...this.remote.values()].some(isUnavailable);
  }

  /** Whether one of those is readable now. */
  async isAnyBack(store: PartStore): Promise<boolean> {
    for (const listed of listedTables(store)) {
      if (!isUnavailable(this.remote.get(listed.pointer.hash))) continue;
      if (await openTable(store.archive, listed).then(() => true, () => false)) return true;
    }
    return false;
  }

  /** Whether all replicas of a part were corrupt in the last update. */
  isCorrupt(id: string): boolean {
    return this.unusableParts.get(id)?.isCorrupt === true;
  }

  /** The scratch files of these shares. */
  filesOf(shares: readonly Share[]): Shared[] {
    return shares.flatMap(({ table }) => this.local.get(table) ?? []);
  }

  /** Notes a failed read, for the next call of `open`. */
  reportFailure(table: Table, e: unknown): void {
    const remote = this.remote.get(table.pointer.hash);
    if (remote?.table !== table || remote.failure !== undefined || !isUnreadable(e)) return;

    remote.failure = isCorrupt(e) ? 'corrupt' : 'unavailable';
    this.failures++;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const files = [...this.local.values()];
    this.local.clear();
    for (const file of files) await file.release();
  }

  private sharesIn(store: PartStore): Share[] {
    const remote = [...this.remote.values()].flatMap(({ table }) => table ?? []);
    // A flawed part is read again: an earlier release can have rejected lines that are valid.
    return sharesOf([...remote, ...this.local.keys()], ({ id, size, flawed }, table) =>
      (!flawed || this.local.has(table)) && store.find(id)?.replicas[0]?.size === size);
  }

  private async openRemote(reader: Reader, listed: ListedTable): Promise<RemoteTable> {
    const replicas = describe(listed.replicas);
    const known = this.remote.get(listed.pointer.hash);
    const isSame = known?.replicas === replicas && reader === this.reader;
    if (isSame && known.failure === undefined) return known;
    if (isSame && known.failure === 'corrupt') {
      reader.warn(`index table ${listed.replicas[0]?.key} is corrupt on all reachable targets; `
        + 'reading its catalogue parts instead');
      return { ...known, table: null };
    }

    try {
      const intact = known?.failure === undefined ? known?.table : null;
      const sources = this.failoverSources(listed, reader.effects.clock);
      const table = intact?.withSources(sources) ??
        await Table.open(reader.store.archive, listed.pointer, sources);
      return { replicas, table: table.withCache(this.cache) };
    } catch (e) {
      if (!isUnreadable(e)) throw e;
      return { replicas, table: null, failure: isCorrupt(e) ? 'corrupt' : 'unavailable' };
    }
  }

  /** Tries each replica for a short time, before it waits for a slow one. */
  private failoverSources(listed: ListedTable, clock: Clock): Source[] {
    const sources = sourcesOf(listed);
    if (sources.length < 2) return sources;

    const limit = (target: string, source: Source): Source => async (range) => {
      if (clock.monotonicMs() < (this.slowUntilMs.get(target) ?? 0)) throw new StallError(target);

      const bytes = await withTimeout(clock, FAILOVER_MS, source(range));
      if (bytes !== null) return bytes;

      this.slowUntilMs.set(target, clock.monotonicMs() + SLOW_TARGET_MS);
      throw new StallError(target);
    };
    const limited = listed.replicas.flatMap((replica) =>
      sourcesOf({ ...listed, replicas: [replica] })
        .map((source) => limit(replica.target.name, source)));
    return [...limited, ...sources];
  }

  private async sortParts(reader: Reader, store: PartStore, unindexed: readonly ListedPart[],
    check: Check): Promise<void> {
    const parts = this.worthReading(reader, unindexed).reverse();
    const reads = mapAhead(parts, PARALLEL_PARTS, (part) => this.read(reader, store, part));
    await using builder = new TableBuilder(reader.effects.scratch, SORT_CHARS);

    let done = 0;
    let undelivered = 0;
    for await (const contents of reads) {
      check();
      if (typeof contents === 'object') await builder.add(contents);
      this.progress('reading the catalogue', ++done, parts.length, 'parts');

      undelivered = contents === 'undelivered' ? undelivered + 1 : 0;
      if (undelivered === UNDELIVERED_PARTS_MAX) break;
    }
    if (builder.parts.length === 0) return;

    await this.addLocal(reader, (writer) => builder.finish(store.archive, writer, () => {
      check();
      this.progress('sorting the catalogue', writer.records, builder.records, 'records');
    }));
  }

  /** Leaves out the parts whose objects were recently found to be unusable. */
  private worthReading({ effects }: Reader, parts: readonly ListedPart[]): ListedPart[] {
    const nowMs = effects.clock.monotonicMs();
    const byId = new Map(parts.map((part) => [part.id, part]));
    for (const [id, { replicas, untilMs }] of this.unusableParts) {
      const isValid = nowMs < untilMs && replicas === describe(byId.get(id)?.replicas ?? []);
      if (!isValid) this.unusableParts.delete(id);
    }
    return parts.filter(({ id }) => !this.unusableParts.has(id));
  }

  private async read(reader: Reader, store: PartStore, part: ListedPart):
  Promise<PartContents | 'unusable' | 'undelivered'> {
    const failures: ReadFailure[] = [];
    const contents = await store.read(part, (failure) => {
      failures.push(failure);
      reader.warn(failure.message);
    });

    if (contents !== null) {
      // `sharesIn` compares the size with that of the first replica, which may be truncated.
      const size = part.replicas[0]?.size ?? contents.size;
      return { header: contents.header, size, batches: () => contents.batches() };
    }
    if (failures.some(({ corrupt, needsKey }) => !corrupt && !needsKey)) return 'undelivered';

    const untilMs = reader.effects.clock.monotonicMs() + UNUSABLE_PART_MS;
    this.unusableParts.set(part.id, { replicas: describe(part.replicas), untilMs,
      isCorrupt: failures.every(({ corrupt }) => corrupt) });
    return 'unusable';
  }

  /** Each listing can add a table, and each table costs every scan a search. */
  private async mergeLocal(reader: Reader, store: PartStore, check: Check): Promise<void> {
    const local = this.sharesIn(store).filter(({ table }) => this.local.has(table));
    for (const shares of Map.groupBy(local, tierOf).values()) {
      if (shares.length < MERGE_WIDTH) continue;
      await this.addLocal(reader, (writer) => mergeShares(store.archive, shares, writer, check));
    }
  }

  private async addLocal(reader: Reader, write: (writer: TableWriter) => Promise<Table>):
  Promise<void> {
    const writer = new TableWriter(reader.effects.scratch);
    try {
      this.local.set((await write(writer)).withCache(this.cache), new Shared(writer));
    } catch (e) {
      await writer[Symbol.asyncDispose]();
      throw e;
    }
  }
}
