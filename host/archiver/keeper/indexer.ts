/**
 * Keeps the index of the catalogue (`catalogue/index/`) on every target.
 *
 * New parts become a small table. Eight tables of a size class are merged into one, until they have
 * 256 MiB, so a line is rewritten a bounded number of times. A table is rewritten when half of it
 * has expired, and deleted when other tables have all its parts.
 *
 * Invariants
 *   - it has no state but the listing, so any number of keepers may run or be killed at any time
 *   - a table is stored under a new key, warm, and read back before it replaces another
 *   - every write and delete follows a check of the ownership
 *   - it takes no lock that the catalogue's writer needs, and a full target has no index
 */
import type { Scratch } from '../../env/scratch.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { ListedTable } from '../catalogue/index/listing.js';
import {
  bytesOf, isUnreadable, listedTables, openTable, sharesOf,
} from '../catalogue/index/listing.js';
import type { Share } from '../catalogue/index/records.js';
import { TableBuilder, mergeShares } from '../catalogue/index/records.js';
import type { Table } from '../catalogue/index/table.js';
import { TABLE_PREFIX, TableWriter, tableKey } from '../catalogue/index/table.js';
import { numberOfId } from '../catalogue/part.js';
import type { ListedObject, ListedPart, PartStore } from '../catalogue/part_store.js';
import type { Context } from '../context.js';
import { isOlder } from '../stored.js';
import type { Target } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import { groupBy } from '../tasks.js';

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
  /** Records that are sorted into one table; bounds temporary space. */
  sortChars: 256 << 20,
  mergeTables: 8,
  /** A table of this size is not merged with others. */
  finalBytes: 256 << 20,
  blockChars: 32 << 10,
};
export type IndexLimits = typeof INDEX_LIMITS;

export type IndexerDeps = Pick<Context, 'random' | 'log' | 'stop' | 'now' | 'checkOwner'> &
  { catalogue: Pick<Context['catalogue'], 'list' | 'fullTargets'> };

const isCorrupt = (e: unknown): boolean =>
  isUnreadable(e) && (failureOf(e) ?? 'missing') === 'missing';
const sizeOf = ({ replicas }: ListedPart): { size: number } => replicas[0] ?? { size: 0 };

class Pass {
  hasFailed = false;
  /** The tables, with the replicas that seem intact. */
  private readonly tables = new Map<string, ListedTable & { table: Table }>();
  private readonly unreadable = new Set<string>();
  /** Targets that get no further request in this pass. */
  private readonly failing = new Set<Target>();
  private full: readonly string[] = [];

  constructor(private readonly d: IndexerDeps, private readonly scratch: Scratch,
    private readonly limits: IndexLimits, private readonly store: PartStore) {}

  async run(verify: boolean): Promise<void> {
    this.full = await this.d.catalogue.fullTargets();
    for (const listed of listedTables(this.store)) await this.check(listed, verify);
    await this.abortUploads();
    do await this.deleteUnused();
    while (this.writable.length > 0 && (await this.merge() || await this.build()));
    for (const { table } of this.shares()) await this.fill(table);
  }

  private get writable(): Target[] {
    return this.store.reachable
      .filter((target) => !this.failing.has(target) && !this.full.includes(target.name));
  }

  private shares(): Share[] {
    return sharesOf([...this.tables.values()].map(({ table }) => table),
      ({ id }) => this.store.find(id) !== undefined);
  }

  /** Enters a table with one good replica per target, and deletes the others. */
  private async check({ pointer, replicas }: ListedTable, verify: boolean): Promise<void> {
    const good: ListedObject[] = [];
    for (const replica of replicas) {
      const { target, key } = replica;
      await this.attempt(target, async () => {
        try {
          if (!this.full.includes(target.name) && !good.some((each) => each.target === target)) {
            const table = await openTable(this.store.archive, { pointer, replicas: [replica] });
            if (verify) await table.verify();
            good.push(replica);
            return;
          }
        } catch (e) {
          if (!isCorrupt(e)) throw e;
          this.d.log.warn(`target ${target.name}: deleting the corrupt index table ${key}: ${
            asScoutfsError(e).message}`);
        }
        await this.d.checkOwner();
        await target.delete(key);
      });
    }
    this.tables.delete(pointer.hash);
    if (good.length === 0) return;
    const listed = { pointer, replicas: good };
    const table = await openTable(this.store.archive, listed);
    this.tables.set(pointer.hash, { ...listed, table });
  }

  /** If another keeper is still writing one, it only loses that work. */
  private async abortUploads(): Promise<void> {
    for (const target of this.store.reachable) {
      await this.attempt(target, async () => {
        for await (const upload of target.unfinished(TABLE_PREFIX)) {
          await this.d.checkOwner();
          await target.abort(upload);
        }
      });
    }
  }

  private async deleteUnused(): Promise<void> {
    const used = new Set(this.shares().map(({ table }) => table));
    for (const { table } of this.tables.values()) if (!used.has(table)) await this.delete(table);
  }

  private async delete({ pointer: { hash } }: Table): Promise<void> {
    for (const { target, key } of this.tables.get(hash)?.replicas ?? []) {
      await this.attempt(target, async () => {
        await this.d.checkOwner();
        await target.delete(key);
      });
    }
    this.tables.delete(hash);
  }

