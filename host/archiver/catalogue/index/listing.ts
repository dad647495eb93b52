/**
 * The tables of the index that a listing of the targets shows, and which one serves which part.
 *
 * Invariants
 *   - a table counts only for listed parts. Their ids are random, so a table of another volume or
 *     of a fork serves only the parts that both have.
 *   - each part is served by at most one table
 *   - `sharesOf` does not depend on the order of the tables, so keepers that can read the same
 *     tables and parts agree on which tables are redundant
 */
import { asScoutfsError } from '../../../observe/errors.js';
import { collect, failureOf } from '../../targets/target.js';
import type { ListedObject, PartStore } from '../part_store.js';
import type { Share } from './records.js';
import type { IndexedPart, Pointer, Source } from './table.js';
import { Table, parseTableKey } from './table.js';

export interface ListedTable {
  pointer: Pointer;
  /** In the order of the targets. */
  replicas: ListedObject[];
}

export function listedTables(store: PartStore): ListedTable[] {
  const objects = store.others.flatMap((replica) => {
    const pointer = parseTableKey(replica.key);
    return pointer === null ? [] : { pointer, replica };
  });
  const byPointer = Map.groupBy(objects, ({ pointer }) => JSON.stringify(pointer));
  return [...byPointer.values()].map((group) => ({
    pointer: group[0]?.pointer as Pointer, replicas: group.map(({ replica }) => replica),
  }));
}

/** Leaves out the replicas that have the wrong size. */
export function sourcesOf({ pointer, replicas }: ListedTable): Source[] {
  return replicas.filter(({ size }) => size === pointer.offset + pointer.length)
    .map(({ target, key }) => (range) => collect(target.get(key, range)));
}

/** @throws BAD_INDEX, TargetError */
export function openTable(archive: string, listed: ListedTable): Promise<Table> {
  return Table.open(archive, listed.pointer, sourcesOf(listed));
}

/** Whether an error comes from a corrupt table or from its target. */
export const isUnreadable = (e: unknown): boolean =>
  failureOf(e) !== null || asScoutfsError(e).code === 'BAD_INDEX';

/** An encrypted object that is corrupt counts as missing. */
export const isCorrupt = (e: unknown): boolean =>
  isUnreadable(e) && (failureOf(e) ?? 'missing') === 'missing';

export function bytesOf(parts: Iterable<{ size: number }>): number {
  let bytes = 0;
  for (const { size } of parts) bytes += size;
  return bytes;
}

/**
 * Gives each usable part to the table that has most of them, so that a merged table replaces its
 * inputs. Tables that get no part are left out.
 */
export function sharesOf(tables: readonly Table[],
  isUsable: (part: IndexedPart, table: Table) => boolean): Share[] {
  const ranked = tables
    .map((table) => ({ table, usable: table.parts.filter((part) => isUsable(part, table)) }))
    .sort((a, b) => b.usable.length - a.usable.length ||
      a.table.parts.length - b.table.parts.length ||
      (a.table.pointer.hash < b.table.pointer.hash ? -1 : 1));
  const taken = new Set<string>();
  return ranked.flatMap(({ table, usable }) => {
    const parts = new Map(usable.filter(({ id }) => !taken.has(id)).map((part) => [part.id, part]));
    for (const id of parts.keys()) taken.add(id);
    return parts.size === 0 ? [] : { table, parts };
  });
}
