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
import type { Clock } from '../../env/clock.js';
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit, groupBy, mapAhead, withTimeout } from '../../util/async.js';
import { FAILOVER_MS } from '../catalogue/failover_lister.js';
import { BlockCache } from '../catalogue/index/block_cache.js';
import type { ListedTable } from '../catalogue/index/listing.js';
import {
  isUnreadable, listedTables, openTable, sharesOf, sourcesOf,
} from '../catalogue/index/listing.js';
import type { Share } from '../catalogue/index/records.js';
import { TableBuilder, mergeShares } from '../catalogue/index/records.js';
import type { Source } from '../catalogue/index/table.js';
import { Table, TableWriter } from '../catalogue/index/table.js';
import type { PartContents } from '../catalogue/part.js';
import type { ListedObject, ListedPart, PartStore, ReadFailure } from '../catalogue/part_store.js';
import type { Recovery } from '../restore/recovery.js';
import { StallError } from '../targets/stall.js';
import { failureOf } from '../targets/target.js';
import { Shared } from './history_shared.js';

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

/** An encrypted object that is corrupt counts as missing. */
function failureKind(e: unknown): 'corrupt' | 'unavailable' {
  const isCorrupt = failureOf(e) === 'missing' || asScoutfsError(e).code === 'BAD_INDEX';
  return isCorrupt ? 'corrupt' : 'unavailable';
}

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
  private recovery: Recovery | null = null;

  constructor(private readonly progress: Progress) {}

  /**
   * Reads the footers of new tables. Calls of this and of `serve` must not overlap.
   * @returns false if one has just turned out to be unreadable, so that a new listing may help
   */
  async open(recovery: Recovery, store: PartStore, check: Check): Promise<boolean> {
    const remote = new Map<string, RemoteTable>();
    await forEachLimit(listedTables(store), PARALLEL_TABLES, async (listed) => {
      check();
      remote.set(listed.pointer.hash, await this.openRemote(recovery, listed));
    });

    const isSettled = [...remote].every(([hash, { table }]) =>
      table !== null || this.remote.has(hash));
    this.remote = remote;
    this.recovery = recovery;
    return isSettled;
  }

  /** Which table serves which part of the listing that was given to `open`. */
  async serve(recovery: Recovery, store: PartStore, check: Check): Promise<Share[]> {
    const indexed = new Set(this.sharesIn(store).flatMap(({ parts }) => [...parts.keys()]));
    await this.sortParts(recovery, store, store.parts.filter(({ id }) => !indexed.has(id)), check);
    await this.mergeLocal(recovery, store, check);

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

    remote.failure = failureKind(e);
    this.failures++;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const files = [...this.local.values()];
    this.local.clear();
    for (const file of files) await file.release();
  }

  private sharesIn(store: PartStore): Share[] {
    const remote = [...this.remote.values()].flatMap(({ table }) => table ?? []);
    return sharesOf([...remote, ...this.local.keys()],
      ({ id, size }) => store.find(id)?.replicas[0]?.size === size);
  }

  private async openRemote(recovery: Recovery, listed: ListedTable): Promise<RemoteTable> {
    const replicas = describe(listed.replicas);
    const known = this.remote.get(listed.pointer.hash);
    const isSame = known?.replicas === replicas && recovery === this.recovery;
    if (isSame && known.failure === undefined) return known;
    if (isSame && known.failure === 'corrupt') {
      recovery.warn(`index table ${listed.replicas[0]?.key} is corrupt on all reachable targets; `
        + 'reading its catalogue parts instead');
      return { ...known, table: null };
    }

    try {
      const intact = known?.failure === undefined ? known?.table : null;
      const sources = this.failoverSources(listed, recovery.effects.clock);
      const table = intact?.withSources(sources) ??
        await Table.open(recovery.store.archive, listed.pointer, sources);
      return { replicas, table: table.withCache(this.cache) };
    } catch (e) {
      if (!isUnreadable(e)) throw e;
      return { replicas, table: null, failure: failureKind(e) };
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

  private async sortParts(recovery: Recovery, store: PartStore, unindexed: readonly ListedPart[],
    check: Check): Promise<void> {
    const parts = this.worthReading(recovery, unindexed).reverse();
    const reads = mapAhead(parts, PARALLEL_PARTS, (part) => this.read(recovery, store, part));
    await using builder = new TableBuilder(recovery.effects.scratch, SORT_CHARS);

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

    await this.addLocal(recovery, (writer) => builder.finish(store.archive, writer, () => {
      check();
      this.progress('sorting the catalogue', writer.records, builder.records, 'records');
    }));
  }

  /** Leaves out the parts whose objects were recently found to be unusable. */
  private worthReading({ effects }: Recovery, parts: readonly ListedPart[]): ListedPart[] {
    const nowMs = effects.clock.monotonicMs();
    const byId = new Map(parts.map((part) => [part.id, part]));
    for (const [id, { replicas, untilMs }] of this.unusableParts) {
      const isValid = nowMs < untilMs && replicas === describe(byId.get(id)?.replicas ?? []);
      if (!isValid) this.unusableParts.delete(id);
    }
    return parts.filter(({ id }) => !this.unusableParts.has(id));
  }

  private async read(recovery: Recovery, store: PartStore, part: ListedPart):
  Promise<PartContents | 'unusable' | 'undelivered'> {
    const failures: ReadFailure[] = [];
    const contents = await store.read(part, (failure) => {
      failures.push(failure);
      recovery.warn(failure.message);
    });

    if (contents !== null) {
      // `sharesIn` compares the size with that of the first replica, which may be truncated.
      const size = part.replicas[0]?.size ?? contents.size;
      return { header: contents.header, size, batches: () => contents.batches() };
    }
    if (failures.some(({ corrupt, needsKey }) => !corrupt && !needsKey)) return 'undelivered';

    const untilMs = recovery.effects.clock.monotonicMs() + UNUSABLE_PART_MS;
    const isCorrupt = failures.every(({ corrupt }) => corrupt);
    this.unusableParts.set(part.id, { replicas: describe(part.replicas), isCorrupt, untilMs });
    return 'unusable';
  }

  /** Each listing can add a table, and each table costs every scan a search. */
  private async mergeLocal(recovery: Recovery, store: PartStore, check: Check): Promise<void> {
    const local = this.sharesIn(store).filter(({ table }) => this.local.has(table));
    for (const shares of groupBy(local, tierOf).values()) {
      if (shares.length < MERGE_WIDTH) continue;
      await this.addLocal(recovery, (writer) => mergeShares(store.archive, shares, writer, check));
    }
  }

  private async addLocal(recovery: Recovery, write: (writer: TableWriter) => Promise<Table>):
  Promise<void> {
    const writer = new TableWriter(recovery.effects.scratch);
    try {
      this.local.set((await write(writer)).withCache(this.cache), new Shared(writer));
    } catch (e) {
      await writer[Symbol.asyncDispose]();
      throw e;
    }
  }
}
