/**
 * The tables that the view reads: those of the index, and tables in scratch space for the parts
 * that the index lacks.
 *
 * Invariants
 *   - every readable part of a listing is served by exactly one table
 *   - a footer or a part that was read is not read again while it is listed
 *   - a table that is corrupt on all targets is replaced by its parts
 *   - a scratch file is closed once no listing that has it is in use
 */
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit, groupBy, mapAhead } from '../../util/async.js';
import { BlockCache } from '../catalogue/index/block_cache.js';
import type { ListedTable } from '../catalogue/index/listing.js';
import {
  isUnreadable, listedTables, openTable, sharesOf, sourcesOf,
} from '../catalogue/index/listing.js';
import type { Share } from '../catalogue/index/records.js';
import { TableBuilder, mergeShares } from '../catalogue/index/records.js';
import type { Table } from '../catalogue/index/table.js';
import { TableWriter } from '../catalogue/index/table.js';
import type { PartContents } from '../catalogue/part.js';
import type { ListedObject, ListedPart, PartStore } from '../catalogue/part_store.js';
import type { Recovery } from '../restore/recovery.js';
import { failureOf } from '../targets/target.js';
import { Shared } from './history_shared.js';

const PARALLEL_TABLES = 32;
/** Each takes up to `PART_BYTES_MAX` of memory, but real ones are far smaller. */
const PARALLEL_PARTS = 8;
const SORT_CHARS = 16 << 20;
/** This many scratch tables of similar size are merged. */
const MERGE_WIDTH = 8;
const SMALLEST_TIER_BYTES = 256 << 10;
/** A corrupt part is read again after this time, or when its replicas change. */
const CORRUPT_PART_MS = 300_000;

export type Progress = (what: string, done: number, total: number, unit: string) => void;

interface RemoteTable {
  /** Identifies the objects that it is read from. */
  replicas: string;
  /** Null if they are corrupt. */
  table: Table | null;
}

const describe = (replicas: readonly ListedObject[]): string =>
  replicas.map(({ target, key, size }) => `${target.name} ${key} ${size}`).join('\n');

/** An encrypted object that is corrupt counts as missing. */
export const isCorruption = (e: unknown): boolean =>
  failureOf(e) === 'missing' || asScoutfsError(e).code === 'BAD_INDEX';

function tierOf({ table }: Share): number {
  const multiple = Math.max(1, table.size / SMALLEST_TIER_BYTES);
  return Math.floor(Math.log(multiple) / Math.log(MERGE_WIDTH));
}

export class Tables implements AsyncDisposable {
  private readonly cache = new BlockCache();
  /** By the hash of the footer. */
  private remote = new Map<string, RemoteTable>();
  private readonly local = new Map<Table, Shared>();
  private readonly failed = new WeakSet<Table>();
  private corruptParts = new Map<string, { replicas: string; untilMs: number }>();
  private recovery: Recovery | null = null;

  /** @param check called during long work; it may throw */
  constructor(private readonly progress: Progress, private readonly check: () => void) {}

  /** Which table serves which part of a listing. Calls must not overlap. */
  async update(recovery: Recovery, store: PartStore): Promise<Share[]> {
    await this.openRemote(recovery, store);

    const indexed = new Set(this.sharesIn(store).flatMap(({ parts }) => [...parts.keys()]));
    await this.sortParts(recovery, store, store.parts.filter(({ id }) => !indexed.has(id)));
    await this.mergeLocal(recovery, store);

    const shares = this.sharesIn(store);
    const used = new Set(shares.map(({ table }) => table));
    for (const [table, file] of this.local) {
      if (used.has(table)) continue;
      this.local.delete(table);
      await file.release();
    }
    return shares;
  }

  /** Whether all replicas of a part were corrupt in the last update. */
  isCorrupt(id: string): boolean {
    return this.corruptParts.has(id);
  }

  /** The scratch files of these shares. */
  filesOf(shares: readonly Share[]): Shared[] {
    return shares.flatMap(({ table }) => this.local.get(table) ?? []);
  }