  /** Indexes the oldest parts that no table has. @returns whether it has stored a table */
  private async build(): Promise<boolean> {
    const { d, store, limits } = this;
    const shares = this.shares();
    const indexed = new Set(shares.flatMap(({ parts }) => [...parts.keys()]));
    const isEnough = (parts: { size: number }[]): boolean =>
      parts.length >= limits.pendingParts || bytesOf(parts) >= limits.pendingBytes;
    const pending = store.parts.filter(({ id, timeMs }) =>
      !indexed.has(id) && !this.unreadable.has(id) && isOlder(timeMs, d.now(), limits.ageMs));
    if (!isEnough(pending.map(sizeOf))) return false;
    await using builder = new TableBuilder(this.scratch);
    for (const listed of pending) {
      if (builder.chars >= limits.sortChars && isEnough(builder.parts)) break;
      d.stop.check();
      // The maintenance of the catalogue reports and repairs its parts.
      const part = await store.read(listed, () => undefined);
      if (part === null) this.unreadable.add(listed.id);
      else await builder.add(part);
    }
    if (!isEnough(builder.parts)) return false;
    await using writer = new TableWriter(this.scratch, limits.blockChars);
    return await this.put(await builder.finish(store.archive, writer, () => { d.stop.check(); }));
  }

  private mergeable(): Share[] {
    const { mergeTables, finalBytes } = this.limits;
    // Neighbours expire together.
    const firstOf = ({ table }: Share): number => numberOfId(table.parts[0]?.id ?? '0');
    const shares = this.shares().sort((a, b) => firstOf(a) - firstOf(b));
    const sparse = shares.find(({ table, parts }) =>
      2 * bytesOf(parts.values()) < bytesOf(table.parts));
    if (sparse !== undefined) return [sparse];
    const classes = groupBy(shares, ({ parts }) =>
      Math.floor(Math.log(bytesOf(parts.values()) / finalBytes) / Math.log(mergeTables)));
    const [, due = []] = [...classes].find(([n, all]) => n < 0 && all.length >= mergeTables) ?? [];
    return due.slice(0, mergeTables);
  }

  /** @returns whether the tables have changed */
  private async merge(): Promise<boolean> {
    const inputs = this.mergeable();
    if (inputs.length === 0) return false;
    await using writer = new TableWriter(this.scratch, this.limits.blockChars);
    let table: Table;
    try {
      table = await mergeShares(this.store.archive, inputs, writer, () => { this.d.stop.check(); });
    } catch (e) {
      if (!isCorrupt(e)) throw e;
      const before = this.tables.size;
      for (const input of inputs) await this.verify(input.table);
      if (this.tables.size === before) throw e;
      return true;
    }
    if (!await this.put(table)) return false;
    for (const input of inputs) await this.delete(input.table);
    return true;
  }

  private async verify({ pointer }: Table): Promise<void> {
    await this.check({ pointer, replicas: this.tables.get(pointer.hash)?.replicas ?? [] }, true);
  }

  private lacking({ pointer }: Table): Target[] {
    const replicas = this.tables.get(pointer.hash)?.replicas ?? [];
    return this.writable.filter((target) => !replicas.some((each) => each.target === target));
  }

  private async fill(table: Table): Promise<void> {
    if (this.lacking(table).length === 0) return;
    await this.verify(table);
    const verified = this.tables.get(table.pointer.hash);
    if (verified !== undefined) await this.put(verified.table);
  }

  /** Stores a table on the targets that lack it. @returns whether any has accepted it */
  private async put(source: Table): Promise<boolean> {
    const { pointer, size } = source;
    let isStored = false as boolean;
    for (const target of this.lacking(source)) {
      await this.attempt(target, async () => {
        const replica = { target, key: tableKey(pointer, this.d.random.bytes(4)), size };
        await this.d.checkOwner();
        await target.put(replica.key, source.bytes(), { warm: true, sizeHint: size });
        try {
          await (await openTable(this.store.archive, { pointer, replicas: [replica] })).verify();
        } catch (e) {
          if (isCorrupt(e)) await this.d.checkOwner().then(() => target.delete(replica.key));
          throw e;
        }
        await this.check({ pointer,
          replicas: [...this.tables.get(pointer.hash)?.replicas ?? [], replica] }, false);
        isStored = true;
      });
    }
    return isStored && this.tables.has(pointer.hash);
  }

  private async attempt(target: Target, action: () => Promise<void>): Promise<void> {
    this.d.stop.check();
    try {
      if (!this.failing.has(target)) await action();
    } catch (e) {
      this.d.stop.check();
      if (!isUnreadable(e)) throw e;
      this.failing.add(target);
      this.hasFailed = true;
      this.d.log.warn(`catalogue index: ${failureOf(e) === null ? `target ${target.name}: ` : ''}${
        asScoutfsError(e).message}`);
    }
  }
}

/**
 * Brings the index up to date on all reachable targets.
 * @param verify read every table whole, instead of only its footer
 * @returns `small` if the catalogue needs no index; `failed` if a target has failed
 * @throws NOT_OWNER, and errors of the scratch space
 */
export async function updateIndex(d: IndexerDeps, scratch: Scratch, verify: boolean,
  changed: Partial<IndexLimits> = {}): Promise<'done' | 'small' | 'failed'> {
  const limits = { ...INDEX_LIMITS, ...changed };
  const store = await d.catalogue.list();
  if (listedTables(store).length === 0 && store.parts.length < limits.catalogueParts &&
    bytesOf(store.parts.map(sizeOf)) < limits.catalogueBytes) return 'small';
  await d.checkOwner();
  const pass = new Pass(d, scratch, limits, store);
  await pass.run(verify);
  return pass.hasFailed ? 'failed' : 'done';
}
