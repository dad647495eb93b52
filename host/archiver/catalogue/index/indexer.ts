/**
 * Decides which tables the index of the catalogue (`catalogue/index/`) has, and writes them.
 * `index_replicas.ts` keeps them on the targets.
 *
 * New parts become a small table. Up to eight tables of a size class are merged into one, until it
 * covers 64 MiB of parts. A reader sends requests to every table, so in a large catalogue tables
 * then *grow*: they are merged further, up to a sixteenth of the base. A table is rewritten when
 * half of it has expired, and deleted when other tables have all its parts.
 *
 * Invariants
 *   - the listing alone decides what to do, so any number of keepers may run or be killed
 *   - a table replaces another only after this pass has read it whole from a target
 *   - lines of expired parts are never copied, and a verifying pass leaves none
 *   - a table that cannot be made does not stop the work on the others
 *   - tables grow only after all other work, so a long or failing merge leaves no part unindexed
 *   - no table is split for its size, so keepers with other limits do not undo a merge
 *   - it takes no lock that the catalogue's writer needs
 */
import type { Scratch } from '../../../env/scratch.js';
import { isOlder } from '../../../observe/archive/stored.js';
import { asScoutfsError, errnoError } from '../../../observe/errors.js';
import { isFatal } from '../../stop.js';
import type { Catalogue } from '../catalogue.js';
import { numberOfId } from '../part.js';
import type { ListedPart, PartStore } from '../part_store.js';
import { readEach } from '../replay.js';
import type { ReplicaDeps } from './index_replicas.js';
import { IndexReplicas } from './index_replicas.js';
import { bytesOf, isCorrupt, listedTables, sharesOf } from './listing.js';
import type { Share } from './records.js';
import { TableBuilder, mergeShares } from './records.js';
import type { IndexedPart, Table } from './table.js';
import { TableWriter } from './table.js';

/** Bytes are those of the parts' objects. */
export const INDEX_LIMITS = {
  /** A catalogue below both of these is read whole in a few seconds, and gets no index. */
  catalogueBytes: 4 << 20,
  catalogueParts: 512,
  /** Parts are indexed once they reach one of these; until then `restore` reads them. */
  pendingBytes: 1 << 20,
  pendingParts: 64,
  /** Younger parts wait, so that `run --once` does not index what it has just written. */
  ageMs: 600_000,
  /** An agent updates the index ahead of its schedule once it has written this many lines. */
  wakeLines: 20_000,
  /** Records that are sorted into one table; bounds temporary space. */
  sortChars: 256 << 20,
  mergeTables: 8,
  /** A merge takes no further table once it has this size. Only growth merges such a table. */
  finalBytes: 64 << 20,
  /** The same for growth. One put holds a transfer slot for a whole table. */
  grownBytesMax: Infinity,
  blockChars: 32 << 10,
};
export type IndexLimits = typeof INDEX_LIMITS;

const MIB = 1 << 20;
const TABLES_PER_BASE = 16;
/** The footer lists all parts of a table, and readers limit its size. */
const GROWING_PARTS_MAX = 16_384;
/** A merge can cover twice its limit, and a table is about 1.3 times as large as its parts. */
const SCRATCH_PER_GROWN_BYTE = 8;
/** Growth pauses for a new listing after this time, because new parts are more urgent. */
const LISTING_AGE_MS_MAX = 60_000;

export interface IndexerDeps extends ReplicaDeps {
  now: () => number;
  catalogue: Pick<Catalogue, 'list' | 'fullTargets'>;
  /** Whether the volume wrote or adopted a part. Without it, all parts are indexed. */
  knows?: (part: ListedPart) => Promise<boolean>;
  /** Without it, scratch space counts as unlimited. */
  freeScratchBytes?: (() => Promise<number>) | undefined;
  /** Called once a verifying pass has read all tables, before it writes any. */
  onVerified?: () => Promise<unknown>;
}

const sizeOf = ({ replicas }: ListedPart): { size: number } => replicas[0] ?? { size: 0 };

/** The size that a table of this share alone would have. */
const tableBytesOf = ({ table, parts }: Share): number =>
  table.size * bytesOf(parts.values()) / bytesOf(table.parts);

/** The size of the newest complete base, or of all parts if there is none. */
function baseBytesOf(shares: readonly Share[]): number {
  const numberOf = ({ id }: IndexedPart): number => numberOfId(id);
  const all = shares.flatMap(({ parts }) => [...parts.values()])
    .sort((a, b) => numberOf(a) - numberOf(b));
  const first = all.findLast(({ base }) => base !== null)?.base ?? null;
  if (first === null) return bytesOf(all);

  // The part that completes a base is the first one that refers to it.
  const chain = all.filter((part) => numberOf(part) >= first);
  return bytesOf(chain.slice(0, chain.findIndex(({ base }) => base === first) + 1));
}