  /** Notes a failed read. If the next listing has the same objects, they were not just replaced. */
  reportFailure(table: Table, e: unknown): void {
    if (isCorruption(e)) this.failed.add(table);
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

  private async openRemote(recovery: Recovery, store: PartStore): Promise<void> {
    const remote = new Map<string, RemoteTable>();
    await forEachLimit(listedTables(store), PARALLEL_TABLES, async (listed) => {
      this.check();
      const opened = await this.open(recovery, listed);
      if (opened !== null) remote.set(listed.pointer.hash, opened);
    });
    this.remote = remote;
    this.recovery = recovery;
  }

  /** Null if its targets cannot be read now. */
  private async open(recovery: Recovery, listed: ListedTable): Promise<RemoteTable | null> {
    const replicas = describe(listed.replicas);
    const known = this.remote.get(listed.pointer.hash);
    const giveUp = (): RemoteTable => {
      recovery.warn(`index table ${listed.replicas[0]?.key} is corrupt on all reachable targets; `
        + 'reading its catalogue parts instead');
      return { replicas, table: null };
    };

    if (known?.replicas === replicas && recovery === this.recovery) {
      return known.table !== null && this.failed.has(known.table) ? giveUp() : known;
    }

    try {
      const table = known?.table?.withSources(sourcesOf(listed)) ??
        await openTable(recovery.store.archive, listed);
      return { replicas, table: table.withCache(this.cache) };
    } catch (e) {
      if (!isUnreadable(e)) throw e;
      return isCorruption(e) ? giveUp() : null;
    }
  }

  private async sortParts(recovery: Recovery, store: PartStore, unindexed: readonly ListedPart[]):
  Promise<void> {
    const { clock, scratch } = recovery.effects;
    const known = this.corruptParts;
    this.corruptParts = new Map();
    const parts = unindexed.filter(({ id, replicas }) => {
      const corrupt = known.get(id);
      if (corrupt?.replicas !== describe(replicas)) return true;
      if (clock.monotonicMs() >= corrupt.untilMs) return true;

      this.corruptParts.set(id, corrupt);
      return false;
    });

    await using builder = new TableBuilder(scratch, SORT_CHARS);
    const reads = mapAhead(parts, PARALLEL_PARTS, (part) => this.read(recovery, store, part));
    let done = 0;
    for await (const contents of reads) {
      this.check();
      if (contents !== null) await builder.add(contents);
      this.progress('reading the catalogue', ++done, parts.length, 'parts');
    }
    if (builder.parts.length === 0) return;

    await this.addLocal(recovery, (writer) => builder.finish(store.archive, writer, () => {
      this.check();
      this.progress('sorting the catalogue', writer.records, builder.records, 'records');
    }));
  }

  private async read(recovery: Recovery, store: PartStore, part: ListedPart):
  Promise<PartContents | null> {
    const corruptions: boolean[] = [];
    const contents = await store.read(part, ({ corrupt, message }) => {
      corruptions.push(corrupt);
      recovery.warn(message);
    });

    if (contents === null && corruptions.every(Boolean)) {
      const untilMs = recovery.effects.clock.monotonicMs() + CORRUPT_PART_MS;
      this.corruptParts.set(part.id, { replicas: describe(part.replicas), untilMs });
    }
    // `sharesIn` takes a part of another size for a different one, but this one is verified.
    return contents && { header: contents.header, size: part.replicas[0]?.size ?? 0,
      batches: () => contents.batches() };
  }

  /** Each listing can add a table, and each table costs every scan a search. */
  private async mergeLocal(recovery: Recovery, store: PartStore): Promise<void> {
    const local = this.sharesIn(store).filter(({ table }) => this.local.has(table));
    for (const shares of groupBy(local, tierOf).values()) {
      if (shares.length < MERGE_WIDTH) continue;
      await this.addLocal(recovery,
        (writer) => mergeShares(store.archive, shares, writer, this.check));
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