class Pass {
  /** Whether a table could not be made. */
  hasFailed = false;
  /** The ids of parts that are unreadable or unknown. */
  private readonly skipped = new Set<string>();
  /** The hashes of the inputs of failed merges. */
  private readonly unmergeable = new Set<string>();

  constructor(private readonly d: IndexerDeps, private readonly scratch: Scratch,
    private readonly limits: IndexLimits, private readonly store: PartStore,
    private readonly replicas: IndexReplicas) {}

  async run(verify: boolean): Promise<void> {
    const { replicas } = this;
    await replicas.load(verify);
    if (verify) await this.d.onVerified?.();
    await replicas.abortUploads();
    do await this.deleteUnused();
    while (replicas.writable.length > 0 &&
      (await this.merge(this.dueForMerge(verify)) || await this.build()));
    for (const { table } of this.shares()) {
      if (!this.hasExpired(table)) await this.fill(table);
      // The rewrite has failed. A later pass indexes the remaining parts again.
      else if (verify) await replicas.delete(table);
    }
  }

  /** Merges tables beyond `finalBytes`. @returns whether it has paused for a new listing */
  async grow(listedMs: number): Promise<boolean> {
    const { d, limits, replicas } = this;
    const grownBytes = Math.min(baseBytesOf(this.shares()) / TABLES_PER_BASE, limits.grownBytesMax,
      await this.freeScratchBytes() / SCRATCH_PER_GROWN_BYTE);
    if (grownBytes <= limits.finalBytes) return false;

    // A target that has failed would lose the inputs later, without having their replacement.
    while (replicas.writable.length > 0 && !replicas.hasFailed && !this.hasFailed) {
      const shares = this.mergeable().filter(({ parts }) => parts.size < GROWING_PARTS_MAX);
      if (!await this.merge(this.fullClass(shares, grownBytes))) break;
      if (isOlder(listedMs, d.now(), LISTING_AGE_MS_MAX)) return true;
    }
    return false;
  }

  private async freeScratchBytes(): Promise<number> {
    return await this.d.freeScratchBytes?.() ?? Infinity;
  }

  /** Other work needs the scratch directory too, so a table may take only half of what is free. */
  private async checkScratch(tableBytes: number): Promise<void> {
    const neededBytes = 2 * tableBytes;
    const freeBytes = await this.freeScratchBytes();
    if (neededBytes <= freeBytes) return;

    const neededMib = Math.ceil(neededBytes / MIB);
    const freeMib = Math.floor(freeBytes / MIB);
    throw errnoError('ENOSPC', `it needs ${neededMib} MiB of temporary space, and ${freeMib} MiB `
      + 'are free; set TMPDIR to another directory');
  }

  private readonly checkStop = (): void => { this.d.stop.check(); };

  private shares(): Share[] {
    return sharesOf(this.replicas.tables, ({ id }) => this.store.find(id) !== undefined);
  }

  private hasExpired({ parts }: Table): boolean {
    return parts.some(({ id }) => this.store.find(id) === undefined);
  }

  private async deleteUnused(): Promise<void> {
    const shares = this.shares();
    const used = new Set(shares.map(({ table }) => table));
    const unused = this.replicas.tables.filter((table) => !used.has(table));
    const ids = new Set(unused.flatMap(({ parts }) => parts.map(({ id }) => id)));
    // The pass that stored a replacement may have ended before it had read it back.
    for (const { table, parts } of shares) {
      if (![...parts.keys()].some((id) => ids.has(id))) continue;
      if (await this.replicas.verified(table) === null) return this.deleteUnused();
    }
    for (const table of unused) await this.replicas.delete(table);
  }

  /** Indexes the oldest parts that no table has. @returns whether it has stored a table */
  private async build(): Promise<boolean> {
    const { d, store, limits } = this;
    const indexed = new Set(this.shares().flatMap(({ parts }) => [...parts.keys()]));
    const isEnough = (parts: { size: number }[]): boolean =>
      parts.length >= limits.pendingParts || bytesOf(parts) >= limits.pendingBytes;
    const pending = store.parts.filter(({ id, timeMs }) =>
      !indexed.has(id) && !this.skipped.has(id) && isOlder(timeMs, d.now(), limits.ageMs));
    if (!isEnough(pending.map(sizeOf))) return false;

    // The maintenance of the catalogue reports unknown parts, and repairs corrupt ones.
    const known = store.withReader(async (listed, onFailure) => {
      d.stop.check();
      return await d.knows?.(listed) === false ? null : await store.read(listed, onFailure);
    });
    return this.write('index new parts', async (writer) => {
      await using builder = new TableBuilder(this.scratch);
      const parts = readEach(known, pending,
        { onUnreadable: ({ listed }) => { this.skipped.add(listed.id); } });
      for await (const { contents } of parts) {
        await builder.add(contents);
        if (builder.chars >= limits.sortChars && isEnough(builder.parts)) break;
      }
      return isEnough(builder.parts)
        ? await builder.finish(store.archive, writer, this.checkStop) : null;
    });
  }

  private mergeable(): Share[] {
    // Neighbours expire together.
    const firstOf = ({ table }: Share): number => numberOfId(table.parts[0]?.id ?? '0');
    return this.shares().filter(({ table }) => !this.unmergeable.has(table.pointer.hash))
      .sort((a, b) => firstOf(a) - firstOf(b));
  }

  private dueForMerge(verify: boolean): Share[] {
    const shares = this.mergeable();
    const outdated = shares.find(({ table, parts }) =>
      2 * bytesOf(parts.values()) < bytesOf(table.parts) ||
      (this.hasExpired(table) && (verify || this.replicas.lacking(table).length > 0)));
    return outdated === undefined ? this.fullClass(shares, this.limits.finalBytes) : [outdated];
  }

  /** The inputs of a merge from a size class below `finalBytes` that has enough tables. */
  private fullClass(shares: readonly Share[], finalBytes: number): Share[] {
    const { mergeTables } = this.limits;
    const classes = Map.groupBy(shares, ({ parts }) =>
      Math.floor(Math.log(bytesOf(parts.values()) / finalBytes) / Math.log(mergeTables)));
    const [, due = []] = [...classes].find(([n, all]) => n < 0 && all.length >= mergeTables) ?? [];
    const inputs: Share[] = [];
    let bytes = 0;
    for (const share of due.slice(0, mergeTables)) {
      if (bytes >= finalBytes) break;
      inputs.push(share);
      bytes += bytesOf(share.parts.values());
    }
    return inputs;
  }

  /** @returns whether a merge was due, even if it has failed */
  private async merge(inputs: readonly Share[]): Promise<boolean> {
    if (inputs.length === 0) return false;
    let corruption = null as Error | null;
    const isStored = await this.write('merge tables', async (writer) => {
      await this.checkScratch(inputs.reduce((sum, share) => sum + tableBytesOf(share), 0));
      return mergeShares(this.store.archive, inputs, writer, this.checkStop).catch((e: unknown) => {
        if (!isCorrupt(e)) throw e;
        corruption = asScoutfsError(e);
        return null;
      });
    });
    if (isStored) {
      for (const { table } of inputs) await this.replicas.delete(table);
      return true;
    }
    if (corruption !== null) {
      const before = this.replicas.tables.length;
      for (const { table } of inputs) await this.replicas.verified(table);
      if (this.replicas.tables.length < before) return true;
      this.fail('merge tables', corruption);
    }
    for (const { table } of inputs) this.unmergeable.add(table.pointer.hash);
    return true;
  }

  private async fill(table: Table): Promise<void> {
    if (this.replicas.lacking(table).length === 0) return;
    await this.write('copy a table', async (writer) => {
      await this.checkScratch(table.size);
      const source = await this.replicas.verified(table);
      return source && await writer.copy(source, this.checkStop);
    });
  }

  /** Makes a table in scratch space and stores it. @returns whether any target has accepted it */
  private async write(what: string, make: (writer: TableWriter) => Promise<Table | null>):
  Promise<boolean> {
    await using writer = new TableWriter(this.scratch, this.limits.blockChars, this.d.random);
    const table = await make(writer).catch((e: unknown) => {
      this.fail(what, e);
      return null;
    });
    return table !== null && await this.replicas.put(table);
  }

  private fail(what: string, e: unknown): void {
    if (isFatal(e)) throw e;
    this.d.stop.check();
    this.hasFailed = true;
    this.d.log.warn(`catalogue index: cannot ${what}: ${asScoutfsError(e).message}`);
  }
}

/**
 * Brings the index up to date on all reachable targets.
 * @param verify read every table whole, instead of only its footer, and remove expired lines
 * @returns `small` if the catalogue needs no index; `failed` if a target or a table has failed
 * @throws NOT_OWNER
 */
export async function updateIndex(d: IndexerDeps, scratch: Scratch, verify: boolean,
  changed: Partial<IndexLimits> = {}): Promise<'done' | 'small' | 'failed'> {
  const limits = { ...INDEX_LIMITS, ...changed };
  for (let isFirst = true; ; isFirst = false) {
    const listedMs = d.now();
    const store = await d.catalogue.list();
    if (listedTables(store).length === 0 && store.parts.length < limits.catalogueParts &&
      bytesOf(store.parts.map(sizeOf)) < limits.catalogueBytes) return 'small';

    await d.checkOwner();
    const replicas = new IndexReplicas(d, store, await d.catalogue.fullTargets());
    const pass = new Pass(d, scratch, limits, store, replicas);
    await pass.run(verify && isFirst);
    const hasMore = await pass.grow(listedMs);

    if (pass.hasFailed || replicas.hasFailed) return 'failed';
    if (!hasMore) return 'done';
  }
}
